//! The gates of a process: HTTP requests, calls from other nodes, and the actors that run the partitions' gates.
//!
//! Invariant: `partition` makes the decisions; the code here carries them out.

mod encoded_part;
mod exports_http;
pub mod gate_actor;
pub mod gate_http;
pub mod gates_service;
pub mod idle_gates_service;
pub mod ingest_report;
pub mod ingest_rpc;
pub mod ingest_service;
pub mod push_mode_service;
mod receipt_service;
pub mod request_http;
pub mod table_description;
pub mod visibility_service;
pub mod visible_http;
pub mod warnings;
