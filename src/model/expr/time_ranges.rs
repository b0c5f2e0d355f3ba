//! Conditions that only say in which spans one timestamp column lies. They need no kernel for each comparison. Pure.
//!
//! Invariant: a row passes exactly if the condition is true for it. No range is empty, and a null is in none.

use std::ops::RangeInclusive;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::TimestampMicrosecondType;

use super::EvaluationContext;
use super::node::{CompareOperator, ExprNode, TypedExpr};

/// Each takes a pass over the rows.
const MOST_RANGES: usize = 4;

pub(super) struct TimeRanges {
    column: usize,
    ranges: Vec<RangeInclusive<i64>>,
}

impl TimeRanges {
    /// `None`: it is another condition.
    pub fn of(condition: &TypedExpr, context: &EvaluationContext<'_>) -> Option<Self> {
        let (all, combine): (_, fn(Self, Self) -> Self) = match &condition.node {
            ExprNode::Compare(operator, left, right) => return Self::of_comparison(*operator, left, right, context),
            ExprNode::And(all) => (all, Self::and),
            ExprNode::Or(all) => (all, Self::or),
            _ => return None,
        };
        let (first, others) = all.split_first()?;
        others.iter().try_fold(Self::of(first, context)?, |known, next| {
            let next = Self::of(next, context).filter(|it| it.column == known.column)?;
            Some(combine(known, next)).filter(|it| it.ranges.len() <= MOST_RANGES)
        })
    }

    fn of_comparison(
        operator: CompareOperator,
        left: &TypedExpr,
        right: &TypedExpr,
        context: &EvaluationContext<'_>,
    ) -> Option<Self> {
        let ExprNode::Column(column) = left.node else { return None };
        let time = match &right.node {
            ExprNode::LocalTime(local) => context.calendar.instant_of_local(*local),
            ExprNode::Literal(value) => value.as_primitive_opt::<TimestampMicrosecondType>()?.iter().next()??,
            _ => return None,
        };
        let range = match operator {
            CompareOperator::Less => i64::MIN..=time.checked_sub(1)?,
            CompareOperator::LessOrEqual => i64::MIN..=time,
            CompareOperator::Greater => time.checked_add(1)?..=i64::MAX,
            CompareOperator::GreaterOrEqual => time..=i64::MAX,
            _ => return None,
        };
        Some(Self { column, ranges: vec![range] })
    }

    fn and(self, other: Self) -> Self {
        let pairs = self.ranges.iter().flat_map(|one| other.ranges.iter().map(move |next| [one, next]));
        let shared = pairs.map(|[one, next]| *one.start().max(next.start())..=*one.end().min(next.end()));
        Self { column: self.column, ranges: shared.filter(|it| !it.is_empty()).collect() }
    }

    fn or(mut self, other: Self) -> Self {
        self.ranges.extend(other.ranges);
        self
    }

    /// `None`: these rows have no such column.
    pub fn passed(&self, rows: &RecordBatch) -> Option<BooleanArray> {
        let column = rows.columns().get(self.column)?.as_primitive_opt::<TimestampMicrosecondType>()?;
        let times = &column.values()[..];
        let within = |range: &RangeInclusive<i64>| {
            let (first, length) = (*range.start(), range.end().abs_diff(*range.start()));
            // An earlier time wraps around, so one comparison does for both ends.
            BooleanBuffer::collect_bool(times.len(), |row| times[row].wrapping_sub(first).cast_unsigned() <= length)
        };
        let passed = self.ranges.iter().map(within).reduce(|one, other| &one | &other);
        let mut passed = passed.unwrap_or_else(|| BooleanBuffer::new_unset(times.len()));
        if let Some(nulls) = column.nulls() {
            passed = &passed & nulls.inner();
        }
        Some(BooleanArray::new(passed, None))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, TimestampMicrosecondArray};
    use proptest::prelude::*;

    use super::*;
    use crate::expr::{Expr, NameScope, parse_whole};
    use crate::window::{Calendar, DAY_US};

    fn condition() -> impl Strategy<Value = String> {
        let comparison = ("<|<=|>|>=", 1..6).prop_map(|(operator, day)| format!("at {operator} '1970-01-0{day}'"));
        comparison.prop_recursive(2, 4, 2, |inner| {
            (inner.clone(), "and|or", inner).prop_map(|(left, operator, right)| format!("({left} {operator} {right})"))
        })
    }

    proptest! {
        #[test]
        fn the_ranges_of_a_condition_pass_the_rows_for_which_it_is_true(text in condition()) {
            let near_midnights = (-1..6).flat_map(|day| [-1, 0, 1].map(|us| Some(day * DAY_US + us)));
            let times = TimestampMicrosecondArray::from_iter(near_midnights.chain([None, Some(i64::MIN), Some(i64::MAX)]));
            let rows = RecordBatch::try_from_iter([("at", Arc::new(times) as ArrayRef)]).expect("one column");
            let names = NameScope { is_query: true, ..NameScope::of_definition(rows.schema_ref(), &text) };
            let expr = Expr::compile(&parse_whole(&text).expect("a condition"), &names).expect("a condition");
            let calendar = Calendar::utc();
            let context = EvaluationContext::new(&[], 0, &calendar);
            let by_kernels = expr.evaluate(&rows, &context).expect("no error");
            let expected: BooleanArray = by_kernels.as_boolean().iter().map(|it| Some(it == Some(true))).collect();
            prop_assert_eq!(TimeRanges::of(&expr.root, &context).and_then(|it| it.passed(&rows)), Some(expected));
        }
    }
}
