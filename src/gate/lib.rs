//! gate: accepts rows, numbers them, publishes them to mq, and appends what mq has to kv's chain of chunks.
//!
//! In Kafka's words: a producer for pushed rows, and a consumer of each partition whose offsets are committed together with
//! its output.
//!
//! ```text
//!   serve/      HTTP body ──▶ parse/ ──▶ rows by partition ──▶ ingest router ──▶ the partition's gate, here or on another node
//!
//!   partition/  sequencer ──▶ mq ──▶ committer ──▶ kv ──▶ push to the slave that owns the partition
//!
//!   while mq refuses rows:   load shedder ──▶ sequencer ──▶ outbox ──▶ direct queue ──▶ committer ──▶ kv
//!   while kv is bypassed:    committer ──▶ the slaves' stand-in for kv
//! ```
//!
//! Invariant: rows are acknowledged once mq or kv has them, and each batch is in kv's chain once (design §5).

pub mod settings;

pub mod parse;
pub mod partition;
pub mod serve;
