//! The cache tier: blocks of metric rows in bounded memory, in front of hot.
//!
//! Invariant: a `Sink` that may evict blocks, but never silently: a read reports the days whose blocks may have been
//! evicted.

pub mod eviction;
pub mod memory;
pub mod memory_answers;
#[cfg(feature = "drivers")]
pub mod redis;
#[cfg(feature = "drivers")]
mod redis_answers;
#[cfg(feature = "drivers")]
mod redis_read;
pub mod sharded_cache;

use bytes::Bytes;
use holdfast_model::codec;
use holdfast_model::id::PartitionId;
use serde::{Deserialize, Serialize};

use super::TierFuture;

/// Names precomputed answers in the cache tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AnswerId(pub [u8; 16]);

/// Precomputed answers as the cache tier holds them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedAnswers(#[serde(with = "codec::byte_string")] pub Bytes);

/// What to store under each id; `None` removes it.
pub type AnswerChanges = Vec<(AnswerId, Option<EncodedAnswers>)>;

/// Holds precomputed answers beside the blocks. They are never evicted, since nobody reads them until cold fails. Their writer keeps
/// them within a budget.
pub trait AnswerCache: Send + Sync {
    fn answers(&self, partition: PartitionId, id: AnswerId) -> TierFuture<'_, Option<EncodedAnswers>>;

    /// In any order.
    fn answer_ids(&self, partition: PartitionId) -> TierFuture<'_, Vec<AnswerId>>;

    /// After an error, some of the changes may be made.
    fn change_answers(&self, partition: PartitionId, changes: AnswerChanges) -> TierFuture<'_, ()>;
}

impl AnswerId {
    /// Spreads answers over the servers of a cache. It says nothing about their rows.
    pub fn partition(self, partitions: u16) -> PartitionId {
        PartitionId(u16::from_le_bytes([self.0[0], self.0[1]]) % partitions)
    }
}
