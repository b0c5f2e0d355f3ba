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

use super::range_sums::row_bytes;
use super::time_ranges::TimeRanges;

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
    /// Of the rows that were old when the log inserted them. Each is counted already, but may take an archived row's place.
    pub inserted: TimeRanges,
    /// Sorted [`traces`] of the old rows that are new under their partition keys.
    pub moved: Arc<[u64]>,
}

/// What stays the same of each row if it gets another partition key.
pub fn traces(table: &Table, rows: &RecordBatch) -> Result<Vec<u64>, ArrowError> {
    let others = (0..table.columns.len()).filter(|column| *column != table.partition_by);
    Ok(row_bytes(rows, others)?.iter().map(|values| xxh3_64(values.as_ref())).collect())
}

impl ArchivingRule {
    /// Did the log insert the database's row of this time when it was old?
    pub fn is_old_insert(&self, table: &Table, time: Option<RowTime>) -> bool {
        self.inserted.contains(time) && table.history.is_archived(time, self.at_us)
    }

    /// Lets the archived versions of a key stay. `traces`: by row.
    pub fn keep(&self, table: &Table, traces: &[u64], versions: &mut [RowVersion]) {
        let is_old = |version: &RowVersion| table.history.is_archived(version.time, self.at_us);
        if !versions.iter().any(|version| version.lacking < 0 && is_old(version)) {
            return;
        }
        let mut surplus: Vec<i64> = versions.iter().map(|version| -version.lacking).collect();
        let is_new = |it: &&RowVersion| it.lacking > 0 || it.is_in_database && self.is_old_insert(table, it.time);
        for missing in versions.iter().filter(is_new) {
            // A young row with the key of a much older one is new: ids begin again after `truncate`.
            let may_replace = |at: &usize| {
                is_old(missing) || !is_old(&versions[*at]) || table.history.are_close(missing.time, versions[*at].time)
            };
            let apart = |at: &usize| missing.time.zip(versions[*at].time).map_or(u64::MAX, |(a, b)| a.abs_diff(b));
            let earlier = (0..versions.len()).filter(|at| surplus[*at] > 0).filter(may_replace).min_by_key(apart);
            earlier.into_iter().for_each(|at| surplus[at] -= 1);
        }
        for at in (0..versions.len()).filter(|at| surplus[*at] > 0) {
            let version = versions[at];
            let is_replaced = versions.iter().any(|other| other.is_in_database && other.time == version.time)
                || self.moved.binary_search(&traces[version.row]).is_ok();
            versions[at].lacking += i64::from(is_old(&version) && !is_replaced);
        }
    }
}
