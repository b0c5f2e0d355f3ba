//! Which of the old rows that only holdfast has were archived by the database, and which are earlier versions of rows that it still has. Pure.
//!
//! The log need not show a purge, so only the rows can tell.
//!
//! Invariant: an old row is taken back only for one that surely takes its place. If one may, the old row stays and is ambiguous.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use holdfast_model::schema::Table;
use holdfast_model::table_history::RowTime;
use xxhash_rust::xxh3::xxh3_64;

use super::range_sums::{identity, row_bytes};
use super::skipped_writes::SkippedWrites;
use super::unsettled_inserts::UnsettledInserts;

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
    pub inserts: UnsettledInserts,
    /// Only a reading has any.
    pub skipped: SkippedWrites,
    /// An earlier comparison may have let them replace rows of this partition.
    pub may_be_spent: bool,
    /// Sorted [`traces`] of the old rows that are new under their partition keys.
    pub moved: Arc<[u64]>,
    /// The same of those that may be unlisted inserts.
    pub maybe_moved: Arc<[u64]>,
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

/// A row by its [`traces`] and its [`identities`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TracedRow {
    pub trace: u64,
    pub identity: u64,
}

/// Of the rows of a comparison.
#[derive(Default)]
pub struct RowHashes {
    pub identities: Vec<u64>,
    pub traces: Vec<u64>,
}

impl ArchivingRule {
    /// Before any row is known to have moved.
    pub fn new(at_us: i64, inserts: UnsettledInserts) -> Self {
        Self {
            at_us,
            inserts,
            skipped: SkippedWrites::default(),
            may_be_spent: false,
            moved: Arc::default(),
            maybe_moved: Arc::default(),
        }
    }

    /// May the log have inserted an old row of this time that is not listed?
    pub fn may_be_unlisted(&self, table: &Table, time: Option<RowTime>) -> bool {
        self.inserts.compared.may_have_unlisted(time) && table.history.is_archived(time, self.at_us)
    }

    /// Lets the archived versions of a key stay. Gives whether an inserted row or a skipped update may have replaced one of them.
    pub fn keep(&self, table: &Table, hashes: &RowHashes, versions: &mut [RowVersion]) -> bool {
        let is_old_surplus = |it: &RowVersion| it.lacking < 0 && table.history.is_archived(it.time, self.at_us);
        if !versions.iter().any(is_old_surplus) {
            return false;
        }
        let identity = hashes.identities[versions[0].row];
        let shown = || versions.iter().filter(|it| it.lacking <= 0 && it.is_in_database).map(|it| it.time);
        let listed = self.inserts.compared.of_key(identity).filter_map(|row| {
            let time = Some(row.key.time);
            time.filter(|_| row.is_changed || shown().any(|shown| shown == time))
        });
        let listed = listed.min();
        if listed.is_none() && self.inserts.later.of_key(identity).next().is_some() {
            // The next comparison lets that insert replace a row, so this one must not.
            versions.iter_mut().filter(|it| is_old_surplus(it)).for_each(|it| it.lacking = 0);
            return false;
        }
        let staying = self.staying(table, hashes, versions, listed.filter(|_| !self.may_be_spent));
        let mut possible = shown().filter(|time| self.may_be_unlisted(table, *time)).flatten().chain(listed);
        let has_lost_one = table.history.is_archived(self.inserts.compared.oldest_lost(), self.at_us);
        let may_have_moved = |at: &usize| self.maybe_moved.binary_search(&hashes.traces[versions[*at].row]).is_ok();
        let may_be_outdated = |at: &usize| self.skipped.may_have_updated(versions[*at].time);
        let is_ambiguous = staying.iter().any(|at| has_lost_one || may_have_moved(at) || may_be_outdated(at))
            || possible.any(|time| self.staying(table, hashes, versions, Some(time)) != staying);
        staying.into_iter().for_each(|at| versions[at].lacking += 1);
        is_ambiguous
    }

    /// The places of the versions that are archived, if the log has `inserted` a row of their key with this time.
    fn staying(
        &self,
        table: &Table,
        hashes: &RowHashes,
        versions: &[RowVersion],
        inserted: Option<RowTime>,
    ) -> Vec<usize> {
        let is_old = |version: &RowVersion| table.history.is_archived(version.time, self.at_us);
        let mut surplus: Vec<i64> = versions.iter().map(|version| -version.lacking).collect();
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
        let is_replaced = |version: &RowVersion| {
            versions.iter().any(|other| other.is_in_database && other.time == version.time)
                || self.moved.binary_search(&hashes.traces[version.row]).is_ok()
        };
        let stays = |at: &usize| surplus[*at] > 0 && is_old(&versions[*at]) && !is_replaced(&versions[*at]);
        (0..versions.len()).filter(stays).collect()
    }
}
