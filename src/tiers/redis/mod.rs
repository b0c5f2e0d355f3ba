//! Shared by the Redis adapters: connections, server checks, scripts on one partition's keys.
//!
//! Invariant: a call ends within its deadline, whatever the server does.

#[cfg(feature = "drivers")]
mod check;
#[cfg(feature = "drivers")]
pub(crate) mod connection;
#[cfg(feature = "drivers")]
pub mod dialer;
#[cfg(feature = "drivers")]
pub mod primaries;
#[cfg(feature = "drivers")]
pub(crate) mod reply;
#[cfg(feature = "drivers")]
mod sentinel;
pub mod settings;
#[cfg(feature = "drivers")]
pub mod store;
