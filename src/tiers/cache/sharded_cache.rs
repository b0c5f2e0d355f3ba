//! A bounded map for many concurrent readers. Entries are evicted when their room is needed.
//!
//! Invariant: the total size of all entries never exceeds the limit. Readers do not block each other.

use std::hash::{BuildHasher, Hash};
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::{DefaultHashBuilder, Equivalent, HashTable};
use holdfast_runtime::locks::{read, write};

use crate::cache::eviction::{SecondChance, SlotId};

/// Parts with a lock of their own, so that threads rarely wait.
const SHARDS: usize = 64;

/// Values by key; callers state the size of each.
#[derive(Debug)]
pub struct ShardedCache<K, V> {
    shards: Vec<RwLock<Shard<K, V>>>,
    hasher: DefaultHashBuilder,
    limit_bytes: usize,
    bytes: AtomicUsize,
}

#[derive(Debug)]
struct Shard<K, V> {
    slots: HashTable<SlotId>,
    entries: SecondChance<Entry<K, V>>,
}

#[derive(Debug)]
struct Entry<K, V> {
    hash: u64,
    key: K,
    value: V,
    bytes: usize,
}

impl<K: Hash + Eq, V: Clone> ShardedCache<K, V> {
    pub fn new(limit_bytes: usize) -> Self {
        let shard = || RwLock::new(Shard { slots: HashTable::new(), entries: SecondChance::default() });
        Self {
            shards: (0..SHARDS).map(|_| shard()).collect(),
            hasher: DefaultHashBuilder::default(),
            limit_bytes,
            bytes: AtomicUsize::new(0),
        }
    }

    pub fn get<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> Option<V> {
        let hash = self.hasher.hash_one(key);
        let shard = read(&self.shards[shard_of(hash)]);
        let is_it = |slot: &SlotId| key.equivalent(&shard.entries.peek(*slot).key);
        let slot = shard.slots.find(hash, is_it)?;
        Some(shard.entries.get(*slot).value.clone())
    }

    /// Stores a value, and replaces the previous one. A value that is larger than the limit is not stored.
    pub fn insert(&self, key: K, value: V, bytes: usize) {
        let hash = self.hasher.hash_one(&key);
        let home = shard_of(hash);
        let mut shard = write(&self.shards[home]);
        let freed = shard.remove(hash, &key);
        self.bytes.fetch_sub(freed, Ordering::Relaxed);
        if bytes <= self.limit_bytes {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            shard.insert(Entry { hash, key, value, bytes });
        }
        drop(shard);
        self.make_room(home);
    }

    pub fn clear(&self) {
        for shard in &self.shards {
            let mut shard = write(shard);
            while let Some(freed) = shard.evict() {
                self.bytes.fetch_sub(freed, Ordering::Relaxed);
            }
        }
    }

    /// Evicts until the total is within the limit, starting at the shard that grew.
    fn make_room(&self, grown: usize) {
        for index in (grown..SHARDS).chain(0..grown) {
            if self.bytes.load(Ordering::Relaxed) <= self.limit_bytes {
                return;
            }
            let mut shard = write(&self.shards[index]);
            while self.bytes.load(Ordering::Relaxed) > self.limit_bytes
                && let Some(freed) = shard.evict()
            {
                self.bytes.fetch_sub(freed, Ordering::Relaxed);
            }
        }
    }
}

impl<K: Eq, V> Shard<K, V> {
    fn insert(&mut self, entry: Entry<K, V>) {
        let hash = entry.hash;
        let slot = self.entries.insert(entry);
        self.slots.insert_unique(hash, slot, |slot| self.entries.peek(*slot).hash);
    }

    /// Returns the bytes freed.
    fn remove(&mut self, hash: u64, key: &K) -> usize {
        let is_it = |slot: &SlotId| self.entries.peek(*slot).key == *key;
        let Ok(found) = self.slots.find_entry(hash, is_it) else { return 0 };
        let (slot, _) = found.remove();
        self.entries.remove(slot).bytes
    }

    /// Returns the bytes freed; `None` if the shard is empty.
    fn evict(&mut self) -> Option<usize> {
        let (slot, evicted) = self.entries.evict()?;
        let found = self.slots.find_entry(evicted.hash, |other| *other == slot);
        found.expect("every entry has its place").remove();
        Some(evicted.bytes)
    }
}

/// Uses the middle bits of the hash: its ends select the slot within the shard.
fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_inserted_value_is_found() {
        let cache = ShardedCache::new(1_000);
        assert_eq!(cache.get("a"), None);
        cache.insert("a".to_owned(), 1, 10);
        cache.insert("b".to_owned(), 2, 10);
        cache.insert("a".to_owned(), 3, 20);
        assert_eq!((cache.get("a"), cache.get("b"), cache.get("c")), (Some(3), Some(2), None));
        assert_eq!(cache.bytes.load(Ordering::Relaxed), 30);
        cache.insert("a".to_owned(), 4, 1_001);
        assert_eq!((cache.get("a"), cache.get("b")), (None, Some(2)), "too large to be kept, and the old one is old");
    }

    #[test]
    fn i6_all_entries_stay_within_the_limit() {
        let cache = ShardedCache::new(10_000);
        for key in 0..100_000u64 {
            cache.insert(key, key, 7 + (key % 90) as usize);
            assert!(cache.bytes.load(Ordering::Relaxed) <= 10_000);
        }
        let other = |shard: &RwLock<Shard<u64, u64>>| (read(shard).slots.len(), read(shard).entries.len());
        let (slots, entries): (Vec<_>, Vec<_>) = cache.shards.iter().map(other).unzip();
        assert_eq!(slots, entries);
        let found = (0..100_000).filter(|key| cache.get(key).is_some()).count();
        assert!(found > 50 && found < 1_000, "{found}");
        for large in 0..10u64 {
            cache.insert(200_000 + large, 0, 9_000);
            assert!(cache.bytes.load(Ordering::Relaxed) <= 10_000, "other shards give room too");
        }
    }
}
