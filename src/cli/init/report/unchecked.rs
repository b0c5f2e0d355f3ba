//! Names the parts of a report that holdfast computes by its own rules, which nothing has compared with the database's. Pure.
//!
//! Invariant: it lists what is checked, so whatever is new is named.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{BinaryOperator, DataType, DateTimeField, Expr, UnaryOperator, visit_expressions};

use super::Report;
use super::kinds::{ReportScope, ValueKind};
use super::operands::{arguments_of, chosen_from, compared};
use super::shape::within_day;
use super::syntax::{any_part, as_call, as_text, is_constant, is_interval};
use crate::init::survey::SourceType;

/// These give what the database gives, or another module translates, refuses or names the difference.
const CHECKED_FUNCTIONS: &str = "\
    sum count avg min max row_number rank dense_rank lag lead first_value last_value \
    coalesce ifnull nullif if isnull greatest least abs round trunc truncate floor ceil ceiling mod \
    concat concat_ws lower upper date year quarter month day dayofmonth datediff date_trunc to_timestamp \
    hour minute date_add date_sub";

fn is_checked_operator(operator: &BinaryOperator) -> bool {
    use BinaryOperator::*;
    matches!(operator, Plus | Minus | Multiply | Divide | Modulo | MyIntegerDivide | StringConcat | And | Or)
        || matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq | Spaceship)
        || matches!(operator, Arrow | LongArrow | HashArrow | HashLongArrow | AtArrow)
}

fn is_checked_field(field: &DateTimeField) -> bool {
    use DateTimeField::*;
    matches!(field, Year | Quarter | Month | Day | Hour | Minute | Second | Epoch)
}

struct UncheckedParts<'a> {
    scope: &'a ReportScope<'a>,
    server: SourceKind,
    /// Anywhere in the report.
    rounds_a_double: bool,
}

impl UncheckedParts<'_> {
    /// What to call it, if it is not checked.
    fn name(&self, expr: &Expr) -> Option<String> {
        use Expr::*;
        match expr {
            _ if self.may_round_a_double(expr) || self.makes_a_text(expr) => Some(expr.to_string()),
            _ if self.may_compare_few_digits(expr) || self.makes_a_time(expr) => Some(expr.to_string()),
            Function(_) if within_day(expr).is_some() => None,
            Function(function) => {
                let name = as_call(expr).map_or_else(|| function.name.to_string().to_lowercase(), |call| call.name);
                (!CHECKED_FUNCTIONS.split(' ').any(|checked| checked == name)).then(|| format!("{name}()"))
            }
            BinaryOp { op, .. } if !is_checked_operator(op) => Some(format!("the operator {op}")),
            UnaryOp { op, .. } if !matches!(op, UnaryOperator::Not | UnaryOperator::Minus | UnaryOperator::Plus) => {
                Some(format!("the operator {op}"))
            }
            Extract { field, .. } => (!is_checked_field(field)).then(|| expr.to_string()),
            Cast { expr: value, data_type, .. } => (!self.is_checked_cast(value, data_type)).then(|| expr.to_string()),
            BinaryOp { .. } | Between { .. } | InList { .. } => self.mixes_kinds(expr).then(|| expr.to_string()),
            Identifier(_) | CompoundIdentifier(_) | Value(_) | TypedString(_) | Interval(_) | Array(_) => None,
            Nested(_) | UnaryOp { .. } | Case { .. } | Collate { .. } | AtTimeZone { .. } => None,
            IsNull(_) | IsNotNull(_) | IsTrue(_) | IsNotTrue(_) | IsFalse(_) | IsNotFalse(_) => None,
            IsDistinctFrom(..) | IsNotDistinctFrom(..) | AnyOp { .. } | AllOp { .. } => None,
            Like { .. } | ILike { .. } | Floor { .. } | Ceil { .. } => None,
            Subquery(_) | InSubquery { .. } | Exists { .. } => None,
            _ => Some(expr.to_string()),
        }
    }

    /// PostgreSQL rounds a double's half to even, and makes a double of a whole number that it rounds.
    fn may_round_a_double(&self, expr: &Expr) -> bool {
        let kind = |value: &Expr| self.scope.kind(value);
        let may_differ = match (expr, &arguments_of(expr, &["round", "trunc", "floor", "ceil", "ceiling"])[..]) {
            (Expr::Floor { expr, .. } | Expr::Ceil { expr, .. }, _) => kind(expr).is_some_and(ValueKind::is_whole),
            (_, [value]) => kind(value).is_none_or(ValueKind::is_whole),
            _ => false,
        };
        self.server == SourceKind::Postgres && may_differ
    }

    /// MySQL compares whatever is computed from a rounded double to those digits only.
    fn may_compare_few_digits(&self, expr: &Expr) -> bool {
        let is_double = |operand: &Expr| self.scope.kind(operand) == Some(ValueKind::Double);
        self.server != SourceKind::Postgres && self.rounds_a_double && compared(expr).into_iter().any(is_double)
    }

    /// Each side has its own way to read and to print a value.
    fn is_checked_cast(&self, value: &Expr, to: &DataType) -> bool {
        let is_unsigned = matches!(to, DataType::Unsigned | DataType::UnsignedInteger);
        if is_unsigned || self.is_short_float(to) || self.may_lose_a_fraction(value, to) {
            return false;
        }
        match [self.scope.kind(value), ValueKind::of_type(to)] {
            _ if is_constant(value) => true,
            // It gives the text the connection's collation.
            [Some(ValueKind::Text), Some(ValueKind::Text)] => self.server == SourceKind::Postgres,
            [Some(from), Some(to)] if from == to => true,
            [Some(from), Some(to)] if from.is_number() && to.is_number() || from.is_time() && to.is_time() => true,
            [Some(from), Some(ValueKind::Text)] => from.is_whole() || from == ValueKind::Date,
            _ => matches!(to, DataType::JSON | DataType::JSONB | DataType::Binary(_)),
        }
    }

    /// May it have fewer digits than a double, which holdfast takes instead?
    fn is_short_float(&self, data_type: &DataType) -> bool {
        match data_type.to_string().to_lowercase().as_str() {
            "real" | "float4" => true,
            "float" => self.server != SourceKind::Postgres,
            name => name.starts_with("float(") || name.starts_with("double("),
        }
    }

    /// holdfast keeps the fraction of a second through a cast.
    fn may_lose_a_fraction(&self, value: &Expr, to: &DataType) -> bool {
        let is_fractional = |part: &Expr| {
            self.scope.source_type(part) == Some(SourceType::Fractional)
                || as_text(part).is_some_and(|it| it.contains('.'))
        };
        matches!(to, DataType::Datetime(digits) if *digits != Some(6)) && any_part(value, is_fractional)
    }

    /// MySQL's choice between a text and another value is a text, and is compared as one. So is their union.
    fn makes_a_text(&self, expr: &Expr) -> bool {
        let values = chosen_from(expr).into_iter().chain(self.scope.aliased(expr, 1));
        let kinds = Vec::from_iter(values.filter_map(|value| self.scope.kind(value)));
        self.server != SourceKind::Postgres
            && kinds.contains(&ValueKind::Text)
            && kinds.iter().any(|kind| *kind != ValueKind::Text)
    }

    /// MySQL reads a text or a number as a time, and may get a zero date or a partial one.
    fn makes_a_time(&self, expr: &Expr) -> bool {
        let of_one = [
            "date",
            "date_format",
            "date_add",
            "date_sub",
            "year",
            "quarter",
            "month",
            "day",
            "dayofmonth",
            "hour",
            "minute",
        ];
        let times = match expr {
            Expr::Extract { expr, .. } => vec![&**expr],
            Expr::BinaryOp { left, right, .. } if is_interval(right) => vec![&**left],
            Expr::BinaryOp { left, right, .. } if is_interval(left) => vec![&**right],
            _ => arguments_of(expr, &of_one).into_iter().take(1).chain(arguments_of(expr, &["datediff"])).collect(),
        };
        let is_converted = |time: &Expr| !is_constant(time) && !self.scope.kind(time).is_some_and(ValueKind::is_time);
        let is_text = |operand: &&Expr| !is_constant(operand) && self.scope.kind(operand) == Some(ValueKind::Text);
        let is_time = |operand: &&Expr| {
            any_part(operand, is_interval) || self.scope.kind(operand).is_some_and(ValueKind::is_time)
        };
        let meets_a_time = compared(expr).iter().any(is_text) && compared(expr).iter().any(is_time);
        self.server != SourceKind::Postgres && (meets_a_time || times.into_iter().any(is_converted))
    }

    /// MySQL converts a text that meets a number or a time.
    fn mixes_kinds(&self, expr: &Expr) -> bool {
        let operands = match expr {
            Expr::BinaryOp { op: BinaryOperator::Arrow | BinaryOperator::LongArrow, .. } => Vec::new(),
            Expr::BinaryOp { left, right, .. } => vec![&**left, right],
            _ => compared(expr),
        };
        let kinds = || operands.iter().filter_map(|operand| self.scope.kind(operand));
        // A constant that is compared takes its partner's type.
        let is_converted = |operand: &Expr| as_text(operand).is_none() || compared(expr).is_empty();
        let is_text = |operand: &&Expr| is_converted(operand) && self.scope.kind(operand) == Some(ValueKind::Text);
        let has_text = operands.iter().any(is_text) && kinds().any(|kind| kind != ValueKind::Text);
        let has_digits = kinds().any(ValueKind::is_time) && kinds().any(ValueKind::is_number);
        self.server != SourceKind::Postgres && (has_text || has_digits)
    }
}

fn rounds_a_double(report: &Report, scope: &ReportScope<'_>) -> bool {
    let found = visit_expressions(&report.query, |expr| {
        let rounded = match expr {
            Expr::Floor { expr, .. } | Expr::Ceil { expr, .. } => Some(&**expr),
            _ => arguments_of(expr, &["round", "truncate", "floor", "ceil", "ceiling"]).first().copied(),
        };
        match rounded.is_some_and(|value| scope.kind(value) == Some(ValueKind::Double)) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    found.is_break()
}

pub fn remark(report: &Report, scope: &ReportScope<'_>) -> Option<String> {
    let parts = UncheckedParts { scope, server: report.server, rounds_a_double: rounds_a_double(report, scope) };
    let mut names = BTreeSet::new();
    let _ = visit_expressions(&report.query, |expr| {
        names.extend(parts.name(expr));
        ControlFlow::<()>::Continue(())
    });
    (!names.is_empty()).then(|| {
        format!(
            "holdfast computes these by its own rules, which may differ from the database's for unusual values: {}. \
             `holdfast prove` shows whether your rows have such values",
            Vec::from_iter(names).join("; ")
        )
    })
}
