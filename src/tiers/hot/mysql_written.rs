//! Remembers which rows this process has written to the serving database, so that only the changed rows of a block are
//! written again.
//!
//! Invariant: remembered rows are trusted only while all later writes to their partition were made by this process,
//! each building on the previous one, and succeeded. If that chain breaks, or memory is short, whole blocks are written
//! again, but no change is ever missed.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};

use holdfast_model::block::{BlockKey, Day};
use holdfast_model::id::{PartitionId, Tip};
use holdfast_runtime::locks::lock;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cache::eviction::{SecondChance, SlotId};

/// The fingerprint of a written row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowFingerprint {
    /// `holdfast_row`, which identifies the row within its block.
    pub number: u64,
    /// A second hash of window and groups, which shows if two rows have the same number. `None`: this block has such rows, so all are
    /// numbered in another way.
    pub identity: Option<NonZeroU32>,
    /// 96 bits of the xxh3 hash of all values, enough to tell the versions of a row apart.
    pub digest: [u32; 3],
}

/// Of a block with these rows, in any order. It is stored, so it never changes.
pub fn block_digest(rows: impl IntoIterator<Item = RowFingerprint>) -> u64 {
    let hash = |row: RowFingerprint| xxh3_64_with_seed(row.digest.map(u32::to_le_bytes).as_flattened(), row.number);
    rows.into_iter().fold(0, |digest, row| digest ^ hash(row))
}

/// The changes that turn a block's stored rows into the current ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Indexes of new and changed rows.
    pub changed: Vec<usize>,
    /// Numbers of rows that no longer exist.
    pub gone: Vec<u64>,
}

impl Difference {
    /// `before` must be sorted by number, as `WrittenRows::rows` returns it.
    pub fn between(before: &[RowFingerprint], now: &[RowFingerprint]) -> Self {
        let place = |mark: &RowFingerprint| before.binary_search_by_key(&mark.number, |known| known.number);
        let mut kept = vec![false; before.len()];
        let mut changed = Vec::new();
        for (index, mark) in now.iter().enumerate() {
            match place(mark) {
                Ok(at) => {
                    kept[at] = true;
                    if before[at] != *mark {
                        changed.push(index);
                    }
                }
                Err(_) => changed.push(index),
            }
        }
        let gone: Vec<u64> = before.iter().zip(kept).filter(|(_, kept)| !kept).map(|(mark, _)| mark.number).collect();
        // A block's version is that of its newest row, so at least one row must be written.
        if changed.is_empty() && !now.is_empty() {
            changed.push(0);
        }
        Self { changed, gone }
    }
}

/// The blocks of a write with the rows that they have after it; no rows if the block was removed.
pub type RowsAfterWrite = Vec<(BlockKey, Vec<RowFingerprint>)>;

/// The rows of a patch, and whether they are deleted.
pub type PatchedRows = [(RowFingerprint, bool)];

/// Identifies the chain of writes that a write continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteChain {
    partition: PartitionId,
    chain: u64,
}

/// The last written rows of blocks. The least recently written blocks are dropped first.
#[derive(Debug)]
pub struct WrittenRows {
    max_bytes: usize,
    inner: Mutex<WrittenState>,
}

#[derive(Debug, Default)]
struct WrittenState {
    /// For each partition, the tip and number of its unbroken chain of writes. Absent during a write, and after a
    /// failed one.
    chains: HashMap<PartitionId, (Tip, u64)>,
    last_chain: u64,
    slots: HashMap<(PartitionId, BlockKey), SlotId>,
    blocks: SecondChance<WrittenBlock>,
    bytes: usize,
}

#[derive(Debug)]
struct WrittenBlock {
    id: (PartitionId, BlockKey),
    chain: u64,
    rows: Arc<[RowFingerprint]>,
    /// What patches have changed since, by number. `None`: the row is deleted.
    patched: BTreeMap<u64, Option<RowFingerprint>>,
}

impl WrittenBlock {
    fn bytes(&self) -> usize {
        // The block's id is stored twice, but both copies share the key's bytes.
        let place = 2 * size_of::<(PartitionId, BlockKey)>() + self.id.1.key.as_bytes().len();
        place + size_of::<Self>() + size_of_val(&*self.rows) + self.patched.len() * 3 * size_of::<RowFingerprint>()
    }

    fn row(&self, number: u64) -> Option<RowFingerprint> {
        let unpatched = || self.rows.binary_search_by_key(&number, |row| row.number).ok().map(|at| self.rows[at]);
        self.patched.get(&number).copied().unwrap_or_else(unpatched)
    }

    fn all_rows(&self) -> Arc<[RowFingerprint]> {
        if self.patched.is_empty() {
            return self.rows.clone();
        }
        let unpatched = self.rows.iter().filter(|row| !self.patched.contains_key(&row.number));
        let mut rows: Vec<_> = unpatched.chain(self.patched.values().flatten()).copied().collect();
        rows.sort_by_key(|row| row.number);
        rows.into()
    }
}

impl WrittenRows {
    pub fn new(most_bytes: usize) -> Self {
        Self { max_bytes: most_bytes, inner: Mutex::default() }
    }

    /// Begins a write from `expect` to `tip`. Until `done`, nothing is known about the partition.
    pub fn begin(&self, partition: PartitionId, expect: Tip, tip: Tip) -> WriteChain {
        let inner = &mut *lock(&self.inner);
        let chain = match inner.chains.remove(&partition) {
            // A new owner writes everything again: it does not know the previous owner's rows.
            Some((current, chain)) if current == expect && expect.epoch == tip.epoch => chain,
            _ => {
                inner.last_chain += 1;
                inner.last_chain
            }
        };
        WriteChain { partition, chain }
    }

    /// Has this process's last write to the partition succeeded, with this tip?
    pub fn ends_at(&self, partition: PartitionId, tip: Tip) -> bool {
        lock(&self.inner).chains.get(&partition).is_some_and(|(current, _)| *current == tip)
    }

    /// A write without rows has succeeded.
    pub fn moved(&self, partition: PartitionId, expect: Tip, tip: Tip) {
        if let Some((current, _)) =
            lock(&self.inner).chains.get_mut(&partition).filter(|(current, _)| *current == expect)
        {
            *current = tip;
        }
    }

    /// The block's stored rows, sorted by number; `None` if they are unknown.
    pub fn rows(&self, write_chain: WriteChain, block: &BlockKey) -> Option<Arc<[RowFingerprint]>> {
        let inner = &*lock(&self.inner);
        Some(inner.blocks.peek(inner.slot(write_chain, block)?).all_rows())
    }

    /// Is the block stored, and does each of these numbers mean the same row there, or none?
    pub fn can_patch(&self, write_chain: WriteChain, block: &BlockKey, rows: &PatchedRows) -> bool {
        let inner = &*lock(&self.inner);
        let Some(block) = inner.slot(write_chain, block).map(|slot| inner.blocks.get(slot)) else { return false };
        let fits = |row: &RowFingerprint| block.row(row.number).is_none_or(|stored| stored.identity == row.identity);
        block.rows[0].identity.is_some() && rows.iter().all(|(row, _)| row.identity.is_some() && fits(row))
    }

    /// The xor of the block's digests before and after a patch that `can_patch` has just allowed.
    pub fn digest_change(&self, write_chain: WriteChain, block: &BlockKey, rows: &PatchedRows) -> u64 {
        let inner = &*lock(&self.inner);
        let block = inner.slot(write_chain, block).map(|slot| inner.blocks.peek(slot));
        let before = rows.iter().filter_map(|(row, _)| block?.row(row.number));
        block_digest(before.chain(rows.iter().filter(|(_, is_deleted)| !is_deleted).map(|(row, _)| *row)))
    }

    /// A patch was written. To be called before `done`.
    pub fn patched(&self, write_chain: WriteChain, block: &BlockKey, rows: &PatchedRows) {
        let inner = &mut *lock(&self.inner);
        let Some(block) = inner.slot(write_chain, block).map(|slot| inner.blocks.get_mut(slot)) else { return };
        inner.bytes -= block.bytes();
        block.patched.extend(rows.iter().map(|(row, is_deleted)| (row.number, (!is_deleted).then_some(*row))));
        inner.bytes += block.bytes();
    }

    /// The write has succeeded, and the partition's tip is now `tip`.
    pub fn done(&self, write_chain: WriteChain, tip: Tip, rows: RowsAfterWrite) {
        let inner = &mut *lock(&self.inner);
        inner.chains.insert(write_chain.partition, (tip, write_chain.chain));
        for (block, mut rows) in rows {
            rows.sort_unstable_by_key(|mark| mark.number);
            inner.put(write_chain, block, rows.into());
        }
        while inner.bytes > self.max_bytes {
            let Some((_, block)) = inner.blocks.evict() else { break };
            inner.bytes -= block.bytes();
            inner.slots.remove(&block.id);
        }
    }

    /// Forgets the partition's rows: its next writes are complete.
    pub fn forget(&self, partition: PartitionId) {
        lock(&self.inner).chains.remove(&partition);
    }

    /// The same for the days before `first`, which may have been deleted.
    pub fn forget_before(&self, first: Day) {
        let inner = &mut *lock(&self.inner);
        for (_, slot) in inner.slots.extract_if(|(_, block), _| block.day < first) {
            inner.bytes -= inner.blocks.remove(slot).bytes();
        }
    }

    /// The same for all partitions.
    pub fn forget_all(&self) {
        let inner = &mut *lock(&self.inner);
        let last_chain = inner.last_chain;
        *inner = WrittenState { last_chain, ..WrittenState::default() };
    }
}

impl WrittenState {
    fn slot(&self, write_chain: WriteChain, block: &BlockKey) -> Option<SlotId> {
        let slot = *self.slots.get(&(write_chain.partition, block.clone()))?;
        (self.blocks.peek(slot).chain == write_chain.chain).then_some(slot)
    }

    fn put(&mut self, write_chain: WriteChain, block: BlockKey, rows: Arc<[RowFingerprint]>) {
        let place = (write_chain.partition, block);
        if let Some(slot) = self.slots.remove(&place) {
            let before = self.blocks.remove(slot);
            self.bytes -= before.bytes();
        }
        if rows.is_empty() {
            return;
        }
        let block = WrittenBlock { id: place.clone(), chain: write_chain.chain, rows, patched: BTreeMap::new() };
        self.bytes += block.bytes();
        let slot = self.blocks.insert(block);
        self.slots.insert(place, slot);
    }
}

#[cfg(test)]
#[path = "mysql_written_tests.rs"]
mod tests;
