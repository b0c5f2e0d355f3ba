//! Where one chunk ends and the next begins. Pure.
//!
//! Invariant: it has only columns whose converted values are in the database's order: integers and UUIDs.

use std::cmp::Ordering;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use holdfast_model::rows::{as_unreadable, weights};
use holdfast_model::schema::{ColumnType, Table};
use serde::{Deserialize, Serialize};

use crate::binlog::column_mapping::ColumnMapping;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::{self, ColumnConversion, DeclaredColumn, UsedColumn};

const UUID_BYTES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyPart {
    Int(i64),
    /// In lower case, with its hyphens.
    Uuid(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBound {
    /// Among those of the `[[table]]`.
    pub columns: Vec<usize>,
    pub values: Vec<KeyPart>,
}

/// The `[[table]]`'s columns by which it can be read in chunks: as many of the first ones of its primary key as have a known order.
pub fn chunk_order(
    table: &Table,
    mapping: &ColumnMapping,
    primary_key: &[String],
    is_uuid: impl Fn(&DeclaredColumn) -> bool,
) -> Vec<usize> {
    let has_order = |at: usize, declared: &DeclaredColumn| match (&mapping.used[at].conversion, table.columns[at].kind)
    {
        _ if table.columns[at].dropped || table.columns[at].is_origin() => false,
        (ColumnConversion::Int { .. }, ColumnType::Int) => declared.base() != "boolean",
        (ColumnConversion::Binary { length }, _) => *length == Some(UUID_BYTES),
        _ => is_uuid(declared),
    };
    let place = |name: &String| {
        mapping.read_columns().enumerate().position(|(at, declared)| declared.name == *name && has_order(at, declared))
    };
    primary_key.iter().map_while(place).collect()
}

/// The columns with which all of these orders begin.
pub fn shared_order(orders: impl Iterator<Item = Vec<usize>>) -> Vec<usize> {
    let shared = |one: Vec<usize>, other: Vec<usize>| {
        one.into_iter().zip(other).map_while(|(one, other)| (one == other).then_some(one)).collect()
    };
    orders.reduce(shared).unwrap_or_default()
}

impl KeyBound {
    /// As `of_row`, with the greatest number in place of one that is too large.
    pub fn at_most(columns: &[usize], used: &[UsedColumn], cells: &[SourceCell<'_>]) -> Option<Self> {
        let mut cells = cells.to_vec();
        for cell in &mut cells {
            if let SourceCell::Uint(number) = cell {
                *number = (*number).min(i64::MAX as u64);
            }
        }
        Self::of_row(columns, used, &cells)
    }

    /// `None`: the row's key cannot be read.
    pub fn of_row(columns: &[usize], used: &[UsedColumn], cells: &[SourceCell<'_>]) -> Option<Self> {
        let part = |at: &usize| match &used[*at].conversion {
            conversion @ ColumnConversion::Int { .. } => {
                column_conversion::int(cells[*at], conversion).ok().map(KeyPart::Int)
            }
            conversion => {
                let mut text = Vec::new();
                column_conversion::text(cells[*at], conversion, &mut text).ok()?;
                String::from_utf8(text).ok().map(KeyPart::Uuid)
            }
        };
        Some(Self { columns: columns.to_vec(), values: columns.iter().map(part).collect::<Option<_>>()? })
    }

    /// Is it greater than the row's key?
    pub fn is_above(&self, rows: &RecordBatch, row: usize) -> bool {
        let compare = |(at, value): (&usize, &KeyPart)| match value {
            KeyPart::Int(own) => own.cmp(&rows.column(*at).as_primitive::<Int64Type>().value(row)),
            KeyPart::Uuid(own) => own.as_str().cmp(rows.column(*at).as_string::<i32>().value(row)),
        };
        self.columns.iter().zip(&self.values).map(compare).find(|order| order.is_ne()) == Some(Ordering::Greater)
    }

    /// An unsigned number beyond 63 bits cannot be read, and its row has 0 or null in its place.
    pub fn may_lack_key(&self, rows: &RecordBatch, row: usize) -> bool {
        let is_placeholder = |at: &usize| {
            rows.column(*at).as_primitive_opt::<Int64Type>().is_some_and(|all| all.is_null(row) || all.value(row) == 0)
        };
        weights(rows).is_some_and(|all| as_unreadable(all[row]).is_some()) && self.columns.iter().any(is_placeholder)
    }

    /// Of rows in the order of their keys, those below it.
    pub fn rows_below(&self, rows: &RecordBatch) -> RecordBatch {
        rows.slice(0, (0..rows.num_rows()).rfind(|row| self.is_above(rows, *row)).map_or(0, |last| last + 1))
    }
}
