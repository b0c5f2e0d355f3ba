//! Builds the columns of a request row by row, then sorts each column by partition.
//!
//! Invariant: a column has one value per row, null or not, and sorting keeps the order of a partition's rows. A request is read into
//! one set of columns and sorted once, column by column: filling every partition's columns row by row would touch more memory than
//! the processor's nearest cache holds.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use holdfast_model::id::{PartitionId, partition_of_int, partition_of_text, partitions_of_ints};
use holdfast_model::schema::{Column, ColumnType};

use super::cell_reader::CellReader;
use super::csv_lines::FieldColumn;
use super::partition_order::PartitionOrder;
use super::value::{self, ValueError};

/// A column of a request.
pub struct ColumnRows {
    values: Values,
    reader: CellReader,
    /// For each row, whether it has a value; empty as long as no value is null.
    valid: Vec<bool>,
}

enum Values {
    Int(Vec<i64>),
    Decimal(Vec<i128>),
    Double(Vec<f64>),
    /// The end of each text, and the bytes of all texts.
    Text(Vec<usize>, Vec<u8>),
    Bool(Vec<bool>),
    Timestamp(Vec<i64>),
    Date(Vec<i32>),
}

/// The memory that a value of this type takes, without the bytes of a text.
pub fn fixed_bytes(kind: ColumnType) -> usize {
    match kind {
        ColumnType::Int | ColumnType::Double | ColumnType::Timestamp | ColumnType::Text => 8,
        ColumnType::Decimal { .. } => 16,
        ColumnType::Date => 4,
        ColumnType::Bool => 1,
    }
}

impl ColumnRows {
    pub fn new(kind: ColumnType, reader: CellReader) -> Self {
        let values = match kind {
            ColumnType::Int => Values::Int(Vec::new()),
            ColumnType::Decimal { .. } => Values::Decimal(Vec::new()),
            ColumnType::Double => Values::Double(Vec::new()),
            ColumnType::Text => Values::Text(Vec::new(), Vec::new()),
            ColumnType::Bool => Values::Bool(Vec::new()),
            ColumnType::Timestamp => Values::Timestamp(Vec::new()),
            ColumnType::Date => Values::Date(Vec::new()),
        };
        Self { values, reader, valid: Vec::new() }
    }

    pub fn currency(&self) -> Option<&str> {
        self.reader.currency()
    }

    /// Adds a cell. Returns how many bytes of text it had.
    #[inline]
    pub fn push(&mut self, column: &Column, cell: Option<&[u8]>) -> Result<usize, ValueError> {
        let (Some(cell), reader) = (cell, &mut self.reader) else { return self.push_missing(column) };
        let mut text_bytes = 0;
        let is_there = match &mut self.values {
            Values::Int(values) => extend(values, reader.int(cell)?),
            Values::Decimal(values) => {
                let (precision, scale) = digits(column.kind);
                extend(values, reader.decimal(cell, precision, scale)?)
            }
            Values::Double(values) => extend(values, reader.double(cell)?),
            Values::Text(ends, bytes) => {
                let text = value::text(CellReader::text(cell, !column.nullable)?)?;
                bytes.extend_from_slice(text.as_bytes());
                text_bytes = text.len();
                extend(ends, Some(bytes.len()))
            }
            Values::Bool(values) => extend(values, reader.boolean(cell)?),
            Values::Timestamp(values) => extend(values, reader.timestamp(cell)?),
            Values::Date(values) => extend(values, reader.date(cell)?),
        };
        if !is_there {
            return self.push_missing(column);
        }
        if !self.valid.is_empty() {
            self.valid.push(true);
        }
        Ok(text_bytes)
    }

    fn push_missing(&mut self, column: &Column) -> Result<usize, ValueError> {
        if column.nullable { Ok(self.push_null()) } else { Err(ValueError::Null) }
    }

    fn push_null(&mut self) -> usize {
        if self.valid.is_empty() {
            self.valid = vec![true; self.len()];
        }
        self.valid.push(false);
        match &mut self.values {
            Values::Int(values) | Values::Timestamp(values) => values.push(0),
            Values::Decimal(values) => values.push(0),
            Values::Double(values) => values.push(0.0),
            Values::Text(ends, bytes) => ends.push(bytes.len()),
            Values::Bool(values) => values.push(false),
            Values::Date(values) => values.push(0),
        }
        0
    }

    fn len(&self) -> usize {
        match &self.values {
            Values::Int(values) | Values::Timestamp(values) => values.len(),
            Values::Decimal(values) => values.len(),
            Values::Double(values) => values.len(),
            Values::Text(ends, _) => ends.len(),
            Values::Bool(values) => values.len(),
            Values::Date(values) => values.len(),
        }
    }

    /// Have these rows the same value? Of columns that are never null.
    pub fn is_same(&self, one: usize, other: usize) -> bool {
        match &self.values {
            Values::Int(values) | Values::Timestamp(values) => values[one] == values[other],
            Values::Decimal(values) => values[one] == values[other],
            Values::Double(values) => values[one].total_cmp(&values[other]).is_eq(),
            Values::Text(ends, bytes) => {
                let text = |row: usize| &bytes[row.checked_sub(1).map_or(0, |before| ends[before])..ends[row]];
                text(one) == text(other)
            }
            Values::Bool(values) => values[one] == values[other],
            Values::Date(values) => values[one] == values[other],
        }
    }

    /// Is a number or time from this row on above `latest`?
    pub fn exceeds(&self, from: usize, latest: i64) -> bool {
        let is_late = |row: usize, value: i64| value > latest && (self.valid.is_empty() || self.valid[row]);
        match &self.values {
            Values::Int(values) | Values::Timestamp(values) => {
                (from..values.len()).any(|row| is_late(row, values[row]))
            }
            Values::Date(days) => (from..days.len()).any(|row| is_late(row, days[row].into())),
            _ => false,
        }
    }

    /// The partition of a row, if this is the partition column; `scratch` saves an allocation.
    #[inline]
    pub fn partition(&self, row: usize, partitions: u16, scratch: &mut Vec<u8>) -> PartitionId {
        match &self.values {
            Values::Int(values) => partition_of_int(values[row], partitions),
            Values::Text(ends, bytes) => {
                let from = row.checked_sub(1).map_or(0, |before| ends[before]);
                let text = std::str::from_utf8(&bytes[from..ends[row]]).expect("it was UTF-8 when it was added");
                partition_of_text(text, partitions, scratch)
            }
            _ => unreachable!("a table is partitioned by an int or a text"),
        }
    }

    /// The same for all rows from this one on.
    pub fn partitions(&self, from: usize, partitions: u16, scratch: &mut Vec<u8>) -> Vec<PartitionId> {
        match &self.values {
            Values::Int(values) => partitions_of_ints(&values[from..], partitions),
            _ => (from..self.len()).map(|row| self.partition(row, partitions, scratch)).collect(),
        }
    }

    /// Adds one field of many lines. `false` if one of them is not a valid value: then some rows were added, and `truncate` removes
    /// them.
    pub fn fill(&mut self, column: &Column, field: FieldColumn<'_>) -> bool {
        let (valid, nullable, reader) = (&mut self.valid, column.nullable, &mut self.reader);
        match &mut self.values {
            Values::Int(values) => fill(values, valid, nullable, field, |cell| reader.int(cell)),
            Values::Decimal(values) => {
                let (precision, scale) = digits(column.kind);
                fill(values, valid, nullable, field, |cell| reader.decimal(cell, precision, scale))
            }
            Values::Double(values) => fill(values, valid, nullable, field, |cell| reader.double(cell)),
            Values::Bool(values) => fill(values, valid, nullable, field, |cell| reader.boolean(cell)),
            Values::Timestamp(values) => fill(values, valid, nullable, field, |cell| reader.timestamp(cell)),
            Values::Date(values) => fill(values, valid, nullable, field, |cell| reader.date(cell)),
            Values::Text(ends, bytes) => {
                let from = ends.len();
                let is_filled = fill(ends, valid, nullable, field, |cell| {
                    bytes.extend_from_slice(CellReader::text(cell, !nullable)?);
                    Ok(Some(bytes.len()))
                });
                if !valid.is_empty() {
                    // A null ends where the text before it does.
                    (from.max(1)..ends.len()).for_each(|row| ends[row] = ends[row].max(ends[row - 1]));
                }
                is_filled
            }
        }
    }

    /// Adds the same cell `count` times. `false` as in `fill`.
    pub fn repeat(&mut self, column: &Column, cell: Option<&[u8]>, count: usize) -> bool {
        (0..count).all(|_| self.push(column, cell).is_ok())
    }

    /// Drops all rows from `len` on.
    pub fn truncate(&mut self, len: usize) {
        self.valid.truncate(len);
        match &mut self.values {
            Values::Int(values) | Values::Timestamp(values) => values.truncate(len),
            Values::Decimal(values) => values.truncate(len),
            Values::Double(values) => values.truncate(len),
            Values::Text(ends, bytes) => {
                ends.truncate(len);
                bytes.truncate(ends.last().copied().unwrap_or(0));
            }
            Values::Bool(values) => values.truncate(len),
            Values::Date(values) => values.truncate(len),
        }
    }

    /// Bytes of all texts.
    pub fn text_bytes(&self) -> usize {
        match &self.values {
            Values::Text(_, bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// The column's values, sorted by partition.
    pub fn sort(self, kind: ColumnType, order: &PartitionOrder) -> ArrayRef {
        let valid = (!self.valid.is_empty()).then(|| NullBuffer::from(order.values(&self.valid)));
        match self.values {
            Values::Int(values) => Arc::new(Int64Array::new(order.values(&values).into(), valid)),
            Values::Timestamp(values) => Arc::new(TimestampMicrosecondArray::new(order.values(&values).into(), valid)),
            Values::Date(values) => Arc::new(Date32Array::new(order.values(&values).into(), valid)),
            Values::Double(values) => Arc::new(Float64Array::new(order.values(&values).into(), valid)),
            Values::Decimal(values) => {
                let values = Decimal128Array::new(order.values(&values).into(), valid);
                Arc::new(values.with_data_type(kind.arrow()))
            }
            Values::Bool(values) => Arc::new(BooleanArray::new(BooleanBuffer::from(order.values(&values)), valid)),
            Values::Text(ends, bytes) => {
                let (offsets, bytes) = order.texts(&ends, &bytes);
                let offsets = OffsetBuffer::new(ScalarBuffer::from(offsets));
                Arc::new(StringArray::new(offsets, Buffer::from_vec(bytes), valid))
            }
        }
    }
}

/// Adds a value if there is one.
fn extend<T>(values: &mut Vec<T>, value: Option<T>) -> bool {
    let is_there = value.is_some();
    values.extend(value);
    is_there
}

/// Whether a field without quotes means null: programs write nothing, `NULL` or `\N`.
#[inline]
pub fn is_null_field(field: &[u8]) -> bool {
    matches!(field, b"" | b"NULL" | b"\\N")
}

/// Precision and scale of a decimal column.
fn digits(kind: ColumnType) -> (u8, u8) {
    let ColumnType::Decimal { precision, scale } = kind else { unreachable!("decimals belong to a decimal column") };
    (precision, scale)
}

fn fill<T: Copy + Default>(
    values: &mut Vec<T>,
    valid: &mut Vec<bool>,
    nullable: bool,
    field: FieldColumn<'_>,
    mut read: impl FnMut(&[u8]) -> Result<Option<T>, ValueError>,
) -> bool {
    values.reserve(field.lines());
    for cell in field.cells() {
        let Ok(value) = (if is_null_field(cell) { Ok(None) } else { read(cell) }) else { return false };
        let Some(value) = value else {
            if !nullable {
                return false;
            }
            if valid.is_empty() {
                *valid = vec![true; values.len()];
            }
            valid.push(false);
            // As `push_null`: a retry must give the same bytes, wherever its body is cut.
            values.push(T::default());
            continue;
        };
        if !valid.is_empty() {
            valid.push(true);
        }
        values.push(value);
    }
    true
}
