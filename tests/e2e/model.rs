//! Random lives of a cluster, with each exact answer compared to a model that knows only the documents.
//!
//! Invariant: `tests/checks/model` makes the steps and the comparison; for more seeds, run it by itself.

use std::time::Duration;

use crate::sandbox::{BINARY, Sandbox, run_bounded};
use crate::services::python;

#[test]
fn i1_i4_exact_answers_are_those_of_a_model_through_changes_and_failures_and_all_become_exact() {
    let sandbox = Sandbox::new("");
    let mut check = python::check("model.check");
    check.args([BINARY, "--seeds", "10", "--jobs", "2"]).env("TMPDIR", sandbox.path(""));
    let finished = run_bounded(check, Duration::from_secs(900));
    assert_eq!(finished.code(), 0, "{}{}", String::from_utf8_lossy(&finished.output.stdout), finished.stderr());
}
