//! A view's store in memory. A copy of it is a checkpoint.

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast::query::maintained::store::ViewStore;
use holdfast::tiers::join_index::entry::{EntryList, FamilySlot, JoinEntry};

type Weights = BTreeMap<Vec<u8>, i32>;

#[derive(Debug, Clone, Default)]
pub struct MemoryStore {
    indexes: BTreeMap<(usize, FamilySlot), Weights>,
    spilled: BTreeMap<(FamilySlot, Vec<u8>), i32>,
    draining: BTreeMap<(FamilySlot, Vec<u8>), i32>,
    drained: Vec<u8>,
}

impl MemoryStore {
    /// As a fault of the disk that no checksum shows.
    pub fn forget_a_key(&mut self) {
        self.indexes.pop_first();
    }
}

impl ViewStore for MemoryStore {
    fn add(&mut self, index: usize, entries: &EntryList) -> Result<()> {
        for entry in entries.iter() {
            let rows = self.indexes.entry((index, entry.slot)).or_default();
            *rows.entry(entry.row.to_vec()).or_default() += entry.weight;
            rows.retain(|_, weight| *weight != 0);
        }
        self.indexes.retain(|_, rows| !rows.is_empty());
        Ok(())
    }

    fn find(&mut self, index: usize, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        found.clear();
        let rows = self.indexes.get(&(index, slot)).into_iter().flatten();
        rows.for_each(|(row, weight)| found.push(JoinEntry { slot, row, weight: *weight }));
        Ok(())
    }

    fn spill(&mut self, entry: JoinEntry<'_>) -> Result<()> {
        *self.spilled.entry((entry.slot, entry.row.to_vec())).or_default() += entry.weight;
        Ok(())
    }

    fn begin_drain(&mut self) -> Result<()> {
        assert!(self.draining.is_empty(), "the last drain has not ended");
        self.draining = std::mem::take(&mut self.spilled);
        Ok(())
    }

    fn next_drained(&mut self) -> Result<Option<JoinEntry<'_>>> {
        let Some(((slot, row), weight)) = self.draining.pop_first() else { return Ok(None) };
        self.drained = row;
        Ok(Some(JoinEntry { slot, row: &self.drained, weight }))
    }
}
