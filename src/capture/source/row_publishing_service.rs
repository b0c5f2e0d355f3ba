//! Begins the reading of some tables, and brings the rows of those that need one snapshot to the partitions.
//!
//! Invariant: a table's gap opens before any of its rows is published, and closes after mq has the last. That of a parked table stays
//! open. That of a table that is read beside the log is closed there.

use holdfast_model::position::{Position, Span};

use super::by_difference_service::{self, EarlierStreams, ReadingWay};
use super::parts_service::{CaptureParts, note_fetched};
use super::reading_stream_service::ReadingStream;
use super::retraction_service::mq_ends;
use super::snapshot_rows_service::{SnapshotConsumer, SnapshotPart};
use super::snapshot_service::save_checkpoint;
use super::source_service::SourceWorker;
use crate::blocking_error::WorkError;
use crate::checkpoint::pending::{ChunkProgress, PendingStage, READING_END};
use crate::checkpoint::retraction::{CLOSING_SPAN, OPENING_SPAN};
use crate::checkpoint::{Checkpoint, TableGeneration};
use crate::compare::compared_rows::ComparedSide;
use crate::compare::comparison_service::TableComparison;
use crate::interface::Work;
use crate::rows::captured_table::CapturedTable;

/// The readings that begin at one place of the log.
pub struct RowPublishing {
    /// Says under which ids they are published.
    begun: Checkpoint,
    tables: Vec<ReadTable>,
}

struct ReadTable {
    way: ReadingWay,
    is_beside_log: bool,
    /// The one that it had before.
    replaced: TableGeneration,
    stream: ReadingStream,
    /// If it is read by difference, and in the snapshot.
    comparison: Option<TableComparison>,
    /// The log gives it the changes from here on, though its reading begins later.
    early_from: Option<Position>,
}

impl RowPublishing {
    /// Gives the tables new ids, and opens their gaps. Fetches the counted rows of those that are compared with the snapshot.
    pub async fn begin(
        worker: &mut SourceWorker,
        mut before: Checkpoint,
        captured: &[CapturedTable],
        opened_ms: i64,
    ) -> Result<Self, WorkError> {
        let parts = worker.parts.clone();
        let note_ids = |tables: &[ReadTable], are_unused: bool| {
            for (ReadTable { way, .. }, captured) in tables.iter().zip(captured) {
                let are_unused = are_unused && *way != ReadingWay::Anew;
                parts.known.change(&captured.table.name, |table| table.has_unused_ids = are_unused);
            }
        };
        'choice: loop {
            let mut begun = before.clone();
            let mut tables = Vec::new();
            for captured in captured {
                let name = &*captured.table.name;
                let counted = parts.counted.as_ref().filter(|_| !parts.known.get(name).lacks_counted_rows);
                let (way, generation) = by_difference_service::choose(&parts, counted, (captured, &before)).await?;
                let replaced = begun.generations.insert(name.to_owned(), generation).unwrap_or_default();
                let stream = ReadingStream::new(&parts, &begun, captured, OPENING_SPAN.to);
                let is_beside_log = way != ReadingWay::Parked && !parts.needs_snapshot(captured);
                tables.push(ReadTable { way, is_beside_log, replaced, stream, comparison: None, early_from: None });
            }
            // Save before publishing: the next attempt must use other ids.
            save_checkpoint(worker, begun.clone()).await?;
            note_ids(&tables, true);
            futures::future::join_all(tables.iter_mut().map(|table| table.stream.cover(OPENING_SPAN, opened_ms))).await;
            for (table, captured) in tables.iter_mut().zip(captured) {
                let is_compared = table.way == ReadingWay::ByDifference && !table.is_beside_log;
                let Some(counted) = parts.counted.as_ref().filter(|_| is_compared) else { continue };
                match by_difference_service::counted_rows(&parts, counted, captured, table.replaced, &begun).await {
                    Ok(comparison) => table.comparison = Some(comparison),
                    Err(error) => {
                        by_difference_service::do_without_counted_rows(&parts, captured, error)?;
                        before = begun;
                        continue 'choice;
                    }
                }
            }
            note_ids(&tables, false);
            captured.iter().for_each(|it| parts.known.change(&it.table.name, |table| table.lacks_counted_rows = false));
            return Ok(Self { begun, tables });
        }
    }

    async fn add(&mut self, index: usize, part: SnapshotPart) -> Result<(), WorkError> {
        let SnapshotPart { rows: cut, to, .. } = part;
        let table = &mut self.tables[index];
        match &table.comparison {
            Some(comparison) => {
                comparison
                    .add(ComparedSide::Database, cut.into_iter().map(|it| (it.partition, it.rows)).collect())
                    .await
            }
            None => {
                table.stream.publish_cut(cut, to).await;
                Ok(())
            }
        }
    }

    /// Lets the log bring the table's changes in this span, which lies between the checkpoint and the reading's start. Those that the
    /// earlier streams have brought must not count again.
    pub async fn keep_early_changes(
        &mut self,
        parts: &CaptureParts,
        index: usize,
        captured: &CapturedTable,
        early: Span,
    ) -> Result<(), WorkError> {
        let table = &mut self.tables[index];
        let Some(counted) = parts.counted.as_ref().filter(|_| table.way == ReadingWay::ByDifference) else {
            return Ok(());
        };
        EarlierStreams::new(parts, captured, table.replaced, &self.begun).pass_on_spans(counted, early).await?;
        table.early_from = Some(early.from);
        Ok(())
    }

    /// Publishes the differences, and closes the gaps of the snapshot's tables. The log goes on at this position, before which all lies
    /// that was committed by `at_ms`. Gives for each table how it is read beside the log, if it is.
    pub async fn finish(
        mut self,
        parts: &CaptureParts,
        position: Position,
        at_ms: i64,
    ) -> Result<Vec<Option<PendingStage>>, WorkError> {
        let mq_from = mq_ends(parts).await?;
        for table in &mut self.tables {
            if let Some(comparison) = table.comparison.take() {
                table.stream.publish_difference(&comparison).await?;
            }
        }
        let mq_from = &mq_from;
        let end = |ReadTable { way, is_beside_log, replaced, mut stream, early_from, .. }: ReadTable| async move {
            let from = if is_beside_log { READING_END } else { stream.settle().await };
            let to = early_from.unwrap_or(position);
            stream.cover(Span::new(from, to), if to == position { at_ms } else { 0 }).await;
            match way {
                ReadingWay::Parked => None,
                ReadingWay::Anew if is_beside_log => {
                    Some(PendingStage::Publishing(ChunkProgress::at(position, mq_from.clone())))
                }
                ReadingWay::ByDifference if is_beside_log => Some(PendingStage::Comparing {
                    replaced,
                    log_from: position,
                    keeps_early_changes: early_from.is_some(),
                    done: None,
                }),
                ReadingWay::Anew | ReadingWay::ByDifference => {
                    stream.cover(CLOSING_SPAN, at_ms).await;
                    None
                }
            }
        };
        Ok(futures::future::join_all(self.tables.into_iter().map(end)).await)
    }
}

pub struct PublishedSnapshot<'a> {
    pub publishing: &'a mut RowPublishing,
    pub worker: &'a SourceWorker,
    /// For each table whose rows are read, its index in the reading.
    pub indexes: Vec<usize>,
}

impl SnapshotConsumer for PublishedSnapshot<'_> {
    fn must_count(&self, table: usize) -> bool {
        self.publishing.tables[self.indexes[table]].comparison.is_some()
    }

    fn needs_index(&self) -> bool {
        true
    }

    fn take(&mut self, mut part: SnapshotPart) -> Work<'_, ()> {
        note_fetched(&self.worker.parts, &self.worker.report, part.fetched, part.unreadable.take());
        Box::pin(self.publishing.add(self.indexes[part.table], part))
    }
}
