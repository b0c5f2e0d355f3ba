//! Gives each update and delete its old row, and keeps the new one. Pure.
//!
//! Invariant: the rows given so far add up to those of the index, apart from deleted merchants. Erasure never changes which rows
//! other owners get, since a replay may know of more deleted keys.

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use holdfast_model::position::Position;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries};

use super::changing_rows::ChangingRows;
use super::layout::{KeptLayout, owner_of};
use crate::join::erased_owners::ErasedOwners;
use crate::rows::cell::SourceCell;
use crate::rows::change_writer::{ChangeWriter, RowImage};
use crate::rows::column_conversion::UsedColumn;
use crate::rows::notable::NotableRows;
use crate::rows::row_buffer::{PartitionBuffer, RowBuffer};
use crate::rows::table_names::TableName;
use crate::settings::Settings;

/// The database's table that a change is of.
#[derive(Debug)]
pub struct ChangedTable {
    pub name: TableName,
    pub used: Vec<UsedColumn>,
    pub has_heirs: bool,
}

/// A change that names its old row only by the key.
#[derive(Debug, Clone)]
pub struct KeyedChange {
    pub table: Arc<ChangedTable>,
    /// Of its last row.
    pub position: Position,
    /// `None`: it is an insert.
    pub old: Option<FamilySlot>,
    /// The old row, if the log has it after all. Then the table may have no primary key any more.
    pub logged_old: Option<Vec<u8>>,
    /// As `KeptLayout` encodes it. `None`: it is a delete.
    pub new: Option<Vec<u8>>,
    /// The columns that the log has left out of the new row, since they are large and have not changed.
    pub unchanged: Vec<usize>,
}

impl KeyedChange {
    pub fn new(table: Arc<ChangedTable>, position: Position) -> Self {
        Self { table, position, old: None, logged_old: None, new: None, unchanged: Vec::new() }
    }

    /// `found`: the values in its slot.
    pub fn old_row<'a>(&self, layout: &KeptLayout, found: Option<&'a [u8]>) -> Result<Option<Vec<SourceCell<'a>>>> {
        let old = found.map(|row| layout.decode(row)).transpose()?;
        let differs =
            old.as_ref().zip(self.logged_old.as_ref()).is_some_and(|(old, logged)| layout.encode(old) != *logged);
        ensure!(!differs, "another row has the same key");
        Ok(old)
    }

    /// Without the old row, its unchanged values are null.
    pub fn new_row<'a>(
        &'a self,
        layout: &KeptLayout,
        old: Option<&[SourceCell<'a>]>,
    ) -> Result<Option<Vec<SourceCell<'a>>>> {
        let mut new = self.new.as_ref().map(|row| layout.decode(row)).transpose()?;
        if let Some((old, new)) = old.zip(new.as_mut()) {
            self.unchanged.iter().for_each(|at| new[*at] = old[*at]);
        }
        Ok(new)
    }

    /// In memory.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.new.iter().chain(&self.logged_old).map(Vec::len).sum::<usize>()
    }
}

/// What the log would have given with its old rows.
#[derive(Default)]
pub struct RestoredRows {
    /// A partition may get several parts, one after the other.
    pub rows: Vec<PartitionBuffer>,
    pub notable: NotableRows,
}

pub struct RowRestorer<'a> {
    pub layout: &'a KeptLayout,
    pub erased: &'a ErasedOwners,
    /// An empty one.
    pub buffer: &'a mut RowBuffer,
    pub settings: &'a Settings,
    /// For the rows of one cut.
    pub most_bytes: usize,
}

impl RowRestorer<'_> {
    /// After an error, neither the index nor the buffer may be used.
    pub fn restore(mut self, changes: &[KeyedChange], index: &mut impl JoinEntries) -> Result<RestoredRows> {
        let mut rows = ChangingRows::new(index, self.erased);
        let (mut restored, mut bytes) = (RestoredRows::default(), 0);
        for change in changes {
            if self.settings.is_full(self.buffer.size()) {
                bytes += self.buffer.size().bytes;
                ensure!(
                    bytes <= self.most_bytes,
                    "more rows have changed at once than [capture] join_memory allows; raise that, or give the table replica identity full"
                );
                self.cut(&mut restored);
            }
            self.apply(change, &mut rows, &mut restored.notable)?;
        }
        rows.finish();
        self.cut(&mut restored);
        restored.rows.sort_by_key(|part| part.partition);
        Ok(restored)
    }

    fn cut(&mut self, restored: &mut RestoredRows) {
        restored.rows.extend(self.buffer.cut_to(Position::LAST, &mut restored.notable));
    }

    fn apply(
        &mut self,
        change: &KeyedChange,
        rows: &mut ChangingRows<'_, impl JoinEntries>,
        notable: &mut NotableRows,
    ) -> Result<()> {
        let ChangedTable { name, used, has_heirs } = &*change.table;
        let old_row = change.old.map(|slot| rows.take(slot)).transpose()?.flatten();
        let old = change.old_row(self.layout, old_row.as_deref())?;
        let new = change.new_row(self.layout, old.as_deref())?;
        let owner = new.as_ref().map(|cells| owner_of(self.buffer, used, cells));
        let is_kept = owner.is_some_and(|owner| !self.erased.has(owner));
        if change.old.is_some() && old.is_none() {
            // Only a deleted merchant's rows are not kept.
            ensure!(self.erased.count() > 0 && self.buffer.table().has_owner(), "a changed row is not in its index");
            match (is_kept, change.unchanged.is_empty()) {
                (false, _) => return Ok(()),
                (true, false) => bail!("a row has left a deleted merchant"),
                (true, true) => {}
            }
        }
        let mut writer = ChangeWriter::new(name, used, *has_heirs);
        let mut push = |image, cells: &[SourceCell<'_>], position| {
            writer.push((&mut *self.buffer, &mut *notable), image, cells, position);
        };
        // Nothing would take back a row that is not kept, and partitions count even a deleted merchant's unreadable ones. But a join
        // has to know such a parent.
        match (&old, new.as_ref().filter(|_| is_kept || *has_heirs)) {
            (Some(old), Some(new)) => {
                push(RowImage::Before, old, Position(change.position.0 - 1));
                push(RowImage::After, new, change.position);
            }
            // The time matters only to tables that archive, and those log their old rows.
            (Some(old), None) => push(RowImage::Deleted { at_s: 0 }, old, change.position),
            (None, Some(new)) => push(RowImage::Inserted, new, change.position),
            (None, None) => {}
        }
        if let Some((new, owner)) = new.zip(owner).filter(|_| is_kept) {
            let mut entry = EntryList::default();
            self.layout.push(used, &new, owner, &mut entry);
            rows.put(entry.get(0));
        }
        Ok(())
    }
}
