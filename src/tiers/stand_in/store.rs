//! A slave's memory as a stand-in for kv, while kv is bypassed.
//!
//! Invariant: the chunks of all partitions together stay within the limit. The oldest are dropped first, and heads show it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::ready;
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_runtime::locks::lock;

use super::partition::StandInPartition;
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::{TierError, TierFuture};

#[derive(Debug)]
pub struct StandInStore {
    partitions: Vec<Mutex<StandInPartition>>,
    /// Of all chunks.
    bytes: AtomicUsize,
    limit: usize,
}

impl StandInStore {
    /// `limit`: for the chunks of all partitions together, in bytes.
    pub fn new(partitions: u16, limit: usize) -> Self {
        Self { partitions: (0..partitions).map(|_| Mutex::default()).collect(), bytes: AtomicUsize::new(0), limit }
    }

    /// `head`: what the partition's owner, on this node, has counted: gates continue from there. `None`: it is no longer the
    /// owner.
    pub fn stand_in(&self, partition: PartitionId, epoch: Epoch, head: Option<Head>) {
        self.with(partition, |held| held.stand_in(epoch, head));
    }

    /// The head of the chunks held here, with or without an owner.
    pub fn held(&self, partition: PartitionId) -> Head {
        self.with(partition, |held| held.chain().head().clone())
    }

    pub fn clear(&self) {
        for partition in 0..self.partitions.len() as u16 {
            self.with(PartitionId(partition), |held| *held = StandInPartition::default());
        }
    }

    /// Of all chunks.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn with<T>(&self, partition: PartitionId, work: impl FnOnce(&mut StandInPartition) -> T) -> T {
        let mut held = lock(&self.partitions[usize::from(partition.0)]);
        let before = held.chain().bytes();
        let result = work(&mut held);
        // A negative difference wraps around, and so does the addition.
        self.bytes.fetch_add(held.chain().bytes().wrapping_sub(before), Ordering::Relaxed);
        result
    }

    fn make_room(&self) {
        while self.bytes() > self.limit {
            let age = |partition: &u16| {
                let held = lock(&self.partitions[usize::from(*partition)]);
                held.chain().oldest_ms().unwrap_or(i64::MAX)
            };
            let Some(oldest) = (0..self.partitions.len() as u16).min_by_key(age) else { return };
            self.with(PartitionId(oldest), StandInPartition::drop_oldest);
        }
    }

    fn answer<T: Send + 'static>(
        &self,
        partition: PartitionId,
        work: impl FnOnce(&mut StandInPartition) -> Result<T, TierError>,
    ) -> TierFuture<'static, T> {
        ready(self.with(partition, work)).boxed()
    }
}

impl Kv for StandInStore {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.answer(partition, |held| held.head())
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        let appended = self.answer(partition, |held| held.append(append));
        self.make_room();
        appended
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.answer(partition, |held| held.chain().chunks(after, max_bytes))
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.answer(partition, |held| held.put_snapshot(snapshot))
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.answer(partition, |held| Ok(held.snapshot()))
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.answer(partition, |held| {
            held.trim(through, before_ms);
            Ok(())
        })
    }
}
