//! The slave: one task per partition that aggregates chunks into metrics and emits them to hot, cache and cold.
//!
//! In Kafka Streams' words: a stream task with its state store; `hot` and `cache` hold its materialised views.
//!
//! Invariant: the pure core, `partition`, makes all decisions; the actors in `serve` carry out its effects.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests wait for real threads and read real clocks"))]

pub mod archive;
pub mod closed_days;
pub mod emission;
pub mod file_names;
pub mod files;
pub mod fold;
pub mod history_load;
pub mod key_index;
pub mod partition;
#[cfg(test)]
mod push_tests;
#[cfg(test)]
mod sample;
pub mod serve;
pub mod settings;
pub mod state;
