//! Rows that an operator should hear of. Pure.
//!
//! Invariant: a row is named by its table and its key.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::Int64Type;
use holdfast_model::schema::Table;

use super::cell::SourceCell;
use super::table_names::TableName;

pub const UNREADABLE_ROW: &str =
    "a row has a value that cannot be read; answers lack it until it is repaired in the source";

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
        table
            .key
            .iter()
            .filter(|at| !table.columns[**at].is_origin() && !table.columns[**at].inherited)
            .map(key)
            .collect::<Vec<_>>()
            .join(", ")
    )
}

/// As `row_name`, of converted values. Only ints and texts are named.
pub fn converted_row_name(table: &Table, columns: &[ArrayRef], row: usize) -> String {
    let key = |at: &usize| {
        let int = columns[*at].as_primitive_opt::<Int64Type>().map(|values| SourceCell::Int(values.value(row)));
        let cell = int.or_else(|| Some(SourceCell::Text(columns[*at].as_string_opt::<i32>()?.value(row))))?;
        Some(format!(", {}={}", table.columns[*at].name, cell.shown()))
    };
    table.present_name.to_string() + &table.key.iter().filter_map(key).collect::<String>()
}
