//! Time zones and their rules. Pure.
//!
//! Invariant: all code takes its zones from here, so that one set of rules cuts every day.

pub use chrono_tz::Tz;
