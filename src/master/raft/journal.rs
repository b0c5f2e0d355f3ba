//! A master's durable state: a sequence of records, and their replay.
//!
//! Invariant: a record is on disk completely or not at all. The replay of any prefix of the records gives a state that
//! this master had, votes included. So if a crash loses the last records, it loses nothing that was promised to anyone.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_model::codec::CodecError;
use holdfast_tiers::{TierError, TierFuture};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::members::GroupState;
use super::wire::{EntryKind, HardState, LogEntry, LogSnapshot, MasterId};

/// The first index of a new cluster's log. To raft-rs, zero means "nothing".
pub const BOOTSTRAP_INDEX: u64 = 1;

/// What has to be durable at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRecord {
    /// Replaces all earlier records. Written at the first start, after a compaction, and for a snapshot from the active
    /// master.
    Whole(Stored),
    /// The entries replace those from the first one's index on.
    Step { hard: HardState, entries: Vec<LogEntry> },
}

/// The durable state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub id: MasterId,
    pub hard: HardState,
    pub snapshot: LogSnapshot,
    /// Index and term of the entry before the first one.
    pub before: (u64, u64),
    pub entries: Vec<LogEntry>,
}

#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum JournalError {
    #[error("the first record does not hold the whole state")]
    NoWholeRecord,
    #[error("entry {found} follows entry {last}")]
    Gap { last: u64, found: u64 },
}

impl Stored {
    /// For a new cluster. All its first masters must start with the same `masters` and `state`.
    pub fn bootstrap(id: MasterId, masters: &BTreeMap<MasterId, String>, state: Bytes) -> Self {
        let data = GroupState { masters: masters.clone(), state }.encode();
        let (index, term) = (BOOTSTRAP_INDEX, 1);
        let snapshot = LogSnapshot { index, term, voters: masters.keys().copied().collect(), learners: vec![], data };
        let hard = HardState { term, vote: 0, commit: index };
        Self { id, hard, snapshot, before: (index, term), entries: Vec::new() }
    }

    /// For a master that is added to a group: it learns everything from the active master.
    pub fn joining(id: MasterId) -> Self {
        let (hard, snapshot) = (HardState::default(), LogSnapshot::default());
        Self { id, hard, snapshot, before: (0, 0), entries: Vec::new() }
    }

    /// Sets the address of a master that is alone in its group: there is no other to tell it to. `false`: nothing
    /// changed, or there are other masters.
    pub fn move_alone(&mut self, address: &str) -> Result<bool, CodecError> {
        let has_changes = self.entries.iter().any(|entry| entry.kind != EntryKind::Command);
        if self.snapshot.voters != [self.id] || !self.snapshot.learners.is_empty() || has_changes {
            return Ok(false);
        }
        let mut group = GroupState::decode(&self.snapshot.data)?;
        let before = group.masters.insert(self.id, address.to_owned());
        self.snapshot.data = group.encode();
        Ok(before.as_deref() != Some(address))
    }

    /// `None` without records.
    pub fn replay(records: impl IntoIterator<Item = JournalRecord>) -> Result<Option<Self>, JournalError> {
        let mut stored: Option<Self> = None;
        for record in records {
            match (record, &mut stored) {
                (JournalRecord::Whole(whole), _) => stored = Some(whole),
                (JournalRecord::Step { .. }, None) => return Err(JournalError::NoWholeRecord),
                (JournalRecord::Step { hard, entries }, Some(stored)) => stored.step(hard, entries)?,
            }
        }
        Ok(stored)
    }

    fn step(&mut self, hard: HardState, entries: Vec<LogEntry>) -> Result<(), JournalError> {
        if let Some(first) = entries.first().map(|entry| entry.index) {
            let last = self.before.0 + self.entries.len() as u64;
            if first <= self.before.0 || first > last + 1 {
                return Err(JournalError::Gap { last, found: first });
            }
            self.entries.truncate((first - self.before.0 - 1) as usize);
            self.entries.extend(entries);
        }
        self.hard = hard;
        Ok(())
    }
}

/// Keeps a master's records.
pub trait Journal: Send + Sync {
    /// `None`: nothing was written yet.
    fn load(&self) -> Result<Option<Stored>, TierError>;

    /// Resolves once the record and all before it are durable. The order of the records is that of the calls. After an
    /// error nothing more may be written: the disk may not hold what the master believes.
    fn write(&self, record: &JournalRecord) -> TierFuture<'_, ()>;

    /// False: the disk is nearly full, and a write would likely fail.
    fn has_room(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<LogEntry> {
        let entry =
            |index| LogEntry { index, term, kind: EntryKind::Command, data: Bytes::new(), context: Bytes::new() };
        range.map(entry).collect()
    }

    fn step(commit: u64, entries: Vec<LogEntry>) -> JournalRecord {
        JournalRecord::Step { hard: HardState { term: 2, vote: 1, commit }, entries }
    }

    fn beginning() -> JournalRecord {
        JournalRecord::Whole(Stored::bootstrap(1, &BTreeMap::from([(1, "a:1".to_owned())]), Bytes::new()))
    }

    #[test]
    fn records_replayed_give_the_log_with_what_was_overwritten_gone() {
        let records = [beginning(), step(1, entries(2..=6, 1)), step(3, entries(4..=4, 2))];
        let stored = Stored::replay(records).expect("well formed").expect("there are records");
        let terms: Vec<(u64, u64)> = stored.entries.iter().map(|entry| (entry.index, entry.term)).collect();
        assert_eq!(terms, [(2, 1), (3, 1), (4, 2)]);
        assert_eq!(stored.hard.commit, 3);
    }

    #[test]
    fn a_whole_record_takes_the_place_of_all_before_it() {
        let whole = Stored { before: (10, 2), entries: entries(11..=12, 2), ..Stored::joining(1) };
        let records =
            [beginning(), step(1, entries(2..=6, 1)), JournalRecord::Whole(whole), step(12, entries(13..=13, 2))];
        let stored = Stored::replay(records).expect("well formed").expect("there are records");
        assert_eq!((stored.before, stored.entries.len(), stored.hard.commit), ((10, 2), 3, 12));
    }

    #[test]
    fn a_master_alone_takes_its_new_address_along_and_one_of_many_does_not() {
        let masters = |stored: &Stored| GroupState::decode(&stored.snapshot.data).expect("a group").masters;
        let mut alone = Stored::bootstrap(1, &BTreeMap::from([(1, "a:1".to_owned())]), Bytes::new());
        assert_eq!((alone.move_alone("a:1"), alone.move_alone("a:2")), (Ok(false), Ok(true)));
        assert_eq!(masters(&alone), BTreeMap::from([(1, "a:2".to_owned())]));
        let two = BTreeMap::from([(1, "a:1".to_owned()), (2, "b:1".to_owned())]);
        let mut one_of_two = Stored::bootstrap(1, &two, Bytes::new());
        assert_eq!(one_of_two.move_alone("a:2"), Ok(false));
        assert_eq!(masters(&one_of_two), two);
    }

    #[test]
    fn a_record_that_does_not_join_is_an_error() {
        assert_eq!(Stored::replay([step(1, vec![])]), Err(JournalError::NoWholeRecord));
        let gap = Stored::replay([beginning(), step(1, entries(3..=4, 1))]);
        assert_eq!(gap, Err(JournalError::Gap { last: 1, found: 3 }));
        assert_eq!(Stored::replay([]), Ok(None));
    }
}
