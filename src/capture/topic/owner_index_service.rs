//! The index of a table's kept merchants, in the files that joins use, too. All of it blocks.
//!
//! Invariant: the runs of a flush have all messages that were read before it, and nothing of the keys that were deleted by then
//! once their merge has ended.

use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_model::schema::Table;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};
use holdfast_tiers::join_index::index_service::RunIndex;
use holdfast_tiers::join_index::run_service::JoinRun;

use super::kept_owners::KeptOwners;
use crate::join::JoinLimits;
use crate::join::erased_owners::ErasedOwners;
use crate::source::parts_service::CaptureParts;

pub struct OwnerRuns {
    runs: RunIndex,
    limits: JoinLimits,
}

impl JoinEntries for OwnerRuns {
    fn add(&mut self, entry: JoinEntry<'_>) {
        self.runs.add(entry);
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        ensure!(self.runs.find(slot, found, self.limits.changed_bytes)?, "a key is larger than [capture] join_memory");
        Ok(())
    }
}

pub struct OwnerIndex {
    table: Arc<Table>,
    pub owners: KeptOwners<OwnerRuns>,
}

impl OwnerIndex {
    /// `is_whole`: the runs have every row that is counted.
    pub fn new(parts: &CaptureParts, table: &Arc<Table>, runs: Vec<Arc<JoinRun>>, is_whole: bool) -> Result<Self> {
        let runs = RunIndex::new(parts.join_files()?, ErasedOwners::default().count_for(table), runs);
        let runs = OwnerRuns { runs, limits: parts.settings.join_limits(parts.tables.len()) };
        let mut index = Self { table: table.clone(), owners: KeptOwners::new(table, runs, is_whole) };
        index.erase(parts.erased_owners());
        Ok(index)
    }

    /// The memtable is empty.
    fn erase(&mut self, erased: ErasedOwners) {
        if erased.count() > self.owners.erased.count() {
            self.owners.index.runs.set_erased(erased.count_for(&self.table));
            self.owners.erased = erased;
        }
    }

    pub fn is_full(&self) -> bool {
        let OwnerRuns { runs, limits } = &self.owners.index;
        runs.memtable_bytes() >= limits.memtable_bytes
    }

    pub fn is_flushed(&self) -> bool {
        self.owners.index.runs.is_flushed()
    }

    /// Gives the runs that have all of it. Nothing of the `erased` is added from now on.
    pub fn flush(&mut self, erased: ErasedOwners) -> Result<Vec<Arc<JoinRun>>> {
        let KeptOwners { index, erased: known, .. } = &mut self.owners;
        index.runs.flush(|| Some(Box::new(known.clone())))?;
        self.erase(erased);
        let KeptOwners { index, erased: known, .. } = &mut self.owners;
        index.runs.merge(|| Some(Box::new(known.clone())))?;
        Ok(index.runs.runs())
    }
}
