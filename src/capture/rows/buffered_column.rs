//! The values of one column of rows that are not cut yet. Pure.
//!
//! Invariant: they are laid out as Arrow has them, and no value is an object of its own.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use holdfast_model::id::{Key, PartitionId, partition_of_int, partition_of_text};
use holdfast_model::schema::{Column, ColumnType};
use holdfast_model::table_history::RowTime;
use holdfast_model::zone::Tz;

use super::cell::SourceCell;
use super::column_conversion::{self, ColumnConversion, FitError};

/// Which values of a column are not null. Empty as long as all of them are.
#[derive(Default)]
struct Valid(Vec<bool>);

pub struct BufferedColumn {
    data: Data,
    valid: Valid,
}

enum Data {
    Int(Vec<i64>),
    Decimal(Vec<i128>),
    Double(Vec<f64>),
    /// The end offset of each text, and the bytes of all texts.
    Text(Vec<i32>, Vec<u8>),
    Bool(Vec<bool>),
    Timestamp(Vec<i64>),
    Date(Vec<i32>),
}

impl Valid {
    /// `before` is the number of earlier values.
    #[inline]
    fn push(&mut self, before: usize, is_valid: bool) {
        if !is_valid && self.0.is_empty() {
            self.0 = vec![true; before];
        }
        if !is_valid || !self.0.is_empty() {
            self.0.push(is_valid);
        }
    }
}

impl BufferedColumn {
    pub fn new(kind: ColumnType) -> Self {
        let data = match kind {
            ColumnType::Int => Data::Int(Vec::new()),
            ColumnType::Decimal { .. } => Data::Decimal(Vec::new()),
            ColumnType::Double => Data::Double(Vec::new()),
            ColumnType::Text => Data::Text(Vec::new(), Vec::new()),
            ColumnType::Bool => Data::Bool(Vec::new()),
            ColumnType::Timestamp => Data::Timestamp(Vec::new()),
            ColumnType::Date => Data::Date(Vec::new()),
        };
        Self { data, valid: Valid::default() }
    }

    #[inline]
    pub fn push(
        &mut self,
        column: &Column,
        conversion: &ColumnConversion,
        cell: SourceCell<'_>,
        zone: Tz,
    ) -> Result<(), FitError> {
        let is_null = matches!(cell, SourceCell::Null);
        let valid = &mut self.valid;
        let (is_valid, count) = match &mut self.data {
            Data::Int(values) => {
                let value = if is_null { None } else { Some(column_conversion::int(cell, conversion)?) };
                (push_or_default(values, value), values.len())
            }
            Data::Decimal(values) => {
                let ColumnType::Decimal { precision, scale } = column.kind else {
                    unreachable!("decimals belong to a decimal column");
                };
                let value =
                    if is_null { None } else { Some(column_conversion::decimal(cell, conversion, precision, scale)?) };
                (push_or_default(values, value), values.len())
            }
            Data::Double(values) => {
                let value = if is_null { None } else { Some(column_conversion::double(cell)?) };
                (push_or_default(values, value), values.len())
            }
            Data::Text(ends, bytes) => {
                if !is_null {
                    column_conversion::text(cell, conversion, bytes)?;
                }
                let end = i32::try_from(bytes.len()).map_err(|_| FitError::Range("a text beyond 2 GiB".into()))?;
                ends.push(end);
                (!is_null, ends.len())
            }
            Data::Bool(values) => {
                let value = if is_null { None } else { Some(column_conversion::boolean(cell, conversion)?) };
                (push_or_default(values, value), values.len())
            }
            Data::Timestamp(values) => {
                let value = if is_null { None } else { column_conversion::timestamp(cell, conversion, zone)? };
                (push_or_default(values, value), values.len())
            }
            Data::Date(values) => {
                let value = if is_null { None } else { column_conversion::date(cell)? };
                (push_or_default(values, value), values.len())
            }
        };
        valid.push(count - 1, is_valid);
        if is_valid || column.nullable { Ok(()) } else { Err(FitError::Null) }
    }

    pub fn truncate(&mut self, rows: usize) {
        self.valid.0.truncate(rows);
        match &mut self.data {
            Data::Int(values) | Data::Timestamp(values) => values.truncate(rows),
            Data::Decimal(values) => values.truncate(rows),
            Data::Double(values) => values.truncate(rows),
            Data::Bool(values) => values.truncate(rows),
            Data::Date(values) => values.truncate(rows),
            Data::Text(ends, bytes) => {
                ends.truncate(rows);
                bytes.truncate(ends.last().map_or(0, |end| *end as usize));
            }
        }
    }

    /// Adds a null, or a default where null is not allowed.
    pub fn push_missing(&mut self, nullable: bool) {
        let before = match &mut self.data {
            Data::Int(values) | Data::Timestamp(values) => push_default(values),
            Data::Decimal(values) => push_default(values),
            Data::Double(values) => push_default(values),
            Data::Bool(values) => push_default(values),
            Data::Date(values) => push_default(values),
            Data::Text(ends, bytes) => {
                ends.push(bytes.len() as i32);
                ends.len() - 1
            }
        };
        self.valid.push(before, !nullable);
    }

    /// Adds the values of another part of the column to these `rows`.
    pub fn append(&mut self, rows: usize, later: Self) {
        let more = later.data.len();
        if !self.valid.0.is_empty() || !later.valid.0.is_empty() {
            self.valid.0.resize(rows, true);
            self.valid.0.extend(later.valid.0);
            self.valid.0.resize(rows + more, true);
        }
        match (&mut self.data, later.data) {
            (Data::Int(values), Data::Int(more)) | (Data::Timestamp(values), Data::Timestamp(more)) => {
                values.extend(more);
            }
            (Data::Decimal(values), Data::Decimal(more)) => values.extend(more),
            (Data::Double(values), Data::Double(more)) => values.extend(more),
            (Data::Bool(values), Data::Bool(more)) => values.extend(more),
            (Data::Date(values), Data::Date(more)) => values.extend(more),
            (Data::Text(ends, bytes), Data::Text(more, texts)) => {
                let from = bytes.len() as i32;
                ends.extend(more.into_iter().map(|end| from + end));
                bytes.extend(texts);
            }
            _ => unreachable!("both are parts of one column"),
        }
    }

    pub fn bytes(&self) -> usize {
        match &self.data {
            Data::Int(values) | Data::Timestamp(values) => size_of_val(&values[..]),
            Data::Decimal(values) => size_of_val(&values[..]),
            Data::Double(values) => size_of_val(&values[..]),
            Data::Bool(values) => size_of_val(&values[..]),
            Data::Date(values) => size_of_val(&values[..]),
            Data::Text(ends, bytes) => size_of_val(&ends[..]) + bytes.len(),
        }
    }

    /// Splits off the values from a row on.
    pub fn split_off(&mut self, row: usize) -> Self {
        let valid = if self.valid.0.is_empty() { Vec::new() } else { self.valid.0.split_off(row) };
        let data = match &mut self.data {
            Data::Int(values) => Data::Int(values.split_off(row)),
            Data::Timestamp(values) => Data::Timestamp(values.split_off(row)),
            Data::Decimal(values) => Data::Decimal(values.split_off(row)),
            Data::Double(values) => Data::Double(values.split_off(row)),
            Data::Bool(values) => Data::Bool(values.split_off(row)),
            Data::Date(values) => Data::Date(values.split_off(row)),
            Data::Text(ends, bytes) => {
                let mut rest = ends.split_off(row);
                let from = ends.last().map_or(0, |end| *end);
                rest.iter_mut().for_each(|end| *end -= from);
                Data::Text(rest, bytes.split_off(from as usize))
            }
        };
        Self { data, valid: Valid(valid) }
    }

    pub fn time(&self, row: usize) -> Option<RowTime> {
        let Self { data, valid } = self;
        match data {
            _ if valid.0.get(row) == Some(&false) => None,
            Data::Timestamp(times) => Some(times[row]),
            Data::Date(days) => Some(days[row].into()),
            _ => None,
        }
    }

    /// Of a column with one value.
    pub fn into_key(self) -> Option<Key> {
        match self.data {
            Data::Int(values) => values.first().copied().map(Key::int),
            Data::Text(_, bytes) => std::str::from_utf8(&bytes).ok().map(Key::text),
            _ => None,
        }
    }

    pub fn partition(&self, row: usize, partitions: u16, scratch: &mut Vec<u8>) -> PartitionId {
        match &self.data {
            Data::Int(values) => partition_of_int(values[row], partitions),
            Data::Text(ends, bytes) => {
                let from = row.checked_sub(1).map_or(0, |before| ends[before] as usize);
                let text = std::str::from_utf8(&bytes[from..ends[row] as usize]).expect("only UTF-8 was added");
                partition_of_text(text, partitions, scratch)
            }
            _ => unreachable!("a table is partitioned by an int or a text"),
        }
    }

    pub fn array(self, kind: ColumnType) -> ArrayRef {
        let valid = (!self.valid.0.is_empty()).then(|| NullBuffer::from(self.valid.0));
        match self.data {
            Data::Int(values) => Arc::new(Int64Array::new(values.into(), valid)),
            Data::Timestamp(values) => Arc::new(TimestampMicrosecondArray::new(values.into(), valid)),
            Data::Date(values) => Arc::new(Date32Array::new(values.into(), valid)),
            Data::Double(values) => Arc::new(Float64Array::new(values.into(), valid)),
            Data::Decimal(values) => Arc::new(Decimal128Array::new(values.into(), valid).with_data_type(kind.arrow())),
            Data::Bool(values) => Arc::new(BooleanArray::new(BooleanBuffer::from(values), valid)),
            Data::Text(mut ends, bytes) => {
                ends.insert(0, 0);
                let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
                Arc::new(StringArray::new(offsets, Buffer::from_vec(bytes), valid))
            }
        }
    }
}

impl Data {
    fn len(&self) -> usize {
        match self {
            Self::Int(values) | Self::Timestamp(values) => values.len(),
            Self::Decimal(values) => values.len(),
            Self::Double(values) => values.len(),
            Self::Bool(values) => values.len(),
            Self::Date(values) => values.len(),
            Self::Text(ends, _) => ends.len(),
        }
    }
}

/// Returns the number of values before.
fn push_default<T: Default>(values: &mut Vec<T>) -> usize {
    values.push(T::default());
    values.len() - 1
}

/// Adds the value, or a default in place of null. Returns whether there was a value.
#[inline]
fn push_or_default<T: Default>(values: &mut Vec<T>, value: Option<T>) -> bool {
    let is_valid = value.is_some();
    values.push(value.unwrap_or_default());
    is_valid
}
