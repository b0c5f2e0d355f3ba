//! Gives a report's times the meaning that they have in its database. Pure.
//!
//! Invariant: holdfast has only instants, so a time without a zone never reaches its `at time zone`.

use sqlparser::ast::{BinaryOperator, DateTimeField, Expr};

use super::kinds::{ReportScope, ValueKind};
use super::operands::{arguments_of, compared, tested_for_null};
use super::syntax::{as_column, as_text, bare, call};

/// Turns a time without a zone that gets one, and is then shown in another, into `convert_tz`. An error says why it is refused.
pub fn convert_zones(expr: &mut Expr, scope: &ReportScope<'_>) -> Result<(), String> {
    let Expr::AtTimeZone { timestamp, time_zone: to } = &*expr else { return Ok(()) };
    if let Expr::AtTimeZone { timestamp: local, time_zone: from } = bare(timestamp)
        && scope.has_zone(local) == Some(false)
    {
        // PostgreSQL takes '+08:00' for eight hours behind UTC.
        let is_offset = |zone: &str| zone.starts_with(|first: char| !first.is_alphabetic());
        if let Some(offset) = [from, to].into_iter().filter_map(|zone| as_text(zone)).find(|zone| is_offset(zone)) {
            return Err(format!("databases differ in what the offset '{offset}' means; name the zone"));
        }
        *expr = call("convert_tz", [local, from, to].map(|argument| *argument.clone()));
        return Ok(());
    }
    match scope.has_zone(timestamp) {
        Some(true) => Ok(()),
        Some(false) => Err(format!(
            "{timestamp} has no zone, so {expr} gives it one, and its day is then that of the session. Name both zones, \
             as in {timestamp} at time zone 'UTC' at time zone 'Europe/Berlin'"
        )),
        None => Err(format!("in {expr}, cast {timestamp} to timestamptz or to timestamp, so that its type is known")),
    }
}

/// Of PostgreSQL, which prints times and bools otherwise than holdfast does.
pub fn printed_refusal(expr: &Expr, scope: &ReportScope<'_>) -> Option<String> {
    let joined = arguments_of(expr, &["concat", "concat_ws"]);
    if let Some(flag) = joined.iter().find(|operand| scope.kind(operand) == Some(ValueKind::Bool)) {
        return Some(format!("{expr} writes {flag} as t or f, which holdfast does not. Cast it to text"));
    }
    let printed: Vec<&Expr> = match expr {
        Expr::Cast { expr, data_type, .. } if ValueKind::of_type(data_type) == Some(ValueKind::Text) => vec![expr],
        Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => vec![left, right],
        _ => joined,
    };
    let time = printed.into_iter().find(|operand| scope.kind(operand) == Some(ValueKind::Timestamp))?;
    Some(format!("{expr} makes a text of the time {time}, which has another form here. Use to_char, or ::date"))
}

/// Of PostgreSQL.
pub fn fraction_remark(expr: &Expr) -> Option<String> {
    let has_fraction = match expr {
        Expr::Extract { field, .. } => matches!(field, DateTimeField::Epoch | DateTimeField::Second),
        _ => arguments_of(expr, &["date_part"])
            .first()
            .and_then(|unit| as_text(unit))
            .is_some_and(|unit| ["epoch", "second"].contains(&unit.to_lowercase().as_str())),
    };
    has_fraction.then(|| format!("{expr} gives whole seconds. The database keeps their fractions"))
}

/// Of MySQL, which computes with the digits of a time: January 31 plus 1 is 20260132.
pub fn digits_refusal(expr: &Expr, scope: &ReportScope<'_>) -> Option<String> {
    let Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } = expr else { return None };
    let kinds = [scope.kind(left)?, scope.kind(right)?];
    kinds.into_iter().any(ValueKind::is_time).then(|| {
        format!("{expr} computes with the digits of a time. Use `+ interval 1 day`, datediff or timestampdiff")
    })
}

/// MySQL's zero date is captured as null. Turns a comparison with it into a test for that, and gives remarks.
pub fn zero_dates(expr: &mut Expr, scope: &ReportScope<'_>) -> Vec<String> {
    let is_time = |operand: &&Expr| scope.kind(operand).is_some_and(ValueKind::is_time);
    let tested = [compared(expr), tested_for_null(expr)].concat();
    let remark = |column: &Expr| {
        Some(format!(
            "holdfast cannot tell a zero date in '{}' from null. Where that matters, `holdfast prove` shows a difference",
            as_column(column)?.1.value
        ))
    };
    let remarks = tested.into_iter().filter(is_time).filter_map(remark).collect();
    if let Expr::BinaryOp { left, op, right } = &*expr
        && is_time(&&**left)
        && as_text(right).is_some_and(|text| ["0000-00-00", "0000-00-00 00:00:00"].contains(&text))
    {
        match op {
            BinaryOperator::Eq => *expr = Expr::Nested(Expr::IsNull(left.clone()).into()),
            BinaryOperator::NotEq | BinaryOperator::Gt => *expr = Expr::Nested(Expr::IsNotNull(left.clone()).into()),
            _ => {}
        }
    }
    remarks
}
