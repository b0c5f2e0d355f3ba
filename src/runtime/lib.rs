//! What all parts of a process use: time, locks, supervision of actors, metrics, secrets, the audit log, HTTP errors.
//!
//! Invariant: nothing here knows a role, a tier or the network.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests wait for real threads and read real clocks"))]

pub mod audit_http;
pub mod audit_service;
pub mod backoff;
pub mod byte_budget;
pub mod clock;
pub mod durable;
pub mod http_client;
mod idle_connections_service;
pub mod linux_memory;
pub mod linux_process;
pub mod linux_threads;
pub mod locks;
pub mod log_limit_service;
pub mod metrics;
pub mod misdirected_http;
pub mod posted_report;
pub mod present_catalog;
pub mod problem;
mod progress;
pub mod secret;
pub mod sent_secrets;
pub mod server_http;
pub mod supervised_actor;
pub mod supervisor_service;
pub mod watchdog_service;
pub mod worker_turns_service;
