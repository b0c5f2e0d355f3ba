//! Gives comparisons of PostgreSQL's `char(n)`, which is captured without its padding, their meaning in the database. Pure.
//!
//! Invariant: where the padding itself is seen, the report is refused. Where trailing spaces may count only here, it says so.

use sqlparser::ast::{
    BinaryOperator, DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Query, Value,
};

use super::kinds::ReportScope;
use super::syntax::{as_call, as_text, call, is_constant, selected_value, selects};
use crate::init::survey::SourceType;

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

/// A constant or a `varchar` beside a `char(n)` becomes one, and then its trailing spaces do not count. Gives remarks.
pub fn trim_partners(expr: &mut Expr, scope: &ReportScope<'_>) -> Vec<String> {
    let is_pair = matches!(expr, Expr::BinaryOp { .. } | Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..));
    let mut remarks = Vec::new();
    for operands in typed_together(expr) {
        let Some(padded) = operands.iter().find(|it| scope.is_padded(it)).map(|it| (**it).clone()) else { continue };
        for partner in operands.into_iter().filter(|it| !scope.is_padded(it)) {
            match scope.source_type(partner) {
                _ if is_constant(partner) => trim(partner),
                _ if is_trimmed(partner) => {}
                Some(SourceType::Varying) if is_pair => *partner = call("rtrim", [partner.clone()]),
                Some(SourceType::Plain) if is_pair => {}
                _ => remarks.push(spaces_remark(partner, &padded)),
            }
        }
    }
    remarks
}

/// For the columns of a union that are a `char(n)` in only some of its parts.
pub fn union_remarks(query: &Query, scope: &ReportScope<'_>) -> Vec<String> {
    let parts = selects(&query.body);
    let of_place = |place: usize| {
        let values = parts.iter().filter_map(|select| selected_value(select.projection.get(place)?));
        let (padded, others): (Vec<_>, Vec<_>) = values.partition(|value| scope.is_padded(value));
        let may_have_spaces =
            |it: &&Expr| !is_constant(it) && !is_trimmed(it) || as_text(it).is_some_and(|text| text.ends_with(' '));
        Some(spaces_remark(others.into_iter().find(may_have_spaces)?, padded.first()?))
    };
    (0..parts.first().map_or(0, |first| first.projection.len())).filter_map(of_place).collect()
}

fn is_trimmed(expr: &Expr) -> bool {
    as_call(expr).is_some_and(|call| call.name == "rtrim" && call.arguments.len() == 1)
}

fn spaces_remark(partner: &Expr, padded: &Expr) -> String {
    format!(
        "spaces at the end of {partner} count here. Beside the char(n) {padded}, the database may ignore them; \
         rtrim(…) of it is the same in both"
    )
}

/// Is it a `char(n)` in one table, and a `varchar` in another?
pub fn is_mixed(name: &Ident, scope: &ReportScope<'_>) -> bool {
    let columns = scope.columns(&Expr::Identifier(name.clone()));
    [SourceType::Padded, SourceType::Varying].iter().all(|kind| columns.iter().any(|it| it.column.source_type == *kind))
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
