//! Keeps the old rows of joined tables counted when the database purges them. Pure.
//!
//! An item may have only its order's time, and a purge may delete either first. So the join gets every delete, and only what it
//! gives is judged by its age.
//!
//! Invariant: the index has the database's rows. A row stays counted if it is old when it, or a row that it inherits from, is deleted.

use std::collections::BTreeMap;

use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use holdfast_model::position::Position;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::table_history::{RowTime, row_times};
use holdfast_tiers::join_index::entry::JoinedState;

use super::marked_rows::MarkedRows;
use crate::rows::row_buffer::PartitionBuffer;

/// By the position of each deleted row of a cut: when it was deleted, in Unix seconds.
#[derive(Debug, Clone, Default)]
pub struct DeleteTimes(pub BTreeMap<Position, u32>);

impl DeleteTimes {
    fn archive(&self, table: &Table, cause: Position, time: Option<RowTime>) -> bool {
        self.0.get(&cause).is_some_and(|at_s| table.history.is_archived(time, i64::from(*at_s) * 1_000_000))
    }

    /// Of a table that inherits. `None`: no row is archived.
    pub fn spare_joined(&self, table: &Table, rows: &MarkedRows) -> Option<MarkedRows> {
        if self.0.is_empty() || !table.history.archives() {
            return None;
        }
        let mut spared = rows.clone();
        for (mark, time) in spared.marks.iter_mut().zip(row_times(&rows.columns[table.time])) {
            // A row that cannot be read counts nowhere, so there is nothing of it to archive.
            if mark.weight < 0 && mark.state == JoinedState::Readable && self.archive(table, mark.cause.position, time)
            {
                mark.weight = 0;
            }
        }
        Some(spared)
    }

    /// Of a table that others inherit from, once they have had its rows.
    pub fn spare(&self, table: &Table, cut: &mut Vec<PartitionBuffer>) {
        for part in cut.iter_mut().filter(|_| !self.0.is_empty()) {
            let times = row_times(part.rows.column(table.time));
            let weights = weights(&part.rows).unwrap_or_default();
            let counts = |(row, position): (usize, &i128)| {
                Some(weights[row] != -1 || !self.archive(table, Position(*position as u128), times[row]))
            };
            let mask: BooleanArray = part.positions().iter().enumerate().map(counts).collect();
            let rows = filter_record_batch(&part.rows, &mask).expect("the mask has a value for each row");
            *part = PartitionBuffer::new(table, part.partition, rows);
        }
        cut.retain(|part| part.rows.num_rows() > 0);
    }
}
