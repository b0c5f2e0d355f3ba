//! The message queue tier: a replayable log of batches for each partition. In Kafka's words: a topic.
//!
//! Invariant: the offsets of a partition are dense from zero, and a published batch is read back unchanged at its
//! offset until it is trimmed. One suite tests every adapter for this (`tests/tiers`).

pub mod embedded;
#[cfg(feature = "drivers")]
pub mod kafka;
#[cfg(feature = "drivers")]
mod kafka_client_config;
#[cfg(feature = "drivers")]
mod kafka_clients;
#[cfg(feature = "drivers")]
mod kafka_connection;
#[cfg(feature = "drivers")]
mod kafka_error;
#[cfg(feature = "drivers")]
mod kafka_hints;
#[cfg(feature = "drivers")]
mod kafka_metadata;
#[cfg(feature = "drivers")]
mod kafka_polls;
#[cfg(feature = "drivers")]
mod kafka_publisher;
#[cfg(feature = "drivers")]
mod kafka_reader;
pub mod kafka_settings;
#[cfg(feature = "drivers")]
mod kafka_stamp;
#[cfg(feature = "drivers")]
mod kafka_topic;
#[cfg(feature = "drivers")]
mod kafka_topic_id;
#[cfg(feature = "drivers")]
mod kafka_trimmer;
#[cfg(feature = "drivers")]
mod kafka_unverified;
pub mod memory;
pub mod s3;
pub(crate) mod waits;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;

use crate::TierFuture;

/// A batch's number in its partition's log.
pub type Offset = u64;

/// The message queue.
pub trait Mq: Send + Sync {
    /// Appends a batch. The future resolves with its offset once it is durable. The log keeps the order of the calls,
    /// which need not wait for each other. The batch is published even if the future is dropped.
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset>;

    /// Reads durable batches from `from` on: at least one if there is any, and no more once `max_bytes` are reached.
    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead>;

    /// Resolves once there is a durable batch at `from` or later.
    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()>;

    /// Removes the batches before `before`.
    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()>;

    /// Does a publication wait for the next store, while other calls fail?
    fn awaits_next_store(&self) -> bool {
        false
    }

    /// Makes sure that no other store has taken the log over. That was so this many milliseconds after the call.
    fn confirm(&self) -> TierFuture<'_, u64> {
        std::future::ready(Ok(0)).boxed()
    }

    /// A read that begins now has all batches that were acknowledged before this time, Unix milliseconds. Another store may have
    /// later ones.
    fn confirmed_ms(&self) -> i64 {
        i64::MAX
    }

    /// Resolves once the tier has recovered more than `seen` times, with the new count: failed calls may be retried at
    /// once. Never resolves if nothing monitors the tier.
    fn wait_for_recovery(&self, _seen: u64) -> BoxFuture<'static, u64> {
        std::future::pending().boxed()
    }
}

/// A section of a partition's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MqRead {
    pub batches: Vec<(Offset, Batch)>,
    /// The oldest offset in the log, or the next one if the log is empty (Kafka: log start offset).
    pub low: Offset,
    /// The offset after the last durable batch at the time of reading (Kafka: high watermark).
    pub end: Offset,
}
