//! Whether an expression divides as one does to get from minor to whole units. Pure.
//!
//! Invariant: it goes by what the constants come to, however they are written.

use holdfast_model::aggregate_call::function_name;
use holdfast_model::expr::written_name;
use sqlparser::ast::{BinaryOperator, Expr, Value};

use crate::relational::trees::has_part;
use crate::sql::rewrite::children;

/// So many minor units make a whole one, at least.
const LEAST_SCALE: f64 = 100.0;
/// Products of choices multiply them.
const MOST_FACTORS: usize = 64;

/// For a product or a quotient of minor units.
pub fn may_make_whole_units(expr: &Expr) -> bool {
    let Expr::BinaryOp { op, right, .. } = expr else { return false };
    let is_quotient = *op == BinaryOperator::Divide;
    (is_quotient || *op == BinaryOperator::Multiply) && factors(expr).into_iter().any(|it| is_scale(it.recip()))
        || is_quotient && factors(right).into_iter().any(is_scale)
}

/// Can it be such a divisor or factor?
pub fn may_be_scale(expr: &Expr) -> bool {
    let has_choice = matches!(expr, Expr::Case { .. } | Expr::Function(_));
    (has_choice || !has_names(expr)) && factors(expr).into_iter().any(|it| is_scale(it) || is_scale(it.recip()))
}

/// A larger power of ten may have the scale in it, as for sales in thousands.
fn is_scale(factor: f64) -> bool {
    let digits = factor.abs().log10();
    digits.round() >= LEAST_SCALE.log10() && (digits - digits.round()).abs() < 1e-9
}

fn has_names(expr: &Expr) -> bool {
    has_part(&mut expr.clone(), &mut |part| matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_)))
}

/// What its constants may multiply its columns by.
fn factors(expr: &Expr) -> Vec<f64> {
    let mut all = match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) | Value::SingleQuotedString(digits) => Vec::from_iter(digits.parse().ok()),
            _ => Vec::new(),
        },
        Expr::Nested(inner) if is_share(inner) => vec![1.0],
        Expr::Nested(inner) | Expr::UnaryOp { expr: inner, .. } | Expr::Cast { expr: inner, .. } => factors(inner),
        Expr::BinaryOp { left, op: BinaryOperator::Multiply, right } => combined(left, right, |one, by| one * by),
        Expr::BinaryOp { left, op: BinaryOperator::Divide, right } => combined(left, right, |one, by| one / by),
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).flat_map(factors).collect()
        }
        Expr::Function(call) => {
            let arguments: Vec<_> = children(&mut expr.clone()).into_iter().map(|it| factors(it)).collect();
            of_call(written_name(&function_name(call).unwrap_or_default()), &arguments)
        }
        _ => vec![1.0],
    };
    all.truncate(MOST_FACTORS);
    all
}

/// Such as `percent / 100`, in parentheses of its own.
fn is_share(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryOp { left, op: BinaryOperator::Divide, .. } if has_names(left))
        && may_make_whole_units(expr)
}

fn combined(left: &Expr, right: &Expr, operation: fn(f64, f64) -> f64) -> Vec<f64> {
    let others = factors(right);
    factors(left).into_iter().flat_map(|one| others.iter().map(move |other| operation(one, *other))).collect()
}

/// `arguments`: the factors of each.
fn of_call(name: &str, arguments: &[Vec<f64>]) -> Vec<f64> {
    match (name, arguments) {
        ("power" | "pow", [base, _]) if base.contains(&10.0) || base.contains(&0.1) => {
            vec![LEAST_SCALE, LEAST_SCALE.recip()]
        }
        ("minor_unit", _) => vec![LEAST_SCALE.recip()],
        ("if", [_, choices @ ..]) | ("coalesce" | "ifnull" | "greatest" | "least", choices) => choices.concat(),
        ("nullif" | "round" | "abs" | "floor" | "ceil" | "min" | "max" | "avg", [first, ..]) => first.clone(),
        _ => vec![1.0],
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::expr::parse_whole;

    use super::*;

    #[test]
    fn a_division_to_whole_units_is_noticed_in_any_spelling() {
        let divides = |text: &&str| may_make_whole_units(&parse_whole(text).expect(text));
        let spellings = [
            "cents / (quantity * 1000)",
            "0.01 * quantity * cents",
            "cents * 3 / 100",
            "cents / 10 / 10",
            "cents / 1e5",
            "cents * 2.9 / 10000",
            "cents * (1.0 / 100)",
            "cents / nullif(cast('100' as int), 0)",
            "cents / case when currency = 'JPY' then 1 else 100 end",
            "cents * if(currency = 'JPY', 1, 0.01)",
            "cents / power(10, digits)",
            "cents * minor_unit(currency)",
            "sum(cents) * max(minor_unit(currency))",
            "sum(cents) / max(100)",
        ];
        assert_eq!(Vec::from_iter(spellings.into_iter().filter(|it| !divides(it))), [""; 0]);
        let others = ["cents * 0.03", "cents / quantity", "cents * (percent / 100)", "cents / 10", "cents * 100"];
        assert_eq!(Vec::from_iter(others.into_iter().filter(divides)), [""; 0]);
    }
}
