//! Reads other people's topics.
//!
//! Invariant: it joins no group, commits no offset and creates nothing. It gives only committed messages, and never jumps by itself.
//! A topic that is gone is reported as gone, whichever call meets that first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::mq::kafka::{client_config, connection_failure, topic_id};
use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::message::BorrowedMessage;
use rdkafka::metadata::MetadataPartition;
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};

use super::decode::TopicMessage;
use super::fetched::{FetchedMessages, LaneOffsets, TopicCleanup, TopicExtent};
use super::kafka_settings::{TopicSettings, brokers};
use crate::settings::Settings;

/// How long a fetch waits for its first message.
const IDLE: Duration = Duration::from_millis(100);
const CLEANUP_KEPT: Duration = Duration::from_secs(60);

/// `None` only while it is dropped.
pub struct TopicClient(Option<Arc<Clients>>);

struct Clients {
    config: ClientConfig,
    settings: Settings,
    consumer: BaseConsumer,
    /// Its requests do not wait behind fetches. Its ends include open transactions, which so hold the watermark back.
    metadata: BaseConsumer,
    /// Reads single messages, so that `consumer` stays where it is. Most sources never need it.
    probe: Mutex<Option<BaseConsumer>>,
    /// By topic: its id, and when it was asked for.
    cleanups: Mutex<BTreeMap<String, (u64, Instant, TopicCleanup)>>,
}

impl Drop for TopicClient {
    fn drop(&mut self) {
        // Closing a consumer blocks.
        let clients = self.0.take();
        let _ = std::thread::Builder::new().spawn(move || drop(clients));
    }
}

fn consumer_config(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    config
        // The client requires a name.
        .set("group.id", "holdfast")
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("auto.offset.reset", "error")
        .set("check.crcs", "true")
        .set("queued.max.messages.kbytes", "8192")
        .set("fetch.queue.backoff.ms", "5");
    config
}

impl TopicClient {
    pub fn new(url: &str, kafka: &TopicSettings, settings: &Settings) -> Result<Self, String> {
        let config = client_config(&brokers(url)?, kafka.security.as_ref(), settings.answer, &kafka.folder);
        let config = config.map_err(|error| format!("[source.kafka] {error}"))?;
        let failed = |error| format!("cannot create a Kafka client: {error}");
        let metadata = config.clone().set("isolation.level", "read_uncommitted").create().map_err(failed)?;
        let consumer = consumer_config(&config).set("isolation.level", "read_committed").create().map_err(failed)?;
        let clients = Clients {
            config,
            settings: settings.clone(),
            consumer,
            metadata,
            probe: Mutex::default(),
            cleanups: Mutex::default(),
        };
        Ok(Self(Some(clients.into())))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Clients) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, String> {
        let clients = self.0.clone().expect("it is not dropped");
        let explained = move || {
            work(&clients).map_err(|error| {
                let reason = connection_failure(&clients.config).unwrap_or_else(|| error.to_string());
                format!("cannot read from Kafka: {reason}")
            })
        };
        tokio::task::spawn_blocking(explained).await.map_err(|error| error.to_string())?
    }

    pub async fn topics(&self) -> Result<Vec<String>, String> {
        self.run(|it| {
            let found = it.metadata.fetch_metadata(None, it.timeout())?;
            Ok(found.topics().iter().map(|topic| topic.name().to_owned()).collect())
        })
        .await
    }

    /// The inner error says why this topic cannot be read, though Kafka answers.
    pub async fn extent(&self, topic: &str) -> Result<Result<TopicExtent, String>, String> {
        let topic = topic.to_owned();
        self.run(move |it| it.extent(&topic)).await
    }

    pub async fn assign(&self, lanes: LaneOffsets) -> Result<(), String> {
        self.run(move |it| {
            let mut list = TopicPartitionList::new();
            for (topic, partition, offset) in lanes {
                list.add_partition_offset(&topic, partition, Offset::Offset(offset.cast_signed()))?;
            }
            it.consumer.assign(&list)
        })
        .await
    }

    /// At most `most`, and fewer only at the partition's end. They need not be committed.
    pub async fn messages_from(
        &self,
        topic: &str,
        partition: i32,
        offset: u64,
        most: usize,
    ) -> Result<Vec<TopicMessage>, String> {
        let topic = topic.to_owned();
        self.run(move |it| {
            let mut start = TopicPartitionList::new();
            start.add_partition_offset(&topic, partition, Offset::Offset(offset.cast_signed()))?;
            it.messages_from(&start, most)
        })
        .await
    }

    pub async fn fetch(&self) -> Result<FetchedMessages, String> {
        self.run(Clients::fetch).await
    }
}

impl Clients {
    fn timeout(&self) -> Duration {
        self.settings.answer.duration()
    }

    /// The inner error says why this topic cannot be read.
    fn partitions(&self, topic: &str) -> KafkaResult<Result<Vec<i32>, String>> {
        // Its queue has only logs and errors, which would pile up.
        while self.metadata.poll(Duration::from_millis(1)).is_some() {}
        let found = self.metadata.fetch_metadata(Some(topic), self.timeout())?;
        let found = found.topics().first().ok_or_else(unanswered)?;
        match found.error().map(Code::from) {
            Some(Code::UnknownTopicOrPartition) => Ok(Err(format!("there is no topic {topic}"))),
            Some(Code::TopicAuthorizationFailed) => Ok(Err(format!("this user may not read the topic {topic}"))),
            Some(code) => Err(KafkaError::MetadataFetch(code)),
            None => Ok(Ok(found.partitions().iter().map(MetadataPartition::id).collect())),
        }
    }

    /// A topic can go between any two calls, and each fails in its own way then. So Kafka is asked whether it has.
    fn absence(&self, topic: &str) -> Option<String> {
        self.partitions(topic).ok()?.err()
    }

    fn extent(&self, topic: &str) -> KafkaResult<Result<TopicExtent, String>> {
        match self.partitions(topic)? {
            Ok(partitions) => self.extent_of(topic, &partitions),
            Err(reason) => Ok(Err(reason)),
        }
    }

    /// `partitions`: those that it had a moment ago.
    fn extent_of(&self, topic: &str, partitions: &[i32]) -> KafkaResult<Result<TopicExtent, String>> {
        self.measure(topic, partitions).map(Ok).or_else(|error| self.absence(topic).map(Err).ok_or(error))
    }

    fn measure(&self, topic: &str, partitions: &[i32]) -> KafkaResult<TopicExtent> {
        let ask = |what: Offset| -> KafkaResult<BTreeMap<i32, u64>> {
            let mut list = TopicPartitionList::new();
            partitions.iter().try_for_each(|it| list.add_partition_offset(topic, *it, what))?;
            let offsets = offsets_in(&self.metadata.offsets_for_times(list, self.timeout())?);
            let is_whole = offsets.len() == partitions.len();
            is_whole.then(|| offsets.into_iter().map(|(_, at, offset)| (at, offset)).collect()).ok_or_else(unanswered)
        };
        let id = topic_id(&self.metadata, topic, self.timeout());
        let (lows, ends) = (ask(Offset::Beginning)?, ask(Offset::End)?);
        // The offsets must be those of this very topic.
        let id = id.filter(|_| id == topic_id(&self.metadata, topic, self.timeout())).ok_or_else(unanswered)?;
        let offsets = lows.into_iter().zip(ends.into_values()).map(|((at, low), end)| (at, (low, end))).collect();
        Ok(TopicExtent { id, offsets, cleanup: self.cleanup(topic, id)? })
    }

    /// A user who may not see the topic's configuration must assume the worst.
    fn cleanup(&self, topic: &str, id: u64) -> KafkaResult<TopicCleanup> {
        let known = lock(&self.cleanups).get(topic).copied();
        if let Some((.., known)) = known.filter(|(of, asked, _)| *of == id && asked.elapsed() < CLEANUP_KEPT) {
            return Ok(known);
        }
        let admin: AdminClient<DefaultClientContext> = self.config.create()?;
        let options = AdminOptions::new().request_timeout(Some(self.timeout()));
        let described = match block_on(admin.describe_configs([&ResourceSpecifier::Topic(topic)], &options)) {
            Err(KafkaError::AdminOp(Code::UnsupportedFeature)) => Vec::new(),
            described => described?,
        };
        let value = |key: &str| described.first()?.as_ref().ok()?.get(key)?.value.as_deref();
        let has = |policy: &str| value("cleanup.policy").is_none_or(|all| all.contains(policy));
        let lag_ms = value("min.compaction.lag.ms").and_then(|it| it.parse().ok()).unwrap_or(0);
        let cleanup = TopicCleanup {
            deletes: has("delete") || !has("compact"),
            compacts_after_ms: has("compact").then_some(lag_ms),
        };
        lock(&self.cleanups).insert(topic.to_owned(), (id, instant(), cleanup));
        Ok(cleanup)
    }

    fn fetch(&self) -> KafkaResult<FetchedMessages> {
        let (mut fetched, mut bytes, mut until) = (FetchedMessages::default(), 0, instant() + IDLE);
        while fetched.messages.len() < self.settings.batch_rows && bytes < self.settings.batch_bytes.bytes() / 4 {
            let message = match self.consumer.poll(until.saturating_duration_since(instant())) {
                None => break,
                Some(Ok(message)) => message,
                Some(Err(error)) => {
                    match error.rdkafka_error_code() {
                        Some(Code::AutoOffsetReset | Code::OffsetOutOfRange) => fetched.is_out_of_range = true,
                        Some(Code::LogTruncation) => fetched.is_truncated = true,
                        _ if is_harmless(&error) => {}
                        // It would skip a batch that it cannot decompress.
                        _ => fetched.absent = Some(self.absent_lane()?.ok_or(error)?),
                    }
                    break;
                }
            };
            if fetched.messages.is_empty() {
                until = instant() + self.settings.flush.duration();
            }
            bytes += message.key_len() + message.payload_len();
            fetched.messages.push(owned(&message));
        }
        fetched.reached = offsets_in(&self.consumer.position()?);
        Ok(fetched)
    }

    fn new_probe(&self) -> KafkaResult<BaseConsumer> {
        consumer_config(&self.config)
            .set("isolation.level", "read_uncommitted")
            .set("enable.partition.eof", "true")
            // It reads little ahead, and its next request does not wait behind an idle one.
            .set("max.partition.fetch.bytes", "16384")
            .set("queued.min.messages", "1")
            .set("fetch.wait.max.ms", "10")
            .create()
    }

    fn messages_from(&self, start: &TopicPartitionList, most: usize) -> KafkaResult<Vec<TopicMessage>> {
        // After a failure, the next call has a new one.
        let known = lock(&self.probe).take();
        let probe = known.map_or_else(|| self.new_probe(), Ok)?;
        probe.assign(start)?;
        let until = instant() + self.timeout();
        let mut messages = Vec::new();
        while messages.len() < most {
            match probe.poll(IDLE) {
                Some(Ok(message)) => messages.push(owned(&message)),
                Some(Err(KafkaError::PartitionEOF(_))) => break,
                Some(Err(error)) if !is_harmless(&error) => return Err(error),
                _ if instant() >= until => return Err(KafkaError::MessageConsumption(Code::OperationTimedOut)),
                _ => {}
            }
        }
        probe.unassign()?;
        *lock(&self.probe) = Some(probe);
        Ok(messages)
    }

    /// Why the topic of some assigned lane cannot be read.
    fn absent_lane(&self) -> KafkaResult<Option<String>> {
        let lanes = self.consumer.assignment()?;
        let topics: BTreeSet<String> = lanes.elements().iter().map(|lane| lane.topic().to_owned()).collect();
        Ok(topics.iter().find_map(|topic| self.absence(topic)))
    }
}

/// The client connects again, and `extent` fails if it cannot. No group is needed.
fn is_harmless(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(Code::BrokerTransportFailure | Code::AllBrokersDown | Code::Resolve | Code::GroupAuthorizationFailed)
    )
}

fn owned(message: &BorrowedMessage<'_>) -> TopicMessage {
    TopicMessage {
        topic: message.topic().to_owned(),
        partition: message.partition(),
        offset: message.offset().cast_unsigned(),
        at_ms: message.timestamp().to_millis().unwrap_or(0),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
    }
}

fn unanswered() -> KafkaError {
    KafkaError::MetadataFetch(Code::LeaderNotAvailable)
}

fn offsets_in(list: &TopicPartitionList) -> LaneOffsets {
    let known = list.elements().into_iter().filter(|it| it.error().is_ok());
    known
        .filter_map(|it| Some((it.topic().to_owned(), it.partition(), it.offset().to_raw()?.try_into().ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext};
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    use super::*;

    const UNKNOWN: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART;
    const CORRUPT: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_MSG;
    const GONE: &str = "there is no topic orders";

    fn broker_with_orders() -> (MockCluster<'static, DefaultProducerContext>, Arc<Clients>) {
        let broker = MockCluster::new(1).unwrap();
        broker.create_topic("orders", 1, 1).unwrap();
        let url = format!("kafka://{}", broker.bootstrap_servers());
        let kafka = toml::from_str("format = 'json'");
        let clients = TopicClient::new(&url, &kafka.unwrap(), &Settings::defaults()).unwrap().0.take();
        (broker, clients.unwrap())
    }

    #[test]
    fn a_topic_that_is_deleted_before_its_offsets_are_asked_for_is_gone() {
        let (broker, clients) = broker_with_orders();
        let partitions = clients.partitions("orders").unwrap().unwrap();
        broker.request_errors(RDKafkaApiKey::ListOffsets, &[CORRUPT]);
        assert!(clients.extent_of("orders", &partitions).is_err(), "a topic that is there is not called gone");

        broker.topic_error("orders", UNKNOWN).unwrap();
        broker.request_errors(RDKafkaApiKey::ListOffsets, &[UNKNOWN; 20]);
        assert_eq!(clients.extent_of("orders", &partitions).unwrap().unwrap_err(), GONE);
    }

    #[test]
    fn a_fetch_that_fails_says_that_the_topic_is_gone_only_if_it_is() {
        for is_deleted in [false, true] {
            let (broker, clients) = broker_with_orders();
            let mut lanes = TopicPartitionList::new();
            lanes.add_partition_offset("orders", 0, Offset::Offset(0)).unwrap();
            clients.consumer.assign(&lanes).unwrap();
            let producer: BaseProducer = clients.config.create().unwrap();
            producer.send(BaseRecord::<(), str>::to("orders").payload("{}")).unwrap();
            assert!((0..600).any(|_| !clients.fetch().unwrap().messages.is_empty()), "it reads");

            if is_deleted {
                broker.topic_error("orders", UNKNOWN).unwrap();
            }
            broker.request_errors(RDKafkaApiKey::Fetch, &[CORRUPT]);
            let mut fetches = (0..600).map(|_| clients.fetch().map(|fetched| fetched.absent));
            let first = fetches.find(|it| *it != Ok(None)).expect("the consumer notices it");
            assert_eq!(first.ok().flatten().as_deref(), is_deleted.then_some(GONE));
        }
    }
}
