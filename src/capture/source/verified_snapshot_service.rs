//! The database's side of a verification.
//!
//! Invariant: rows are taken no faster than `[capture] verify_rate`.

use std::time::Instant;

use holdfast_runtime::clock::instant;
use tokio::time::sleep;

use super::snapshot_rows_service::{SnapshotConsumer, SnapshotPart};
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
        Self { comparison, settings, rows, fetched: 0, begun: instant() }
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
        Box::pin(async move {
            self.fetched += part.fetched;
            if part.table == 0 {
                *self.rows += part.fetched;
                let rows = part.rows.into_iter().map(|part| (part.partition, part.rows)).collect();
                self.comparison.add(ComparedSide::Database, rows).await?;
            }
            sleep(self.settings.time_to_verify(self.fetched).saturating_sub(self.begun.elapsed())).await;
            Ok(())
        })
    }
}
