//! Cuts a source's rows into batches whose spans cover each partition of each table without holes. Pure.
//!
//! Invariant: a batch's span begins where the previous one of its partition ended. Partitions without changes regularly
//! get an empty batch, a heartbeat, that advances their position.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::commit::CommitMarker;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{Compression, encode_rows};
use holdfast_model::schema::Table;

use super::row_buffer::PartitionBuffer;

/// A batch on its way to mq.
#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingBatch {
    /// Index among the source's tables.
    pub table: usize,
    pub partition: PartitionId,
    pub batch: Batch,
    /// Number of changes that the rows come from. An update is one change with two rows, if both are in this partition.
    pub changes: u32,
}

/// How far each partition of a table was published.
#[derive(Debug)]
struct SentTable {
    source: SourceId,
    table: Arc<Table>,
    /// By partition.
    sent_to: Vec<Position>,
}

/// Knows how far each table and partition of one source was published.
#[derive(Debug)]
pub struct BatchCutter {
    tables: Vec<SentTable>,
    heartbeat_ms: i64,
    last_heartbeat_ms: i64,
    /// Each partition's last batch has a commit marker.
    is_marked: bool,
}

impl BatchCutter {
    /// Everything up to the position of each table was published before.
    pub fn new(tables: Vec<(SourceId, Arc<Table>, Position)>, partitions: u16, heartbeat_ms: i64) -> Self {
        let sent = |(source, table, from)| SentTable { source, table, sent_to: vec![from; usize::from(partitions)] };
        let tables = tables.into_iter().map(sent).collect();
        Self { tables, heartbeat_ms, last_heartbeat_ms: i64::MIN, is_marked: false }
    }

    /// The id of the table with this index.
    pub fn source(&self, table: usize) -> &SourceId {
        &self.tables[table].source
    }

    pub fn sent_to(&self, table: usize, partition: PartitionId) -> Position {
        self.tables[table].sent_to[usize::from(partition.0)]
    }

    /// Is a heartbeat due for partitions without changes?
    pub fn is_heartbeat_due(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.last_heartbeat_ms) >= self.heartbeat_ms
    }

    /// Makes the batches for all rows up to `to`, by table. Everything that the database had committed by `at_ms` must
    /// be in them or in earlier ones. With `all`, every partition gets a batch.
    pub fn cut(
        &mut self,
        now_ms: i64,
        to: Position,
        at_ms: i64,
        parts: Vec<Vec<PartitionBuffer>>,
        all: bool,
    ) -> Vec<OutgoingBatch> {
        let is_heartbeat_due = all || self.is_heartbeat_due(now_ms);
        if is_heartbeat_due {
            self.last_heartbeat_ms = now_ms;
        }
        let mut outgoing = Vec::new();
        for (index, (sent, parts)) in self.tables.iter_mut().zip(parts).enumerate() {
            for (at, part) in parts.iter().enumerate() {
                // Joined or kept rows may fill several batches. Within a compressed transaction, joined ones lie beyond `to`.
                let last = part.positions().last().map_or(to, |last| Position(*last as u128));
                let has_more = parts.get(at + 1).is_some_and(|next| next.partition == part.partition);
                let span = sent
                    .advance(part.partition, if has_more { last } else { last.max(to) })
                    .expect("rows lie beyond what was sent before");
                outgoing.push(OutgoingBatch {
                    table: index,
                    partition: part.partition,
                    // Only the last part completes what was committed by then.
                    batch: sent.batch(span, if has_more { 0 } else { at_ms }, Some(part)),
                    changes: part.changes,
                });
            }
            if !is_heartbeat_due {
                continue;
            }
            for partition in (0..sent.sent_to.len() as u16).map(PartitionId) {
                if let Some(span) = sent.advance(partition, to) {
                    outgoing.push(OutgoingBatch {
                        table: index,
                        partition,
                        batch: sent.batch(span, at_ms, None),
                        changes: 0,
                    });
                }
            }
        }
        outgoing
    }

    /// As `cut`, for all tables of a source. If `to` is a commit, a marker ends the batches of each partition.
    pub fn cut_log(
        &mut self,
        now_ms: i64,
        (to, is_commit): (Position, bool),
        at_ms: i64,
        parts: Vec<Vec<PartitionBuffer>>,
        all: bool,
    ) -> Vec<OutgoingBatch> {
        // A table that was read again is ahead of the log for a while.
        let furthest = self.tables.iter().flat_map(|table| &table.sent_to).max();
        let is_commit = is_commit && furthest.is_some_and(|furthest| *furthest < to);
        let mut batches = self.cut(now_ms, to, at_ms, parts, all || is_commit && !self.is_marked);
        self.is_marked = is_commit || self.is_marked && batches.is_empty();
        if !is_commit {
            return batches;
        }
        // Side by side, a partition's batches mostly reach its owner in one chunk.
        batches.sort_by_key(|batch| batch.partition);
        for last in batches.chunk_by_mut(|one, next| one.partition == next.partition).filter_map(<[_]>::last_mut) {
            let streams = self.tables.iter().map(|sent| (&sent.source, sent.sent_to[usize::from(last.partition.0)]));
            CommitMarker::new(streams).put_behind(&mut last.batch);
        }
        batches
    }

    /// An empty batch with this span for every table and partition. It does not change where the next span begins.
    pub fn empty_batches(&self, span: Span, at_ms: i64) -> Vec<OutgoingBatch> {
        let of_table = |(index, sent): (usize, &SentTable)| {
            let batch = sent.batch(span, at_ms, None);
            let outgoing = move |partition| OutgoingBatch {
                table: index,
                partition: PartitionId(partition),
                batch: batch.clone(),
                changes: 0,
            };
            (0..sent.sent_to.len() as u16).map(outgoing).collect::<Vec<_>>()
        };
        self.tables.iter().enumerate().flat_map(of_table).collect()
    }
}

impl SentTable {
    fn advance(&mut self, partition: PartitionId, to: Position) -> Option<Span> {
        let sent = &mut self.sent_to[usize::from(partition.0)];
        let span = (*sent < to).then(|| Span::new(*sent, to));
        *sent = to.max(*sent);
        span
    }

    fn batch(&self, span: Span, at_ms: i64, part: Option<&PartitionBuffer>) -> Batch {
        let header = BatchHeader {
            source: self.source.clone(),
            span,
            table: self.table.name.clone(),
            schema: self.table.fingerprint,
            rows: part.map_or(0, |part| part.rows.num_rows() as u32),
            weighted: true,
            positioned: true,
            time: BatchTime::watermark(at_ms),
            hours: part.and_then(|part| part.hours),
        };
        let body = part.map_or_else(Bytes::new, |part| encode_rows(&part.rows, Compression::Lz4).into());
        Batch { header, body }
    }
}

#[cfg(test)]
#[path = "batch_cutter_tests.rs"]
mod tests;
