//! Errors that stop a source until an operator or the server's owner acts. Pure.
//!
//! Invariant: an error names the table, the column and the place in the log where it concerns one, and the remedy.

use std::sync::Arc;

use arrow::error::ArrowError;
use holdfast_model::mode::Tier;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::position::LogPlace;
use super::rows::table_names::TableName;
use holdfast_tiers::MissingDriver;

/// Why a source is blocked, and how to unblock it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{reason}{}; {remedy}", place_text(*place))]
pub struct BlockingError {
    pub kind: BlockingErrorKind,
    pub reason: String,
    pub place: Option<LogPlace>,
    /// What to do about it.
    pub remedy: String,
    /// Of a `Refresh` for which reading parts may be enough: the relations that have changed, beside those that the catalog shows.
    #[serde(skip)]
    pub changed_relations: Option<Box<[u32]>>,
}

/// Which remedy applies: it decides whether an operator may order `pass`, and what that does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockingErrorKind {
    /// The server is not set up for capture. Checked again automatically; `pass` is not offered.
    Server,
    /// Rows of these `[[table]]`s changed, and the log does not show how. They are read again from the database, without an
    /// order.
    Refresh { tables: Vec<Arc<str>> },
    /// Rows disappeared or changed without row events. `pass` reads on and leaves a permanent gap.
    Loss,
    /// The server purged its log up to `first`. `pass` reads on there and leaves a permanent gap.
    Purged { first: LogPlace },
    /// The log cannot be followed from the checkpoint. `pass` reads on at its end and leaves a permanent gap.
    Unreadable,
}

fn place_text(place: Option<LogPlace>) -> String {
    place.map_or(String::new(), |place| format!(" (log file {}, offset {})", place.file, place.offset))
}

impl From<MissingDriver> for BlockingError {
    fn from(missing: MissingDriver) -> Self {
        Self::server(missing.reason(), MissingDriver::REMEDY)
    }
}

impl BlockingError {
    pub fn read_again(tables: Vec<Arc<str>>, reason: &str) -> Self {
        Self::new(BlockingErrorKind::Refresh { tables }, reason, "its rows are read again from the database")
    }

    pub fn new(kind: BlockingErrorKind, reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), place: None, remedy: remedy.into(), changed_relations: None }
    }

    pub fn read_parts_again(tables: Vec<Arc<str>>, reason: &str, relations: Vec<u32>) -> Self {
        Self { changed_relations: Some(relations.into()), ..Self::read_again(tables, reason) }
    }

    pub fn server(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(BlockingErrorKind::Server, reason, remedy)
    }

    /// One error with a line for each, so that they can be repaired together.
    pub fn all(errors: Vec<Self>) -> Result<(), Self> {
        let joined =
            errors.into_iter().reduce(|first, next| Self { reason: format!("{first}\n{}", next.reason), ..next });
        joined.map_or(Ok(()), Err)
    }

    pub fn unreadable(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(BlockingErrorKind::Unreadable, reason, remedy)
    }

    /// The server's log is not the one that was read.
    pub fn lost_log(reason: impl Into<String>) -> Self {
        Self::unreadable(reason, "point the url at a server with the log that was read")
    }

    /// The log cannot be followed, though the tables may still be read.
    pub fn is_of_log(&self) -> bool {
        matches!(self.kind, BlockingErrorKind::Purged { .. } | BlockingErrorKind::Unreadable)
    }

    pub fn at(mut self, place: LogPlace) -> Self {
        self.place.get_or_insert(place);
        self
    }
}

/// Why a piece of a source's work ended early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkError {
    /// Worth a retry.
    Failed(String),
    /// Likewise. The cause is not the database.
    TierFailed {
        tier: Tier,
        reason: String,
    },
    /// Likewise. This node's disk is the cause.
    DiskFailed(String),
    Blocked(BlockingError),
    /// The log file ends in the middle of an event. If the server has started another file since, it crashed there.
    TruncatedLog(BlockingError),
    /// Another client reads the server's log with our `server_id`. It may be another owner of this source.
    ServerIdConflict(String),
    /// Another owner has the source.
    Fenced,
}

impl WorkError {
    pub fn silence() -> Self {
        Self::Failed("the server has stopped sending".into())
    }

    pub fn timeout(most: std::time::Duration) -> Self {
        Self::Failed(format!("the server did not answer within {} ms", most.as_millis()))
    }

    pub fn other_server() -> Self {
        Self::Failed("the url leads to another server than the one whose log is followed".into())
    }

    pub fn to_text(&self) -> String {
        match self {
            Self::Failed(reason)
            | Self::DiskFailed(reason)
            | Self::TierFailed { reason, .. }
            | Self::ServerIdConflict(reason) => reason.clone(),
            Self::Blocked(error) | Self::TruncatedLog(error) => error.to_string(),
            Self::Fenced => "another node captures the source".to_owned(),
        }
    }
}

impl From<BlockingError> for WorkError {
    fn from(stop: BlockingError) -> Self {
        Self::Blocked(stop)
    }
}

impl From<ArrowError> for WorkError {
    fn from(error: ArrowError) -> Self {
        Self::Failed(format!("rows cannot be compared: {error}"))
    }
}

/// Why a table's rows cannot be had as of a position.
#[derive(Debug, Error)]
pub enum SnapshotFailure {
    #[error("{}", .0.to_text())]
    Work(WorkError),
    /// What was read so far is of no use.
    #[error("{0}")]
    LostProgress(String),
    #[error("the database has {0} otherwise than its log says")]
    OtherDefinition(TableName),
}

impl From<WorkError> for SnapshotFailure {
    fn from(error: WorkError) -> Self {
        Self::Work(error)
    }
}
