//! Finds the first and the last day on which rows can meet conditions, however these are written. Pure.
//!
//! Invariant: no row of a day that is left out meets them all. The search has a limit; what it cannot rule out stays in.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{ArrayRef, Date32Array, TimestampMicrosecondArray, new_null_array};
use arrow::datatypes::DataType;
use holdfast_model::block::Day;
use holdfast_model::expr::{EvaluationContext, Expr, TimeSpan};
use holdfast_model::window::Calendar;

/// Rows have times of the years 1 to 9999. Zones and weeks move their windows by some days.
const ALL_DAYS: RangeInclusive<Day> = -719_162 - 8..=2_932_897;
/// Parts of expressions that one search looks at: some milliseconds.
pub const STEPS: usize = 4_000;

/// Conditions over rows whose first column is their time.
pub struct TimeConditions<'a> {
    pub conditions: &'a [Expr],
    /// Of that column.
    pub kind: &'a DataType,
    pub context: &'a EvaluationContext<'a>,
}

/// The first instant of these days and the last, as values of a time column.
pub fn ends_of(days: RangeInclusive<Day>, kind: &DataType, calendar: &Calendar) -> ArrayRef {
    let (first, last) = days.into_inner();
    if *kind == DataType::Date32 {
        return Arc::new(Date32Array::from(vec![first, last]));
    }
    // A zone may have skipped a whole day.
    let from_us = calendar.day_start(first);
    Arc::new(TimestampMicrosecondArray::from(vec![from_us, from_us.max(calendar.day_start(last + 1) - 1)]))
}

impl TimeConditions<'_> {
    pub fn may_match_without_time(&self) -> bool {
        self.may_match(new_null_array(self.kind, 2), &Cell::new(STEPS))
    }

    /// Those of `days` from the first that may match to the last. `None`: no day can.
    pub fn narrow(&self, days: &RangeInclusive<Day>) -> Option<RangeInclusive<Day>> {
        let (from, to) = (*days.start().max(ALL_DAYS.start()), *days.end().min(ALL_DAYS.end()));
        if from > to {
            return Some(days.clone());
        }
        let end = |from_last: bool, edge: Day, open: Day| {
            let steps = Cell::new(STEPS);
            // Conditions such as one on the hour match on every day.
            if self.may_match_on(edge..=edge, &steps) {
                return Some(open);
            }
            let found = self.outermost(from..=to, from_last, &steps)?;
            Some(if steps.get() == 0 { open } else { found })
        };
        Some(end(false, from, *days.start())?..=end(true, to, *days.end())?)
    }

    fn outermost(&self, days: RangeInclusive<Day>, from_last: bool, steps: &Cell<usize>) -> Option<Day> {
        if !self.may_match_on(days.clone(), steps) {
            return None;
        }
        let (first, last) = days.into_inner();
        if first == last {
            return Some(first);
        }
        let middle = first + (last - first) / 2;
        let mut halves = [first..=middle, middle + 1..=last];
        if from_last {
            halves.reverse();
        }
        halves.into_iter().find_map(|half| self.outermost(half, from_last, steps))
    }

    fn may_match_on(&self, days: RangeInclusive<Day>, steps: &Cell<usize>) -> bool {
        self.may_match(ends_of(days, self.kind, self.context.calendar), steps)
    }

    fn may_match(&self, ends: ArrayRef, steps: &Cell<usize>) -> bool {
        let span = TimeSpan::new(ends, self.context, steps);
        self.conditions.iter().all(|condition| span.may_meet(condition))
    }
}

#[cfg(test)]
#[path = "matching_days_tests.rs"]
mod tests;
