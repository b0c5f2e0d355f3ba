//! What a sender says of all its rows, beside them. Pure.
//!
//! Invariant: each constant is a value of its column.

use std::collections::BTreeMap;

use holdfast_model::schema::Table;

use super::cell_reader::{CellReader, ValueForms};
use super::column_builders::ColumnRows;
use super::row_error::excerpt;

/// By the names of columns, what stood beside their numbers.
pub type Currencies = BTreeMap<String, String>;

#[derive(Debug, Clone, Default)]
pub struct RowOptions {
    /// Rows name only what changes.
    pub is_partial: bool,
    /// Those of earlier rows of the same load.
    pub currencies: Currencies,
    /// By the indexes of columns.
    constants: BTreeMap<usize, Box<[u8]>>,
}

impl RowOptions {
    pub fn new(is_partial: bool) -> Self {
        Self { is_partial, ..Self::default() }
    }

    /// Gives every row this value.
    pub fn set(&mut self, table: &Table, name: &str, value: &str) -> Result<(), String> {
        let Some(index) = table.column(name) else {
            let known = table.columns.iter().filter(|column| !column.dropped).map(|column| column.name.as_str());
            let (name, known) = (excerpt(name.as_bytes()), known.collect::<Vec<_>>().join(", "));
            return Err(format!("there is no column '{name}' to set; columns are {known}"));
        };
        if value.is_empty() {
            return Err(format!("the value to set in '{name}' is empty"));
        }
        let (column, value) = (&table.columns[index], value.as_bytes());
        let mut rows = ColumnRows::new(column.kind, CellReader::new(ValueForms::default(), table.zone));
        rows.push(column, Some(value)).map_err(|error| format!("'{name}' cannot be '{}': {error}", excerpt(value)))?;
        self.constants.insert(index, value.into()).map_or(Ok(()), |_| Err(format!("'{name}' is set twice")))
    }

    #[inline]
    pub fn constant(&self, column: usize) -> Option<&[u8]> {
        self.constants.get(&column).map(|value| &**value)
    }
}
