//! Reads a table beside the running log: all its rows, or those that differ from what is counted. `checkpoint/pending` has the rules.
//!
//! Invariant: an attempt that fails needs no repair, and stops no other table. The next one takes back what was published after the
//! saved progress, or compares whatever is counted from there on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_model::applied::{NewPart, Progress};
use holdfast_model::position::{Position, Span};
use holdfast_model::suspicion::SuspicionCause;
use holdfast_rpc::counted_table::CountedTable;
use holdfast_runtime::clock::timer_instant;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::by_difference_service::{self, COUNTING_WAIT, EarlierStreams};
use super::chunked_snapshot_service::{ChunkConsumer, ChunkedSnapshot, ChunkedTable};
use super::counted_at_service::CountedAt;
use super::filling_service::IndexFilling;
use super::fitness_service::cannot_be_read;
use super::known_tables::{KnownTable, ReadingProgress};
use super::part_reading_service::PartReader;
use super::parts_service::{CaptureParts, CaptureReport, note_fetched};
use super::reading_stream_service::ReadingStream;
use super::retraction_service::mq_ends;
use super::segment_service::{ComparedSegment, SegmentEnd};
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::checkpoint::pending::{ChunkProgress, ComparedSoFar, PendingReading, PendingStage, READING_END};
use crate::checkpoint::retraction::{CLOSING_SPAN, OPENING_SPAN};
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{Checkpoint, TableGeneration};
use crate::chunks::chunk_buffer::ChunkRows;
use crate::chunks::key_bound::KeyBound;
use crate::compare::compared_rows::ComparedSide;
use crate::compare::comparison_service::TableComparison;
use crate::interface::{ChangeSource, Work};
use crate::position::without_time;
use crate::rows::captured_table::CapturedTable;

const POLL: Duration = Duration::from_millis(10);
/// A table that is read again and again rests so many times as long as the database has worked for it, within `LONGEST_REST`.
const REST_FACTOR: u32 = 3;
const LONGEST_REST: Duration = Duration::from_secs(300);

/// The readings that run beside a source's log. They outlast its followers.
#[derive(Default)]
pub struct PendingReadings(BTreeMap<Arc<str>, JoinSet<()>>);

/// What all of a source's readings need.
#[derive(Clone)]
pub struct ReadingSource {
    pub parts: CaptureParts,
    pub source: Arc<dyn ChangeSource>,
    pub report: Arc<watch::Sender<CaptureReport>>,
    /// Says which server is followed, and under which ids.
    pub followed: Checkpoint,
}

impl PendingReadings {
    /// Starts those that do not run.
    pub fn start(&mut self, parts: &CaptureParts, source: impl Fn() -> ReadingSource) {
        self.0.retain(|_, task| task.try_join_next().is_none());
        let is_replaced = |table: &KnownTable| table.wants_reading.is_some() || table.wants_part.is_some();
        let waiting = parts.known.each(|table| table.pending().filter(|_| !is_replaced(table)).cloned());
        for captured in &parts.tables {
            let Some(pending) = waiting.get(&*captured.table.name) else { continue };
            self.0.entry(captured.table.name.clone()).or_insert_with(|| {
                let reader = PendingReader { of: source(), captured: parts.followed(captured) };
                JoinSet::from_iter([reader.run(pending.clone())])
            });
        }
    }

    pub async fn stop(&mut self, tables: &[CapturedTable]) {
        for mut task in tables.iter().filter_map(|captured| self.0.remove(&captured.table.name)) {
            task.shutdown().await;
        }
    }
}

pub struct PendingReader {
    of: ReadingSource,
    captured: CapturedTable,
}

/// Shows how far an attempt has come.
struct ProgressMeter<'a> {
    reader: &'a PendingReader,
    begun: Instant,
    first_rows: u64,
    rows: u64,
    /// For the database.
    worked: Duration,
}

impl PendingReader {
    fn name(&self) -> &str {
        &self.captured.table.name
    }

    pub fn chunked(&self) -> ChunkedTable<'_> {
        let ReadingSource { parts, source, followed, .. } = &self.of;
        ChunkedTable { parts, source: &**source, captured: &self.captured, server: &followed.server, part: None }
    }

    fn stream(&self, from: Position) -> ReadingStream {
        ReadingStream::new(&self.of.parts, &self.of.followed, &self.captured, from)
    }

    fn meter(&self, rows: u64) -> ProgressMeter<'_> {
        ProgressMeter { reader: self, begun: timer_instant(), first_rows: rows, rows, worked: Duration::ZERO }
    }

    async fn run(self, mut pending: PendingReading) {
        let parts = &self.of.parts;
        let table = self.name();
        let mut rest = Duration::from_millis(
            u64::try_from(parts.known.get(table).reads_after_ms - parts.clock.now_ms()).unwrap_or(0),
        );
        for failures in 1.. {
            let reason = match self.attempt(&mut pending, std::mem::take(&mut rest).min(LONGEST_REST)).await {
                Ok(()) => return,
                Err(SnapshotFailure::Work(error)) if !self.needs_new_reading(&error).await => error.to_text(),
                Err(SnapshotFailure::Work(WorkError::Blocked(error))) => {
                    return parts.known.change(table, |table| table.wants_part = Some(error.to_string()));
                }
                Err(failure) => {
                    return parts.known.change(table, |table| table.wants_reading = Some(failure.to_string()));
                }
            };
            warn!(source = parts.source.name, table, reason, "the table could not be read, retrying");
            self.note_failure(reason);
            sleep(parts.settings.retry().delay(failures).duration()).await;
        }
    }

    fn note_failure(&self, reason: String) {
        self.of.parts.known.change(self.name(), |table| table.reading_failure = Some(reason));
    }

    /// Is retrying of no use? A new reading parks a table that cannot be read, begins from scratch if its counted rows are unavailable,
    /// and takes one snapshot if chunks cannot fill its index.
    async fn needs_new_reading(&self, error: &WorkError) -> bool {
        let ReadingSource { parts, source, .. } = &self.of;
        let known = parts.known.get(self.name());
        known.lacks_counted_rows
            || known.cannot_be_filled && known.pending().is_some_and(|it| it.is_filling)
            || matches!(error, WorkError::Blocked(_)) && cannot_be_read(parts, &**source, &self.captured).await
    }

    async fn attempt(&self, pending: &mut PendingReading, rest: Duration) -> Result<(), SnapshotFailure> {
        self.read_whole(pending, rest).await?;
        PartReader { reader: self, of: &self.of, captured: &self.captured }.read(pending).await?;
        let ReadingSource { parts, .. } = &self.of;
        parts
            .known
            .change(self.name(), |table| table.end_reading(pending, self.captured.table.history.captured_from()));
        parts.beside.request_save();
        info!(source = parts.source.name, table = self.name(), "the table is read");
        Ok(())
    }

    async fn read_whole(&self, pending: &mut PendingReading, mut rest: Duration) -> Result<(), SnapshotFailure> {
        if pending.is_filling {
            sleep(std::mem::take(&mut rest)).await;
            self.fill_index(pending).await?;
        }
        match pending.stage.clone() {
            PendingStage::Publishing(progress) => self.publish_all(pending, progress, rest).await?,
            PendingStage::Comparing { replaced, log_from, mut done, .. } => {
                sleep(rest).await;
                let _turn = self.of.parts.beside.reading_turns.acquire().await;
                while self.publish_difference(pending, replaced, log_from, &mut done).await? {
                    if let PendingStage::Comparing { done: saved, .. } = &mut pending.stage {
                        saved.clone_from(&done);
                    }
                }
            }
            PendingStage::Closing => {}
            PendingStage::Closed => return Ok(()),
        }
        pending.stage = PendingStage::Closing;
        self.save(pending, Position::ZERO).await?;
        let mut stream = self.stream(READING_END);
        stream.cover(Span::new(pending.published_to, READING_END), 0).await;
        stream.cover(CLOSING_SPAN, 0).await;
        pending.stage = PendingStage::Closed;
        Ok(())
    }

    async fn fill_index(&self, pending: &mut PendingReading) -> Result<(), SnapshotFailure> {
        let parts = &self.of.parts;
        let _turn = parts.beside.reading_turns.acquire().await;
        let key =
            parts.kept_key(&self.captured).ok_or_else(|| SnapshotFailure::LostProgress("it has no key".into()))?;
        let since = parts.known.get(self.name()).defined.iter().map(|it| it.since).max().unwrap_or_default();
        let (mut filling, mut meter) = (IndexFilling::new(self.chunked(), key, since).await?, self.meter(0));
        let mut note_chunk = |rows, took, estimated_rows| {
            meter.rows = rows;
            meter.note_chunk(took, estimated_rows);
        };
        filling.read(&mut note_chunk).await?;
        // What is cut later is published later.
        let mq_from = mq_ends(parts).await?;
        let position = filling.hand_over().await?;
        pending.is_filling = false;
        if let PendingStage::Publishing(progress) = &mut pending.stage {
            *progress = ChunkProgress::at(position, mq_from);
        }
        Ok(())
    }

    fn note(&self, pending: &PendingReading) {
        let parts = &self.of.parts;
        parts.known.change(self.name(), |table| table.reading.get_or_insert_default().pending = Some(pending.clone()));
        parts.beside.request_save();
    }

    /// Waits until a checkpoint from this position on has it.
    pub async fn save(&self, pending: &PendingReading, from: Position) -> Result<(), WorkError> {
        let beside = &self.of.parts.beside;
        let begun = timer_instant();
        while begun.elapsed() < COUNTING_WAIT {
            match beside.saved_with(self.name(), pending) {
                Some(position) if position >= without_time(from) => return Ok(()),
                Some(_) => {}
                None => self.note(pending),
            }
            sleep(POLL).await;
        }
        Err(WorkError::Failed(
            "its progress cannot be saved, since the masters do not answer, or the log is not followed".into(),
        ))
    }

    /// Gives its stream, and the positions of the attempts that were cut off. No more of those count.
    async fn begin_attempt(&self, pending: &mut PendingReading) -> Result<(ReadingStream, Span), WorkError> {
        pending.attempt += 1;
        self.save(pending, Position::ZERO).await?;
        let mut stream = self.stream(pending.attempt_start());
        let cut_off = Span::new(pending.published_to, pending.attempt_start());
        stream.cover(cut_off, 0).await;
        Ok((stream, cut_off))
    }

    async fn publish_all(
        &self,
        pending: &mut PendingReading,
        progress: ChunkProgress,
        rest: Duration,
    ) -> Result<(), SnapshotFailure> {
        let parts = &self.of.parts;
        let tap = self.chunked().tap(progress.taken_back_to);
        let (stream, cut_off) = self.begin_attempt(pending).await?;
        let id = stream.id().clone();
        let cut_off = (pending.attempt > 1).then_some(cut_off);
        let mut published = PublishedChunks { meter: self.meter(progress.rows), stream, pending };
        let mut snapshot = ChunkedSnapshot::resume(self.chunked(), &mut published, tap, &id, progress, cut_off).await?;
        snapshot.idle(sleep(rest)).await?;
        let _turn = snapshot.idle(parts.beside.reading_turns.acquire()).await?;
        let labels = snapshot.read(&|_, _| false).await?.labels;
        parts.known.change(self.name(), |table| table.confirm_labels(labels));
        published.pending.published_to = published.stream.settle().await;
        Ok(())
    }

    /// That of the segment which follows what is `done`. Is another one needed?
    async fn publish_difference(
        &self,
        pending: &mut PendingReading,
        replaced: TableGeneration,
        log_from: Position,
        done: &mut Option<ComparedSoFar>,
    ) -> Result<bool, SnapshotFailure> {
        let parts = &self.of.parts;
        let table = self.name();
        let (mut stream, sealed) = self.begin_attempt(pending).await?;
        if pending.attempt > 1 {
            parts.known.suspicions(table, |it| it.inserts.note_broken_reading());
        }
        let (begun, next) = (timer_instant(), done.as_ref().map(|done| &done.next));
        let (comparison, start) = match self.counted_rows(&stream, replaced, sealed, log_from, next).await {
            Err(SnapshotFailure::Work(error)) => {
                by_difference_service::do_without_counted_rows(parts, &self.captured, error.clone())?;
                return Err(error.into());
            }
            counted => counted?,
        };
        let (position, took) = (start.taken_back_to, Some(begun.elapsed()));
        let mut compared = self.compared_chunks(&comparison, done.as_ref().map_or(0, |done| done.rows));
        let segment = ComparedSegment { table: self.chunked(), comparison: &comparison, id: stream.id(), start, took };
        let next = match segment.add_database(&mut compared).await? {
            SegmentEnd::Table => None,
            SegmentEnd::Key(next) => Some(next),
            SegmentEnd::Unusable => {
                *done = None;
                return Ok(true);
            }
        };
        if self.captured.table.history.archives() {
            // Otherwise a replay after a crash could bring an old insert again, which would replace a second archived row.
            self.save(pending, position).await?;
        }
        stream.publish_difference(&comparison).await?;
        pending.published_to = stream.settle().await;
        parts.known.suspicions(table, TableSuspicions::settle_by_reading);
        *done = next.map(|next| ComparedSoFar { next, rows: compared.meter.rows });
        Ok(done.is_some())
    }

    /// `rows`: those that were compared before.
    pub fn compared_chunks<'a>(&'a self, comparison: &'a TableComparison, rows: u64) -> ComparedChunks<'a> {
        ComparedChunks { meter: self.meter(rows), comparison }
    }

    /// Seals the earlier streams, and begins a comparison with what is counted at the position that it gives.
    async fn counted_rows(
        &self,
        stream: &ReadingStream,
        replaced: TableGeneration,
        sealed: Span,
        log_from: Position,
        from_key: Option<&KeyBound>,
    ) -> Result<(TableComparison, ChunkProgress), SnapshotFailure> {
        let ReadingSource { parts, followed, .. } = &self.of;
        let captured = &self.captured;
        let counted = parts.counted.as_ref().ok_or_else(|| WorkError::Failed("no partition can be reached".into()))?;
        let earlier = EarlierStreams::new(parts, captured, replaced, followed);
        earlier.seal(counted).await?;
        let first_day = by_difference_service::first_compared_day(parts, counted, captured).await?;
        parts.known.suspicions(self.name(), |it| it.inserts.begin_comparison());
        let start = ChunkProgress { next: from_key.cloned(), ..self.chunked().start(log_from).await? };
        let id = stream.id().clone();
        let position = start.taken_back_to;
        let mq_from = &start.mq_from[..];
        let is_whole = |found: &CountedTable| {
            let has_all = |(source, progress): &(_, Progress)| match *source == *stream.id() {
                true => {
                    progress.admit(Span::new(OPENING_SPAN.from, sealed.to)) == NewPart::None
                        && progress.gaps().all(|gap| gap.to <= READING_END)
                }
                false => {
                    progress.beyond().is_empty() || SuspicionCause::of(source).is_some() || earlier.is_of_parts(source)
                }
            };
            earlier.are_sealed(found) && found.sources.iter().all(has_all)
        };
        let at = CountedAt { parts, counted, captured, id, position, mq_from, first_day, part: None };
        let comparison = counted.comparison(&captured.table)?;
        comparison.begin_at(from_key);
        if at.add(&comparison, is_whole).await?.is_none() {
            return Err(SnapshotFailure::LostProgress("some of its changes were never counted".into()));
        }
        Ok((comparison, start))
    }
}

impl ProgressMeter<'_> {
    fn add(&mut self, rows: &mut ChunkRows) {
        self.rows += rows.fetched;
        note_fetched(&self.reader.of.parts, &self.reader.of.report, rows.fetched, rows.unreadable.take());
    }

    fn note_chunk(&mut self, took: Duration, estimated_rows: Option<u64>) {
        self.worked += took;
        let parts = &self.reader.of.parts;
        let rest = (self.worked * REST_FACTOR).min(LONGEST_REST);
        let progress =
            ReadingProgress::new(self.rows, estimated_rows, self.rows - self.first_rows, self.begun.elapsed());
        parts.known.change(self.reader.name(), |table| {
            table.progress = Some(progress);
            table.reading_failure = None;
            table.reads_after_ms = parts.clock.now_ms() + rest.as_millis() as i64;
        });
    }
}

struct PublishedChunks<'a> {
    meter: ProgressMeter<'a>,
    stream: ReadingStream,
    pending: &'a mut PendingReading,
}

impl ChunkConsumer for PublishedChunks<'_> {
    fn take(&mut self, mut rows: ChunkRows) -> Work<'_, ()> {
        self.meter.add(&mut rows);
        Box::pin(async move { self.stream.publish(&rows.rows).await })
    }

    fn backlog(&mut self) -> BoxFuture<'static, ()> {
        self.stream.backlog()
    }

    fn save(&mut self, progress: ChunkProgress) -> Work<'_, ()> {
        Box::pin(async move {
            self.pending.published_to = self.stream.settle().await;
            self.pending.stage = PendingStage::Publishing(progress);
            self.meter.reader.note(self.pending);
            Ok(())
        })
    }

    fn note_failure(&mut self, reason: String) {
        self.meter.reader.note_failure(reason);
    }

    fn note_chunk(&mut self, took: Duration, estimated_rows: Option<u64>) {
        self.meter.note_chunk(took, estimated_rows);
    }
}

pub struct ComparedChunks<'a> {
    meter: ProgressMeter<'a>,
    comparison: &'a TableComparison,
}

impl ChunkConsumer for ComparedChunks<'_> {
    fn take(&mut self, mut rows: ChunkRows) -> Work<'_, ()> {
        self.meter.add(&mut rows);
        Box::pin(self.comparison.add(ComparedSide::Database, rows.rows))
    }

    fn note_failure(&mut self, reason: String) {
        self.meter.reader.note_failure(reason);
    }

    fn note_chunk(&mut self, took: Duration, estimated_rows: Option<u64>) {
        self.meter.note_chunk(took, estimated_rows);
    }
}
