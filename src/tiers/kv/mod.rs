//! The KV tier: recent chunks of each partition in order, the partition's head, which is the gate's commit, and
//! snapshots.
//!
//! While kv is **bypassed**, gates append to a stand-in in the slaves' memory instead; see `tiers::stand_in`.
//!
//! Invariant: the chunks of a partition form one chain up to the head's tip; a chunk and the head change together in
//! one atomic, chained write. One suite tests every adapter for this (`tests/tiers`).

pub(crate) mod chunk_chain;
pub mod embedded;
mod embedded_head;
pub mod memory;
#[cfg(feature = "drivers")]
pub mod redis;
#[cfg(feature = "drivers")]
mod redis_snapshot;
pub mod seeded;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, pending};
use futures::{FutureExt, StreamExt, TryFutureExt};
use holdfast_model::applied::{Applied, AppliedDelta};
use holdfast_model::batch::Chunk;
use holdfast_model::id::{Epoch, PartitionId, SourceId, Tip};
use serde::{Deserialize, Serialize};

use super::mq::Offset;
use crate::TierFuture;

/// The KV tier, as gates and slaves use it.
pub trait Kv: Send + Sync {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head>;

    /// The head's tip alone. Only the tip can change without the caller's knowledge, and the rest of the head may be
    /// large.
    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.head(partition).map_ok(|head| head.tip).boxed()
    }

    /// Appends a chunk and moves the head in one atomic write. Refused unless the tip is `chunk.previous`.
    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()>;

    /// The chunks after the one with id `after` (`Tip::default()`: from the oldest one on): at least one if there is
    /// any, and no more once `max_bytes` are reached.
    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead>;

    /// Replaces the partition's snapshot. Refused if the stored one has a higher epoch.
    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()>;

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>>;

    /// Removes the chunks made before `before_ms`, but none after `through`. A kv that is short of memory also removes
    /// younger ones. Nothing is removed if `through` is not in the chain: after losing writes, kv reuses lower ids for
    /// chunks that the caller has not counted. A snapshot is stored even if kv is full, because it is what allows
    /// chunks to be removed.
    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()>;

    /// Resolves once the tier has recovered more than `seen` times, with the new count: failed calls may be retried at
    /// once. Never resolves if nothing monitors the tier.
    fn wait_for_recovery(&self, _seen: u64) -> BoxFuture<'static, u64> {
        std::future::pending().boxed()
    }

    /// Whether kv is bypassed: the current state at once, then every change. Yields nothing if this kv is never
    /// bypassed.
    fn watch_bypass(&self) -> BoxStream<'static, bool> {
        pending().boxed()
    }

    /// The stand-in for kv while it is bypassed. Neither answers on behalf of the other.
    fn stand_in(&self) -> Option<Arc<dyn Kv>> {
        None
    }

    /// During a bypass the partition's owner provides the head that gates continue from: what it has counted. `None`:
    /// it no longer owns the partition.
    fn set_stand_in_head(&self, _partition: PartitionId, _epoch: Epoch, _head: Option<Head>) {}
}

/// A partition's head, which *is* the gate's commit. In Kafka's words: the committed offset, stored atomically with the
/// output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The id of the last chunk.
    pub tip: Tip,
    /// The next mq offset to read.
    pub offset: Offset,
    pub applied: Applied,
    /// The predecessor of the oldest chunk, or `tip` if there is no chunk. A reader that is behind it cannot catch up
    /// from chunks alone. `Tip::default()` until something is trimmed.
    pub oldest_previous: Tip,
}

/// A chunk and its changes to the head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    pub chunk: Chunk,
    pub offset: Offset,
    /// The sources whose progress changed.
    pub applied: AppliedDelta,
    /// Sources to remove from the head, before `applied` is added.
    pub forget: Vec<SourceId>,
}

/// The result of reading the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChunkRead {
    /// The chunks that follow; empty at the tip.
    Next(Vec<Chunk>),
    /// The requested position is not in the chain: kv has lost, replaced or trimmed the chunk. Read everything again.
    Broken,
}

/// A partition's state as a slave saved it; opaque to kv.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub epoch: Epoch,
    pub state: Bytes,
}
