//! Compares a part of a table with the database, beside the running log, and publishes what differs.
//!
//! Invariant: only the partitions that may have rows of the part show its gap. It stays open where a parked tenant is.

use std::collections::BTreeSet;

use holdfast_model::applied::{NewPart, Progress};
use holdfast_model::block::Day;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::suspicion::SuspicionCause;
use holdfast_model::zone::Tz;
use holdfast_rpc::counted_table::CountedTable;
use tokio::time::sleep;

use super::by_difference_service::{do_without_counted_rows, empty_batch};
use super::chunked_snapshot_service::ChunkedTable;
use super::counted_at_service::CountedAt;
use super::parts_service::CaptureParts;
use super::pending_reading_service::{PendingReader, ReadingSource};
use super::publishing_service::BatchPublisher;
use super::reading_stream_service::ReadingStream;
use super::retraction_service::partitions;
use super::segment_service::ComparedSegment;
use crate::blocking_error::{BlockingError, SnapshotFailure, WorkError};
use crate::checkpoint::pending::{ChunkProgress, PartReading, PendingReading};
use crate::checkpoint::{Checkpoint, DefinedTable, part_id, source_id};
use crate::compare::comparison_service::TableComparison;
use crate::interface::{CutChanges, FitFor};
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::captured_table::{CapturedTable, SchemaChoice};
use crate::rows::rows_part::RowsPart;

/// Of the parked tenants, in a report.
const MOST_NAMED: usize = 3;

/// The batches that open the gap of the table's part, if it has one. mq may lack those of an earlier follower.
pub fn openings(parts: &CaptureParts, captured: &CapturedTable, followed: &Checkpoint) -> Vec<OutgoingBatch> {
    let (table, known) = (&captured.table, parts.known.get(&captured.table.name));
    let Some(part) = known.part() else { return Vec::new() };
    let (id, doubted) = (part_id(&parts.source.name, captured, followed), part.doubted());
    let reached = partitions(parts).filter(|partition| doubted.reaches(table, *partition, parts.partitions));
    reached.map(|partition| empty_batch(table, partition, id.clone(), part.opening())).collect()
}

/// Partitions keep only the number of unreadable rows. One of a part that is not compared yet could cancel one outside of it.
pub fn check_readable(parts: &CaptureParts, cut: &CutChanges) -> Result<(), BlockingError> {
    for (name, part) in parts.known.each(|table| table.part().map(PartReading::doubted)) {
        let Some(at) = parts.index_of(&name) else { continue };
        let table = &parts.tables[at].table;
        if cut.rows[at].iter().any(|it| part.has_unreadable(table, &it.rows)) {
            let reason = "a row that cannot be read has changed while a part was read";
            return Err(BlockingError::read_again(vec![table.name.clone()], reason));
        }
    }
    Ok(())
}

pub struct PartReader<'a> {
    pub reader: &'a PendingReader,
    pub of: &'a ReadingSource,
    pub captured: &'a CapturedTable,
}

impl PartReader<'_> {
    /// Never ends while a tenant is parked: its repair begins another part.
    pub async fn read(&self, pending: &mut PendingReading) -> Result<(), SnapshotFailure> {
        let Some(mut part) = pending.part.clone() else { return Ok(()) };
        if !part.is_closing && part.rows.count() > 0 {
            let _turn = self.of.parts.beside.reading_turns.acquire().await;
            part.attempt += 1;
            pending.part = Some(part.clone());
            self.reader.save(pending, Position::ZERO).await?;
            self.publish_difference(&part).await?;
        }
        part.is_closing = true;
        pending.part = Some(part.clone());
        self.reader.save(pending, Position::ZERO).await?;
        self.close(&part).await;
        if !part.parked.is_empty() {
            self.watch_parked(&part.parked).await;
        }
        Ok(())
    }

    async fn publish_difference(&self, part: &PartReading) -> Result<(), SnapshotFailure> {
        let ReadingSource { parts, followed, .. } = self.of;
        let mut stream = ReadingStream::of_part(parts, followed, self.captured, part.attempt_start());
        let sealed = Span::new(Position::ZERO, part.attempt_start());
        stream.cover(sealed, 0).await;
        // The bounds of partitions are then local times, and the rows' times are not.
        let has_local_times = parts.zone(self.captured).name() != Tz::UTC.name()
            && parts.known.get(&self.captured.table.name).defined.iter().any(DefinedTable::has_local_times);
        let widened = |rows: &RowsPart| if has_local_times { rows.widened() } else { rows.clone() };
        let compared = widened(&part.rows);
        let read = widened(&compared);
        let table = ChunkedTable { part: Some(&read), ..self.reader.chunked() };
        let start = table.start(part.log_from).await?;
        let comparison = match self.counted_rows(&compared, &start, stream.id(), sealed).await {
            Err(SnapshotFailure::Work(error)) => {
                do_without_counted_rows(parts, self.captured, error.clone())?;
                return Err(error.into());
            }
            counted => counted?,
        };
        let segment = ComparedSegment { table, comparison: &comparison, id: &self.log_id(), start, took: None };
        segment.add_database(&mut self.reader.compared_chunks(&comparison, 0)).await?;
        stream.publish_difference(&comparison).await?;
        stream.settle().await;
        Ok(())
    }

    fn log_id(&self) -> SourceId {
        let ReadingSource { parts, followed, .. } = self.of;
        source_id(&parts.source.name, self.captured, &followed.generations, followed.incarnation)
    }

    /// `sealed`: the positions of earlier attempts in the stream `id`.
    async fn counted_rows(
        &self,
        part: &RowsPart,
        start: &ChunkProgress,
        id: &SourceId,
        sealed: Span,
    ) -> Result<TableComparison, SnapshotFailure> {
        let (parts, captured, table) = (&self.of.parts, self.captured, &self.captured.table);
        let counted = parts.counted.as_ref().ok_or_else(|| WorkError::Failed("no partition can be reached".into()))?;
        let is_whole = |found: &CountedTable| {
            let is_sealed = |(source, it): &(SourceId, Progress)| source == id && it.admit(sealed) == NewPart::None;
            let has_all = |(source, it): &(SourceId, Progress)| {
                source == id || it.beyond().is_empty() || SuspicionCause::of(source).is_some()
            };
            found.sources.iter().any(is_sealed) && found.sources.iter().all(has_all)
        };
        let at = CountedAt {
            parts,
            counted,
            captured,
            id: self.log_id(),
            position: start.taken_back_to,
            mq_from: &start.mq_from,
            first_day: None,
            part: Some(part),
        };
        let comparison = counted.comparison(table)?;
        let all = at.add(&comparison, is_whole).await?;
        let all = all.ok_or_else(|| SnapshotFailure::LostProgress("some of its changes were never counted".into()))?;
        let today = counted.catalog.calendar().day_of(parts.clock.now_ms() * 1_000);
        let needed = counted.catalog.first_row_day(&table.name, today).unwrap_or(Day::MIN);
        let lacks_rows = |(partition, found): (PartitionId, &CountedTable)| {
            part.reaches(table, partition, parts.partitions)
                && (!found.unreadable.is_empty()
                    || found.complete_from > needed
                    || found.has_rejected
                    || found.has_pushed)
        };
        match partitions(parts).zip(&all).any(lacks_rows) {
            true => Err(SnapshotFailure::LostProgress("it has counted rows that no part can be compared with".into())),
            false => Ok(comparison),
        }
    }

    async fn close(&self, part: &PartReading) {
        let ReadingSource { parts, followed, .. } = self.of;
        let (table, parked) = (&self.captured.table, part.doubted());
        let id = part_id(&parts.source.name, self.captured, followed);
        let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
        for partition in partitions(parts).filter(|partition| !parked.reaches(table, *partition, parts.partitions)) {
            publisher.publish(empty_batch(table, partition, id.clone(), part.closing())).await;
        }
        publisher.drain().await;
    }

    async fn watch_parked(&self, parked: &BTreeSet<String>) {
        let parts = &self.of.parts;
        loop {
            // The follower reports a server that does not answer.
            if let Ok(troubles) = self.troubles(parked).await {
                parts.known.change(&self.captured.table.name, |table| match troubles.len() < parked.len() {
                    true => table.wants_part = Some("a tenant can be captured now, or is gone".into()),
                    false => table.tenant_trouble = Some(troubles[..troubles.len().min(MOST_NAMED)].join("; ")),
                });
            }
            sleep(parts.settings.retry_most.duration()).await;
        }
    }

    /// One for each of these tenants that still cannot be captured.
    async fn troubles(&self, parked: &BTreeSet<String>) -> Result<Vec<String>, WorkError> {
        let (mut session, mut troubles) = (self.reader.chunked().session().await?, Vec::new());
        for schema in parked {
            let tenant = self.captured.with_schemas(SchemaChoice::Only([schema.clone()].into()));
            match session.inspect(&tenant, FitFor::ReadingAgain).await {
                Err(WorkError::Blocked(error)) => troubles.push(error.to_string()),
                fits => drop(fits?),
            }
        }
        Ok(troubles)
    }
}
