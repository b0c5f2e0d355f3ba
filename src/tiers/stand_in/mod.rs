//! The slaves' memory in place of kv while kv is unavailable. Configuration and metrics call it the bypass buffer.
//!
//! ```text
//!  gates ──▶ active_kv ──▶ routes ─┬─▶ kv                              while kv is in use
//!  slaves ─▶                       ╰─▶ clients ──▶ store, partition    the memory of the partition's owner and of its standby
//! ```
//!
//! Invariant: an answer from a store that is no longer in use is refused: it could be taken for one of the other store.

pub mod active_kv;
pub mod clients;
mod partition;
pub mod routes;
pub mod store;
