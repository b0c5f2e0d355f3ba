//! Dashboards, measures and explanations.
//!
//! Invariant: `tests/checks/dashboards/arithmetic.py` makes the shop and the comparisons.

use crate::sql::check_script;

#[test]
fn every_tile_measure_and_explanation_equals_the_arithmetic_of_a_generated_marketplace() {
    check_script("dashboards.arithmetic", &[]);
}

#[test]
fn i1_doubts_about_earlier_days_rates_and_names_reach_tiles_queries_and_alerts() {
    check_script("dashboards.doubts", &[]);
}

#[test]
fn i1_a_measure_that_adds_up_currencies_is_not_exact() {
    check_script("dashboards.currencies", &[]);
}
