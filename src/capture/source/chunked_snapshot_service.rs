//! Gives a table's rows as they were at one position of the log, by reading it in chunks. `chunks` says how.
//!
//! Invariant: between two chunks, the consumer has exactly what a `ChunkProgress` says. A chunk that fails before any of it was given
//! is read again. No transaction waits for the consumer, unless the table has no usable key.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::future::BoxFuture;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::negated;
use holdfast_runtime::clock::timer_instant;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::beside_log_service::{LogTap, TappedCut};
use super::by_difference_service::COUNTING_WAIT;
use super::counted_at_service::changes_between;
use super::fitness_service::hidden_table;
use super::mq_undo_service::MqUndo;
use super::parts_service::CaptureParts;
use super::retraction_service::mq_ends;
use super::text_order_service::TextOrder;
use crate::binlog::unsure_labels::ShownLabel;
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::checkpoint::pending::{ChunkProgress, READING_END};
use crate::chunks::chunk_buffer::{ChunkBuffer, ChunkRows};
use crate::chunks::key_bound::KeyBound;
use crate::chunks::pace::{ChunkPace, MeasuredChunk};
use crate::chunks::seen_changes::{ReadChunk, SeenCommits, UnreadRows, positions_of, rows_where};
use crate::compare::later_changes::LaterChanges;
use crate::interface::{ChangeSource, ChunkRange, ChunkStart, SnapshotSink, SourceChunks, SourceSession, Work};
use crate::position::{LogPlace, without_time};
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::rows_part::RowsPart;
use crate::rows::table_names::TableName;

const POLL: Duration = Duration::from_millis(5);
/// While nothing is read, changes are taken back so often.
pub const IDLE_POLL: Duration = Duration::from_millis(100);
/// Of one chunk. The pauses between them outlast a usual migration.
pub const MOST_FAILURES: u32 = 8;
const UNKNOWN_KEY: &str = "a row whose key cannot be read has changed meanwhile";

pub trait ChunkConsumer: Send {
    /// The most rows that it wants in one chunk.
    fn most_rows(&self) -> u64 {
        u64::MAX
    }

    fn take(&mut self, rows: ChunkRows) -> Work<'_, ()>;

    /// The next chunk waits for this.
    fn backlog(&mut self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Called between chunks. A later attempt can resume from this progress.
    fn save(&mut self, _progress: ChunkProgress) -> Work<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// A chunk has failed more than once, and is tried again.
    fn note_failure(&mut self, _reason: String) {}

    /// The database has worked so long for the last rows.
    fn note_chunk(&mut self, _took: Duration, _estimated_rows: Option<u64>) {}
}

/// A table, and where its chunks and its changes come from.
#[derive(Clone, Copy)]
pub struct ChunkedTable<'a> {
    pub parts: &'a CaptureParts,
    pub source: &'a dyn ChangeSource,
    pub captured: &'a CapturedTable,
    /// The one whose log is followed.
    pub server: &'a str,
    /// Other rows are not needed.
    pub part: Option<&'a RowsPart>,
}

impl ChunkedTable<'_> {
    /// For the changes after `floor` that the follower has not cut yet.
    pub fn tap(self, floor: Position) -> LogTap {
        self.parts.beside.tap(&self.captured.table.name, floor, self.parts.settings.in_flight_bytes.bytes())
    }

    /// A position from `floor` on, as of which the table can be read.
    pub async fn start(self, floor: Position) -> Result<ChunkProgress, WorkError> {
        // What is cut later is published later.
        let mq_from = mq_ends(self.parts).await?;
        Ok(ChunkProgress::at(started(&self.tap(floor)).await?, mq_from))
    }

    /// Waits until the tap has the changes up to a chunk's end. False: the log is far behind, and they cannot wait for that chunk.
    pub async fn await_log(self, tap: &LogTap, end: Position) -> Result<bool, WorkError> {
        let mut stall = LogStall::new();
        while tap.followed_to() < end {
            if tap.is_half_full() {
                return Ok(false);
            }
            stall.wait(tap).await?;
        }
        Ok(true)
    }

    /// Once the log has passed the last chunk.
    pub async fn confirm(self, chunks: &mut dyn SourceChunks) -> Result<(), SnapshotFailure> {
        let followed = self.parts.known.get(&self.captured.table.name).defined;
        chunks.confirm(&followed).await?.map_or(Ok(()), |name| Err(SnapshotFailure::OtherDefinition(name)))
    }

    pub async fn session(self) -> Result<Box<dyn SourceSession>, WorkError> {
        let session = self.source.connect().await?;
        if session.server() == self.server { Ok(session) } else { Err(WorkError::other_server()) }
    }

    pub async fn connect(self) -> Result<Box<dyn SourceChunks>, WorkError> {
        let mut session = self.session().await?;
        hidden_table(self.parts, &mut *session, self.captured).await?.map_or(Ok(()), Err)?;
        session.chunks(self.captured.clone(), self.part.cloned()).await
    }
}

/// Fails once the log has stood still for long.
pub struct LogStall {
    position: Position,
    since: Instant,
}

impl LogStall {
    pub fn new() -> Self {
        Self { position: Position::ZERO, since: timer_instant() }
    }

    pub async fn wait(&mut self, tap: &LogTap) -> Result<(), WorkError> {
        if tap.followed_to() > self.position {
            *self = Self { position: tap.followed_to(), since: timer_instant() };
        }
        if self.since.elapsed() > COUNTING_WAIT {
            return Err(WorkError::Failed("the source's log is not followed".into()));
        }
        sleep(POLL).await;
        Ok(())
    }
}

pub async fn started(tap: &LogTap) -> Result<Position, WorkError> {
    let mut stall = LogStall::new();
    loop {
        match tap.start() {
            Some(start) => return Ok(start),
            None => stall.wait(tap).await?,
        }
    }
}

pub struct ChunkedSnapshot<'a> {
    table: ChunkedTable<'a>,
    consumer: &'a mut dyn ChunkConsumer,
    tap: LogTap,
    texts: TextOrder<'a>,
    next: Option<KeyBound>,
    taken_back_to: Position,
    rows: u64,
    pace: ChunkPace,
    saved_at: Instant,
    /// The consumer has no part of a chunk.
    is_between_chunks: bool,
}

/// May a reading stop that has got so many rows, and would go on at this key?
pub type StopRule<'a> = &'a (dyn Fn(u64, &KeyBound) -> bool + Sync);

pub struct ChunksRead {
    /// Those with a question mark that their rows had.
    pub labels: BTreeSet<ShownLabel>,
    /// The consumer has all rows below it, and some changes of the others. `None`: it has all.
    pub next: Option<KeyBound>,
}

#[derive(PartialEq, Eq)]
enum ChunkOutcome {
    RowsAreLeft,
    TableIsRead,
}

impl<'a> ChunkedSnapshot<'a> {
    /// Reads the stream `id` back from mq. Takes back the log's changes of unread rows since this progress, and all rows in `cut_off`,
    /// which interrupted attempts have published. `tap` must have been opened at `progress.taken_back_to`.
    pub async fn resume(
        table: ChunkedTable<'a>,
        consumer: &'a mut dyn ChunkConsumer,
        tap: LogTap,
        id: &SourceId,
        progress: ChunkProgress,
        cut_off: Option<Span>,
    ) -> Result<Self, SnapshotFailure> {
        let parts = table.parts;
        let start = started(&tap).await?;
        let spans = Vec::from_iter(cut_off.into_iter().chain([changes_between(progress.taken_back_to, start)]));
        let mut texts = TextOrder::new(table);
        let wanted = |_| LaterChanges::within(id.clone(), &spans);
        let mut undo = MqUndo::new(parts, &table.captured.table, &progress.mq_from, wanted);
        while let Some(undone) = undo.next_rows().await? {
            for (partition, rows) in undone {
                let is_own = |row: usize| positions_of(&rows)[row] as u128 <= READING_END.0;
                let logged = Vec::from_iter(rows_where(&rows, |row| Some(!is_own(row))));
                let from = texts.comparison(progress.next.as_ref(), &logged).await?;
                let unread = UnreadRows { from: from.as_ref(), chunk: None };
                let is_meant = |row| if is_own(row) { Some(true) } else { unread.see(&rows, row, &Default::default()) };
                let rows = rows_where(&rows, is_meant).ok_or(SnapshotFailure::LostProgress(UNKNOWN_KEY.into()))?;
                let most = parts.settings.rows_of_a_batch(&rows);
                for first in (0..rows.num_rows()).step_by(most) {
                    let part = rows.slice(first, most.min(rows.num_rows() - first));
                    consumer.take(ChunkRows { rows: vec![(partition, part)], ..ChunkRows::default() }).await?;
                }
            }
        }
        let pace = ChunkPace::new(&parts.settings, consumer.most_rows());
        let ChunkProgress { next, rows, mq_from, .. } = progress;
        // If the tap is too full by now, the next attempt has less to do.
        consumer.save(ChunkProgress { next: next.clone(), taken_back_to: start, mq_from, rows }).await?;
        Ok(Self {
            table,
            consumer,
            tap,
            texts,
            next,
            taken_back_to: start,
            rows,
            pace,
            saved_at: timer_instant(),
            is_between_chunks: true,
        })
    }

    /// Goes on taking changes back until then.
    pub async fn idle<T>(&mut self, until: impl Future<Output = T>) -> Result<T, WorkError> {
        let mut until = pin!(until);
        loop {
            self.catch_up().await?;
            if let Ok(result) = tokio::time::timeout(IDLE_POLL, &mut until).await {
                return Ok(result);
            }
        }
    }

    /// Reads the further chunks.
    pub async fn read(mut self, may_stop: StopRule<'_>) -> Result<ChunksRead, SnapshotFailure> {
        self.idle_until_followed(without_time(self.taken_back_to)).await?;
        let mut labels = BTreeSet::new();
        let mut failures = 0;
        let next = loop {
            match self.read_on_one_connection(&mut labels, &mut failures, may_stop).await {
                Err(SnapshotFailure::Work(WorkError::Failed(reason)))
                    if self.is_between_chunks && failures < MOST_FAILURES =>
                {
                    info!(table = &*self.table.captured.table.name, reason, "a chunk is read again");
                    if failures > 0 {
                        self.consumer.note_failure(reason);
                    }
                    failures += 1;
                    self.pace.on_failure();
                    self.idle(sleep(self.table.parts.settings.retry().delay(failures).duration())).await?;
                }
                result => break result?,
            }
        };
        // A table that the user cannot see any more has looked empty.
        let ChunkedTable { parts, source, captured, .. } = self.table;
        let hidden = hidden_table(parts, &mut *source.connect().await?, captured).await?;
        hidden.map_or(Ok(ChunksRead { labels, next }), |error| Err(WorkError::from(error).into()))
    }

    /// Gives the key at which it has stopped.
    async fn read_on_one_connection(
        &mut self,
        labels: &mut BTreeSet<ShownLabel>,
        failures: &mut u32,
        may_stop: StopRule<'_>,
    ) -> Result<Option<KeyBound>, SnapshotFailure> {
        let mut chunks = self.table.connect().await?;
        if self.next.is_none() {
            self.idle(chunks.await_writers()).await??;
        }
        loop {
            let rows_before = self.rows;
            let outcome = self.read_chunk(&mut *chunks).await?;
            labels.append(&mut chunks.take_confirmed_labels());
            *failures = 0;
            if outcome == ChunkOutcome::TableIsRead {
                return Ok(None);
            }
            if self.rows > rows_before && self.next.as_ref().is_some_and(|next| may_stop(self.rows, next)) {
                return Ok(self.next.clone());
            }
            let backlog = self.consumer.backlog();
            self.idle(backlog).await?;
        }
    }

    async fn read_chunk(&mut self, chunks: &mut dyn SourceChunks) -> Result<ChunkOutcome, SnapshotFailure> {
        let ChunkedTable { parts, captured, .. } = self.table;
        let turn = self.idle(parts.beside.chunk_turn.acquire()).await?;
        let asked = timer_instant();
        let ChunkStart { seen, order, estimated_rows } = chunks.begin().await?;
        if !seen.include(self.taken_back_to) {
            return Err(WorkError::Failed("the database does not show the last commits of its log yet".into()).into());
        }
        if self.next.as_ref().is_some_and(|next| next.columns != order) {
            return Err(SnapshotFailure::LostProgress("its primary key has other columns or collations now".into()));
        }
        let range =
            ChunkRange { from: self.next.clone(), limit: self.pace.rows().filter(|_| !order.is_empty()), order };
        let begun = timer_instant();
        let buffer = ChunkBuffer::new(parts.buffer(captured), parts.settings.clone(), &range);
        if range.limit.is_none() {
            drop(turn);
            self.is_between_chunks = false;
            let mut sink = StreamedChunk { snapshot: self, buffer, seen: &seen, estimated_rows, begun };
            let end = chunks.read(&range, &mut sink).await?;
            return self.end_streamed(chunks, &seen, end).await;
        }
        let most_bytes = self.pace.byte_limit();
        let mut held = HeldChunk { buffer, parts: Vec::new(), bytes: 0, most_bytes, flushed: begun };
        let end = chunks.read(&range, &mut held).await?;
        let measured = MeasuredChunk {
            // Before a chosen end, the server has looked at as many keys as the limit says.
            rows: chunks.chosen_end().and(range.limit).unwrap_or(held.buffer.fetched()),
            bytes: held.bytes,
            // The checks after the last row take as long for a smaller chunk, and its transaction has ended by then.
            took: held.flushed - begun,
            setup: begun - asked,
        };
        drop(turn);
        let outcome = self.use_held(chunks, held, &seen, end, measured).await?;
        self.consumer.note_chunk(measured.took, estimated_rows);
        Ok(outcome)
    }

    async fn use_held(
        &mut self,
        chunks: &mut dyn SourceChunks,
        held: HeldChunk,
        seen: &SeenCommits,
        end: LogPlace,
        measured: MeasuredChunk,
    ) -> Result<ChunkOutcome, SnapshotFailure> {
        let until = held.buffer.last_key().cloned().or_else(|| chunks.chosen_end());
        let has_more = held.buffer.is_at_limit() || until.is_some();
        if has_more && (until.is_none() || until == self.next) {
            self.pace.on_undivided();
            return Ok(ChunkOutcome::RowsAreLeft);
        }
        if !self.table.await_log(&self.tap, end.position()).await? {
            drop(held);
            self.idle_until_followed(end.position()).await?;
            return Ok(ChunkOutcome::RowsAreLeft);
        }
        self.table.confirm(chunks).await?;
        let parts = self.texts.below(held.parts, until.as_ref()).await?;
        self.is_between_chunks = false;
        self.take_back(Some(seen), until.as_ref()).await?;
        for part in parts {
            self.give(part).await?;
        }
        if until.is_none() {
            return Ok(ChunkOutcome::TableIsRead);
        }
        (self.next, self.is_between_chunks) = (until, true);
        let rest = self.pace.on_read(measured);
        if !rest.is_zero() {
            self.idle(sleep(rest)).await?;
        }
        Ok(ChunkOutcome::RowsAreLeft)
    }

    async fn end_streamed(
        &mut self,
        chunks: &mut dyn SourceChunks,
        seen: &SeenCommits,
        end: LogPlace,
    ) -> Result<ChunkOutcome, SnapshotFailure> {
        let mut stall = LogStall::new();
        loop {
            let has_passed = self.tap.followed_to() >= end.position();
            self.take_back(Some(seen), None).await?;
            if has_passed {
                return self.table.confirm(chunks).await.map(|()| ChunkOutcome::TableIsRead);
            }
            stall.wait(&self.tap).await?;
        }
    }

    async fn idle_until_followed(&mut self, position: Position) -> Result<(), WorkError> {
        let mut stall = LogStall::new();
        while self.tap.followed_to() < position {
            self.catch_up().await?;
            stall.wait(&self.tap).await?;
        }
        Ok(())
    }

    /// Between two chunks.
    async fn catch_up(&mut self) -> Result<(), WorkError> {
        let parts = self.table.parts;
        let is_due = self.saved_at.elapsed() >= parts.settings.save.duration();
        let mq_from = if is_due { Some(mq_ends(parts).await?) } else { None };
        self.is_between_chunks = false;
        self.take_back(None, None).await?;
        if let Some(mq_from) = mq_from {
            let progress =
                ChunkProgress { next: self.next.clone(), taken_back_to: self.taken_back_to, mq_from, rows: self.rows };
            self.consumer.save(progress).await?;
            self.saved_at = timer_instant();
        }
        self.is_between_chunks = true;
        Ok(())
    }

    async fn give(&mut self, rows: ChunkRows) -> Result<(), WorkError> {
        self.rows += rows.fetched;
        self.consumer.take(rows).await
    }

    /// `by_chunk`: what the chunk has seen that was just read. `until`: where that ends.
    async fn take_back(&mut self, by_chunk: Option<&SeenCommits>, until: Option<&KeyBound>) -> Result<(), WorkError> {
        let (cuts, to) = self.tap.take()?;
        let changed = Vec::from_iter(cuts.iter().flat_map(|cut| &cut.rows).map(|(_, rows)| rows.clone()));
        let from = self.texts.comparison(self.next.as_ref(), &changed).await?;
        let until = self.texts.comparison(until, &changed).await?;
        let chunk = by_chunk.map(|seen| ReadChunk { until: until.as_ref(), seen });
        let unread = UnreadRows { from: from.as_ref(), chunk };
        let mut seen = BTreeMap::<PartitionId, Vec<RecordBatch>>::new();
        for TappedCut { rows, ids, .. } in cuts {
            for (partition, rows) in rows {
                let rows = rows_where(&rows, |row| unread.see(&rows, row, &ids));
                let rows = rows.ok_or_else(|| WorkError::Failed(UNKNOWN_KEY.into()))?;
                seen.entry(partition).or_default().extend((rows.num_rows() > 0).then(|| negated(&rows)));
            }
            if seen.values().any(|rows| !self.table.parts.settings.fit_one_batch(rows)) {
                self.consumer.take(merged(std::mem::take(&mut seen))).await?;
            }
        }
        if seen.values().any(|rows| !rows.is_empty()) {
            self.consumer.take(merged(seen)).await?;
        }
        self.taken_back_to = to;
        Ok(())
    }
}

fn merged(by_partition: BTreeMap<PartitionId, Vec<RecordBatch>>) -> ChunkRows {
    let one = |(partition, all): (PartitionId, Vec<RecordBatch>)| {
        Some((partition, concat_batches(&all.first()?.schema(), &all).expect("they are of one table")))
    };
    ChunkRows { rows: by_partition.into_iter().filter_map(one).collect(), ..ChunkRows::default() }
}

/// It stays in memory, so that its transaction ends at once.
struct HeldChunk {
    buffer: ChunkBuffer,
    parts: Vec<ChunkRows>,
    bytes: usize,
    most_bytes: usize,
    /// When its last rows have come.
    flushed: Instant,
}

impl SnapshotSink for HeldChunk {
    fn push(&mut self, table: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        self.buffer.push(table, used, cells)
    }

    fn flush(&mut self) -> Work<'_, ()> {
        self.flushed = timer_instant();
        self.bytes += self.buffer.bytes();
        self.parts.push(self.buffer.cut());
        let is_too_large = self.bytes > self.most_bytes;
        Box::pin(async move {
            // The log's follower may share this thread.
            tokio::task::yield_now().await;
            if is_too_large { Err(WorkError::Failed("its rows are wider than those before".into())) } else { Ok(()) }
        })
    }
}

/// It has all further rows of the table.
struct StreamedChunk<'s, 'a> {
    snapshot: &'s mut ChunkedSnapshot<'a>,
    buffer: ChunkBuffer,
    seen: &'s SeenCommits,
    estimated_rows: Option<u64>,
    /// The last flush.
    begun: Instant,
}

impl SnapshotSink for StreamedChunk<'_, '_> {
    fn push(&mut self, table: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        self.buffer.push(table, used, cells)
    }

    fn flush(&mut self) -> Work<'_, ()> {
        Box::pin(async move {
            self.snapshot.give(self.buffer.cut()).await?;
            let took = std::mem::replace(&mut self.begun, timer_instant()).elapsed();
            self.snapshot.consumer.note_chunk(took, self.estimated_rows);
            tokio::task::yield_now().await;
            self.snapshot.take_back(Some(self.seen), None).await
        })
    }
}
