//! Writes PostgreSQL's JSON operators with holdfast's functions, which are MySQL's. Pure.
//!
//! Invariant: a JSON value is never compared as a text.

use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};

use super::syntax::{as_call, as_number, as_text, bare, call, text};

/// A `@>` as a condition.
pub struct JsonContainment {
    pub condition: Expr,
    /// It is true, too, where the document has a wanted value in an array within an array.
    pub may_find_more: bool,
}

fn key_step(key: &str) -> String {
    format!(".{}", serde_json::Value::from(key))
}

/// `None`: it counts from the end, and is not the last.
fn place_step(place: i64) -> Option<String> {
    match place {
        0.. => Some(format!("[{place}]")),
        -1 => Some("[last]".into()),
        _ => None,
    }
}

/// Each step is a key, or a place in an array.
fn path<'a>(steps: impl IntoIterator<Item = &'a str>) -> Option<String> {
    steps.into_iter().map(|step| step.parse().map_or_else(|_| Some(key_step(step)), place_step)).collect()
}

fn sole_step(step: &Expr) -> Option<String> {
    match bare(step) {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => place_step(-as_number(expr)?.parse::<i64>().ok()?),
        _ => as_text(step).map(key_step).or_else(|| place_step(as_number(step)?.parse().ok()?)),
    }
}

fn value_at(document: &Expr, steps: &str) -> Expr {
    call("json_extract", [document.clone(), text(&format!("${steps}"))])
}

/// `json_value` has none for an array or an object, and `json_unquote` has one for JSON's null.
fn text_at(document: &Expr, steps: &str) -> Expr {
    let scalar = call("json_value", [document.clone(), text(&format!("${steps}"))]);
    call("coalesce", [scalar, call("nullif", [call("json_unquote", [value_at(document, steps)]), text("null")])])
}

/// `None`: it is no such operator or function, or its path is not a constant that holdfast knows.
pub fn extraction(expr: &Expr) -> Option<Expr> {
    use BinaryOperator::{Arrow, HashArrow, HashLongArrow, LongArrow};
    if let Expr::BinaryOp { left, op, right } = expr {
        let listed = || {
            let steps = as_text(right)?.strip_prefix('{')?.strip_suffix('}')?.split(',');
            path(steps.map(|step| step.trim().trim_matches('"')))
        };
        return match op {
            Arrow => Some(value_at(left, &sole_step(right)?)),
            LongArrow => Some(text_at(left, &sole_step(right)?)),
            HashArrow => Some(value_at(left, &listed()?)),
            HashLongArrow => Some(text_at(left, &listed()?)),
            _ => None,
        };
    }
    let found = as_call(expr)?;
    let (document, steps) = found.arguments.split_first()?;
    let steps = || path(steps.iter().map(|step| as_text(step)).collect::<Option<Vec<_>>>()?);
    match found.name.as_str() {
        "json_extract_path" | "jsonb_extract_path" => Some(value_at(document, &steps()?)),
        "json_extract_path_text" | "jsonb_extract_path_text" => Some(text_at(document, &steps()?)),
        _ => None,
    }
}

/// `json_contains` also looks into an array where a single value is wanted, so the condition rules that out.
pub fn containment(document: &Expr, wanted: &Expr) -> JsonContainment {
    let mut found =
        JsonContainment { condition: call("json_contains", [document.clone(), wanted.clone()]), may_find_more: true };
    let constant = as_text(wanted).and_then(|it| serde_json::from_str::<serde_json::Value>(it).ok());
    let Some(object) = constant.filter(serde_json::Value::is_object) else { return found };
    found.may_find_more = false;
    let mut rest = vec![(String::new(), &object)];
    while let Some((steps, value)) = rest.pop() {
        if value.is_array() {
            found.may_find_more = true;
            continue;
        }
        let kind = call("json_type", [value_at(document, &steps)]);
        found.condition =
            binary(found.condition, BinaryOperator::And, binary(kind, BinaryOperator::NotEq, text("ARRAY")));
        rest.extend(value.as_object().into_iter().flatten().map(|(key, it)| (steps.clone() + &key_step(key), it)));
    }
    found.condition = Expr::Nested(Box::new(found.condition));
    found
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// The operand of a comparison that is a JSON value. PostgreSQL compares those by their types and numbers.
pub fn compared_value(expr: &Expr) -> Option<&Expr> {
    use BinaryOperator::{Arrow, Eq, Gt, GtEq, HashArrow, Lt, LtEq, NotEq};
    let operands = match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right) => vec![left, right],
        Expr::InList { expr, .. } | Expr::Between { expr, .. } | Expr::Case { operand: Some(expr), .. } => vec![expr],
        Expr::AnyOp { left, .. } | Expr::AllOp { left, .. } => vec![left],
        _ => return None,
    };
    operands.into_iter().map(|it| bare(it)).find(|it| {
        matches!(it, Expr::BinaryOp { op: Arrow | HashArrow, .. })
            || as_call(it).is_some_and(|call| call.name == "jsonb_extract_path")
    })
}
