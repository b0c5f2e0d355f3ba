//! Finds the table that a query names: of results, or of rows.
//!
//! Invariant: the error for an unknown name says which tables there are.

use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_model::suggestions::{advice, nearest};
use sqlparser::ast::Ident;

use std::sync::Arc;

use crate::QueryError;

pub fn find<'a>(name: &Ident, catalog: &'a Catalog, text: &str) -> Result<&'a Arc<MetricTable>, QueryError> {
    if let Some(table) = catalog.metric_table(&name.value).or_else(|| catalog.row_table(&name.value)) {
        return Ok(table);
    }
    let all = catalog.metric_tables();
    let known = all.iter().map(|table| &*table.name);
    // People name the metric without its window.
    let is_meant = |table: &&Arc<MetricTable>| table.metric.name.eq_ignore_ascii_case(&name.value);
    let meant: Vec<&str> = all.iter().filter(is_meant).map(|table| &*table.name).collect();
    let (advice, near) = match meant.is_empty() {
        true => (advice(&name.value, known.clone()), nearest(&name.value, known)),
        false => (format!("; its metric tables are {}", meant.join(", ")), meant),
    };
    let message = format!("there is no metric table '{}'{advice}", name.value);
    Err(QueryError::unknown_table(text, name, message, near.into_iter().map(str::to_owned).collect()))
}
