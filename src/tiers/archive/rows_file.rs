//! The rows of an archive's merged file: joined, without those that cancel each other out, sorted by partition key and time. Pure.
//!
//! Invariant: the sum of the weights of equal rows stays the same. Rows of deleted keys are left out.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{
    LexicographicalComparator, SortColumn, concat_batches, filter_record_batch, max, min, not, rank, take,
};
use arrow::datatypes::{DataType, Date32Type, Int64Type, Schema, TimestampMicrosecondType};
use arrow::error::ArrowError;
use holdfast_model::block::Day;
use holdfast_model::id::{Key, KeyValue};
use holdfast_model::rows::{WEIGHT, body_schema};
use holdfast_model::schema::{Column, Table};
use holdfast_model::window::Calendar;

use super::RowDays;
use super::file_bounds::times_of;

/// `batches`: the table's columns, and the weight. Those that are handed over are freed before the sort.
pub fn merge(
    table: &Table,
    batches: impl AsRef<[RecordBatch]>,
    deleted_keys: &BTreeSet<Key>,
) -> Result<RecordBatch, ArrowError> {
    let rows = concat_batches(&body_schema(table, true, false), batches.as_ref())?;
    drop(batches);
    let rows = without_keys(table, &rows, deleted_keys)?;
    sorted_sums(table, &without_dropped_values(table, &rows)?)
}

/// A row that was added with a value there is taken back without one.
pub fn without_dropped_values(table: &Table, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let mut columns = rows.columns().to_vec();
    for (values, _) in columns.iter_mut().zip(&table.columns).filter(|(_, column)| column.dropped) {
        *values = new_null_array(values.data_type(), values.len());
    }
    RecordBatch::try_new(rows.schema(), columns)
}

/// So a column has one name in all files, for other tools.
pub fn with_first_names(table: &Table, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let names = table.columns.iter().map(Column::first_name).chain([WEIGHT]);
    let fields =
        rows.schema_ref().fields().iter().zip(names).map(|(field, name)| field.as_ref().clone().with_name(name));
    RecordBatch::try_new(Arc::new(Schema::new(fields.collect::<Vec<_>>())), rows.columns().to_vec())
}

/// For each row: is it of one of these owners? `None`: no row is.
pub fn of_keys(table: &Table, rows: &RecordBatch, keys: &BTreeSet<Key>) -> Option<BooleanArray> {
    if keys.is_empty() || !table.has_owner() {
        return None;
    }
    let (mut ints, mut texts) = (BTreeSet::new(), BTreeSet::new());
    for key in keys {
        match key.value() {
            KeyValue::Int(value) => ints.insert(value),
            KeyValue::Text(value) => texts.insert(value),
        };
    }
    let column = rows.column(table.partition_by);
    let found = match column.data_type() {
        DataType::Int64 => BooleanArray::from_unary(column.as_primitive::<Int64Type>(), |key| ints.contains(&key)),
        _ => BooleanArray::from_unary(column.as_string::<i32>(), |key| texts.contains(key)),
    };
    (found.true_count() > 0).then_some(found)
}

pub fn without_keys(table: &Table, rows: &RecordBatch, keys: &BTreeSet<Key>) -> Result<RecordBatch, ArrowError> {
    match of_keys(table, rows, keys) {
        Some(found) => filter_record_batch(rows, &not(&found)?),
        None => Ok(rows.clone()),
    }
}

/// The partition key of each row.
pub fn partition_keys(table: &Table, rows: &RecordBatch) -> Vec<Key> {
    let column = rows.column(table.partition_by);
    match column.data_type() {
        DataType::Int64 => column.as_primitive::<Int64Type>().iter().flatten().map(Key::int).collect(),
        _ => column.as_string::<i32>().iter().flatten().map(Key::text).collect(),
    }
}

pub fn days(table: &Table, rows: &RecordBatch, calendar: &Calendar) -> RowDays {
    let column = rows.column(table.time);
    let (first, last) = match column.as_primitive_opt::<Date32Type>() {
        Some(days) => (min(days), max(days)),
        None => {
            let times = column.as_primitive::<TimestampMicrosecondType>();
            (min(times).map(|time| calendar.day_of(time)), max(times).map(|time| calendar.day_of(time)))
        }
    };
    RowDays { first: first.unwrap_or(Day::MAX), last: last.unwrap_or(Day::MIN) }
}

/// Leaves out the rows of earlier days. Those without a time stay.
pub fn from_day(table: &Table, rows: &RecordBatch, first: Day, calendar: &Calendar) -> Result<RecordBatch, ArrowError> {
    if first == Day::MIN {
        return Ok(rows.clone());
    }
    let (column, from_us) = (rows.column(table.time), calendar.day_start(first));
    let is_kept: BooleanArray = match column.as_primitive_opt::<Date32Type>() {
        Some(days) => days.iter().map(|day| Some(day.is_none_or(|day| day >= first))).collect(),
        None => {
            let times = column.as_primitive::<TimestampMicrosecondType>().iter();
            times.map(|time| Some(time.is_none_or(|time| time >= from_us))).collect()
        }
    };
    filter_record_batch(rows, &is_kept)
}

/// Numbers in the order of a row's partition key and time, which nearly always decide; and the row.
type SortEntry = ((i64, i64), u32);

fn sort_entries(table: &Table, rows: &RecordBatch) -> Result<Vec<SortEntry>, ArrowError> {
    let (keys, times) = (rows.column(table.partition_by), times_of(rows.column(table.time)));
    let keys = match keys.as_primitive_opt::<Int64Type>() {
        Some(keys) => keys.values().clone(),
        None => rank(keys, None)?.into_iter().map(i64::from).collect(),
    };
    Ok(keys.iter().copied().zip(times.iter().map(|time| time.unwrap_or(i64::MIN))).zip(0..).collect())
}

/// Each different row once, with the sum of its weights, unless that is zero.
fn sorted_sums(table: &Table, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let (weights, columns) = rows.columns().split_last().expect("the weight is the last column");
    let others = (0..columns.len()).filter(|column| ![table.partition_by, table.time].contains(column));
    let others =
        [table.time].into_iter().chain(others).map(|it| SortColumn { values: columns[it].clone(), options: None });
    let others = LexicographicalComparator::try_new(&others.collect::<Vec<_>>())?;
    let compare = |a: &SortEntry, b: &SortEntry| a.0.cmp(&b.0).then_with(|| others.compare(a.1 as usize, b.1 as usize));
    let mut places = sort_entries(table, rows)?;
    // The stable sort makes use of files that are in order.
    places.sort_by(compare);
    let weights = weights.as_primitive::<Int64Type>().values();
    let sum = |same: &[SortEntry]| same.iter().map(|(_, row)| weights[*row as usize]).sum::<i64>();
    let sums = places.chunk_by(|a, b| compare(a, b).is_eq()).map(|same| (same[0].1, sum(same)));
    let (kept, sums): (Vec<u32>, Vec<i64>) = sums.filter(|(_, sum)| *sum != 0).unzip();
    let kept = UInt32Array::from(kept);
    let taken = columns.iter().map(|column| take(column, &kept, None));
    let mut columns: Vec<ArrayRef> = taken.collect::<Result<_, _>>()?;
    columns.push(Arc::new(Int64Array::from(sums)));
    RecordBatch::try_new(rows.schema(), columns)
}
