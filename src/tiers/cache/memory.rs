//! The cache tier in this process's memory: limited in bytes, read by many threads concurrently.
//!
//! Invariant: an evicted block leaves a marker. If markers must be dropped, too, their day, or in the end the whole
//! partition, becomes lossy: any block that is absent there may have been evicted, and reads report that. It lasts
//! until a new owner takes over: blocks older than its record's `base` are obsolete, so their loss no longer matters.
//! Days that a record has omitted are lost in the same way.

use std::collections::{BTreeMap, HashMap};
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::ready;
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::patch::{self, BlockPatch};
use holdfast_runtime::locks::{read, write};
use serde::Serialize;

use super::eviction::{SecondChance, SlotId};
use crate::sink_state::SinkState;
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

const TIER: &str = "cache";
/// Estimated memory of a block, a marker and a day beside their keys and rows: map entries, slots, allocations.
const BLOCK_OVERHEAD: usize = 256;
const MARKER_OVERHEAD: usize = 96;
const DAY_OVERHEAD: usize = 200;
/// Markers and days may take one eighth of the limit.
const DIRECTORY_SHARE: usize = 8;

/// The embedded cache tier.
#[derive(Debug)]
pub struct MemoryCache {
    cells: Vec<PartitionCell>,
    limit_bytes: usize,
    bytes: AtomicUsize,
    evictions: AtomicU64,
    up: AtomicBool,
}

/// One partition, with its sizes outside the lock.
#[derive(Debug, Default)]
struct PartitionCell {
    partition: RwLock<Partition>,
    /// Sizes as of the last write, read without the lock to find the largest partition.
    bytes: AtomicUsize,
    blocks: AtomicUsize,
}

#[derive(Debug, Default)]
struct Partition {
    state: SinkState,
    days: BTreeMap<(MetricTableId, Day), DayBlocks>,
    values: SecondChance<CachedBlock>,
    block_bytes: usize,
    /// Memory of markers and days.
    directory_bytes: usize,
    /// If days were dropped: the newest version among their blocks.
    lost_version: Option<Tip>,
    /// What any record with this `base` has omitted. A later record need not say so: its owner may have started from an earlier snapshot.
    freed: OmittedDays,
    /// The `base` of the last record.
    base: Tip,
}

#[derive(Debug, Default)]
struct DayBlocks {
    cached: HashMap<Key, SlotId>,
    /// Evicted blocks with their versions.
    evicted: HashMap<Key, Tip>,
    /// If markers were dropped: the newest version among them.
    lost_version: Option<Tip>,
}

impl DayBlocks {
    fn is_empty(&self) -> bool {
        self.cached.is_empty() && self.evicted.is_empty() && self.lost_version.is_none()
    }
}

#[derive(Debug)]
struct CachedBlock {
    key: BlockKey,
    block: StoredBlock,
    /// Since the block was last read, oldest first.
    patches: Vec<BlockPatch>,
}

/// The patches of the blocks that a read has found, by their index.
type FoundPatches = Vec<(usize, Vec<BlockPatch>)>;

impl CachedBlock {
    fn size(&self) -> usize {
        let patches: usize = self.patches.iter().map(BlockPatch::bytes).sum();
        self.key.key.as_bytes().len() + self.block.rows.len() + patches + BLOCK_OVERHEAD
    }

    fn add_to(&self, found: &mut SinkRead, patches: &mut FoundPatches) {
        if !self.patches.is_empty() {
            patches.push((found.blocks.len(), self.patches.clone()));
        }
        found.blocks.push((self.key.clone(), self.block.clone()));
    }
}

/// What the cache holds, for status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct CacheUsage {
    pub bytes: u64,
    pub limit_bytes: u64,
    pub blocks: u64,
    /// Since the process started.
    pub evictions: u64,
}

impl MemoryCache {
    pub fn new(partitions: u16, limit_bytes: usize) -> Self {
        let cells = (0..partitions).map(|_| PartitionCell::default()).collect();
        let (bytes, evictions) = (AtomicUsize::new(0), AtomicU64::new(0));
        Self { cells, limit_bytes, bytes, evictions, up: AtomicBool::new(true) }
    }

    /// For tests: makes every call fail.
    pub fn set_up(&self, up: bool) {
        self.up.store(up, Ordering::SeqCst);
    }

    /// For tests: loses everything, as a restarted cache does.
    pub fn clear(&self, id: PartitionId) {
        let cell = &self.cells[usize::from(id.0)];
        let mut partition = write(&cell.partition);
        *partition = Partition::default();
        self.publish_sizes(cell, &partition);
    }

    pub fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.bytes.load(Ordering::Relaxed) as u64,
            limit_bytes: self.limit_bytes as u64,
            blocks: self.cells.iter().map(|cell| cell.blocks.load(Ordering::Relaxed) as u64).sum(),
            evictions: self.evictions.load(Ordering::Relaxed),
        }
    }

    fn check_up(&self) -> Result<(), TierError> {
        match self.up.load(Ordering::Relaxed) {
            true => Ok(()),
            false => Err(TierError::Unavailable { tier: TIER, reason: "it is down".into() }),
        }
    }

    fn write_now(&self, id: PartitionId, sink_write: SinkWrite) -> Result<(), TierError> {
        self.check_up()?;
        let cell = &self.cells[usize::from(id.0)];
        {
            let mut partition = write(&cell.partition);
            partition.state.check(TIER, &sink_write)?;
            partition.add_patches(sink_write.patches)?;
            partition.state.announce(&sink_write.announce);
            for (key, block) in sink_write.blocks {
                partition.put(key, block);
            }
            for key in &sink_write.remove {
                partition.remove(key);
            }
            if let Some(record) = &sink_write.record {
                partition.drop_obsolete(record.base);
                partition.drop_omitted(&OmittedDays::of(record));
            }
            partition.state.accept(sink_write.tip, sink_write.record, &sink_write.forget);
            partition.limit_directory(self.directory_limit());
            self.publish_sizes(cell, &partition);
        }
        self.evict_to_limit();
        Ok(())
    }

    /// Publishes a partition's sizes outside its lock.
    fn publish_sizes(&self, cell: &PartitionCell, partition: &Partition) {
        let bytes = partition.block_bytes + partition.directory_bytes;
        let before = cell.bytes.swap(bytes, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
        cell.blocks.store(partition.values.len(), Ordering::Relaxed);
    }

    fn directory_limit(&self) -> usize {
        self.limit_bytes / DIRECTORY_SHARE / self.cells.len()
    }

    /// Evicts from the largest partitions until the limit is met.
    fn evict_to_limit(&self) {
        while self.bytes.load(Ordering::Relaxed) > self.limit_bytes {
            let largest = self.cells.iter().max_by_key(|cell| cell.bytes.load(Ordering::Relaxed));
            let cell = largest.expect("there is at least one partition");
            let mut partition = write(&cell.partition);
            let before = partition.block_bytes + partition.directory_bytes;
            // Another writer may have evicted enough while this one waited for the lock.
            let surplus = self.bytes.load(Ordering::Relaxed).saturating_sub(self.limit_bytes);
            let enough = before.saturating_sub(surplus);
            let mut evictions = 0;
            while partition.block_bytes + partition.directory_bytes > enough && partition.evict_one() {
                partition.limit_directory(self.directory_limit());
                evictions += 1;
            }
            self.evictions.fetch_add(evictions, Ordering::Relaxed);
            self.publish_sizes(cell, &partition);
            if surplus > 0 && evictions == 0 {
                // No blocks are left in the largest partition. The rest are markers and days, which have a limit of
                // their own.
                return;
            }
        }
    }

    fn read_now(&self, id: PartitionId, query: &SinkQuery) -> Result<SinkRead, TierError> {
        self.check_up()?;
        let (cell, mut patches) = (&self.cells[usize::from(id.0)], FoundPatches::new());
        let mut found = read(&cell.partition).read(query, &mut patches);
        for (index, patches) in patches {
            let (key, block) = &mut found.blocks[index];
            // Without the lock: the owner's thread would wait for it.
            let damaged = |source| TierError::Damaged { tier: TIER, place: format!("partition {id}"), source };
            *block = patch::apply(block.clone(), &patches).map_err(damaged)?;
            let mut partition = write(&cell.partition);
            partition.keep_merged(key, block);
            self.publish_sizes(cell, &partition);
            drop(partition);
            self.evict_to_limit();
        }
        Ok(found)
    }
}

impl Partition {
    fn read(&self, query: &SinkQuery, patches: &mut FoundPatches) -> SinkRead {
        let mut found = SinkRead { record: self.state.record.clone(), ..SinkRead::default() };
        if query.days.is_empty() {
            return found;
        }
        match &query.keys {
            Some(keys) => {
                let mut keys: Vec<&Key> = keys.iter().collect();
                keys.sort_unstable();
                keys.dedup();
                self.read_keys(query, &keys, &mut found, patches);
            }
            None => self.read_all(query, &mut found, patches),
        }
        if self.lost_version.is_some() {
            // Some days were dropped, so any day that is not listed may have had blocks.
            found.absent.add_others(&query.days, self.days_in(query).map(|(day, _)| day));
        }
        let first_kept = self.freed.first_written(query.table);
        if *query.days.start() < first_kept {
            found.absent.add(*query.days.start()..=(first_kept - 1).min(*query.days.end()));
        }
        found
    }

    fn slot(&self, key: &BlockKey) -> Option<SlotId> {
        self.days.get(&(key.table, key.day))?.cached.get(&key.key).copied()
    }

    /// All or none.
    fn add_patches(&mut self, patches: Vec<(BlockKey, BlockPatch)>) -> Result<(), TierError> {
        let slots: Option<Vec<SlotId>> = patches.iter().map(|(key, _)| self.slot(key)).collect();
        for (slot, (_, patch)) in slots.ok_or(TierError::Unpatchable { tier: TIER })?.into_iter().zip(patches) {
            self.block_bytes += patch.bytes();
            self.values.get_mut(slot).patches.push(patch);
        }
        Ok(())
    }

    /// Saves the next read the merge, unless the block was replaced meanwhile.
    fn keep_merged(&mut self, key: &BlockKey, merged: &StoredBlock) {
        let Some(cached) = self.slot(key).map(|slot| self.values.get_mut(slot)) else { return };
        let Some(last) = cached.patches.iter().position(|patch| patch.version == merged.version) else { return };
        self.block_bytes -= cached.size();
        (cached.block, cached.patches) = (merged.clone(), cached.patches.split_off(last + 1));
        self.block_bytes += cached.size();
    }

    fn put(&mut self, key: BlockKey, block: StoredBlock) {
        let day = self.days.entry((key.table, key.day)).or_insert_with(|| {
            self.directory_bytes += DAY_OVERHEAD;
            // The partition has dropped days, and this may be one of them.
            DayBlocks { lost_version: self.lost_version, ..DayBlocks::default() }
        });
        if let Some(&slot) = day.cached.get(&key.key) {
            let cached = self.values.get_mut(slot);
            self.block_bytes -= cached.size();
            (cached.block, cached.patches) = (block, Vec::new());
            self.block_bytes += cached.size();
            return;
        }
        if day.evicted.remove(&key.key).is_some() {
            self.directory_bytes -= marker_size(&key.key);
        }
        let owned = key.key.clone();
        let cached = CachedBlock { key, block, patches: Vec::new() };
        self.block_bytes += cached.size();
        day.cached.insert(owned, self.values.insert(cached));
    }

    /// The owner has deleted the block, so its absence is no loss.
    fn remove(&mut self, key: &BlockKey) {
        let Some(day) = self.days.get_mut(&(key.table, key.day)) else {
            return;
        };
        if let Some(slot) = day.cached.remove(&key.key) {
            self.block_bytes -= self.values.remove(slot).size();
        }
        if day.evicted.remove(&key.key).is_some() {
            self.directory_bytes -= marker_size(&key.key);
        }
        if day.is_empty() {
            self.days.remove(&(key.table, key.day));
            self.directory_bytes -= DAY_OVERHEAD;
        }
    }

    fn evict_one(&mut self) -> bool {
        let Some((_, cached)) = self.values.evict() else {
            return false;
        };
        self.block_bytes -= cached.size();
        let CachedBlock { key, block, .. } = cached;
        let day = self.days.get_mut(&(key.table, key.day)).expect("a held block's day is in the directory");
        day.cached.remove(&key.key);
        if day.lost_version.is_some() {
            day.lost_version = day.lost_version.max(Some(block.version));
        } else {
            self.directory_bytes += marker_size(&key.key);
            day.evicted.insert(key.key, block.version);
        }
        true
    }

    /// Keeps markers and days within `limit`. Drops the markers of the day that has most, one day after the other, and
    /// then days without blocks.
    fn limit_directory(&mut self, limit: usize) {
        while self.directory_bytes > limit {
            let fullest = self.days.values_mut().max_by_key(|day| day.evicted.len());
            let Some(day) = fullest.filter(|day| !day.evicted.is_empty()) else {
                return self.drop_empty_days();
            };
            for (key, version) in std::mem::take(&mut day.evicted) {
                self.directory_bytes -= marker_size(&key);
                day.lost_version = day.lost_version.max(Some(version));
            }
        }
    }

    fn drop_empty_days(&mut self) {
        self.days.retain(|_, day| {
            if day.cached.is_empty() {
                self.lost_version = self.lost_version.max(day.lost_version);
                self.directory_bytes -= DAY_OVERHEAD;
            }
            !day.cached.is_empty()
        });
    }

    /// A new owner has written all its blocks again: anything older than its `base` is obsolete.
    fn drop_obsolete(&mut self, base: Tip) {
        if base <= self.base {
            return;
        }
        (self.base, self.freed) = (base, OmittedDays::default());
        let settled = |lost: Option<Tip>| lost.filter(|version| *version >= base);
        self.lost_version = settled(self.lost_version);
        self.days.retain(|_, day| {
            day.lost_version = settled(day.lost_version);
            day.evicted.retain(|key, version| {
                let kept = *version >= base;
                self.directory_bytes -= if kept { 0 } else { marker_size(key) };
                kept
            });
            day.cached.retain(|_, slot| {
                let kept = self.values.peek(*slot).block.version >= base;
                self.block_bytes -= if kept { 0 } else { self.values.remove(*slot).size() };
                kept
            });
            self.directory_bytes -= if day.is_empty() { DAY_OVERHEAD } else { 0 };
            !day.is_empty()
        });
    }

    /// No reader uses these days.
    fn drop_omitted(&mut self, omitted: &OmittedDays) {
        if omitted.is_empty() {
            return;
        }
        self.freed = self.freed.union(omitted);
        let days = self.days.iter().filter(|((table, day), _)| *day < omitted.first_written(*table));
        let slots = days.flat_map(|(_, day)| day.cached.values());
        let names: Vec<BlockKey> = slots.map(|slot| self.values.peek(*slot).key.clone()).collect();
        names.iter().for_each(|name| self.remove(name));
    }

    fn days_in(&self, query: &SinkQuery) -> impl Iterator<Item = (Day, &DayBlocks)> {
        let days = (query.table, *query.days.start())..=(query.table, *query.days.end());
        self.days.range(days).map(|((_, day), blocks)| (*day, blocks))
    }

    fn read_keys(&self, query: &SinkQuery, keys: &[&Key], found: &mut SinkRead, patches: &mut FoundPatches) {
        for (day, blocks) in self.days_in(query) {
            for &key in keys {
                match blocks.cached.get(key) {
                    Some(&slot) => self.values.get(slot).add_to(found, patches),
                    None if blocks.lost_version.is_some() || blocks.evicted.contains_key(key) => {
                        found.absent.add(day..=day)
                    }
                    None => {}
                }
            }
        }
    }

    fn read_all(&self, query: &SinkQuery, found: &mut SinkRead, patches: &mut FoundPatches) {
        for (day, blocks) in self.days_in(query) {
            if blocks.lost_version.is_some() || !blocks.evicted.is_empty() {
                found.absent.add(day..=day);
            }
            let mut sorted: Vec<_> = blocks.cached.iter().map(|(key, slot)| (key, *slot)).collect();
            sorted.sort_unstable_by_key(|(key, _)| *key);
            found.blocks.reserve(sorted.len());
            // Do not mark them as used: reads of whole days would mark everything.
            sorted.into_iter().for_each(|(_, slot)| self.values.peek(slot).add_to(found, patches));
        }
    }
}

fn marker_size(key: &Key) -> usize {
    key.as_bytes().len() + MARKER_OVERHEAD
}

impl Sink for MemoryCache {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        let head = || read(&self.cells[usize::from(partition.0)].partition).state.head();
        ready(self.check_up().map(|()| head())).boxed()
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        ready(self.write_now(partition, write)).boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        ready(self.read_now(partition, &query)).boxed()
    }

    fn renew(&self, partition: PartitionId, tip: Tip, as_of_ms: i64) -> bool {
        self.check_up().is_ok() && write(&self.cells[usize::from(partition.0)].partition).state.renew(tip, as_of_ms)
    }

    fn partition_capacity(&self) -> Option<usize> {
        Some(self.limit_bytes / self.cells.len())
    }
}
