//! Derives what the columns of a source are: which are money, and which would make a measure wrong. Pure.
//!
//! Invariant: a name in `[money]` gives a column its kind. It never ends a doubt about its currency, its unit or its rows.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use holdfast_model::aggregate_call::AggregateCall;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::parse_whole;
use holdfast_model::metric::{Aggregate, Function, MetricTable};
use holdfast_model::schema::Table;
use sqlparser::ast;

use super::source::{ColumnKind, place_of};
use super::value_rows::ValueRows;
use super::view_currencies::ViewCurrencies;
use super::view_rows::ViewRows;
use super::{amounts, view_columns};
use crate::relational::RelationalPlan;

/// What a source's column may do to a measure over it.
#[derive(Debug, Clone, Default)]
pub struct ColumnRisks {
    pub rows: ValueRows,
    /// The source's column with the currency may not be its own.
    pub has_foreign_currency: bool,
    /// Some of its values are in minor units, and some in whole ones.
    pub mixes_units: bool,
}

pub fn risks_in(table: &MetricTable) -> Vec<ColumnRisks> {
    let rows = (0..table.schema.fields().len()).map(|place| ValueRows::in_source(repeats_in(table, place)));
    rows.map(|rows| ColumnRisks { rows, ..ColumnRisks::default() }).collect()
}

/// It needs a stack of `PLANNER_STACK_BYTES`.
pub fn risks_of_view(plan: &RelationalPlan, catalog: &Catalog) -> Vec<ColumnRisks> {
    let rows = ViewRows::new(plan);
    let currencies = ViewCurrencies::new(plan, &rows, catalog);
    let currency = catalog.money().currency_field(&plan.schema()).map(|place| plan.result.columns[place]);
    let all = plan.result.columns.iter().zip(view_columns::meanings(plan, catalog));
    all.map(|(column, meaning)| ColumnRisks {
        rows: rows.in_source(*column),
        has_foreign_currency: currency.is_some_and(|currency| currencies.of(*column, &[currency]).is_empty()),
        mixes_units: meaning.mixes_units(),
    })
    .collect()
}

/// Is it a parent's value, which each of its children has, or a metric's sum of such values?
pub fn repeats_in(table: &MetricTable, place: usize) -> bool {
    let rows = &table.metric.table;
    let Some(parent) = &rows.parent else { return false };
    let is_only_child = !rows.key.is_empty() && rows.key.iter().all(|it| *it == parent.column);
    let repeats = |column: usize| rows.columns[column].inherited && !is_only_child;
    if table.is_of_rows() {
        return rows.columns_of_rows().get(place).is_some_and(|column| repeats(*column));
    }
    let aggregate = place.checked_sub(1 + table.metric.group.len()).and_then(|at| table.metric.aggregates.get(at));
    let argument = aggregate.filter(|it| matches!(it.function, Function::Sum | Function::Avg)).and_then(argument_of);
    let column = |name: &str| place_of(name, &rows.schema).map(|column| ValueRows::in_source(repeats(column)));
    argument.is_some_and(|argument| ValueRows::over_source(&argument, &column).repeats_in_source())
}

fn argument_of(aggregate: &Aggregate) -> Option<ast::Expr> {
    let Ok(ast::Expr::Function(call)) = parse_whole(&aggregate.sql) else { return None };
    AggregateCall::recognise(&call, &aggregate.sql).ok()??.argument
}

fn is_decimal(field: &Field) -> bool {
    matches!(field.data_type(), DataType::Decimal128(_, 1..))
}

/// For a view's columns: by the table's column that one is, or else by its own name and type.
pub fn guessed_kinds(plan: &RelationalPlan, catalog: &Catalog) -> Vec<ColumnKind> {
    let schema = plan.schema();
    let origins = plan.result.columns.iter().map(|column| &plan.facts.columns[*column].origin);
    let kind =
        |(field, origin): (&Arc<Field>, &Option<(Arc<MetricTable>, usize)>)| match (origin, kind_of(field, catalog)) {
            (Some((table, place)), own) => match kind_in(table, *place, catalog) {
                ColumnKind::Plain => own,
                traced => traced,
            },
            (None, ColumnKind::Plain) if is_decimal(field) => ColumnKind::LikelyAmount,
            (None, own) => own,
        };
    schema.fields().iter().zip(origins).map(kind).collect()
}

/// What a view computes follows from its expression, unless `[money]` names the column.
pub fn derived_kinds(plan: &RelationalPlan, guessed: &[ColumnKind], catalog: &Catalog) -> Vec<ColumnKind> {
    let mut kinds: Vec<_> = view_columns::meanings(plan, catalog).iter().map(|it| it.kind).collect();
    let schema = plan.schema();
    for (place, kind) in kinds.iter_mut().enumerate() {
        let is_named = matches!(kind_of(schema.field(place), catalog), ColumnKind::Amount | ColumnKind::MinorAmount);
        // A table's column stays what it is there. Without a list, any decimal is taken for money there, too.
        let is_as_in_table =
            plan.facts.columns[plan.result.columns[place]].origin.is_some() || catalog.money().amounts.is_none();
        if is_named || is_as_in_table && matches!(kind, ColumnKind::Plain | ColumnKind::LikelyAmount) {
            *kind = guessed[place];
        }
    }
    kinds
}

pub fn kind_of(field: &Field, catalog: &Catalog) -> ColumnKind {
    match catalog.money() {
        money if money.is_in_minor_units(field.name()) => ColumnKind::MinorAmount,
        money if money.amounts.is_none() && is_decimal(field) => ColumnKind::LikelyAmount,
        money if money.amounts.is_some() && money.is_amount(field.name(), field.data_type()) => ColumnKind::Amount,
        _ => ColumnKind::Plain,
    }
}

pub fn kind_in(table: &MetricTable, place: usize, catalog: &Catalog) -> ColumnKind {
    let metric = &table.metric;
    match place.checked_sub(1 + metric.group.len()).and_then(|at| metric.aggregates.get(at)) {
        Some(Aggregate { function: Function::Avg | Function::CountDistinct, .. }) => ColumnKind::Unsummable,
        Some(Aggregate { function: Function::Count, .. }) => ColumnKind::Plain,
        Some(aggregate) => kind_of_aggregate(aggregate, &metric.table, catalog),
        None => kind_of(table.schema.field(place), catalog),
    }
}

/// An aggregate over an amount is one.
fn kind_of_aggregate(aggregate: &Aggregate, table: &Table, catalog: &Catalog) -> ColumnKind {
    let of_column = |name: &str| {
        place_of(name, &table.schema).map_or(ColumnKind::Plain, |it| kind_of(table.schema.field(it), catalog))
    };
    let has_minor_units = table.columns.iter().any(|column| catalog.money().is_in_minor_units(&column.name));
    let needs_kind = has_minor_units || catalog.money().currency_column(table).is_some();
    let unclear = if needs_kind { ColumnKind::Unsummable } else { ColumnKind::Plain };
    argument_of(aggregate).and_then(|argument| amounts::kind(&argument, &of_column)).unwrap_or(unclear)
}
