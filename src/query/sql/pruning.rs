//! Block pruning: finds the blocks that a query must read, from the conditions on the partition key and on
//! `window_start`, or the time of rows.
//!
//! Invariant: a block that is not read has no matching row. A condition that is not understood prunes nothing.
//! Plain bounds are taken as they are; for all other conditions on time, `matching_days` searches.

use std::ops::RangeInclusive;

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, TimeUnit, TimestampMicrosecondType};
use holdfast_model::block::Day;
use holdfast_model::collation::Collation;
use holdfast_model::expr::{EvaluationContext, Expr, NameScope};
use holdfast_model::id::Key;
use holdfast_model::metric::MetricTable;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::WorkLimit;
use sqlparser::ast::{self, BinaryOperator};

use super::matching_days::TimeConditions;
use super::rewrite::without_parentheses;
use crate::QueryError;

const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// The conditions that prune blocks, with constants that are not evaluated yet.
#[derive(Debug, Default)]
pub struct Pruning {
    /// For each condition, the values that the key may have.
    keys: Vec<Vec<Expr>>,
    bounds: Vec<WindowBound>,
    /// The other conditions that read the time.
    on_time: Vec<Expr>,
}

#[derive(Debug)]
struct WindowBound {
    side: Side,
    value: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    From,
    After,
    UpTo,
    Before,
}

/// How much of a condition is met just by reading only the selected blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PruningCoverage {
    /// All of it: rows need no check.
    Full,
    /// All of it, if whole days are asked for.
    WholeDays,
    /// Rows must be checked.
    Partial,
}

/// The blocks to read.
#[derive(Debug, Clone, PartialEq)]
pub struct Scan {
    /// Sorted, without duplicates; `None`: all.
    pub keys: Option<Vec<Key>>,
    pub days: RangeInclusive<Day>,
    /// The first and last `window_start` asked for (microseconds).
    pub windows_us: RangeInclusive<i64>,
    /// Is every window of these days asked for?
    pub whole_days: bool,
    /// The query's own conditions leave out some time. Retention and an alert's check may narrow its windows, too.
    pub has_time_bound: bool,
}

impl Scan {
    /// Can no row match?
    pub fn is_empty(&self) -> bool {
        self.windows_us.is_empty() || self.keys.as_ref().is_some_and(Vec::is_empty)
    }

    /// Leaves out all other days.
    pub fn narrow(&mut self, days: &RangeInclusive<Day>, calendar: &Calendar) {
        let (mut from_us, mut through_us) = self.windows_us.clone().into_inner();
        if days.start() > self.days.start() {
            from_us = calendar.day_start(*days.start());
        }
        if days.end() < self.days.end() {
            through_us = calendar.day_start(days.end() + 1) - 1;
        }
        self.days = *days.start().max(self.days.start())..=*days.end().min(self.days.end());
        self.windows_us = from_us..=through_us;
    }

    pub fn is_open_ended(&self) -> bool {
        *self.windows_us.end() == i64::MAX
    }

    /// Gives it an end, if it has none.
    pub fn close_before(&mut self, end_us: i64, calendar: &Calendar) {
        if self.is_open_ended() {
            self.windows_us = *self.windows_us.start()..=end_us - 1;
            self.days = *self.days.start()..=calendar.day_of(end_us - 1);
        }
    }

    /// Restricts the scan to these keys, which are sorted, whatever the query asked for.
    pub fn keep_only(&mut self, allowed: Vec<Key>) {
        match &mut self.keys {
            Some(asked) => asked.retain(|key| allowed.binary_search(key).is_ok()),
            None => self.keys = Some(allowed),
        }
    }
}

/// Finds the conditions that can prune blocks.
pub struct ConditionFinder<'a> {
    pub table: &'a MetricTable,
    pub text: &'a str,
    pub params: &'a [DataType],
    pub collation: Collation,
    pub limit: &'a dyn WorkLimit,
}

impl ConditionFinder<'_> {
    /// Adds one of the conditions of `where`, if it can prune blocks.
    pub fn add_condition(&self, condition: &ast::Expr, pruning: &mut Pruning) -> PruningCoverage {
        match without_parentheses(condition) {
            ast::Expr::BinaryOp { op: BinaryOperator::Or, .. } => self.one_of_keys(condition, pruning),
            _ if self.matches_other_spellings(condition) => PruningCoverage::Partial,
            ast::Expr::BinaryOp { left, op, right } => {
                let turned = match op {
                    BinaryOperator::Gt => BinaryOperator::Lt,
                    BinaryOperator::GtEq => BinaryOperator::LtEq,
                    BinaryOperator::Lt => BinaryOperator::Gt,
                    BinaryOperator::LtEq => BinaryOperator::GtEq,
                    other => other.clone(),
                };
                match self.comparison(left, op, right, pruning) {
                    PruningCoverage::Partial => self.comparison(right, &turned, left, pruning),
                    coverage => coverage,
                }
            }
            ast::Expr::InList { expr, list, negated: false } if self.is_key(expr) => {
                let values: Option<Vec<_>> = list.iter().map(|value| self.key_value(value)).collect();
                values.map_or(PruningCoverage::Partial, |values| {
                    pruning.keys.push(values);
                    PruningCoverage::Full
                })
            }
            ast::Expr::Between { expr, negated: false, low, high } if self.is_window(expr) => {
                self.bounds(&[(Side::From, low), (Side::UpTo, high)], pruning)
            }
            _ => PruningCoverage::Partial,
        }
    }

    /// Rows are placed by the bytes of their keys, so 'ACME' may be anywhere else than 'acme'.
    fn matches_other_spellings(&self, condition: &ast::Expr) -> bool {
        let schema = &self.table.schema;
        *schema.field(1).data_type() == DataType::Utf8
            && Expr::compile(condition, &self.scope(schema)).ok().is_none_or(|it| it.is_collated())
    }

    /// Alternatives of which each names keys, and nothing else.
    fn one_of_keys(&self, condition: &ast::Expr, pruning: &mut Pruning) -> PruningCoverage {
        let (mut named, mut rest) = (Pruning::default(), vec![condition]);
        while let Some(alternative) = rest.pop() {
            match without_parentheses(alternative) {
                ast::Expr::BinaryOp { left, op: BinaryOperator::Or, right } => rest.extend([&**left, &**right]),
                other if self.add_condition(other, &mut named) == PruningCoverage::Full => {}
                _ => return PruningCoverage::Partial,
            }
        }
        pruning.keys.push(named.keys.concat());
        PruningCoverage::Full
    }

    fn comparison(
        &self,
        left: &ast::Expr,
        operator: &BinaryOperator,
        right: &ast::Expr,
        pruning: &mut Pruning,
    ) -> PruningCoverage {
        if self.is_key(left) && *operator == BinaryOperator::Eq {
            return self.key_value(right).map_or(PruningCoverage::Partial, |value| {
                pruning.keys.push(vec![value]);
                PruningCoverage::Full
            });
        }
        if !self.is_window(left) {
            return PruningCoverage::Partial;
        }
        match operator {
            BinaryOperator::Eq => self.bounds(&[(Side::From, right), (Side::UpTo, right)], pruning),
            BinaryOperator::Gt => self.bounds(&[(Side::After, right)], pruning),
            BinaryOperator::GtEq => self.bounds(&[(Side::From, right)], pruning),
            BinaryOperator::Lt => self.bounds(&[(Side::Before, right)], pruning),
            BinaryOperator::LtEq => self.bounds(&[(Side::UpTo, right)], pruning),
            _ => PruningCoverage::Partial,
        }
    }

    /// Adds a condition that consists of these bounds.
    fn bounds(&self, bounds: &[(Side, &ast::Expr)], pruning: &mut Pruning) -> PruningCoverage {
        let understood = bounds.iter().filter(|(side, expr)| self.bound(*side, expr, pruning)).count();
        if understood == bounds.len() { PruningCoverage::WholeDays } else { PruningCoverage::Partial }
    }

    fn is_column(expr: &ast::Expr, name: &str) -> bool {
        matches!(without_parentheses(expr), ast::Expr::Identifier(column) if column.value == name)
    }

    fn is_key(&self, expr: &ast::Expr) -> bool {
        let key = self.table.schema.field(1);
        match without_parentheses(expr) {
            ast::Expr::Collate { expr, .. } if *key.data_type() == DataType::Utf8 => self.is_key(expr),
            other => Self::is_column(other, key.name()),
        }
    }

    fn is_window(&self, expr: &ast::Expr) -> bool {
        let first = self.table.schema.field(0);
        *first.data_type() == TIMESTAMP && Self::is_column(expr, first.name())
    }

    /// A constant of exactly the key's type: only then are equal values equal keys.
    fn key_value(&self, expr: &ast::Expr) -> Option<Expr> {
        let kind = self.table.schema.field(1).data_type();
        let compile = if *kind == DataType::Int64 { Expr::compile_number } else { Expr::compile };
        let value = compile(expr, &self.scope(&Schema::empty())).ok().filter(|value| !value.is_json())?;
        (value.data_type() == kind).then_some(value)
    }

    /// False if the bound is not understood.
    fn bound(&self, side: Side, expr: &ast::Expr, pruning: &mut Pruning) -> bool {
        let value = Expr::compile_to(expr, &self.scope(&Schema::empty()), &TIMESTAMP).ok();
        let value = value.filter(|value| *value.data_type() == TIMESTAMP);
        value.map(|value| pruning.bounds.push(WindowBound { side, value })).is_some()
    }

    fn scope<'s>(&'s self, schema: &'s Schema) -> NameScope<'s> {
        NameScope {
            schema,
            text: self.text,
            params: self.params,
            is_query: true,
            collation: self.collation,
            limit: self.limit,
        }
    }
}

/// Splits a condition at `and`.
pub fn conjuncts(condition: ast::Expr) -> Vec<ast::Expr> {
    let (mut found, mut rest) = (Vec::new(), vec![condition]);
    while let Some(condition) = rest.pop() {
        match condition {
            ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } => rest.extend([*right, *left]),
            ast::Expr::Nested(inner) => rest.push(*inner),
            other => found.push(other),
        }
    }
    found
}

impl Pruning {
    /// `conditions`: those that rows are checked for.
    pub fn add_others(&mut self, conditions: &[Expr]) {
        self.on_time.extend(conditions.iter().filter(|it| it.columns().first() == Some(&0)).cloned());
    }

    pub fn has_time_condition(&self) -> bool {
        !self.bounds.is_empty() || !self.on_time.is_empty()
    }

    pub fn keys_depend_on_now(&self) -> bool {
        self.keys.iter().flatten().any(Expr::depends_on_now)
    }

    /// All that `bind` evaluates.
    pub fn expressions(&self) -> impl Iterator<Item = &Expr> {
        self.keys.iter().flatten().chain(self.bounds.iter().map(|bound| &bound.value)).chain(&self.on_time)
    }

    /// `time`: the table's first column.
    pub fn bind(&self, time: &Field, context: &EvaluationContext<'_>) -> Result<Scan, QueryError> {
        let mut scan = self.bind_constants(context)?;
        let conditions = TimeConditions { conditions: &self.on_time, kind: time.data_type(), context };
        let has_untimed = || time.is_nullable() && self.bounds.is_empty() && conditions.may_match_without_time();
        if !self.on_time.is_empty() && !scan.is_empty() && !has_untimed() {
            let before = scan.windows_us.clone();
            match conditions.narrow(&scan.days) {
                Some(days) => scan.narrow(&days, context.calendar),
                None => scan.windows_us = RangeInclusive::new(1, 0),
            }
            scan.has_time_bound |= scan.windows_us != before;
        }
        Ok(scan)
    }

    fn bind_constants(&self, context: &EvaluationContext<'_>) -> Result<Scan, QueryError> {
        let mut keys: Option<Vec<Key>> = None;
        for values in &self.keys {
            let mut allowed = Vec::with_capacity(values.len());
            for value in values {
                allowed.extend(key_of(value, context)?);
            }
            allowed.sort_unstable();
            allowed.dedup();
            keys = Some(match keys {
                Some(before) => before.into_iter().filter(|key| allowed.binary_search(key).is_ok()).collect(),
                None => allowed,
            });
        }
        let windows_us = self.windows(context)?;
        let day = |at_us: i64, open: Day| match at_us {
            i64::MIN | i64::MAX => open,
            bound => context.calendar.day_of(bound),
        };
        let days = day(*windows_us.start(), Day::MIN)..=day(*windows_us.end(), Day::MAX);
        let begins_day = |at_us: i64| context.calendar.day_of(at_us) != context.calendar.day_of(at_us - 1);
        let whole_days = matches!(*windows_us.start(), i64::MIN) || begins_day(*windows_us.start());
        let whole_days = whole_days && (*windows_us.end() == i64::MAX || begins_day(*windows_us.end() + 1));
        Ok(Scan { keys, days, windows_us, whole_days, has_time_bound: !self.bounds.is_empty() })
    }

    fn windows(&self, context: &EvaluationContext<'_>) -> Result<RangeInclusive<i64>, QueryError> {
        let (mut from, mut through) = (i64::MIN, i64::MAX);
        for bound in &self.bounds {
            let value = bound.value.evaluate_constant(context)?;
            if value.is_null(0) {
                // A comparison with null is true for no row.
                return Ok(RangeInclusive::new(1, 0));
            }
            let value = value.as_primitive::<TimestampMicrosecondType>().value(0);
            match bound.side {
                Side::From => from = from.max(value),
                Side::After => from = from.max(value.saturating_add(1)),
                Side::UpTo => through = through.min(value),
                Side::Before => through = through.min(value.saturating_sub(1)),
            }
        }
        Ok(from..=through)
    }
}

fn key_of(value: &Expr, context: &EvaluationContext<'_>) -> Result<Option<Key>, QueryError> {
    let value = value.evaluate_constant(context)?;
    if value.is_null(0) {
        return Ok(None);
    }
    Ok(Some(match value.data_type() {
        DataType::Int64 => Key::int(value.as_primitive::<Int64Type>().value(0)),
        _ => Key::text(value.as_string::<i32>().value(0)),
    }))
}
