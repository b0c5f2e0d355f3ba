//! The last commit of each source that a partition has reached, and the rows by which it can go back to earlier ones. Pure.
//!
//! Invariant: a source's log has every counted row after its `since`. Whatever else changes its tables ends the log, and the next commit
//! marker begins another. A snapshot has its latest part, if there are maintained views: they lag while owners move, and queries go back to them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Decimal128Type, Int64Type};
use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::batch::Batch;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::commit::{Commit, CommitMarker, ShownCommits, SourceCommits, TimelineId};
use holdfast_model::id::{Key, SourceId};
use holdfast_model::position::Position;
use holdfast_model::rows::{Compression, POSITION, body_schema, decode_table_rows, encode_rows};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;
use serde::{Deserialize, Serialize};

/// Longer than a query runs by default.
const KEPT_MS: i64 = 15_000;
/// Of all logs in a snapshot.
const SAVED_BYTES: usize = 256 << 10;

/// By source.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UndoLogs(BTreeMap<Arc<str>, UndoLog>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct UndoLog {
    /// Those of the timeline.
    streams: BTreeSet<SourceId>,
    reached: Commit,
    since: Position,
    /// No counted row is later.
    last_row: Position,
    /// In the order of counting.
    batches: VecDeque<LoggedBatch>,
    bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct LoggedBatch {
    table: Arc<str>,
    /// The table's `typed_fingerprint`.
    schema: u64,
    first: Position,
    last: Position,
    rows: usize,
    /// With weights and positions.
    #[serde(with = "codec::byte_string")]
    body: Bytes,
    /// When `trim` first saw it, Unix milliseconds.
    #[serde(skip)]
    seen_ms: Option<i64>,
}

impl LoggedBatch {
    fn bytes(&self) -> usize {
        self.body.len() + size_of::<Self>()
    }
}

impl UndoLog {
    fn drop_oldest(&mut self) {
        let Some(oldest) = self.batches.pop_front() else { return };
        self.since = self.since.max(oldest.last);
        self.bytes -= oldest.bytes();
    }
}

impl UndoLogs {
    /// For a snapshot.
    pub fn saved(&self, catalog: &Catalog) -> Self {
        if !catalog.tables().iter().any(|table| table.is_of_view()) {
            return Self::default();
        }
        let mut logs = self.0.clone();
        for log in logs.values_mut() {
            while log.bytes > SAVED_BYTES / self.0.len() {
                log.drop_oldest();
            }
        }
        Self(logs)
    }

    /// The inverse of `saved`. Rows of a table that has other columns by now cannot be undone.
    pub fn restored(mut self, catalog: &Catalog) -> Self {
        let fits =
            |batch: &LoggedBatch| catalog.table(&batch.table).is_some_and(|it| it.typed_fingerprint() == batch.schema);
        self.0.retain(|_, log| log.batches.iter().all(fits));
        self
    }

    /// `rows`: those of the batch that count now.
    pub fn add_rows(&mut self, table: &Table, (batch, rows): (&Batch, &RecordBatch), deleted_keys: &BTreeSet<Key>) {
        let Some(log) = self.0.values_mut().find(|log| log.streams.contains(&batch.header.source)) else { return };
        let rows = rows_file::without_keys(table, rows, deleted_keys).expect("it has the table's columns");
        let Some(positions) = rows.column_by_name(POSITION).filter(|_| batch.header.weighted) else {
            return self.end(&batch.header.source);
        };
        let positions = positions.as_primitive::<Decimal128Type>().values().iter().map(|it| Position(*it as u128));
        let Some((first, last)) = positions.clone().min().zip(positions.max()) else { return };
        let body = match rows.num_rows() == batch.header.rows as usize {
            // Shared, it would keep its whole chunk in memory.
            true => Bytes::copy_from_slice(&batch.body),
            false => encode_rows(&rows, Compression::Lz4).into(),
        };
        let logged = LoggedBatch {
            table: table.name.clone(),
            schema: table.typed_fingerprint(),
            first,
            last,
            rows: rows.num_rows(),
            body,
            seen_ms: None,
        };
        (log.last_row, log.bytes) = (log.last_row.max(last), log.bytes + logged.bytes());
        log.batches.push_back(logged);
    }

    /// This stream has brought a change that cannot be undone.
    pub fn end(&mut self, stream: &SourceId) {
        self.0.retain(|_, log| !log.streams.contains(stream));
    }

    /// For each batch with a new span, once `applied` has it.
    pub fn counted(&mut self, catalog: &Catalog, batch: &Batch, applied: &Applied) {
        let header = &batch.header;
        let is_relevant = header.rows > 0 || header.source.captured().is_some();
        let Some(source) = catalog.source_of(&header.table, &header.source).filter(|_| is_relevant) else { return };
        // Readings, corrections, retractions and pushed rows have no position in the timeline.
        if self.0.get(source).is_some_and(|log| !log.streams.contains(&header.source)) {
            self.0.remove(source);
        }
        if let Some((marker, before_ms)) = CommitMarker::of(batch).zip(header.time.watermark_ms()) {
            let streams = newest_streams(catalog, source, applied);
            if CommitMarker::new(streams.iter().copied()) == marker {
                let streams = streams.iter().map(|(stream, _)| *stream);
                let (timeline, position) = (TimelineId::new(streams.clone()), header.span.to);
                self.reach(source, Commit { timeline, position, as_of_ms: before_ms - 1 }, streams);
            }
        }
    }

    fn reach<'a>(&mut self, source: &str, reached: Commit, streams: impl Iterator<Item = &'a SourceId>) {
        match self.0.get_mut(source).filter(|log| log.reached.timeline == reached.timeline) {
            Some(log) => log.reached = reached,
            None => {
                let (streams, since) = (streams.cloned().collect(), reached.position);
                let log = UndoLog { streams, reached, since, last_row: since, batches: VecDeque::new(), bytes: 0 };
                self.0.insert(source.into(), log);
            }
        }
    }

    /// Drops the oldest rows. Those of an open transaction go only for lack of room.
    pub fn trim(&mut self, now_ms: i64, most_bytes: usize) {
        let share = most_bytes / self.0.len().max(1);
        for log in self.0.values_mut() {
            let new = log.batches.iter_mut().rev().take_while(|batch| batch.seen_ms.is_none());
            new.for_each(|batch| batch.seen_ms = Some(now_ms));
            while let Some(oldest) = log.batches.front()
                && (log.bytes > share || oldest.seen_ms < Some(now_ms - KEPT_MS) && oldest.last <= log.reached.position)
            {
                log.drop_oldest();
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.0.values().map(|log| log.bytes).sum()
    }

    /// Are rows counted whose commit is not?
    pub fn has_open_transaction(&self) -> bool {
        self.0.values().any(|log| log.last_row > log.reached.position)
    }

    /// For a record.
    pub fn shown(&self) -> impl Iterator<Item = SourceCommits> {
        self.0.iter().map(|(source, UndoLog { reached, last_row, .. })| {
            let whole_from = Some(*last_row).filter(|last| *last <= reached.position);
            SourceCommits { source: source.clone(), shown: ShownCommits { reached: *reached, whole_from } }
        })
    }

    /// `None`: the commit is not reached, or the way back to it is not known.
    pub fn after<'a>(&'a self, commit: Commit, source: &str, table: &'a Table) -> Option<LaterRows<'a>> {
        let log = self.0.get(source).filter(|log| log.reached.timeline == commit.timeline)?;
        let batches = log.batches.iter().filter(|batch| batch.table == table.name);
        let batches = batches.skip_while(|batch| batch.last <= commit.position).collect();
        let later = LaterRows { table, after: commit.position, batches };
        (log.since..=log.reached.position).contains(&commit.position).then_some(later)
    }
}

/// With the highest position of each. None if all of the source's tables have other sources, too: no answer could use its commits.
fn newest_streams<'a>(catalog: &Catalog, source: &str, applied: &'a Applied) -> Vec<(&'a SourceId, Position)> {
    if !catalog.tables().iter().any(|table| catalog.only_source(&table.name) == Some(source)) {
        return Vec::new();
    }
    let streams = catalog.tables().iter().flat_map(|table| catalog.streams(&table.name));
    let own = streams.filter(|stream| stream.split('/').next() == Some(source));
    own.filter_map(|stream| applied.newest(stream)).map(|(stream, progress)| (stream, progress.top())).collect()
}

/// The counted rows of a table after a commit.
pub struct LaterRows<'a> {
    table: &'a Table,
    after: Position,
    /// The first one that has any, and all that were counted since.
    batches: Vec<&'a LoggedBatch>,
}

impl LaterRows<'_> {
    pub fn batch_count(&self) -> usize {
        self.batches.len()
    }

    /// With the opposite weights.
    pub fn negated(&self) -> impl Iterator<Item = RecordBatch> {
        let (schema, weight) = (body_schema(self.table, true, true), self.table.columns.len());
        self.batches.iter().filter(|batch| batch.last > self.after).map(move |batch| {
            let rows = decode_table_rows(self.table, &schema, &batch.body).expect("it was decoded before");
            let mut columns = rows.columns().to_vec();
            let positions = columns[weight + 1].as_primitive::<Decimal128Type>();
            let is_later = BooleanArray::from_unary(positions, |at| Position(at as u128) > self.after);
            columns[weight] = Arc::new(columns[weight].as_primitive::<Int64Type>().unary::<_, Int64Type>(|it| -it));
            let rows = RecordBatch::try_new(rows.schema(), columns).expect("the same columns");
            filter_record_batch(&rows, &is_later).expect("the mask has one bit for each row")
        })
    }

    /// `waiting`: the table's rows that are in no file, in the order of counting. The later ones are cut off if they are the last of
    /// these, since a removal makes a scan read all columns.
    pub fn undo_in(&self, waiting: &mut Vec<EncodedRows>) {
        let mut surplus: usize = self.batches.iter().map(|batch| batch.rows).sum();
        let are_last = self.batches.iter().all(|batch| batch.first > self.after);
        if !are_last || waiting.iter().map(|rows| rows.count as usize).sum::<usize>() < surplus {
            return waiting.extend(self.negated().map(|rows| EncodedRows::encode(self.table, &rows)));
        }
        while let Some(last) = waiting.pop_if(|last| last.count as usize <= surplus) {
            surplus -= last.count as usize;
        }
        if let Some(last) = waiting.last_mut().filter(|_| surplus > 0) {
            let rows = last.decode(self.table).expect("it was decoded before");
            *last = EncodedRows::encode(self.table, &rows.slice(0, rows.num_rows() - surplus));
        }
    }
}

#[cfg(test)]
#[path = "undo_log_tests.rs"]
mod tests;
