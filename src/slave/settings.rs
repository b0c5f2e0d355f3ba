//! The `[slave]` section of the configuration.
//!
//! Invariant: every key is mandatory here; the defaults are in the shipped configuration alone.

use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::SinkName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Threads that share the partitions of a process.
    pub threads: u16,
    /// Messages that may wait for one partition. Chunks that do not fit are read from kv later.
    pub mailbox: u16,
    /// Changed blocks are written to the cache this often.
    pub emit_interval: Millis,
    /// Changed blocks are written to hot this often. Queries read hot only if the cache lacks a block.
    pub hot_interval: Millis,
    /// Changed blocks are written to cold this often. Queries add what has changed since.
    pub cold_interval: Millis,
    /// Emissions of all partitions of a thread take this share of its time, or the time that counting leaves if that is more. The pauses
    /// between emissions see to that.
    pub emit_percent: u8,
    /// The longest such pause. So much may load add to the age of answers.
    pub emit_pause_most: Millis,
    /// A partition's emissions to a sink take this share of the time at most, so that a busy sink gets pauses.
    pub sink_percent: u8,
    /// The longest pause because of a busy sink.
    pub sink_pause_most: Millis,
    /// One atomic write to a sink carries about so many bytes of blocks.
    pub emit_bytes: ByteSize,
    /// Of blocks with so many rows, hot and the cache get only those that changed.
    pub patch_rows: usize,
    /// Without changes, the quality record is written this often, so that answers do not look old.
    pub heartbeat: Millis,
    /// A snapshot of each partition is saved in kv this often.
    pub snapshot_interval: Millis,
    /// It waits this much longer while little has changed: a snapshot holds the whole state.
    pub snapshot_pause_most: Millis,
    /// kv keeps chunks this long even if a snapshot covers them.
    pub kv_keep: Millis,
    /// A partition that gets no messages from its gate polls kv this often.
    pub kv_poll: Millis,
    /// Results of so many days before today stay in memory. Older ones are read when they change.
    pub open_days: u16,
    /// Memory for the rows of a partition that wait for their file in the archive.
    pub archive_memory: ByteSize,
    /// Files that were replaced stay this long: others may read them, and a kv that loses its last writes has an earlier snapshot.
    pub archive_grace: Millis,
    /// Disk space for files that wait for the cold tier.
    pub spool_bytes: ByteSize,
    /// Disk space for copies of the key index's files.
    pub key_cache_bytes: ByteSize,
    /// Memory for the Bloom filters of the key index, for each table of a partition.
    pub key_filter_memory: ByteSize,
    /// Memory for the results of all partitions in this process. 0: no limit; the node puts its share of the budget there.
    pub results_memory: ByteSize,
    /// Memory for the partitions whose standby this process is. 0: none is kept warm.
    pub standby_memory: ByteSize,
    /// Memory for chunks of all partitions in this process while kv is bypassed.
    pub hour_store: ByteSize,
    /// One read of chunks from kv gives about so many bytes.
    pub kv_read_bytes: ByteSize,
    /// Memory for such reads of all partitions together.
    pub kv_read_memory: ByteSize,
    /// Idempotency keys are recognised this long …
    pub remember_requests: Millis,
    /// … unless a partition has more of them than this. Then the oldest are forgotten.
    pub remember_requests_most: usize,
    /// So many queries are answered at once from the state of this process's partitions, because no sink has the blocks. Others wait.
    pub state_answers: usize,
    /// The largest such answer. Queries that need more are refused.
    pub state_bytes: ByteSize,
    /// A quality record names so many gaps one by one. Of the others it gives the number.
    pub missing_most: usize,
    /// Back-off after a tier failed.
    pub retry: Backoff,
    /// kv and the embedded sinks start empty after each move of the store. Filled in from `[tiers.mq]`.
    #[serde(skip)]
    pub is_kv_volatile: bool,
    /// Hot or the cache keeps so many days before today. Filled in from `[tiers]`. 0: all.
    #[serde(skip)]
    pub sink_keep_days: u32,
    /// A min or max of a large group keeps from so many values to the square of that. It is no key: only tests need fewer.
    #[serde(skip, default = "candidates")]
    pub candidates: u32,
}

fn candidates() -> u32 {
    32
}

impl Settings {
    /// How often changed blocks are written to this sink.
    pub fn interval(&self, sink: SinkName) -> Millis {
        match sink {
            SinkName::Hot => self.hot_interval,
            SinkName::Cache => self.emit_interval,
            SinkName::Cold => self.cold_interval,
        }
    }
}

#[cfg(test)]
impl Settings {
    /// Small limits, so that tests reach them.
    pub fn for_tests() -> Self {
        Self {
            is_kv_volatile: false,
            sink_keep_days: 0,
            candidates: candidates(),
            threads: 1,
            mailbox: 64,
            emit_interval: Millis(10),
            hot_interval: Millis(10),
            cold_interval: Millis(3_600_000),
            emit_percent: 50,
            emit_pause_most: Millis(200),
            sink_percent: 50,
            sink_pause_most: Millis(200),
            emit_bytes: ByteSize(2_000),
            patch_rows: 2,
            heartbeat: Millis(50),
            snapshot_interval: Millis(100),
            snapshot_pause_most: Millis(300),
            kv_keep: Millis(60_000),
            kv_poll: Millis(50),
            open_days: 8,
            archive_memory: ByteSize(6_000),
            archive_grace: Millis(600_000),
            spool_bytes: ByteSize(1 << 20),
            key_cache_bytes: ByteSize(0),
            key_filter_memory: ByteSize(1_000),
            results_memory: ByteSize(1 << 30),
            standby_memory: ByteSize(1 << 20),
            hour_store: ByteSize(1 << 20),
            kv_read_bytes: ByteSize(4_000),
            kv_read_memory: ByteSize(32_000),
            remember_requests: Millis(60_000),
            remember_requests_most: 1_000,
            state_answers: 2,
            state_bytes: ByteSize(1 << 20),
            missing_most: 4,
            retry: Backoff { first: Millis(5), most: Millis(40) },
        }
    }
}
