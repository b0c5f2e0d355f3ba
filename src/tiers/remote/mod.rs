//! Tiers that another process hosts: the client here, the server in `server`.
//!
//! ```text
//!  role ── Mq, Kv, Sink, Cold ──▶ mq  kv  sink  cold
//!                            │ one call for each request; a stream if the request or its reply is too long for a call
//!                            │ one stream for all publications, because their order is the order of calls
//!                            │ one stream for all waits for mq, however many partitions wait
//!                            ▼
//!                          client ── net ──▶ server ──▶ the tiers of that process
//! ```
//!
//! Invariant: a reply is what the tier returned, errors included. Without a reply the outcome is unknown, and the caller
//! gets `Unavailable`.

pub mod body_stream;
pub mod client;
pub mod cold;
pub mod kv;
pub mod mq;
mod mq_publisher;
mod mq_watcher;
pub mod reply;
pub mod request;
pub mod server;
pub mod settings;
pub mod sink;
pub mod stream_items;
