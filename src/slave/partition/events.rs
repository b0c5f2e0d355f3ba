//! Inputs and effects of a partition's computation, and its report.
//!
//! Invariant: plain data. The same inputs at the same times give the same effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};

use super::phase::PartitionPhase;
use crate::model::batch::Chunk;
use crate::model::id::{Epoch, PartitionId, Tip};
use crate::slave::emission::EmissionReport;
use crate::tiers::archive::{ArchiveError, FileContent, FileJob};
use crate::tiers::block_states::states::BlockStates;
use crate::tiers::block_states::{ReadStates, StateReader, StateRun, StateRunJob, WantedStates};
use crate::tiers::kv::{ChunkRead, Head, Snapshot};
use crate::tiers::latest_rows::{LatestRun, LatestRunJob, WantedRows};
use crate::tiers::{SinkHead, SinkName, SinkWrite, TierError};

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
    HeadRead(Result<Head, TierError>),
    ChunksRead(Result<ChunkRead, TierError>),
    SinkHead(SinkName, Result<SinkHead, TierError>),
    Written(SinkName, Result<(), TierError>),
    SnapshotPut(Result<(), TierError>),
    /// The cold tier's store has a copy of the snapshot that was made at this time, Unix milliseconds. `None`: it could not be put.
    SnapshotCopied(Option<i64>),
    /// The names of all files that the store has of this partition.
    FilesListed(Result<Vec<Arc<str>>, TierError>),
    /// The archive's file of this name was made. `None`: no row was left.
    FileMade(Arc<str>, Result<Option<FileContent>, ArchiveError>),
    /// The rows of a table, from the archive's file of this name.
    FileRead {
        table: Arc<str>,
        name: Arc<str>,
        rows: Result<RecordBatch, ArchiveError>,
    },
    /// The latest rows of keys, as the read with this number asked for.
    LatestRows {
        number: u64,
        rows: Result<RecordBatch, ArchiveError>,
    },
    /// The run of this name was made.
    RunMade(Arc<str>, Result<LatestRun, ArchiveError>),
    /// The states of blocks, as the read with this number asked for. `None`: no file has any.
    StatesFound {
        number: u64,
        states: Result<Option<BlockStates>, ArchiveError>,
    },
    StatesRead(StatesFor, Result<ReadStates, ArchiveError>),
    /// The run of block states of this name was made.
    StatesMade(Arc<str>, Result<StateRun, ArchiveError>),
    /// kv works again: failed calls are retried at once.
    KvIsBack,
    SinkIsBack(SinkName),
    /// `true`: kv is bypassed from now on, and this slave's hour store takes its place. `false`: kv is in use again.
    KvSwitched(bool),
    Stop,
}

/// A snapshot for the cold tier's store.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotCopy {
    /// Unix milliseconds.
    pub made_ms: i64,
    pub snapshot: Snapshot,
    /// The files of rows that it names.
    pub row_files: Vec<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    ReadSnapshot,
    ReadHead,
    ReadChunks {
        after: Tip,
    },
    ReadSinkHead(SinkName),
    Write(SinkName, SinkWrite),
    PutSnapshot(Snapshot),
    CopySnapshot(SnapshotCopy),
    ListFiles,
    MakeFile(FileJob),
    ReadFile {
        table: Arc<str>,
        name: Arc<str>,
    },
    ReadLatestRows {
        number: u64,
        wanted: Arc<WantedRows>,
    },
    MakeRun(LatestRunJob),
    FindStates {
        number: u64,
        wanted: Arc<WantedStates>,
    },
    /// Reads the next blocks.
    ReadStates(StatesFor, StateReader),
    MakeStates(StateRunJob),
    /// No result is awaited.
    RemoveFiles(Vec<Arc<str>>),
    /// Rows cannot be archived, or not be read again: the log tells operators why.
    RowsNotArchived(String),
    /// Gives the hour store the head from which gates go on.
    StandIn(Head),
    /// No result is awaited: the next trim covers this one.
    Trim {
        through: Tip,
        before_ms: i64,
    },
    /// Rows were not counted, and never will be: the log tells operators why.
    RowsRejected(String),
    /// Changes made at these times are in hot now, Unix milliseconds.
    Visible {
        at_ms: Vec<i64>,
    },
    /// The partition is over: stopped, or fenced.
    End,
}

/// Who needs the blocks that are not in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatesFor {
    /// It gets all blocks.
    Sink(SinkName),
    /// Sinks must remove what is not kept any more.
    Removal,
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
    /// Why the state is withheld: it lacks too much, for good or until that arrives.
    pub lacks: Option<String>,
    /// Why answers over the partition are not exact; `None`: they are exact.
    pub inexact: Option<String>,
    /// Is there a snapshot for the next owner?
    pub is_saved: bool,
    /// kv is bypassed, and gates go on from this slave's hour store.
    pub stands_in: bool,
    /// New metric tables: of the rows from before, how many are counted, and all.
    pub building: BTreeMap<String, (u64, u64)>,
}
