//! The index of one table's kept rows, and the owners that are erased from it. All of it blocks.
//!
//! Invariant: a merge changes no lookup's result, apart from erased rows. After an error the index must not be used.

use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};
use holdfast_tiers::join_index::folder_service::SourceJoinFiles;
use holdfast_tiers::join_index::index_service::{EntryPurge, RunIndex};
use holdfast_tiers::join_index::run_service::JoinRun;

use super::filler::RowFiller;
use super::layout::KeptLayout;
use super::old_rows::{KeyedChange, RestoredRows, RowRestorer};
use crate::join::JoinLimits;
use crate::join::erased_owners::ErasedOwners;
use crate::rows::row_buffer::RowBuffer;
use crate::settings::Settings;

pub struct KeptIndex {
    layout: KeptLayout,
    /// Empty between two cuts.
    buffer: RowBuffer,
    /// The memtable has nothing of these.
    erased: ErasedOwners,
    entries: LimitedIndex,
}

struct LimitedIndex {
    runs: RunIndex,
    limits: JoinLimits,
}

impl JoinEntries for LimitedIndex {
    fn add(&mut self, entry: JoinEntry<'_>) {
        self.runs.add(entry);
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        ensure!(
            self.runs.find(slot, found, self.limits.changed_bytes)?,
            "a row is larger than [capture] join_memory allows"
        );
        Ok(())
    }
}

impl EntryPurge for ErasedOwners {
    fn purge<'a>(&mut self, entry: JoinEntry<'a>) -> Result<Option<JoinEntry<'a>>> {
        Ok((!self.covers(entry)).then_some(entry))
    }
}

impl KeptIndex {
    pub fn new(
        layout: KeptLayout,
        buffer: RowBuffer,
        files: SourceJoinFiles,
        limits: JoinLimits,
        runs: Vec<Arc<JoinRun>>,
    ) -> Self {
        let erased = ErasedOwners::default();
        let runs = RunIndex::new(files, erased.count_for(buffer.table()), runs);
        Self { layout, buffer, erased, entries: LimitedIndex { runs, limits } }
    }

    pub fn runs(&self) -> Vec<Arc<JoinRun>> {
        self.entries.runs.runs()
    }

    /// Do its runs have all of it?
    pub fn is_flushed(&self) -> bool {
        self.entries.runs.is_flushed()
    }

    /// Nothing of these is added from now on. The next merge removes the rest.
    pub fn erase(&mut self, erased: &ErasedOwners) -> Result<()> {
        if erased.count() > self.erased.count() {
            self.flush()?;
            self.erased = erased.clone();
            self.entries.runs.set_erased(erased.count_for(self.buffer.table()));
        }
        Ok(())
    }

    /// Those of a snapshot.
    pub fn add(&mut self, entries: &EntryList) -> Result<()> {
        entries.iter().filter(|entry| !self.erased.covers(*entry)).for_each(|entry| self.entries.add(entry));
        self.flush_if_full()
    }

    pub fn restore(&mut self, changes: &[KeyedChange], settings: &Settings) -> Result<RestoredRows> {
        let Self { layout, buffer, erased, entries } = self;
        let most_bytes = entries.limits.changed_bytes;
        let restored = RowRestorer { layout, erased, buffer, settings, most_bytes }.restore(changes, entries)?;
        self.flush_if_full()?;
        self.merge()?;
        Ok(restored)
    }

    /// While it lacks rows: applies changes, adds the rows of a chunk that has seen them, and applies those that it has not seen.
    pub fn fill(&mut self, seen: &[KeyedChange], chunk: &EntryList, unseen: &[KeyedChange]) -> Result<()> {
        let Self { layout, buffer, erased, entries } = self;
        let mut filler = RowFiller::new(layout, buffer, erased, entries);
        filler.apply(seen)?;
        filler.add_missing(chunk)?;
        filler.apply(unseen)?;
        filler.finish();
        self.flush_if_full()?;
        self.merge()
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.entries.runs.memtable_bytes() >= self.entries.limits.memtable_bytes { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        self.entries.runs.flush(|| Some(Box::new(self.erased.clone())))
    }

    /// Takes the result of a merge that has ended, and starts the next. It never waits.
    pub fn merge(&mut self) -> Result<()> {
        self.entries.runs.merge(|| Some(Box::new(self.erased.clone())))
    }
}
