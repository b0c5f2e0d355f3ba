//! Gives a report's times the meaning that they have in its database. Pure.
//!
//! Invariant: holdfast has only instants, so its `at time zone` gets only times that are known to have a zone.

use std::ops::ControlFlow;

use chrono::NaiveDate;
use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{
    BinaryOperator, DataType, DateTimeField, Expr, TypedString, Value, ValueWithSpan, visit_expressions_mut,
};

use super::kinds::{ReportScope, ValueKind};
use super::operands::{arguments_of, chosen_from, compared};
use super::syntax::{as_text, as_value, bare, call, is_constant};
use crate::init::survey::SourceType;

const DATE_LENGTH: usize = "2026-01-01".len();
const SECOND_DIGITS: usize = 6;

/// Turns a time without a zone that gets one, and is then shown in another, into `convert_tz`. An error says why it is refused.
pub fn convert_zones(expr: &mut Expr, scope: &ReportScope<'_>) -> Result<(), String> {
    let Expr::AtTimeZone { timestamp, time_zone: to } = &*expr else { return Ok(()) };
    check_zone(to)?;
    if let Expr::AtTimeZone { timestamp: local, time_zone: from } = bare(timestamp)
        && scope.has_zone(local) == Some(false)
    {
        check_zone(from)?;
        *expr = call("convert_tz", [local, from, to].map(|argument| *argument.clone()));
        return Ok(());
    }
    match scope.has_zone(timestamp) {
        Some(true) => Ok(()),
        Some(false) if is_constant(timestamp) => {
            Err(format!("in place of {expr}, write the time with its offset, as in timestamptz '2026-07-01 12:00+02'"))
        }
        Some(false) => Err(format!(
            "{timestamp} has no zone, so {expr} gives it one, and its day is then that of the session. Name both zones, \
             first that of the stored times and then that of your days, as in {timestamp} at time zone 'UTC' at time zone 'Europe/Berlin'"
        )),
        None => Err(format!("in {expr}, cast {timestamp} to timestamptz or to timestamp, so that its type is known")),
    }
}

/// PostgreSQL takes '+08:00' for eight hours behind UTC, and 'CET' for an offset without summer time.
fn check_zone(zone: &Expr) -> Result<(), String> {
    match as_text(zone).filter(|name| !name.contains('/') && !["utc", "gmt"].contains(&name.to_lowercase().as_str())) {
        Some(name) => Err(format!("databases differ in what '{name}' means; name the zone, as in 'Europe/Berlin'")),
        None => Ok(()),
    }
}

/// What follows the date in a constant.
fn after_date(constant: &str) -> Option<&str> {
    constant.get(DATE_LENGTH..).filter(|rest| rest.starts_with([' ', 'T']))
}

/// The time whose type its constants get, and those.
fn typed_constants<'e>(expr: &'e Expr, scope: &ReportScope<'_>) -> Option<(&'e Expr, Vec<&'e ValueWithSpan>)> {
    let operands = match expr {
        Expr::TypedString(typed) => {
            return scope.kind(expr).filter(|kind| kind.is_time()).map(|_| (expr, vec![&typed.value]));
        }
        Expr::Cast { expr: value, .. } => vec![expr, value],
        // It is two comparisons, so one bound gives the other no type.
        Expr::Between { expr: value, .. } if as_value(value).is_none() => {
            [&**value].into_iter().chain(compared(expr).into_iter().filter(|it| as_value(it).is_some())).collect()
        }
        _ => [compared(expr), chosen_from(expr)].concat(),
    };
    let times = operands.iter().filter(|operand| scope.kind(operand).is_some_and(ValueKind::is_time));
    let constant = |operand: &&'e Expr| if let Expr::Value(value) = bare(operand) { Some(value) } else { None };
    Some((*times.max_by_key(|time| scope.kind(time))?, operands.iter().filter_map(constant).collect()))
}

/// The dates of the constants that meet a timestamp here.
pub fn constant_dates(expr: &Expr, scope: &ReportScope<'_>) -> Vec<NaiveDate> {
    let constants = typed_constants(expr, scope).filter(|(time, _)| scope.kind(time) == Some(ValueKind::Timestamp));
    let texts = constants.into_iter().flat_map(|(_, all)| all).filter_map(|it| it.value.clone().into_string());
    texts.filter_map(|text| text.trim().split([' ', 'T']).next()?.parse().ok()).collect()
}

/// PostgreSQL makes a date of a constant that meets one.
pub fn cut_constants_to_dates(expr: &mut Expr, scope: &ReportScope<'_>) {
    let constants = typed_constants(expr, scope).filter(|(time, _)| scope.kind(time) == Some(ValueKind::Date));
    let places = Vec::from_iter(constants.into_iter().flat_map(|(_, all)| all).map(|constant| constant.span));
    let _ = visit_expressions_mut(expr, |part| {
        if let Expr::Value(constant) | Expr::TypedString(TypedString { value: constant, .. }) = part
            && places.contains(&constant.span)
            && let Value::SingleQuotedString(text) = &mut constant.value
            && after_date(text).is_some()
        {
            text.truncate(DATE_LENGTH);
        }
        ControlFlow::<()>::Continue(())
    });
}

/// MariaDB ignores a constant's zone, and PostgreSQL does beside a time without one.
pub fn zone_refusal(expr: &Expr, scope: &ReportScope<'_>, server: SourceKind) -> Option<String> {
    let (time, constants) = typed_constants(expr, scope)?;
    let has_zone = |text: &String| {
        after_date(text).is_some_and(|rest| rest[1..].contains(|it: char| it.is_alphabetic() || "+-".contains(it)))
    };
    let constant = constants.into_iter().filter_map(|constant| constant.value.clone().into_string()).find(has_zone)?;
    (server != SourceKind::Postgres || scope.has_zone(time) != Some(true))
        .then(|| format!("in {expr}, the database may ignore the zone of '{constant}'. Leave it out"))
}

/// PostgreSQL rounds further digits, perhaps up to the next day.
pub fn nanoseconds_refusal(expr: &Expr, scope: &ReportScope<'_>) -> Option<String> {
    let is_too_fine = |text: &String| {
        let fraction = after_date(text).and_then(|rest| rest.split_once('.')).map_or("", |(_, fraction)| fraction);
        fraction.bytes().take_while(u8::is_ascii_digit).count() > SECOND_DIGITS
    };
    let constants = typed_constants(expr, scope)?.1.into_iter();
    let constant = constants.filter_map(|constant| constant.value.clone().into_string()).find(is_too_fine)?;
    Some(format!("the database may round '{constant}'. Write at most {SECOND_DIGITS} digits after the point"))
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

pub fn fraction_remark(expr: &Expr, scope: &ReportScope<'_>, server: SourceKind) -> Option<String> {
    let has_fraction = match expr {
        _ if server != SourceKind::Postgres => arguments_of(expr, &["unix_timestamp", "time", "concat", "concat_ws"])
            .into_iter()
            .any(|time| scope.source_type(time) == Some(SourceType::Fractional)),
        Expr::Extract { field, .. } => matches!(field, DateTimeField::Epoch | DateTimeField::Second),
        Expr::Cast { expr, data_type: DataType::Time(..), .. } => scope.kind(expr) == Some(ValueKind::Timestamp),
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
