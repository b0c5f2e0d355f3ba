//! The batches that keep a maintained view current, and what a record says of such a view. Pure.
//!
//! A batch's span begins at zero, so it covers all earlier ones: gates drop those that come late or twice, and none leaves a gap. Behind its
//! rows stands its `ViewBatchStep`, and then that one's length (u32 le).
//!
//! Invariant: its rows are a difference from one state of the view's table, and count only if the table is in that state (design V5).

use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::batch::{self, Batch, BatchHeader, BatchTime};
use super::codec::{self, CodecError};
use super::commit::Commit;
use super::doubt::Doubt;
use super::id::{SourceId, Tip};
use super::position::{Position, Span};
use super::rows::{Compression, encode_rows};
use super::schema::Table;

const WHAT: &str = "a view's batch";

/// How good a partition's rows of a view are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewQuality {
    /// The `row_choice` of the definition that has made them.
    pub digest: u64,
    /// The oldest of its inputs, Unix milliseconds.
    pub as_of_ms: i64,
    /// All inputs were read at this one.
    pub commit: Option<Commit>,
    pub doubts: Vec<Doubt>,
}

/// For a record, whose own `as_of` and commits are those of the other tables. So a slow view holds nothing else back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewProgress {
    pub table: Arc<str>,
    pub as_of_ms: i64,
    pub commit: Option<Commit>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewBatchStep {
    /// The last batch that the table had counted when it was read.
    pub start: Tip,
    /// The task's epoch, and how many batches it has made for this partition.
    pub end: Tip,
    /// Once its rows are counted.
    pub quality: ViewQuality,
}

impl ViewBatchStep {
    /// Where a batch with this end stands in its stream.
    pub fn position(end: Tip) -> Position {
        Position(u128::from(end.epoch) << 64 | u128::from(end.number))
    }

    /// `rows`: the table's columns, and the weight.
    pub fn to_batch(&self, table: &Table, rows: &RecordBatch) -> Batch {
        let mut body = if rows.num_rows() == 0 { Vec::new() } else { encode_rows(rows, Compression::Lz4) };
        let step = codec::to_bytes(self);
        body.extend_from_slice(&step);
        body.extend((step.len() as u32).to_le_bytes());
        let header = BatchHeader {
            source: SourceId::view(&table.name),
            span: Span::new(Position::ZERO, Self::position(self.end)),
            table: table.name.clone(),
            schema: table.fingerprint,
            rows: rows.num_rows() as u32,
            weighted: true,
            positioned: false,
            time: BatchTime::Unknown,
            hours: batch::hours(rows.column(table.time)),
        };
        Batch { header, body: body.into() }
    }

    /// Also gives the encoded rows.
    pub fn of_batch(Batch { body, .. }: &Batch) -> Result<(Self, Bytes), CodecError> {
        let truncated = || CodecError::Truncated { what: WHAT, len: body.len() };
        let (rest, length) = body.split_last_chunk().ok_or_else(truncated)?;
        let rows_end = rest.len().checked_sub(u32::from_le_bytes(*length) as usize).ok_or_else(truncated)?;
        Ok((codec::from_bytes(WHAT, &rest[rows_end..])?, body.slice(..rows_end)))
    }
}
