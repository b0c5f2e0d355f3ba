//! Brokers that are too old to give topics an id. librdkafka's mock stands for them.

use futures::executor::block_on;
use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{DefaultProducerContext, FutureProducer, FutureRecord};
use rdkafka::types::RDKafkaApiKey;

use super::*;

struct OldBroker(MockCluster<'static, DefaultProducerContext>);

impl OldBroker {
    fn new() -> Self {
        let broker = MockCluster::new(1).expect("a mock");
        // Version 10 has brought ids.
        broker.apiversion(RDKafkaApiKey::Metadata, Some(0), Some(9)).expect("it is known");
        broker.apiversion(RDKafkaApiKey::Fetch, Some(0), Some(11)).expect("it is known");
        broker.create_topic("orders", 1, 1).expect("it is new");
        Self(broker)
    }

    fn config(&self) -> String {
        config(&format!("kafka://{}", self.0.bootstrap_servers()), "orders", "json")
    }

    fn send(&self, rows: &[Value]) {
        let producer: FutureProducer =
            ClientConfig::new().set("bootstrap.servers", self.0.bootstrap_servers()).create().expect("a producer");
        for row in rows.iter().map(Value::to_string) {
            let sent =
                producer.send_result(FutureRecord::<(), str>::to("orders").payload(&row)).expect("there is room");
            block_on(sent).expect("an answer").expect("it is taken");
        }
    }
}

#[test]
fn a_topic_without_an_id_that_was_created_again_and_has_grown_is_noticed() {
    let first = OldBroker::new();
    first.send(&[row(1, 1, 1)]);
    let shop = Shop::start(&first.config());
    shop.has("1 1 1");
    let shop = shop.restart(|_| first.send(&[row(2, 1, 2)]));
    shop.has("1 2 3");

    // The mock cannot delete a topic, so another one has the new topic.
    let second = OldBroker::new();
    second.send(&[row(3, 1, 4), row(4, 1, 8), row(5, 1, 16)]);
    let shop = shop.restart(|sandbox| sandbox.configure(&second.config()));
    shop.lacks("has lost messages", "created again");
    shop.order("reread");
    shop.has("1 3 28");
}
