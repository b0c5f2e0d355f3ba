//! Collects the rows of one request and sorts them by partition.
//!
//! Invariant: the rows of a partition keep the order of the request. Of a row that cannot be read, nothing stays. Rows are held as
//! columns only.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use holdfast_model::batch::hours;
use holdfast_model::id::PartitionId;
use holdfast_model::rows::{EMPTIED_COLUMNS, OLD_ROW, PARTIAL_ROW, body_schema};
use holdfast_model::schema::{Column, ColumnType, Table};

use super::cell_reader::{CellReader, ValueForms};
use super::column_builders::{ColumnRows, fixed_bytes};
use super::csv_lines::Lines;
use super::item_arrays::{ItemReader, StoredArray};
use super::partition_order::RowPartitions;
use super::row_error::RowError;
use super::row_options::{Currencies, RowOptions};
use super::value::ValueError;

/// The cells of a row, by the index of the table's column. `None` is null.
pub trait RowCells {
    fn cell(&self, column: usize) -> Result<Option<Cow<'_, [u8]>>, ValueError>;

    /// Does the row lack the column altogether?
    fn lacks(&self, _column: usize) -> bool {
        false
    }

    /// Does it say null in so many words? An empty field does not.
    fn says_null(&self, _column: usize) -> bool {
        false
    }
}

/// The columns that a partial update empties, as `EMPTIED_COLUMNS` has them.
struct EmptiedCells<'a, C> {
    table: &'a Table,
    update: &'a C,
    columns: Vec<usize>,
}

impl<C: RowCells> RowCells for EmptiedCells<'_, C> {
    fn cell(&self, column: usize) -> Result<Option<Cow<'_, [u8]>>, ValueError> {
        if !self.table.columns[column].nullable || self.table.version == Some(column) {
            return self.update.cell(column);
        }
        let any: &[u8] = match self.table.columns[column].kind {
            ColumnType::Timestamp => b"2000-01-01T00:00:00Z",
            ColumnType::Date => b"2000-01-01",
            _ if self.table.has_items_in(column) => b"[]",
            _ => b"0",
        };
        Ok(self.columns.contains(&column).then_some(any.into()))
    }
}

/// What one request may hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// The longest row in the body.
    pub row_bytes: usize,
    /// The most rows of one request; an update is two if rows are added up.
    pub rows: u64,
    /// The most bytes of all rows in memory, decoded.
    pub decoded_bytes: usize,
}

/// Why a row was not added.
#[derive(Debug, PartialEq, Eq)]
pub enum AddRowError {
    /// The cell of this column is not a valid value.
    Cell(usize, ValueError),
    /// An item in one of its arrays is not valid. The line is not known here.
    Item(Box<RowError>),
    TooManyRows(u64),
    TooManyBytes(usize),
}

/// The rows of one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionRows {
    pub partition: PartitionId,
    /// The table's columns, and the weights if `weighted`.
    pub rows: RecordBatch,
    pub weighted: bool,
    /// How many changes of the request are in these rows. An update counts in the partition of its new row.
    pub changes: u64,
    /// First and last hour touched (hours since the Unix epoch, UTC).
    pub hours: Option<(i32, i32)>,
}

/// What pushed rows do to earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PushMode {
    /// Each row counts beside all others.
    #[default]
    Add,
    /// Each row replaces the one with its key. Versions above `latest` are refused.
    Replace { latest: i64 },
}

impl PushMode {
    /// That of a new cluster, with any version.
    pub fn of(table: &Table) -> Self {
        if table.upsert_fingerprint.is_some() { Self::Replace { latest: i64::MAX } } else { Self::Add }
    }
}

/// The rows of one request.
pub struct PartitionedRows {
    mode: PushMode,
    table: Arc<Table>,
    limits: RequestLimits,
    options: RowOptions,
    columns: Vec<ColumnRows>,
    arrays: Vec<ItemReader>,
    /// Items whose own time is null.
    untimed_items: u64,
    /// For each column: has a whole row come without it?
    is_lacking: Vec<bool>,
    /// The weight of each row; empty as long as all are +1.
    weights: Vec<i64>,
    row_partitions: RowPartitions,
    /// The number of changes of each partition.
    changes: Vec<u64>,
    /// The memory that a row takes, without its texts.
    row_bytes: usize,
    bytes: usize,
    /// The old rows and emptied columns of updates that replace, and their bytes. They have limits of their own, so that updates are as many as plain rows.
    old: (usize, usize),
    scratch: Vec<u8>,
}

/// Which field of a CSV line holds which column.
#[derive(Debug, Clone)]
pub struct FieldMapping {
    /// For each column of the table, its field; `None`: the lines do not have it.
    pub columns: Vec<Option<usize>>,
    pub operation: Option<usize>,
    /// The number of fields in a line.
    pub fields: usize,
}

/// The weight of a row with this `_op`.
pub fn weight(operation: &[u8], replaces: bool) -> Option<i64> {
    match operation {
        b"" | b"insert" => Some(1),
        b"update" if replaces => Some(1),
        b"delete" => Some(-1),
        _ => None,
    }
}

impl PartitionedRows {
    pub fn new(
        (table, mode): (Arc<Table>, PushMode),
        partitions: u16,
        limits: RequestLimits,
        (forms, options): (ValueForms, RowOptions),
    ) -> Self {
        assert!(partitions > 0, "a cluster has partitions");
        let rows = |column: &Column| {
            let currency = options.currencies.get(&column.name).map(String::as_str);
            ColumnRows::new(column.kind, CellReader::new(forms, table.zone).with_currency(currency))
        };
        Self {
            mode,
            columns: table.columns.iter().map(rows).collect(),
            arrays: table.nested.iter().map(|it| ItemReader::new(&table, it, forms, &options.currencies)).collect(),
            untimed_items: 0,
            is_lacking: vec![false; table.columns.len()],
            options,
            weights: Vec::new(),
            row_partitions: RowPartitions::new(partitions),
            changes: vec![0; usize::from(partitions)],
            row_bytes: 2 + table.columns.iter().map(|column| fixed_bytes(column.kind)).sum::<usize>(),
            bytes: 0,
            old: (0, 0),
            scratch: Vec::new(),
            limits: RequestLimits {
                // Offsets of a text column and row numbers have 32 bits.
                decoded_bytes: limits.decoded_bytes.min(i32::MAX as usize / 2),
                ..limits
            },
            table,
        }
    }

    pub fn limits(&self) -> &RequestLimits {
        &self.limits
    }

    /// Does each row replace the one with its key?
    pub fn replaces(&self) -> bool {
        self.mode != PushMode::Add
    }

    pub fn options(&self) -> &RowOptions {
        &self.options
    }

    /// The columns that some whole row has come without.
    pub fn lacking_columns(&self) -> Vec<String> {
        let columns = self.table.columns.iter().enumerate();
        let is_lacking = |at: usize| self.is_lacking[at] && self.options.constant(at).is_none();
        let own = columns.filter(|(at, column)| is_lacking(*at) && !column.dropped).map(|(_, it)| it.name.clone());
        own.chain(self.arrays.iter().flat_map(ItemReader::lacking)).collect()
    }

    /// The members of items that mean no column.
    pub fn ignored_in_items(&self) -> impl Iterator<Item = String> {
        self.arrays.iter().flat_map(ItemReader::ignored)
    }

    pub fn untimed_items(&self) -> u64 {
        self.untimed_items
    }

    pub fn currencies(&self) -> Currencies {
        let columns = self.table.columns.iter().zip(&self.columns);
        let own = columns.filter_map(|(column, rows)| Some((column.name.clone(), rows.currency()?.to_owned())));
        own.chain(self.arrays.iter().flat_map(ItemReader::currencies)).collect()
    }

    /// The memory of all rows so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a row with its weight. `changes`: 1, or 0 for the old row of an update.
    pub fn push(&mut self, cells: &impl RowCells, weight: i64, changes: u64) -> Result<(), AddRowError> {
        if let Some(column) = self.missing_array(cells, weight) {
            return Err(AddRowError::Cell(column, ValueError::NoArray));
        }
        let text_bytes = self.push_cells(cells)?;
        self.untimed_items += self.arrays.iter().filter(|_| weight > 0).map(|array| array.untimed).sum::<u64>();
        if weight > 0 && self.options.is_partial {
            return self.register_partial(cells, text_bytes);
        }
        if weight > 0 {
            self.is_lacking.iter_mut().enumerate().for_each(|(column, lacks)| *lacks |= cells.lacks(column));
        }
        self.register(weight, changes, text_bytes)
    }

    /// A whole row without its array is more likely a short form of an order than an order without items.
    fn missing_array(&self, cells: &impl RowCells, weight: i64) -> Option<usize> {
        self.table.nested.iter().map(|nested| nested.array).find(|at| {
            let is_whole = !self.options.is_partial && (weight > 0 || !self.replaces());
            is_whole && cells.cell(*at) == Ok(None) && !cells.says_null(*at) && self.options.constant(*at).is_none()
        })
    }

    /// The cells of a partial update are there, and valid. The columns that it empties have to stand before them.
    fn register_partial(&mut self, update: &impl RowCells, text_bytes: usize) -> Result<(), AddRowError> {
        let table = self.table.clone();
        let is_free = |column: usize| table.version != Some(column) && self.options.constant(column).is_none();
        let columns: Vec<usize> = (0..self.columns.len()).filter(|at| update.says_null(*at) && is_free(*at)).collect();
        if !columns.is_empty() {
            self.drop_cells();
            let text_bytes = self.push_cells(&EmptiedCells { table: &table, update, columns })?;
            self.register_old(EMPTIED_COLUMNS, text_bytes)?;
            self.push_cells(update)?;
        }
        self.register(PARTIAL_ROW, 1, text_bytes)
    }

    /// Adds the old row of an update in a table without versions. `push_new` adds the new one.
    pub fn push_old(&mut self, before: &impl RowCells) -> Result<(), AddRowError> {
        let text_bytes = self.push_cells(before)?;
        self.register_old(-1, text_bytes)
    }

    fn register_old(&mut self, weight: i64, text_bytes: usize) -> Result<(), AddRowError> {
        self.old = (self.old.0 + 1, self.old.1 + self.row_bytes + text_bytes);
        self.register(weight, 0, text_bytes)
    }

    /// If the old row has another key, it is a removal.
    pub fn push_new(&mut self, cells: &impl RowCells) -> Result<(), AddRowError> {
        let row = self.row_partitions.len();
        self.push(cells, 1, 1)?;
        if self.has_key_of_last(row) {
            self.weights[row - 1] = OLD_ROW;
        }
        Ok(())
    }

    fn has_key_of_last(&self, row: usize) -> bool {
        self.table.row_key().all(|column| self.columns[column].is_same(row - 1, row))
    }

    /// In a table with versions: adds the removal of the row that the last one replaces, if that had another key.
    pub fn push_moved(&mut self, before: &impl RowCells) -> Result<(), AddRowError> {
        let (text_bytes, row) = (self.push_cells(before)?, self.row_partitions.len());
        if self.has_key_of_last(row) {
            self.drop_cells();
            return Ok(());
        }
        self.register(-1, 0, text_bytes)
    }

    /// Drops the cells of rows that are not registered.
    fn drop_cells(&mut self) {
        let rows = self.row_partitions.len();
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }

    /// Gives the bytes of their texts and items.
    fn push_cells(&mut self, cells: &impl RowCells) -> Result<usize, AddRowError> {
        if self.arrays.is_empty() {
            return self.push_values(cells, |_| None);
        }
        let arrays = self.arrays.iter_mut().filter_map(|array| array.read(cells, &self.options).transpose());
        let arrays: Vec<StoredArray> = arrays.collect::<Result<_, _>>()?;
        let stored = |column| arrays.iter().find(|array| array.column == column).map(|array| array.text.as_bytes());
        Ok(self.push_values(cells, stored)? + arrays.iter().map(|array| array.row_bytes).sum::<usize>())
    }

    /// `stored`: what a column gets in place of its cell.
    fn push_values<'a>(
        &mut self,
        cells: &impl RowCells,
        stored: impl Fn(usize) -> Option<&'a [u8]>,
    ) -> Result<usize, AddRowError> {
        let mut text_bytes = 0;
        for (index, (column, to)) in self.table.columns.iter().zip(&mut self.columns).enumerate() {
            let pushed = cells.cell(index).and_then(|cell| match (cell.as_deref(), self.options.constant(index)) {
                (Some(cell), Some(constant)) if cell != constant => Err(ValueError::OtherThanSet),
                (cell, constant) => to.push(column, stored(index).or(cell).or(constant)),
            });
            match pushed {
                Ok(bytes) => text_bytes += bytes,
                Err(error) => {
                    self.drop_cells();
                    return Err(AddRowError::Cell(index, error));
                }
            }
        }
        if let Some((column, error)) = self.too_late(self.row_partitions.len()) {
            self.drop_cells();
            return Err(AddRowError::Cell(column, error));
        }
        Ok(text_bytes)
    }

    /// The column in which a row from this one on has a time that is captured, or a version that no later row could exceed.
    fn too_late(&self, from: usize) -> Option<(usize, ValueError)> {
        let Table { time, version, history, .. } = &*self.table;
        if history.last_loaded().is_some_and(|last| self.columns[*time].exceeds(from, last)) {
            return Some((*time, ValueError::Captured));
        }
        let PushMode::Replace { latest } = self.mode else { return None };
        version.filter(|version| self.columns[*version].exceeds(from, latest)).zip(Some(ValueError::VersionAhead))
    }

    /// The cells of a row are there: adds its weight and its partition.
    fn register(&mut self, weight: i64, changes: u64, text_bytes: usize) -> Result<(), AddRowError> {
        self.push_weight(self.row_partitions.len(), weight);
        let key = &self.columns[self.table.partition_by];
        let partition = key.partition(self.row_partitions.len(), self.row_partitions.partitions(), &mut self.scratch);
        self.row_partitions.push(partition);
        self.changes[usize::from(partition.0)] += changes;
        self.bytes += self.row_bytes + text_bytes;
        if (self.row_partitions.len() - self.old.0) as u64 > self.limits.rows {
            return Err(AddRowError::TooManyRows(self.limits.rows));
        }
        if self.old.1.max(self.bytes - self.old.1) > self.limits.decoded_bytes {
            return Err(AddRowError::TooManyBytes(self.limits.decoded_bytes));
        }
        Ok(())
    }

    /// May `push_lines` be used for lines like these?
    pub fn takes_lines(&self, mapping: &FieldMapping) -> bool {
        let is_compared = |column: usize| mapping.columns[column].is_some() && self.options.constant(column).is_some();
        !self.options.is_partial && self.arrays.is_empty() && !(0..self.columns.len()).any(is_compared)
    }

    /// Adds many lines, each one change, if all are valid and within the limits: the same as `push` for each, only faster.
    /// Otherwise nothing is added, and `push` line by line finds the one at fault.
    #[must_use]
    pub fn push_lines(&mut self, lines: &Lines<'_>, mapping: &FieldMapping) -> bool {
        let before = self.row_partitions.len();
        let rows = before as u64 + lines.len() as u64;
        let most_bytes = self.bytes + lines.len() * self.row_bytes + lines.bytes().len();
        if rows > self.limits.rows || most_bytes > self.limits.decoded_bytes {
            return false;
        }
        // Delimiters are ASCII, so fields are valid UTF-8 if the lines are.
        let valid = std::str::from_utf8(lines.bytes()).is_ok();
        if !(valid && self.fill(lines, mapping) && self.too_late(before).is_none()) {
            self.drop_cells();
            self.weights.truncate(before);
            return false;
        }
        let key = &self.columns[self.table.partition_by];
        for partition in key.partitions(before, self.row_partitions.partitions(), &mut self.scratch) {
            self.row_partitions.push(partition);
            self.changes[usize::from(partition.0)] += 1;
        }
        if self.weights.is_empty() || self.weights[before..].contains(&1) {
            self.is_lacking.iter_mut().zip(&mapping.columns).for_each(|(lacks, field)| *lacks |= field.is_none());
        }
        let texts: usize = self.columns.iter().map(ColumnRows::text_bytes).sum();
        self.bytes = self.row_partitions.len() * self.row_bytes + texts;
        true
    }

    fn fill(&mut self, lines: &Lines<'_>, mapping: &FieldMapping) -> bool {
        let columns = self.table.columns.iter().zip(&mut self.columns).zip(&mapping.columns);
        for (at, ((column, to), field)) in columns.enumerate() {
            match field {
                Some(index) if to.fill(column, lines.field(*index)) => {}
                None if to.repeat(column, self.options.constant(at), lines.len()) => {}
                _ => return false,
            }
        }
        let Some(operations) = mapping.operation.map(|index| lines.field(index)) else {
            if !self.weights.is_empty() {
                self.weights.resize(self.weights.len() + lines.len(), 1);
            }
            return true;
        };
        let before = self.row_partitions.len();
        for (line, operation) in operations.cells().enumerate() {
            let Some(weight) = weight(operation, self.replaces()) else { return false };
            self.push_weight(before + line, weight);
        }
        true
    }

    /// `row` is the index of the next row.
    fn push_weight(&mut self, row: usize, weight: i64) {
        if weight != 1 && self.weights.is_empty() {
            self.weights = vec![1; row];
        }
        if weight != 1 || !self.weights.is_empty() {
            self.weights.push(weight);
        }
    }

    /// The rows by partition; partitions without rows are absent.
    pub fn finish(self) -> Vec<PartitionRows> {
        let Self { table, columns, row_partitions, changes, weights, .. } = self;
        let order = row_partitions.into_order();
        // Each column's unsorted values are freed before the next column is sorted.
        let columns = columns.into_iter().zip(&table.columns);
        let columns: Vec<_> = columns.map(|(rows, column)| rows.sort(column.kind, &order)).collect();
        let rows = RecordBatch::try_new(table.schema.clone(), columns)
            .expect("columns were made by the schema, one value each per row");
        let weights = order.values(&weights);
        let part = |(partition, range): (PartitionId, Range<usize>)| {
            let rows = rows.slice(range.start, range.len());
            let weights = weights.get(range).unwrap_or_default();
            part(&table, partition, rows, weights, changes[usize::from(partition.0)])
        };
        order.parts().map(part).collect()
    }
}

fn part(table: &Table, partition: PartitionId, rows: RecordBatch, weights: &[i64], changes: u64) -> PartitionRows {
    let hours = hours(rows.column(table.time));
    let weighted = weights.iter().any(|weight| *weight != 1);
    let rows = match weighted {
        false => rows,
        true => {
            let mut columns = rows.columns().to_vec();
            columns.push(Arc::new(Int64Array::from(weights.to_vec())));
            RecordBatch::try_new(body_schema(table, true, false), columns).expect("one weight per row")
        }
    };
    PartitionRows { partition, rows, weighted, changes, hours }
}
