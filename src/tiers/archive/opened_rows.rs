//! Archived rows in any of their stored forms, ready to be decoded in parts. Pure.
//!
//! Invariant: no row is taken from a file that fails its checksum.

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch, prep_null_mask_filter};
use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;

use super::encoded_rows::EncodedRows;
use super::{FileKind, checksum_in};
use crate::cold::Columns;
use crate::cold::parquet_file::ParquetFile;

/// The table's columns, and the weight.
pub enum OpenedRows {
    Parquet(ParquetFile),
    Decoded(RecordBatch),
}

impl OpenedRows {
    pub fn of_file(table: &Table, name: &str, bytes: Bytes) -> Result<Self, CodecError> {
        if checksum_in(name).is_some_and(|checksum| checksum != crc32fast::hash(&bytes)) {
            return Err(CodecError::Checksum { what: "rows" });
        }
        match FileKind::of(name) {
            FileKind::Batches => Self::of_batches(table, &codec::decode::<Vec<EncodedRows>>("rows", &bytes)?),
            FileKind::Unsorted | FileKind::Merged => ParquetFile::open_rows(bytes, table).map(Self::Parquet),
        }
    }

    pub fn of_batches(table: &Table, batches: &[EncodedRows]) -> Result<Self, CodecError> {
        let decoded = batches.iter().map(|rows| rows.decode(table)).collect::<Result<Vec<_>, _>>()?;
        concat_batches(&body_schema(table, true, false), &decoded).map(Self::Decoded).map_err(failed)
    }

    pub fn all(&self) -> Result<RecordBatch, CodecError> {
        match self {
            Self::Parquet(file) => file.all(),
            Self::Decoded(rows) => Ok(rows.clone()),
        }
    }

    pub fn column(&self, column: usize) -> Result<ArrayRef, CodecError> {
        match self {
            Self::Parquet(file) => Ok(file.columns(Columns::of([column]))?.column(column).clone()),
            Self::Decoded(rows) => Ok(rows.column(column).clone()),
        }
    }

    /// All columns of the rows that are asked for.
    pub fn filter(&self, asked: &BooleanArray) -> Result<RecordBatch, CodecError> {
        match self {
            Self::Parquet(file) => {
                let asked = if asked.null_count() > 0 { prep_null_mask_filter(asked) } else { asked.clone() };
                file.ranges(asked.values().set_slices().map(|(from, to)| from..to).collect())
            }
            Self::Decoded(rows) => filter_record_batch(rows, asked).map_err(failed),
        }
    }
}

pub(super) fn failed(error: impl ToString) -> CodecError {
    CodecError::malformed("rows", error)
}
