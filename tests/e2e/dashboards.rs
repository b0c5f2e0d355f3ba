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

#[test]
fn i1_measures_in_sql_keep_their_meaning_in_joins_and_subqueries() {
    check_script("dashboards.in_sql", &[]);
}

#[test]
fn i1_money_and_its_units_follow_a_column_through_views_and_an_ambiguous_measure_is_not_exact() {
    check_script("dashboards.meanings", &[]);
}

#[test]
fn i1_generated_requests_equal_duckdbs_by_every_way_and_tell_a_limited_token_nothing_else() {
    // So few say little about the share of doubts. `scripts/check --all` asks for 2 % of 20,000.
    check_script("requests.check", &["--requests", "200", "--per-shop", "100", "--jobs", "2", "--unanswered", "10"]);
}

#[test]
fn i1_all_tiles_go_by_the_sellers_calendar_and_compare_like_spans() {
    check_script("dashboards.calendars", &[]);
}

#[test]
fn fifteen_usual_reports_on_one_embedded_page_equal_sql_also_when_filtered() {
    check_script("dashboards.reports", &[]);
}

#[test]
fn i1_rows_goals_pages_and_files_agree_with_their_figures_also_under_a_collation() {
    check_script("dashboards.answering", &[]);
}

#[test]
fn a_merchants_dashboard_is_computed_by_its_owner_for_the_same_token_whichever_node_is_asked() {
    check_script("dashboards.owners", &[]);
}

#[test]
fn on_three_nodes_no_dashboard_fails_in_a_restart_a_rotation_a_crash_or_an_outage_of_the_bucket() {
    check_script("dashboards.availability", &[]);
}
