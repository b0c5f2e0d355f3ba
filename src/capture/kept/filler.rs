//! Keeps an index current that still lacks some rows. Pure.
//!
//! Invariant: a row that it lacks has had the same key since the first chunk began, so a later chunk has it.

use anyhow::{Result, ensure};
use holdfast_tiers::join_index::entry::{EntryList, JoinEntries};
use thiserror::Error;

use super::changing_rows::ChangingRows;
use super::layout::{KeptLayout, owner_of};
use super::old_rows::KeyedChange;
use crate::join::erased_owners::ErasedOwners;
use crate::rows::row_buffer::RowBuffer;

/// The chunks may have passed its new key, and the log lacks its large value.
#[derive(Debug, Error)]
#[error("a row with a large value has got another key before it was read")]
pub struct UnreadRowMoved;

pub struct RowFiller<'a, I> {
    layout: &'a KeptLayout,
    /// It only tells a row's owner.
    buffer: &'a RowBuffer,
    erased: &'a ErasedOwners,
    rows: ChangingRows<'a, I>,
}

impl<'a, I: JoinEntries> RowFiller<'a, I> {
    pub fn new(layout: &'a KeptLayout, buffer: &'a RowBuffer, erased: &'a ErasedOwners, index: &'a mut I) -> Self {
        Self { layout, buffer, erased, rows: ChangingRows::new(index, erased) }
    }

    pub fn apply(&mut self, changes: &[KeyedChange]) -> Result<()> {
        let mut entry = EntryList::default();
        for change in changes {
            let old_row = change.old.map(|slot| self.rows.take(slot)).transpose()?.flatten();
            let old = change.old_row(self.layout, old_row.as_deref())?;
            let Some(new) = change.new_row(self.layout, old.as_deref())? else { continue };
            let used = &change.table.used;
            let owner = owner_of(self.buffer, used, &new);
            if self.erased.has(owner) {
                continue;
            }
            if old.is_none() && !change.unchanged.is_empty() {
                let stays = change.old == Some(self.layout.slot(used, &new));
                ensure!(stays, UnreadRowMoved);
                continue;
            }
            entry.clear();
            self.layout.push(used, &new, owner, &mut entry);
            self.rows.put(entry.get(0));
        }
        Ok(())
    }

    /// A row that is there already has the same values.
    pub fn add_missing(&mut self, chunk: &EntryList) -> Result<()> {
        for entry in chunk.iter().filter(|entry| !self.erased.covers(*entry)) {
            if !self.rows.has(entry.slot)? {
                self.rows.put(entry);
            }
        }
        Ok(())
    }

    pub fn finish(self) {
        self.rows.finish();
    }
}
