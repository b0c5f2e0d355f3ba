//! The database's side of a verification.
//!
//! Invariant: rows are taken no faster than `[capture] verify_rate`.

use arrow::array::RecordBatch;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::timer_instant;
use tokio::time::{Instant, sleep};

use super::chunked_snapshot_service::ChunkConsumer;
use super::snapshot_rows_service::{SnapshotConsumer, SnapshotPart};
use crate::blocking_error::WorkError;
use crate::chunks::chunk_buffer::ChunkRows;
use crate::compare::compared_rows::ComparedSide;
use crate::compare::comparison_service::TableComparison;
use crate::interface::Work;
use crate::settings::Settings;

/// Its first table is compared. That inherits from the others.
pub struct VerifiedSnapshot<'a> {
    comparison: &'a TableComparison,
    settings: &'a Settings,
    rows: &'a mut u64,
    /// Of all tables.
    fetched: u64,
    begun: Instant,
}

impl<'a> VerifiedSnapshot<'a> {
    /// Counts the first table's `rows`.
    pub fn new(comparison: &'a TableComparison, settings: &'a Settings, rows: &'a mut u64) -> Self {
        Self { comparison, settings, rows, fetched: 0, begun: timer_instant() }
    }

    /// `compared`: `None` for the rows of a parent.
    async fn add(&mut self, fetched: u64, compared: Option<Vec<(PartitionId, RecordBatch)>>) -> Result<(), WorkError> {
        self.fetched += fetched;
        if let Some(rows) = compared {
            *self.rows += fetched;
            self.comparison.add(ComparedSide::Database, rows).await?;
        }
        sleep(self.settings.time_to_verify(self.fetched).saturating_sub(self.begun.elapsed())).await;
        Ok(())
    }
}

impl SnapshotConsumer for VerifiedSnapshot<'_> {
    fn must_count(&self, _: usize) -> bool {
        true
    }

    fn needs_index(&self) -> bool {
        false
    }

    fn take(&mut self, part: SnapshotPart) -> Work<'_, ()> {
        let rows = part.rows.into_iter().map(|part| (part.partition, part.rows));
        Box::pin(self.add(part.fetched, (part.table == 0).then(|| rows.collect())))
    }
}

impl ChunkConsumer for VerifiedSnapshot<'_> {
    /// Those of a second.
    fn most_rows(&self) -> u64 {
        if self.settings.verify_rate == 0 { u64::MAX } else { self.settings.verify_rate }
    }

    fn take(&mut self, rows: ChunkRows) -> Work<'_, ()> {
        Box::pin(self.add(rows.fetched, Some(rows.rows)))
    }
}
