//! The routes of the operators' commands: tiers, nodes, definitions, sources, backups and erasure.
//!
//! Invariant: these routes keep no state of their own; the masters and the tasks' owners decide.

pub mod backup_http;
pub mod control_http;
pub mod definitions_http;
pub mod erasure_http;
pub mod erasure_view;
pub mod lost_files_http;
pub mod sources_http;
