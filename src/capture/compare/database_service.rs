//! The database's side of a verification.
//!
//! Invariant: rows are taken no faster than `[capture] verify_rate`.

use std::time::Instant;

use holdfast_model::position::Position;
use holdfast_runtime::clock::instant;
use tokio::time::sleep;

use super::compared_rows::ComparedSide;
use super::comparison_service::TableComparison;
use crate::interface::{SnapshotSink, Work};
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::TableName;
use crate::settings::Settings;

pub struct ComparedSink<'a> {
    comparison: &'a TableComparison,
    buffer: RowBuffer,
    settings: &'a Settings,
    rows: &'a mut u64,
    begun: Instant,
}

impl<'a> ComparedSink<'a> {
    /// Counts them in `rows`.
    pub fn new(comparison: &'a TableComparison, buffer: RowBuffer, settings: &'a Settings, rows: &'a mut u64) -> Self {
        Self { comparison, buffer, settings, rows, begun: instant() }
    }
}

impl SnapshotSink for ComparedSink<'_> {
    fn push(&mut self, _: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        *self.rows += 1;
        // A row that cannot be read is marked, as it was when it was counted.
        let _ = self.buffer.push(used, cells, 1, Position::ZERO.plus(*self.rows));
        self.rows.is_multiple_of(self.settings.batch_rows.max(1) as u64) || self.settings.is_full(self.buffer.size())
    }

    fn flush(&mut self) -> Work<'_, ()> {
        Box::pin(async move {
            let rows = self.buffer.cut().into_iter().map(|part| (part.partition, part.rows)).collect();
            self.comparison.add(ComparedSide::Database, rows).await?;
            sleep(self.settings.time_to_verify(*self.rows).saturating_sub(self.begun.elapsed())).await;
            Ok(())
        })
    }
}
