//! Dates the inserts and updates that lie before a table's reading, and that its `[[table]]` does not get. Pure.
//!
//! Invariant: a write that the reading's definitions cannot decode may be of any row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::column_mapping::{ColumnMapping, LogLayout};
use super::event::{Action, RowsHeader};
use super::row::RowDecoder;
use crate::compare::skipped_writes::SkippedWrites;
use crate::rows::row_buffer::RowBuffer;

/// What a table map says of such a table.
pub struct SkippedTable {
    pub target: usize,
    /// `None`: its rows have other columns than the reading has found.
    pub columns: Option<SkippedColumns>,
}

pub struct SkippedColumns {
    pub mapping: Arc<ColumnMapping>,
    pub layout: LogLayout,
}

#[derive(Default)]
pub struct SkippedRows {
    /// The `[[table]]`s whose readings need to know.
    pub targets: BTreeSet<usize>,
    /// By the log's table id.
    pub tables: BTreeMap<u64, SkippedTable>,
    /// By `[[table]]`, since the last cut.
    pub writes: BTreeMap<usize, SkippedWrites>,
}

impl SkippedRows {
    pub fn add_event<'a>(
        &mut self,
        action: Action,
        rows: RowsHeader<'_>,
        buffer_of: impl FnOnce(usize) -> &'a RowBuffer,
    ) {
        let Some(SkippedTable { target, columns }) = self.tables.get(&rows.table_id) else { return };
        if action == Action::Delete || rows.rows.is_empty() {
            return;
        }
        let writes = self.writes.entry(*target).or_default();
        if columns.as_ref().and_then(|columns| columns.date(action, rows, buffer_of(*target), writes)).is_none() {
            writes.add_of_any_time();
        }
    }

    /// The log has a write of this `[[table]]` without its rows, or with rows that cannot be read.
    pub fn add_unseen(&mut self, target: usize) {
        if self.targets.contains(&target) {
            self.writes.entry(target).or_default().add_of_any_time();
        }
    }

    /// Those of an XA transaction, which were decoded before it was known that they are skipped. An update is two unrelated rows there.
    pub fn add_prepared(&mut self, target: usize, rows: &RowBuffer) {
        if self.targets.contains(&target) {
            let writes = self.writes.entry(target).or_default();
            rows.times_with_weight(-1).for_each(|time| writes.add_update(time, time));
            rows.times_with_weight(1).for_each(|time| writes.add_insert(time));
        }
    }
}

impl SkippedColumns {
    /// `None`: some row cannot be read.
    fn date(&self, action: Action, rows: RowsHeader<'_>, buffer: &RowBuffer, writes: &mut SkippedWrites) -> Option<()> {
        let column = buffer.table().time;
        let mut decoder = RowDecoder::new(&self.layout.columns, &self.layout.indexes, rows).ok()?;
        let mut before = None;
        while let Some((is_after, cells)) = decoder.read_next().ok()? {
            let time = buffer.time_of(&self.mapping.used[column], cells[column]).ok()?;
            match action {
                Action::Update if is_after => writes.add_update(before, time),
                Action::Update => before = time,
                _ => writes.add_insert(time),
            }
        }
        Some(())
    }
}
