//! The tables and views that a caller may read, with their columns. Pure.
//!
//! Invariant: what the caller may not read is not listed.

use std::sync::Arc;

use arrow::datatypes::FieldRef;

use super::column_meaning::meaning;
use crate::model::catalog::Catalog;
use crate::model::metric::MetricTable;
use crate::rpc::caller::Caller;

pub enum VisibleTable<'a> {
    Stored(&'a Arc<MetricTable>),
}

pub struct VisibleColumn {
    pub field: FieldRef,
    pub meaning: String,
    /// Is it one of those that tell rows apart?
    pub is_key: bool,
}

/// Sorted by name.
pub fn all<'a>(catalog: &'a Catalog, caller: &Caller) -> Vec<VisibleTable<'a>> {
    let of_rows =
        catalog.tables().iter().filter(|_| caller.sees_rows).filter_map(|table| catalog.row_table(&table.name));
    let stored = catalog.metric_tables().iter().chain(of_rows);
    let mut all: Vec<_> = stored.map(VisibleTable::Stored).collect();
    all.sort_by(|one, other| one.name().cmp(other.name()));
    all
}

pub fn find<'a>(name: &str, catalog: &'a Catalog, caller: &Caller) -> Option<VisibleTable<'a>> {
    all(catalog, caller).into_iter().find(|table| table.name().eq_ignore_ascii_case(name))
}

impl VisibleTable<'_> {
    pub fn name(&self) -> &str {
        match self {
            Self::Stored(table) if table.is_of_rows() => &table.metric.table.present_name,
            Self::Stored(table) => &table.name,
        }
    }

    pub fn is_view(&self) -> bool {
        !matches!(self, Self::Stored(_))
    }

    pub fn comment(&self) -> String {
        match self {
            Self::Stored(table) if table.is_of_rows() => "rows".into(),
            Self::Stored(table) => format!("the metric {} by {}", table.metric.name, table.window.as_str()),
        }
    }

    pub fn columns(&self, catalog: &Catalog) -> Vec<VisibleColumn> {
        match self {
            Self::Stored(table) => {
                let column = |index: usize| VisibleColumn {
                    field: table.schema.fields()[index].clone(),
                    meaning: meaning(table, index, catalog.calendar()),
                    is_key: is_key(table, index),
                };
                (0..table.schema.fields().len()).map(column).collect()
            }
        }
    }
}

fn is_key(table: &MetricTable, index: usize) -> bool {
    if !table.is_of_rows() {
        return index <= table.metric.group.len();
    }
    let rows = &table.metric.table;
    let is_part = |column| column == rows.partition_by || rows.key.contains(&column);
    !rows.key.is_empty() && rows.column(table.schema.field(index).name()).is_some_and(is_part)
}
