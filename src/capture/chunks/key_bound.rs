//! Where one chunk ends and the next begins. Pure.
//!
//! Invariant: it has only columns whose order is known: integers and UUIDs, and texts with their collation.

use holdfast_model::schema::{ColumnType, Table};
use serde::{Deserialize, Serialize};

use crate::binlog::column_mapping::ColumnMapping;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::{self, ColumnConversion, DeclaredColumn, UsedColumn};

const UUID_BYTES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyPart {
    Int(i64),
    /// In lower case, with its hyphens.
    Uuid(String),
    /// Only the database can compare it.
    Text(String),
}

/// As the database names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCollation {
    pub name: String,
    /// Only MySQL has one for each column.
    pub charset: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedColumn {
    /// Among those of the `[[table]]`.
    pub index: usize,
    /// That of a text.
    pub collation: Option<KeyCollation>,
}

/// What only the database knows of a column of its primary key.
pub enum DeclaredOrder {
    Uuid,
    Collated(KeyCollation),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBound {
    pub columns: Vec<OrderedColumn>,
    pub values: Vec<KeyPart>,
}

/// The `[[table]]`'s columns by which it can be read in chunks: as many of the first ones of its primary key as have a known order.
pub fn chunk_order(
    table: &Table,
    mapping: &ColumnMapping,
    primary_key: &[String],
    declared_order: impl Fn(&DeclaredColumn) -> Option<DeclaredOrder>,
) -> Vec<OrderedColumn> {
    let ordered = |(index, declared): (usize, &DeclaredColumn)| {
        let column = &table.columns[index];
        let collation = match (&mapping.used[index].conversion, column.kind) {
            _ if column.dropped || column.is_origin() => return None,
            (ColumnConversion::Int { .. }, ColumnType::Int) if declared.base() != "boolean" => None,
            (ColumnConversion::Binary { length: Some(UUID_BYTES) }, _) => None,
            _ => match declared_order(declared)? {
                DeclaredOrder::Uuid => None,
                DeclaredOrder::Collated(collation) => Some(collation),
            },
        };
        Some(OrderedColumn { index, collation })
    };
    let find = |name: &String| mapping.read_columns().enumerate().filter(|(_, it)| it.name == *name).find_map(ordered);
    primary_key.iter().map_while(find).collect()
}

/// The columns with which all of these orders begin.
pub fn shared_order(orders: impl Iterator<Item = Vec<OrderedColumn>>) -> Vec<OrderedColumn> {
    let shared = |one: Vec<OrderedColumn>, other: Vec<OrderedColumn>| {
        one.into_iter().zip(other).map_while(|(one, other)| (one == other).then_some(one)).collect()
    };
    orders.reduce(shared).unwrap_or_default()
}

impl OrderedColumn {
    pub fn text_part(&self, text: String) -> KeyPart {
        if self.collation.is_some() { KeyPart::Text(text) } else { KeyPart::Uuid(text) }
    }
}

impl KeyBound {
    pub fn has_text(&self) -> bool {
        self.columns.iter().any(|column| column.collation.is_some())
    }

    /// `None`: the row's key cannot be read.
    pub fn of_row(columns: &[OrderedColumn], used: &[UsedColumn], cells: &[SourceCell<'_>]) -> Option<Self> {
        let part = |column: &OrderedColumn| match &used[column.index].conversion {
            conversion @ ColumnConversion::Int { .. } => {
                column_conversion::int(cells[column.index], conversion).ok().map(KeyPart::Int)
            }
            conversion => {
                let mut text = Vec::new();
                column_conversion::text(cells[column.index], conversion, &mut text).ok()?;
                String::from_utf8(text).ok().map(|text| column.text_part(text))
            }
        };
        Some(Self { columns: columns.to_vec(), values: columns.iter().map(part).collect::<Option<_>>()? })
    }

    /// As `of_row`, for a row that is not below `from`. If one of its numbers is too large, it gives a key between the two.
    pub fn at_most(
        columns: &[OrderedColumn],
        from: Option<&Self>,
        used: &[UsedColumn],
        cells: &[SourceCell<'_>],
    ) -> Option<Self> {
        let is_too_large =
            |column: &OrderedColumn| matches!(cells[column.index], SourceCell::Uint(it) if it > i64::MAX as u64);
        let Some(first) = columns.iter().position(is_too_large) else { return Self::of_row(columns, used, cells) };
        // The columns behind that number may make the key lower than `from`.
        if let Some(from) = from.filter(|from| from.values[first] == KeyPart::Int(i64::MAX)) {
            return Some(from.clone());
        }
        let mut lowered = cells.to_vec();
        columns.iter().filter(|it| is_too_large(it)).for_each(|it| lowered[it.index] = SourceCell::Int(i64::MAX));
        Self::of_row(columns, used, &lowered)
    }
}
