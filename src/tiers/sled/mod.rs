//! The store of the embedded adapters: a sled database with a write-ahead log before it, and files beside it for what it keeps badly.
//!
//! ```text
//! write ─▶ memtable ── flush ──▶ wal      compressed; durable from here on
//!             ╰─────── spill ──▶ tree     sled, when the memtable is full
//!                                 ├─▶ values   what comes and goes in order: large values as they are, small ones in packs
//!                                 ╰─▶ blobs    large values that replace each other
//! manifest, logged                             what the others must have
//! ```
//!
//! Locks are taken in this order: an adapter's own, `purging`, `writing`, then `syncing` of the value log or `packs` of the tree. While any other lock
//! of the store is held, none is taken.
//!
//! Invariant: everything that was flushed survives a loss of power. Damage is named, and never read as a value.

mod blobs;
mod commit;
#[cfg(test)]
mod damage_tests;
mod database;
pub mod disk;
pub mod flush;
mod layers;
mod logged;
mod manifest;
mod memtable;
mod open;
mod pack;
#[cfg(test)]
mod power_tests;
mod purge;
pub mod reopening_service;
#[doc(hidden)]
pub mod simulated_disk;
pub mod store;
mod sweep;
mod tree;
mod values;
mod wal;
