//! Remembers each row's merchant by its key, for topics whose messages have no old rows. Pure.
//!
//! Invariant: a row's messages are believed in the order of one lane only. Lanes are read in any order, so a replay could differ.

use anyhow::{Result, ensure};
use bincode::{DefaultOptions, Options};
use holdfast_model::id::KeyValue;
use holdfast_model::schema::Table;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinedState, RowTag};
use serde::{Deserialize, Serialize};

use super::decode::value::ColumnValue;
use crate::join::erased_owners::{ErasedOwners, owner_hash};
use crate::kept::layout::KeptLayout;
use crate::rows::cell::SourceCell;

/// Where a message is from. Entries store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageOrigin {
    /// Its number.
    pub topic: u16,
    pub partition: i32,
    /// A hash of its database and table. 0: it names none, as a tombstone.
    pub table: u64,
}

/// Entries store it, so new variants go to the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum RowOwner {
    /// Another lane may still bring an earlier message of it.
    Deleted,
    Null,
    Int(i64),
    Text(String),
}

/// Under which merchant a row was counted before a message.
#[derive(Debug, PartialEq)]
pub enum EarlierOwner {
    Was(ColumnValue<'static>),
    NotCounted,
    /// Its earlier messages were not all read into the index.
    Unknown,
    /// Another lane or table has had its key last, with another merchant or a delete.
    Disputed,
}

pub struct KeptOwners<I> {
    pub index: I,
    pub erased: ErasedOwners,
    layout: KeptLayout,
    owner_column: usize,
    has_owner: bool,
    /// The index has every row that is counted.
    is_whole: bool,
    found: EntryList,
}

/// As a message's reader needs it.
pub trait OwnerLookup: Send {
    /// Tells `count` under which merchant the row was counted. If that gives true, notes that it has this key and merchant now, or is
    /// deleted. After an error the index is of no use.
    fn replace(
        &mut self,
        row: &[ColumnValue<'_>],
        is_deleted: bool,
        origin: MessageOrigin,
        count: &mut dyn FnMut(EarlierOwner) -> bool,
    ) -> Result<()>;
}

impl RowOwner {
    fn of(value: &ColumnValue<'_>) -> Self {
        match value.cell() {
            SourceCell::Int(number) => Self::Int(number),
            SourceCell::Text(text) => Self::Text(text.to_owned()),
            _ => Self::Null,
        }
    }

    fn hash(&self) -> u64 {
        match self {
            Self::Int(number) => owner_hash(KeyValue::Int(*number)),
            Self::Text(text) => owner_hash(KeyValue::Text(text)),
            Self::Deleted | Self::Null => 0,
        }
    }

    /// It was kept `from` one message, and another one gives the row a `later` owner.
    fn before(self, from: MessageOrigin, later: &Self, origin: MessageOrigin) -> EarlierOwner {
        // A row that moves to another partition of its database is deleted first, in the same lane.
        let is_in_order = (from.topic, from.partition) == (origin.topic, origin.partition)
            && (from.table == origin.table || origin.table == 0 || self == Self::Deleted);
        if is_in_order || self == *later { self.earlier() } else { EarlierOwner::Disputed }
    }

    fn earlier(self) -> EarlierOwner {
        match self {
            Self::Deleted => EarlierOwner::NotCounted,
            Self::Null => EarlierOwner::Was(ColumnValue::NULL),
            Self::Int(number) => EarlierOwner::Was(ColumnValue::Cell(SourceCell::Int(number))),
            Self::Text(text) => EarlierOwner::Was(ColumnValue::Text(text.into())),
        }
    }
}

impl<I: JoinEntries> KeptOwners<I> {
    pub fn new(table: &Table, index: I, is_whole: bool) -> Self {
        Self {
            index,
            erased: ErasedOwners::default(),
            layout: KeptLayout::new(table, table.key.clone()),
            owner_column: table.partition_by,
            has_owner: table.has_owner(),
            is_whole,
            found: EntryList::default(),
        }
    }

    /// Leaves its entry in `found`.
    fn find(&mut self, slot: FamilySlot) -> Result<Option<(MessageOrigin, RowOwner)>> {
        self.found.clear();
        self.index.find(slot, &mut self.found)?;
        self.found.consolidate();
        // A merge removes those.
        self.found.retain(|entry| !self.erased.covers(entry));
        ensure!(self.found.len() <= 1 && self.found.iter().all(|entry| entry.weight == 1), "it is inconsistent");
        Ok(self.found.iter().next().map(|entry| DefaultOptions::new().deserialize(entry.values())).transpose()?)
    }
}

impl<I: JoinEntries + Send> OwnerLookup for KeptOwners<I> {
    fn replace(
        &mut self,
        row: &[ColumnValue<'_>],
        is_deleted: bool,
        origin: MessageOrigin,
        count: &mut dyn FnMut(EarlierOwner) -> bool,
    ) -> Result<()> {
        let slot = self.layout.slot(&[], &Vec::from_iter(row.iter().map(ColumnValue::cell)));
        let owner = if is_deleted { RowOwner::Deleted } else { RowOwner::of(&row[self.owner_column]) };
        let tag =
            RowTag { state: JoinedState::Readable, spelling: 0, owner: if self.has_owner { owner.hash() } else { 0 } };
        let is_erased = self.erased.has(tag.owner);
        let kept = self.find(slot)?;
        let is_same = kept.as_ref().is_some_and(|(from, earlier)| *from == origin && *earlier == owner);
        let earlier = match kept {
            Some((from, earlier)) => earlier.before(from, &owner, origin),
            // Its rows count nowhere, so it may as well have stayed.
            None if is_erased => owner.clone().earlier(),
            None if self.is_whole => EarlierOwner::NotCounted,
            None => EarlierOwner::Unknown,
        };
        if count(earlier) && !is_same {
            self.found.iter().for_each(|entry| self.index.add(entry.negated()));
            self.found.clear();
            self.found.push_row(slot, tag, &DefaultOptions::new().serialize(&(origin, owner))?, 1);
            self.found.iter().filter(|_| !is_erased).for_each(|entry| self.index.add(entry));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use holdfast_model::id::Key;
    use holdfast_tiers::join_index::memtable::JoinMemtable;

    use super::EarlierOwner::{Disputed, NotCounted, Unknown, Was};
    use super::*;

    const FIRST: MessageOrigin = MessageOrigin { topic: 0, partition: 0, table: 1 };

    fn int(number: i64) -> ColumnValue<'static> {
        ColumnValue::Cell(SourceCell::Int(number))
    }

    fn owners(is_whole: bool) -> KeptOwners<JoinMemtable> {
        let table = "name = 't'\nkey = ['id']\npartition_by = 'shop'\ncolumns = { id = 'int', shop = 'int' }";
        let table = Table::new(&toml::from_str(table).expect("a table")).expect("it is consistent");
        KeptOwners::new(&table, JoinMemtable::default(), is_whole)
    }

    /// `None`: a delete.
    fn change(owners: &mut KeptOwners<JoinMemtable>, shop: Option<i64>, origin: MessageOrigin) -> EarlierOwner {
        let mut row = vec![int(7); 3];
        row[owners.owner_column] = shop.map_or(ColumnValue::NULL, int);
        let mut found = None;
        let mut count = |earlier| *found.insert(earlier) != Disputed;
        owners.replace(&row, shop.is_none(), origin, &mut count).expect("memory does not fail");
        found.expect("it is told")
    }

    #[test]
    fn a_row_is_found_under_its_last_merchant_and_is_unknown_only_to_an_index_that_lacks_rows() {
        let mut whole = owners(true);
        let found = [Some(1), Some(1), Some(2), None, None].map(|shop| change(&mut whole, shop, FIRST));
        assert_eq!(found, [NotCounted, Was(int(1)), Was(int(1)), Was(int(2)), NotCounted]);
        assert_eq!(change(&mut owners(false), None, FIRST), Unknown);
    }

    #[test]
    fn i1_a_key_that_two_lanes_or_tables_give_other_merchants_is_disputed_in_either_order() {
        for other in [MessageOrigin { partition: 1, ..FIRST }, MessageOrigin { table: 2, ..FIRST }] {
            let mut all = owners(true);
            change(&mut all, Some(1), FIRST);
            assert_eq!(change(&mut all, Some(1), other), Was(int(1)));
            assert_eq!(change(&mut all, Some(2), FIRST), Disputed);
            assert_eq!(change(&mut all, Some(2), FIRST), Disputed, "what is not counted is not kept");
            assert_eq!(change(&mut all, None, other), Was(int(1)));
            let after_delete = if other.partition == FIRST.partition { NotCounted } else { Disputed };
            assert_eq!(change(&mut all, Some(1), FIRST), after_delete);
        }
    }

    #[test]
    fn a_deleted_merchant_is_not_stored_and_a_row_that_moves_to_it_leaves_its_former_one() {
        let mut all = owners(true);
        all.erased = ErasedOwners::new(&BTreeSet::from([Key::int(9)]));
        let found = [1, 9, 9, 2].map(|shop| change(&mut all, Some(shop), FIRST));
        assert_eq!(found, [NotCounted, Was(int(1)), Was(int(9)), NotCounted]);
    }

    #[test]
    fn stored_entries_keep_their_form() {
        let stored = DefaultOptions::new().serialize(&(FIRST, RowOwner::Text("a".into()))).expect("plain data");
        assert_eq!(stored, [0, 0, 1, 3, 1, b'a']);
    }
}
