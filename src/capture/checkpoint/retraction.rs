//! Retracts the rows of an incarnation after a position, by publishing them again with the opposite weight. Pure.
//!
//! A snapshot cannot be read again as it was, nor can a log under the positions of another server's. So mq itself says
//! what was counted. First an empty batch over all later positions, the seal, is published: rows of the incarnation
//! that arrive after it count as duplicates. Then the rows before the seal are read back from mq, in the order in which
//! gates read them, and published with negated weights. These have a source id of their own, which shows a gap until
//! the replacing rows are in mq. After a crash, a second retraction makes the same rows at the same positions, which
//! count once.
//!
//! Invariant: a row that counted is retracted once. A row that did not count is not retracted.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, Int64Array, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Decimal128Type, Int64Type};
use bytes::Bytes;
use holdfast_model::applied::{NewPart, Progress};
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::codec::CodecError;
use holdfast_model::id::SourceId;
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{Compression, body_schema, decode_rows, encode_rows};
use holdfast_model::schema::Table;

/// Published last in a snapshot. Until then, the missing span shows as a gap.
pub const CLOSING_SPAN: Span = Span { from: Position::ZERO, to: Position(1) };
/// Published first: a gap is visible only if something follows it.
pub const OPENING_SPAN: Span = Span { from: Position(1), to: Position(2) };
/// Every later position that an incarnation can have.
pub fn beyond(from: Position) -> Span {
    Span::new(from, Position::LAST)
}

/// Retracts the rows of one table in one partition.
pub struct Retraction {
    table: Arc<Table>,
    /// The id whose rows are retracted, and the id of the negated rows.
    source: SourceId,
    retraction_source: SourceId,
    seal: Span,
    counted: Progress,
    is_sealed: bool,
}

impl Retraction {
    /// Rows up to `from` stay counted.
    pub fn new(table: Arc<Table>, source: SourceId, retraction_source: SourceId, from: Position) -> Self {
        let mut counted = Progress::default();
        counted.add(Span::new(Position::ZERO, from), 0);
        Self { table, source, retraction_source, seal: beyond(from), counted, is_sealed: false }
    }

    /// Was the seal read? Nothing after it counts.
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// An empty batch of the retraction's id, or of the retracted one.
    pub fn empty(&self, span: Span, is_retraction: bool, at_ms: i64) -> Batch {
        let source = if is_retraction { &self.retraction_source } else { &self.source };
        Batch { header: self.header(source, span, BatchTime::watermark(at_ms)), body: Bytes::new() }
    }

    fn header(&self, source: &SourceId, span: Span, time: BatchTime) -> BatchHeader {
        BatchHeader {
            source: source.clone(),
            span,
            table: self.table.name.clone(),
            schema: self.table.fingerprint,
            rows: 0,
            weighted: true,
            positioned: true,
            time,
            hours: None,
        }
    }

    /// Reads the partition's next batch in mq, of any source. Returns the batches to publish for it.
    pub fn read(&mut self, batch: &Batch) -> Result<Vec<Batch>, CodecError> {
        let header = &batch.header;
        if header.source != self.source || self.is_sealed {
            return Ok(Vec::new());
        }
        if header.span == self.seal {
            self.is_sealed = true;
            return Ok(Vec::new());
        }
        let new = match self.counted.admit(header.span) {
            NewPart::None => return Ok(Vec::new()),
            NewPart::All => vec![header.span],
            NewPart::Some(spans) => spans,
        };
        self.counted.add(header.span, 0);
        if header.rows == 0 {
            return Ok(Vec::new());
        }
        if header.schema != self.table.fingerprint {
            let reason = "the table's columns have changed since the rows were published";
            return Err(CodecError::malformed("batch", reason));
        }
        let schema = body_schema(&self.table, header.weighted, header.positioned);
        let rows = decode_rows(&schema, &batch.body)?;
        Ok(new.into_iter().filter_map(|span| self.negated(batch, &rows, span)).collect())
    }

    fn negated(&self, batch: &Batch, rows: &RecordBatch, span: Span) -> Option<Batch> {
        let last = rows.num_columns() - 1;
        let positions = rows.column(last).as_primitive::<Decimal128Type>();
        let inside: BooleanArray = positions
            .iter()
            .map(|position| position.map(|position| span.contains(Position(position as u128))))
            .collect();
        let rows = filter_record_batch(rows, &inside).expect("one mark per row");
        if rows.num_rows() == 0 {
            return None;
        }
        let mut columns = rows.columns().to_vec();
        let weights = columns[last - 1].as_primitive::<Int64Type>();
        columns[last - 1] = Arc::new(Int64Array::from_iter_values(weights.values().iter().map(|weight| -weight)));
        let rows = RecordBatch::try_new(rows.schema(), columns).expect("the same columns");
        let header = BatchHeader {
            rows: rows.num_rows() as u32,
            hours: batch.header.hours,
            ..self.header(&self.retraction_source, span, batch.header.time)
        };
        Some(Batch { header, body: encode_rows(&rows, Compression::Lz4).into() })
    }
}

#[cfg(test)]
#[path = "retraction_tests.rs"]
mod tests;
