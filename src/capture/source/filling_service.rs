//! Fills the index of a table's kept rows in chunks, while its log is followed. The log's follower then takes the index over.
//!
//! Until then the log gives no rows of the table. So the table's reading follows, as it would with old rows in the log.
//!
//! Invariant: each row in the index is as the log has left it. A chunk adds the missing ones, after the changes that it has seen and
//! before the others. Nothing of this is saved: another owner begins a new reading.

use std::pin::pin;
use std::time::Duration;

use holdfast_model::position::Position;
use holdfast_runtime::clock::timer_instant;
use holdfast_tiers::archive::file_service::{Compute, OffThread};
use holdfast_tiers::join_index::entry::EntryList;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::beside_log_service::LogTap;
use super::chunked_snapshot_service::{ChunkedTable, IDLE_POLL, LogStall, MOST_FAILURES, started};
use super::kept_rows_service::new_index;
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::chunks::key_bound::KeyBound;
use crate::chunks::pace::{ChunkPace, MeasuredChunk};
use crate::chunks::seen_changes::SeenCommits;
use crate::interface::{ChunkRange, ChunkStart, SnapshotSink, SourceChunks, Work};
use crate::kept::filler::UnreadRowMoved;
use crate::kept::index_service::KeptIndex;
use crate::kept::layout::{KeptLayout, RowKey, owner_of};
use crate::position::without_time;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::TableName;

/// Gets the rows so far, the time that the database has just worked, and the table's estimated rows.
pub type FillingProgress<'a> = &'a mut (dyn FnMut(u64, Duration, Option<u64>) + Send);

pub struct IndexFilling<'a> {
    table: ChunkedTable<'a>,
    layout: KeptLayout,
    tap: LogTap,
    /// `None`: a change or a chunk is in it only in part.
    index: Option<KeptIndex>,
    applied_to: Position,
    next: Option<KeyBound>,
    rows: u64,
    pace: ChunkPace,
}

/// It stays in memory, so that its transaction ends at once.
struct KeptChunk<'a> {
    layout: &'a KeptLayout,
    /// It only tells a row's owner.
    buffer: RowBuffer,
    range: &'a ChunkRange,
    most_bytes: usize,
    entries: EntryList,
    /// That of the row at the limit.
    last_key: Option<KeyBound>,
    /// When its last rows have come.
    flushed: Instant,
}

impl SnapshotSink for KeptChunk<'_> {
    fn push(&mut self, _: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        self.layout.push(used, cells, owner_of(&self.buffer, used, cells), &mut self.entries);
        if self.range.limit == Some(self.entries.len() as u64) {
            self.last_key = KeyBound::of_row(&self.range.order, used, cells);
        }
        self.entries.len().is_multiple_of(4_096) || self.entries.bytes() > self.most_bytes
    }

    fn flush(&mut self) -> Work<'_, ()> {
        self.flushed = timer_instant();
        let is_too_large = self.entries.bytes() > self.most_bytes;
        Box::pin(async move {
            // The log's follower may share this thread.
            tokio::task::yield_now().await;
            if is_too_large { Err(WorkError::Failed("its rows are wider than those before".into())) } else { Ok(()) }
        })
    }
}

fn failure(error: anyhow::Error) -> WorkError {
    WorkError::Failed(format!("its rows cannot be kept: {error:#}"))
}

impl<'a> IndexFilling<'a> {
    /// `since`: the log has the table's changes from here on.
    pub async fn new(table: ChunkedTable<'a>, key: RowKey, since: Position) -> Result<Self, WorkError> {
        let (parts, tap) = (table.parts, table.tap(since));
        Ok(Self {
            layout: KeptLayout::new(&table.captured.table, key.clone()),
            index: Some(new_index(parts, table.captured, key, Vec::new()).map_err(failure)?),
            applied_to: started(&tap).await?,
            next: None,
            rows: 0,
            pace: ChunkPace::new(&parts.settings, u64::MAX),
            table,
            tap,
        })
    }

    pub async fn read(&mut self, progress: FillingProgress<'_>) -> Result<(), SnapshotFailure> {
        self.follow_until(without_time(self.applied_to)).await?;
        let mut failures = 0;
        loop {
            match self.read_on_one_connection(&mut failures, progress).await {
                Err(SnapshotFailure::Work(WorkError::Failed(reason)))
                    if self.index.is_some() && failures < MOST_FAILURES =>
                {
                    info!(table = &*self.table.captured.table.name, reason, "a chunk is read again");
                    failures += 1;
                    self.pace.on_failure();
                    self.idle(sleep(self.table.parts.settings.retry().delay(failures).duration())).await?;
                }
                result => return result,
            }
        }
    }

    /// Gives the position after which the log gives the table's rows.
    pub async fn hand_over(mut self) -> Result<Position, WorkError> {
        self.apply(None).await?;
        let index = self.index.expect("the changes were applied");
        let taken = self.table.parts.beside.offer(&self.table.captured.table.name, index, self.tap).await;
        taken.map_err(|_| WorkError::Failed("the log's follower has not taken over its kept rows".into()))
    }

    async fn read_on_one_connection(
        &mut self,
        failures: &mut u32,
        progress: FillingProgress<'_>,
    ) -> Result<(), SnapshotFailure> {
        let mut chunks = self.table.connect().await?;
        if self.next.is_none() {
            self.idle(chunks.await_writers()).await??;
        }
        while self.read_chunk(&mut *chunks, progress).await? {
            *failures = 0;
        }
        Ok(())
    }

    /// Are rows left?
    async fn read_chunk(
        &mut self,
        chunks: &mut dyn SourceChunks,
        progress: FillingProgress<'_>,
    ) -> Result<bool, SnapshotFailure> {
        let ChunkedTable { parts, captured, .. } = self.table;
        let turn = self.idle(parts.beside.chunk_turn.acquire()).await?;
        let asked = timer_instant();
        let ChunkStart { seen, order, estimated_rows } = chunks.begin().await?;
        if !seen.include(self.applied_to) {
            return Err(WorkError::Failed("the database does not show the last commits of its log yet".into()).into());
        }
        if self.next.as_ref().is_some_and(|next| next.columns != order) {
            return Err(SnapshotFailure::LostProgress("its primary key has other columns or collations now".into()));
        }
        let Some(limit) = self.pace.rows().filter(|_| !order.is_empty()) else {
            // During one long chunk, all changes would have to wait in memory.
            self.give_up();
            return Err(SnapshotFailure::LostProgress("its primary key does not divide it into chunks".into()));
        };
        let (range, begun) = (ChunkRange { from: self.next.clone(), limit: Some(limit), order }, timer_instant());
        let mut chunk = KeptChunk {
            layout: &self.layout,
            buffer: parts.buffer(captured),
            range: &range,
            most_bytes: self.pace.byte_limit(),
            entries: EntryList::default(),
            last_key: None,
            flushed: begun,
        };
        let end = chunks.read(&range, &mut chunk).await?.position();
        let KeptChunk { entries, last_key, flushed, .. } = chunk;
        let measured =
            MeasuredChunk { rows: limit, bytes: entries.bytes(), took: flushed - begun, setup: begun - asked };
        drop(turn);
        let until = last_key.or_else(|| chunks.chosen_end());
        if (entries.len() as u64 == limit || until.is_some()) && (until.is_none() || until == self.next) {
            self.pace.on_undivided();
            return Ok(true);
        }
        if !self.table.await_log(&self.tap, end).await? {
            drop(entries);
            return Ok(self.follow_until(end).await.map(|()| true)?);
        }
        self.table.confirm(chunks).await?;
        self.rows += entries.len() as u64;
        self.apply(Some((&seen, entries))).await?;
        progress(self.rows, measured.took, estimated_rows);
        self.next = until;
        if self.next.is_some() {
            let rest = self.pace.on_read(measured);
            self.idle(sleep(rest)).await?;
        }
        Ok(self.next.is_some())
    }

    /// Applies the changes that the log has brought, and a chunk among them.
    async fn apply(&mut self, chunk: Option<(&SeenCommits, EntryList)>) -> Result<(), WorkError> {
        let mut index = self.index.take().ok_or_else(|| WorkError::Failed("its index was interrupted".into()))?;
        let ((cuts, to), mut before, mut after) = (self.tap.take()?, Vec::new(), Vec::new());
        for cut in cuts {
            for change in cut.keyed {
                let is_seen = chunk.as_ref().map_or(Some(true), |(seen, _)| seen.have(change.position, &cut.ids));
                let is_seen = is_seen.ok_or_else(|| WorkError::Failed("a change has no transaction".into()))?;
                if is_seen { before.push(change) } else { after.push(change) }
            }
        }
        let (rows, erased) = (chunk.map(|(_, rows)| rows).unwrap_or_default(), self.table.parts.erased_owners());
        let fill = move || {
            index.erase(&erased)?;
            index.fill(&before, &rows, &after).map(|()| index)
        };
        let filled = OffThread.run(fill).await;
        if filled.as_ref().is_err_and(|error| error.is::<UnreadRowMoved>()) {
            // The application would do the same to the next attempt.
            self.give_up();
        }
        (self.index, self.applied_to) = (Some(filled.map_err(failure)?), to);
        Ok(())
    }

    fn give_up(&self) {
        self.table.parts.known.change(&self.table.captured.table.name, |table| table.cannot_be_filled = true);
    }

    /// Goes on applying changes until then.
    async fn idle<T>(&mut self, until: impl Future<Output = T>) -> Result<T, WorkError> {
        let mut until = pin!(until);
        loop {
            self.apply(None).await?;
            if let Ok(result) = timeout(IDLE_POLL, &mut until).await {
                return Ok(result);
            }
        }
    }

    async fn follow_until(&mut self, position: Position) -> Result<(), WorkError> {
        let mut stall = LogStall::new();
        while self.tap.followed_to() < position {
            self.apply(None).await?;
            stall.wait(&self.tap).await?;
        }
        Ok(())
    }
}
