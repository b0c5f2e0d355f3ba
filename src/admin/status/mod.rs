//! The operators' view of the cluster: the status page, probes and metrics.
//!
//! ```text
//!  ClusterState ──▶ view_builder ──▶ ClusterView ──┬──▶ JSON, `holdfast status`
//!  (the masters')     │                            ╰──▶ page ──▶ hub_service ──▶ live events
//!                     ├─ user_view: are answers right, are rows taken?
//!                     ╰─ health: what is wrong and what to do; root_cause: what follows from what
//! ```
//!
//! Invariant: the page, the command line and the API show the same document, a `ClusterView`.

#[doc(hidden)]
pub mod availability;
pub mod fixture_tests;
mod gauges_http;
mod health;
mod health_of_tiers;
pub mod hub_service;
pub mod page;
pub mod partitions;
pub mod redundancy;
mod root_cause;
pub mod service_redundancy;
pub mod status_http;
pub mod upgrade;
pub mod user_view;
pub mod view;
pub mod view_builder;
mod without_owner;
