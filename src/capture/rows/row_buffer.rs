//! Collects the weighted rows of one table in columns, until they are cut into a batch for each partition. Pure.
//!
//! Invariant: each row has a weight and a position. The rows of a partition keep the source's order. A row with a value
//! that cannot be read is marked by its weight, or followed by a marked copy. Only what the table's history or `where` says is left out.
//! No row is an object of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Decimal128Array, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::Decimal128Type;
use holdfast_model::batch::hours;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::position::{FULL_SPAN, Position};
use holdfast_model::rows::{body_schema, changes};
use holdfast_model::schema::Table;
use holdfast_model::table_history::RowTime;
use holdfast_model::unreadable::{UnreadablePart, as_unreadable, unreadable};
use holdfast_model::zone::Tz;

use super::buffered_column::BufferedColumn;
use super::cell::{SourceCell, ZeroDates};
use super::column_conversion::{FitError, UsedColumn};
use super::notable::{NotableRows, converted_row_name};
use crate::position::LogPlace;

/// Memory of a row besides its values.
const ROW_BYTES: usize = 32;
/// The weight of a row that the table's `where` leaves out. No cut has it.
const LEFT_OUT: i64 = 0;

/// Who tells a table's archived rows from its deleted ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Archiver {
    /// The buffer, at once.
    Buffer,
    /// Likewise. A join of the source needs the times of its deletes, since those may reach the join's rows.
    BufferBesideJoin,
    /// Its join, by those times.
    Join,
}

/// The rows of a table that are not cut yet.
pub struct RowBuffer {
    table: Arc<Table>,
    partitions: u16,
    zone: Tz,
    zero_dates: ZeroDates,
    archiver: Archiver,
    /// A row counts without a value that cannot be read, if it can do without.
    marks_values: bool,
    /// In order, in Unix seconds, if the `archiver` needs them.
    delete_times: Vec<(Position, u32)>,
    /// The column that gets the source's name, and that name.
    source: Option<(usize, Arc<str>)>,
    columns: Vec<BufferedColumn>,
    weights: Vec<i64>,
    positions: Vec<i128>,
    partition_of: Vec<u16>,
    scratch: Vec<u8>,
    filter_error: Option<String>,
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

impl PartitionBuffer {
    pub fn new(table: &Table, partition: PartitionId, rows: RecordBatch) -> Self {
        let changes = changes(&rows, FULL_SPAN).expect("the rows have positions") as u32;
        Self { partition, changes, hours: hours(rows.column(table.time)), rows }
    }

    pub fn positions(&self) -> &[i128] {
        self.rows.column(self.rows.num_columns() - 1).as_primitive::<Decimal128Type>().values()
    }
}

/// The value of the column at this index, if it says where a row is from. `source`: as `RowBuffer` has it.
#[inline]
fn origin<'a>(source: Option<&'a (usize, Arc<str>)>, index: usize, used: &'a UsedColumn) -> Option<SourceCell<'a>> {
    let source = source.filter(|(at, _)| *at == index).map(|(_, name)| name);
    source.or(used.schema.as_ref()).map(|name| SourceCell::Text(name))
}

impl RowBuffer {
    pub fn new(table: Arc<Table>, partitions: u16, zone: Tz) -> Self {
        assert!(partitions > 0, "a cluster has partitions");
        Self {
            columns: table.columns.iter().map(|column| BufferedColumn::new(column.kind)).collect(),
            partitions,
            source: None,
            zone,
            zero_dates: ZeroDates::Null,
            archiver: Archiver::Buffer,
            marks_values: false,
            delete_times: Vec::new(),
            weights: Vec::new(),
            positions: Vec::new(),
            partition_of: Vec::new(),
            scratch: Vec::new(),
            filter_error: None,
            table,
        }
    }

    pub fn of_source(self, name: &str) -> Self {
        Self { source: self.table.source_column().map(|column| (column, name.into())), ..self }
    }

    pub fn with_zero_dates(self, zero_dates: ZeroDates) -> Self {
        Self { zero_dates, ..self }
    }

    pub fn with_archiver(self, archiver: Archiver) -> Self {
        Self { archiver, ..self }
    }

    pub fn marking_values(self, marks_values: bool) -> Self {
        Self { marks_values, ..self }
    }

    pub fn archiver(&self) -> Archiver {
        self.archiver
    }

    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    pub fn size(&self) -> BufferSize {
        let rows = self.weights.len();
        BufferSize { rows, bytes: rows * ROW_BYTES + self.columns.iter().map(BufferedColumn::bytes).sum::<usize>() }
    }

    /// Adds a row. `cells` has the order of the table's columns. An error names a column whose value cannot be read: then
    /// answers state the value or the row as missing until it is repaired or deleted.
    pub fn push(
        &mut self,
        used: &[UsedColumn],
        cells: &[SourceCell<'_>],
        weight: i64,
        position: Position,
    ) -> Result<(), (usize, FitError)> {
        let row = self.weights.len();
        let mut wrong = self.push_values(used, cells);
        if !self.table.history.is_captured(self.time(row)) {
            self.truncate(row);
            return Ok(());
        }
        if wrong.is_empty() || self.is_left_out(used, cells) {
            self.end_row(if wrong.is_empty() { weight } else { LEFT_OUT }, position);
            return Ok(());
        }
        if let Some(needed) = wrong.iter().position(|(column, _)| !self.can_count_without(*column)) {
            self.end_row(unreadable(weight), position);
            return Err(wrong.swap_remove(needed));
        }
        self.end_row(weight, position);
        for (column, _) in &wrong {
            // With the row's values, the copy goes wherever the row does.
            self.push_values(used, cells);
            self.end_row(UnreadablePart::Value { column: *column as u16 }.mark(weight), position);
        }
        Err(wrong.swap_remove(0))
    }

    /// Gives the columns whose values cannot be read. They get a placeholder.
    #[inline]
    fn push_values(&mut self, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> Vec<(usize, FitError)> {
        let row = self.weights.len();
        let mut wrong = Vec::new();
        let columns = self.table.columns.iter().zip(&mut self.columns).zip(used).zip(cells);
        for (index, (((column, values), used), cell)) in columns.enumerate() {
            let cell = origin(self.source.as_ref(), index, used).unwrap_or(*cell);
            if column.dropped {
                values.push_missing(true);
            } else if self.zero_dates.refuse(cell) {
                values.push_missing(column.nullable);
                wrong.push((index, FitError::ZeroDate));
            } else if let Err(error) = values.push(column, &used.conversion, cell, self.zone) {
                values.truncate(row);
                values.push_missing(column.nullable);
                wrong.push((index, error));
            }
        }
        wrong
    }

    #[inline]
    fn end_row(&mut self, weight: i64, position: Position) {
        // The same columns are readable when the row is deleted, so that it is in the same partition then.
        let owners = &self.columns[self.table.partition_by];
        self.partition_of.push(owners.partition(self.weights.len(), self.partitions, &mut self.scratch).0);
        self.weights.push(weight);
        self.positions.push(position.0 as i128);
    }

    /// Not without a value that says which row it is, where it belongs, or whether it counts.
    fn can_count_without(&self, column: usize) -> bool {
        let table = &self.table;
        self.marks_values
            && table.columns[column].nullable
            && ![table.time, table.partition_by].contains(&column)
            && !table.key.contains(&column)
            && table.filter.as_ref().is_none_or(|filter| !filter.columns().contains(&column))
    }

    /// For a row with an unreadable value, whose placeholder must not decide that. Others are filtered together, when they are cut.
    fn is_left_out(&self, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        let Some(filter) = &self.table.filter else { return false };
        let (needed, mut row, mut is_left_out) = (filter.columns(), Vec::new(), false);
        for (at, column) in self.table.columns.iter().enumerate() {
            let cell = origin(self.source.as_ref(), at, &used[at]).unwrap_or(cells[at]);
            let mut value = BufferedColumn::new(column.kind);
            if !needed.contains(&at) {
                value.push_missing(true);
            } else if self.zero_dates.refuse(cell)
                || !matches!(value.push(column, &used[at].conversion, cell, self.zone), Ok(()) | Err(FitError::Null))
            {
                return false;
            }
            row.push(value.array(column.kind));
        }
        filter.evaluate(&row, |_, matches| is_left_out = matches == Ok(false));
        is_left_out
    }

    /// A row over which the table's `where` cannot be computed counts as unreadable.
    fn filter(&mut self, columns: &[ArrayRef], weights: &mut [i64]) {
        let Some(filter) = &self.table.filter else { return };
        filter.evaluate(columns, |row, matches| match matches {
            _ if weights[row] == LEFT_OUT || as_unreadable(weights[row]).is_some() => {}
            Ok(true) => {}
            Ok(false) => weights[row] = LEFT_OUT,
            Err(error) => {
                weights[row] = unreadable(weights[row]);
                self.filter_error = Some(format!("{}: where: {error}", converted_row_name(&self.table, columns, row)));
            }
        });
    }

    /// Why `where` made a row of the last cut unreadable.
    pub fn take_filter_error(&mut self) -> Option<String> {
        self.filter_error.take()
    }

    /// The value of one of a row's key columns, whether the row is kept or not. `None`: it cannot be read.
    pub fn key_of(&self, used: &[UsedColumn], cells: &[SourceCell<'_>], at: usize) -> Option<Key> {
        let mut value = BufferedColumn::new(self.table.columns[at].kind);
        let cell = origin(self.source.as_ref(), at, &used[at]).unwrap_or(cells[at]);
        value.push(&self.table.columns[at], &used[at].conversion, cell, self.zone).ok()?;
        value.into_key()
    }

    /// The time of a row that is not kept.
    pub fn time_of(&self, used: &UsedColumn, cell: SourceCell<'_>) -> Result<Option<RowTime>, FitError> {
        let column = &self.table.columns[self.table.time];
        let mut value = BufferedColumn::new(column.kind);
        match value.push(column, &used.conversion, cell, self.zone) {
            Err(FitError::Null) => Ok(None),
            pushed => pushed.map(|()| value.time(0)),
        }
    }

    pub fn times_with_weight(&self, weight: i64) -> impl Iterator<Item = Option<RowTime>> {
        (0..self.weights.len()).filter(move |row| self.weights[*row] == weight).map(|row| self.time(row))
    }

    /// Has the last row this position?
    pub fn ends_at(&self, position: Position) -> bool {
        self.positions.last() == Some(&(position.0 as i128))
    }

    /// The last two rows are an update's. At one position they are one change to a join, wherever the log is cut.
    pub fn merge_update(&mut self) {
        if let [.., old, new] = &mut self.positions[..] {
            *old = *new;
        }
    }

    /// The last row was deleted from the database at this time (Unix seconds). Keeps it only if that was `archiving`, or only if not.
    pub fn keep_deleted(&mut self, position: Position, deleted_s: u32, archiving: bool) {
        if self.archiver != Archiver::Buffer && !archiving {
            self.delete_times.push((position, deleted_s));
        }
        let is_judged = self.archiver != Archiver::Join && self.ends_at(position);
        let is_no_copy = |weight: &i64| UnreadablePart::of(*weight).and_then(UnreadablePart::column).is_none();
        let Some(row) = self.weights.iter().rposition(is_no_copy).filter(|_| is_judged) else { return };
        // A row that cannot be read counts nowhere, so there is nothing of it to archive.
        let is_archived =
            self.weights[row] == -1 && self.table.history.is_archived(self.time(row), i64::from(deleted_s) * 1_000_000);
        if is_archived != archiving {
            self.truncate(row);
        }
    }

    /// Might a join have taken the delete of this row for archiving?
    pub fn may_be_archived(&self, used: &[UsedColumn], cells: &[SourceCell<'_>], deleted_s: u32) -> bool {
        let (at, history) = (self.table.time, &self.table.history);
        self.table.columns[at].inherited
            || self
                .time_of(&used[at], cells[at])
                .is_ok_and(|it| history.is_archived(it, i64::from(deleted_s) * 1_000_000))
    }

    /// Takes those up to a position. Call it before the rows are cut.
    pub fn take_delete_times(&mut self, to: Position) -> impl Iterator<Item = (Position, u32)> {
        let taken = self.delete_times.partition_point(|(position, _)| *position <= to);
        self.delete_times.drain(..taken)
    }

    fn time(&self, row: usize) -> Option<RowTime> {
        self.columns[self.table.time].time(row)
    }

    fn truncate(&mut self, rows: usize) {
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
        self.weights.truncate(rows);
        self.positions.truncate(rows);
        self.partition_of.truncate(rows);
    }

    /// Gives the rows new positions, at this place of the log; `number` counts on.
    pub fn reposition(&mut self, place: LogPlace, number: &mut u32) {
        let mut deletes = BTreeMap::from_iter(std::mem::take(&mut self.delete_times));
        for same in self.positions.chunk_by_mut(|a, b| a == b) {
            *number += same.len() as u32;
            let deleted_s = deletes.remove(&Position(same[0] as u128));
            self.delete_times.extend(deleted_s.map(|at_s| (place.row_position(*number), at_s)));
            same.fill(place.row_position(*number).0 as i128);
        }
    }

    /// Adds rows with higher positions.
    pub fn append(&mut self, later: Self) {
        let row = self.weights.len();
        self.columns.iter_mut().zip(later.columns).for_each(|(column, more)| column.append(row, more));
        self.weights.extend(later.weights);
        self.positions.extend(later.positions);
        self.delete_times.extend(later.delete_times);
        self.partition_of.extend(later.partition_of);
    }

    /// Splits off the rows after a position.
    pub fn split_off(&mut self, from: Position) -> Self {
        let left = self.positions.partition_point(|position| *position <= from.0 as i128);
        let earlier_deletes = self.delete_times.partition_point(|(position, _)| *position <= from);
        Self {
            table: self.table.clone(),
            source: self.source.clone(),
            delete_times: self.delete_times.split_off(earlier_deletes),
            columns: self.columns.iter_mut().map(|column| column.split_off(left)).collect(),
            weights: self.weights.split_off(left),
            positions: self.positions.split_off(left),
            partition_of: self.partition_of.split_off(left),
            scratch: Vec::new(),
            filter_error: None,
            ..*self
        }
    }

    /// Takes the rows up to a position.
    pub fn cut_to(&mut self, to: Position, notable: &mut NotableRows) -> Vec<PartitionBuffer> {
        let rest = self.split_off(to);
        let mut taken = std::mem::replace(self, rest);
        let parts = taken.cut();
        notable.unreadable = taken.take_filter_error().or(notable.unreadable.take());
        parts
    }

    /// Takes all rows, grouped by partition.
    pub fn cut(&mut self) -> Vec<PartitionBuffer> {
        if self.weights.is_empty() {
            return Vec::new();
        }
        let fresh = Self {
            source: self.source.clone(),
            zero_dates: self.zero_dates,
            archiver: self.archiver,
            marks_values: self.marks_values,
            ..Self::new(self.table.clone(), self.partitions, self.zone)
        };
        let Self { table, columns, mut weights, positions, partition_of, .. } = std::mem::replace(self, fresh);
        let kinds = table.columns.iter().map(|column| column.kind);
        let arrays: Vec<ArrayRef> = columns.into_iter().zip(kinds).map(|(values, kind)| values.array(kind)).collect();
        self.filter(&arrays, &mut weights);
        UncutRows { columns: arrays, weights, positions, partition_of }.by_partition(&table, self.partitions)
    }
}

/// In the order of their positions.
pub struct UncutRows {
    pub columns: Vec<ArrayRef>,
    /// Rows with 0 are left out.
    pub weights: Vec<i64>,
    pub positions: Vec<i128>,
    pub partition_of: Vec<u16>,
}

impl UncutRows {
    pub fn by_partition(self, table: &Table, partitions: u16) -> Vec<PartitionBuffer> {
        let Self { columns: mut arrays, weights, positions, partition_of } = self;
        let kept = partition_of.iter().copied().enumerate().filter(|(row, _)| weights[*row] != LEFT_OUT);
        let (order, starts) = order(kept, partitions);
        arrays.push(Arc::new(Int64Array::from(weights)));
        let positions = Decimal128Array::from(positions).with_precision_and_scale(38, 0);
        arrays.push(Arc::new(positions.expect("a position has at most 38 digits")));
        let rows = RecordBatch::try_new(body_schema(table, true, true), arrays)
            .expect("columns were made by the schema, one value each per row");
        let rows = take_record_batch(&rows, &UInt32Array::from(order)).expect("every index is that of a row");
        let ranges = starts.windows(2).map(|ends| ends[0] as usize..ends[1] as usize).enumerate();
        let part = |(index, range): (usize, std::ops::Range<usize>)| {
            PartitionBuffer::new(table, PartitionId(index as u16), rows.slice(range.start, range.len()))
        };
        ranges.filter(|(_, range)| !range.is_empty()).map(part).collect()
    }
}

/// Counting sort of rows with their partitions. Returns their indexes ordered by partition, and where each partition starts among them.
fn order(rows: impl Iterator<Item = (usize, u16)> + Clone, partitions: u16) -> (Vec<u32>, Vec<u32>) {
    let mut starts = vec![0u32; usize::from(partitions) + 1];
    rows.clone().for_each(|(_, partition)| starts[usize::from(partition) + 1] += 1);
    for index in 1..starts.len() {
        starts[index] += starts[index - 1];
    }
    let mut free = starts.clone();
    let mut order = vec![0; starts[usize::from(partitions)] as usize];
    for (row, partition) in rows {
        let place = &mut free[usize::from(partition)];
        order[*place as usize] = row as u32;
        *place += 1;
    }
    (order, starts)
}

#[cfg(test)]
#[path = "row_buffer_tests.rs"]
mod tests;
