//! Collects the weighted rows of one table in columns, until they are cut into a batch for each partition. Pure.
//!
//! Invariant: each row has a weight and a position. The rows of a partition keep the source's order. A row with a value
//! that cannot be read is marked by its weight. Only what the table's history says is left out. No row is an object of its own.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, UInt32Array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::take_record_batch;

use super::column_conversion::{self, ColumnConversion, FitError};
use super::column_mapping::ColumnMapping;
use crate::capture::binlog::cell::SourceCell;
use crate::capture::binlog::position::BinlogPosition;
use crate::model::batch::hours;
use crate::model::id::{Key, PartitionId, partition_of_int, partition_of_text};
use crate::model::position::{FULL_SPAN, Position};
use crate::model::rows::{body_schema, changes, unreadable};
use crate::model::schema::{Column, ColumnType, Table};
use crate::model::table_history::RowTime;
use crate::model::zone::Tz;

/// Memory of a row besides its values.
const ROW_BYTES: usize = 32;

/// The rows of a table that are not cut yet.
pub struct RowBuffer {
    table: Arc<Table>,
    partitions: u16,
    zone: Tz,
    columns: Vec<Values>,
    weights: Vec<i64>,
    positions: Vec<i128>,
    partition_of: Vec<u16>,
    scratch: Vec<u8>,
}

/// The size of buffered rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BufferSize {
    pub rows: usize,
    /// Approximate, in memory.
    pub bytes: usize,
}

impl std::iter::Sum for BufferSize {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), |sum, of| Self { rows: sum.rows + of.rows, bytes: sum.bytes + of.bytes })
    }
}

/// The rows of one partition, with weights and positions.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionBuffer {
    pub partition: PartitionId,
    pub rows: RecordBatch,
    /// Number of changes that the rows come from.
    pub changes: u32,
    /// The first and last hour of the rows' times (hours since the Unix epoch, UTC).
    pub hours: Option<(i32, i32)>,
}

/// Which values of a column are not null. Empty as long as all of them are.
#[derive(Default)]
struct Valid(Vec<bool>);

struct Values {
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

impl RowBuffer {
    pub fn new(table: Arc<Table>, partitions: u16, zone: Tz) -> Self {
        assert!(partitions > 0, "a cluster has partitions");
        Self {
            columns: table.columns.iter().map(|column| Values::new(column.kind)).collect(),
            partitions,
            zone,
            weights: Vec::new(),
            positions: Vec::new(),
            partition_of: Vec::new(),
            scratch: Vec::new(),
            table,
        }
    }

    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    pub fn size(&self) -> BufferSize {
        let rows = self.weights.len();
        BufferSize { rows, bytes: rows * ROW_BYTES + self.columns.iter().map(Values::bytes).sum::<usize>() }
    }

    /// Adds a row. `cells` has the order of the table's columns. An error names a column whose value cannot be read: then
    /// the row counts nowhere, and answers state it as missing until it is mended or deleted.
    pub fn push(
        &mut self,
        mapping: &ColumnMapping,
        cells: &[SourceCell<'_>],
        weight: i64,
        position: Position,
    ) -> Result<(), (usize, FitError)> {
        let row = self.weights.len();
        let mut wrong = None;
        let columns = self.table.columns.iter().zip(&mut self.columns).zip(&mapping.used).zip(cells);
        for (index, (((column, values), used), cell)) in columns.enumerate() {
            if column.dropped {
                values.push_missing(true);
            } else if let Err(error) = values.push(column, &used.conversion, *cell, self.zone) {
                values.truncate(row);
                values.push_missing(column.nullable);
                wrong.get_or_insert((index, error));
            }
        }
        if !self.table.history.is_captured(self.time(row)) {
            self.truncate(row);
            return Ok(());
        }
        // The same columns are readable when the row is deleted, so that it is in the same partition then.
        let partition = self.columns[self.table.partition_by].partition(row, self.partitions, &mut self.scratch);
        self.partition_of.push(partition.0);
        self.weights.push(if wrong.is_some() { unreadable(weight) } else { weight });
        self.positions.push(position.0 as i128);
        wrong.map_or(Ok(()), Err)
    }

    /// The value of one of a row's key columns, whether the row is kept or not. `None`: it cannot be read.
    pub fn key_of(&self, mapping: &ColumnMapping, cells: &[SourceCell<'_>], at: usize) -> Option<Key> {
        let mut value = Values::new(self.table.columns[at].kind);
        value.push(&self.table.columns[at], &mapping.used[at].conversion, cells[at], self.zone).ok()?;
        match value.data {
            Data::Int(values) => values.first().copied().map(Key::int),
            Data::Text(_, bytes) => std::str::from_utf8(&bytes).ok().map(Key::text),
            _ => None,
        }
    }

    /// Has the last row this position?
    pub fn ends_at(&self, position: Position) -> bool {
        self.positions.last() == Some(&(position.0 as i128))
    }

    /// The last row was deleted from the database at this time (Unix seconds). Forgets it if that was archiving.
    pub fn forget_if_archived(&mut self, position: Position, deleted_s: u32) {
        // A row that cannot be read counts nowhere, so there is nothing of it to keep.
        if self.ends_at(position) && self.weights.last() == Some(&-1) {
            let row = self.weights.len() - 1;
            if self.table.history.is_archived(self.time(row), i64::from(deleted_s) * 1_000_000) {
                self.truncate(row);
            }
        }
    }

    fn time(&self, row: usize) -> Option<RowTime> {
        let Values { data, valid } = &self.columns[self.table.time];
        match data {
            _ if valid.0.get(row) == Some(&false) => None,
            Data::Timestamp(times) => Some(times[row]),
            Data::Date(days) => Some(days[row].into()),
            _ => None,
        }
    }

    fn truncate(&mut self, rows: usize) {
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
        self.weights.truncate(rows);
        self.positions.truncate(rows);
        self.partition_of.truncate(rows);
    }

    /// Gives the rows new positions, at this place of the log; `number` counts on.
    pub fn reposition(&mut self, place: BinlogPosition, number: &mut u32) {
        for position in &mut self.positions {
            *number += 1;
            *position = place.row_position(*number).0 as i128;
        }
    }

    /// Adds rows with higher positions.
    pub fn append(&mut self, later: Self) {
        let row = self.weights.len();
        self.columns.iter_mut().zip(later.columns).for_each(|(column, more)| column.append(row, more));
        self.weights.extend(later.weights);
        self.positions.extend(later.positions);
        self.partition_of.extend(later.partition_of);
    }

    /// Splits off the rows after a position.
    pub fn split_off(&mut self, from: Position) -> Self {
        let left = self.positions.partition_point(|position| *position <= from.0 as i128);
        Self {
            table: self.table.clone(),
            columns: self.columns.iter_mut().map(|column| column.split_off(left)).collect(),
            weights: self.weights.split_off(left),
            positions: self.positions.split_off(left),
            partition_of: self.partition_of.split_off(left),
            scratch: Vec::new(),
            ..*self
        }
    }

    /// Takes all rows, grouped by partition.
    pub fn cut(&mut self) -> Vec<PartitionBuffer> {
        if self.weights.is_empty() {
            return Vec::new();
        }
        let fresh = Self::new(self.table.clone(), self.partitions, self.zone);
        let Self { table, columns, weights, positions, partition_of, .. } = std::mem::replace(self, fresh);
        let kinds = table.columns.iter().map(|column| column.kind);
        let mut arrays: Vec<ArrayRef> =
            columns.into_iter().zip(kinds).map(|(values, kind)| values.array(kind)).collect();
        arrays.push(Arc::new(Int64Array::from(weights)));
        let positions = Decimal128Array::from(positions).with_precision_and_scale(38, 0);
        arrays.push(Arc::new(positions.expect("a position has at most 38 digits")));
        let rows = RecordBatch::try_new(body_schema(&table, true, true), arrays)
            .expect("columns were made by the schema, one value each per row");
        let (order, starts) = order(&partition_of, self.partitions);
        let rows = take_record_batch(&rows, &UInt32Array::from(order)).expect("every index is that of a row");
        let ranges = starts.windows(2).map(|ends| ends[0] as usize..ends[1] as usize).enumerate();
        let part = |(index, range): (usize, std::ops::Range<usize>)| {
            let rows = rows.slice(range.start, range.len());
            let (partition, hours) = (PartitionId(index as u16), hours(rows.column(table.time)));
            let changes = changes(&rows, FULL_SPAN).expect("the rows have positions") as u32;
            PartitionBuffer { partition, rows, changes, hours }
        };
        ranges.filter(|(_, range)| !range.is_empty()).map(part).collect()
    }
}

/// Counting sort. Returns the row indexes ordered by partition, and where each partition starts among them.
fn order(partition_of: &[u16], partitions: u16) -> (Vec<u32>, Vec<u32>) {
    let mut starts = vec![0u32; usize::from(partitions) + 1];
    partition_of.iter().for_each(|partition| starts[usize::from(*partition) + 1] += 1);
    for index in 1..starts.len() {
        starts[index] += starts[index - 1];
    }
    let mut free = starts.clone();
    let mut order = vec![0; partition_of.len()];
    for (row, partition) in partition_of.iter().enumerate() {
        let place = &mut free[usize::from(*partition)];
        order[*place as usize] = row as u32;
        *place += 1;
    }
    (order, starts)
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

impl Values {
    fn new(kind: ColumnType) -> Self {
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
    fn push(
        &mut self,
        column: &Column,
        conversion: &ColumnConversion,
        cell: SourceCell<'_>,
        zone: Tz,
    ) -> Result<(), FitError> {
        let is_null = cell == SourceCell::Null;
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

    fn truncate(&mut self, rows: usize) {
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
    fn push_missing(&mut self, nullable: bool) {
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
    fn append(&mut self, rows: usize, later: Self) {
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

    fn bytes(&self) -> usize {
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
    fn split_off(&mut self, row: usize) -> Self {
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

    fn partition(&self, row: usize, partitions: u16, scratch: &mut Vec<u8>) -> PartitionId {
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

    fn array(self, kind: ColumnType) -> ArrayRef {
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

#[cfg(test)]
#[path = "row_buffer_tests.rs"]
mod tests;
