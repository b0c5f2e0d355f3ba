//! Rows of a table as the batch of a source brought them. Pure.
//!
//! Invariant: they are encoded once for all: their batch did it.

use std::sync::{Arc, OnceLock};

use arrow::array::{Int64Array, RecordBatch};
use bytes::Bytes;
use holdfast_model::batch::BatchHeader;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::rows::{Compression, WEIGHT, body_schema, decode_table_rows, encode_rows};
use holdfast_model::schema::Table;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EncodedRows {
    pub count: u32,
    weighted: bool,
    positioned: bool,
    #[serde(with = "codec::byte_string")]
    body: Bytes,
    /// Clones share it, so queries in the owner's process compute it once.
    #[serde(skip)]
    digest: Arc<OnceLock<u128>>,
}

impl PartialEq for EncodedRows {
    fn eq(&self, other: &Self) -> bool {
        (self.count, self.weighted, self.positioned) == (other.count, other.weighted, other.positioned)
            && self.body == other.body
    }
}

impl EncodedRows {
    /// `body`: of a batch with this header, without what stands behind the rows.
    pub fn new(header: &BatchHeader, body: Bytes) -> Self {
        let (weighted, positioned) = (header.weighted, header.positioned);
        Self { count: header.rows, weighted, positioned, body, digest: Arc::default() }
    }

    /// `rows`: the table's columns, and perhaps a weight and a position.
    pub fn encode(table: &Table, rows: &RecordBatch) -> Self {
        let body = encode_rows(&with_weight(table, rows), Compression::Lz4).into();
        Self { count: rows.num_rows() as u32, weighted: true, positioned: false, body, digest: Arc::default() }
    }

    /// The table's columns, and the weight.
    pub fn decode(&self, table: &Table) -> Result<RecordBatch, CodecError> {
        let rows = decode_table_rows(table, &body_schema(table, self.weighted, self.positioned), &self.body)?;
        Ok(with_weight(table, &rows))
    }

    /// Tells these rows from all others.
    pub fn digest(&self) -> u128 {
        let form = u64::from(self.weighted) << 1 | u64::from(self.positioned);
        *self.digest.get_or_init(|| xxh3_128_with_seed(&self.body, form))
    }

    pub fn bytes(&self) -> usize {
        self.body.len()
    }
}

fn with_weight(table: &Table, rows: &RecordBatch) -> RecordBatch {
    let schema = body_schema(table, true, false);
    let weight = match rows.column_by_name(WEIGHT) {
        Some(weights) => weights.clone(),
        None => Arc::new(Int64Array::from_value(1, rows.num_rows())),
    };
    let columns = rows.columns()[..table.columns.len()].iter().cloned().chain([weight]).collect();
    RecordBatch::try_new(schema, columns).expect("a decoded body has the table's columns")
}
