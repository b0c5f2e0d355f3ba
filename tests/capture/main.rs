//! Capture on a real MariaDB. After any failure, the changes in mq add up to the rows in the database.

#![allow(clippy::disallowed_methods, reason = "tests wait for real processes and threads")]

mod blocking_errors;
mod chaos;
mod direct_path;
mod exact;
mod faults;
mod gates;
mod random_migrations;
mod read_again;
mod server_failover;
mod servers;
mod servers_pause;
mod setup;
mod shards;

#[path = "../services/mod.rs"]
mod services;
