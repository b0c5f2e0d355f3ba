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
                (MinorAmount | Plain, Multiply, _) if is_minor_unit(right) => Some(Amount),
                (_, Multiply, MinorAmount | Plain) if is_minor_unit(left) => Some(Amount),
                (Amount | LikelyAmount, Divide, _) if is_minor_unit(right) => Some(MinorAmount),
                // It is in that unit already.
                (one, _, other) if (one.is_money() || other.is_money()) && has_minor_unit_as_factor(expr) => None,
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
        _ if is_condition(expr) => Some(Plain),
        ast::Expr::Case { conditions, else_result, .. } => {
            among(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect())
        }
        other => among(children(&mut other.clone()).into_iter().map(|part| &*part).collect()),
    }
}

/// Or anything else that keeps no unit of its operands.
pub fn is_condition(expr: &ast::Expr) -> bool {
    use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
    use ast::Expr::{Between, BinaryOp, InList, IsNotNull, IsNull};
    match expr {
        BinaryOp { op, .. } => !matches!(op, Plus | Minus | Multiply | Divide | Modulo),
        _ => matches!(expr, Between { .. } | InList { .. } | IsNull(_) | IsNotNull(_)),
    }
}

/// The only factor that is known to change an amount's unit. No constant fits all currencies.
pub fn is_minor_unit(expr: &ast::Expr) -> bool {
    matches!(without_parentheses(expr), ast::Expr::Function(call) if function_name(call).is_some_and(|it| it == MINOR_UNIT))
}

/// Also within a product or a choice, where it has not met its amount yet.
fn has_minor_unit_as_factor(product: &ast::Expr) -> bool {
    let is_open = |side: &ast::Expr| calls_minor_unit(side) && !has_names_beside_minor_unit(side);
    matches!(product, ast::Expr::BinaryOp { left, right, .. } if is_open(left) || is_open(right))
}

fn has_names_beside_minor_unit(expr: &ast::Expr) -> bool {
    !identifiers(expr, is_minor_unit).is_empty()
}

pub fn calls_minor_unit(expr: &ast::Expr) -> bool {
    has_part(&mut expr.clone(), &mut |part| is_minor_unit(part))
}

/// Outside of the parts that it `skips`.
pub fn identifiers(expr: &ast::Expr, skips: fn(&ast::Expr) -> bool) -> Vec<ast::Expr> {
    let mut expr = expr.clone();
    let mut rest = vec![&mut expr];
    let mut found = Vec::new();
    while let Some(part) = rest.pop() {
        match part {
            ast::Expr::Identifier(_) => found.push(part.clone()),
            _ if skips(part) => {}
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
            ("minor_unit(currency) * maybe", None),
            ("cents / minor_unit(currency)", None),
            ("fee * coalesce(minor_unit(currency), 1)", None),
            ("cents * minor_unit(currency) * minor_unit(currency)", None),
            ("unlisted * minor_unit(currency)", Some(Amount)),
            ("cents + fee / minor_unit(currency)", Some(MinorAmount)),
            ("price * fee", None),
            ("price / maybe", None),
            ("quantity / price", None),
        ] {
            assert_eq!(kind(&parse_whole(text).expect(text), &kind_of), expected, "{text}");
        }
    }
}
