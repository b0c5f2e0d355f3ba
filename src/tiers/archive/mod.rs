//! Files with the rows that partitions have counted, in the cold tier's store. Owners make them (`slave::archive`), and whoever asks for rows
//! reads them.
//!
//! Invariant: a file never changes. Their partition's snapshot says which ones count.

pub mod encoded_rows;
pub mod file_service;
pub mod row_filter;
pub mod rows_file;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::TierError;
use crate::model::id::Key;
use crate::model::quality::Record;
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    pub rows: u32,
    pub bytes: u64,
}

/// A file to make.
#[derive(Debug, Clone, PartialEq)]
pub struct FileJob {
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub rows: JobRows,
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum JobRows {
    Waiting(Vec<EncodedRows>),
    /// Merges the files of these names.
    Files(Vec<Arc<str>>),
}

/// Why rows cannot be read or written.
#[derive(Debug, Clone, PartialEq)]
pub enum ArchiveError {
    /// The store is away.
    Tier(TierError),
    /// This file is gone or damaged.
    Lost { name: Arc<str>, reason: String },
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
