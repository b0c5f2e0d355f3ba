//! Captures tables from Kafka topics that others fill: Debezium, Canal, Maxwell, or any program that writes JSON.
//!
//! ```text
//!  kafka ─▶ decode ─▶ keyed_rows ─▶ reader ─▶ upserts, in one stream for each lane ─▶ mq
//!                                     ╰─▶ progress ─▶ status (watermark, gaps) ─────▶ mq
//!                                             ╰─▶ checkpoint
//! ```
//!
//! A *lane* is a partition of a topic. Producers repeat messages under new offsets, which `Applied` cannot recognise. So rows are
//! upserts, and the slaves' key index decides. A topic has no snapshot, no commits and no single order, so it is no `ChangeSource`.
//!
//! Invariant: for each merchant and key, the last message that names both counts. What cannot be counted is a stated gap. Rows that
//! the topic cannot bring again are removed only on an operator's order.

pub mod check_service;
mod checkpoint_service;
pub mod decode;
pub mod entry;
mod fetched;
mod heartbeat_service;
mod heartbeats;
#[cfg_attr(not(feature = "drivers"), path = "kafka_missing.rs")]
mod kafka;
pub mod kafka_settings;
mod kept_owners;
mod keyed_rows;
mod message_marks;
mod origins;
mod owner_index_service;
mod producers;
mod progress;
mod reader;
mod registry_service;
mod repeats;
pub mod sample_service;
mod snapshots;
mod status;
mod table_service;
pub(crate) mod topic_service;

#[cfg(test)]
mod tests;
