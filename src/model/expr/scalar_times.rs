//! The functions of times that MySQL's tools generate, and intervals whose length is computed.
//!
//! Invariant: days and hours go by the cluster's clocks. A date outside the years 1 to 9999 is null. There is no type for a time of day
//! or a duration: it is a text such as `-01:30:00`.

use sqlparser::ast;

use super::compile::Compiler;
use super::node::TypedExpr;
use super::scalar::ArgumentType::{Double, Int, Text, Time};
use super::scalar::ScalarKernel::{ToDate, ToInt, ToText, ToTime};
use super::scalar::{RowArguments, ScalarFunction};
use super::scalar_numbers::int_literal;
use super::time::{self, Interval, civil, day_of_civil};
use super::time_format::TimeFormat;
use super::types::{Operator, TIMESTAMP};
use super::{EvaluationError, literal, time_parsing};
use crate::sql_error::SqlError;
use crate::window::DAY_US;

const SECOND_US: i64 = 1_000_000;
/// `to_days('1970-01-01')`.
const DAYS_BEFORE_1970: i64 = 719_528;

pub(super) const FUNCTIONS: &[ScalarFunction] = &[
    ("from_days", &[Int], ToDate(|it| Ok(date(it.int(0).saturating_sub(DAYS_BEFORE_1970))))),
    (
        "from_unixtime",
        &[Double],
        ToTime(|it| Ok(Some((it.double(0) * 1e6).round() as i64).filter(|at| date(at.div_euclid(DAY_US)).is_some()))),
    ),
    ("last_day", &[Time], ToDate(|it| Ok(last_day(day(it))))),
    ("makedate", &[Int, Int], ToDate(|it| Ok(make_date(it.int(0), it.int(1))))),
    ("microsecond", &[Time], ToInt(|it| Ok(Some(it.local(0).rem_euclid(SECOND_US))))),
    ("mysql_week", &[Time, Int], ToInt(|it| Ok(Some(week(day(it), it.int(1)).1)))),
    (
        "mysql_yearweek",
        &[Time, Int],
        ToInt(|it| Ok(Some(week(day(it), it.int(1) | FROM_WEEK_ONE)).map(|(year, week)| year * 100 + week))),
    ),
    ("sec_to_time", &[Int], ToText(|it| Ok(Some(duration_text(it.int(0), "%T"))))),
    ("time_format", &[Text, Text], ToText(time_format)),
    ("time_to_sec", &[Text], ToInt(|it| seconds_of(it.text(0)).map(Some))),
    (
        "timediff",
        &[Time, Time],
        ToText(|it| Ok(Some(duration_text(it.local(0).saturating_sub(it.local(1)) / SECOND_US, "%T")))),
    ),
    ("to_days", &[Time], ToInt(|it| Ok(Some(day(it) + DAYS_BEFORE_1970)))),
];

fn day(arguments: &RowArguments<'_>) -> i64 {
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

/// The bit of a mode by which days before week 1 are of the year before, and not of week 0.
const FROM_WEEK_ONE: i64 = 2;

/// Where week 1 begins, in one of MySQL's eight modes. In odd ones weeks begin on Monday.
pub(super) fn first_week_start(year: i64, mode: i64) -> i64 {
    let needs_four_days = matches!(mode & 7, 1 | 3 | 4 | 6);
    let within = day_of_civil(year, 1, if needs_four_days { 4 } else { 7 });
    within - (within + 4 - (mode & 1)).rem_euclid(7)
}

/// With its year.
pub(super) fn week(day: i64, mode: i64) -> (i64, i64) {
    let mut year = civil(day).0;
    if mode & FROM_WEEK_ONE != 0 {
        year += i64::from(day >= first_week_start(year + 1, mode)) - i64::from(day < first_week_start(year, mode));
    }
    (year, (day - first_week_start(year, mode)).div_euclid(7) + 1)
}

fn duration_text(seconds: i64, pattern: &str) -> String {
    let (sign, length) = (if seconds < 0 { "-" } else { "" }, seconds.unsigned_abs());
    let parts = [("%H", length / 3_600), ("%i", length / 60 % 60), ("%s", length % 60), ("%S", length % 60)];
    let pattern = sign.to_owned() + &pattern.replace("%T", "%H:%i:%s");
    parts.iter().fold(pattern, |text, (code, value)| text.replace(code, &format!("{value:02}")))
}

fn time_format(arguments: &RowArguments<'_>) -> Result<Option<String>, EvaluationError> {
    let text = duration_text(seconds_of(arguments.text(0))?, arguments.text(1));
    if text.contains('%') { Err(invalid(arguments.text(1), "pattern of %H, %i, %s and %T")) } else { Ok(Some(text)) }
}

fn invalid(text: &str, data_type: &str) -> EvaluationError {
    EvaluationError::Invalid { value: text.chars().take(60).collect(), data_type: data_type.into() }
}

fn seconds_of(text: &str) -> Result<i64, EvaluationError> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let parts: Option<Vec<i64>> = digits.splitn(3, ':').map(|part| part.parse::<u32>().ok().map(i64::from)).collect();
    match parts.as_deref() {
        Some([hours, minutes @ ..60]) => Ok(sign * (hours * 60 + minutes) * 60),
        Some([hours, minutes @ ..60, seconds @ ..60]) => Ok(sign * ((hours * 60 + minutes) * 60 + seconds)),
        _ => Err(invalid(text, "duration such as 01:30:00")),
    }
}

/// The last three of five arguments.
fn unit_of(arguments: &RowArguments<'_>) -> Interval {
    Interval { months: arguments.int(2), days: arguments.int(3), micros: arguments.int(4) }
}

/// As in MySQL, only seconds may have a fraction.
fn shift<const IS_PRESENT: bool>(arguments: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    let by = match (unit_of(arguments), arguments.double(1)) {
        (unit, count) if unit.micros.abs() == SECOND_US => {
            Interval { micros: (count * unit.micros as f64).round() as i64, ..unit }
        }
        (unit, count) => unit.times(count.round() as i64).ok_or(EvaluationError::TimeOutOfRange)?,
    };
    time::shift(arguments.instant(0), by, arguments.calendar, IS_PRESENT).map(Some)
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

impl Compiler<'_> {
    fn unit(&self, count: &str, name: &str, place: &ast::Expr) -> Result<[TypedExpr; 3], SqlError> {
        match literal::interval(count, Some(name)) {
            Ok(unit) => Ok([unit.months, unit.days, unit.micros].map(int_literal)),
            Err(_) => self.fail(
                place,
                format!(
                    "unknown unit '{name}'; known: microsecond, second, minute, hour, day, week, month, quarter, year"
                ),
            ),
        }
    }

    /// `time + interval (expression) day`. `None`: it is something else.
    pub(super) fn computed_shift(
        &mut self,
        operator: Operator,
        time: &ast::Expr,
        by: &ast::Expr,
    ) -> Result<Option<TypedExpr>, SqlError> {
        let ast::Expr::Interval(ast::Interval { value, leading_field: Some(unit), last_field: None, .. }) = by else {
            return Ok(None);
        };
        if matches!(**value, ast::Expr::Value(_)) || !matches!(operator, Operator::Add | Operator::Subtract) {
            return Ok(None);
        }
        let mut arguments = vec![self.time(time)?, self.argument(Double, value)?];
        arguments.extend(self.unit(if operator == Operator::Add { "1" } else { "-1" }, &unit.to_string(), by)?);
        let kernel = if arguments[0].depends_on_now() { shift::<true> } else { shift::<false> };
        self.call(ToTime(kernel), arguments, by).map(Some)
    }

    pub(super) fn timestamp_diff(
        &mut self,
        [unit, from, to]: [&ast::Expr; 3],
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let mut arguments = vec![self.time(from)?, self.time(to)?];
        arguments.extend(self.unit("1", &self.literal_text(unit)?, unit)?);
        self.call(ToInt(|it| Ok(Some(units_between(it)))), arguments, ast)
    }

    pub(super) fn str_to_date(
        &mut self,
        text: &ast::Expr,
        pattern: &ast::Expr,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        fn local(arguments: &RowArguments<'_>) -> Option<i64> {
            time_parsing::parse(arguments.text(0), arguments.text(1))
        }
        let kernel = match time_parsing::has_time_of_day(&self.literal_text(pattern)?) {
            Ok(true) => ToTime(|it| Ok(local(it).map(|local| it.calendar.instant_of_local(local)))),
            Ok(false) => ToDate(|it| Ok(local(it).and_then(|local| date(local.div_euclid(DAY_US))))),
            Err(reason) => return self.fail(pattern, reason),
        };
        let arguments = vec![self.argument(Text, text)?, self.text(pattern)?];
        self.call(kernel, arguments, ast)
    }

    /// A value as the text that MySQL makes of it.
    pub(super) fn mysql_text(&mut self, of: &ast::Expr) -> Result<TypedExpr, SqlError> {
        use arrow::datatypes::DataType::{Boolean, Int64, Utf8};
        let typed = match self.expr(of)? {
            time if time.data_type == TIMESTAMP => {
                let format = TimeFormat::of_mysql("%Y-%m-%d %T").expect("these codes are known");
                return self.make(super::node::ExprNode::Format(format, Box::new(time)), Utf8, true, of);
            }
            condition if condition.data_type == Boolean => self.convert(condition, &Int64, of)?,
            other => other,
        };
        self.convert(typed, &Utf8, of)
    }
}
