import com.alibaba.otter.canal.connector.kafka.producer.CanalKafkaProducer;
import com.alibaba.otter.canal.instance.core.CanalMQConfig;
import com.alibaba.otter.canal.instance.manager.CanalInstanceWithManager;
import com.alibaba.otter.canal.instance.manager.model.Canal;
import com.alibaba.otter.canal.instance.manager.model.CanalParameter;
import com.alibaba.otter.canal.server.CanalMQStarter;
import com.alibaba.otter.canal.server.embedded.CanalServerWithEmbedded;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Properties;

/**
 * Arguments: MYSQL_PORT POSITION BROKER TOPIC PARTITIONS. Starts Canal's own server and Kafka producer, in place of its
 * launcher. It begins at POSITION, unless it has saved one in the working folder.
 */
public class RunCanal {
    public static void main(String[] arguments) {
        var parameters = new CanalParameter();
        parameters.setMetaMode(CanalParameter.MetaMode.LOCAL_FILE);
        parameters.setIndexMode(CanalParameter.IndexMode.MEMORY_META_FAILBACK);
        parameters.setDataDir(".");
        parameters.setMetaFileFlushPeriod(3000);
        parameters.setDbAddresses(List.of(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]))));
        parameters.setPositions(List.of(arguments[1]));
        parameters.setDbUsername("connector");
        parameters.setDbPassword("connector");
        parameters.setSlaveId(7002L);
        parameters.setDetectingEnable(false);
        parameters.setTsdbEnable(false);
        var canal = new Canal();
        canal.setId(1L);
        canal.setName("shop");
        canal.setCanalParameter(parameters);

        var topic = new CanalMQConfig();
        topic.setTopic(arguments[3]);
        topic.setPartitionsNum(Integer.parseInt(arguments[4]));
        topic.setPartitionHash(".*\\..*:$pk$");
        var server = CanalServerWithEmbedded.instance();
        server.setCanalInstanceGenerator(name -> new CanalInstanceWithManager(canal, "shop\\..*") {
            @Override
            public CanalMQConfig getMqConfig() {
                return topic;
            }
        });
        server.setMetricsPort(-1);
        server.start();
        server.start("shop");

        var properties = new Properties();
        properties.put("canal.mq.flatMessage", "true");
        properties.put("kafka.bootstrap.servers", arguments[2]);
        properties.put("kafka.acks", "all");
        properties.put("kafka.compression.type", "gzip");
        var producer = new CanalKafkaProducer();
        producer.init(properties);
        new CanalMQStarter(producer).start("shop");
    }
}
