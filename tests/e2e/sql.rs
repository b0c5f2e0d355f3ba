//! Quick seeded runs of the checks of SQL.
//!
//! Invariant: `tests/checks/sql` makes the queries and the comparisons; for more of them, run those scripts by themselves.

use std::time::Duration;

use crate::sandbox::{BINARY, Sandbox, run_bounded};
use crate::services::database::Kind;
use crate::services::python;

fn check(name: &str, arguments: &[&str]) {
    check_script(&format!("sql.{name}"), arguments);
}

/// The module's first argument is the binary.
pub fn check_script(module: &str, arguments: &[&str]) {
    let sandbox = Sandbox::new("");
    let mut check = python::check(module);
    check.arg(BINARY).args(arguments).env("TMPDIR", sandbox.path(""));
    let finished = run_bounded(check, Duration::from_secs(900));
    assert_eq!(finished.code(), 0, "{}{}", String::from_utf8_lossy(&finished.output.stdout), finished.stderr());
}

#[test]
fn the_22_queries_of_tpch_equal_duckdbs() {
    check("tpch", &["--scale", "0.1", "--runs", "0"]);
}

#[test]
fn single_table_queries_mean_the_same_on_both_paths() {
    check("both_paths", &["--queries", "1500"]);
}

#[test]
fn generated_joins_windows_and_sub_queries_equal_duckdbs() {
    check("generated", &["--queries", "400"]);
}

#[test]
fn sums_of_doubles_equal_pythons_fsum() {
    check("double_sums", &["--rows", "400"]);
}

#[test]
fn generated_queries_in_mysqls_dialect_equal_mariadbs() {
    if Kind::MariaDb.start_if_installed(&[]).is_some() {
        check("beside_mariadb", &["--queries", "600"]);
    }
}

#[test]
fn a_tenants_responses_do_not_depend_on_the_data_of_others() {
    check("tenants", &["--queries", "300"]);
}

#[test]
fn the_cookbooks_queries_over_the_demo_equal_duckdbs() {
    check("cookbook", &["--days", "16"]);
}
