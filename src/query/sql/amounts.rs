//! Which columns and expressions are amounts of money, and where their currency is found. Pure.
//!
//! Invariant: a value is an amount only if its table has a currency column, and nothing has converted it or fixed its currency.

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::{Function, function_name};
use holdfast_model::block::MetricTableId;
use holdfast_model::expr::{parse_whole, written_name};
use holdfast_model::metric::{Aggregate, Metric, MetricTable};
use holdfast_model::money::Money;
use sqlparser::ast::{self, BinaryOperator};

use super::money_marks::mark_of;
use super::pruning::conjuncts;
use super::rewrite::{children, without_parentheses};
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};

/// A factor that changes an amount's unit, and leaves it in its currency.
pub const MINOR_UNIT: &str = "minor_unit";
/// Their result is in the currency of their arguments.
const KEEP_CURRENCY: [&str; 13] = [
    "abs", "ceil", "ceiling", "coalesce", "greatest", "if", "ifnull", "least", "int", "nullif", "round", "trunc",
    "truncate",
];

/// Where an amount's currency is found. `C` names a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AmountCurrency<C> {
    In(C),
    /// A metric has aggregated over all currencies.
    NotGrouped,
    /// A subquery or a view has left the column out.
    LeftOut,
}

impl<C> AmountCurrency<C> {
    pub fn column(self) -> Option<C> {
        if let Self::In(column) = self { Some(column) } else { None }
    }

    /// `find`: the same column elsewhere, if it is there.
    pub fn moved<D>(self, find: impl FnOnce(C) -> Option<D>) -> AmountCurrency<D> {
        match self {
            Self::In(column) => find(column).map_or(AmountCurrency::LeftOut, AmountCurrency::In),
            Self::NotGrouped => AmountCurrency::NotGrouped,
            Self::LeftOut => AmountCurrency::LeftOut,
        }
    }

    /// For an aggregate whose group has, or may have, several currencies. It has no names: a view may hide them from the caller.
    pub fn note(&self) -> AnswerNote {
        let note = match self {
            Self::In(_) => {
                "amounts in different currencies are added up or compared; group by the currency, or choose one in where"
            }
            Self::NotGrouped => {
                "amounts in different currencies may be added up or compared, since the metric does not keep them apart; \
                 add the currency to its group_by"
            }
            Self::LeftOut => {
                "amounts in different currencies may be added up or compared, since a subquery or a view leaves out \
                 the currency; select it there, too"
            }
        };
        let kind = if matches!(self, Self::In(_)) { NoteKind::AddedCurrencies } else { NoteKind::MixedCurrencies };
        AnswerNote::new(note, NamedData::Nothing).of_kind(kind)
    }
}

/// What a column has to do with money. The default is nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnMoney<C> {
    /// The table with currencies from which it is computed. A factor from anywhere else is taken for a rate.
    pub table: Option<MetricTableId>,
    /// `None`: it is no amount.
    pub currency: Option<AmountCurrency<C>>,
}

impl<C> Default for ColumnMoney<C> {
    fn default() -> Self {
        Self { table: None, currency: None }
    }
}

/// For each of the table's columns; empty if it has no currency.
pub fn of_table(table: &MetricTable, money: &Money) -> Vec<ColumnMoney<usize>> {
    let (metric, rows) = (&table.metric, &table.metric.table);
    let Some(currency) = money.currency_column(rows) else { return Vec::new() };
    if fixes(metric, &rows.columns[currency].name) {
        return Vec::new();
    }
    let plain = match table.is_of_rows() {
        true => rows.columns_of_rows(),
        false => [&[rows.time], &metric.group[..]].concat(),
    };
    let found = plain.iter().position(|it| *it == currency).map_or(AmountCurrency::NotGrouped, AmountCurrency::In);
    let type_of = |column: usize| rows.schema.field(column).data_type();
    let is_amount = |column: usize| column != currency && money.is_amount(&rows.columns[column].name, type_of(column));
    let is_of_amounts = |aggregate: &Aggregate| {
        let Some(argument) = &aggregate.argument else { return false };
        // By its type, `case when price > 9 then 1 end` is no amount.
        let is_like = |column| {
            matches!(argument.data_type(), DataType::Decimal128(..)) || argument.data_type() == type_of(column)
        };
        !matches!(aggregate.function, Function::Count | Function::CountDistinct)
            && argument.columns().into_iter().any(|column| is_amount(column) && is_like(column))
            && !aggregate.filter.iter().chain([argument]).any(|it| it.columns().contains(&currency))
    };
    let amounts = plain.iter().map(|column| is_amount(*column)).chain(metric.aggregates.iter().map(is_of_amounts));
    amounts.map(|is_amount| ColumnMoney { table: Some(table.id), currency: is_amount.then_some(found) }).collect()
}

/// Does the metric's `where` allow only one value of this column?
fn fixes(metric: &Metric, column: &str) -> bool {
    let is_value = |expr: &ast::Expr| matches!(without_parentheses(expr), ast::Expr::Value(_));
    let is_it = |expr: &ast::Expr| match without_parentheses(expr) {
        ast::Expr::Identifier(name) => name.value.eq_ignore_ascii_case(column),
        _ => false,
    };
    let filter = metric.filter_text.as_deref().and_then(|text| parse_whole(text).ok());
    filter.into_iter().flat_map(conjuncts).any(|condition| match &condition {
        ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
            is_it(left) && is_value(right) || is_value(left) && is_it(right)
        }
        ast::Expr::InList { expr, list, negated: false } => is_it(expr) && matches!(&list[..], [one] if is_value(one)),
        _ => false,
    })
}

/// The column that an identifier names, and what is known of it.
type FindColumn<'a, C> = &'a dyn Fn(&ast::Expr) -> Option<(C, ColumnMoney<C>)>;

pub fn of_expression<C: Copy + PartialEq>(expr: &ast::Expr, find: FindColumn<'_, C>) -> ColumnMoney<C> {
    if let Some(mark) = mark_of(expr) {
        return of_expression(mark.value, find);
    }
    let mut expr = expr.clone();
    if let Some(value) = value_if_columns_are_equal(&mut expr) {
        return of_expression(value, find);
    }
    let columns = columns_of(&mut expr, find);
    // An expression that looks at the currency converts by its own rates, or chooses one.
    let is_read = |currency: C| columns.iter().any(|(column, _)| *column == currency);
    let found = amount(&mut expr, find).filter(|it| !it.currency.and_then(AmountCurrency::column).is_some_and(is_read));
    found.unwrap_or_else(|| {
        let table = columns.iter().map(|(_, it)| it.table).reduce(|one, other| one.filter(|_| one == other));
        ColumnMoney { table: table.flatten(), currency: None }
    })
}

/// Of `case when … then VALUE end`, if it names no currency. A measure's check that its group has one currency is of this form.
fn value_if_columns_are_equal(expr: &mut ast::Expr) -> Option<&ast::Expr> {
    match expr {
        ast::Expr::Nested(inner) => value_if_columns_are_equal(inner),
        ast::Expr::Case { operand: None, conditions, else_result: None, .. } => match &mut conditions[..] {
            [sole] => equates_columns(&mut sole.condition).then_some(&sole.result),
            _ => None,
        },
        _ => None,
    }
}

fn equates_columns(condition: &mut ast::Expr) -> bool {
    let is_column = |expr: &ast::Expr| matches!(expr, ast::Expr::Identifier(_));
    matches!(condition, ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_column(left) && is_column(right))
        || children(condition).into_iter().any(equates_columns)
}

/// A column with amounts, and the one with their currencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AmountColumn<C> {
    pub amount: C,
    pub currency: C,
}

/// The amounts that an expression adds or subtracts although each has a currency column of its own, as after a join.
pub fn added_across_currencies<C: Copy + PartialEq>(
    expr: &ast::Expr,
    find: FindColumn<'_, C>,
) -> Vec<[AmountColumn<C>; 2]> {
    let mut expr = expr.clone();
    let read = columns_of(&mut expr, find);
    let amounts_of = |side: &mut ast::Expr| {
        let own = columns_of(side, find).into_iter().filter(|_| amount(side, find).is_some());
        let own = own.filter_map(|(amount, it)| Some(AmountColumn { amount, currency: it.currency?.column()? }));
        Vec::from_iter(own.filter(|it| read.iter().all(|(column, _)| *column != it.currency)))
    };
    let (mut pairs, mut rest) = (Vec::new(), vec![&mut expr]);
    while let Some(part) = rest.pop() {
        if let ast::Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } = part {
            let others = amounts_of(right);
            for one in if others.is_empty() { Vec::new() } else { amounts_of(left) } {
                let apart = others.iter().filter(|other| other.currency != one.currency);
                crate::quality::add_new(&mut pairs, apart.map(|other| [one, *other]));
            }
        }
        rest.extend(children(part));
    }
    pairs
}

fn columns_of<C>(expr: &mut ast::Expr, find: FindColumn<'_, C>) -> Vec<(C, ColumnMoney<C>)> {
    let (mut found, mut rest) = (Vec::new(), vec![expr]);
    while let Some(part) = rest.pop() {
        match part {
            ast::Expr::Identifier(_) => found.extend(find(part)),
            ast::Expr::Function(call) if function_name(call).is_some_and(|name| name == MINOR_UNIT) => {}
            _ => rest.extend(children(part)),
        }
    }
    found
}

fn amount<C>(expr: &mut ast::Expr, find: FindColumn<'_, C>) -> Option<ColumnMoney<C>> {
    use BinaryOperator::{Divide, Minus, Multiply, MyIntegerDivide, Plus};
    use ast::Expr::{BinaryOp, Case, Cast, Ceil, Floor, Identifier, Nested, UnaryOp};
    let keeps_currency = match expr {
        Identifier(_) => return find(expr).map(|(_, it)| it).filter(|it| it.currency.is_some()),
        BinaryOp { left, op: op @ (Multiply | Divide | MyIntegerDivide), right } => {
            let (found, factor) = match (amount(left, find), amount(right, find), *op == Multiply) {
                (Some(found), _, true) | (Some(found), None, false) => (found, right),
                (None, Some(found), true) => (found, left),
                _ => return None,
            };
            return columns_of(factor, find).iter().all(|(_, it)| it.table == found.table).then_some(found);
        }
        BinaryOp { op, .. } => matches!(op, Plus | Minus),
        ast::Expr::Function(call) => {
            function_name(call).is_some_and(|name| KEEP_CURRENCY.contains(&written_name(&name)))
        }
        _ => matches!(expr, Nested(_) | UnaryOp { .. } | Cast { .. } | Ceil { .. } | Floor { .. } | Case { .. }),
    };
    let parts = children(expr).into_iter().filter(|_| keeps_currency).filter_map(|part| amount(part, find));
    // A doubt about one part is a doubt about the whole.
    parts.min_by_key(|it| matches!(it.currency, Some(AmountCurrency::In(_))))
}

#[cfg(test)]
#[path = "amounts_tests.rs"]
mod tests;
