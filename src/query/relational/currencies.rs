//! Follows amounts and their currencies through a query, and plans the checks of aggregates over them. Pure.
//!
//! A subquery that does not select the currency still has the column in its plan, and a group passes on the one that it has found.
//!
//! Invariant: a check adds only columns that no name can reach, so results do not change.

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::Function;
use holdfast_model::money::Money;

use super::columns::{ColumnNumber, MoneyRole, QueryColumns};
use super::plan::{
    CurrencyCheck, GroupBy, GroupCall, GroupFunction, PlanNode, PlanOperator, Relation, SoleValue, TableScan,
};
use super::scalar::Scalar;
use crate::sql::amounts::{self, AmountCurrency, ColumnMoney};

pub fn mark_table(scan: &TableScan, money: &Money, columns: &mut QueryColumns) {
    for (column, ColumnMoney { table, currency }) in scan.columns.iter().zip(amounts::of_table(&scan.table, money)) {
        let currency = currency.map(|it| it.moved(|place| Some(scan.columns[place])));
        columns[*column].money = ColumnMoney { table, currency };
    }
    let currency = money.currency_field(&scan.table.schema);
    let has_currency = money.currency_column(&scan.table.metric.table).is_some();
    for (place, field) in scan.table.schema.fields().iter().enumerate() {
        let is_amount = money.amounts.is_some() && money.is_amount(field.name(), field.data_type());
        columns[scan.columns[place]].money_role = match currency {
            Some(currency) if currency == place && scan.table.metric.table.has_owner() => MoneyRole::Currency,
            _ if is_amount && !has_currency => MoneyRole::AmountWithoutCurrency,
            _ => MoneyRole::None,
        };
    }
}

/// For an expression over amounts without a currency: the one that their rows have got by a join.
fn joined_currency(scalar: &Scalar, input: &PlanNode, columns: &QueryColumns) -> Option<AmountCurrency<ColumnNumber>> {
    let is_amount = |column: &ColumnNumber| columns[*column].money_role == MoneyRole::AmountWithoutCurrency;
    // Any other input than a quantity may convert it.
    let is_known = |column: &ColumnNumber| is_amount(column) || columns[*column].data_type == DataType::Int64;
    if !scalar.inputs.iter().any(is_amount) || !scalar.inputs.iter().all(is_known) {
        return None;
    }
    let mut currencies = input.columns().into_iter().filter(|it| columns[*it].money_role == MoneyRole::Currency);
    currencies.next().filter(|_| currencies.next().is_none()).map(AmountCurrency::In)
}

/// For the result of a view that adds exchange rates.
pub fn mark_converted(converted: &[ColumnNumber], columns: &mut QueryColumns) {
    converted.iter().for_each(|column| columns[*column].money = ColumnMoney::default());
    converted.iter().for_each(|column| columns[*column].money_role = MoneyRole::None);
}

/// For a column that was just added to `plan`.
pub fn mark_computed(column: ColumnNumber, plan: &mut PlanNode, columns: &mut QueryColumns) {
    if let PlanOperator::Compute(all) = &mut plan.operator
        && let Some((_, scalar)) = all.last_mut().filter(|(last, _)| *last == column)
    {
        columns[column].money = of_scalar(scalar, columns);
        check_additions(scalar, &plan.inputs[0], columns);
    }
}

/// `input`: the rows over which it is computed.
fn check_additions(scalar: &mut Scalar, input: &PlanNode, columns: &mut QueryColumns) {
    let mut currencies = scalar.inputs.iter().filter_map(|input| columns[*input].money.currency?.column());
    let first = currencies.next();
    if currencies.all(|other| Some(other) == first) {
        return;
    }
    let find = |name: &_| ColumnNumber::of(name).map(|column| (column, columns[column].money));
    let mut pairs = amounts::added_across_currencies(&scalar.ast, &find);
    let present = input.columns();
    pairs.retain(|pair| pair.iter().all(|it| present.contains(&it.currency)));
    // A number and a code may mean the same currency.
    pairs.retain(|[one, other]| columns[one.currency].data_type == columns[other.currency].data_type);
    for currency in pairs.iter().flatten().map(|it| it.currency) {
        columns[currency].is_used = true;
        scalar.add_input(currency, &columns[currency].data_type);
    }
    scalar.added_amounts = pairs;
}

fn of_scalar(scalar: &Scalar, columns: &QueryColumns) -> ColumnMoney<ColumnNumber> {
    if scalar.inputs.iter().all(|input| columns[*input].money.table.is_none()) {
        return ColumnMoney::default();
    }
    amounts::of_expression(&scalar.ast, &|name| ColumnNumber::of(name).map(|column| (column, columns[column].money)))
}

/// Adds the currencies of its amounts to the result of a `with` query, behind the columns that have names.
pub fn keep_in_shared(relation: &mut Relation, columns: &mut QueryColumns) {
    for place in 0..relation.columns.len() {
        let currency = columns[relation.columns[place]].money.currency.and_then(AmountCurrency::column);
        let is_left_out = |it: &ColumnNumber| !relation.columns.contains(it) && relation.plan.columns().contains(it);
        if let Some(currency) = currency.filter(is_left_out) {
            columns[currency].is_used = true;
            relation.columns.push(currency);
        }
    }
}

/// `copies` have the values of the columns in the same places of all `sources`, as in a union.
pub fn mark_copies(copies: &[ColumnNumber], sources: &[&[ColumnNumber]], columns: &mut QueryColumns) {
    for (place, copy) in copies.iter().enumerate() {
        let found = sources.iter().filter_map(|source| {
            let ColumnMoney { table, currency } = columns[source[place]].money;
            Some((table, currency?.moved(|currency| Some(copies[source.iter().position(|it| *it == currency)?]))))
        });
        let all = found.reduce(|(table, one), (_, other)| match (one, other) {
            _ if one == other => (table, one),
            (AmountCurrency::NotGrouped, _) | (_, AmountCurrency::NotGrouped) => (table, AmountCurrency::NotGrouped),
            _ => (table, AmountCurrency::LeftOut),
        });
        if let Some((table, currency)) = all {
            columns[*copy].money = ColumnMoney { table, currency: Some(currency) };
        }
    }
}

/// `input`: the rows that are grouped.
pub fn check_groups(group: &mut GroupBy, sole_values: &[SoleValue], input: &PlanNode, columns: &mut QueryColumns) {
    // A currency that is not grouped is checked only if something uses it.
    let is_written = |known: &ColumnNumber| sole_values.iter().all(|value| value.least != *known);
    for place in 0..group.calls.len() {
        let Some(mut currency) = currency_of(&mut group.calls[place], input, columns) else { continue };
        if let Some(known) = currency.column().and_then(|column| kept_apart(group, column)).filter(is_written) {
            currency = AmountCurrency::In(known);
        } else {
            let output = currency.column().map(|column| columns.add_like(column));
            group.calls[place].currencies = Some(check(currency, output, columns));
            currency = currency.moved(|_| output);
        }
        columns[group.calls[place].output].money.currency = Some(currency);
    }
    sole_values.iter().for_each(|value| columns[value.output].money = columns[value.least].money);
}

/// A window keeps its rows, and so their currencies.
pub fn check_window(call: &mut GroupCall, input: &PlanNode, columns: &mut QueryColumns) {
    let currency = currency_of(call, input, columns);
    call.currencies = currency.map(|currency| check(currency, None, columns));
    columns[call.output].money.currency = currency;
}

fn check(
    currency: AmountCurrency<ColumnNumber>,
    output: Option<ColumnNumber>,
    columns: &mut QueryColumns,
) -> CurrencyCheck {
    if let Some(column) = currency.column() {
        columns[column].is_used = true;
    }
    CurrencyCheck { currency, output }
}

/// Of the amounts that the call aggregates, if it does. Also passes their table on to its result.
fn currency_of(
    call: &mut GroupCall,
    input: &PlanNode,
    columns: &mut QueryColumns,
) -> Option<AmountCurrency<ColumnNumber>> {
    let ColumnMoney { table, currency } = of_scalar(call.argument.as_ref()?, columns);
    let currency = currency.or_else(|| joined_currency(call.argument.as_ref()?, input, columns));
    check_additions(call.argument.as_mut()?, input, columns);
    columns[call.output].money.table = table;
    let is_no_amount = matches!(
        call.function,
        GroupFunction::Plain(Function::Count | Function::CountDistinct) | GroupFunction::StringAgg(_)
    );
    Some(currency.filter(|_| !is_no_amount)?.moved(|column| input.columns().contains(&column).then_some(column)))
}

/// The column with each group's currency, if the query groups by it, or looks for several itself, by their least and greatest.
fn kept_apart(group: &GroupBy, currency: ColumnNumber) -> Option<ColumnNumber> {
    if group.sets.iter().all(|set| set.contains(&currency)) {
        return Some(currency);
    }
    let extreme = |function| {
        let is_of_it = |call: &GroupCall| call.argument.as_ref().and_then(Scalar::as_column) == Some(currency);
        group.calls.iter().find(|call| call.function == GroupFunction::Plain(function) && is_of_it(call))
    };
    extreme(Function::Max).and(extreme(Function::Min)).map(|least| least.output)
}
