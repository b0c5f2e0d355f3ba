//! Whether an expression over a row's columns is an amount, which its exchange rate converts. Pure.
//!
//! Invariant: what would not grow with the rate, such as one amount divided by another, is never taken for an amount.

use holdfast_model::aggregate_call::function_name;
use sqlparser::ast::{self, BinaryOperator};

use super::source::ColumnKind;
use super::unit_scales::may_make_whole_units;
use crate::relational::trees::has_part;
use crate::sql::amounts::MINOR_UNIT;
use crate::sql::rewrite::{children, without_parentheses};

/// Of values that are added, or that take each other's place. `None`: they are in different units.
pub fn common(kinds: impl Iterator<Item = ColumnKind>) -> Option<ColumnKind> {
    use ColumnKind::{Amount, LikelyAmount, MinorAmount, Plain, UnclearAmount};
    let kinds: Vec<_> = kinds.collect();
    if kinds.contains(&MinorAmount) && kinds.iter().any(|it| matches!(it, Amount | LikelyAmount)) {
        return None;
    }
    Some([UnclearAmount, MinorAmount, Amount, LikelyAmount].into_iter().find(|it| kinds.contains(it)).unwrap_or(Plain))
}

/// `None`: that cannot be told. `kind_of`: of a column, by its name.
pub fn kind(expr: &ast::Expr, kind_of: &impl Fn(&str) -> ColumnKind) -> Option<ColumnKind> {
    use BinaryOperator::{Divide, Multiply};
    use ColumnKind::{Amount, LikelyAmount, MinorAmount, Plain};
    let among = |parts: Vec<&ast::Expr>| {
        common(parts.into_iter().map(|part| kind(part, kind_of)).collect::<Option<Vec<_>>>()?.into_iter())
    };
    match expr {
        ast::Expr::Identifier(name) => Some(kind_of(&name.value)),
        ast::Expr::BinaryOp { left, op: op @ (Multiply | Divide), right } => {
            match (kind(left, kind_of)?, op, kind(right, kind_of)?) {
                (MinorAmount, Multiply, Plain) if is_minor_unit(right) => Some(Amount),
                (Plain, Multiply, MinorAmount) if is_minor_unit(left) => Some(Amount),
                (Amount | LikelyAmount, Divide, Plain) if is_minor_unit(right) => Some(MinorAmount),
                // It is in whole units already.
                (Amount, Multiply, Plain) if is_minor_unit(right) => None,
                // It may be a share of the cents, or meant to be in whole units.
                (MinorAmount, _, Plain) | (Plain, Multiply, MinorAmount) if may_make_whole_units(expr) => None,
                (left, _, Plain) => Some(left),
                (Amount, Divide, Amount) | (MinorAmount, Divide, MinorAmount) => Some(Plain),
                (_, Divide, _) | (Amount | MinorAmount, _, Amount | MinorAmount) => None,
                // Of two factors only one is money.
                (MinorAmount, _, LikelyAmount) | (LikelyAmount, _, MinorAmount) => Some(MinorAmount),
                (left, _, right) => common([left, right].into_iter()),
            }
        }
        ast::Expr::BinaryOp { op, .. }
            if !matches!(op, BinaryOperator::Plus | BinaryOperator::Minus | BinaryOperator::Modulo) =>
        {
            Some(Plain)
        }
        ast::Expr::Between { .. } | ast::Expr::InList { .. } | ast::Expr::IsNull(_) | ast::Expr::IsNotNull(_) => {
            Some(Plain)
        }
        ast::Expr::Case { conditions, else_result, .. } => {
            among(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect())
        }
        other => among(children(&mut other.clone()).into_iter().map(|part| &*part).collect()),
    }
}

/// The only factor that is known to change an amount's unit. No constant fits all currencies.
fn is_minor_unit(expr: &ast::Expr) -> bool {
    matches!(without_parentheses(expr), ast::Expr::Function(call) if function_name(call).is_some_and(|it| it == MINOR_UNIT))
}

/// What an expression's columns may do to an amount. `C` names a column.
pub trait Factors<C: Copy> {
    /// The column that an identifier names.
    fn column(&self, identifier: &ast::Expr) -> Option<C>;

    fn is_currency(&self, column: C) -> bool;

    fn is_rate_for(&self, amount: C, factor: C, is_divisor: bool) -> bool;
}

/// Does it multiply or divide by what may be an exchange rate, or by what it chooses by the currency?
pub fn may_convert<C: Copy>(expr: &ast::Expr, factors: &impl Factors<C>) -> bool {
    let reads_currency = columns_in(expr, factors).into_iter().any(|column| factors.is_currency(column));
    has_part(&mut expr.clone(), &mut |part| {
        let ast::Expr::BinaryOp { left, op: op @ (BinaryOperator::Multiply | BinaryOperator::Divide), right } = part
        else {
            return false;
        };
        let others = columns_in(right, factors);
        let is_quotient = *op == BinaryOperator::Divide;
        let is_pair =
            |one, other| factors.is_rate_for(one, other, is_quotient) || factors.is_rate_for(other, one, false);
        reads_currency || columns_in(left, factors).into_iter().any(|one| others.iter().any(|it| is_pair(one, *it)))
    })
}

fn columns_in<C: Copy>(expr: &ast::Expr, factors: &impl Factors<C>) -> Vec<C> {
    let mut expr = expr.clone();
    let mut rest = vec![&mut expr];
    let mut found = Vec::new();
    while let Some(part) = rest.pop() {
        match part {
            ast::Expr::Identifier(_) => found.extend(factors.column(part)),
            _ if is_minor_unit(part) => {}
            _ => rest.extend(children(part)),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use holdfast_model::expr::parse_whole;

    use super::*;

    #[test]
    fn only_what_grows_with_the_exchange_rate_is_an_amount() {
        use ColumnKind::{Amount, LikelyAmount, MinorAmount, Plain};
        let kind_of = |name: &str| {
            [("price", Amount), ("fee", Amount), ("maybe", LikelyAmount), ("cents", MinorAmount)]
                .iter()
                .find(|it| it.0 == name)
                .map_or(Plain, |it| it.1)
        };
        for (text, expected) in [
            ("round(coalesce(price, 0) * quantity / 100 - fee, 2)", Some(Amount)),
            ("price * (1 - fee / price)", Some(Amount)),
            ("maybe * maybe", Some(LikelyAmount)),
            ("fee / nullif(price, 0)", Some(Plain)),
            ("case when price > 100 then quantity end", Some(Plain)),
            ("if(price > 100, 1, 0)", Some(Plain)),
            ("quantity * cents * maybe", Some(MinorAmount)),
            ("cents / 100.0", None),
            ("cents * (percent / 100) * 0.03", Some(MinorAmount)),
            ("cents + fee", None),
            ("cents * minor_unit(currency) + fee", Some(Amount)),
            ("minor_unit(currency) * cents", Some(Amount)),
            ("fee * minor_unit(currency)", None),
            ("cents + fee / minor_unit(currency)", Some(MinorAmount)),
            ("price * fee", None),
            ("price / maybe", None),
            ("quantity / price", None),
        ] {
            assert_eq!(kind(&parse_whole(text).expect(text), &kind_of), expected, "{text}");
        }
    }
}
