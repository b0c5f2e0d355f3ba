//! The cluster's availability, as the status shows it. Pure.
//!
//! Invariant: the figure is never rounded up.

use holdfast_model::availability::{DAYS, DashboardCounts, IN_TIME};
use holdfast_net::control::ClusterState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The dashboards that reached a node in the last 30 days. A subscription counts once.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AvailabilityView {
    pub dashboards: u64,
    /// Whole, but after more than 2 s.
    pub late: u64,
    /// Refused, or with a tile that has failed or lacks a part.
    pub failed: u64,
    /// The share of the others, 0 to 1. Null if there was no dashboard.
    pub ratio: Option<f64>,
    /// The late and failed ones, as a share of what 99.99 % allows.
    pub budget_used: f64,
}

impl AvailabilityView {
    /// With what lost nodes have last reported.
    pub fn of(state: &ClusterState) -> Self {
        Self::of_counts(state.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.dashboards)).sum())
    }

    fn of_counts(counts: DashboardCounts) -> Self {
        let DashboardCounts { late, failed, .. } = counts;
        Self {
            dashboards: counts.total(),
            late,
            failed,
            ratio: counts.availability(),
            budget_used: counts.budget_used(),
        }
    }

    /// `None`: there was no dashboard.
    pub fn words(&self) -> Option<String> {
        let Self { dashboards, late, failed, .. } = *self;
        let thousandths =
            (u128::from(dashboards.checked_sub(late + failed)?) * 100_000).checked_div(dashboards.into())?;
        Some(format!(
            "{} % of {dashboards} in {DAYS} days were whole within {} s ({late} late, {failed} failed); {:.0} % of the budget for 99.99 % is used",
            thousandths as f64 / 1_000.0,
            IN_TIME.as_secs(),
            self.budget_used * 100.0
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_in_millions_is_not_shown_as_a_hundred_percent() {
        let words = |good, late, failed| AvailabilityView::of_counts(DashboardCounts { good, late, failed }).words();
        assert_eq!(words(0, 0, 0), None);
        assert!(words(9_999_999, 0, 1).is_some_and(|it| it.starts_with("99.999 % of 10000000 ")));
        assert!(
            words(39_998, 1, 1).is_some_and(|it| it.starts_with("99.995 % ") && it.contains("; 50 % of the budget"))
        );
    }
}
