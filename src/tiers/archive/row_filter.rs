//! Which rows of a table a query asks for. Pure.
//!
//! Invariant: rows that are left out match no condition of the query.

use std::ops::{Range, RangeInclusive};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{and, filter_record_batch};
use arrow::datatypes::{DataType, Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;
use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;

#[derive(Debug, Clone)]
pub struct RowFilter {
    /// In order; `None`: all.
    pub keys: Option<Vec<Key>>,
    /// Of their times, Unix microseconds; `None`: all, and rows without a time.
    times: Option<Range<i64>>,
}

impl RowFilter {
    pub fn new(keys: Option<Vec<Key>>, days: &RangeInclusive<Day>, calendar: &Calendar) -> Self {
        let from = if *days.start() == Day::MIN { i64::MIN } else { calendar.day_start(*days.start()) };
        let to = if *days.end() == Day::MAX { i64::MAX } else { calendar.day_start(days.end().saturating_add(1)) };
        let times = (from > i64::MIN || to < i64::MAX).then_some(from..to);
        let keys = keys.map(|mut keys| {
            keys.sort_unstable();
            keys
        });
        Self { keys, times }
    }

    /// `column`: the partition keys of rows. `None`: all are asked for.
    pub fn keys_asked_for(&self, column: &ArrayRef) -> Option<BooleanArray> {
        let keys = self.keys.as_ref()?;
        let is_asked = |key: Key| keys.binary_search(&key).is_ok();
        Some(match column.data_type() {
            DataType::Int64 => {
                // Merged files have the rows of a key side by side.
                let mut last: Option<(i64, bool)> = None;
                let asked = column.as_primitive::<Int64Type>().iter().map(|key| {
                    let key = key?;
                    let is_asked =
                        last.filter(|last| last.0 == key).map_or_else(|| is_asked(Key::int(key)), |last| last.1);
                    last = Some((key, is_asked));
                    Some(is_asked)
                });
                asked.collect()
            }
            _ => column.as_string::<i32>().iter().map(|key| Some(is_asked(Key::text(key?)))).collect(),
        })
    }

    /// `rows`: the table's columns, and the weight.
    pub fn apply(&self, table: &Table, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let keys = self.keys_asked_for(rows.column(table.partition_by));
        let column = rows.column(table.time);
        let times = self.times.as_ref().filter(|_| matches!(column.data_type(), DataType::Timestamp(..)));
        let times = times.map(|range| -> BooleanArray {
            column
                .as_primitive::<TimestampMicrosecondType>()
                .iter()
                .map(|time| time.map(|time| range.contains(&time)))
                .collect()
        });
        let mask = match (keys, times) {
            (None, None) => return Ok(rows.clone()),
            (Some(keys), Some(times)) => and(&keys, &times)?,
            (keys, times) => keys.or(times).expect("one is there"),
        };
        filter_record_batch(rows, &mask)
    }
}
