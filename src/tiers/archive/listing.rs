//! What a partition's owner tells the task of a maintained view: where the rows of its tables are, and which have come since it last
//! asked. Pure.
//!
//! Invariant: all listings of one answer are of one moment, and its record is of that moment (design V2).

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::doubt::Doubt;
use holdfast_model::id::{Key, Tip};
use serde::{Deserialize, Serialize};

use super::encoded_rows::EncodedRows;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListingQuery {
    pub view: Arc<str>,
    /// `MaintainedView::fingerprint`. An owner with another one does not answer.
    pub fingerprint: u64,
    /// From the last answer.
    pub known: Option<ListingCursor>,
    /// The inputs are listed as of this commit, if that is possible.
    pub commit: Option<Commit>,
}

/// How far a task has followed one state of one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingCursor {
    /// Another one whenever rows were removed without being taken back.
    pub tail: Tip,
    /// So many batches of rows were counted in it.
    pub batches: u64,
    /// So often its files have changed.
    pub file_changes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartitionListing {
    pub cursor: ListingCursor,
    /// In the order of `MaintainedView::tables`.
    pub tables: Vec<TableListing>,
    /// Of the inputs, Unix milliseconds.
    pub as_of_ms: i64,
    /// The inputs are as of this one.
    pub commit: Option<Commit>,
    /// The commits that the owner has now, if the inputs have one source.
    pub shown: Option<ShownCommits>,
    /// The last batch of the view that counts.
    pub view_tip: Tip,
    /// The view's rows of earlier days may have been removed.
    pub view_first_day: Day,
    /// Rows of these count no more, though files may have some.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TableListing {
    /// Counted since the known cursor. `None`: the owner cannot tell.
    pub added: Option<Vec<EncodedRows>>,
    /// `None`: as before, and `added` waits, too.
    pub places: Option<ListedRows>,
    /// These take back what was counted after the commit.
    pub undone: Vec<EncodedRows>,
    /// What an input lacks.
    pub doubts: Vec<Doubt>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ListedRows {
    pub files: Vec<Arc<str>>,
    /// In all of these files.
    pub file_rows: u64,
    /// In no file yet.
    pub waiting: Vec<EncodedRows>,
}
