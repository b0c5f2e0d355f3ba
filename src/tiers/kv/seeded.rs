//! kv as gates use it where it starts empty after each move of the store. An empty partition shows the head of its snapshot copy in
//! cold storage, so its gate replays only the batches since then, and still knows earlier requests.
//!
//! Invariant: a seed covers nothing that the copy lacks. The owner's memory has more, but it may be lost next.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::applied::Applied;
use holdfast_model::codec;
use holdfast_model::id::{PartitionId, SourceId, Tip};

use super::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::cold::Cold;
use crate::mq::Offset;
use crate::{TierError, TierFuture};

const SEED_FILE: &str = "kv.seed";

/// To be called once cold has the copy that has counted this.
pub async fn put_seed(cold: &dyn Cold, partition: PartitionId, applied: &Applied) -> Result<(), TierError> {
    cold.put_file(partition, SEED_FILE.into(), codec::encode(applied).into()).await
}

/// The first offset of mq behind all that is counted.
pub fn next_offset(applied: &Applied) -> Offset {
    applied.get(&SourceId::mq()).map_or(0, |offsets| offsets.top().0 as Offset)
}

pub struct SeededKv {
    pub kv: Arc<dyn Kv>,
    pub cold: Arc<dyn Cold>,
}

impl Kv for SeededKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        async move {
            let head = self.kv.head(partition).await?;
            if head.tip != Tip::default() {
                return Ok(head);
            }
            // Without a readable seed, all of mq is replayed. That only takes longer.
            let seed = self.cold.file(partition, SEED_FILE.into()).await?;
            let applied: Applied = seed.and_then(|seed| codec::decode("seed", &seed).ok()).unwrap_or_default();
            Ok(Head { offset: next_offset(&applied), applied, ..head })
        }
        .boxed()
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.kv.tip(partition)
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.kv.append(partition, append)
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.kv.chunks(partition, after, max_bytes)
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.kv.put_snapshot(partition, snapshot)
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.kv.snapshot(partition)
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.kv.trim(partition, through, before_ms)
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.kv.wait_for_recovery(seen)
    }
}
