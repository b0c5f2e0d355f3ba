//! Merges runs that follow one another into one. Pure: the caller reads and writes the files, a few at a time.
//!
//! Invariant: of each key the row of the latest run stays, also of those that were deleted: an older row must not come back.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::error::ArrowError;
use holdfast_model::id::Key;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;

use super::latest_file::LatestFile;
use super::latest_rows::{LatestRun, is_logged, latest_schema, parts};
use super::row_key::{KeyColumns, Keys, prefix};
use crate::files::run::RunFile;

/// Rows of one file, about.
const FILE_ROWS: usize = if cfg!(test) { 50 } else { 32_768 };

pub struct RunMerge {
    table: Arc<Table>,
    deleted_keys: Arc<BTreeSet<Key>>,
    /// Oldest first.
    runs: Vec<MergedRun>,
    /// Files that stay as they are, in the order of their keys. The others are merged up to the first of them.
    kept: VecDeque<Arc<LatestFile>>,
    merged: Vec<RecordBatch>,
    merged_rows: usize,
}

struct MergedRun {
    files: VecDeque<Arc<LatestFile>>,
    /// Of its next file, as far as they are not merged yet.
    rows: RecordBatch,
    keys: Keys,
    from: usize,
}

impl MergedRun {
    fn is_empty(&self) -> bool {
        self.from == self.rows.num_rows()
    }
}

impl RunMerge {
    pub fn new(table: Arc<Table>, runs: Vec<LatestRun>, deleted_keys: Arc<BTreeSet<Key>>) -> Self {
        let kept = kept_files(&runs, deleted_keys.len());
        let run = |mut run: LatestRun| {
            run.files.retain(|file| kept.binary_search_by(|kept| kept.first.cmp(&file.first)).is_err());
            let rows = RecordBatch::new_empty(latest_schema(&table));
            let keys = KeyColumns::of(&table, &rows).all(0);
            MergedRun { files: run.files.into(), rows, keys, from: 0 }
        };
        let runs = runs.into_iter().map(run).collect();
        Self { table, deleted_keys, runs, kept: kept.into(), merged: Vec::new(), merged_rows: 0 }
    }

    /// The next file to read, and the number of its run; `None`: `merge` can go on, or all is merged.
    pub fn next_file(&mut self) -> Option<(usize, Arc<LatestFile>)> {
        let is_due = |file: &Arc<LatestFile>| self.kept.front().is_none_or(|kept| file.last < kept.first);
        let next = |(number, run): (usize, &mut MergedRun)| {
            run.files.front().filter(|file| is_due(file))?;
            Some((number, run.files.pop_front()?))
        };
        self.runs.iter_mut().enumerate().filter(|(_, run)| run.is_empty()).find_map(next)
    }

    /// The file that follows all that is merged so far. `None`: the run is whole.
    pub fn next_kept(&mut self) -> Option<Arc<LatestFile>> {
        self.kept.pop_front()
    }

    pub fn read(&mut self, run: usize, rows: RecordBatch) {
        let keys = KeyColumns::of(&self.table, &rows).all(rows.num_rows());
        let run = &mut self.runs[run];
        (run.rows, run.keys, run.from) = (rows, keys, 0);
    }

    /// Merges what all runs have read. `false`: there is nothing left before `next_kept`.
    pub fn merge(&mut self) -> Result<bool, ArrowError> {
        // Beyond the last key of a run that goes on, one of its next files may have a later row.
        let open = self.runs.iter().filter(|run| !run.files.is_empty() && !run.is_empty());
        let bound = open.map(|run| run.keys.get(run.keys.len() - 1).to_vec()).min();
        let mut parts = Vec::new();
        for run in self.runs.iter_mut().filter(|run| !run.is_empty()) {
            let to = bound.as_ref().map_or(run.keys.len(), |bound| run.keys.find(bound).end.max(run.from));
            parts.push(run.rows.slice(run.from, to - run.from));
            run.from = to;
        }
        if parts.is_empty() {
            return Ok(false);
        }
        let merged = self.latest_of(&parts)?;
        self.merged_rows += merged.num_rows();
        self.merged.push(merged);
        Ok(true)
    }

    /// The latest row of each key, with its change log; later parts have later rows.
    fn latest_of(&self, parts: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
        let rows = concat_batches(&latest_schema(&self.table), parts)?;
        let keys = KeyColumns::of(&self.table, &rows).all(rows.num_rows());
        let key = |row: u32| keys.get(row as usize);
        let mut order: Vec<(u64, u32)> = (0..rows.num_rows() as u32).map(|row| (prefix(key(row)), row)).collect();
        let compare =
            |one: &(u64, u32), other: &(u64, u32)| one.0.cmp(&other.0).then_with(|| key(one.1).cmp(key(other.1)));
        // Stable, so that of equal keys the later row stands last.
        order.sort_by(compare);
        let is_logged = is_logged(&self.table, &rows);
        let from = |same: &[(u64, u32)]| same.iter().rposition(|(_, row)| !is_logged(*row as usize)).unwrap_or(0);
        let latest = order.chunk_by(|one, other| compare(one, other).is_eq()).flat_map(|same| &same[from(same)..]);
        let rows = take_record_batch(&rows, &UInt32Array::from_iter_values(latest.map(|(_, row)| *row)))?;
        rows_file::without_keys(&self.table, &rows, &self.deleted_keys)
    }

    /// The rows of files that can be written. `is_last`: also the rest, which fills none.
    pub fn take_files(&mut self, is_last: bool) -> Result<Vec<RecordBatch>, ArrowError> {
        if self.merged_rows < if is_last { 1 } else { FILE_ROWS } {
            return Ok(Vec::new());
        }
        let all = concat_batches(&latest_schema(&self.table), &std::mem::take(&mut self.merged))?;
        let mut files = files(&self.table, &all);
        let rest = files.pop_if(|rest| !is_last && rest.num_rows() < FILE_ROWS);
        self.merged_rows = rest.as_ref().map_or(0, RecordBatch::num_rows);
        self.merged.extend(rest);
        Ok(files)
    }
}

/// Large files that overlap no other. So keys that grow are written once or twice, and not once more at each level.
fn kept_files(runs: &[LatestRun], deleted_keys: usize) -> Vec<Arc<LatestFile>> {
    let is_alone =
        |it: &LatestFile| runs.iter().map(|run| run.overlapping(&it.first, &it.last).len()).sum::<usize>() == 1;
    let files = runs.iter().filter(|run| run.deleted_keys as usize >= deleted_keys).flat_map(|run| &run.files);
    let mut kept: Vec<_> = files
        .filter(|file| file.rows as usize >= FILE_ROWS / 3 && !file.is_outdated() && is_alone(file))
        .cloned()
        .collect();
    kept.sort_unstable_by(|one, other| one.first.cmp(&other.first));
    kept
}

/// Cuts rows into files.
pub fn files(table: &Table, rows: &RecordBatch) -> Vec<RecordBatch> {
    parts(table, rows, FILE_ROWS).map(|part| rows.slice(part.start, part.len())).collect()
}
