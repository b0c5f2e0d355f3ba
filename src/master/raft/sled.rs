//! A master's journal in an embedded store.
//!
//! Invariant: a record is one entry of the store, which is on disk completely or not at all. A crash leaves a prefix of
//! the entries, so the journal is as some write left it.
//!
//! | key | value |
//! |---|---|
//! | `r`, number (u64 be) | `JournalRecord`; numbers have no gaps from the last whole record on; older records are removed |

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use futures::FutureExt;
use holdfast_model::codec::{self, CodecError};
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use holdfast_tiers::sled::store::{SledStore, StoreOptions, prefixed};
use holdfast_tiers::{TierError, TierFuture};

use super::journal::{Journal, JournalRecord, Stored};

const TIER: &str = "master";
const RECORD: u8 = b'r';
/// For removals alone; every write of a record is flushed at once.
const FLUSH_EVERY_MS: u64 = 1_000;
/// Two segments of sled.
const ROOM_BYTES: u64 = 4 << 20;

/// The journal of one master.
#[derive(Debug)]
pub struct SledJournal {
    store: SledStore,
    dir: PathBuf,
    numbers: Mutex<Numbers>,
}

#[derive(Debug, Clone, Copy)]
struct Numbers {
    /// Of the last whole record.
    first: u64,
    next: u64,
}

fn key(number: u64) -> Vec<u8> {
    let mut key = vec![RECORD];
    key.extend_from_slice(&number.to_be_bytes());
    key
}

impl SledJournal {
    pub fn open(dir: &Path, partitions: u16, cache_bytes: usize) -> Result<Self, TierError> {
        let options = StoreOptions { tier: TIER, dir, partitions, cache_bytes, flush_every_ms: FLUSH_EVERY_MS };
        let numbers = Mutex::new(Numbers { first: 0, next: 0 });
        let journal = Self { store: SledStore::open(options)?, dir: dir.to_owned(), numbers };
        let records = journal.read()?;
        let next = records.last().map_or(0, |(number, _)| number + 1);
        let first = records.iter().rev().find(|(_, record)| matches!(record, JournalRecord::Whole(_)));
        let first = first.map_or(0, |(number, _)| *number);
        *lock(&journal.numbers) = Numbers { first, next };
        // The process may have crashed after it wrote a whole record and before it removed the older ones.
        journal.remove_before(first)?;
        Ok(journal)
    }

    /// All records in order.
    fn read(&self) -> Result<Vec<(u64, JournalRecord)>, TierError> {
        let mut records = Vec::new();
        for found in self.store.scan(prefixed(&[RECORD])) {
            let (key, value) = found?;
            let damaged = |reason| self.store.damaged("journal", CodecError::malformed("record", reason));
            let number: [u8; 8] = key[1..].try_into().map_err(|_| damaged("a malformed key"))?;
            let record: JournalRecord = self.store.decoded("journal", codec::decode("record", &value))?;
            records.push((u64::from_be_bytes(number), record));
        }
        Ok(records)
    }

    fn remove_before(&self, number: u64) -> Result<(), TierError> {
        let keys: Vec<_> = self.store.keys(vec![RECORD]..key(number)).collect::<Result<_, _>>()?;
        keys.iter().for_each(|key| self.store.remove(key));
        Ok(())
    }

    /// Bytes on disk, for status.
    pub fn disk_bytes(&self) -> u64 {
        self.store.disk_bytes()
    }
}

impl Journal for SledJournal {
    fn load(&self) -> Result<Option<Stored>, TierError> {
        let first = lock(&self.numbers).first;
        let records: Vec<(u64, JournalRecord)> =
            self.read()?.into_iter().skip_while(|(number, _)| *number < first).collect();
        let has_gap = records.iter().zip(first..).any(|((number, _), expected)| *number != expected);
        let damaged = |reason: String| self.store.damaged("journal", CodecError::malformed("journal", reason));
        if has_gap {
            return Err(damaged("a record is missing".into()));
        }
        let stored = Stored::replay(records.into_iter().map(|(_, record)| record));
        stored.map_err(|error| damaged(error.to_string()))
    }

    fn write(&self, record: &JournalRecord) -> TierFuture<'_, ()> {
        let is_whole = matches!(record, JournalRecord::Whole(_));
        let number = {
            let mut numbers = lock(&self.numbers);
            let number = numbers.next;
            self.store.put(&key(number), codec::encode(record));
            numbers.next += 1;
            number
        };
        async move {
            self.store.flush().await?;
            if is_whole {
                // Only now: until the whole record is durable, a crash would leave the older ones.
                self.remove_before(number)?;
                let mut numbers = lock(&self.numbers);
                numbers.first = numbers.first.max(number);
            }
            Ok(())
        }
        .boxed()
    }

    fn has_room(&self) -> bool {
        durable::free_bytes(&self.dir).is_none_or(|free| free >= ROOM_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use bytes::Bytes;
    use futures::executor::block_on;

    use super::*;
    use crate::raft::wire::{EntryKind, HardState, LogEntry};
    use holdfast_tiers::sled::simulated_disk::{DiskFault, SimulatedDisk, with_seeds};

    fn open(dir: &Path) -> SledJournal {
        SledJournal::open(dir, 64, 1 << 20).expect("opens")
    }

    fn beginning() -> JournalRecord {
        let masters = BTreeMap::from([(1, "a:1".to_owned())]);
        JournalRecord::Whole(Stored::bootstrap(1, &masters, Bytes::from(vec![7; 50_000])))
    }

    fn step(index: u64) -> JournalRecord {
        let data = Bytes::from(vec![index as u8; 500]);
        let entry = LogEntry { index, term: 2, kind: EntryKind::Command, data, context: Bytes::new() };
        JournalRecord::Step { hard: HardState { term: 2, vote: 1, commit: index - 1 }, entries: vec![entry] }
    }

    fn write(journal: &SledJournal, record: &JournalRecord) {
        block_on(journal.write(record)).expect("is written");
    }

    fn load(journal: &SledJournal) -> Option<Stored> {
        journal.load().expect("is sound")
    }

    #[test]
    fn what_was_written_comes_back_and_a_whole_record_removes_those_before() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut records = vec![beginning()];
        records.extend((2..=20).map(step));
        {
            let journal = open(dir.path());
            assert_eq!(load(&journal), None);
            records.iter().for_each(|record| write(&journal, record));
        }
        let stored = Stored::replay(records).expect("well formed");
        {
            let journal = open(dir.path());
            assert_eq!(load(&journal), stored);
            let whole = stored.clone().expect("there are records");
            write(&journal, &JournalRecord::Whole(whole));
            write(&journal, &step(21));
            assert_eq!(journal.read().map(|records| records.len()), Ok(2));
        }
        let after = load(&open(dir.path())).expect("there are records");
        assert_eq!((after.entries.len(), after.hard.commit), (20, 20));
    }

    #[test]
    fn i5_no_vote_and_no_entry_is_lost_with_the_power_or_after_a_failed_sync() {
        with_seeds(3, |mut dice| {
            let mut disk = SimulatedDisk::new(dice.another());
            // What was called durable, and the same with the record that was being written.
            let mut possible = [None, None];
            for _ in 0..6 {
                disk.plan(dice.below(120), [DiskFault::Cut, DiskFault::FailedSync][dice.below(2)]);
                let error = match SledJournal::open(&disk.path().join("master/log"), 64, 0) {
                    Ok(journal) => {
                        let mut stored = load(&journal);
                        assert!(possible.contains(&stored));
                        loop {
                            let record = match &stored {
                                None => beginning(),
                                Some(stored) if dice.below(10) == 0 => JournalRecord::Whole(stored.clone()),
                                Some(stored) => step(stored.entries.len() as u64 + 2),
                            };
                            let records = stored.clone().map(JournalRecord::Whole).into_iter().chain([record.clone()]);
                            possible = [stored, Stored::replay(records).expect("well formed")];
                            match block_on(journal.write(&record)) {
                                Ok(()) => stored = possible[1].clone(),
                                Err(error) => break error,
                            }
                        }
                    }
                    Err(error) => error,
                };
                assert!(error.is_retryable(), "{error}");
                if disk.is_cut() {
                    disk = disk.restart();
                }
            }
            let disk = disk.restart();
            assert!(possible.contains(&load(&open(&disk.path().join("master/log")))));
        });
    }

    #[test]
    fn i5_a_log_that_was_cut_after_a_stop_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let journal = open(dir.path());
        [beginning(), step(2), step(3)].iter().for_each(|record| write(&journal, record));
        drop(journal);
        let wal = dir.path().join("wal/0000000000000000.wal");
        let whole = fs::read(&wal).expect("the store's log");
        fs::write(&wal, &whole[..whole.len() / 2]).expect("it is ours");
        let error = SledJournal::open(dir.path(), 64, 0).expect_err("epochs would go back").to_string();
        assert!(error.contains(wal.to_str().expect("text")) && error.contains("backup"), "{error}");
        fs::write(&wal, whole).expect("it is ours");
        assert_eq!(load(&open(dir.path())).map(|stored| stored.hard.commit), Some(2));
    }
}
