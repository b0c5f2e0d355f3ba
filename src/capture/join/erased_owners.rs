//! The deleted partition keys, as a join's entries know their owners. Pure.
//!
//! Invariant: keys are never undeleted, so their number tells which of them a file was made without.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::id::{Key, KeyValue};
use holdfast_model::schema::Table;
use holdfast_tiers::join_index::entry::{JoinEntry, JoinedState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Clone, Default)]
pub struct ErasedOwners(Arc<[u64]>);

pub fn owner_hash(owner: KeyValue<'_>) -> u64 {
    match owner {
        KeyValue::Int(number) => xxh3_64_with_seed(&number.to_le_bytes(), 1),
        KeyValue::Text(text) => xxh3_64_with_seed(text.as_bytes(), 2),
    }
}

impl ErasedOwners {
    pub fn new(keys: &BTreeSet<Key>) -> Self {
        let mut hashes: Vec<u64> = keys.iter().map(|key| owner_hash(key.value())).collect();
        hashes.sort_unstable();
        Self(hashes.into())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// For the files of this table. One without an owner has nothing of any key.
    pub fn count_for(&self, table: &Table) -> usize {
        if table.has_owner() { self.count() } else { u32::MAX as usize }
    }

    pub fn has(&self, owner: u64) -> bool {
        self.0.binary_search(&owner).is_ok()
    }

    pub fn covers(&self, entry: JoinEntry<'_>) -> bool {
        let tag = entry.tag();
        tag.state == JoinedState::Erased || self.has(tag.owner)
    }
}
