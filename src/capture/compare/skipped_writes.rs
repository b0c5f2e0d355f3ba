//! The inserts and updates that a log skips up to the start of a reading, by the times of their rows. Checkpoints keep it. Pure.
//!
//! The reading has the result of such a write, unless the row is purged first. Then an earlier version would stay as archived, or none.
//!
//! Invariant: it may name more rows than were written, but never fewer.

use holdfast_model::table_history::{RowTime, TableHistory};
use serde::{Deserialize, Serialize};

use super::time_ranges::RowTimeRanges;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SkippedWrites {
    /// The times that updated rows had before.
    updated: RowTimeRanges,
    /// Of the rows that were inserted, or got an earlier time.
    oldest_arrival: Option<RowTime>,
    /// The time of some row cannot be read, or a part of the log was never seen.
    #[serde(rename = "has_undated")]
    may_be_of_any_time: bool,
}

impl SkippedWrites {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// `None`: the row has no time, so it is never archived.
    pub fn add_insert(&mut self, time: Option<RowTime>) {
        self.oldest_arrival = self.oldest_arrival.into_iter().chain(time).min();
    }

    pub fn add_update(&mut self, before: Option<RowTime>, after: Option<RowTime>) {
        if !self.updated.contains(before) {
            self.updated.add(before.as_slice());
        }
        self.add_insert(after.filter(|after| before.is_none_or(|before| *after < before)));
    }

    pub fn add_of_any_time(&mut self) {
        self.may_be_of_any_time = true;
    }

    pub fn unite(&mut self, other: &Self) {
        self.updated.unite(&other.updated);
        self.add_insert(other.oldest_arrival);
        self.may_be_of_any_time |= other.may_be_of_any_time;
    }

    /// May a counted row of this time have a later version?
    pub fn may_have_updated(&self, time: Option<RowTime>) -> bool {
        self.updated.contains(time)
    }

    /// May a row have been archived by `at_us` that no comparison can show, since neither side has it?
    pub fn may_hide_archived_row(&self, history: &TableHistory, at_us: i64) -> bool {
        self.may_be_of_any_time && history.archives() || history.is_archived(self.oldest_arrival, at_us)
    }
}
