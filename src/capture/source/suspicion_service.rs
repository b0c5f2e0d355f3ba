//! Opens and closes the gaps by which partitions state that a table is suspected.
//!
//! Invariant: a gap is opened ahead of the rows and the watermark that follow its cause. Only a table that can be verified gets one.

use std::time::Duration;

use holdfast_model::applied::Progress;
use holdfast_model::block::Day;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{FULL_SPAN, Position};
use holdfast_model::suspicion::{SuspicionCause, SuspicionGap};
use holdfast_rpc::counted_table::CountedTable;
use tracing::warn;

use super::by_difference_service::{COUNTING_WAIT, empty_batch, progress};
use super::parts_service::CaptureParts;
use super::publishing_service::BatchPublisher;
use super::retraction_service::partitions;
use crate::blocking_error::WorkError;
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{Checkpoint, source_id, suspicion_id};
use crate::compare::old_inserts::archived_before;
use crate::position::LogPlace;
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::captured_table::CapturedTable;

/// The suspicions of one table.
#[derive(Clone, Copy)]
pub struct SuspectedTable<'a> {
    pub parts: &'a CaptureParts,
    pub captured: &'a CapturedTable,
    /// Says under which ids the table is followed.
    pub followed: &'a Checkpoint,
}

/// Has the partition all rows of the table, up to the last that it has?
pub fn has_all_rows(found: &CountedTable) -> bool {
    found.sources.iter().all(|(source, it)| it.beyond().is_empty() || SuspicionCause::of(source).is_some())
}

impl SuspectedTable<'_> {
    fn id(self, cause: SuspicionCause) -> SourceId {
        suspicion_id(&self.parts.source.name, self.captured, self.followed, cause)
    }

    fn opening(self, cause: SuspicionCause, gap: SuspicionGap) -> Vec<OutgoingBatch> {
        let batch = |partition| empty_batch(&self.captured.table, partition, self.id(cause), gap.opening());
        partitions(self.parts).map(batch).collect()
    }

    /// The batches that open all its gaps. mq may lack those of an earlier follower.
    pub fn openings(self) -> Vec<OutgoingBatch> {
        let open = self.parts.known.suspicions(&self.captured.table.name, |it| Vec::from_iter(it.open()));
        open.into_iter().flat_map(|(cause, open)| self.opening(cause, open.gap)).collect()
    }

    /// As `TableSuspicions::raise`. Gives the batches that state it.
    pub fn raise(self, cause: SuspicionCause, before: Option<Day>, place: Option<LogPlace>) -> Vec<OutgoingBatch> {
        let Self { parts, captured, .. } = self;
        if !parts.can_verify() {
            return Vec::new();
        }
        let name = &*captured.table.name;
        let now_ms = parts.clock.now_ms();
        let Some(gap) = parts.known.suspicions(name, |it| it.raise(cause, before, place, now_ms)) else {
            return Vec::new();
        };
        warn!(source = parts.source.name, table = name, code = %cause.code(), "the table is in doubt");
        if !matches!(cause, SuspicionCause::PassingPartition | SuspicionCause::AmbiguousInsert) {
            // Earlier releases know only this mark.
            parts.known.change(name, |table| table.doubt(now_ms));
        }
        self.opening(cause, gap)
    }

    /// A comparison has let an archived row stay that may count twice. `at_us`: as its rule has it.
    pub fn note_ambiguity(self, at_us: i64) {
        self.raise(SuspicionCause::AmbiguousInsert, archived_before(&self.captured.table, at_us), None);
    }

    /// The batches that state this, if it was ever found. To be published before the comparison's own gap closes.
    pub fn ambiguity(self) -> Vec<OutgoingBatch> {
        let cause = SuspicionCause::AmbiguousInsert;
        let open = self.parts.known.suspicions(&self.captured.table.name, |it| it.open().find(|open| open.0 == cause));
        open.map_or_else(Vec::new, |(_, open)| self.opening(cause, open.gap))
    }

    /// Takes over the gaps that this partition has.
    pub async fn adopt(self, partition: PartitionId) {
        let Some(counted) = self.parts.counted.as_ref().filter(|_| self.parts.can_verify()) else { return };
        let table = &*self.captured.table;
        let Ok(found) = counted.once((table, partition), Duration::ZERO, |_| true).await else { return };
        for (source, progress) in &found.sources {
            if let Some((cause, gap)) = SuspicionCause::of(source).zip(progress.gaps().last()) {
                self.parts.known.suspicions(&table.name, |it| it.adopt(cause, SuspicionGap::ending_at(gap.to)));
            }
        }
    }

    /// Closes the gap of a passing partition once all is counted up to where it was gone.
    pub async fn close_passed(self) -> Result<(), WorkError> {
        let Self { parts, captured, followed } = self;
        let passing = parts.known.suspicions(&captured.table.name, TableSuspicions::begin_passing);
        let (Some((gap, place)), Some(counted)) = (passing, &parts.counted) else { return Ok(()) };
        let id = source_id(&parts.source.name, captured, &followed.generations, followed.incarnation);
        let has_passed = |found: &CountedTable| progress(found, &id).is_some_and(|it| it.top() >= place.position());
        for partition in partitions(parts) {
            counted.once((&captured.table, partition), COUNTING_WAIT, has_passed).await?;
        }
        self.close(SuspicionCause::PassingPartition, gap).await
    }

    /// Closes a gap whose verification has succeeded, and waits until all partitions have counted that.
    pub async fn close(self, cause: SuspicionCause, gap: SuspicionGap) -> Result<(), WorkError> {
        let Self { parts, captured, .. } = self;
        let table = &*captured.table;
        let Some(counted) = &parts.counted else { return Ok(()) };
        if !parts.known.suspicions(&table.name, |it| it.begin_closing(cause, gap)) {
            return Ok(());
        }
        let id = self.id(cause);
        let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
        // A failover gives the table other ids, and seals only those of its rows.
        let is_former = |(source, progress): &(SourceId, Progress)| {
            SuspicionCause::of(source) == Some(cause) && *source < id && progress.high() < Position::LAST
        };
        for partition in partitions(parts) {
            let found = counted.once((table, partition), COUNTING_WAIT, |_| true).await?;
            for (former, _) in Vec::from_iter(found.sources.into_iter().filter(is_former)) {
                publisher.publish(empty_batch(table, partition, former, FULL_SPAN)).await;
            }
            publisher.publish(empty_batch(table, partition, id.clone(), gap.closing())).await;
        }
        publisher.drain().await;
        let is_closed = |found: &CountedTable| progress(found, &id).is_some_and(|it| it.high() >= gap.closing().to);
        for partition in partitions(parts) {
            counted.once((table, partition), COUNTING_WAIT, is_closed).await?;
        }
        parts.known.suspicions(&table.name, |it| it.closed(cause, gap));
        Ok(())
    }
}
