//! Inputs and effects of a partition's computation, and its report.
//!
//! Invariant: plain data. The same inputs at the same times give the same effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::applied::Applied;
use holdfast_model::batch::Chunk;
use holdfast_model::block::MetricTableId;
use holdfast_model::first_rows::FirstRows;
use holdfast_model::id::{Epoch, PartitionId, SourceId, Tip};
use holdfast_model::position::Span;
use holdfast_tiers::kv::{ChunkRead, Head, Snapshot};
use holdfast_tiers::{SinkHead, SinkName, SinkWrite, TierError};
use serde::{Deserialize, Serialize};

use super::file_tasks::{FileResult, FileTask};
use super::phase::PartitionPhase;
use crate::emission::EmissionReport;

#[derive(Debug)]
pub enum Input {
    /// The first input, and due whenever the time that `wake_ms` gave has come.
    Tick,
    Push(Chunk),
    /// The gate had caught up with mq at `at_ms`, and kv's chain ends at `tip`.
    CaughtUp {
        tip: Tip,
        at_ms: i64,
    },
    SnapshotRead(Result<Option<Snapshot>, TierError>),
    /// In place of a new owner's `SnapshotRead`: there is no snapshot, though the masters know of these rows.
    SnapshotAbsent(FirstRows),
    HeadRead(Result<Head, TierError>),
    Rewound(Result<(), TierError>),
    ChunksRead(Result<ChunkRead, TierError>),
    SinkHead(SinkName, Result<SinkHead, TierError>),
    Written(SinkName, Result<(), TierError>),
    SnapshotPut(Result<(), TierError>),
    /// Cold storage has a copy of the snapshot that was made at this time, Unix milliseconds. `None`: it could not be put.
    SnapshotCopied(Option<i64>),
    File(FileResult),
    /// kv has carried out a `Trim`.
    Trimmed {
        through: Tip,
        before_ms: i64,
    },
    /// The metric that has this table needs too much memory.
    StopMetric(MetricTableId),
    /// kv works again: failed calls are retried at once.
    KvIsBack,
    SinkIsBack(SinkName),
    /// `true`: kv is bypassed from now on, and this slave's bypass buffer takes its place. `false`: kv is in use again.
    KvSwitched(bool),
    Stop,
}

/// A snapshot for cold storage.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotCopy {
    /// Unix milliseconds.
    pub made_ms: i64,
    pub snapshot: Snapshot,
    /// The files of rows that it names.
    pub row_files: Vec<Arc<str>>,
    /// What it has counted, if an empty kv is to start from that.
    pub seed: Option<Applied>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    ReadSnapshot,
    ReadHead,
    /// Takes these changes out of kv's head, so that the gate replays them.
    Rewind(Vec<(SourceId, Span)>),
    ReadChunks {
        after: Tip,
    },
    ReadSinkHead(SinkName),
    Write(SinkName, SinkWrite),
    PutSnapshot(Snapshot),
    CopySnapshot(SnapshotCopy),
    File(FileTask),
    /// For the log.
    Warn(String),
    /// Gives the bypass buffer the head from which gates go on.
    StandIn(Head),
    /// A failure gives no input: the next trim covers this one.
    Trim {
        through: Tip,
        before_ms: i64,
    },
    /// Changes made at these times are in hot now, Unix milliseconds.
    Visible {
        at_ms: Vec<i64>,
    },
    /// The partition is over: stopped, or fenced.
    End,
}

/// A partition's state, for status pages and metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartitionReport {
    pub partition: PartitionId,
    pub epoch: Epoch,
    pub standing: PartitionPhase,
    /// The last chunk counted.
    pub tip: Tip,
    /// Does kv have more than is counted, as far as is known?
    pub behind: bool,
    pub rows_applied: u64,
    pub groups: usize,
    /// Rows of all metric tables.
    pub metric_rows: usize,
    pub state_bytes: usize,
    pub sources: usize,
    pub gaps: usize,
    /// The watermark, Unix milliseconds; 0: not known yet.
    pub as_of_ms: i64,
    pub hot: EmissionReport,
    pub cache: EmissionReport,
    pub cold: EmissionReport,
    /// Unix milliseconds.
    pub last_snapshot_ms: Option<i64>,
    /// kv's last error; `None` again once kv works.
    pub kv_trouble: Option<String>,
    /// What an operator must repair: a file that cannot be read, no room for files, a metric that is stopped or cannot change over.
    pub trouble: Option<String>,
    /// Of the cluster's deleted keys, so many are known here, and nothing is left of them.
    pub erased_keys: u32,
    /// Why the state is withheld: it lacks too much, permanently or until that arrives.
    pub lacks: Option<String>,
    /// Why answers over the partition are not exact; `None`: they are exact.
    pub inexact: Option<String>,
    /// Is there a snapshot for the next owner?
    pub is_saved: bool,
    /// kv is bypassed, and gates go on from this slave's bypass buffer.
    pub stands_in: bool,
    /// New metric tables: of the rows from before, how many are counted, and all.
    pub building: BTreeMap<String, (u64, u64)>,
    /// Blocks that this owner has of new and changed metrics.
    pub new_metric_blocks: usize,
}
