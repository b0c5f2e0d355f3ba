//! Random lives of a cluster, with each exact answer compared to a model that knows only the documents.
//!
//! Invariant: `scripts/model` makes the steps and the comparison; for more seeds, run it by itself.

use std::process::Command;
use std::time::Duration;

use crate::flights::script;
use crate::sandbox::{BINARY, Sandbox, run_bounded};

#[test]
fn i1_i4_exact_answers_are_those_of_a_model_through_changes_and_failures_and_all_become_exact() {
    let sandbox = Sandbox::new("");
    let mut check = Command::new("python3");
    check
        .args(["-B", &script("model/check.py"), BINARY, "--seeds", "10", "--jobs", "2"])
        .env("TMPDIR", sandbox.path(""));
    let finished = run_bounded(check, Duration::from_secs(900));
    assert_eq!(finished.code(), 0, "{}{}", String::from_utf8_lossy(&finished.output.stdout), finished.stderr());
}
