//! Derives what the columns of a source are: which are money, and which would make a measure wrong. Pure.
//!
//! Invariant: a name in `[money]` makes a column money. It never ends a doubt about its currency, its unit or its rows.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use holdfast_model::aggregate_call::AggregateCall;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::parse_whole;
use holdfast_model::metric::{Aggregate, Function, MetricTable};
use holdfast_model::schema::Table;
use sqlparser::ast;

use super::amounts;
use super::own_rates::{Factors, OwnConversion};
use super::source::{ColumnKind, place_of};
use super::stored_money::StoredMoney;
use super::value_rows::ValueRows;
use super::view_columns::Meanings;
use super::view_currencies::ViewCurrencies;
use super::view_rows::ViewRows;
use crate::relational::RelationalPlan;

/// What a source's column may do to a measure over it.
#[derive(Debug, Clone, Default)]
pub struct ColumnRisks {
    pub rows: ValueRows,
    /// The source's column with the currency may not be its own.
    pub has_foreign_currency: bool,
    /// It has amounts of `[money]`, and not even a query can tell their currencies, as after a union without them.
    pub has_lost_currency: bool,
    /// What its values show of their unit, whatever its name says. `Plain`: nothing.
    pub unit: ColumnKind,
    /// The source's columns that may be its exchange rate.
    pub rates: Vec<usize>,
    pub conversion: OwnConversion,
}

impl ColumnRisks {
    /// May its values be in another unit than a column of this kind has?
    pub fn has_other_unit_than(&self, kind: ColumnKind) -> bool {
        match self.unit {
            ColumnKind::Plain => false,
            ColumnKind::UnclearAmount => true,
            unit => (unit == ColumnKind::MinorAmount) != (kind == ColumnKind::MinorAmount),
        }
    }
}

/// Those of a source, by their places.
pub struct SourceFactors<'a> {
    pub schema: &'a Schema,
    pub currency: Option<usize>,
    pub risks: &'a [ColumnRisks],
}

impl Factors<usize> for SourceFactors<'_> {
    fn column(&self, identifier: &ast::Expr) -> Option<usize> {
        let ast::Expr::Identifier(name) = identifier else { return None };
        place_of(&name.value, self.schema)
    }

    fn has_currencies(&self) -> bool {
        self.currency.is_some()
    }

    fn is_currency(&self, column: usize) -> bool {
        self.currency == Some(column)
    }

    fn conversion(&self, column: usize) -> OwnConversion {
        self.risks[column].conversion
    }

    fn is_rate_for(&self, amount: usize, factor: usize, _is_divisor: bool) -> bool {
        self.risks.get(amount).is_some_and(|it| it.rates.contains(&factor))
    }
}

pub fn risks_in(table: &MetricTable, stored: &StoredMoney<'_>) -> Vec<ColumnRisks> {
    let rows = &table.metric.table;
    let catalog = stored.catalog;
    let of_rows = conversion_risks(&rows.schema, stored);
    let factors =
        SourceFactors { schema: &rows.schema, currency: catalog.money().currency_column(rows), risks: &of_rows };
    let mut all = conversion_risks(&table.schema, stored);
    for (place, risks) in all.iter_mut().enumerate() {
        risks.rows = ValueRows::in_source(repeats_in(table, place));
        let fields = stored_fields(table, place);
        risks.has_foreign_currency = fields.iter().any(|field| stored.has_foreign_currency(field));
        if fields.iter().any(|field| stored.has_unclear_unit(field)) {
            risks.unit = ColumnKind::UnclearAmount;
        }
        if let Some(aggregate) = aggregate_at(table, place) {
            let is_count = matches!(aggregate.function, Function::Count | Function::CountDistinct);
            let argument = argument_of(aggregate).filter(|_| !is_count);
            risks.conversion = argument.map(|it| OwnConversion::of(&it, &factors)).unwrap_or_default();
        }
    }
    all
}

/// The stored column that this one is, or those of a metric's aggregate.
pub fn stored_fields(table: &MetricTable, place: usize) -> Vec<&Field> {
    match aggregate_at(table, place) {
        Some(aggregate) => inputs_of(aggregate, &table.metric.table).collect(),
        None => vec![table.schema.field(place)],
    }
}

/// The columns of whose values it is made. A count has none.
fn inputs_of<'a>(aggregate: &Aggregate, rows: &'a Table) -> impl Iterator<Item = &'a Field> {
    let is_count = matches!(aggregate.function, Function::Count | Function::CountDistinct);
    let columns = aggregate.argument.iter().filter(|_| !is_count).flat_map(|argument| argument.columns());
    columns.map(|column| rows.schema.field(column)).collect::<Vec<_>>().into_iter()
}

/// By the names and types of a table's columns.
fn conversion_risks(schema: &Schema, stored: &StoredMoney<'_>) -> Vec<ColumnRisks> {
    let catalog = stored.catalog;
    let money = catalog.money();
    let risks = |own: usize| {
        let field = schema.field(own);
        if money.currency_field(schema).is_none() || money.is_factor(field.name()) {
            return ColumnRisks::default();
        }
        let is_money = stored.kind(field).is_money();
        let is_rate = |place: &usize| is_money && *place != own && may_be_rate(schema.field(*place), catalog);
        let may_be_converted = money.names_a_currency(field.name());
        let has_unconverted_term = !may_be_converted && money.lists_as_amount(field.name());
        ColumnRisks {
            rates: (0..schema.fields().len()).filter(is_rate).collect(),
            conversion: OwnConversion { may_be_converted, has_unconverted_term },
            ..ColumnRisks::default()
        }
    };
    (0..schema.fields().len()).map(risks).collect()
}

pub fn has_fractions(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Decimal128(_, 1..) | DataType::Float64)
}

/// It has fractions, or is a text that they may be read from, and `[money]` does not say what it is.
pub fn may_be_rate(field: &Field, catalog: &Catalog) -> bool {
    let money = catalog.money();
    (has_fractions(field.data_type()) || *field.data_type() == DataType::Utf8)
        && !money.is_factor(field.name())
        && !money.lists_as_amount(field.name())
}

/// Does `[money]` list a view's column? A name that one of its tables has, too, may be listed for that one alone.
pub fn is_listed_for_view(plan: &RelationalPlan, place: usize, catalog: &Catalog) -> bool {
    let schema = plan.schema();
    let name = schema.field(place).name();
    catalog.money().lists_as_amount(name) && plan.scans().all(|scan| place_of(name, &scan.table.schema).is_none())
}

/// `kinds`: of its columns. It needs a stack of `PLANNER_STACK_BYTES`.
pub fn risks_of_view(plan: &RelationalPlan, kinds: &[ColumnKind], catalog: &Catalog) -> Vec<ColumnRisks> {
    let rows = ViewRows::new(plan);
    let currencies = ViewCurrencies::new(plan, &rows, catalog);
    let currency = catalog.money().currency_field(&plan.schema()).map(|place| plan.result.columns[place]);
    let mut meanings = Meanings::new(plan, catalog);
    let all = &plan.result.columns;
    for (place, column) in all.iter().enumerate() {
        meanings.take_for(*column, kinds[place], is_listed_for_view(plan, place, catalog));
    }
    let risks = |own: usize| ColumnRisks {
        rows: rows.in_source(all[own]),
        has_foreign_currency: currency.is_some_and(|currency| currencies.of(all[own], &[currency]).is_empty()),
        has_lost_currency: catalog.money().amounts.is_some()
            && plan.facts.columns[all[own]].money.currency.is_some_and(|it| it.column().is_none()),
        unit: meanings.of(all[own]).unit,
        rates: (0..all.len()).filter(|place| meanings.is_rate_for(all[own], all[*place], false)).collect(),
        conversion: meanings.of(all[own]).conversion,
    };
    (0..all.len()).map(risks).collect()
}

fn aggregate_at(table: &MetricTable, place: usize) -> Option<&Aggregate> {
    table.metric.aggregates.get(place.checked_sub(1 + table.metric.group.len())?)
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
    let aggregate = aggregate_at(table, place);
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
            (Some((table, place)), own) => {
                match kind_in(table, *place, &StoredMoney::new(&table.metric.table, catalog)) {
                    ColumnKind::Plain => own,
                    traced => traced,
                }
            }
            (None, ColumnKind::Plain) if is_decimal(field) && !catalog.money().is_factor(field.name()) => {
                ColumnKind::LikelyAmount
            }
            (None, own) => own,
        };
    schema.fields().iter().zip(origins).map(kind).collect()
}

/// What a view computes follows from its expression, unless `[money]` names the column. Minor units stay so under any name.
pub fn derived_kinds(plan: &RelationalPlan, guessed: &[ColumnKind], catalog: &Catalog) -> Vec<ColumnKind> {
    let meanings = Meanings::new(plan, catalog);
    let mut kinds: Vec<_> = plan.result.columns.iter().map(|column| meanings.of(*column).kind).collect();
    let schema = plan.schema();
    for (place, kind) in kinds.iter_mut().enumerate() {
        let is_named = matches!(kind_of(schema.field(place), catalog), ColumnKind::Amount | ColumnKind::MinorAmount);
        // A table's column stays what it is there. Without a list, any decimal is taken for money there, too.
        let is_as_in_table =
            plan.facts.columns[plan.result.columns[place]].origin.is_some() || catalog.money().amounts.is_none();
        let is_computed_by_types = catalog.money().amounts.is_none()
            && plan.facts.columns[plan.result.columns[place]].origin.is_none()
            && !catalog.money().is_factor(schema.field(place).name());
        let is_minor = meanings.of(plan.result.columns[place]).unit == ColumnKind::MinorAmount;
        if is_minor && guessed[place] != ColumnKind::Unsummable {
            *kind = ColumnKind::MinorAmount;
        } else if *kind == ColumnKind::LikelyAmount && guessed[place] == ColumnKind::Plain && is_computed_by_types {
            // As `round(price)` is. 0.3.0 took it for no money, and so it may be.
            *kind = ColumnKind::UnclearAmount;
        } else if is_named || is_as_in_table && matches!(kind, ColumnKind::Plain | ColumnKind::LikelyAmount) {
            *kind = guessed[place];
        }
    }
    kinds
}

pub fn kind_of(field: &Field, catalog: &Catalog) -> ColumnKind {
    match catalog.money() {
        money if money.is_in_minor_units(field.name()) => ColumnKind::MinorAmount,
        money if money.is_factor(field.name()) => ColumnKind::Plain,
        money if money.amounts.is_none() && is_decimal(field) => ColumnKind::LikelyAmount,
        money if money.amounts.is_some() && money.is_amount(field.name(), field.data_type()) => ColumnKind::Amount,
        _ => ColumnKind::Plain,
    }
}

/// `stored`: of the table whose rows it has or counts.
pub fn kind_in(table: &MetricTable, place: usize, stored: &StoredMoney<'_>) -> ColumnKind {
    match aggregate_at(table, place) {
        Some(Aggregate { function: Function::Avg | Function::CountDistinct, .. }) => ColumnKind::Unsummable,
        Some(Aggregate { function: Function::Count, .. }) => ColumnKind::Plain,
        Some(aggregate) => kind_of_aggregate(aggregate, &table.metric.table, stored),
        None => stored.kind(table.schema.field(place)),
    }
}

/// Of a metric's aggregate over minor units, also of one that cannot be summed, and of what has an unclear unit. `None`: it is no such
/// column.
pub fn unit_in(table: &MetricTable, place: usize, stored: &StoredMoney<'_>) -> Option<ColumnKind> {
    if stored_fields(table, place).iter().any(|field| stored.has_unclear_unit(field)) {
        return Some(ColumnKind::UnclearAmount);
    }
    let rows = &table.metric.table;
    let aggregate = aggregate_at(table, place)?;
    if !inputs_of(aggregate, rows).any(|field| stored.kind(field) == ColumnKind::MinorAmount) {
        return None;
    }
    match kind_of_aggregate(aggregate, rows, stored) {
        ColumnKind::Unsummable => Some(ColumnKind::UnclearAmount),
        kind => Some(kind),
    }
}

/// An aggregate over an amount is one.
fn kind_of_aggregate(aggregate: &Aggregate, table: &Table, stored: &StoredMoney<'_>) -> ColumnKind {
    let of_column =
        |name: &str| place_of(name, &table.schema).map_or(ColumnKind::Plain, |it| stored.kind(table.schema.field(it)));
    let has_minor_units = table.schema.fields().iter().any(|field| stored.kind(field) == ColumnKind::MinorAmount);
    let needs_kind = has_minor_units || stored.catalog.money().currency_column(table).is_some();
    let unclear = if needs_kind { ColumnKind::Unsummable } else { ColumnKind::Plain };
    argument_of(aggregate).and_then(|argument| amounts::kind(&argument, &of_column)).unwrap_or(unclear)
}
