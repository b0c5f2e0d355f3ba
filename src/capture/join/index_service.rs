//! One join's index, with its limits and the owners that are erased from it. All of it blocks.
//!
//! Invariant: a merge changes no lookup's result, apart from erased rows. After an error the index must not be used.

use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};
use holdfast_tiers::join_index::folder_service::SourceJoinFiles;
use holdfast_tiers::join_index::index_service::{EntryPurge, RunIndex};
use holdfast_tiers::join_index::run_service::{JoinRun, JoinRunWriter};

use super::JoinLimits;
use super::erased_owners::ErasedOwners;
use super::layout::JoinLayout;
use super::left_join::LeftJoin;
use super::output::TOO_MANY_CHILDREN;

pub struct JoinIndex {
    layout: Arc<JoinLayout>,
    limits: JoinLimits,
    /// The memtable has nothing of these.
    erased: ErasedOwners,
    entries: RunIndex,
}

impl EntryPurge for LeftJoin {
    fn purge<'a>(&mut self, entry: JoinEntry<'a>) -> Result<Option<JoinEntry<'a>>> {
        LeftJoin::purge(self, entry)
    }
}

impl JoinIndex {
    pub fn new(layout: Arc<JoinLayout>, files: SourceJoinFiles, limits: JoinLimits, runs: Vec<Arc<JoinRun>>) -> Self {
        let erased = ErasedOwners::default();
        let entries = RunIndex::new(files, erased.count_for(layout.table()), runs);
        Self { layout, limits, erased, entries }
    }

    pub fn runs(&self) -> Vec<Arc<JoinRun>> {
        self.entries.runs()
    }

    /// Do its runs have all of it?
    pub fn is_flushed(&self) -> bool {
        self.entries.is_flushed()
    }

    /// Nothing of these is added from now on. The next merge removes the rest.
    pub fn erase(&mut self, erased: &ErasedOwners) -> Result<()> {
        if erased.count() > self.erased.count() {
            self.flush()?;
            self.erased = erased.clone();
            self.entries.set_erased(erased.count_for(self.layout.table()));
        }
        Ok(())
    }

    pub fn flush_if_full(&mut self) -> Result<()> {
        if self.entries.memtable_bytes() >= self.limits.memtable_bytes { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        self.entries.flush(|| Some(Box::new(self.layout.join(&self.erased))))
    }

    /// For a run that has nothing of the erased owners.
    pub fn writer(&self) -> JoinRunWriter {
        self.entries.writer()
    }

    /// Takes the result of a merge that has ended, and starts the next. It never waits.
    pub fn merge(&mut self) -> Result<()> {
        self.entries.merge(|| Some(Box::new(self.layout.join(&self.erased))))
    }
}

impl JoinEntries for JoinIndex {
    fn add(&mut self, entry: JoinEntry<'_>) {
        self.entries.add(entry);
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        ensure!(self.entries.find(slot, found, self.limits.changed_bytes)?, TOO_MANY_CHILDREN);
        Ok(())
    }
}
