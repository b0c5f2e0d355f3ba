//! Whether a definition has converted an amount by rates of its own. Pure.
//!
//! Invariant: what may be a rate counts as one, until `[money]` says otherwise. Each term of a sum is judged by itself.

use holdfast_model::aggregate_call::function_name;
use holdfast_model::expr::written_name;
use sqlparser::ast::{BinaryOperator, Expr};

use super::amounts::{calls_minor_unit, identifiers, is_condition, is_minor_unit};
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
        use BinaryOperator::{Minus, Plus};
        let is_rounding = |call| function_name(call).is_some_and(|name| written_name(&name) == "round");
        let is_sum = match expr {
            Expr::BinaryOp { op, .. } => matches!(op, Plus | Minus),
            Expr::Function(call) => is_rounding(call),
            _ => matches!(expr, Expr::Nested(_) | Expr::UnaryOp { .. } | Expr::Cast { .. }),
        };
        if is_sum {
            let mut expr = expr.clone();
            return children(&mut expr).into_iter().map(|term| Self::of(term, factors)).fold(Self::default(), Self::or);
        }
        let inputs: Vec<_> = operands(expr, factors).into_iter().map(|column| factors.conversion(column)).collect();
        if may_convert(expr, factors) || inputs.iter().any(|it| it.is_whole()) {
            return Self { may_be_converted: true, has_unconverted_term: false };
        }
        let own = Self { may_be_converted: false, has_unconverted_term: calls_minor_unit(expr) };
        inputs.into_iter().fold(own, Self::or)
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
    let has_currency = |names: Vec<Expr>| {
        names.iter().filter_map(|name| factors.column(name)).any(|column| factors.is_currency(column))
    };
    let reads_currency = has_currency(identifiers(expr, is_minor_unit));
    has_part(&mut expr.clone(), &mut |part| match &*part {
        _ if is_minor_unit(part) => factors.has_currencies() && !has_currency(identifiers(part, |_| false)),
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Multiply | BinaryOperator::Divide), right } => {
            let others = operands(right, factors);
            let is_quotient = *op == BinaryOperator::Divide;
            let is_pair =
                |one, other| factors.is_rate_for(one, other, is_quotient) || factors.is_rate_for(other, one, false);
            reads_currency || operands(left, factors).into_iter().any(|one| others.iter().any(|it| is_pair(one, *it)))
        }
        _ => reads_currency && chooses_among_columns(part),
    })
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
