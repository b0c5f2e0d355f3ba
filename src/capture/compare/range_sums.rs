//! Counts and hashes of the ranges of one partition's rows. Pure.
//!
//! A range is the rows whose keys have one hash, so ranges are of like size whatever the keys are.
//!
//! Invariant: sums do not depend on the order of rows, and a row that was taken back leaves no trace. All versions of a key are in one range.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::unreadable::as_unreadable;
use xxhash_rust::xxh3::xxh3_64;

use super::compared_rows::ComparedSide;

pub const RANGES: usize = 1_024;

/// The database's rows less the counted ones.
#[derive(Debug, Clone, Copy, Default)]
struct RangeSum {
    count: i64,
    hash: u64,
    /// Of both sides, whatever their weights: what a closer look has to hold in memory.
    rows: usize,
}

#[derive(Debug, Clone)]
pub struct RangeSums(Vec<RangeSum>);

impl Default for RangeSums {
    fn default() -> Self {
        Self(vec![RangeSum::default(); RANGES])
    }
}

/// For each row bytes that compare as the values of these columns do.
pub fn row_bytes(rows: &RecordBatch, columns: impl Iterator<Item = usize>) -> Result<Rows, ArrowError> {
    let columns: Vec<ArrayRef> = columns.map(|column| rows.column(column).clone()).collect();
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    RowConverter::new(fields)?.convert_columns(&columns)
}

/// The columns by which a row is known again after a change; the partition key first. Without a key, its time is the best guess.
pub fn identity(table: &Table) -> impl Iterator<Item = usize> {
    let key = table.key.iter().copied().filter(|column| *column != table.partition_by);
    std::iter::once(table.partition_by).chain(key).chain(table.key.is_empty().then_some(table.time))
}

pub fn ranges_of(table: &Table, rows: &RecordBatch) -> Result<Vec<usize>, ArrowError> {
    Ok(row_bytes(rows, identity(table))?.iter().map(|key| xxh3_64(key.as_ref()) as usize % RANGES).collect())
}

impl RangeSums {
    /// `rows`: the table's columns, and the weight.
    pub fn add(&mut self, table: &Table, side: ComparedSide, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (values, weights) = (row_bytes(rows, 0..table.columns.len())?, weights(rows).unwrap_or_default());
        for ((range, values), weight) in ranges_of(table, rows)?.into_iter().zip(values.iter()).zip(weights) {
            // An unreadable row must not pass for a counted one with its placeholders.
            let weight = as_unreadable(*weight).map_or(*weight, |weight| weight << 32);
            let weight = if side == ComparedSide::Database { weight } else { -weight };
            let sum = &mut self.0[range];
            sum.count = sum.count.wrapping_add(weight);
            sum.hash = sum.hash.wrapping_add(xxh3_64(values.as_ref()).wrapping_mul(weight.cast_unsigned()));
            sum.rows += 1;
        }
        Ok(())
    }

    /// For each range that differs, the group in which it is looked at. A group has about `most_rows`, and the groups count from 0.
    pub fn groups(&self, most_rows: usize) -> Vec<Option<usize>> {
        let (mut group, mut rows) = (0, 0);
        let place = |sum: &RangeSum| {
            if (sum.count, sum.hash) == (0, 0) {
                return None;
            }
            if rows > 0 && rows + sum.rows > most_rows {
                (group, rows) = (group + 1, 0);
            }
            rows += sum.rows;
            Some(group)
        };
        self.0.iter().map(place).collect()
    }
}
