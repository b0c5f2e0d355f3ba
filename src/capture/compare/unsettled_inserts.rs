//! A table's old inserts, from the log until a comparison has settled them. Checkpoints keep it. Pure.
//!
//! Invariant: each replaces at most one archived row, also if a comparison is cut off after its first corrections.

use std::collections::BTreeMap;

use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use serde::{Deserialize, Serialize};

use super::inserted_rows::InsertedRows;
use super::old_inserts::OldInserts;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsettledInserts {
    /// Those from before the last comparison began, until it succeeds.
    pub compared: InsertedRows,
    /// Those since then.
    pub later: InsertedRows,
    /// The number of each partition's last correction.
    corrections: BTreeMap<PartitionId, u64>,
    /// The same when a comparison last succeeded.
    settled_corrections: BTreeMap<PartitionId, u64>,
    /// A reading was cut off. It may have changed any partition.
    was_read_in_part: bool,
}

impl UnsettledInserts {
    pub fn is_unused(&self) -> bool {
        self.compared.is_empty() && self.later.is_empty() && self.corrections.is_empty()
    }

    pub fn add(&mut self, found: &OldInserts) {
        self.later.add(found.rows.iter().copied());
        self.later.add_unlisted(&found.unsure_times);
        for key in &found.changed {
            self.later.note_change(*key);
            self.compared.note_change(*key);
        }
    }

    pub fn begin_comparison(&mut self) {
        self.compared.unite(&std::mem::take(&mut self.later));
    }

    /// The partition has this correction, or is about to get it.
    pub fn note_correction(&mut self, partition: PartitionId, last: Position) {
        if last > Position::ZERO {
            self.corrections.insert(partition, last.0 as u64);
        }
    }

    /// The log is read again from a checkpoint that has `saved`. It may bring inserts that were settled since.
    pub fn rewind_to(&mut self, saved: &Self) {
        self.settled_corrections = saved.settled_corrections.clone();
    }

    pub fn note_broken_reading(&mut self) {
        self.was_read_in_part = true;
    }

    /// May the compared rows have replaced archived ones of this partition already?
    pub fn may_be_spent_in(&self, partition: PartitionId) -> bool {
        self.was_read_in_part || self.corrections.get(&partition) != self.settled_corrections.get(&partition)
    }

    /// The comparison was a reading's. Corrections have another id since then, and count from 1 again.
    pub fn settle_by_reading(&mut self) {
        *self = Self { later: std::mem::take(&mut self.later), ..Self::default() };
    }

    /// The comparison's corrections are counted.
    pub fn settle(&mut self) {
        self.compared = InsertedRows::default();
        self.settled_corrections = self.corrections.clone();
        self.was_read_in_part = false;
    }
}
