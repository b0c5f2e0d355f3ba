//! Gives comparisons of PostgreSQL's `char(n)`, which is captured without its padding, their meaning in the database. Pure.
//!
//! Invariant: where the padding itself is seen, the report is refused.

use sqlparser::ast::{BinaryOperator, DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Value};

use super::kinds::ReportScope;
use super::syntax::{as_call, as_text};

/// They take a `char(n)` as it is. Other functions get it without its padding.
const SEE_PADDING: [&str; 4] = ["concat", "concat_ws", "format", "octet_length"];
/// Their arguments get one type.
const CHOICES: [&str; 4] = ["coalesce", "nullif", "greatest", "least"];

/// The operand whose padding this expression sees.
pub fn seen_by<'e>(expr: &'e Expr, scope: &ReportScope<'_>) -> Option<&'e Expr> {
    use BinaryOperator as Op;
    let is_prefix = |pattern: &Expr| as_text(pattern).is_some_and(|it| it.ends_with('%') && !it.contains(['_', ' ']));
    let operands: Vec<&Expr> = match expr {
        Expr::Like { expr, pattern, .. } | Expr::ILike { expr, pattern, .. } if !is_prefix(pattern) => vec![expr],
        Expr::SimilarTo { expr, .. } => vec![expr],
        Expr::BinaryOp { left, op: Op::PGLikeMatch | Op::PGNotLikeMatch | Op::PGILikeMatch, .. }
        | Expr::BinaryOp { left, op: Op::PGNotILikeMatch | Op::PGRegexMatch | Op::PGRegexIMatch, .. }
        | Expr::BinaryOp { left, op: Op::PGRegexNotMatch | Op::PGRegexNotIMatch, .. } => vec![left],
        _ => as_call(expr).filter(|call| SEE_PADDING.contains(&call.name.as_str()))?.arguments,
    };
    operands.into_iter().find(|operand| scope.is_padded(operand))
}

/// A constant beside a `char(n)` becomes one, and then its trailing spaces do not count.
pub fn trim_constants(expr: &mut Expr, scope: &ReportScope<'_>) {
    for operands in typed_together(expr) {
        if operands.iter().any(|operand| scope.is_padded(operand)) {
            operands.into_iter().for_each(trim);
        }
    }
}

/// Each list is of operands that are compared with each other, or of which one is chosen.
fn typed_together(expr: &mut Expr) -> Vec<Vec<&mut Expr>> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let is_choice = as_call(expr).is_some_and(|call| CHOICES.contains(&call.name.as_str()));
    match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right)
        | Expr::AnyOp { left, right, .. }
        | Expr::AllOp { left, right, .. } => vec![vec![left, right]],
        Expr::Between { expr, low, high, .. } => vec![vec![expr, low, high]],
        Expr::InList { expr, list, .. } => vec![list.iter_mut().chain([&mut **expr]).collect()],
        Expr::Case { operand, conditions, else_result, .. } => {
            let (mut compared, mut results): (Vec<_>, Vec<_>) =
                conditions.iter_mut().map(|when| (&mut when.condition, &mut when.result)).unzip();
            compared.extend(operand.as_deref_mut());
            results.extend(else_result.as_deref_mut());
            vec![compared, results]
        }
        Expr::Function(function) if is_choice => {
            let FunctionArguments::List(list) = &mut function.args else { return Vec::new() };
            let arguments = list.args.iter_mut().filter_map(|argument| match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
                _ => None,
            });
            vec![arguments.collect()]
        }
        _ => Vec::new(),
    }
}

/// One that is cast to `text` keeps its spaces.
fn trim(constant: &mut Expr) {
    match constant {
        Expr::Nested(inner) => trim(inner),
        Expr::Cast { expr, data_type, .. } if *data_type != DataType::Text => trim(expr),
        Expr::Array(array) => array.elem.iter_mut().for_each(trim),
        Expr::Value(value) => {
            if let Value::SingleQuotedString(text) = &mut value.value {
                text.truncate(text.trim_end_matches(' ').len());
            }
        }
        _ => {}
    }
}
