//! Shared by the Redis adapters: connections, server checks, scripts on one partition's keys.
//!
//! Invariant: a call ends within its deadline, whatever the server does.

mod check;
pub(crate) mod connection;
pub mod dialer;
pub(crate) mod reply;
mod sentinel;
pub mod settings;
pub mod store;
