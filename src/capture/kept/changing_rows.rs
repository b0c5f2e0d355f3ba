//! The index of kept rows during one cut. Pure.
//!
//! Invariant: a row that changes again and again is written once, so that its lookups stay short. No lookup misses a second row of its key.

use anyhow::{Result, ensure};
use hashbrown::HashMap;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry, TAG_BYTES};

use crate::join::erased_owners::ErasedOwners;

pub struct ChangingRows<'a, I> {
    index: &'a mut I,
    erased: &'a ErasedOwners,
    /// The slots that were emptied in the index, each with the entry's row that it has now.
    taken: HashMap<FamilySlot, Option<Vec<u8>>>,
    found: EntryList,
}

impl<'a, I: JoinEntries> ChangingRows<'a, I> {
    pub fn new(index: &'a mut I, erased: &'a ErasedOwners) -> Self {
        Self { index, erased, taken: HashMap::new(), found: EntryList::default() }
    }

    fn find(&mut self, slot: FamilySlot) -> Result<()> {
        self.found.clear();
        self.index.find(slot, &mut self.found)?;
        self.found.consolidate();
        // A merge removes those.
        self.found.retain(|entry| !self.erased.covers(entry));
        Ok(())
    }

    pub fn has(&mut self, slot: FamilySlot) -> Result<bool> {
        match self.taken.get(&slot) {
            Some(row) => Ok(row.is_some()),
            None => self.find(slot).map(|()| !self.found.is_empty()),
        }
    }

    /// Removes the slot's row, and gives its values.
    pub fn take(&mut self, slot: FamilySlot) -> Result<Option<Vec<u8>>> {
        if let Some(row) = self.taken.get_mut(&slot) {
            return Ok(row.take().map(|mut row| row.split_off(TAG_BYTES)));
        }
        self.find(slot)?;
        ensure!(self.found.iter().map(|entry| entry.weight.abs()).sum::<i32>() <= 1, "several rows have the same key");
        self.taken.insert(slot, None);
        let Some(entry) = self.found.iter().next() else { return Ok(None) };
        ensure!(entry.weight == 1, "its index is inconsistent");
        self.index.add(entry.negated());
        Ok(Some(entry.values().to_vec()))
    }

    pub fn put(&mut self, entry: JoinEntry<'_>) {
        match self.taken.get_mut(&entry.slot) {
            Some(row @ None) => *row = Some(entry.row.to_vec()),
            Some(Some(other)) => {
                // The next lookup has to find both.
                self.index.add(JoinEntry { row: other, ..entry });
                self.index.add(entry);
                self.taken.remove(&entry.slot);
            }
            None => self.index.add(entry),
        }
    }

    pub fn finish(self) {
        for (slot, row) in &self.taken {
            row.iter().for_each(|row| self.index.add(JoinEntry { slot: *slot, row, weight: 1 }));
        }
    }
}
