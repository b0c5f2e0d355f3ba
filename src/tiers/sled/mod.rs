//! The store of the embedded adapters: a sled database with a write-ahead log before it, and files beside it for what it keeps badly.
//!
//! ```text
//! write ─▶ memtable ── flush ──▶ wal      compressed; durable from here on
//!             ╰─────── spill ──▶ tree     sled, when the memtable is full
//!                                 ├─▶ values   what comes and goes in order: large values as they are, small ones in packs
//!                                 ╰─▶ blobs    large values that replace each other
//! ```
//!
//! Invariant: everything that was flushed survives a crash.

mod blobs;
mod commit;
pub mod disk;
pub mod flush;
mod layers;
mod memtable;
mod open;
mod pack;
pub mod reopening_service;
pub mod store;
mod tree;
mod values;
mod wal;
