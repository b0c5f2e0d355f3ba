//! holdfast on real services: from rows in one MariaDB through Kafka, Redis and slaves to metric rows in another, while
//! processes and services are killed.
//!
//! Invariant: the expected results are computed by SQL over the source.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod chaos;
mod definitions;
mod exact;
mod growing_table;
mod known_alerts;
mod known_merchants;
mod platform;
mod query_clients;
mod starts;
mod workload;

#[allow(dead_code, reason = "the stories of the cluster use all of it")]
#[path = "../cluster/process.rs"]
mod process;
#[path = "../services/mod.rs"]
mod services;
