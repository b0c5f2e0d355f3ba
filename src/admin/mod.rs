//! admin: the status page, the operators' API, probes and metrics; and which token may use what.
//!
//! ```text
//!  ClusterState ──▶ view_builder ──▶ ClusterView ──┬──▶ JSON, `holdfast status`
//!  (the masters')     │                            ╰──▶ page, page_*, chart ──▶ hub_service ──▶ live events
//!                     ├─ user_view: are answers right, are rows taken?
//!                     ╰─ health: what is wrong and what to do; root_cause: what follows from what
//! ```
//!
//! Invariant: the page, the command line and the API show the same document, a `ClusterView`.

pub mod access;
pub mod admin_http;
pub mod assets_http;
pub mod auth_http;
pub mod backup_http;
mod chart;
pub mod clients;
pub mod control_http;
pub mod definitions_http;
pub mod erasure_http;
pub mod erasure_view;
pub mod explore_http;
#[cfg(test)]
pub mod fixture_tests;
pub mod format;
mod gauges_http;
mod health;
mod health_of_tiers;
pub mod hub_service;
pub mod linux;
pub mod login_http;
pub mod lost_files_http;
mod owner_colours;
pub mod page;
mod page_charts;
mod page_flow;
mod page_incidents;
mod page_map;
mod page_nodes;
mod page_numbers;
pub mod partitions;
pub mod ports;
pub mod readiness;
mod root_cause;
pub mod scopes;
pub mod signed_tokens;
pub mod sources_http;
pub mod user_view;
pub mod view;
pub mod view_builder;
