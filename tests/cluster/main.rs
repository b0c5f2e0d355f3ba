//! A cluster of real processes on loopback: nodes are killed, paused, cut off, added and removed.
//!
//! Invariant: tests use only commands and HTTP. Every exact answer is compared with a recomputation, during the
//! failures and after them.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod answers;
mod client;
mod cluster;
mod definitions;
mod flow;
mod foreign_services;
mod gates;
mod machines;
mod masters;
mod membership;
mod on_services;
mod operators;
mod precomputed;
mod process;
mod proxy;
mod reachability;
mod replicas;
mod reused_keys;
mod row_choices;
mod scripts;
#[path = "../services/mod.rs"]
mod services;
mod slaves;
mod three_nodes;
mod truth;
mod upgrade;
mod worst_days;
mod wrong_clocks;
