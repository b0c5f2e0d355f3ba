//! The examples of README and `docs/`.
//!
//! Invariant: each one is run, or says why it is not.

use std::time::Duration;

use crate::sandbox::{BINARY, run_bounded};
use crate::services::python;

#[test]
fn the_examples_of_the_manual_do_what_it_shows() {
    let mut check = python::check("manual.check");
    check.arg(BINARY);
    let finished = run_bounded(check, Duration::from_secs(900));
    assert_eq!(finished.code(), 0, "{}{}", String::from_utf8_lossy(&finished.output.stdout), finished.stderr());
}
