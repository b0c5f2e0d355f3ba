//! Which of the old rows that only holdfast has were archived by the database, and which are earlier versions of rows that it still has. Pure.
//!
//! The log need not show a purge, so only the rows can tell.
//!
//! Invariant: an old row is taken back only for one that takes its place.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use holdfast_model::schema::Table;
use holdfast_model::table_history::RowTime;
use xxhash_rust::xxh3::xxh3_64;

use super::inserted_rows::InsertedRows;
use super::range_sums::{identity, row_bytes};

/// The database's clock, by which deletes count as archiving, may be so far ahead.
pub const CLOCK_SLACK_US: i64 = 3_600_000_000;

/// One of the values that a key has on either side.
#[derive(Debug, Clone, Copy)]
pub struct RowVersion {
    pub row: usize,
    pub time: Option<RowTime>,
    /// How much more often the database has it.
    pub lacking: i64,
    pub is_in_database: bool,
}

/// Of one comparison.
#[derive(Debug, Clone)]
pub struct ArchivingRule {
    /// The database deleted no row later, Unix microseconds.
    pub at_us: i64,
    pub inserted: InsertedRows,
    /// Sorted [`traces`] of the old rows that are new under their partition keys.
    pub moved: Arc<[u64]>,
}

/// What stays the same of each row if it gets another partition key.
pub fn traces(table: &Table, rows: &RecordBatch) -> Result<Vec<u64>, ArrowError> {
    let others = (0..table.columns.len()).filter(|column| *column != table.partition_by);
    Ok(row_bytes(rows, others)?.iter().map(|values| xxh3_64(values.as_ref())).collect())
}

/// What tells each row's key from others.
pub fn identities(table: &Table, rows: &RecordBatch) -> Result<Vec<u64>, ArrowError> {
    Ok(row_bytes(rows, identity(table))?.iter().map(|key| xxh3_64(key.as_ref())).collect())
}

/// Of the rows of a comparison.
#[derive(Default)]
pub struct RowHashes {
    pub identities: Vec<u64>,
    pub traces: Vec<u64>,
}

impl ArchivingRule {
    /// Did the log insert the database's row of this time when it was old?
    pub fn is_old_insert(&self, table: &Table, time: Option<RowTime>) -> bool {
        self.inserted.times.contains(time) && table.history.is_archived(time, self.at_us)
    }

    /// The time with which the log inserted an old row of this key.
    fn inserted_time(&self, table: &Table, identity: u64, versions: &[RowVersion]) -> Option<RowTime> {
        let changed = self.inserted.changed().iter().find(|row| row.identity == identity);
        let is_unchanged =
            |it: &&RowVersion| it.lacking <= 0 && it.is_in_database && self.is_old_insert(table, it.time);
        changed.map(|row| row.time).or_else(|| versions.iter().find(is_unchanged)?.time)
    }

    /// Lets the archived versions of a key stay.
    pub fn keep(&self, table: &Table, hashes: &RowHashes, versions: &mut [RowVersion]) {
        let is_old = |version: &RowVersion| table.history.is_archived(version.time, self.at_us);
        if !versions.iter().any(|version| version.lacking < 0 && is_old(version)) {
            return;
        }
        let mut surplus: Vec<i64> = versions.iter().map(|version| -version.lacking).collect();
        let inserted = self.inserted_time(table, hashes.identities[versions[0].row], versions);
        let missing = versions.iter().filter(|version| version.lacking > 0).map(|version| version.time);
        for time in missing.chain(inserted.map(Some)) {
            // A young row with the key of a much older one is new: ids begin again after `truncate`.
            let may_replace = |at: &usize| {
                table.history.is_archived(time, self.at_us)
                    || !is_old(&versions[*at])
                    || table.history.are_close(time, versions[*at].time)
            };
            let apart = |at: &usize| time.zip(versions[*at].time).map_or(u64::MAX, |(a, b)| a.abs_diff(b));
            let earlier = (0..versions.len()).filter(|at| surplus[*at] > 0).filter(may_replace).min_by_key(apart);
            earlier.into_iter().for_each(|at| surplus[at] -= 1);
        }
        for at in (0..versions.len()).filter(|at| surplus[*at] > 0) {
            let version = versions[at];
            let is_replaced = versions.iter().any(|other| other.is_in_database && other.time == version.time)
                || self.moved.binary_search(&hashes.traces[version.row]).is_ok();
            versions[at].lacking += i64::from(is_old(&version) && !is_replaced);
        }
    }
}
