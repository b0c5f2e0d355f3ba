//! The topic's stamp: a header of each record with the id of the cluster that has published it. Kafka has no other place for it that
//! needs no further permission.
//!
//! Invariant: records are fetched again only if the topic may have another stamp by now. A partition that cannot be read keeps the
//! others from nothing.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::cluster_id::ClusterId;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::kafka_clients::KafkaClients;
use super::kafka_error::{TIER, error_text, unavailable};
use super::kafka_metadata::{LEADERS_AT_ONCE, LogEnds, query_ends};
use super::kafka_settings::Settings;
use super::kafka_topic::{self, TopicMetadata};
use super::kafka_topic_id::topic_id;
use crate::TierError;
use crate::ownership::Ownership;

const HEADER: &str = "holdfast-cluster";
/// For each step.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The last records of so many partitions are read. Each may be large.
const SAMPLED_PARTITIONS: usize = 4;
const WAY_OUT: &str = "give each cluster its own topic; if the other cluster is gone, delete this one";

pub struct TopicStamp {
    pub ownership: Arc<Ownership>,
    settings: Arc<Settings>,
    folder: PathBuf,
    /// The topic as it was when its records were last read.
    sampled: Mutex<Option<SampledTopic>>,
}

#[derive(Debug, Clone, Copy)]
struct SampledTopic {
    /// `None`: the brokers name none.
    id: Option<u64>,
    /// The sum of its partitions' ends.
    records: u64,
}

/// What a record of this cluster carries.
pub fn headers(cluster: ClusterId) -> OwnedHeaders {
    OwnedHeaders::new_with_capacity(1).insert(Header { key: HEADER, value: Some(cluster.to_string().as_str()) })
}

fn stamp_of(record: &impl Message) -> Option<ClusterId> {
    let headers = record.headers()?;
    let header = (0..headers.count()).filter_map(|at| headers.try_get(at)).find(|header| header.key == HEADER)?;
    ClusterId::parse(std::str::from_utf8(header.value?).ok()?)
}

impl TopicStamp {
    pub fn new(settings: Arc<Settings>, folder: PathBuf) -> Self {
        let service = format!("the topic '{}' in Kafka at {}", settings.topic, settings.brokers.join(", "));
        Self { ownership: Ownership::new(TIER, service, WAY_OUT), settings, folder, sampled: Mutex::default() }
    }

    /// Fails if no broker answers. Blocks.
    pub fn read(&self, clients: &KafkaClients) -> Result<(), TierError> {
        let found = kafka_topic::find(clients.metadata_consumer.client(), &self.settings, TIMEOUT);
        let stamp = match found.map_err(|error| unavailable(error_text(&error)))? {
            TopicMetadata::Missing => None,
            TopicMetadata::Exists { .. } => self.sample(clients).unwrap_or_else(|| self.ownership.stamp()),
        };
        self.ownership.note_stamp(stamp);
        Ok(())
    }

    /// `None`: nothing new is known.
    fn sample(&self, clients: &KafkaClients) -> Option<Option<ClusterId>> {
        let id = topic_id(&clients.metadata_consumer, &self.settings.topic, TIMEOUT).filter(|id| *id != 0);
        let before = lock(&self.sampled).filter(|before| before.id == id);
        let is_stamped = self.ownership.stamp().is_some();
        if before.is_some() && id.is_some() && is_stamped {
            return None;
        }
        let mut logs = self.logs(clients)?;
        let records: u64 = logs.iter().map(|(_, log)| log.end).sum();
        if before.is_some_and(|before| records == before.records || is_stamped && records > before.records) {
            return None;
        }
        logs.retain(|(_, log)| log.low < log.end);
        logs.sort_by_key(|(_, log)| Reverse(log.end - log.low));
        logs.truncate(SAMPLED_PARTITIONS);
        let stamp = if logs.is_empty() { None } else { self.fetch_last(&logs)? };
        *lock(&self.sampled) = Some(SampledTopic { id, records });
        Some(stamp)
    }

    fn logs(&self, clients: &KafkaClients) -> Option<Vec<(PartitionId, LogEnds)>> {
        let partitions: Vec<_> = (0..clients.readers.len() as u16).map(PartitionId).collect();
        let mut logs = Vec::new();
        for some in partitions.chunks(LEADERS_AT_ONCE) {
            let found = query_ends(&clients.metadata_consumer, &self.settings.topic, some.iter().copied(), TIMEOUT);
            logs.extend(found.ok()?.into_iter().filter_map(|(partition, log)| Some((partition, log.ok()?))));
        }
        Some(logs)
    }

    /// The first stamp among the last records of these logs. `None`: they have not all arrived.
    fn fetch_last(&self, logs: &[(PartitionId, LogEnds)]) -> Option<Option<ClusterId>> {
        let mut config = self.settings.consumer(&self.settings.client(&self.folder).ok()?);
        // Closing the consumer waits for its last fetch.
        let consumer: BaseConsumer = config.set("fetch.wait.max.ms", "10").create().ok()?;
        let mut list = TopicPartitionList::new();
        let mut awaited = Vec::new();
        for (partition, log) in logs {
            let number = i32::from(partition.0);
            list.add_partition_offset(&self.settings.topic, number, Offset::Offset(log.end.cast_signed() - 1)).ok()?;
            awaited.push(number);
        }
        consumer.assign(&list).ok()?;
        let begun = instant();
        while !awaited.is_empty() {
            let left = self.settings.deadline.duration().checked_sub(begun.elapsed())?;
            // Errors are about the group, which is not used, or they end with the deadline.
            let Some(Ok(record)) = consumer.poll(left) else { continue };
            if let Some(stamp) = stamp_of(&record) {
                return Some(Some(stamp));
            }
            awaited.retain(|number| *number != record.partition());
        }
        Some(None)
    }
}
