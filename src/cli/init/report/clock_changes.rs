//! Names the parts of a report that a change of clocks can make differ from the database. Pure.
//!
//! Invariant: holdfast keeps a time without a zone as an instant. So it has none in an hour that clocks skip, and counts real hours.

use std::collections::BTreeSet;
use std::ops::Range;

use chrono::NaiveDate;
use holdfast_model::block::Day;
use holdfast_model::window::Calendar;
use holdfast_model::zone_rules::DAY_US;
use sqlparser::ast::{
    BinaryOperator, DataType, DateTimeField, DuplicateTreatment, Expr, FunctionArguments, JoinConstraint,
    NamedWindowExpr, Query, SetExpr, SetOperator, SetQuantifier, WindowSpec, WindowType,
};

use super::grouping::ReportGrouping;
use super::kinds::{MOST_ALIASES, ReportScope, ValueKind};
use super::operands::{arguments_of, compared};
use super::syntax::{
    any_part, as_call, as_column, as_text, bare, is_constant, is_interval, join_constraint, selected_value, selects,
};
use super::times::constant_dates;

/// From 2000 to 2037.
const SEARCHED_DAYS: Range<Day> = 10_957..24_837;
/// Functions of a time of day, or of the hours between two times.
const BY_THE_CLOCK: [&str; 8] =
    ["hour", "time", "timestampdiff", "timestampadd", "timediff", "date_add", "date_sub", "convert_tz"];

#[derive(Debug, Default)]
pub struct ClockDependence {
    /// Times without a zone whose hour matters.
    by_the_hour: BTreeSet<String>,
    /// The first time without a zone, whatever it is used for.
    local_time: Option<String>,
    constant_dates: BTreeSet<NaiveDate>,
}

impl ClockDependence {
    pub(super) fn visit(&mut self, expr: &Expr, scope: &ReportScope<'_>) {
        self.by_the_hour.extend(read_by_the_hour(expr, scope).map(Expr::to_string));
        self.add_told_apart(told_apart_by(expr), scope);
        self.constant_dates.extend(constant_dates(expr, scope));
        if (as_column(expr).is_some() || matches!(expr, Expr::AtTimeZone { .. })) && is_local(expr, scope) {
            self.local_time.get_or_insert_with(|| expr.to_string());
        }
    }

    pub(super) fn visit_query(&mut self, query: &Query, scope: &ReportScope<'_>) {
        for select in selects(&query.body) {
            let is_distinct = select.distinct.is_some() || drops_duplicates(&query.body);
            let selected = select.projection.iter().filter(|_| is_distinct).map(selected_value);
            match selected.collect::<Option<Vec<_>>>() {
                Some(values) => self.add_told_apart(values, scope),
                None => self.by_the_hour.extend(local_columns(scope)),
            }
            self.add_told_apart(ReportGrouping::new(select, scope).keys().to_vec(), scope);
            for join in select.from.iter().flat_map(|from| &from.joins) {
                match join_constraint(join) {
                    Some(JoinConstraint::Natural) => self.by_the_hour.extend(local_columns(scope)),
                    Some(JoinConstraint::Using(names)) => {
                        let names = names.iter().filter_map(|name| name.0.last()?.as_ident().cloned());
                        self.add_told_apart(Vec::from_iter(names.map(Expr::Identifier)).iter().collect(), scope);
                    }
                    _ => {}
                }
            }
            let windows = select.named_window.iter().filter_map(|named| match &named.1 {
                NamedWindowExpr::WindowSpec(window) => Some(window),
                NamedWindowExpr::NamedWindow(_) => None,
            });
            self.add_told_apart(windows.flat_map(keys_of).collect(), scope);
        }
    }

    /// A time in the skipped hour equals the one an hour later here, and comes after those in between.
    fn add_told_apart(&mut self, values: Vec<&Expr>, scope: &ReportScope<'_>) {
        let times = values.into_iter().filter(|it| is_local(it, scope) && !is_whole_days(it, scope, MOST_ALIASES));
        self.by_the_hour.extend(times.map(Expr::to_string));
    }

    pub fn differences_in(&self, calendar: &Calendar) -> Vec<String> {
        let zone = calendar.name();
        let is_change = |day: Day| calendar.day_start(day + 1) - calendar.day_start(day) != DAY_US;
        let skips_end = |day: Day| calendar.day_of(calendar.instant_of_local((i64::from(day) + 1) * DAY_US - 1)) != day;
        let hours = self.by_the_hour.iter().filter(|_| SEARCHED_DAYS.into_iter().any(is_change)).map(|time| {
            format!(
                "{time} has no zone, and is kept as an instant of --timezone. If clocks change there, a time in the skipped hour \
                 is an hour later here, and a span across the change is an hour longer or shorter"
            )
        });
        let days = self.local_time.iter().filter(|_| SEARCHED_DAYS.into_iter().any(skips_end)).map(|time| {
            format!("{time} has no zone, and {zone} skips the last hour of some days: a time in it counts on the next day here")
        });
        let constants = self.constant_dates.iter().filter(|date| is_change(date.to_epoch_days())).map(|date| {
            format!("clocks in {zone} change on {date}, so a time of that day may mean another instant here")
        });
        hours.chain(days).chain(constants).collect()
    }
}

fn is_local(time: &Expr, scope: &ReportScope<'_>) -> bool {
    scope.kind(time) == Some(ValueKind::Timestamp) && scope.has_zone(time) != Some(true) && !is_constant(time)
}

/// Of all tables, since a `*` or a natural join may mean any.
fn local_columns(scope: &ReportScope<'_>) -> Vec<String> {
    let all = scope.tables.iter().flat_map(|table| &table.survey.columns);
    all.filter(|it| ValueKind::of_column(it) == Some(ValueKind::Timestamp) && !it.has_zone)
        .map(|it| it.name.clone())
        .collect()
}

/// `aliases`: so many more may be followed.
fn is_whole_days(time: &Expr, scope: &ReportScope<'_>, aliases: usize) -> bool {
    let unit = arguments_of(time, &["date_trunc"]).first().and_then(|unit| as_text(unit)).map(str::to_lowercase);
    let meant = scope.aliased(time, aliases);
    unit.is_some_and(|unit| ["day", "week", "month", "quarter", "year"].contains(&unit.as_str()))
        || !meant.is_empty() && meant.into_iter().all(|value| is_whole_days(value, scope, aliases - 1))
}

fn drops_duplicates(body: &SetExpr) -> bool {
    match body {
        SetExpr::SetOperation { op: SetOperator::Union, set_quantifier: SetQuantifier::All, left, right } => {
            drops_duplicates(left) || drops_duplicates(right)
        }
        SetExpr::SetOperation { .. } => true,
        _ => false,
    }
}

fn keys_of(window: &WindowSpec) -> Vec<&Expr> {
    window.partition_by.iter().chain(window.order_by.iter().map(|order| &order.expr)).collect()
}

/// The values by which it orders, groups or matches rows, or counts them once.
fn told_apart_by(expr: &Expr) -> Vec<&Expr> {
    let function = match expr {
        Expr::Function(function) => function,
        Expr::InSubquery { expr: value, .. } => return vec![value],
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. }
            if matches!(bare(right), Expr::Subquery(_)) =>
        {
            return vec![left];
        }
        Expr::Tuple(values) => return values.iter().collect(),
        _ => return Vec::new(),
    };
    let mut values = match &function.over {
        Some(WindowType::WindowSpec(window)) => keys_of(window),
        _ => Vec::new(),
    };
    if matches!(&function.args, FunctionArguments::List(list) if list.duplicate_treatment == Some(DuplicateTreatment::Distinct))
    {
        values.extend(as_call(expr).into_iter().flat_map(|call| call.arguments));
    }
    values
}

/// Has it a span in units shorter than a day?
fn counts_hours(expr: &Expr) -> bool {
    let is_short = |span: &Expr| {
        let text = span.to_string().to_lowercase();
        let mut words = text.split(|letter: char| !letter.is_alphabetic());
        text.replace("::", "").contains(':')
            || words
                .any(|word| word == "m" || word == "s" || ["h", "mi", "sec"].iter().any(|unit| word.starts_with(unit)))
    };
    any_part(expr, |part| is_interval(part) && is_short(part))
        || !arguments_of(expr, &["timestampdiff", "timestampadd"]).is_empty()
}

/// An operand without a zone of which more than the day matters.
fn read_by_the_hour<'e>(expr: &'e Expr, scope: &ReportScope<'_>) -> Option<&'e Expr> {
    let is_hours = |field: &DateTimeField| matches!(field, DateTimeField::Hour | DateTimeField::Epoch);
    let variables = Vec::from_iter(compared(expr).into_iter().filter(|operand| !is_constant(operand)));
    let times: Vec<&Expr> = match expr {
        _ if variables.len() > 1 => variables,
        Expr::Extract { field, expr, .. } if is_hours(field) => vec![expr],
        Expr::Cast { expr, data_type: DataType::Time(..), .. } => vec![expr],
        Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } => vec![left, right],
        Expr::AtTimeZone { timestamp, .. } => vec![timestamp],
        _ => arguments_of(expr, &BY_THE_CLOCK),
    };
    let date = times.iter().copied().find(|time| scope.kind(time) == Some(ValueKind::Date) && counts_hours(expr));
    times.into_iter().find(|time| is_local(time, scope)).or(date)
}
