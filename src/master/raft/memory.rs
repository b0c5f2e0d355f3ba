//! A master's journal in memory, for tests and the simulator. Records are encoded as on disk.
//!
//! Invariant: synced records survive a crash. Of the others a crash keeps a prefix, possibly an empty one.

use std::sync::Mutex;

use futures::FutureExt;
use holdfast_model::codec::{self, CodecError};
use holdfast_runtime::locks::lock;
use holdfast_tiers::{TierError, TierFuture};

use super::journal::{Journal, JournalRecord, Stored};

const TIER: &str = "master";

#[derive(Debug, Default)]
pub struct MemoryJournal {
    records: Mutex<Records>,
}

#[derive(Debug, Default)]
struct Records {
    all: Vec<Vec<u8>>,
    /// The number of durable records.
    synced: usize,
}

impl MemoryJournal {
    /// Writes without making it durable.
    pub fn append(&self, record: &JournalRecord) {
        lock(&self.records).all.push(codec::encode(record));
    }

    /// Makes everything written so far durable.
    pub fn sync(&self) {
        let mut records = lock(&self.records);
        records.synced = records.all.len();
    }

    /// Makes the oldest unsynced record durable.
    pub fn sync_one(&self) {
        let mut records = lock(&self.records);
        records.synced = (records.synced + 1).min(records.all.len());
    }

    pub fn unsynced(&self) -> usize {
        let records = lock(&self.records);
        records.all.len() - records.synced
    }

    /// Loses the unsynced records except the first `kept`, which are durable then.
    pub fn lose_unsynced(&self, kept: usize) {
        let mut records = lock(&self.records);
        let left = (records.synced + kept).min(records.all.len());
        records.all.truncate(left);
        records.synced = left;
    }
}

impl Journal for MemoryJournal {
    fn load(&self) -> Result<Option<Stored>, TierError> {
        let records = lock(&self.records);
        let damaged = |source| TierError::Damaged { tier: TIER, place: "journal".into(), source };
        let decoded: Result<Vec<JournalRecord>, CodecError> =
            records.all.iter().map(|bytes| codec::decode("record", bytes)).collect();
        let stored = Stored::replay(decoded.map_err(damaged)?);
        stored.map_err(|error| damaged(CodecError::malformed("journal", error)))
    }

    fn write(&self, record: &JournalRecord) -> TierFuture<'_, ()> {
        self.append(record);
        self.sync();
        async { Ok(()) }.boxed()
    }
}
