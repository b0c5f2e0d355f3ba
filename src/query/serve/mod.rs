//! Serves queries: their routes, turns, reads and threads. `query_service` begins each, and `finish_service` ends it.
//!
//! Invariant: what a query means, and what its quality is, is decided by pure files outside this folder.

pub(crate) mod agreements_service;
pub mod answer_body_http;
pub mod bound_query_service;
pub mod catalog_http;
pub mod client_bytes_service;
pub(crate) mod client_turns_service;
pub(crate) mod commit_choice_service;
pub(crate) mod deleted_keys_service;
pub mod document_service;
pub(crate) mod finish_service;
mod idle_threads_service;
pub mod offload_service;
pub(crate) mod places_service;
pub(crate) mod plan_reads_service;
pub(crate) mod planning_service;
pub mod query_http;
pub mod query_log_http;
pub mod query_service;
pub(crate) mod query_thread_service;
pub(crate) mod relational_service;
pub mod request_body_http;
pub(crate) mod row_stream_service;
pub mod share_service;
pub mod shared_scan_service;
pub mod without_owner_service;

#[cfg(test)]
mod cold_query_tests;
