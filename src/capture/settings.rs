//! The `[capture]` section of the configuration: how sources are read.
//!
//! Invariant: every queue, wait and batch of a capture has a limit here. Defaults exist in the shipped file only.

use std::time::Duration;

use arrow::array::RecordBatch;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::backoff::Backoff;
use serde::{Deserialize, Serialize};

use super::join::JoinLimits;
use super::rows::row_buffer::BufferSize;

/// How sources are read. Each key names a good value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The longest time that a change waits for others before it is published ("50ms").
    pub flush: Millis,
    /// Publish at the latest after this many rows over all tables of a source (10000; an update is two rows).
    pub batch_rows: usize,
    /// Publish at the latest after this many bytes in memory ("8MiB"). A larger transaction is published in parts.
    pub batch_bytes: ByteSize,
    /// How often partitions without changes get an empty batch that advances their position ("500ms"). Checkpoints
    /// advance with it.
    pub heartbeat: Millis,
    /// How often the checkpoint is saved ("1s").
    pub save: Millis,
    /// The most batches of a source that mq has not acknowledged, and their bytes (1000, "64MiB"). Above it, reading
    /// waits.
    pub in_flight: usize,
    pub in_flight_bytes: ByteSize,
    /// Timeout for connecting, and for each query to the server ("10s").
    pub answer: Millis,
    /// The longest time that writers wait when a snapshot starts ("50ms"; MySQL only).
    pub lock_wait: Millis,
    /// How often an idle server sends a heartbeat ("1s"), and after how much silence the connection counts as lost
    /// ("10s").
    pub server_heartbeat: Millis,
    pub silence: Millis,
    /// The largest packet that is accepted ("1GiB"): one event, or one row of a snapshot.
    pub packet_bytes: ByteSize,
    /// The first and the longest back-off after a failure ("200ms", "10s").
    pub retry_first: Millis,
    pub retry_most: Millis,
    /// How much of mq is read at once when an interrupted snapshot is retracted ("4MiB").
    pub read_bytes: ByteSize,
    /// The shortest log retention that the server must have ("24h").
    pub log_kept: Millis,
    /// How often each table is compared with its database ("6h"; 0: only when an operator asks).
    pub verify_every: Millis,
    /// The most rows a second that a verification reads from the database (50000; 0: no limit).
    pub verify_rate: u64,
    /// The fewest rows that are compared before the difference is published, and the progress saved (10000000).
    pub compare_rows: u64,
    /// For the indexes of a source's inherited columns and kept rows ("512MiB"): filters, memtables, and the rows of one cut.
    pub join_memory: ByteSize,
}

impl Settings {
    /// Is it time to publish a buffer of this size?
    pub fn is_full(&self, weighed: BufferSize) -> bool {
        weighed.rows >= self.batch_rows || weighed.bytes >= self.batch_bytes.bytes()
    }

    /// Can these rows be published together?
    pub fn fit_one_batch(&self, batches: &[RecordBatch]) -> bool {
        let size = |rows: &RecordBatch| BufferSize { rows: rows.num_rows(), bytes: rows.get_array_memory_size() };
        !self.is_full(batches.iter().map(size).sum())
    }

    /// How many rows like these make a batch.
    pub fn rows_of_a_batch(&self, rows: &RecordBatch) -> usize {
        let row_bytes = rows.get_array_memory_size() / rows.num_rows().max(1);
        self.batch_rows.min(self.batch_bytes.bytes() / row_bytes.max(1)).max(1)
    }

    /// The least time in which a verification may read so many rows.
    pub fn time_to_verify(&self, rows: u64) -> Duration {
        Duration::from_millis(rows.saturating_mul(1_000).checked_div(self.verify_rate).unwrap_or(0))
    }

    /// For each of a source's indexes. A cut's rows are copied twice on their way into batches.
    pub fn join_limits(&self, joins: usize) -> JoinLimits {
        let all = self.join_memory.bytes();
        JoinLimits { memtable_bytes: all / 16 / joins.max(1), changed_bytes: all / 3 }
    }

    pub fn join_filter_bytes(&self) -> usize {
        self.join_memory.bytes() / 8
    }

    pub fn retry(&self) -> Backoff {
        Backoff { first: self.retry_first, most: self.retry_most }
    }

    /// The good values that the keys' descriptions name.
    pub fn defaults() -> Self {
        Self {
            flush: Millis(50),
            batch_rows: 10_000,
            batch_bytes: ByteSize(8 << 20),
            heartbeat: Millis(500),
            save: Millis(1_000),
            in_flight: 1_000,
            in_flight_bytes: ByteSize(64 << 20),
            answer: Millis(10_000),
            lock_wait: Millis(50),
            server_heartbeat: Millis(1_000),
            silence: Millis(10_000),
            packet_bytes: ByteSize(1 << 30),
            retry_first: Millis(200),
            retry_most: Millis(10_000),
            read_bytes: ByteSize(4 << 20),
            log_kept: Millis(24 * 3_600_000),
            verify_every: Millis(6 * 3_600_000),
            verify_rate: 50_000,
            compare_rows: 10_000_000,
            join_memory: ByteSize(512 << 20),
        }
    }
}
