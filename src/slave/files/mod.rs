//! What the archive, the key index and closed days share: how a partition's files are written, read, waited for and removed.
//!
//! Invariant: a file never changes, and every byte of it is under a checksum. The partition's snapshot says which files count.

pub mod access_service;
pub mod attempts;
pub mod key_share;
pub mod replaced;
pub mod run;
pub mod run_tree;
pub mod spool_service;
pub mod unreadable;
