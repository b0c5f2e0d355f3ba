//! Whether a definition has converted an amount by rates of its own. Pure.
//!
//! Invariant: what may be a rate counts as one, until `[money]` says otherwise. Each term of a sum is judged by itself.

use holdfast_model::aggregate_call::function_name;
use holdfast_model::expr::written_name;
use sqlparser::ast::{BinaryOperator, Expr};

use super::amounts::{identifiers, is_condition, is_minor_unit};
use crate::relational::trees::has_part;
use crate::sql::rewrite::children;

/// What is known of a value's currency. Both hold for `price * rate - tax`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OwnConversion {
    /// A term may be in another currency than its row's.
    pub may_be_converted: bool,
    /// A term is in its row's currency, by `[money]`.
    pub has_unconverted_term: bool,
}

impl OwnConversion {
    /// Of a sum of both, or of a value that may be either.
    pub fn or(self, other: Self) -> Self {
        Self {
            may_be_converted: self.may_be_converted || other.may_be_converted,
            has_unconverted_term: self.has_unconverted_term || other.has_unconverted_term,
        }
    }

    pub fn is_whole(self) -> bool {
        self.may_be_converted && !self.has_unconverted_term
    }

    pub fn of<C: Copy>(expr: &Expr, factors: &impl Factors<C>) -> Self {
        Self::of_part(expr, reads_currency(expr, factors), factors)
    }

    fn of_part<C: Copy>(part: &Expr, reads_currency: bool, factors: &impl Factors<C>) -> Self {
        const WHOLE: OwnConversion = OwnConversion { may_be_converted: true, has_unconverted_term: false };
        let terms = match choices(part) {
            _ if converts(part, reads_currency, factors) => return WHOLE,
            _ if is_minor_unit(part) => return Self { may_be_converted: false, has_unconverted_term: true },
            _ if is_condition(part) => return Self::default(),
            _ if matches!(part, Expr::Identifier(_)) => {
                return factors.column(part).map(|column| factors.conversion(column)).unwrap_or_default();
            }
            results if !results.is_empty() => results,
            _ => children(&mut part.clone()).into_iter().map(|it| it.clone()).collect(),
        };
        let terms: Vec<_> = terms.iter().map(|term| Self::of_part(term, reads_currency, factors)).collect();
        // A rate converts all of its product. Where a converted value is null, the row is mostly in that currency already.
        let is_one_term = match part {
            Expr::BinaryOp { op, .. } => matches!(op, BinaryOperator::Multiply | BinaryOperator::Divide),
            Expr::Function(call) => {
                function_name(call).is_some_and(|it| matches!(written_name(&it), "coalesce" | "ifnull"))
            }
            _ => false,
        };
        if is_one_term && terms.contains(&WHOLE) { WHOLE } else { terms.into_iter().fold(Self::default(), Self::or) }
    }
}

/// What an expression's columns may do to an amount. `C` names a column.
pub trait Factors<C: Copy> {
    /// The column that an identifier names.
    fn column(&self, identifier: &Expr) -> Option<C>;

    /// Do rows have a currency of their own?
    fn has_currencies(&self) -> bool;

    fn is_currency(&self, column: C) -> bool;

    fn conversion(&self, column: C) -> OwnConversion;

    fn is_rate_for(&self, amount: C, factor: C, is_divisor: bool) -> bool;
}

/// Does it multiply or divide by what may be an exchange rate, or by the minor unit of another currency than the row's? Or
/// does it choose a factor or a column by the currency?
pub fn may_convert<C: Copy>(expr: &Expr, factors: &impl Factors<C>) -> bool {
    let reads_currency = reads_currency(expr, factors);
    has_part(&mut expr.clone(), &mut |part| converts(part, reads_currency, factors))
}

/// The same for this operation alone. `reads_currency`: of the whole expression.
fn converts<C: Copy>(part: &Expr, reads_currency: bool, factors: &impl Factors<C>) -> bool {
    match part {
        _ if is_minor_unit(part) => factors.has_currencies() && !has_currency(&identifiers(part, |_| false), factors),
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Multiply | BinaryOperator::Divide), right } => {
            let others = operands(right, factors);
            let is_quotient = *op == BinaryOperator::Divide;
            let is_pair =
                |one, other| factors.is_rate_for(one, other, is_quotient) || factors.is_rate_for(other, one, false);
            reads_currency || operands(left, factors).into_iter().any(|one| others.iter().any(|it| is_pair(one, *it)))
        }
        _ => reads_currency && chooses_among_columns(part),
    }
}

fn reads_currency<C: Copy>(expr: &Expr, factors: &impl Factors<C>) -> bool {
    has_currency(&identifiers(expr, is_minor_unit), factors)
}

fn has_currency<C: Copy>(names: &[Expr], factors: &impl Factors<C>) -> bool {
    names.iter().filter_map(|name| factors.column(name)).any(|column| factors.is_currency(column))
}

/// As `case when … then total else base_total end` does.
fn chooses_among_columns(expr: &Expr) -> bool {
    let mut columns: Vec<_> = choices(expr).iter().map(operand_names).filter(|names| !names.is_empty()).collect();
    columns.dedup();
    columns.len() > 1
}

/// The results of a `case` or an `if`. Empty for anything else.
fn choices(expr: &Expr) -> Vec<Expr> {
    match expr {
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).cloned().collect()
        }
        Expr::Function(call) if function_name(call).is_some_and(|name| written_name(&name) == "if") => {
            children(&mut expr.clone()).into_iter().skip(1).map(|it| it.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// The columns whose values it computes with.
pub fn operands<C: Copy>(expr: &Expr, factors: &impl Factors<C>) -> Vec<C> {
    operand_names(expr).iter().filter_map(|name| factors.column(name)).collect()
}

fn operand_names(expr: &Expr) -> Vec<Expr> {
    let mut rest = vec![expr.clone()];
    let mut found = Vec::new();
    while let Some(mut part) = rest.pop() {
        match choices(&part) {
            _ if matches!(part, Expr::Identifier(_)) => found.push(part),
            _ if is_minor_unit(&part) || is_condition(&part) => {}
            results if !results.is_empty() => rest.extend(results),
            _ => rest.extend(children(&mut part).into_iter().map(|it| it.clone())),
        }
    }
    found
}
