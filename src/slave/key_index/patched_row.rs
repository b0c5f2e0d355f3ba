//! A row with partial updates laid over it, as places in a batch. Pure.
//!
//! Invariant: each column has the value of the latest update that names it, or else that of the row.

use arrow::array::{Array, ArrayRef, DynComparator, RecordBatch, UInt32Array, make_comparator};
use arrow::compute::{SortOptions, take};
use holdfast_model::schema::Table;

#[derive(Debug, Clone)]
pub struct PatchedRow {
    pub row: u32,
    /// Columns that have their value from another row, or have none.
    patched: Vec<(usize, Option<u32>)>,
}

impl PatchedRow {
    pub fn of(row: u32) -> Self {
        Self { row, patched: Vec::new() }
    }

    fn source(&self, column: usize) -> Option<u32> {
        self.patched.iter().find(|(patched, _)| *patched == column).map_or(Some(self.row), |(_, source)| *source)
    }
}

/// The batch to which such rows refer.
pub struct PatchSource<'a> {
    table: &'a Table,
    rows: &'a RecordBatch,
    /// Of the columns that are neither in the key nor dropped.
    comparators: Vec<(usize, DynComparator)>,
}

impl<'a> PatchSource<'a> {
    pub fn new(table: &'a Table, rows: &'a RecordBatch) -> Self {
        let comparator = |values| make_comparator(values, values, SortOptions::default()).expect("a table's column");
        let columns = table.columns.iter().enumerate().filter(|(_, column)| column.nullable && !column.dropped);
        Self { table, rows, comparators: columns.map(|(at, _)| (at, comparator(rows.column(at).as_ref()))).collect() }
    }

    fn has_value(&self, column: usize, row: u32) -> bool {
        self.rows.column(column).is_valid(row as usize)
    }

    /// Lays an update under those that `to` has. `empties`: its values only name columns. False: later ones hide all of it.
    pub fn patch(&self, to: &mut PatchedRow, update: u32, empties: bool) -> bool {
        let before = to.patched.len();
        for (column, _) in &self.comparators {
            if self.has_value(*column, update) && to.patched.iter().all(|(patched, _)| patched != column) {
                let is_emptied = empties && self.table.version != Some(*column);
                to.patched.push((*column, (!is_emptied).then_some(update)));
            }
        }
        to.patched.len() > before
    }

    /// For each column of two rows with one key: which of them have a value, and whether it is the same.
    fn compare(&self, one: &PatchedRow, other: &PatchedRow) -> impl Iterator<Item = ([bool; 2], bool)> {
        self.comparators.iter().map(move |(column, compare)| {
            let sources = [one, other].map(|row| row.source(*column).filter(|row| self.has_value(*column, *row)));
            let is_same = match sources {
                [Some(one), Some(other)] => compare(one as usize, other as usize).is_eq(),
                [one, other] => one == other,
            };
            (sources.map(|source| source.is_some()), is_same)
        })
    }

    /// `None`: the key has no row.
    pub fn are_equal(&self, one: Option<&PatchedRow>, other: Option<&PatchedRow>) -> bool {
        match (one, other) {
            (Some(one), Some(other)) => self.compare(one, other).all(|(_, is_same)| is_same),
            _ => one.is_none() && other.is_none(),
        }
    }

    /// Has the row all values that the update sets?
    pub fn has_all_of(&self, row: &PatchedRow, update: u32) -> bool {
        self.compare(row, &PatchedRow::of(update)).all(|([_, is_set], is_same)| is_same || !is_set)
    }

    /// Do two updates set a column to different values?
    pub fn contradict(&self, one: u32, other: u32) -> bool {
        self.compare(&PatchedRow::of(one), &PatchedRow::of(other)).any(|(are_set, same)| are_set == [true; 2] && !same)
    }

    /// The table's columns of these rows.
    pub fn columns<'r>(&self, rows: &(impl Iterator<Item = &'r PatchedRow> + Clone)) -> Vec<ArrayRef> {
        let column = |column: usize| {
            let sources: UInt32Array = rows.clone().map(|row| row.source(column)).collect();
            take(self.rows.column(column), &sources, None).expect("they are in the batch")
        };
        (0..self.table.columns.len()).map(column).collect()
    }
}
