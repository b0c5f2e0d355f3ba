//! The hot tier in plain memory, for tests and the simulator, with injected faults.
//!
//! Invariant: blocks and records are encoded and decoded as in real adapters; undoing writes restores the exact earlier
//! state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::ready;
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::days::Days;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::patch;
use holdfast_model::quality::Record;
use holdfast_runtime::locks::{read, write};

use crate::sink_state::SinkState;
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture, TierUsage};

const TIER: &str = "hot";
/// Writes of a partition that can be undone.
const MAX_UNDO: usize = 256;

/// A hot tier that is lost with the process.
#[derive(Debug)]
pub struct MemoryHot {
    partitions: Vec<RwLock<Partition>>,
    up: AtomicBool,
}

#[derive(Debug, Default)]
struct Partition {
    state: SinkState,
    record: Option<Bytes>,
    blocks: BTreeMap<BlockKey, Bytes>,
    undo: VecDeque<Undo>,
}

/// The state before a write.
#[derive(Debug)]
struct Undo {
    state: SinkState,
    record: Option<Bytes>,
    blocks: Vec<(BlockKey, Option<Bytes>)>,
}

impl MemoryHot {
    pub fn new(partitions: u16) -> Self {
        Self { partitions: (0..partitions).map(|_| RwLock::default()).collect(), up: AtomicBool::new(true) }
    }

    /// While it is down, every call fails.
    pub fn set_up(&self, up: bool) {
        self.up.store(up, Ordering::SeqCst);
    }

    /// Loses the last `count` writes (at most 256), like a failover to a replica that lacks them.
    pub fn lose_last_writes(&self, partition: PartitionId, count: usize) {
        let mut partition = write(self.partition(partition));
        for _ in 0..count {
            partition.undo_write();
        }
    }

    /// Loses everything, as if the server had been replaced.
    pub fn clear(&self, partition: PartitionId) {
        *write(self.partition(partition)) = Partition::default();
    }

    pub fn usage(&self) -> TierUsage {
        let bytes =
            |partition: &RwLock<Partition>| read(partition).blocks.values().map(|b| b.len() as u64).sum::<u64>();
        TierUsage { disk_bytes: 0, memory_bytes: self.partitions.iter().map(bytes).sum() }
    }

    fn partition(&self, id: PartitionId) -> &RwLock<Partition> {
        &self.partitions[usize::from(id.0)]
    }

    fn check_up(&self) -> Result<(), TierError> {
        match self.up.load(Ordering::SeqCst) {
            true => Ok(()),
            false => Err(TierError::Unavailable { tier: TIER, reason: "it is down".into() }),
        }
    }
}

fn damaged(source: CodecError) -> TierError {
    TierError::Damaged { tier: TIER, place: "memory".into(), source }
}

impl Partition {
    fn write(&mut self, mut sink_write: SinkWrite) -> Result<(), TierError> {
        self.state.check(TIER, &sink_write)?;
        for (key, patch) in sink_write.patches {
            let stored = self.blocks.get(&key).ok_or(TierError::Unpatchable { tier: TIER })?;
            let patched = StoredBlock::decode(stored).and_then(|block| patch::apply(block, &[patch]));
            sink_write.blocks.push((key, patched.map_err(damaged)?));
        }
        let touched = sink_write.blocks.iter().map(|(key, _)| key).chain(&sink_write.remove);
        let blocks = touched.map(|key| (key.clone(), self.blocks.get(key).cloned())).collect();
        self.undo.push_back(Undo { state: self.state.clone(), record: self.record.clone(), blocks });
        if self.undo.len() > MAX_UNDO {
            self.undo.pop_front();
        }
        self.state.announce(&sink_write.announce);
        for (key, block) in sink_write.blocks {
            self.blocks.insert(key, block.encode().into());
        }
        for key in &sink_write.remove {
            self.blocks.remove(key);
        }
        if let Some(record) = &sink_write.record {
            self.record = Some(codec::encode(record).into());
        }
        self.state.accept(sink_write.tip, sink_write.record, &sink_write.forget);
        Ok(())
    }

    fn undo_write(&mut self) {
        let Some(undo) = self.undo.pop_back() else {
            return;
        };
        for (key, before) in undo.blocks {
            match before {
                Some(bytes) => self.blocks.insert(key, bytes),
                None => self.blocks.remove(&key),
            };
        }
        (self.state, self.record) = (undo.state, undo.record);
    }

    fn read(&self, query: &SinkQuery) -> Result<SinkRead, TierError> {
        let first = BlockKey { table: query.table, day: *query.days.start(), key: Key::int(i64::MIN) };
        let in_days = |key: &BlockKey| key.table == query.table && query.days.contains(&key.day);
        let is_requested = |key: &Key| query.keys.as_ref().is_none_or(|keys| keys.contains(key));
        let found =
            self.blocks.range(first..).take_while(|(key, _)| in_days(key)).filter(|(key, _)| is_requested(&key.key));
        let blocks = found.map(|(key, bytes)| Ok((key.clone(), StoredBlock::decode(bytes).map_err(damaged)?)));
        let blocks = blocks.collect::<Result<_, TierError>>()?;
        let record: Option<Record> =
            self.record.as_ref().map(|bytes| codec::decode("record", bytes)).transpose().map_err(damaged)?;
        Ok(SinkRead { record: record.map(Arc::new), blocks, absent: Days::default() })
    }
}

impl Sink for MemoryHot {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        let head = || read(self.partition(partition)).state.head();
        ready(self.check_up().map(|()| head())).boxed()
    }

    fn write(&self, partition: PartitionId, sink_write: SinkWrite) -> TierFuture<'_, ()> {
        ready(self.check_up().and_then(|()| write(self.partition(partition)).write(sink_write))).boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        ready(self.check_up().and_then(|()| read(self.partition(partition)).read(&query))).boxed()
    }
}
