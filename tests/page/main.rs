//! The pages in a real browser: headless Chromium (Debian's package `chromium`, which `scripts/check` installs).
//!
//! Invariant: a page loads nothing from other hosts, and causes no errors on the console. The status page works without JavaScript.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod browser;
mod explore;
/// The clusters of the library's unit tests.
#[path = "../../src/admin/status/fixture_tests.rs"]
mod fixture;
mod server;
mod stories;

// The fixture uses `crate::` paths of the library.
use holdfast::{admin, model, net};
