//! Verifies acknowledgements of batches that Kafka claims to have had already, by reading them from the log.
//!
//! Kafka identifies a batch by producer id and sequence number. If it knows that pair already, it appends nothing and
//! returns the known batch's offset. Usually that is the same batch, sent again because its acknowledgement was lost.
//! But it can be another producer's batch: a Kafka that was emptied assigns ids from the start again, and an older
//! producer may have the id of a new one.
//!
//! Invariant: a batch that the broker did not append is acknowledged only if exactly this batch is at the returned
//! offset.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::instant;
use rdkafka::message::{BorrowedMessage, Message, Timestamp};
use tokio::time::sleep;
use tracing::error;

use super::Offset;
use super::kafka_clients::{PendingPublication, Suspicion};
use super::kafka_error::unavailable;
use super::kafka_metadata::MetadataCommand;
use super::kafka_reader::KafkaReader;
use crate::TierError;

/// The pause before the log is read again after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const CONFUSED: &str = "Kafka confused the batch with another producer's; the outcome is unknown";

/// A batch that may be in the log at this offset.
pub struct UnverifiedAppend {
    sent: Box<PendingPublication>,
    offset: i64,
    payload: Bytes,
}

/// By partition, in the order of their acknowledgements.
pub type UnverifiedAppends = BTreeMap<usize, Vec<UnverifiedAppend>>;

/// A broker returns a timestamp only for batches that it had already, because topics with `LogAppendTime` are refused
/// at the start. If the topic is changed to that later, every batch is verified, which is slow but correct.
pub fn needs_verification(acknowledged: &BorrowedMessage<'_>) -> bool {
    matches!(acknowledged.timestamp(), Timestamp::LogAppendTime(_))
}

impl UnverifiedAppend {
    pub fn new(sent: Box<PendingPublication>, acknowledged: &BorrowedMessage<'_>) -> Self {
        let payload = Bytes::copy_from_slice(acknowledged.payload().unwrap_or_default());
        Self { sent, offset: acknowledged.offset(), payload }
    }

    pub fn partition(&self) -> usize {
        self.sent.partition
    }
}

/// Looks up a partition's batches in the log and completes their publications.
pub async fn verify(reader: KafkaReader, partition: usize, appends: Vec<UnverifiedAppend>) {
    let begun = instant();
    for UnverifiedAppend { sent, offset, payload } in appends {
        let result = loop {
            match find(&reader, PartitionId(partition as u16), offset, &payload).await {
                // Retry as long as the publisher may still be waiting.
                Err(error) if error.is_retryable() && !sent.is_abandoned(begun, &reader.settings) => {
                    sleep(RETRY_PAUSE).await
                }
                Ok(None) => break Err(unavailable(CONFUSED)),
                Ok(Some(offset)) => break Ok(offset),
                Err(error) => break Err(error),
            }
        };
        sent.complete(result);
    }
}

/// The offset if the batch is there; `None` if another one is.
async fn find(
    reader: &KafkaReader,
    partition: PartitionId,
    offset: i64,
    payload: &Bytes,
) -> Result<Option<Offset>, TierError> {
    let Ok(offset) = Offset::try_from(offset) else { return Ok(None) };
    let read = reader.read(partition, offset, 0).await?;
    let is_it = |(at, batch): &(Offset, Batch)| *at == offset && Batch::decode(payload).is_ok_and(|it| it == *batch);
    if read.batches.first().is_some_and(is_it) {
        return Ok(Some(offset));
    }
    error!(%partition, offset, "kafka confused a batch with another producer's, or its leader changed; replacing the clients");
    // Another producer has the same id, so the clients must be replaced. The metadata worker ends last, so this cannot
    // fail.
    let _ = reader.metadata.send(MetadataCommand::Suspect(Suspicion::LogReplaced));
    Ok(None)
}
