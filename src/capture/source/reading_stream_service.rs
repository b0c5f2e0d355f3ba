//! Publishes the rows of one table's reading, at the positions below those of its log.
//!
//! Invariant: its spans leave no hole, and cover no position that it has not given out.

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use holdfast_model::applied::NewPart;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_rpc::counted_table::CountedTable;

use super::archiving_time_service::archiving_time_us;
use super::by_difference_service::{COUNTING_WAIT, progress};
use super::counting_pace_service::CountingPace;
use super::log_follower_service::batch_cutter;
use super::parts_service::CaptureParts;
use super::publishing_service::BatchPublisher;
use super::retraction_service::{StreamIncarnation, partitions};
use super::suspicion_service::SuspectedTable;
use crate::blocking_error::WorkError;
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{Checkpoint, part_id};
use crate::compare::comparison_service::TableComparison;
use crate::compare::difference;
use crate::rows::batch_cutter::BatchCutter;
use crate::rows::captured_table::CapturedTable;
use crate::rows::row_buffer::PartitionBuffer;

pub struct ReadingStream {
    parts: CaptureParts,
    captured: CapturedTable,
    /// Says under which ids it is published.
    followed: Checkpoint,
    cutter: BatchCutter,
    publisher: BatchPublisher,
    pace: CountingPace,
    /// The last position that was given out.
    last: Position,
}

impl ReadingStream {
    pub fn new(parts: &CaptureParts, followed: &Checkpoint, captured: &CapturedTable, from: Position) -> Self {
        let of = StreamIncarnation { generations: &followed.generations, incarnation: followed.incarnation };
        Self {
            cutter: batch_cutter(parts, of, [(captured, from)].into_iter()),
            publisher: BatchPublisher::new(parts.mq.clone(), parts.settings.clone()),
            pace: CountingPace::new(),
            parts: parts.clone(),
            captured: captured.clone(),
            followed: followed.clone(),
            last: from,
        }
    }

    /// As `new`, in the stream of the table's parts.
    pub fn of_part(parts: &CaptureParts, followed: &Checkpoint, captured: &CapturedTable, from: Position) -> Self {
        let stream = (part_id(&parts.source.name, captured, followed), captured.table.clone(), from);
        let cutter = BatchCutter::new(vec![stream], parts.partitions, parts.settings.heartbeat.as_i64());
        Self { cutter, ..Self::new(parts, followed, captured, from) }
    }

    pub fn id(&self) -> &SourceId {
        self.cutter.source(0)
    }

    /// Gives each partition an empty batch with this span and watermark, and waits until mq has all.
    pub async fn cover(&mut self, span: Span, at_ms: i64) {
        if !span.is_empty() {
            self.publisher.publish_all(self.cutter.empty_batches(span, at_ms)).await;
        }
        self.publisher.drain().await;
    }

    /// Rows that have their positions, up to `to`.
    pub async fn publish_cut(&mut self, rows: Vec<PartitionBuffer>, to: Position) {
        self.pace.note_published(rows.iter().map(|it| it.partition), self.last, to);
        self.last = to;
        let batches = self.cutter.cut(self.parts.clock.now_ms(), to, 0, vec![rows], false);
        self.publisher.publish_all(batches).await;
    }

    /// Each partition's rows count together.
    pub async fn publish(&mut self, rows: &[(PartitionId, RecordBatch)]) -> Result<(), WorkError> {
        let position = self.last.plus(1);
        let placed = rows
            .iter()
            .map(|(partition, rows)| difference::at_position(&self.captured.table, (*partition, rows), position));
        self.publish_cut(placed.collect::<Result<_, _>>()?, position).await;
        Ok(())
    }

    /// Ends once most of what it has published is counted.
    pub fn backlog(&mut self) -> BoxFuture<'static, ()> {
        match &self.parts.counted {
            Some(counted) => self.pace.backlog(counted, &self.captured.table, self.cutter.source(0)),
            None => Box::pin(async {}),
        }
    }

    /// Waits until mq has all positions so far in each partition, and gives the last.
    pub async fn settle(&mut self) -> Position {
        self.publisher
            .publish_all(self.cutter.cut(self.parts.clock.now_ms(), self.last, 0, vec![Vec::new()], true))
            .await;
        self.publisher.drain().await;
        self.last
    }

    fn suspected(&self) -> SuspectedTable<'_> {
        SuspectedTable { parts: &self.parts, captured: &self.captured, followed: &self.followed }
    }

    /// Removals come last, as far as a batch for each partition holds them: a row that has moved to another partition is never missing.
    pub async fn publish_difference(&mut self, comparison: &TableComparison) -> Result<(), WorkError> {
        let parts = self.parts.clone();
        let table = self.captured.table.clone();
        let TableSuspicions { inserts, skipped, .. } = parts.known.suspicions(&table.name, |it| it.clone());
        let mut archived = comparison.archiving_rule(archiving_time_us(&parts.clock, &table)?, inserts).await?;
        if skipped.may_hide_archived_row(&table.history, archived.at_us) {
            self.suspected().note_ambiguity(archived.at_us);
        }
        archived.skipped = skipped;
        let mut held = Vec::new();
        let mut published = Vec::new();
        for partition in partitions(&parts) {
            let mut difference = comparison.difference(partition, &archived).await?;
            let mut removals = Vec::new();
            let before = self.last;
            while let Some(all) = difference.next_part().await? {
                let (others, more) = difference::split_removals(&table, &all)?;
                removals.push(more);
                let is_held = parts.settings.fit_one_batch(&removals);
                removals.truncate(removals.len() - usize::from(!is_held));
                self.publish_by_keys(partition, if is_held { &others } else { &all }).await?;
            }
            if difference.is_ambiguous() {
                self.suspected().note_ambiguity(archived.at_us);
            }
            published.extend((self.last > before).then_some((partition, Span::new(before, self.last))));
            held.extend(removals.into_iter().filter(|rows| rows.num_rows() > 0).map(|rows| (partition, rows)));
        }
        if let Some(counted) = parts.counted.as_ref().filter(|_| !held.is_empty()) {
            self.publisher.drain().await;
            for (partition, span) in published {
                let has_all =
                    |found: &CountedTable| progress(found, self.id()).is_some_and(|it| it.admit(span) == NewPart::None);
                // An owner that is unavailable must not hold up the reading.
                if counted.once((&table, partition), COUNTING_WAIT, has_all).await.is_err() {
                    break;
                }
            }
        }
        for (partition, rows) in held {
            self.publish_by_keys(partition, &rows).await?;
        }
        // The reading has sealed an earlier gap of this kind.
        let ambiguity = self.suspected().ambiguity();
        self.publisher.publish_all(ambiguity).await;
        Ok(())
    }

    async fn publish_by_keys(&mut self, partition: PartitionId, rows: &RecordBatch) -> Result<(), WorkError> {
        for rows in difference::parts(&self.captured.table, rows, self.parts.settings.rows_of_a_batch(rows))? {
            self.publish(&[(partition, rows)]).await?;
        }
        Ok(())
    }
}
