//! Subscriptions: an answer is sent again, as a server-sent event, whenever it or its quality changes.
//!
//! ```text
//! owners ─▶ polling_service ─▶ watches ─▶ stream_http ─▶ client     each partition is asked once, for all subscribers
//!                                 ▲            │
//!                                 ╰── reads ───╯                    of each answer: its keys, and the states that it shows
//! ```
//!
//! Sinks cannot tell which keys have changed without giving their blocks, and they know nothing of rows. So the owners tell. An answer
//! is computed again only if they name one of its keys, in a state that it does not show.
//!
//! Invariant: no change is missed, since what is not known counts as changed. A node keeps nothing that another would need to go on.

pub mod digest;
mod pace;
pub mod polling_service;
mod reads;
pub mod stream_http;
pub mod subscribers_service;
mod watches;

use holdfast_model::report::OLD_MS;
pub use reads::{Reads, SentReads};

/// An older answer is delayed, which is a change of its quality. Less would flap: a failover or a busy sink takes some seconds.
pub const DELAYED_MS: i64 = OLD_MS;
