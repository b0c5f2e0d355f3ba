//! The rows that were old when the log inserted them. Each is counted already, but may take an archived row's place. Pure.
//!
//! Invariant: its size is bounded. A row is known by its time, or by what it was if it has been changed since.

use holdfast_model::table_history::RowTime;
use serde::{Deserialize, Serialize};

use super::time_ranges::TimeRanges;

/// Checkpoints keep them.
const MOST_CHANGED: usize = 256;

/// An inserted row that an update has taken back, so that the database no longer shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedInsert {
    /// A hash of its partition key and key.
    pub identity: u64,
    /// As [`super::archiving_rule::traces`].
    pub trace: u64,
    pub time: RowTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsertedRows {
    pub times: TimeRanges,
    changed: Vec<ChangedInsert>,
}

impl InsertedRows {
    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    pub fn changed(&self) -> &[ChangedInsert] {
        &self.changed
    }

    /// Only a key's first change shows what was inserted.
    pub fn add_changed(&mut self, row: ChangedInsert) {
        if self.changed.len() < MOST_CHANGED && self.changed.iter().all(|known| known.identity != row.identity) {
            self.changed.push(row);
        }
    }

    pub fn unite(&mut self, other: &Self) {
        self.times.unite(&other.times);
        other.changed.iter().for_each(|row| self.add_changed(*row));
    }
}
