//! Remembers, in bounded memory, which changed blocks have left memory before a sink got them. Pure.
//!
//! Invariant: it may name more blocks than were skipped, but never fewer.

use std::collections::BTreeSet;

use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::id::Key;
use holdfast_tiers::SinkQuery;

/// With so many skipped keys in a partition, blocks stay in memory until the sink has them.
const MOST_KEYS: usize = 1 << 14;

#[derive(Debug, Default)]
pub struct SkippedBlocks {
    /// A new metric's backfill skips all keys, but must not hold up queries of other metrics.
    tables: BTreeSet<MetricTableId>,
    keys: BTreeSet<Key>,
}

impl SkippedBlocks {
    pub fn add(&mut self, name: &BlockKey) {
        self.tables.insert(name.table);
        self.keys.insert(name.key.clone());
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.keys.len() >= MOST_KEYS
    }

    pub fn may_affect(&self, query: &SinkQuery) -> bool {
        let has_key = |keys: &Vec<Key>| keys.iter().any(|key| self.keys.contains(key));
        self.tables.contains(&query.table) && query.keys.as_ref().is_none_or(has_key)
    }
}
