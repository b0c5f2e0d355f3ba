//! Files with the rows that partitions have counted, in cold storage. Owners make them (`slave::archive`), and whoever asks for rows
//! reads them.
//!
//! Invariant: a file never changes, and its name has the CRC-32 of all its bytes. Their partition's snapshot says which ones count.

pub mod declared_losses;
pub mod encoded_rows;
pub mod file_bounds;
pub mod file_service;
pub mod key_filter;
pub mod listing;
pub mod opened_rows;
pub mod row_filter;
pub mod rows_file;

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_model::quality::Record;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::TierError;
use encoded_rows::EncodedRows;

/// What a file of rows is like. The end of its name tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// Parquet, with rows in the order in which they were counted.
    Unsorted,
    /// Parquet, as `rows_file::merge` gives them.
    Merged,
    /// `EncodedRows`, which earlier releases wrote.
    Batches,
}

impl FileKind {
    pub fn of(name: &str) -> Self {
        [Self::Unsorted, Self::Merged].into_iter().find(|kind| name.ends_with(kind.suffix())).unwrap_or(Self::Batches)
    }

    pub fn suffix(self) -> &'static str {
        match self {
            Self::Unsorted => ".unsorted.parquet",
            Self::Merged => ".parquet",
            Self::Batches => ".rows",
        }
    }
}

/// Before the checksum in a file's name. So the file stays plain Parquet, and whoever has its name can check it.
const CHECKSUM: &str = ".crc";

/// Such as `orders/4-17.t6_514c_514d.crc0a1b2c3d.parquet`.
fn file_name(stem: &str, kind: FileKind, bytes: &[u8]) -> Arc<str> {
    format!("{stem}{CHECKSUM}{:08x}{}", crc32fast::hash(bytes), kind.suffix()).into()
}

/// `None`: an earlier release made this file.
pub fn checksum_in(name: &str) -> Option<u32> {
    u32::from_str_radix(name.rsplit_once(CHECKSUM)?.1.get(..8)?, 16).ok()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    pub rows: u32,
    pub bytes: u64,
}

/// A file to make.
#[derive(Debug, Clone, PartialEq)]
pub struct FileJob {
    /// Without bounds, checksum and end.
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub rows: JobRows,
    /// Rows of these keys, and of days before `first_day`, are left out of a merge.
    pub deleted_keys: Arc<BTreeSet<Key>>,
    pub first_day: Day,
}

/// What became of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct FileOutcome {
    /// `None`: no row was left, or it failed before there was a file.
    pub file: Option<MadeFile>,
    /// After an error the file may be in the store all the same.
    pub stored: Result<(), FileError>,
    /// Rows of days before `first_day` were left out.
    pub has_expired: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct MadeFile {
    pub name: Arc<str>,
    pub content: FileContent,
    pub days: RowDays,
}

impl FileOutcome {
    pub fn failed(error: FileError) -> Self {
        Self { file: None, stored: Err(error), has_expired: false }
    }
}

/// The first and the last day of some rows. If none has a time, the first is behind the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowDays {
    pub first: Day,
    pub last: Day,
}

impl Default for RowDays {
    /// They are not known.
    fn default() -> Self {
        Self { first: Day::MIN, last: Day::MAX }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum JobRows {
    Waiting(Vec<EncodedRows>),
    /// Merges the files of these names.
    Files(Vec<Arc<str>>),
}

/// Why a file of a partition cannot be read or written.
#[derive(Debug, Clone, PartialEq, Error)]
pub enum FileError {
    /// The store is unavailable.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// This file is missing or damaged. It may come back.
    #[error("{name}: {reason}")]
    Unreadable { name: Arc<str>, reason: String },
}

impl FileError {
    pub fn unreadable(name: &Arc<str>, reason: impl ToString) -> Self {
        Self::Unreadable { name: name.clone(), reason: reason.to_string() }
    }

    pub fn missing(name: &Arc<str>) -> Self {
        Self::unreadable(name, "cold's store does not have it")
    }
}

/// The rows of a table that a partition's owner has counted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ArchivedRows {
    /// Of the owner's state at this moment.
    pub record: Arc<Record>,
    pub files: Vec<Arc<str>>,
    /// In no file yet.
    pub waiting: Vec<EncodedRows>,
    /// Rows of these count no more, though files may have some.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}
