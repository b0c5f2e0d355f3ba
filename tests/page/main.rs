//! The pages in a real browser: headless Chromium (Debian's package `chromium`, which `scripts/check` installs).
//!
//! Invariant: a page loads nothing from other hosts, and causes no errors on the console. The status page works without JavaScript.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod browser;
mod dashboard;
mod explore;
#[path = "../services/ports.rs"]
mod ports;
mod proxy;
mod server;
mod shop;
mod stories;

use holdfast::admin::status::fixture_tests as fixture;
