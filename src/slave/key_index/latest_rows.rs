//! The latest row of each key, as memory (`recent_rows`) and files (`latest_file`) have it, and lookups of such rows. Pure.
//!
//! Invariant: files that were made together, a run, have each key once, in order. Of two runs the later one has the later row of a key.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};

use super::latest_file::LatestFile;
use super::recent_rows::RecentRows;
use super::row_key::KeyHash;
use crate::model::arrival::Arrival;
use crate::model::rows::WEIGHT;
use crate::model::schema::Table;
use crate::slave::files::run::{Run, RunJob};
use crate::tiers::TierError;
use crate::tiers::archive::FileError;

const ARRIVAL: &str = "_arrival";

/// What the latest row of a key is to the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    Counted,
    /// An earlier release left it out of metrics and archive, since a metric could not be computed over it.
    Uncounted,
    /// The row was removed. It is remembered, so that an older one does not come back.
    Deleted,
}

impl RowState {
    fn weight(self) -> i64 {
        match self {
            Self::Counted => 1,
            Self::Uncounted => 0,
            Self::Deleted => -1,
        }
    }

    fn of_weight(weight: i64) -> Self {
        match weight {
            1.. => Self::Counted,
            0 => Self::Uncounted,
            _ => Self::Deleted,
        }
    }
}

/// The table's columns, a row's state, and its arrival.
pub fn latest_schema(table: &Table) -> SchemaRef {
    let more = [WEIGHT, ARRIVAL].map(|name| Arc::new(Field::new(name, DataType::Int64, false)));
    Arc::new(Schema::new(table.schema.fields().iter().cloned().chain(more).collect::<Vec<_>>()))
}

/// Rows of the table with the states and arrivals of each.
pub(super) fn with_states(
    table: &Table,
    rows: &[ArrayRef],
    states: impl Iterator<Item = RowState>,
    arrivals: impl Iterator<Item = Arrival>,
) -> RecordBatch {
    let states = Int64Array::from_iter_values(states.map(RowState::weight));
    let more: [ArrayRef; 2] = [Arc::new(states), Arc::new(Int64Array::from_iter_values(arrivals))];
    let columns = rows.iter().take(table.columns.len()).cloned().chain(more).collect();
    RecordBatch::try_new(latest_schema(table), columns).expect("columns of the table, and one value each per row")
}

/// The last two columns of such rows.
pub(super) fn states_of(table: &Table, rows: &RecordBatch) -> impl Iterator<Item = (RowState, Arrival)> {
    let column = |index: usize| rows.column(table.columns.len() + index).as_primitive::<Int64Type>().values().clone();
    let (states, arrivals) = (column(0), column(1));
    (0..rows.num_rows()).map(move |row| (RowState::of_weight(states[row]), arrivals[row]))
}

pub type LatestRun = Run<LatestFile>;
pub type LatestRunJob = RunJob<LatestFile, Arc<RecentRows>>;

/// Keys whose latest rows are to be read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WantedRows {
    pub table: Arc<str>,
    /// By run, latest first, file and place in the file.
    pub blocks: BTreeMap<(usize, usize, usize), WantedBlock>,
}

/// A part of a file that may have some of these keys.
#[derive(Debug, Clone, PartialEq)]
pub struct WantedBlock {
    pub file: Arc<str>,
    pub bytes: Range<usize>,
    pub keys: Vec<(KeyHash, Box<[u8]>)>,
}

/// The result of a lookup. Keys that are neither among the rows nor unknown are in no file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FoundRows {
    /// As `latest_schema` describes them.
    pub rows: Vec<RecordBatch>,
    /// Keys whose files cannot be read, and why not.
    pub unknown: Vec<KeyHash>,
    pub errors: Vec<FileError>,
}

impl FoundRows {
    /// Did the store only lack room for some reads? Then it works, and no row need be deferred.
    pub fn was_busy(&self) -> bool {
        let is_busy = |error: &FileError| matches!(error, FileError::Tier(TierError::Busy { .. }));
        !self.errors.is_empty() && self.errors.iter().all(is_busy)
    }

    /// Nothing could be read.
    pub fn none(wanted: &WantedRows, error: FileError) -> Self {
        Self { rows: Vec::new(), unknown: wanted.keys().collect(), errors: vec![error] }
    }
}

impl WantedRows {
    /// A key that several runs may have comes several times.
    pub fn keys(&self) -> impl Iterator<Item = KeyHash> {
        self.blocks.values().flat_map(|block| &block.keys).map(|(hash, _)| *hash)
    }
}
