//! Which files of the key index have their `BlockIndex` in memory, and in snapshots. Pure.
//!
//! Keys that grow need those of the latest files alone. Random keys need all.
//!
//! Invariant: an index leaves only if its file has it. It ages by rows and not by time, so a quiet partition stays ready for an outage of cold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::latest_file::{BlockIndex, LatestFile};
use super::latest_rows::LatestRun;
use crate::files::run::RunFile;

/// An index leaves when the rows of so many runs have not needed it.
const IDLE_RUNS: u8 = 3;
/// Of a table's latest indexes. With them a new owner tells new keys that come a little out of order without the store (design I12).
const SNAPSHOT_BYTES: usize = if cfg!(test) { 500 } else { 128 << 10 };

fn latest_first(runs: &mut [LatestRun]) -> impl Iterator<Item = &mut Arc<LatestFile>> {
    runs.iter_mut().flat_map(|run| &mut run.files).rev().filter(|file| !file.is_outdated())
}

fn retain(runs: &mut [LatestRun], mut stays: impl FnMut(&BlockIndex) -> bool) {
    let leaving = latest_first(runs).filter(|file| file.index.as_ref().is_some_and(|index| !stays(index)));
    leaving.for_each(|file| Arc::make_mut(file).index = None);
}

/// `read`: by the names of their files.
pub fn add(runs: &mut [LatestRun], read: &BTreeMap<Arc<str>, Arc<BlockIndex>>) {
    for file in latest_first(runs) {
        if let Some(index) = read.get(&file.name) {
            Arc::make_mut(file).index = Some(index.clone());
        }
    }
}

/// A new run is begun.
pub fn age(runs: &mut [LatestRun]) {
    retain(runs, |index| index.idle_runs.fetch_add(1, Ordering::Relaxed) < IDLE_RUNS);
}

/// Keeps the latest ones. Random keys would find none in a cache that drops the least recently used.
pub fn limit(runs: &mut [LatestRun], most_bytes: usize) {
    let mut bytes = 0;
    retain(runs, |index| {
        bytes += index.memory();
        bytes <= most_bytes
    });
}

pub fn for_snapshot(runs: &[LatestRun]) -> Vec<LatestRun> {
    let mut runs = runs.to_vec();
    limit(&mut runs, SNAPSHOT_BYTES);
    runs
}

/// Lets the files of a merge keep their indexes where the merged ones had theirs, and for about as many rows.
pub struct MergedIndexes {
    /// The files that had them.
    runs: Vec<LatestRun>,
    rows_left: u64,
}

impl MergedIndexes {
    pub fn new(mut runs: Vec<LatestRun>) -> Self {
        runs.iter_mut().for_each(|run| run.files.retain(|file| file.index.is_some()));
        Self { rows_left: runs.iter().map(LatestRun::rows).sum(), runs }
    }

    pub fn pass_on(&mut self, file: &mut Arc<LatestFile>) {
        match self.rows_left > 0 && self.runs.iter().any(|run| !run.overlapping(&file.first, &file.last).is_empty()) {
            true => self.rows_left = self.rows_left.saturating_sub(file.rows.into()),
            false => Arc::make_mut(file).index = None,
        }
    }
}
