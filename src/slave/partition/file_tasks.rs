//! Work on a partition's files, and its results: the one kind of effect, and of input, that deals with them.
//!
//! Invariant: plain data. Each task gets exactly one result.

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_tiers::archive::{FileError, FileJob, FileOutcome, JobRows};
use holdfast_tiers::{SinkName, TierError};

use crate::archive::refill_job::RefillJob;
use crate::archive::row_balance::{BalanceJob, RowBalances};
use crate::closed_days::state_file::StateFile;
use crate::closed_days::state_runs::{ReadStates, StateReader, StateRun, StateRunJob, WantedStates};
use crate::files::run::RunContent;
use crate::files::unreadable::FileHealth;
use crate::fold::Fold;
use crate::fold::states::BlockStates;
use crate::key_index::latest_file::LatestFile;
use crate::key_index::latest_rows::{FoundRows, LatestRun, LatestRunJob, WantedRows};

#[derive(Debug, Clone, PartialEq)]
pub enum FileTask {
    // The archive.
    MakeFile(FileJob),
    ReadFile {
        table: Arc<str>,
        name: Arc<str>,
    },
    Refill(Arc<RefillJob>),
    ReadBalances(Arc<BalanceJob>),
    // The key index.
    MakeRun(LatestRunJob),
    FindRows(Arc<WantedRows>),
    // Closed days.
    MakeStates(StateRunJob),
    FindStates(Arc<WantedStates>),
    /// Reads the next blocks.
    ReadStates(StatesFor, StateReader),
    // All three.
    List,
    /// Reads all of a file that could not be read.
    Check {
        file: NamedFile,
        now_ms: i64,
    },
    Remove(Vec<Arc<str>>),
}

/// In the order of the tasks. Those that make files come with the names of their jobs.
#[derive(Debug)]
pub enum FileResult {
    FileMade(Arc<str>, FileOutcome),
    FileRead {
        table: Arc<str>,
        name: Arc<str>,
        rows: Result<RecordBatch, FileError>,
    },
    Refilled(Arc<RefillJob>, Result<Box<Fold>, FileError>),
    BalancesRead(Arc<BalanceJob>, Result<RowBalances, FileError>),
    RunMade(Arc<str>, Result<LatestRun, FileError>),
    RowsFound(Arc<WantedRows>, FoundRows),
    StatesMade(Arc<str>, Result<StateRun, FileError>),
    /// `None`: no file has any.
    StatesFound(Arc<WantedStates>, Result<Option<BlockStates>, FileError>),
    StatesRead(StatesFor, Result<ReadStates, FileError>),
    Listed(Result<Vec<Arc<str>>, TierError>),
    Checked(Arc<str>, FileHealth),
    Removed(Result<Vec<Arc<str>>, TierError>),
}

/// Who needs the blocks that are not in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatesFor {
    /// It gets all blocks.
    Sink(SinkName),
    /// Sinks must remove what is not kept any more.
    Removal,
}

/// A file that counts, with all that is needed to read it.
#[derive(Debug, Clone, PartialEq)]
pub enum NamedFile {
    Rows { table: Arc<str>, name: Arc<str> },
    Keys { table: Arc<str>, file: Arc<LatestFile> },
    States(Arc<StateFile>),
}

/// How a task takes turns with those of other partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// It is small, and rows may wait for it.
    AtOnce,
    /// Counting may wait for it, and its rows are in memory already. So more of these run at a time.
    Write,
    /// It has a file in memory, so only a few run at a time.
    Soon,
    /// It reads many files. These run one at a time, and keep no other task waiting.
    Long,
    /// Nobody waits for it.
    Merge,
}

impl NamedFile {
    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Rows { name, .. } => name,
            Self::Keys { file, .. } => &file.name,
            Self::States(file) => &file.name,
        }
    }
}

impl FileTask {
    pub fn urgency(&self) -> Urgency {
        match self {
            Self::MakeFile(FileJob { rows: JobRows::Files(_), .. })
            | Self::MakeRun(LatestRunJob { content: RunContent::Runs { .. }, .. })
            | Self::MakeStates(StateRunJob { content: RunContent::Runs { .. }, .. }) => Urgency::Merge,
            Self::MakeFile(_) | Self::MakeRun(_) | Self::MakeStates(_) => Urgency::Write,
            Self::ReadFile { .. } | Self::ReadBalances(_) | Self::ReadStates(..) | Self::Check { .. } => Urgency::Soon,
            Self::Refill(_) => Urgency::Long,
            Self::FindRows(_) | Self::FindStates(_) | Self::List | Self::Remove(_) => Urgency::AtOnce,
        }
    }

    /// The result if the store does not answer.
    pub fn failed(self, error: TierError) -> FileResult {
        match self {
            Self::MakeFile(job) => FileResult::FileMade(job.name, FileOutcome::failed(error.into())),
            Self::ReadFile { table, name } => FileResult::FileRead { table, name, rows: Err(error.into()) },
            Self::Refill(job) => FileResult::Refilled(job, Err(error.into())),
            Self::ReadBalances(job) => FileResult::BalancesRead(job, Err(error.into())),
            Self::MakeRun(job) => FileResult::RunMade(job.name, Err(error.into())),
            Self::FindRows(wanted) => FileResult::RowsFound(wanted.clone(), FoundRows::none(&wanted, error.into())),
            Self::MakeStates(job) => FileResult::StatesMade(job.name, Err(error.into())),
            Self::FindStates(wanted) => FileResult::StatesFound(wanted, Err(error.into())),
            Self::ReadStates(reason, _) => FileResult::StatesRead(reason, Err(error.into())),
            Self::List => FileResult::Listed(Err(error)),
            Self::Check { file, .. } => FileResult::Checked(file.name().clone(), FileHealth::Unreadable),
            Self::Remove(_) => FileResult::Removed(Err(error)),
        }
    }
}

impl FileResult {
    /// Why files could not be read or written.
    pub fn errors(&self) -> &[FileError] {
        let error = match self {
            Self::RowsFound(_, found) => return &found.errors,
            Self::FileMade(_, outcome) => outcome.stored.as_ref().err(),
            Self::FileRead { rows, .. } => rows.as_ref().err(),
            Self::Refilled(_, counted) => counted.as_ref().err(),
            Self::BalancesRead(_, read) => read.as_ref().err(),
            Self::RunMade(_, made) => made.as_ref().err(),
            Self::StatesMade(_, made) => made.as_ref().err(),
            Self::StatesFound(_, found) => found.as_ref().err(),
            Self::StatesRead(_, read) => read.as_ref().err(),
            Self::Listed(_) | Self::Checked(..) | Self::Removed(_) => None,
        };
        error.map_or(&[], std::slice::from_ref)
    }
}
