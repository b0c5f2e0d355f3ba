//! Tells what an expression does with its operands. Pure.
//!
//! Invariant: it looks at one level of the syntax tree.

use sqlparser::ast::{BinaryOperator, Expr, WindowType};

use super::syntax::{as_call, bare};

const BY_ORDER: [&str; 4] = ["min", "max", "greatest", "least"];

/// Those whose order decides what it gives.
pub fn ordered(expr: &Expr) -> Vec<&Expr> {
    use BinaryOperator::{Gt, GtEq, Lt, LtEq};
    match expr {
        Expr::BinaryOp { left, op: Lt | LtEq | Gt | GtEq, right } => vec![left, right],
        Expr::Between { expr, low, high, .. } => vec![expr, low, high],
        _ => [arguments_of(expr, &BY_ORDER), window_order(expr)].concat(),
    }
}

pub fn window_order(expr: &Expr) -> Vec<&Expr> {
    let Expr::Function(function) = expr else { return Vec::new() };
    let Some(WindowType::WindowSpec(window)) = &function.over else { return Vec::new() };
    window.order_by.iter().map(|order| &order.expr).collect()
}

/// Those of a test for equality.
pub fn equated(expr: &Expr) -> Vec<&Expr> {
    use BinaryOperator::{Eq, NotEq, Spaceship};
    match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Spaceship, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right) => vec![left, right],
        Expr::InList { expr, list, .. } => [&**expr].into_iter().chain(list).collect(),
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => match bare(right) {
            Expr::Array(array) => [&**left].into_iter().chain(&array.elem).collect(),
            _ => Vec::new(),
        },
        Expr::Case { operand: Some(operand), conditions, .. } => {
            [&**operand].into_iter().chain(conditions.iter().map(|when| &when.condition)).collect()
        }
        _ => arguments_of(expr, &["nullif"]),
    }
}

pub fn compared(expr: &Expr) -> Vec<&Expr> {
    [ordered(expr), equated(expr)].concat()
}

/// Those of which it gives one.
pub fn chosen_from(expr: &Expr) -> Vec<&Expr> {
    if let Expr::Case { conditions, else_result, .. } = expr {
        return conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect();
    }
    let branches = arguments_of(expr, &["if"]).into_iter().skip(1);
    branches.chain(arguments_of(expr, &["coalesce", "ifnull", "greatest", "least"])).collect()
}

/// None, unless it calls one of these functions.
pub fn arguments_of<'e>(expr: &'e Expr, functions: &[&str]) -> Vec<&'e Expr> {
    as_call(expr).filter(|call| functions.contains(&call.name.as_str())).map_or(Vec::new(), |call| call.arguments)
}
