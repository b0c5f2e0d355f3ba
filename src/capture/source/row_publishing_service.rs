//! Brings the rows of a snapshot to the partitions: all of them, or those that differ from what is counted.
//!
//! Invariant: a table's gap opens before any of its rows is published, and closes after mq has the last. That of a parked table stays open.

use arrow::array::RecordBatch;
use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use holdfast_rpc::counted_table::CountedTable;
use holdfast_runtime::metrics::SourceLabel;
use tracing::warn;

use super::archiving_time_service::archiving_time_us;
use super::by_difference_service::{self, COUNTING_WAIT, ReadingWay, progress};
use super::log_follower_service::batch_cutter;
use super::parts_service::CaptureParts;
use super::publishing_service::BatchPublisher;
use super::retraction_service::{StreamIncarnation, partitions};
use super::snapshot_rows_service::{SnapshotConsumer, SnapshotPart};
use super::snapshot_service::save_checkpoint;
use super::source_service::SourceWorker;
use super::suspicion_service::SuspectedTable;
use super::verification_service::arrow_failure;
use crate::blocking_error::WorkError;
use crate::checkpoint::Checkpoint;
use crate::checkpoint::retraction::{CLOSING_SPAN, OPENING_SPAN};
use crate::compare::compared_rows::ComparedSide;
use crate::compare::comparison_service::TableComparison;
use crate::compare::difference;
use crate::interface::Work;
use crate::rows::batch_cutter::BatchCutter;
use crate::rows::captured_table::CapturedTable;
use crate::rows::notable::UNREADABLE_ROW;
use crate::rows::row_buffer::PartitionBuffer;

/// A snapshot that is being published.
pub struct RowPublishing {
    cutter: BatchCutter,
    publisher: BatchPublisher,
    tables: Vec<ReadTable>,
    /// Says under which ids they are published.
    begun: Checkpoint,
    /// The last position that was given out.
    last: Position,
    /// Before the snapshot began, Unix milliseconds.
    opened_ms: i64,
}

struct ReadTable {
    way: ReadingWay,
    captured: CapturedTable,
    /// If it is read by difference.
    comparison: Option<TableComparison>,
}

impl RowPublishing {
    /// Gives the tables new ids, opens their gaps, and fetches the counted rows of those that are read by difference.
    pub async fn begin(
        worker: &mut SourceWorker,
        mut before: Checkpoint,
        captured: &[CapturedTable],
        opened_ms: i64,
    ) -> Result<Self, WorkError> {
        let mut comparable = vec![true; captured.len()];
        'choice: loop {
            let (mut begun, mut tables, parts) = (before.clone(), Vec::new(), worker.parts.clone());
            for (captured, is_comparable) in captured.iter().zip(&comparable) {
                let counted = parts.counted.as_ref().filter(|_| *is_comparable);
                let (way, generation) = by_difference_service::choose(&parts, counted, (captured, &before)).await?;
                begun.generations.insert(captured.table.name.to_string(), generation);
                tables.push(ReadTable { way, captured: captured.clone(), comparison: None });
            }
            // Save before publishing: the next attempt must use other ids.
            save_checkpoint(worker, begun.clone()).await?;
            let note_ids = |tables: &[ReadTable], are_unused: bool| {
                for ReadTable { way, captured, .. } in tables {
                    let are_unused = are_unused && *way != ReadingWay::Anew;
                    parts.known.change(&captured.table.name, |table| table.has_unused_ids = are_unused);
                }
            };
            note_ids(&tables, true);
            let of = StreamIncarnation { generations: &begun.generations, incarnation: begun.incarnation };
            let cutter = batch_cutter(&parts, of, captured.iter().map(|table| (table, OPENING_SPAN.to)));
            let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
            publisher.publish_all(cutter.empty_batches(OPENING_SPAN, opened_ms)).await;
            publisher.drain().await;
            for (index, (table, captured)) in tables.iter_mut().zip(captured).enumerate() {
                let Some(counted) = parts.counted.as_ref().filter(|_| table.way == ReadingWay::ByDifference) else {
                    continue;
                };
                match by_difference_service::counted_rows(&parts, counted, captured, (&before, &begun)).await {
                    Ok(comparison) => table.comparison = Some(comparison),
                    Err(error) if captured.keeps_other_rows() => return Err(error),
                    // This node could not read the table from scratch either, and the previous numbers would be gone.
                    Err(error @ WorkError::DiskFailed(_)) => return Err(error),
                    // Today's numbers must not wait for cold (design I12).
                    Err(error) => {
                        let (source, reason) = (&parts.source.name, error.to_text());
                        warn!(source, reason, "the table is counted from scratch, since its rows cannot be compared");
                        (comparable[index], before) = (false, begun);
                        continue 'choice;
                    }
                }
            }
            note_ids(&tables, false);
            return Ok(Self { cutter, publisher, tables, begun, last: OPENING_SPAN.to, opened_ms });
        }
    }

    async fn add(&mut self, worker: &SourceWorker, index: usize, part: SnapshotPart) -> Result<(), WorkError> {
        let SnapshotPart { rows: cut, to, fetched, unreadable, .. } = part;
        self.last = to;
        let label = SourceLabel { source: worker.parts.source.name.clone() };
        worker.parts.metrics.changes_ingested.get_or_create(&label).inc_by(fetched);
        unreadable.iter().for_each(|row| warn!(row, "{UNREADABLE_ROW}"));
        worker.report.send_modify(|report| {
            report.changes += fetched;
            report.unreadable = unreadable.or(report.unreadable.take());
        });
        match &self.tables[index].comparison {
            Some(comparison) => {
                comparison
                    .add(ComparedSide::Database, cut.into_iter().map(|it| (it.partition, it.rows)).collect())
                    .await
            }
            None => {
                self.publish(&worker.parts, index, cut).await;
                Ok(())
            }
        }
    }

    async fn publish(&mut self, parts: &CaptureParts, index: usize, rows: Vec<PartitionBuffer>) {
        let mut of_tables = vec![Vec::new(); self.tables.len()];
        of_tables[index] = rows;
        let batches = self.cutter.cut(parts.clock.now_ms(), self.last, self.opened_ms, of_tables, false);
        self.publisher.publish_all(batches).await;
    }

    fn suspected<'a>(&'a self, parts: &'a CaptureParts, index: usize) -> SuspectedTable<'a> {
        SuspectedTable { parts, captured: &self.tables[index].captured, followed: &self.begun }
    }

    /// Removals come last, as far as a batch for each partition holds them: a row that has moved to another partition is never missing.
    async fn publish_difference(
        &mut self,
        parts: &CaptureParts,
        index: usize,
        comparison: &TableComparison,
    ) -> Result<(), WorkError> {
        let table = self.tables[index].captured.table.clone();
        parts.known.suspicions(&table.name, |it| it.inserts.begin_comparison());
        let inserts = parts.known.suspicions(&table.name, |it| it.inserts.clone());
        let archived = comparison.archiving_rule(archiving_time_us(&parts.clock, &table)?, inserts).await?;
        let (mut held, mut published) = (Vec::new(), Vec::new());
        for partition in partitions(parts) {
            let mut difference = comparison.difference(partition, &archived).await?;
            let (mut removals, before) = (Vec::new(), self.last);
            while let Some(all) = difference.next_part().await? {
                let (others, more) = difference::split_removals(&table, &all).map_err(arrow_failure)?;
                removals.push(more);
                let is_held = parts.settings.fit_one_batch(&removals);
                removals.truncate(removals.len() - usize::from(!is_held));
                self.publish_rows(parts, index, (partition, if is_held { &others } else { &all })).await?;
            }
            if difference.is_ambiguous() {
                self.suspected(parts, index).note_ambiguity(archived.at_us);
            }
            published.extend((self.last > before).then_some((partition, self.last)));
            held.extend(removals.into_iter().filter(|rows| rows.num_rows() > 0).map(|rows| (partition, rows)));
        }
        if let Some(counted) = parts.counted.as_ref().filter(|_| !held.is_empty()) {
            self.publisher.drain().await;
            let id = self.cutter.source(index).clone();
            for (partition, last) in published {
                let has_all = |found: &CountedTable| progress(found, &id).is_some_and(|it| it.top() >= last);
                // An owner that is unavailable must not hold up the reading.
                if counted.once((&table, partition), COUNTING_WAIT, has_all).await.is_err() {
                    break;
                }
            }
        }
        for (partition, rows) in held {
            self.publish_rows(parts, index, (partition, &rows)).await?;
        }
        Ok(())
    }

    async fn publish_rows(
        &mut self,
        parts: &CaptureParts,
        index: usize,
        (partition, rows): (PartitionId, &RecordBatch),
    ) -> Result<(), WorkError> {
        let table = self.tables[index].captured.table.clone();
        for rows in difference::parts(&table, rows, parts.settings.rows_of_a_batch(rows)).map_err(arrow_failure)? {
            self.last = self.last.plus(1);
            let rows = difference::at_position(&table, (partition, &rows), self.last).map_err(arrow_failure)?;
            self.publish(parts, index, vec![rows]).await;
        }
        Ok(())
    }

    /// Publishes the differences, and closes the gaps. The snapshot is of this position, and has what was committed by `at_ms`.
    pub async fn finish(mut self, parts: &CaptureParts, position: Position, at_ms: i64) -> Result<(), WorkError> {
        for index in 0..self.tables.len() {
            let Some(comparison) = self.tables[index].comparison.take() else { continue };
            self.publish_difference(parts, index, &comparison).await?;
            // The reading has sealed an earlier gap of this kind.
            let ambiguity = self.suspected(parts, index).ambiguity();
            self.publisher.publish_all(ambiguity).await;
        }
        let none = vec![Vec::new(); self.tables.len()];
        self.publisher.publish_all(self.cutter.cut(parts.clock.now_ms(), position, at_ms, none, true)).await;
        self.publisher.drain().await;
        let mut closing = self.cutter.empty_batches(CLOSING_SPAN, at_ms);
        closing.retain(|batch| self.tables[batch.table].way != ReadingWay::Parked);
        self.publisher.publish_all(closing).await;
        self.publisher.drain().await;
        Ok(())
    }
}

pub struct PublishedSnapshot<'a> {
    pub publishing: &'a mut RowPublishing,
    pub worker: &'a SourceWorker,
    /// For each table of the snapshot, its index in the reading. Parked ones are not among them.
    pub indexes: Vec<usize>,
}

impl SnapshotConsumer for PublishedSnapshot<'_> {
    fn must_count(&self, table: usize) -> bool {
        self.publishing.tables[self.indexes[table]].comparison.is_some()
    }

    fn needs_index(&self) -> bool {
        true
    }

    fn take(&mut self, part: SnapshotPart) -> Work<'_, ()> {
        Box::pin(self.publishing.add(self.worker, self.indexes[part.table], part))
    }
}
