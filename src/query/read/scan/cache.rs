//! Memory for what scans have decoded. Pure.
//!
//! Invariant: all entries together stay within the limit. After a purge nothing comes in from a scan that began before it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, RwLock};

use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::{read, write};
use holdfast_tiers::cache::eviction::{SecondChance, SlotId};

/// Approximate size of an entry besides its values.
const ENTRY_BYTES: usize = 384;

/// A partition, and the hash of a table's name.
pub(super) type ArchiveId = (PartitionId, u64);

/// What is cached of a segment. Each is decoded and evicted by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SegmentPart {
    Summary,
    Index,
    Removals,
    Digests,
    /// Not of a segment, but of the whole archive.
    Numbering {
        column: usize,
        key: u64,
    },
    Numbers {
        numbering: u64,
    },
    /// Some query's aggregates.
    Piece {
        slot: u8,
    },
    Column(usize),
}

pub(super) type EntryKey = (ArchiveId, u128, SegmentPart);

struct Entry {
    key: EntryKey,
    value: Arc<dyn Any + Send + Sync>,
    bytes: usize,
}

#[derive(Default)]
struct Entries {
    slots: BTreeMap<EntryKey, SlotId>,
    values: SecondChance<Entry>,
    bytes: usize,
    purges: u64,
}

impl Entries {
    fn remove(&mut self, key: &EntryKey) {
        if let Some(slot) = self.slots.remove(key) {
            self.bytes -= self.values.remove(slot).bytes;
        }
    }
}

/// Clones share their entries.
#[derive(Clone)]
pub struct RowsCache {
    entries: Arc<RwLock<Entries>>,
    limit_bytes: usize,
}

impl RowsCache {
    pub fn new(limit_bytes: usize) -> Self {
        Self { entries: Arc::default(), limit_bytes }
    }

    pub fn bytes(&self) -> usize {
        read(&self.entries).bytes
    }

    pub fn purge(&self) {
        let mut entries = write(&self.entries);
        *entries = Entries { purges: entries.purges + 1, ..Entries::default() };
    }

    /// To be taken before an owner is asked for its archive.
    pub fn lease(&self) -> RowsCacheLease {
        RowsCacheLease { cache: self.clone(), purges: read(&self.entries).purges }
    }
}

/// Lets its holder add entries until the next purge.
#[derive(Clone)]
pub struct RowsCacheLease {
    cache: RowsCache,
    purges: u64,
}

impl RowsCacheLease {
    pub(super) fn get<T: Any + Send + Sync>(&self, key: EntryKey) -> Option<Arc<T>> {
        let entries = read(&self.cache.entries);
        entries.values.get(*entries.slots.get(&key)?).value.clone().downcast().ok()
    }

    pub(super) fn insert(&self, key: EntryKey, value: Arc<dyn Any + Send + Sync>, bytes: usize) {
        let (mut entries, bytes) = (write(&self.cache.entries), bytes + ENTRY_BYTES);
        if entries.purges != self.purges {
            return;
        }
        // Also if it has outgrown the cache.
        entries.remove(&key);
        if bytes > self.cache.limit_bytes {
            return;
        }
        while entries.bytes + bytes > self.cache.limit_bytes
            && let Some((_, evicted)) = entries.values.evict()
        {
            entries.slots.remove(&evicted.key);
            entries.bytes -= evicted.bytes;
        }
        let slot = entries.values.insert(Entry { key, value, bytes });
        entries.slots.insert(key, slot);
        entries.bytes += bytes;
    }

    /// Drops an archive's other segments. Waiting rows change all the time, so even a small table would fill the cache.
    /// `segments` is read only until all cached ones were among them.
    pub(super) fn keep_only(&self, archive: ArchiveId, mut segments: impl Iterator<Item = u128>) {
        let all = (archive, 0, SegmentPart::Summary)..=(archive, u128::MAX, SegmentPart::Column(usize::MAX));
        let cached: Vec<EntryKey> = read(&self.cache.entries).slots.range(all).map(|(key, _)| *key).collect();
        let mut gone: BTreeSet<u128> = cached.iter().map(|key| key.1).collect();
        while !gone.is_empty()
            && let Some(segment) = segments.next()
        {
            gone.remove(&segment);
        }
        for key in cached.iter().filter(|key| gone.contains(&key.1)) {
            write(&self.cache.entries).remove(key);
        }
    }
}
