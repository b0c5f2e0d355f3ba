//! The rows that were old when the log inserted them. Each is counted already, but may take an archived row's place. Pure.
//!
//! Invariant: its size is bounded, and it misses no such row. One that is not listed is known only by its time, which others may share.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::table_history::RowTime;
use serde::{Deserialize, Serialize};

use super::time_ranges::RowTimeRanges;

/// About 10 MiB.
const MOST_LISTED: usize = 100_000;
/// The masters keep checkpoints, so these must be small.
const MOST_STORED: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyAtTime {
    /// A hash of the partition key and the key.
    pub identity: u64,
    pub time: RowTime,
}

/// As it came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsertedRow {
    pub key: KeyAtTime,
    /// As [`super::archiving_rule::traces`].
    pub trace: u64,
    /// An update has taken it back, so the database need not show it.
    pub is_changed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredInserts", into = "StoredInserts")]
pub struct InsertedRows {
    /// Shared, since what a source knows of a table is often copied.
    listed: Arc<BTreeMap<KeyAtTime, InsertedRow>>,
    /// Of the others: there was no room for them, or their age was unknown.
    unlisted: RowTimeRanges,
    /// The earliest time of an unlisted row that may have been changed since. Nothing shows what such a row was.
    oldest_lost: Option<RowTime>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredInserts {
    listed: Vec<InsertedRow>,
    unlisted: RowTimeRanges,
    oldest_lost: Option<RowTime>,
}

impl From<InsertedRows> for StoredInserts {
    fn from(mut rows: InsertedRows) -> Self {
        let mut listed = Vec::from_iter(rows.listed.values().copied());
        // The database still shows the others.
        listed.sort_by_key(|row| !row.is_changed);
        rows.leave_out(&listed.split_off(listed.len().min(MOST_STORED)));
        Self { listed, unlisted: rows.unlisted, oldest_lost: rows.oldest_lost }
    }
}

impl From<StoredInserts> for InsertedRows {
    fn from(StoredInserts { listed, unlisted, oldest_lost }: StoredInserts) -> Self {
        Self { listed: Arc::new(listed.into_iter().map(|row| (row.key, row)).collect()), unlisted, oldest_lost }
    }
}

impl InsertedRows {
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.unlisted.is_empty()
    }

    pub fn is_listed(&self, key: KeyAtTime) -> bool {
        self.listed.contains_key(&key)
    }

    pub fn of_key(&self, identity: u64) -> impl Iterator<Item = &InsertedRow> {
        let at = |time| KeyAtTime { identity, time };
        self.listed.range(at(RowTime::MIN)..=at(RowTime::MAX)).map(|(_, row)| row)
    }

    pub fn changed(&self) -> impl Iterator<Item = &InsertedRow> {
        self.listed.values().filter(|row| row.is_changed)
    }

    pub fn may_have_unlisted(&self, time: Option<RowTime>) -> bool {
        self.unlisted.contains(time)
    }

    pub fn oldest_lost(&self) -> Option<RowTime> {
        self.oldest_lost
    }

    /// The log may be read twice, so a row that is listed already is the same one.
    pub fn add(&mut self, rows: impl Iterator<Item = InsertedRow>) {
        let mut others = Vec::new();
        for row in rows {
            if self.listed.len() < MOST_LISTED || self.is_listed(row.key) {
                Arc::make_mut(&mut self.listed).entry(row.key).or_insert(row).is_changed |= row.is_changed;
            } else {
                others.push(row);
            }
        }
        self.leave_out(&others);
    }

    pub fn add_unlisted(&mut self, times: &[RowTime]) {
        self.unlisted.add(times);
    }

    /// The log has taken this row back. It need not be an inserted one.
    pub fn note_change(&mut self, key: KeyAtTime) {
        if self.is_listed(key) {
            Arc::make_mut(&mut self.listed).entry(key).and_modify(|row| row.is_changed = true);
        } else if self.may_have_unlisted(Some(key.time)) {
            self.lose(Some(key.time));
        }
    }

    pub fn unite(&mut self, other: &Self) {
        self.add(other.listed.values().copied());
        self.unlisted.unite(&other.unlisted);
        self.lose(other.oldest_lost);
    }

    fn leave_out(&mut self, rows: &[InsertedRow]) {
        self.add_unlisted(&Vec::from_iter(rows.iter().map(|row| row.key.time)));
        self.lose(rows.iter().filter(|row| row.is_changed).map(|row| row.key.time).min());
    }

    fn lose(&mut self, time: Option<RowTime>) {
        self.oldest_lost = self.oldest_lost.into_iter().chain(time).min();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_rows_beyond_the_limit_are_known_by_their_times() {
        let key = |at: usize| KeyAtTime { identity: at as u64, time: at as RowTime };
        let mut rows = InsertedRows::default();
        rows.add((0..=MOST_LISTED).map(|at| InsertedRow { key: key(at), trace: 0, is_changed: false }));
        rows.note_change(key(0));
        assert_eq!((rows.listed.len(), rows.oldest_lost()), (MOST_LISTED, None));
        rows.note_change(key(MOST_LISTED));
        assert_eq!(rows.oldest_lost(), Some(MOST_LISTED as RowTime));
        assert_eq!(StoredInserts::from(rows).listed.len(), MOST_STORED);
    }
}
