//! Understands PostgreSQL: its catalog, and the messages of its logical decoding plugin `pgoutput`. Pure.
//!
//! The log has no DDL. So `fingerprint` takes from the `catalog` all that can change rows without a message, and `reader` gets
//! only transactions after which that was still the same.
//!
//! Invariant: whatever the messages may not show has its table read again.

pub mod catalog;
pub mod fingerprint;
pub mod layout;
pub mod lsn;
pub mod message;
pub mod reader;
pub mod resume;
mod route;
pub mod row_key;
pub mod row_queries;
pub mod setup;
pub mod value;
pub mod visibility;

#[doc(hidden)]
pub mod sample;
#[cfg(test)]
mod tests;
