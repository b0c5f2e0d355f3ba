//! Makes the entries of a lost file of the key index again, from the rows that count. Pure.
//!
//! The archive tells which row of a key counts. It does not tell when that came, its change log, or the version of a deleted row.
//!
//! Invariant: every key that the archive or an older run has within the file's range gets an entry, so no row counts twice. A later
//! change is in doubt unless it wins whatever the lost file knew (design I1, I3).

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, take_record_batch};
use arrow::error::ArrowError;
use holdfast_model::arrival::{Arrival, Moment};
use holdfast_model::id::Key;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;
use serde::{Deserialize, Serialize};

use super::latest_file::LatestFile;
use super::latest_rows::{RowState, is_logged, latest_schema, with_states};
use super::row_key::KeyColumns;

/// The arrival of a rebuilt entry. Every change is later.
pub const UNKNOWN_ARRIVAL: Moment = Moment::MIN;
/// Once a pass has twice so many rows, it goes on with the keys of the first ones. Further passes take the others.
const PASS_ROWS: usize = if cfg!(test) { 20 } else { 1 << 18 };

/// Archived files and waiting rows are of one moment.
#[derive(Debug, PartialEq)]
pub struct RebuildJob {
    /// Of the new files, without their ends.
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub lost: Arc<LatestFile>,
    /// The files of older runs that overlap it, oldest first.
    pub older: Vec<Arc<LatestFile>>,
    pub archived: Vec<Arc<str>>,
    pub waiting: Vec<EncodedRows>,
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

/// What a table's lost files knew, and what has come of that. Stored in a section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgottenOrder {
    /// Of all their keys.
    pub first: Box<[u8]>,
    pub last: Box<[u8]>,
    /// None of their rows was later.
    pub until: Arrival,
    /// Partition keys with a change that may have been outdated.
    pub doubted: BTreeSet<Key>,
}

impl ForgottenOrder {
    pub fn of(file: &LatestFile, until: Arrival) -> Self {
        Self { first: file.first.clone(), last: file.last.clone(), until, doubted: BTreeSet::new() }
    }

    pub fn join(mut self, other: Self) -> Self {
        self.doubted.extend(other.doubted);
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            until: self.until.max(other.until),
            doubted: self.doubted,
        }
    }

    pub fn has(&self, key: &[u8]) -> bool {
        *self.first <= *key && *key <= *self.last
    }

    /// Is a change later than all that the files had? That it is counted later does not tell: it may have been overtaken.
    pub fn precedes(&self, arrival: Moment) -> bool {
        arrival.as_of > self.until
    }
}

/// The entries of some keys, collected from all files.
pub struct RebuildPass {
    table: Arc<Table>,
    deleted_keys: Arc<BTreeSet<Key>>,
    first: Box<[u8]>,
    last: Box<[u8]>,
    /// With weights.
    archived: Vec<RecordBatch>,
    /// As `latest_schema` describes them, oldest first.
    older: Vec<RecordBatch>,
}

impl RebuildPass {
    pub fn new(table: Arc<Table>, job: &RebuildJob, first: Box<[u8]>) -> Self {
        let deleted_keys = job.deleted_keys.clone();
        Self { table, deleted_keys, first, last: job.lost.last.clone(), archived: Vec::new(), older: Vec::new() }
    }

    fn within(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let keys = KeyColumns::of(&self.table, rows).all(rows.num_rows());
        let is_within = (0..rows.num_rows()).map(|row| *self.first <= *keys.get(row) && *keys.get(row) <= *self.last);
        filter_record_batch(rows, &BooleanArray::new(is_within.collect(), None))
    }

    pub fn add_archived(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        self.archived.push(self.within(rows)?);
        self.narrow()
    }

    pub fn add_older(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let is_logged = is_logged(&self.table, rows);
        let is_row = BooleanArray::new((0..rows.num_rows()).map(|row| !is_logged(row)).collect(), None);
        self.older.push(self.within(&filter_record_batch(rows, &is_row)?)?);
        self.narrow()
    }

    fn narrow(&mut self) -> Result<(), ArrowError> {
        let batches = || self.archived.iter().chain(&self.older);
        if batches().map(RecordBatch::num_rows).sum::<usize>() < 2 * PASS_ROWS {
            return Ok(());
        }
        let keys: Vec<_> = batches().map(|rows| KeyColumns::of(&self.table, rows).all(rows.num_rows())).collect();
        let mut all: Vec<&[u8]> = keys.iter().flat_map(|keys| (0..keys.len()).map(|row| keys.get(row))).collect();
        self.last = Box::from(*all.select_nth_unstable(PASS_ROWS).1);
        let archived = self.archived.iter().map(|rows| self.within(rows)).collect::<Result<Vec<_>, _>>()?;
        // One key may have had any number of rows.
        self.archived = vec![self.sums(archived)?];
        self.older = self.older.iter().map(|rows| self.within(rows)).collect::<Result<_, _>>()?;
        Ok(())
    }

    fn sums(&self, archived: Vec<RecordBatch>) -> Result<RecordBatch, ArrowError> {
        match archived.iter().all(|rows| rows.num_rows() == 0) {
            true => Ok(RecordBatch::new_empty(body_schema(&self.table, true, false))),
            false => rows_file::merge(&self.table, archived, &self.deleted_keys),
        }
    }

    /// The lowest key after those of this pass.
    pub fn next_key(&self) -> Box<[u8]> {
        [&*self.last, &[0][..]].concat().into()
    }

    /// In the order of their keys, as `latest_schema` describes them. A key that only an older run has was deleted.
    pub fn entries(mut self) -> Result<RecordBatch, ArrowError> {
        let archived = std::mem::take(&mut self.archived);
        let sums = self.sums(archived)?;
        let table = &*self.table;
        let is_counted = weights(&sums).unwrap_or_default().iter().map(|weight| *weight > 0);
        let counted = filter_record_batch(&sums, &BooleanArray::new(is_counted.collect(), None))?;
        let marked = |rows: &RecordBatch, state| {
            with_states(table, rows.columns(), std::iter::repeat_n((state, UNKNOWN_ARRIVAL), rows.num_rows()))
        };
        let mut parts = vec![marked(&counted, RowState::Counted)];
        parts.extend(self.older.iter().rev().map(|rows| marked(rows, RowState::Deleted)));
        let all = rows_file::without_keys(table, &concat_batches(&latest_schema(table), &parts)?, &self.deleted_keys)?;
        let keys = KeyColumns::of(table, &all).all(all.num_rows());
        let mut order: Vec<u32> = (0..all.num_rows() as u32).collect();
        // Stable, so that the row that counts stays the first of its key.
        order.sort_by_key(|row| keys.get(*row as usize));
        order.dedup_by_key(|row| keys.get(*row as usize));
        take_record_batch(&all, &UInt32Array::from(order))
    }
}
