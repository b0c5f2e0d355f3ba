//! The log of queries that needed cold, in segments. Pure.
//!
//! Invariant: a segment is bounded in bytes. A query that has no room in it, or cannot be precomputed, is still counted.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_rpc::caller::Caller;
use holdfast_tiers::cache::AnswerId;
use serde::{Deserialize, Serialize};

const SEGMENT_BYTES: usize = 4 << 20;
/// Of an entry, beside its text and keys.
const ENTRY_BYTES: usize = 128;

/// A caller's query without its dates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryPattern {
    pub caller: Arc<Caller>,
    pub template: Arc<str>,
    /// Queries of one form share a scan.
    pub form: u64,
    /// The keys that it reads; `None`: all.
    pub keys: Option<Vec<Key>>,
}

/// How often a query was asked with some dates on one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryUses {
    pub asked: u64,
    /// By a precomputed answer.
    pub served: u64,
    /// Without an answer.
    pub failed: u64,
    pub last_ms: i64,
}

/// The day of asking, and the query's dates.
pub type Occasion = (Day, Vec<Day>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSegment {
    pub queries: BTreeMap<AnswerId, (QueryPattern, BTreeMap<Occasion, QueryUses>)>,
    /// How many others there were, by day.
    pub others: BTreeMap<Day, u64>,
    #[serde(skip)]
    bytes: usize,
}

impl QueryPattern {
    pub fn size(&self) -> usize {
        let keys = self.keys.iter().flatten().chain(self.caller.only.iter().flat_map(|only| only.keys()));
        let keys: usize = keys.map(|key| key.as_bytes().len() + size_of::<Key>()).sum();
        ENTRY_BYTES + self.template.len() + self.caller.name.len() + keys
    }
}

impl QueryUses {
    pub fn add(&mut self, more: Self) {
        (self.asked, self.served) = (self.asked + more.asked, self.served + more.served);
        self.failed += more.failed;
        self.last_ms = self.last_ms.max(more.last_ms);
    }
}

impl LogSegment {
    pub fn is_empty(&self) -> bool {
        self.queries.is_empty() && self.others.is_empty()
    }

    pub fn add(&mut self, id: AnswerId, pattern: QueryPattern, occasion: Occasion, uses: QueryUses) {
        if let Some(known) = self.queries.get_mut(&id).and_then(|(_, occasions)| occasions.get_mut(&occasion)) {
            return known.add(uses);
        }
        let bytes = self.bytes + pattern.size() + size_of_val(&occasion.1[..]);
        if bytes > SEGMENT_BYTES {
            return self.add_other(occasion.0);
        }
        self.bytes = bytes;
        self.queries.entry(id).or_insert_with(|| (pattern, BTreeMap::new())).1.insert(occasion, uses);
    }

    pub fn add_other(&mut self, day: Day) {
        *self.others.entry(day).or_default() += 1;
    }
}
