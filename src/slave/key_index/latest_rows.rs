//! The latest row of each key, as memory (`recent_rows`) and files (`latest_file`) have it, and lookups of such rows. Pure.
//!
//! Invariant: the files of a run have each key once, in order. Of two runs the later one has the later row of a key. A key's
//! change log follows its row, in the same block of the same file.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use holdfast_model::arrival::Moment;
use holdfast_model::rows::{EMPTIED_COLUMNS, OLD_ROW, PARTIAL_ROW, WEIGHT};
use holdfast_model::schema::Table;
use holdfast_tiers::TierError;
use holdfast_tiers::archive::FileError;

use super::latest_file::{BlockIndex, LatestFile};
use super::row_key::KeyHash;
use super::unwritten_rows::UnwrittenRows;
use crate::files::run::{Run, RunJob};

const ARRIVAL: &str = "_arrival";
/// A state's weight is between -8 and 7. The same number has the row's turn, in the bits above these.
const STATE_BITS: u32 = 4;

/// What the latest row of a key is to the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    Counted,
    /// An earlier release left it out of metrics and archive, since a metric could not be computed over it.
    Uncounted,
    /// The row was removed. It is remembered, so that an older one does not come back.
    Deleted,
    /// Not the latest row, but an entry of the key's change log.
    Logged(ChangeKind),
    /// Ends a change log whose cut is doubtful. Its values mean nothing.
    DoubtfulCut,
    /// Entries of the key's log, too: the values that a partial update sets, and the columns that it empties.
    Partial,
    Emptied,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// What an update says that the row was.
    OldRow,
    Removal,
    Row,
}

impl RowState {
    /// Does it belong to the row before it?
    pub fn is_in_log(self) -> bool {
        matches!(self, Self::Logged(_) | Self::DoubtfulCut | Self::Partial | Self::Emptied)
    }

    pub fn weight(self) -> i64 {
        match self {
            Self::Counted => 1,
            Self::Uncounted => 0,
            Self::Deleted => -1,
            Self::Logged(ChangeKind::OldRow) => OLD_ROW,
            Self::Logged(ChangeKind::Removal) => -3,
            Self::Logged(ChangeKind::Row) => 2,
            Self::DoubtfulCut => -4,
            Self::Partial => PARTIAL_ROW,
            Self::Emptied => EMPTIED_COLUMNS,
        }
    }

    pub fn of_weight(weight: i64) -> Self {
        match weight {
            OLD_ROW => Self::Logged(ChangeKind::OldRow),
            -3 => Self::Logged(ChangeKind::Removal),
            -4 => Self::DoubtfulCut,
            PARTIAL_ROW => Self::Partial,
            EMPTIED_COLUMNS => Self::Emptied,
            2 => Self::Logged(ChangeKind::Row),
            1.. => Self::Counted,
            0 => Self::Uncounted,
            _ => Self::Deleted,
        }
    }
}

/// The table's columns, a row's state with its turn, and its arrival.
pub fn latest_schema(table: &Table) -> SchemaRef {
    let more = [WEIGHT, ARRIVAL].map(|name| Arc::new(Field::new(name, DataType::Int64, false)));
    Arc::new(Schema::new(table.schema.fields().iter().cloned().chain(more).collect::<Vec<_>>()))
}

/// Rows of the table with the state and moment of each.
pub(super) fn with_states(
    table: &Table,
    rows: &[ArrayRef],
    states: impl Iterator<Item = (RowState, Moment)>,
) -> RecordBatch {
    let states = states.map(|(state, moment)| ((moment.turn << STATE_BITS) + state.weight(), moment.as_of));
    let mut more = (Vec::<i64>::with_capacity(rows[0].len()), Vec::<i64>::with_capacity(rows[0].len()));
    more.extend(states);
    let more = [more.0, more.1].map(|values| Arc::new(Int64Array::from(values)) as ArrayRef);
    let columns = rows.iter().take(table.columns.len()).cloned().chain(more).collect();
    RecordBatch::try_new(latest_schema(table), columns).expect("columns of the table, and one value each per row")
}

fn state_and_turn(stored: i64) -> (RowState, i64) {
    let turn = stored.saturating_add(1 << (STATE_BITS - 1)) >> STATE_BITS;
    (RowState::of_weight(stored - (turn << STATE_BITS)), turn)
}

/// The last two columns of such rows.
pub(super) fn states_of(table: &Table, rows: &RecordBatch) -> impl Iterator<Item = (RowState, Moment)> {
    let column = |index: usize| rows.column(table.columns.len() + index).as_primitive::<Int64Type>().values().clone();
    let (states, arrivals) = (column(0), column(1));
    (0..rows.num_rows()).map(move |row| {
        let (state, turn) = state_and_turn(states[row]);
        (state, Moment { as_of: arrivals[row], turn })
    })
}

/// For each of such rows: is it an entry of a change log?
pub(super) fn is_logged(table: &Table, rows: &RecordBatch) -> impl Fn(usize) -> bool + use<> {
    let states = rows.column(table.columns.len()).as_primitive::<Int64Type>().values().clone();
    move |row| states.get(row).is_some_and(|state| state_and_turn(*state).0.is_in_log())
}

/// Cuts such rows into parts of `size`, or of as few more as keep each change log with its key.
pub(super) fn parts(table: &Table, rows: &RecordBatch, size: usize) -> impl Iterator<Item = Range<usize>> + use<> {
    let (is_logged, length) = (is_logged(table, rows), rows.num_rows());
    let part = move |from: usize| {
        (from < length).then(|| from..(from + size..length).find(|row| !is_logged(*row)).unwrap_or(length))
    };
    std::iter::successors(part(0), move |before| part(before.end))
}

pub type LatestRun = Run<LatestFile>;
pub type LatestRunJob = RunJob<LatestFile, Arc<UnwrittenRows>>;

/// Keys whose latest rows are to be read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WantedRows {
    pub table: Arc<str>,
    /// By run, latest first, file and place in the file.
    pub blocks: BTreeMap<(usize, usize, usize), WantedBlock>,
}

/// A block that may have some of these keys, or the index of a file that may.
#[derive(Debug, Clone, PartialEq)]
pub struct WantedBlock {
    pub file: Arc<LatestFile>,
    pub bytes: Range<usize>,
    pub keys: Vec<(KeyHash, Box<[u8]>)>,
}

/// The result of a lookup. Keys that are neither among the rows nor unknown are in no file.
#[derive(Debug, Clone, Default)]
pub struct FoundRows {
    /// As `latest_schema` describes them.
    pub rows: Vec<RecordBatch>,
    /// Keys whose files cannot be read, and why not.
    pub unknown: Vec<KeyHash>,
    pub errors: Vec<FileError>,
    /// Those that were read, by the names of their files.
    pub indexes: BTreeMap<Arc<str>, Arc<BlockIndex>>,
}

impl FoundRows {
    /// Did the store only lack room for some reads? Then it works, and no row need be deferred.
    pub fn was_busy(&self) -> bool {
        let is_busy = |error: &FileError| matches!(error, FileError::Tier(TierError::Busy { .. }));
        !self.errors.is_empty() && self.errors.iter().all(is_busy)
    }

    /// Nothing could be read.
    pub fn none(wanted: &WantedRows, error: FileError) -> Self {
        Self { unknown: wanted.keys().collect(), errors: vec![error], ..Self::default() }
    }
}

impl WantedRows {
    /// A key that several runs may have comes several times.
    pub fn keys(&self) -> impl Iterator<Item = KeyHash> {
        self.blocks.values().flat_map(|block| &block.keys).map(|(hash, _)| *hash)
    }
}
