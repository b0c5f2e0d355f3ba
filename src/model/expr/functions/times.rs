//! Functions that make, move and subtract dates and timestamps.
//!
//! Invariant: days and hours go by the cluster's clocks. A date outside the years 1 to 9999 is null.

use arrow::datatypes::DataType;
use sqlparser::ast;

use super::Availability::{Both, Mysql, Own};
use super::Body::{Compile, Row, Written};
use super::durations::of_seconds;
use super::{CallSite, Compiled, Declaration};
use crate::expr::compile::Compiler;
use crate::expr::node::{ExprNode, TypedExpr};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{self, ToDate, ToDuration, ToInt, ToTime};
use crate::expr::time::{self, Interval, SECOND_US, civil, day_of_civil};
use crate::expr::time_parsing::{self, PatternParts};
use crate::expr::types::{DURATION, Operator, TIMESTAMP};
use crate::expr::{EvaluationError, literal};
use crate::sql_error::SqlError;
use crate::window::DAY_US;

/// `to_days('1970-01-01')`.
const DAYS_BEFORE_1970: i64 = 719_528;

pub(super) const FUNCTIONS: &[Declaration] = &[
    (Both, "now current_timestamp() timestamp", "when the query began", Compile(now)),
    (Both, "current_date curdate() date", "today", Compile(today)),
    (Own, "today() date", "likewise", Compile(today)),
    (Mysql, "utc_timestamp() timestamp", "now, in UTC", Written("(now() at time zone 'UTC')")),
    (Mysql, "utc_date() date", "today, in UTC", Written("date(now() at time zone 'UTC')")),
    (Both, "date(timestamp) date", "its day", Compile(date_of)),
    (Mysql, "timestamp(timestamp) timestamp", "`cast(… as datetime)`", Written("cast($1 as timestamp)")),
    (Mysql, "timestamp(timestamp, time) timestamp", "their sum", Written("addtime(cast($1 as timestamp), $2)")),
    (
        Own,
        "date_trunc(unit, timestamp) timestamp",
        "the start of its `'minute'` … `'year'`; weeks begin on Monday",
        Compile(truncate),
    ),
    (Both, "last_day(timestamp) date", "of its month", Row(ToDate(|it| Ok(last_day(day(it)))))),
    (Both, "date_add(timestamp, interval) timestamp", "`+`", Compile(|it| moved(it, Operator::Add))),
    (Both, "date_sub(timestamp, interval) timestamp", "`-`", Compile(|it| moved(it, Operator::Subtract))),
    (
        Mysql,
        "adddate(timestamp, int) timestamp",
        "adds days, or an interval",
        Written("(($1) + interval (mysql_int($2)) day)"),
    ),
    (Mysql, "subdate(timestamp, int) timestamp", "subtracts them", Written("(($1) - interval (mysql_int($2)) day)")),
    (Mysql, "timestampadd(unit, int, timestamp) timestamp", "adds units", Written("(($3) + interval (+($2)) $1)")),
    (Both, "datediff(timestamp, timestamp) int", "days from the second to the first", Compile(days_between)),
    (
        Both,
        "timestampdiff(unit, timestamp, timestamp) int",
        "whole units from the first to the second",
        Compile(difference),
    ),
    (
        Mysql,
        "period_diff(int, int) int",
        "months from the second to the first, written as 202611",
        Row(ToInt(|it| Ok(Some(months(it, 0)? - months(it, 1)?)))),
    ),
    (
        Both,
        "convert_tz(timestamp, zone, zone) timestamp",
        "[from one zone to another](time.md#convert-a-time)",
        Compile(convert_tz),
    ),
    (
        Both,
        "str_to_date(text, format) timestamp",
        "or a date or time, by the pattern; null if it does not fit, or gives only part of a date",
        Compile(str_to_date),
    ),
    (Both, "makedate(int, int) date", "of a year and its day", Row(ToDate(|it| Ok(make_date(it.int(0), it.int(1)))))),
    (Both, "to_days(timestamp) int", "days since the year 0", Row(ToInt(|it| Ok(Some(day(it) + DAYS_BEFORE_1970))))),
    (
        Both,
        "from_days(int) date",
        "the reverse",
        Row(ToDate(|it| Ok(date(it.int(0).saturating_sub(DAYS_BEFORE_1970))))),
    ),
    (Both, "from_unixtime(double) timestamp", "of seconds since 1970", Row(ToTime(from_unixtime))),
    (Mysql, "from_unixtime(double, format) text", "formatted", Written("date_format(from_unixtime($1), $2)")),
    (Mysql, "now sysdate current_timestamp localtime localtimestamp(digits?) timestamp", "", Written("now()")),
    (Mysql, "current_date() date", "", Written("current_date")),
    (Mysql, "convert_tz(timestamp, zone, zone, zone, zone) timestamp", "", Compile(convert_tz)),
];

pub fn day(arguments: &RowArguments<'_>) -> i64 {
    arguments.local(0).div_euclid(DAY_US)
}

fn date(day: i64) -> Option<i32> {
    (day_of_civil(1, 1, 1)..day_of_civil(10_000, 1, 1)).contains(&day).then_some(day as i32)
}

fn last_day(day: i64) -> Option<i32> {
    let (year, month, _) = civil(day);
    date(day_of_civil(year + month / 12, month % 12 + 1, 1) - 1)
}

fn make_date(year: i64, day_of_year: i64) -> Option<i32> {
    let is_valid = (0..=9_999).contains(&year) && day_of_year > 0;
    is_valid.then(|| date(day_of_civil(time_parsing::with_century(year), 1, 1).saturating_add(day_of_year - 1)))?
}

/// The last three of five arguments.
fn unit_of(arguments: &RowArguments<'_>) -> Interval {
    Interval { months: arguments.int(2), days: arguments.int(3), micros: arguments.int(4) }
}

/// As in MySQL, only seconds may have a fraction.
fn length_of(arguments: &RowArguments<'_>) -> Result<Interval, EvaluationError> {
    Ok(match (unit_of(arguments), arguments.double(1)) {
        (unit, count) if unit.micros.abs() == SECOND_US => {
            Interval { micros: (count * unit.micros as f64).round() as i64, ..unit }
        }
        (unit, count) => unit.times(count.round() as i64).ok_or(EvaluationError::TimeOutOfRange)?,
    })
}

fn shift<const IS_PRESENT: bool>(arguments: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    time::shift(arguments.instant(0), length_of(arguments)?, arguments.context.calendar, IS_PRESENT).map(Some)
}

/// Whole units from the first time to the second.
fn units_between(arguments: &RowArguments<'_>) -> i64 {
    let (unit, from, to) = (unit_of(arguments), arguments.local(0), arguments.local(1));
    if unit.months == 0 {
        return to.saturating_sub(from) / (unit.days * DAY_US + unit.micros);
    }
    let [(first, into_first), (last, into_last)] = [from.min(to), from.max(to)].map(|local| {
        let (year, month, day) = civil(local.div_euclid(DAY_US));
        (year * 12 + month, (day, local.rem_euclid(DAY_US)))
    });
    (last - first - i64::from(into_last < into_first)) / unit.months * to.cmp(&from) as i64
}

fn now(call: &mut CallSite<'_, '_>) -> Compiled {
    if !call.compiler.is_query() {
        return call
            .compiler
            .fail(call.ast, "the time cannot be used here: the result must not depend on when it is computed");
    }
    Ok(TypedExpr::new(ExprNode::Now, TIMESTAMP, false))
}

fn today(call: &mut CallSite<'_, '_>) -> Compiled {
    now(call).and_then(|now| call.convert(now, &DataType::Date32))
}

fn date_of(call: &mut CallSite<'_, '_>) -> Compiled {
    let ast = call.arguments[0];
    call.compiler.expr(ast).and_then(|typed| call.compiler.cast(typed, &DataType::Date32, ast))
}

fn truncate(call: &mut CallSite<'_, '_>) -> Compiled {
    let (unit, time) = (call.literal(0, str::parse)?, call.argument(1)?);
    call.over(time, TIMESTAMP, |of| ExprNode::Truncate(unit, of))
}

fn moved(call: &mut CallSite<'_, '_>, operator: Operator) -> Compiled {
    let moved = call.compiler.shift_time(operator, call.arguments[0], call.arguments[1], call.ast)?;
    moved.map_or_else(|| call.fail(1, "an interval is needed here, like interval '7 days'"), Ok)
}

fn days_between(call: &mut CallSite<'_, '_>) -> Compiled {
    let [to, from] = [0, 1].map(|index| call.argument(index).and_then(|time| call.convert(time, &DataType::Date32)));
    call.compiler.arithmetic(Operator::Subtract, (to?, call.ast), (from?, call.ast), call.ast)
}

fn months(it: &RowArguments<'_>, index: usize) -> Result<i64, EvaluationError> {
    match (it.int(index) / 100, it.int(index) % 100) {
        (year @ 0..10_000, month @ 1..=12) => Ok(time_parsing::with_century(year) * 12 + month),
        _ => Err(EvaluationError::invalid(it.int(index), "month such as 202611")),
    }
}

fn convert_tz(call: &mut CallSite<'_, '_>) -> Compiled {
    call.compiler.convert_tz(call.arguments[0], &call.arguments[1..], call.ast)
}

fn from_unixtime(it: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    Ok(Some((it.double(0) * 1e6).round() as i64).filter(|at| date(at.div_euclid(DAY_US)).is_some()))
}

fn unit(name: &str) -> Result<Interval, String> {
    let known = "microsecond, second, minute, hour, day, week, month, quarter, year";
    literal::interval("1", Some(name)).map_err(|_| format!("unknown unit '{name}'; known: {known}"))
}

fn with_unit(operands: [TypedExpr; 2], unit: Interval) -> Vec<TypedExpr> {
    operands.into_iter().chain([unit.months, unit.days, unit.micros].map(TypedExpr::int)).collect()
}

fn difference(call: &mut CallSite<'_, '_>) -> Compiled {
    let times = [call.compiler.instant(call.arguments[1])?, call.compiler.instant(call.arguments[2])?];
    call.apply(ToInt(|it| Ok(Some(units_between(it)))), with_unit(times, call.literal(0, unit)?))
}

/// `time + interval (expression) day`. `None`: it is something else.
pub fn computed_shift(
    compiler: &mut Compiler<'_>,
    operator: Operator,
    time: &ast::Expr,
    by: &ast::Expr,
) -> Result<Option<TypedExpr>, SqlError> {
    let ast::Expr::Interval(ast::Interval { value, leading_field: Some(name), last_field: None, .. }) = by else {
        return Ok(None);
    };
    if matches!(**value, ast::Expr::Value(_)) || !matches!(operator, Operator::Add | Operator::Subtract) {
        return Ok(None);
    }
    let (time, count) = (compiler.movable(time)?, compiler.number(value)?);
    let unit = unit(&name.to_string()).or_else(|reason| compiler.fail(by, reason))?;
    let unit = unit.times(if operator == Operator::Add { 1 } else { -1 }).expect("a unit is short");
    shifted(compiler, [time, count], unit, by).map(Some)
}

/// A timestamp or a time, moved by so many units.
pub fn shifted(
    compiler: &mut Compiler<'_>,
    [time, count]: [TypedExpr; 2],
    unit: Interval,
    place: &ast::Expr,
) -> Compiled {
    let kernel = match time.data_type == DURATION {
        true if unit.months != 0 => return compiler.fail(place, "a time without a date cannot be moved by months"),
        true => ToDuration(|it| {
            let by = length_of(it)?;
            of_seconds(i128::from(by.days) * 86_400 + i128::from(it.seconds(0) + by.micros / SECOND_US))
        }),
        false if time.depends_on_now() => ToTime(shift::<true>),
        false => ToTime(shift::<false>),
    };
    let count = compiler.convert(count, &DataType::Float64, place)?;
    compiler.call(kernel, with_unit([time, count], unit), place)
}

fn str_to_date(call: &mut CallSite<'_, '_>) -> Compiled {
    let kernel = match call.literal(1, PatternParts::of)? {
        PatternParts { has_date: false, has_clock: true } => {
            ToDuration(|it| Ok(time_parsing::parse_clock(it.text(0), it.text(1)).map(|at| at - at % SECOND_US)))
        }
        PatternParts { has_clock, .. } => time_reader::<true>(has_clock),
    };
    call.by_row(kernel)
}

pub fn time_reader<const IGNORES_REST: bool>(has_clock: bool) -> ScalarKernel {
    fn local(it: &RowArguments<'_>, ignores_rest: bool) -> Option<i64> {
        let (local, rest) = time_parsing::parse(it.text(0), it.text(1))?;
        (ignores_rest || rest.trim().is_empty()).then_some(local)
    }
    match has_clock {
        true => ToTime(|it| Ok(local(it, IGNORES_REST).map(|local| it.context.calendar.instant_of_local(local)))),
        false => ToDate(|it| Ok(local(it, IGNORES_REST).and_then(|local| date(local.div_euclid(DAY_US))))),
    }
}
