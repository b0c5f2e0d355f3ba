//! Adds the partitions' rows to a comparison, as they were at a position of the log.
//!
//! Invariant: the changes since that position are undone from mq, so neither the log nor the counting waits.

use std::time::Duration;

use holdfast_model::applied::Progress;
use holdfast_model::block::Day;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_rpc::counted_table::CountedTable;
use holdfast_tiers::mq::Offset;

use super::by_difference_service::{COUNTING_WAIT, progress};
use super::mq_undo_service::MqUndo;
use super::parts_service::CaptureParts;
use super::retraction_service::partitions;
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::compare::compared_rows::ComparedSide;
use crate::compare::comparison_service::TableComparison;
use crate::compare::counted_service::CountedSide;
use crate::compare::later_changes::LaterChanges;
use crate::position::without_time;
use crate::rows::captured_table::CapturedTable;
use crate::rows::rows_part::RowsPart;

pub struct CountedAt<'a> {
    pub parts: &'a CaptureParts,
    pub counted: &'a CountedSide,
    pub captured: &'a CapturedTable,
    /// Under which the table is followed.
    pub id: SourceId,
    pub position: Position,
    /// By partition: later changes are at this offset or behind it.
    pub mq_from: &'a [Offset],
    /// Rows of earlier days are not compared.
    pub first_day: Option<Day>,
    /// `None`: all rows.
    pub part: Option<&'a RowsPart>,
}

impl CountedAt<'_> {
    /// Gives what each partition's rows consist of. `None`: one has a gap that does not close, so it is never whole.
    pub async fn add(
        &self,
        comparison: &TableComparison,
        is_whole: impl Fn(&CountedTable) -> bool,
    ) -> Result<Option<Vec<CountedTable>>, SnapshotFailure> {
        let mut all = Vec::new();
        for partition in partitions(self.parts) {
            let Some(found) = self.add_present_rows(comparison, partition, &is_whole).await? else { return Ok(None) };
            all.push(found);
        }
        let later = |partition: PartitionId| {
            let top = self.top(&all[usize::from(partition.0)]);
            LaterChanges::within(self.id.clone(), &[changes_between(self.position, top)])
        };
        let mut undo = MqUndo::new(self.parts, &self.captured.table, self.mq_from, later);
        while let Some(rows) = undo.next_rows().await? {
            comparison.add(ComparedSide::Counted, rows).await?;
        }
        Ok(Some(all))
    }

    fn top(&self, found: &CountedTable) -> Position {
        progress(found, &self.id).map_or(Position::ZERO, Progress::top)
    }

    async fn add_present_rows(
        &self,
        comparison: &TableComparison,
        partition: PartitionId,
        is_whole: &impl Fn(&CountedTable) -> bool,
    ) -> Result<Option<CountedTable>, SnapshotFailure> {
        let counted = self.counted;
        let table = &*self.captured.table;
        let has_reached =
            |found: &CountedTable| (without_time(self.position)..Position::LAST).contains(&self.top(found));
        let is_ready = |found: &CountedTable| has_reached(found) && is_whole(found);
        if counted.once((table, partition), COUNTING_WAIT, has_reached).await?.complete_from == Day::MAX {
            return Err(WorkError::Failed("the cluster keeps no rows to compare; give it a cold tier".into()).into());
        }
        if counted.once((table, partition), COUNTING_WAIT, is_ready).await.is_err() {
            return Ok(counted.once((table, partition), Duration::ZERO, has_reached).await.map(|_| None)?);
        }
        let none = RowsPart::default();
        let part =
            self.part.map(|part| if part.reaches(table, partition, self.parts.partitions) { part } else { &none });
        let found = counted.add_rows(comparison, (table, partition), self.first_day, part).await?;
        if !is_ready(&found) {
            return Err(WorkError::Failed(format!("partition {partition} has lost some of its latest changes")).into());
        }
        Ok(Some(found))
    }
}

/// It is empty if only time has passed, so nobody waits for heartbeats then.
pub fn changes_between(from: Position, to: Position) -> Span {
    Span { from, to: if without_time(to) > from { to } else { from } }
}
