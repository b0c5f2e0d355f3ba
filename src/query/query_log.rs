//! The query log: what is asked of this node, by whom, how often, and what it costs. Pure.
//!
//! Invariant: its memory is bounded, whatever is asked. A caller who is no operator finds only its own queries.

use std::hash::BuildHasher;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::{DefaultHashBuilder, HashMap};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::locks::lock;

use super::asked_days::{AskedDays, RecentDays};
use super::sql::query_form::QueryForm;

/// A query that was answered.
#[derive(Debug, Clone, Copy)]
pub struct AnsweredQuery<'a> {
    pub caller: &'a Arc<Caller>,
    pub form: &'a QueryForm,
    /// As it was written.
    pub text: &'a Arc<str>,
    pub days: AskedDays,
    pub took: Duration,
    /// Stored bytes of the results that it was computed from.
    pub read_bytes: u64,
    pub is_exact: bool,
}

/// Queries of one caller that differ only in values.
#[derive(Debug, Clone)]
pub struct LoggedQuery {
    pub caller: Arc<Caller>,
    pub form: Arc<str>,
    pub recent: Option<RecentDays>,
    /// The most days that one of them read; `None`: all.
    pub days: Option<u32>,
    pub asked: u64,
    pub exact: u64,
    pub last_asked_ms: i64,
    pub took: Duration,
    pub slowest: Duration,
    pub read_bytes: u64,
    /// The last one, unless it is too long to be kept.
    pub example: Option<Arc<str>>,
    /// Each use counts 1 when it happens, and half as much after each half-life. This is the logarithm of their sum, counted back to time
    /// zero, so that entries compare without arithmetic: with many merchants most queries replace one.
    rank: f64,
}

/// Queries with the same key are counted together. The same form with another span is another query: it reads other
/// days, and costs more or less.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct EntryKey {
    caller: Arc<Caller>,
    form: u64,
    recent: Option<RecentDays>,
}

type Entries = HashMap<EntryKey, LoggedQuery>;

pub struct QueryLog {
    /// Empty: nothing is logged.
    parts: Box<[Mutex<Entries>]>,
    part_entries: usize,
    hasher: DefaultHashBuilder,
    pub since_ms: i64,
}

/// Each part has a lock, so that queries rarely wait for one another.
const PARTS: usize = 8;
/// A longer text is not kept: cut off, it could not be asked again.
const EXAMPLE_BYTES: usize = 4 << 10;
/// What was asked a day ago counts half. Most reports are read daily or more often.
const HALF_LIFE_MS: f64 = 86_400_000.0;

impl QueryLog {
    pub fn new(entries: usize, now_ms: i64) -> Self {
        let parts = entries.min(PARTS);
        Self {
            parts: (0..parts).map(|_| Mutex::default()).collect(),
            part_entries: entries / parts.max(1),
            hasher: DefaultHashBuilder::default(),
            since_ms: now_ms,
        }
    }

    pub fn record(&self, now_ms: i64, query: AnsweredQuery<'_>) {
        if self.parts.is_empty() {
            return;
        }
        let key = EntryKey { caller: query.caller.clone(), form: query.form.hash, recent: query.days.recent };
        let mut entries = lock(&self.parts[self.hasher.hash_one(&key) as usize % self.parts.len()]);
        if let Some(entry) = entries.get_mut(&key) {
            return entry.add(now_ms, query);
        }
        if entries.len() >= self.part_entries {
            remove_least_used(&mut entries);
        }
        entries.insert(key, LoggedQuery::first(now_ms, query));
    }

    /// Forgets the examples that `is_about` names. The forms have no values.
    pub fn forget_examples(&self, is_about: impl Fn(&Caller, &str) -> bool) {
        for part in &self.parts {
            for entry in lock(part).values_mut() {
                entry.example.take_if(|example| is_about(&entry.caller, example));
            }
        }
    }

    /// What the caller may see, beginning with what took the most time in total.
    pub fn list(&self, caller: &Caller) -> Vec<LoggedQuery> {
        let is_shown = |entry: &&LoggedQuery| caller.sees_queries_of(&entry.caller);
        let mut found: Vec<LoggedQuery> = Vec::new();
        for part in &self.parts {
            found.extend(lock(part).values().filter(is_shown).cloned());
        }
        found.sort_unstable_by(|one, other| other.took.cmp(&one.took).then_with(|| one.form.cmp(&other.form)));
        found
    }
}

/// By LRFU, which weighs how often and how recently something was used: Lee et al., "LRFU: a spectrum of policies",
/// IEEE Transactions on Computers 50 (2001).
fn remove_least_used(entries: &mut Entries) {
    let least = entries.iter().min_by(|(_, one), (_, other)| one.rank.total_cmp(&other.rank));
    if let Some(key) = least.map(|(key, _)| key.clone()) {
        entries.remove(&key);
    }
}

impl LoggedQuery {
    fn first(now_ms: i64, query: AnsweredQuery<'_>) -> Self {
        let mut entry = Self {
            caller: query.caller.clone(),
            form: query.form.text.clone(),
            recent: query.days.recent,
            days: Some(0),
            asked: 0,
            exact: 0,
            last_asked_ms: now_ms,
            took: Duration::ZERO,
            slowest: Duration::ZERO,
            read_bytes: 0,
            example: None,
            rank: f64::NEG_INFINITY,
        };
        entry.add(now_ms, query);
        entry
    }

    fn add(&mut self, now_ms: i64, query: AnsweredQuery<'_>) {
        self.last_asked_ms = self.last_asked_ms.max(now_ms);
        let half_lives = self.last_asked_ms as f64 / HALF_LIFE_MS;
        self.rank = half_lives + ((self.rank - half_lives).exp2() + 1.0).log2();
        self.asked += 1;
        self.exact += u64::from(query.is_exact);
        self.took += query.took;
        self.slowest = self.slowest.max(query.took);
        self.read_bytes += query.read_bytes;
        self.days = self.days.zip(query.days.count).map(|(most, days)| most.max(days));
        if query.text.len() <= EXAMPLE_BYTES {
            self.example = Some(query.text.clone());
        }
    }
}

#[cfg(test)]
#[path = "query_log_tests.rs"]
mod tests;
