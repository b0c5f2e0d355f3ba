//! Counted rows of one table that are in no file yet. Pure.
//!
//! Invariant: small batches are joined, because each needs far more memory than its rows.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::codec::CodecError;
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;

/// A batch with fewer rows is small.
const SMALL: u32 = 1_024;
/// So many small batches are joined.
const JOINED: usize = 64;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct WaitingRows {
    batches: Vec<EncodedRows>,
    bytes: usize,
    /// Small ones at the end.
    small: usize,
}

impl WaitingRows {
    pub fn push(&mut self, table: &Table, rows: EncodedRows) {
        self.bytes += rows.bytes();
        self.small = if rows.count < SMALL { self.small + 1 } else { 0 };
        self.batches.push(rows);
        if self.small >= JOINED {
            self.join(table);
        }
    }

    fn join(&mut self, table: &Table) {
        let small = &self.batches[self.batches.len() - self.small..];
        let decoded: Result<Vec<RecordBatch>, CodecError> = small.iter().map(|rows| rows.decode(table)).collect();
        let schema = body_schema(table, true, false);
        // Batches that were counted can be decoded. If their texts are too long for one column, they stay as they are.
        let joined = decoded.ok().and_then(|decoded| concat_batches(&schema, &decoded).ok());
        self.small = 0;
        if let Some(joined) = joined {
            self.bytes -= small.iter().map(EncodedRows::bytes).sum::<usize>();
            self.batches.truncate(self.batches.len() - JOINED);
            self.push(table, EncodedRows::encode(table, &joined));
        }
    }

    pub fn batches(&self) -> &[EncodedRows] {
        &self.batches
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds rows that were counted before all others here.
    pub fn put_back(&mut self, mut earlier: Self) {
        earlier.batches.append(&mut self.batches);
        (earlier.bytes, earlier.small) = (earlier.bytes + self.bytes, self.small);
        *self = earlier;
    }
}
