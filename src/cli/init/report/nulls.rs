//! Finds the sums of a report that are null in its database where a measure has zero, if that changes a value. Pure.
//!
//! Invariant: a value may be null unless a declaration or the query's own text rules that out.

use sqlparser::ast::{BinaryOperator, Expr, JoinOperator, Query, SetExpr, TableFactor, TableWithJoins, Value};

use super::ReadTable;
use super::formula::has_aggregate;
use super::syntax::{as_call, as_column, bare};

/// The tables of which each of the query's rows has a row.
pub struct RequiredTables<'a> {
    /// Each with its alias or name.
    tables: Vec<(String, &'a ReadTable)>,
}

/// Those that no outer join fills with nulls.
fn required_factors(from: &TableWithJoins) -> Vec<&TableFactor> {
    use JoinOperator::{CrossJoin, Inner, Join, Left, LeftOuter, StraightJoin};
    let mut factors = vec![&from.relation];
    for join in &from.joins {
        match join.join_operator {
            Join(_) | Inner(_) | CrossJoin(_) | StraightJoin(_) => factors.push(&join.relation),
            Left(_) | LeftOuter(_) => {}
            _ => factors.clear(),
        }
    }
    factors
}

impl<'a> RequiredTables<'a> {
    pub fn new(query: &Query, read: &'a [ReadTable]) -> Self {
        let from = if let SetExpr::Select(select) = &*query.body { &select.from[..] } else { &[] };
        let mut tables = Vec::new();
        for factor in from.iter().flat_map(required_factors) {
            let TableFactor::Table { name, alias, .. } = factor else { continue };
            let Some(name) = name.0.last().and_then(|part| part.as_ident()) else { continue };
            let mut withs = query.with.iter().flat_map(|with| &with.cte_tables);
            if withs.any(|with| with.alias.name.value.eq_ignore_ascii_case(&name.value)) {
                continue;
            }
            let qualifier = alias.as_ref().map_or(name, |alias| &alias.name);
            let table = read.iter().find(|table| table.name.table.eq_ignore_ascii_case(&name.value));
            tables.extend(table.map(|table| (qualifier.value.clone(), table)));
        }
        Self { tables }
    }

    /// The parts of this value that may be null, and then make the whole of a sum or a difference null.
    pub fn added_nulls<'e>(&self, value: &'e Expr) -> Vec<&'e Expr> {
        let operands: Vec<&Expr> = match bare(value) {
            _ if !has_aggregate(value) => return Vec::new(),
            Expr::BinaryOp { left, right, .. } => vec![left, right],
            Expr::UnaryOp { expr, .. } | Expr::Cast { expr, .. } => vec![expr],
            _ => as_call(value).map(|call| call.arguments).unwrap_or_default(),
        };
        let is_sum = matches!(bare(value), Expr::BinaryOp { op: BinaryOperator::Plus | BinaryOperator::Minus, .. });
        let mut parts = Vec::new();
        for operand in operands {
            let own = self.null_for_zero(operand).filter(|_| is_sum);
            for part in own.into_iter().chain(self.added_nulls(operand)) {
                parts.extend(Some(part).filter(|part| !parts.contains(part)));
            }
        }
        parts
    }

    /// The part for which the database may give null for this, where a measure gives zero.
    fn null_for_zero<'e>(&self, value: &'e Expr) -> Option<&'e Expr> {
        match bare(value) {
            _ if !has_aggregate(value) => None,
            // A quotient by zero is null in both.
            Expr::BinaryOp { left, op: BinaryOperator::Divide, .. } => self.null_for_zero(left),
            Expr::BinaryOp { left, right, .. } => self.null_for_zero(left).or_else(|| self.null_for_zero(right)),
            Expr::UnaryOp { expr, .. } | Expr::Cast { expr, .. } => self.null_for_zero(expr),
            _ => {
                let call = as_call(value)?;
                let first = call.arguments.first()?;
                match call.name.as_str() {
                    "sum" => (call.function.filter.is_some() || !self.is_never_null(first)).then_some(value),
                    "nullif" => Some(value),
                    "round" => self.null_for_zero(first),
                    _ => None,
                }
            }
        }
    }

    /// In each row.
    fn is_never_null(&self, expr: &Expr) -> bool {
        use BinaryOperator::{Minus, Multiply, Plus};
        match bare(expr) {
            Expr::Value(value) => value.value != Value::Null,
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => self.is_declared_not_null(expr),
            Expr::BinaryOp { left, op: Plus | Minus | Multiply, right } => {
                self.is_never_null(left) && self.is_never_null(right)
            }
            Expr::UnaryOp { expr, .. } | Expr::Cast { expr, .. } => self.is_never_null(expr),
            Expr::Case { conditions, else_result: Some(otherwise), .. } => {
                self.is_never_null(otherwise) && conditions.iter().all(|when| self.is_never_null(&when.result))
            }
            _ => as_call(expr).is_some_and(|call| match (call.name.as_str(), &call.arguments[..]) {
                ("coalesce" | "ifnull", choices) => choices.iter().any(|it| self.is_never_null(it)),
                ("if", [_, all @ ..]) | ("abs" | "round", all) => all.iter().all(|it| self.is_never_null(it)),
                _ => false,
            }),
        }
    }

    fn is_declared_not_null(&self, column: &Expr) -> bool {
        let Some((qualifier, name)) = as_column(column) else { return false };
        let meant = self.tables.iter().filter(|(own, _)| qualifier.is_none_or(|it| it.value.eq_ignore_ascii_case(own)));
        meant.filter_map(|(_, table)| table.column(&name.value)).any(|column| !column.may_be_null)
    }
}
