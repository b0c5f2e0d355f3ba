//! The entries of a join's index that are in no file yet. Pure.
//!
//! Invariant: entries are hashed by the first lookup after them, so a snapshot, which looks nothing up, does not pay for that.

use hashbrown::HashMap;

use super::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};

#[derive(Debug, Clone, Default)]
pub struct JoinMemtable {
    entries: EntryList,
    last: HashMap<FamilySlot, u32>,
    /// By entry: the one before it in its slot.
    previous: Vec<Option<u32>>,
}

impl JoinMemtable {
    pub fn bytes(&self) -> usize {
        self.entries.bytes() + self.last.len() * size_of::<(FamilySlot, u32)>() + size_of_val(&self.previous[..])
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Gives all entries in order, and keeps only their memory.
    pub fn drain<E>(&mut self, take: impl FnMut(JoinEntry<'_>) -> Result<(), E>) -> Result<(), E> {
        self.entries.consolidate();
        let taken = self.entries.iter().try_for_each(take);
        self.entries.clear();
        self.last.clear();
        self.previous.clear();
        taken
    }
}

impl JoinEntries for JoinMemtable {
    fn add(&mut self, entry: JoinEntry<'_>) {
        self.entries.push(entry);
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> anyhow::Result<()> {
        for at in self.previous.len()..self.entries.len() {
            self.previous.push(self.last.insert(self.entries.get(at).slot, at as u32));
        }
        let chain = std::iter::successors(self.last.get(&slot).copied(), |at| self.previous[*at as usize]);
        chain.for_each(|at| found.push(self.entries.get(at as usize)));
        Ok(())
    }
}
