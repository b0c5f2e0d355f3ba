//! The table that holds a maintained view's rows, as it follows from the view's SQL. Pure.
//!
//! Invariant: its digest changes with everything that decides which rows it has, apart from the rows of its inputs.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::type_name;
use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION, Table, TableConfig, is_plain_name};
use holdfast_model::sql_error::SqlError;
use holdfast_model::suggestions::advice;
use holdfast_model::view::View;
use sqlparser::tokenizer::Span;
use xxhash_rust::xxh3::xxh3_64;

use super::planner::{self, refusal};
use crate::QueryError;

/// Leaves ten digits before the point.
const MOST_SCALE: u8 = 18;

pub struct ViewTablePlan {
    pub table: TableConfig,
    /// In the order of their names.
    pub inputs: Vec<Arc<Table>>,
}

/// `catalog`: all views are plain ones there.
pub fn plan(view: &View, catalog: &Catalog) -> Result<ViewTablePlan, QueryError> {
    let stages = planner::plan(view, catalog)?;
    let mut columns = Vec::new();
    for (name, column) in &stages.result {
        if !is_plain_name(name) || name.starts_with('_') {
            return Err(refusal(view, &format!("'{name}' is no name for a stored column"), "name it with as"));
        }
        let data_type = &stages.columns[*column].data_type;
        let kind = stored_type(data_type).ok_or_else(|| {
            refusal(
                view,
                &format!("no table can store '{name}', which is {}", type_name(data_type)),
                "round or cast it",
            )
        })?;
        columns.push((name.clone(), kind));
    }
    let named = |key: &str, wanted: &String| {
        let found = columns.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
        let known = || advice(wanted, columns.iter().map(|(name, _)| name.as_str()));
        let unknown = || format!("the {key} '{wanted}' is not a column of the view{}", known());
        found.map(|(name, _)| name.clone()).ok_or_else(|| SqlError::at(&view.sql, Span::empty(), unknown()))
    };
    let partition_by = view.owner.as_ref().map(|owner| named("owner", owner)).transpose()?;
    let time = view.time.as_ref().map(|time| named("time", time)).transpose()?;
    let mut inputs: Vec<_> = stages.scans.iter().map(|scan| scan.table.clone()).collect();
    inputs.sort_by(|one, other| one.name.cmp(&other.name));
    inputs.dedup_by(|one, other| one.name == other.name);
    // Stored digests are compared with this text, so its form must not change.
    let mut described = stages.texts.join("\0");
    described.extend(inputs.iter().map(|input| format!("\0{} {}", input.name, input.row_choice)));
    described.extend(columns.iter().map(|(name, kind)| format!("\0{name} {kind}")));
    let table = TableConfig {
        name: view.name.clone(),
        was: None,
        dropped: false,
        key: Vec::new(),
        version: None,
        partition_by,
        time,
        parent: None,
        filter: None,
        datetime_zone: None,
        keep_days: view.keep_days,
        archived_after_days: None,
        captured_from: None,
        unconfirmed: view.unconfirmed || stages.reads_unconfirmed_view || inputs.iter().any(|it| it.is_unconfirmed),
        // TOML has no larger numbers, and 0 means none.
        view_digest: Some(xxh3_64(described.as_bytes()) >> 1 | 1),
        columns: columns.into_iter().map(|(name, kind)| (name, kind.to_string().into())).collect(),
    };
    Ok(ViewTablePlan { table, inputs })
}

/// Decimals get all digits, so that a wider input does not change the type.
fn stored_type(data_type: &DataType) -> Option<ColumnType> {
    use ColumnType::{Bool, Date, Double, Int, Text, Timestamp};
    match data_type {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => {
            let scale = u8::try_from(*scale).ok().filter(|scale| *scale <= MOST_SCALE)?;
            Some(ColumnType::Decimal { precision: MAX_COLUMN_PRECISION, scale })
        }
        other => [Int, Double, Text, Bool, Timestamp, Date].into_iter().find(|kind| kind.arrow() == *other),
    }
}
