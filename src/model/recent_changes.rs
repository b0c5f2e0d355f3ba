//! Which partition keys of which tables have changed in a partition's latest states. Subscriptions follow it. Pure.
//!
//! Invariant: it lists every change after its first state. Whatever is older counts as changed. Its size is bounded.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::doubt::Doubt;
use super::format::former;
use crate::id::{Epoch, Key};
use crate::metric::MetricTable;
use crate::quality::Record;
use crate::schema::Table;

/// Then the oldest are dropped.
pub const MOST_CHANGES: usize = 4_096;

/// An owner's state, as `quality::state_of` gives it.
pub type OwnerStateId = (Epoch, u64);

/// One partition key in one table. Both are hashes, so nothing of a deleted key stays here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TableKey {
    pub table: u64,
    pub key: u64,
}

impl TableKey {
    pub fn new(table: u64, key: &Key) -> Self {
        Self { table, key: xxh3_64(key.as_bytes()) }
    }

    /// Stands for the rows of a table.
    pub fn rows_of(table: &Table) -> u64 {
        xxh3_64(table.name.as_bytes())
    }

    /// Stands for what a query reads.
    pub fn table_of(table: &MetricTable) -> u64 {
        if table.is_of_rows() { Self::rows_of(&table.metric.table) } else { table.id.0 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentChanges {
    epoch: Epoch,
    first: u64,
    last: u64,
    /// With the state that first had each, oldest first.
    changes: VecDeque<(u64, TableKey)>,
}

/// What a partition's owner tells those who watch it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OwnerChanges {
    /// Of the last state of `changes`.
    pub record: Arc<Record>,
    /// What queries over rows lack besides.
    #[serde(with = "former::doubts")]
    pub archive_gaps: Vec<Doubt>,
    pub changes: RecentChanges,
}

impl RecentChanges {
    pub fn starting_at((epoch, state): OwnerStateId) -> Self {
        Self { epoch, first: state, last: state, changes: VecDeque::new() }
    }

    pub fn last(&self) -> OwnerStateId {
        (self.epoch, self.last)
    }

    pub fn keys(&self) -> impl Iterator<Item = TableKey> {
        self.changes.iter().map(|(_, key)| *key)
    }

    /// Adds what the state after the last one has changed.
    pub fn add_state(&mut self, keys: impl IntoIterator<Item = TableKey>) {
        self.last += 1;
        self.changes.extend(keys.into_iter().map(|key| (self.last, key)));
        self.drop_oldest();
    }

    /// For somebody who knows the changes up to this state. If they do not connect, it has only the last state.
    pub fn since(&self, known: Option<OwnerStateId>) -> Self {
        match known.filter(|(epoch, state)| *epoch == self.epoch && (self.first..=self.last).contains(state)) {
            Some((_, first)) => Self { first, changes: self.after(first).copied().collect(), ..*self },
            None => Self::starting_at(self.last()),
        }
    }

    /// False: `later` does not connect, and has replaced these.
    pub fn append(&mut self, later: &Self) -> bool {
        if (later.epoch, later.first) != self.last() {
            self.clone_from(later);
            return false;
        }
        self.last = later.last;
        self.changes.extend(&later.changes);
        self.drop_oldest();
        true
    }

    /// May a state after `read` have changed something that `matters`?
    pub fn has_changed(&self, read: OwnerStateId, matters: impl Fn(TableKey) -> bool) -> bool {
        read < (self.epoch, self.first) || read.0 == self.epoch && self.after(read.1).any(|(_, key)| matters(*key))
    }

    fn after(&self, state: u64) -> impl Iterator<Item = &(u64, TableKey)> {
        self.changes.range(self.changes.partition_point(|(at, _)| *at <= state)..)
    }

    fn drop_oldest(&mut self) {
        let surplus = self.changes.len().saturating_sub(MOST_CHANGES);
        self.first = self.changes.drain(..surplus).next_back().map_or(self.first, |(state, _)| state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: u64) -> TableKey {
        TableKey { table: 1, key }
    }

    #[test]
    fn a_read_is_outdated_by_later_changes_of_its_keys_and_by_unknown_ones() {
        let mut changes = RecentChanges::starting_at((2, 10));
        changes.add_state([key(7)]);
        changes.add_state([key(8)]);
        let outdated = |read| changes.has_changed(read, |it| it == key(7));
        assert_eq!([(1, 99), (2, 9), (2, 10)].map(outdated), [true; 3]);
        assert_eq!([(2, 11), (2, 13), (3, 0)].map(outdated), [false; 3]);
    }

    #[test]
    fn a_copy_follows_until_it_has_missed_changes() {
        let mut owner = RecentChanges::starting_at((2, 10));
        let mut copy = owner.since(None);
        owner.add_state([key(7)]);
        assert!(copy.append(&owner.since(Some(copy.last()))));
        assert_eq!(copy, owner);
        owner.add_state((0..=MOST_CHANGES as u64).map(key));
        assert_eq!(owner.keys().count(), MOST_CHANGES);
        assert!(!copy.append(&owner.since(Some(copy.last()))));
        assert!(copy.has_changed((2, 11), |_| false) && !copy.has_changed((2, 12), |_| true));
    }
}
