//! The changes that a partition has counted since a snapshot of the database began, from its batches in mq. Pure.
//!
//! Without them, the partition's rows are those of the snapshot's position. So neither the log nor the counting has to wait for a comparison.
//!
//! Invariant: each change in the span is given once, however often and in whatever cuts mq has it.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, Int64Array, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Decimal128Type;
use holdfast_model::applied::{NewPart, Progress};
use holdfast_model::batch::Batch;
use holdfast_model::codec::CodecError;
use holdfast_model::id::SourceId;
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{body_schema, decode_table_rows, weights};
use holdfast_model::schema::Table;

pub struct LaterChanges {
    source: SourceId,
    /// What was given, and all that is not wanted.
    done: Progress,
}

impl LaterChanges {
    /// Those in these spans, which are in order.
    pub fn within(source: SourceId, spans: &[Span]) -> Self {
        let mut done = Progress::default();
        let mut from = Position::ZERO;
        for span in spans.iter().filter(|span| !span.is_empty()) {
            done.add(Span::new(from, span.from), 0);
            from = span.to;
        }
        done.add(Span::new(from, Position::LAST), 0);
        Self { source, done }
    }

    pub fn is_complete(&self) -> bool {
        self.done.high() == Position::LAST
    }

    /// Reads the partition's next batch in mq, of any source. Gives the rows that undo its part of the changes.
    pub fn undo(&mut self, table: &Table, batch: &Batch) -> Result<Option<RecordBatch>, CodecError> {
        let header = &batch.header;
        let new = match self.done.admit(header.span) {
            _ if header.source != self.source => return Ok(None),
            NewPart::None => return Ok(None),
            NewPart::All => vec![header.span],
            NewPart::Some(spans) => spans,
        };
        self.done.add(header.span, 0);
        if header.rows == 0 {
            return Ok(None);
        }
        let rows = decode_table_rows(table, &body_schema(table, true, true), &batch.body)?;
        let positions = rows.column(table.columns.len() + 1).as_primitive::<Decimal128Type>();
        let is_new =
            BooleanArray::from_unary(positions, |at| new.iter().any(|span| span.contains(Position(at as u128))));
        let mut columns = rows.columns().to_vec();
        let negated = weights(&rows).unwrap_or_default().iter().map(|weight| -weight);
        columns[table.columns.len()] = Arc::new(Int64Array::from_iter_values(negated));
        let rows = RecordBatch::try_new(rows.schema(), columns).and_then(|rows| filter_record_batch(&rows, &is_new));
        rows.map(Some).map_err(|error| CodecError::malformed("rows", error))
    }
}
