//! What a partition's owner tells a capture of a table. Pure.
//!
//! Invariant: it is of one moment: the rows are exactly those of the sources' spans that it names.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::applied::AppliedDelta;
use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use serde::{Deserialize, Serialize};

/// What one partition has of a table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CountedTable {
    /// Those that came from a database's log.
    pub sources: AppliedDelta,
    /// It has no rows, and never had any.
    pub is_empty: bool,
    /// Some of its rows were loaded or pushed. Of rows that an earlier release has added up, that is not known.
    pub has_pushed: bool,
    /// The archive has all counted rows from this day on. `Day::MAX`: the cluster keeps no rows.
    pub complete_from: Day,
    /// Rows with values that cannot be read. Only their number is kept.
    pub unreadable: i64,
    /// An earlier release has left rows out. Only a new generation ends that gap.
    pub has_rejected: bool,
    /// If they were asked for.
    pub rows: Option<CountedPlaces>,
}

/// Where a partition's rows of a table are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CountedPlaces {
    pub files: Vec<Arc<str>>,
    pub waiting: Vec<EncodedRows>,
    /// Rows of these count no more, though files may have some.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}
