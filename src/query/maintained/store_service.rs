//! The indexes and the spilled rows of a maintained view, on its node's disk. All of it blocks.
//!
//! Invariant: its memtables together stay within one limit.

use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntry};
use holdfast_tiers::join_index::folder_service::SourceJoinFiles;
use holdfast_tiers::join_index::index_service::RunIndex;
use holdfast_tiers::join_index::run_service::{JoinRun, MergedEntries};

use super::store::ViewStore;

const TOO_MANY_PARTNERS: &str = "one key of a join, group or window has more rows than [query] view_memory allows";

/// The runs of each index.
pub type StoredRuns = Vec<Vec<Arc<JoinRun>>>;

#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    pub memtable_bytes: usize,
    /// For the rows of one key.
    pub key_bytes: usize,
}

pub struct DiskStore {
    files: SourceJoinFiles,
    limits: StoreLimits,
    /// It has nothing of so many deleted keys.
    erased: usize,
    indexes: Vec<RunIndex>,
    spilled: RunIndex,
    drained: Option<MergedEntries>,
}

impl DiskStore {
    pub fn new(files: SourceJoinFiles, limits: StoreLimits, erased: usize, runs: StoredRuns) -> Self {
        let index = |runs| RunIndex::new(files.clone(), erased, runs);
        let indexes = runs.into_iter().map(index).collect();
        let spilled = index(Vec::new());
        Self { files, limits, erased, indexes, spilled, drained: None }
    }

    /// For a checkpoint.
    pub fn flushed_runs(&mut self) -> Result<StoredRuns> {
        self.indexes.iter_mut().map(|index| flush(index).map(|()| index.runs())).collect()
    }

    /// Takes the results of merges, and starts the next ones.
    pub fn merge(&mut self) -> Result<()> {
        self.indexes.iter_mut().chain([&mut self.spilled]).try_for_each(|index| index.merge(|| None))
    }

    fn make_room(&mut self) -> Result<()> {
        let bytes: usize = self.indexes.iter().chain([&self.spilled]).map(RunIndex::memtable_bytes).sum();
        if bytes < self.limits.memtable_bytes {
            return Ok(());
        }
        let largest = self.indexes.iter_mut().chain([&mut self.spilled]).max_by_key(|index| index.memtable_bytes());
        largest.map_or(Ok(()), flush)?;
        self.merge()
    }
}

fn flush(index: &mut RunIndex) -> Result<()> {
    index.flush(|| None)?;
    index.shrink();
    Ok(())
}

impl ViewStore for DiskStore {
    fn add(&mut self, index: usize, entries: &EntryList) -> Result<()> {
        entries.iter().for_each(|entry| self.indexes[index].add(entry));
        self.make_room()
    }

    fn find(&mut self, index: usize, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        found.clear();
        ensure!(self.indexes[index].find(slot, found, self.limits.key_bytes)?, TOO_MANY_PARTNERS);
        found.consolidate();
        Ok(())
    }

    fn spill(&mut self, entry: JoinEntry<'_>) -> Result<()> {
        self.spilled.add(entry);
        self.make_room()
    }

    fn begin_drain(&mut self) -> Result<()> {
        let mut spilled =
            std::mem::replace(&mut self.spilled, RunIndex::new(self.files.clone(), self.erased, Vec::new()));
        flush(&mut spilled)?;
        self.drained = Some(MergedEntries::new(&spilled.runs())?);
        Ok(())
    }

    fn next_drained(&mut self) -> Result<Option<JoinEntry<'_>>> {
        // Its files go with it.
        self.drained.take_if(|entries| entries.has_ended());
        self.drained.as_mut().map_or(Ok(None), MergedEntries::next_sum)
    }
}
