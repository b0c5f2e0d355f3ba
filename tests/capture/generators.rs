//! A few seeds of the generators in `tests/checks/sources`. For more, run them by themselves.

use std::process::Command;

use crate::services::database::Kind;
use crate::services::{is_there, python};

const BOTH: &[Kind] = &[Kind::MariaDb, Kind::Mysql8];

fn passes(kind: &str, module: &str, arguments: &[&str], last_words: &str) {
    let output = python::check(module)
        .args([env!("CARGO_BIN_EXE_holdfast"), kind])
        .args(arguments)
        .output()
        .expect("python3 runs");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains(last_words), "{kind}: {said}");
}

fn passes_on(kinds: &[Kind], module: &str, arguments: &[&str], last_words: &str) {
    for kind in kinds.iter().filter(|kind| kind.start_if_installed(&[]).is_some()) {
        passes(kind.name(), module, arguments, last_words);
    }
}

pub fn passes_on_postgres(kind: &str, module: &str, arguments: &[&str], last_words: &str) {
    let services = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/services");
    let found = Command::new(services).args(["programs", kind]).output().expect("scripts/services runs");
    let reason = String::from_utf8_lossy(&found.stderr).trim().to_owned();
    if is_there(kind, found.status.success().then_some(()).ok_or(reason)) {
        passes(kind, module, arguments, last_words);
    }
}

#[test]
fn i4_on_random_servers_no_event_makes_an_answer_wrong_or_needs_an_operator() {
    passes_on(BOTH, "sources.servers", &["--histories=5"], "5 passed");
}

#[test]
fn a_replica_whose_promotion_is_lost_with_its_log_needs_no_operator() {
    let arguments = ["--histories=1", "--events=1", "--first=promote_unseen"];
    passes_on(BOTH, "sources.servers", &arguments, "1 passed");
}

#[test]
fn i1_answers_grow_old_behind_a_throttled_replica_that_reports_no_lag() {
    let arguments = ["--histories=1", "--events=1", "--variables=0", "--first=throttle"];
    passes_on(&[Kind::MariaDb], "sources.servers", &arguments, "1 passed");
}

#[test]
fn i1_answers_grow_old_behind_a_replica_that_is_still_connecting() {
    let arguments = ["--histories=1", "--events=1", "--variables=0", "--first=connect_slowly"];
    passes_on(BOTH, "sources.servers", &arguments, "1 passed");
}

#[test]
fn i1_a_read_only_replica_without_channels_is_not_taken_for_a_primary() {
    let arguments = ["--histories=1", "--events=1", "--variables=0", "--first=reconfigure"];
    passes_on(BOTH, "sources.servers", &arguments, "1 passed");
}

#[test]
fn i1_a_table_that_is_read_again_on_a_replica_misses_no_cascade_that_is_being_committed() {
    let arguments = ["--histories=1", "--events=1", "--variables=0", "--first=commit_slowly"];
    passes_on(&[Kind::Mysql8], "sources.servers", &arguments, "1 passed");
}

#[test]
fn the_source_and_hot_take_a_new_password_without_a_restart() {
    let arguments = ["--histories=1", "--events=1", "--variables=0", "--first=change_password"];
    passes_on(&[Kind::MariaDb], "sources.servers", &arguments, "1 passed");
}

#[test]
fn tables_with_every_kind_of_foreign_key_equal_the_database() {
    let arguments = ["tests/capture/key_actions.sql", "--rounds=1"];
    passes_on(BOTH, "sources.schemas", &arguments, "9 tables equal");
}

#[test]
fn i1_after_random_migrations_of_postgres_every_exact_answer_equals_the_database() {
    for (kind, seed) in [("postgres", "--seed=1"), ("postgres18", "--seed=2")] {
        passes_on_postgres(kind, "ddl.fuzz", &["--statements=32", seed], "32 statements accepted");
    }
}

#[test]
fn i4_on_random_servers_of_postgres_no_event_makes_an_answer_wrong_or_needs_an_operator() {
    for (kind, seed) in [("postgres", "--seed=100"), ("postgres18", "--seed=4")] {
        passes_on_postgres(kind, "sources.servers", &["--histories=3", "--jobs=3", seed], "3 passed");
    }
}

#[test]
fn consistent_answers_over_inherited_columns_equal_postgres_at_a_commit() {
    passes_on_postgres("postgres", "sources.joins", &["--seeds=2", "--jobs=2"], " 0 failed seeds");
}

#[test]
fn i9_sellers_keep_their_history_when_a_marketplace_purges_orders_and_items_in_any_order() {
    passes_on(&[Kind::MariaDb], "sources.purges", &["--seeds=2"], " 0 failed");
    passes_on_postgres("postgres18", "sources.purges", &["--seeds=1", "--first=2"], " 0 failed");
}

#[test]
fn pgbench_has_one_sum_through_kills_and_promotions() {
    passes_on_postgres("postgres18", "sources.pgbench", &["failures", "--rounds=1"], "all is equal");
}

#[test]
fn a_shops_own_reports_become_dashboards_that_equal_the_database() {
    passes_on(&[Kind::MariaDb], "sources.reports", &[], "all reports equal the database");
    passes_on_postgres("postgres18", "sources.reports", &[], "all reports equal the database");
}
