//! Calls and messages between roles, in this process or another.
//!
//! ```text
//!  gate    ── push_service ──────────▶ slave    the chunk that was just appended to kv: a hint
//!  capture ── direct_append_service ─▶ gate     a batch that mq refuses
//!  query   ── state_service ─────────▶ slave    blocks that no sink can give
//! ```
//!
//! Rows that one node took in for the gate of another go the same way (`gate/serve/ingest_service`). `net/rpc` makes the
//! calls, `net/envelope` their bytes.
//!
//! Invariant: a role knows the message, never its receiver.

pub mod caller;
pub mod commit_reads_service;
pub mod copy_service;
pub mod counted_service;
pub mod counted_table;
pub mod direct_append;
pub mod direct_append_service;
mod last_rows;
pub mod last_rows_service;
pub mod listing_service;
pub mod message;
pub mod push_service;
pub mod source_table;
pub mod sources_service;
pub mod state_service;
pub mod without_owner_service;
