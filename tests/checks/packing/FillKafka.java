import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/** Arguments: BROKER PASSWORD CODEC... Makes the SCRAM user holdfast, and sends 100 orders with each codec. */
public class FillKafka {
    static final String ORDER = """
        {"order_id": %d, "merchant_id": 42, "status": "paid", "channel": "%s", "amount": "1.25", "buyer_id": 7, "paid_at": "%s"}""";

    public static void main(String[] arguments) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            for (var mechanism : List.of(ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)) {
                var user = new UserScramCredentialUpsertion("holdfast", new ScramCredentialInfo(mechanism, 4096), arguments[1]);
                admin.alterUserScramCredentials(List.of(user)).all().get();
            }
        }
        var now = java.time.Instant.ofEpochMilli(System.currentTimeMillis());
        int id = 0;
        for (var codec : List.of(arguments).subList(2, arguments.length)) {
            Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "compression.type", codec, "linger.ms", 1000);
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                for (int i = 0; i < 100; i++) {
                    producer.send(new ProducerRecord<>("orders", ORDER.formatted(++id, codec, now)));
                }
            }
        }
    }
}
