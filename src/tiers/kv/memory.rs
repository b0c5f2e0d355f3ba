//! The KV tier in plain memory, for tests and the simulator, with injected faults.
//!
//! Invariant: chunks and snapshots are encoded and decoded as in real adapters; undoing appends restores the exact
//! earlier state.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::ready;
use holdfast_model::codec;
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_runtime::locks::lock;

use super::chunk_chain::ChunkChain;
use super::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::{TierError, TierFuture, TierUsage};

const TIER: &str = "kv";
/// Appends of a partition that can be undone.
const MAX_UNDO: usize = 256;

/// A KV tier that is lost with the process.
#[derive(Debug)]
pub struct MemoryKv {
    partitions: Vec<Mutex<MemoryPartition>>,
    up: AtomicBool,
    /// Limit in bytes for the chunks of one partition; 0 means no limit.
    limit: AtomicUsize,
}

#[derive(Debug, Default)]
struct MemoryPartition {
    chain: ChunkChain,
    snapshot: Option<(Epoch, Bytes)>,
    /// The head before each of the last appends, oldest first.
    undo: VecDeque<Head>,
}

impl MemoryKv {
    pub fn new(partitions: u16) -> Self {
        let partitions = (0..partitions).map(|_| Mutex::default()).collect();
        Self { partitions, up: AtomicBool::new(true), limit: AtomicUsize::new(0) }
    }

    /// While it is down, every call fails.
    pub fn set_up(&self, up: bool) {
        self.up.store(up, Ordering::SeqCst);
    }

    /// Refuses appends to a partition whose chunks take this many bytes; 0 removes the limit. Snapshots do not count.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Ordering::SeqCst);
    }

    pub fn is_full(&self, partition: PartitionId) -> bool {
        let limit = self.limit.load(Ordering::SeqCst);
        limit > 0 && lock(self.partition(partition)).chain.bytes() >= limit
    }

    /// Loses the last `count` appends (at most 256), like a failover to a replica that lacks them.
    pub fn lose_last_writes(&self, partition: PartitionId, count: usize) {
        let mut partition = lock(self.partition(partition));
        for _ in 0..count {
            let Some(before) = partition.undo.pop_back() else {
                return;
            };
            partition.chain.undo_append(before);
        }
    }

    /// Loses everything, as if the server had been replaced.
    pub fn clear(&self, partition: PartitionId) {
        *lock(self.partition(partition)) = MemoryPartition::default();
    }

    /// Loses the snapshot, like a failover to a replica that never received it.
    pub fn lose_snapshot(&self, partition: PartitionId) {
        lock(self.partition(partition)).snapshot = None;
    }

    /// Truncates the snapshot, like a crash in the middle of writing it.
    pub fn tear_snapshot(&self, partition: PartitionId) {
        if let Some((_, bytes)) = &mut lock(self.partition(partition)).snapshot {
            bytes.truncate(bytes.len() / 2);
        }
    }

    pub fn usage(&self) -> TierUsage {
        let bytes = |partition: &Mutex<MemoryPartition>| lock(partition).chain.bytes() as u64;
        TierUsage { disk_bytes: 0, memory_bytes: self.partitions.iter().map(bytes).sum() }
    }

    fn partition(&self, partition: PartitionId) -> &Mutex<MemoryPartition> {
        &self.partitions[usize::from(partition.0)]
    }

    fn check_up(&self) -> Result<(), TierError> {
        match self.up.load(Ordering::SeqCst) {
            true => Ok(()),
            false => Err(TierError::Unavailable { tier: TIER, reason: "it is down".into() }),
        }
    }

    /// Runs `work` on a partition, if the tier is up.
    fn with<T>(
        &self,
        partition: PartitionId,
        work: impl FnOnce(&mut MemoryPartition) -> Result<T, TierError>,
    ) -> TierFuture<'static, T>
    where
        T: Send + 'static,
    {
        ready(self.check_up().and_then(|()| work(&mut lock(self.partition(partition))))).boxed()
    }
}

impl MemoryPartition {
    fn append(&mut self, append: Append) -> Result<(), TierError> {
        let before = self.chain.head().clone();
        self.chain.append(append)?;
        self.undo.push_back(before);
        if self.undo.len() > MAX_UNDO {
            self.undo.pop_front();
        }
        Ok(())
    }

    fn put_snapshot(&mut self, snapshot: Snapshot) -> Result<(), TierError> {
        if let Some((epoch, _)) = self.snapshot.as_ref().filter(|(epoch, _)| *epoch > snapshot.epoch) {
            return Err(TierError::Fenced { tier: TIER, found: Tip::new(*epoch, 0) });
        }
        let mut bytes = snapshot.state.to_vec();
        codec::seal(&mut bytes);
        self.snapshot = Some((snapshot.epoch, bytes.into()));
        Ok(())
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, TierError> {
        let Some((epoch, bytes)) = &self.snapshot else {
            return Ok(None);
        };
        let state = codec::unseal("snapshot", bytes).map_err(|source| TierError::Damaged {
            tier: TIER,
            place: "snapshot".into(),
            source,
        })?;
        Ok(Some(Snapshot { epoch: *epoch, state: bytes.slice_ref(state) }))
    }
}

impl Kv for MemoryKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.with(partition, |partition| Ok(partition.chain.head().clone()))
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        match self.is_full(partition) {
            true => ready(self.check_up().and(Err(TierError::Full { tier: TIER, reason: "no room".into() }))).boxed(),
            false => self.with(partition, |partition| partition.append(append)),
        }
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.with(partition, |partition| partition.chain.chunks(after, max_bytes))
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.with(partition, |partition| partition.put_snapshot(snapshot))
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.with(partition, |partition| partition.snapshot())
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        let limit = self.limit.load(Ordering::SeqCst);
        self.with(partition, |partition| {
            partition.chain.trim(through, before_ms);
            if limit > 0 && partition.chain.bytes() > limit / 4 * 3 {
                partition.chain.trim(through, i64::MAX);
            }
            Ok(())
        })
    }
}
