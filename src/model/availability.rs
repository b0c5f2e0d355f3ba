//! Availability as sellers get it: how many dashboards were whole and in time, and how much of the error budget that leaves. Pure.
//!
//! Invariant: a node keeps a fixed number of days.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The share of dashboards that may be late or fail: 99.99 % are to be good.
const BUDGET: f64 = 0.0001;
pub const IN_TIME: Duration = Duration::from_secs(2);
/// Days of UTC, today among them.
pub const DAYS: i64 = 30;
const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DashboardCounts {
    /// Whole and in time.
    pub good: u64,
    /// Whole.
    pub late: u64,
    pub failed: u64,
}

impl DashboardCounts {
    pub fn total(&self) -> u64 {
        self.good + self.late + self.failed
    }

    /// 0 to 1. `None`: nothing was asked.
    pub fn availability(&self) -> Option<f64> {
        (self.total() > 0).then(|| self.good as f64 / self.total() as f64)
    }

    /// Above 1, the goal is missed.
    pub fn budget_used(&self) -> f64 {
        (self.late + self.failed) as f64 / (self.total().max(1) as f64 * BUDGET)
    }

    pub fn since(&self, earlier: &Self) -> Self {
        Self { good: self.good - earlier.good, late: self.late - earlier.late, failed: self.failed - earlier.failed }
    }
}

impl Sum for DashboardCounts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, it| Self {
            good: sum.good + it.good,
            late: sum.late + it.late,
            failed: sum.failed + it.failed,
        })
    }
}

/// One node's counts, by the day since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyCounts(BTreeMap<i64, DashboardCounts>);

impl DailyCounts {
    pub fn add(&mut self, now_ms: i64, counts: DashboardCounts) {
        let day = self.0.entry(now_ms.div_euclid(DAY_MS)).or_default();
        *day = [*day, counts].into_iter().sum();
        // By number, so that a clock that is wrong for a moment removes only one.
        while self.0.len() > 2 * DAYS as usize {
            self.0.pop_first();
        }
    }

    pub fn recent(&self, now_ms: i64) -> DashboardCounts {
        let today = now_ms.div_euclid(DAY_MS);
        self.0.range(today - DAYS + 1..=today).map(|(_, counts)| *counts).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_of_the_last_thirty_days_and_late_counts_as_failed_does() {
        let mut days = DailyCounts::default();
        assert_eq!((days.recent(0).availability(), days.recent(0).budget_used()), (None, 0.0));
        days.add(0, DashboardCounts { good: 0, late: 0, failed: 500 });
        days.add(DAY_MS, DashboardCounts { good: 39_998, late: 1, failed: 0 });
        days.add(DAY_MS + 1, DashboardCounts { good: 0, late: 0, failed: 1 });
        assert_eq!(days.recent(30 * DAY_MS - 1).failed, 501);
        let recent = days.recent(30 * DAY_MS);
        assert_eq!((recent.availability(), recent.budget_used()), (Some(0.99995), 0.5));
        (2..500).for_each(|day| days.add(day * DAY_MS, recent));
        assert_eq!(days.0.len(), 60);
    }
}
