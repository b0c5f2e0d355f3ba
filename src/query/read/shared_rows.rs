//! Rows of one partition that were read for many queries, and each query's part of them. Pure.
//!
//! Invariant: a query gets exactly the rows of its keys and windows, since its plan does not check those again.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::ops::RangeInclusive;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;
use holdfast_model::id::Key;

/// For each batch that has rows of a key: its number, and theirs.
type RowsOfKey = Vec<(usize, Vec<u32>)>;

#[derive(Debug)]
pub struct SharedRows {
    /// With values in `window_start` and the partition key at least.
    batches: Vec<RecordBatch>,
    by_key: OnceCell<HashMap<Key, RowsOfKey>>,
}

/// A value of a column of partition keys.
pub fn key_at(column: &ArrayRef, row: usize) -> Key {
    match column.as_primitive_opt::<Int64Type>() {
        Some(numbers) => Key::int(numbers.value(row)),
        None => Key::text(column.as_string::<i32>().value(row)),
    }
}

impl SharedRows {
    pub fn new(batches: Vec<RecordBatch>) -> Self {
        Self { batches, by_key: OnceCell::new() }
    }

    /// `keys`: `None` for all.
    pub fn part(&self, keys: Option<&[Key]>, windows_us: &RangeInclusive<i64>) -> Result<Vec<RecordBatch>, ArrowError> {
        let within = |batch: usize, rows: &mut dyn Iterator<Item = u32>| {
            let batch = &self.batches[batch];
            let starts = batch.column(0).as_primitive::<TimestampMicrosecondType>();
            let rows: Vec<u32> = rows.filter(|row| windows_us.contains(&starts.value(*row as usize))).collect();
            match rows.len() {
                0 => None,
                all if all == batch.num_rows() => Some(Ok(batch.clone())),
                _ => Some(take_record_batch(batch, &UInt32Array::from(rows))),
            }
        };
        let Some(keys) = keys else {
            let batches = self.batches.iter().enumerate();
            return batches.filter_map(|(number, batch)| within(number, &mut (0..batch.num_rows() as u32))).collect();
        };
        let by_key = self.by_key.get_or_init(|| self.index());
        let parts = keys.iter().filter_map(|key| by_key.get(key)).flatten();
        parts.filter_map(|(batch, rows)| within(*batch, &mut rows.iter().copied())).collect()
    }

    fn index(&self) -> HashMap<Key, RowsOfKey> {
        let mut by_key: HashMap<Key, RowsOfKey> = HashMap::new();
        for (number, batch) in self.batches.iter().enumerate() {
            for row in 0..batch.num_rows() {
                let parts = by_key.entry(key_at(batch.column(1), row)).or_default();
                match parts.last_mut() {
                    Some((last, rows)) if *last == number => rows.push(row as u32),
                    _ => parts.push((number, vec![row as u32])),
                }
            }
        }
        by_key
    }
}
