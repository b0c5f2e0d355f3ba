//! Passes batches to librdkafka in the order of calls.
//!
//! Invariant: the order of batches is fixed within the call, and a batch is published even if its caller stops waiting.
//! The memory of unacknowledged batches is limited.

use std::sync::Arc;

use holdfast_model::batch::Batch;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_runtime::byte_budget::ByteBudget;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::BaseRecord;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Offset;
use super::kafka_clients::{ActiveClients, PendingPublication};
use super::kafka_error::{TIER, busy, error_text, unavailable};
use super::kafka_settings::Settings;
use super::kafka_stamp;
use crate::TierError;
use crate::ownership::Ownership;

/// The most that a record needs in addition to the batch.
const RECORD_OVERHEAD: usize = 512;

pub struct KafkaPublisher {
    current: Arc<ActiveClients>,
    settings: Arc<Settings>,
    memory: ByteBudget,
    ownership: Arc<Ownership>,
}

impl KafkaPublisher {
    pub fn new(current: Arc<ActiveClients>, settings: Arc<Settings>, ownership: Arc<Ownership>) -> Self {
        let memory = ByteBudget::new(settings.publish_memory.bytes());
        Self { current, settings, memory, ownership }
    }

    pub fn publish(
        &self,
        partition: PartitionId,
        batch: &Batch,
    ) -> impl Future<Output = Result<Offset, TierError>> + Send + 'static {
        let deadline = self.settings.publish_deadline.duration();
        let sent = self.send(partition, batch);
        async move {
            match timeout(deadline, sent?).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => Err(unavailable("the Kafka clients have ended; the outcome is unknown")),
                Err(_) => Err(unavailable(format!(
                    "not acknowledged within {} ms; the batch may still be published",
                    deadline.as_millis()
                ))),
            }
        }
    }

    /// Bytes of batches that are not acknowledged.
    pub fn under_way(&self) -> u64 {
        self.memory.reserved_bytes() as u64
    }

    fn send(
        &self,
        partition: PartitionId,
        batch: &Batch,
    ) -> Result<oneshot::Receiver<Result<Offset, TierError>>, TierError> {
        let payload = batch.encode();
        let most = self.settings.batch_bytes.bytes();
        if payload.len() + RECORD_OVERHEAD > most {
            return Err(self.too_large(partition, payload.len()));
        }
        let Some(memory) = self.memory.try_reserve(payload.len()) else {
            return Err(busy("too many batches wait for Kafka ([tiers.mq.kafka] publish_memory)"));
        };
        let (answer, published) = oneshot::channel();
        let sent = Box::new(PendingPublication { partition: usize::from(partition.0), reply: answer, memory });
        let record = BaseRecord::<(), [u8], _>::with_opaque_to(&self.settings.topic, sent);
        let mut record = record.partition(i32::from(partition.0)).payload(&payload);
        record.headers = self.ownership.cluster().map(kafka_stamp::headers);
        let refused = self.current.with(|clients| clients.producer.send(record).map_err(|(error, _)| error));
        match refused {
            Ok(()) => Ok(published),
            Err(KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge)) => {
                Err(self.too_large(partition, payload.len()))
            }
            Err(KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull)) => {
                Err(busy("too many batches wait in Kafka's client"))
            }
            Err(error) => Err(unavailable(error_text(&error))),
        }
    }

    /// A retry cannot help, so this is not `Unavailable`.
    fn too_large(&self, partition: PartitionId, bytes: usize) -> TierError {
        let Settings { topic, batch_bytes, .. } = &*self.settings;
        let reason = format!(
            "{bytes} bytes are more than [tiers.mq] batch_bytes = \"{batch_bytes}\" allows; raise it together with \
             max.message.bytes of Kafka's topic {topic}, or make batches smaller ([gate] request_bytes)"
        );
        TierError::Damaged {
            tier: TIER,
            place: format!("partition {partition}"),
            source: CodecError::malformed("batch", reason),
        }
    }
}
