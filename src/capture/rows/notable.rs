//! Rows that an operator should hear of. Pure.
//!
//! Invariant: a row is named by its table and its key.

use std::sync::Arc;

use holdfast_model::schema::Table;

use super::cell::SourceCell;
use super::table_names::TableName;

/// Of each kind the last one.
#[derive(Debug, Default)]
pub struct NotableRows {
    /// It has a value that cannot be read; with the reason.
    pub unreadable: Option<String>,
    /// An update has moved it across `captured_from`; with the name of its `[[table]]`.
    pub crossing: Option<(Arc<str>, String)>,
}

/// Names the row by its key, and the value that cannot be read.
pub fn unreadable_row(
    name: &TableName,
    table: &Table,
    cells: &[SourceCell<'_>],
    column: usize,
    error: &impl std::fmt::Display,
) -> String {
    format!("{}: {}: {error}", row_name(name, table, cells), table.columns[column].name)
}

pub fn row_name(name: &TableName, table: &Table, cells: &[SourceCell<'_>]) -> String {
    let key = |index: &usize| format!("{}={}", table.columns[*index].name, cells[*index].shown());
    format!(
        "{name}, {}",
        table.key.iter().filter(|at| !table.columns[**at].is_source_name()).map(key).collect::<Vec<_>>().join(", ")
    )
}
