//! The store of one tier: values of any size under ordered keys, durable on demand.
//!
//! Invariant: after a crash the store contains a prefix of its writes in their order, including everything that a flush
//! reported as durable. A value is there completely or not at all.

use std::fs::{self, File};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use sled::IVec;
use tokio::sync::oneshot;
use tracing::warn;

use super::blobs::Blobs;
use super::commit::{FIRST_WAL, StoreWriter};
use super::disk::Disk;
use super::flush::{FlushCallback, Flusher};
use super::layers::{Memtables, StoreLayers};
use super::memtable::Change;
use super::open::{damaged, open_with_retries};
use super::tree::{KeyRange, PIECE_BYTES, Tree, ValuePlace};
use super::values::{self, Pointer, Swept, ValueLog};
use super::wal::Wal;
use crate::model::codec::{self, CodecError};
use crate::runtime::locks::{read, write};
use crate::tiers::TierError;

/// The layout that the store was created with.
const LAYOUT_KEY: &[u8] = b"!layout";
const VALUES_DIR: &str = "values";
const WAL_DIR: &str = "wal";
/// sled has a folder `blobs` of its own.
const BLOBS_DIR: &str = "large";
/// Writers wait if so many bytes wait for a flush. One with as many may be under way.
const MAX_UNLOGGED_BYTES: usize = 16 << 20;
const LEAST_MEMTABLE_BYTES: usize = 64 << 10;
/// From this size on, an appended value gains too little in a pack to be written twice.
const LARGE_BYTES: usize = 4 << 10;
/// The position before anything is durable.
const LOG_START: Pointer = Pointer { file: 0, offset: 0 };

/// The store of one tier.
#[derive(Debug)]
pub struct SledStore {
    tier: &'static str,
    flusher: Flusher,
    layers: Arc<StoreLayers>,
    dir: PathBuf,
}

/// How to open a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions<'a> {
    pub tier: &'static str,
    pub dir: &'a Path,
    pub partitions: u16,
    /// Half is for sled, half for the two memtables.
    pub cache_bytes: usize,
    /// How old unflushed writes without a waiter may get: what a crash may lose.
    pub flush_every_ms: u64,
}

impl SledStore {
    pub fn open(options: StoreOptions<'_>) -> Result<Self, TierError> {
        let StoreOptions { tier, dir, .. } = options;
        let disk = Disk::new(tier, dir);
        let failed = |error: io::Error| match error.kind() {
            // Also if sled has forgotten what the files beside it show.
            io::ErrorKind::InvalidData => damaged(options),
            _ => disk.error(&error),
        };
        let db = open_with_retries(StoreOptions { cache_bytes: options.cache_bytes / 2, ..options })?;
        let tree = Tree::new(db, File::open(dir.join("db")).map_err(failed)?, disk.clone());
        let generation = tree.count_start()?;
        let mut memtables = Memtables::default();
        let mut synced = tree.control("synced")?.unwrap_or(LOG_START);
        let wal = Wal::open(&dir.join(WAL_DIR), tree.control(FIRST_WAL)?.unwrap_or(0), |key, change| {
            if let Change::Logged(pointer) = change {
                synced = synced.max(pointer);
            }
            memtables.active.insert(key, change);
        });
        let wal = (wal.map_err(failed)?, dir.join(WAL_DIR));
        let values = ValueLog::open(&dir.join(VALUES_DIR), synced, generation).map_err(failed)?;
        let blobs = Blobs::open(&dir.join(BLOBS_DIR)).map_err(failed)?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
        let layers = Arc::new(StoreLayers { memtables: RwLock::new(memtables), tree, values, blobs, disk });
        let mut writer = StoreWriter::new(layers.clone(), wal, (options.cache_bytes / 4).max(LEAST_MEMTABLE_BYTES));
        let every = Duration::from_millis(options.flush_every_ms);
        let flusher = Flusher::start(tier, every, move || writer.flush())?;
        let store = Self { tier, flusher, layers, dir: dir.into() };
        store.check_layout(options.partitions)?;
        store.remove_unnamed_blobs()?;
        Ok(store)
    }

    fn check_layout(&self, partitions: u16) -> Result<(), TierError> {
        let Some(bytes) = self.get(LAYOUT_KEY)? else {
            self.put(LAYOUT_KEY, codec::encode(&partitions));
            return Ok(());
        };
        let created: u16 = self.decoded("layout", codec::decode("layout", &bytes))?;
        let reason = format!("created with {created} partitions, opened with {partitions}");
        if created == partitions {
            Ok(())
        } else {
            Err(self.damaged("layout", CodecError::malformed("layout", reason)))
        }
    }

    /// A crash leaves them.
    fn remove_unnamed_blobs(&self) -> Result<(), TierError> {
        let failed = |error| self.disk().error(&error);
        for (key, number) in self.layers.blobs.list().map_err(failed)? {
            if self.layers.place(&key)? != Some(ValuePlace::Blob(number)) {
                fs::remove_file(self.layers.blobs.path(&key, number)).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// `elsewhere`: bytes of it that were written to another file.
    fn change(&self, key: &[u8], change: Change, elsewhere: usize) {
        let (key, mut memtables) = (IVec::from(key), write(&self.layers.memtables));
        memtables.unlogged_bytes += change.bytes(&key) + elsewhere;
        memtables.unlogged.push((key.clone(), change.clone()));
        memtables.active.insert(key, change);
    }

    /// Sets `key` to `value`.
    pub fn put(&self, key: &[u8], value: Vec<u8>) {
        self.change(key, Change::Put(value.into_boxed_slice().into()), 0);
    }

    /// Like `put`, for values that come in order, are never replaced, and are removed in about the same order.
    pub fn append(&self, key: &[u8], value: Vec<u8>) -> Result<(), TierError> {
        if value.len() < LARGE_BYTES {
            self.change(key, Change::Appended(value.into_boxed_slice().into()), 0);
        } else {
            let pointer = self.layers.values.append(key, &value).map_err(|error| self.disk().error(&error))?;
            self.change(key, Change::Logged(pointer), value.len());
        }
        Ok(())
    }

    /// Like `put`, for a few keys with large values. Nobody else may read or write the key meanwhile.
    pub fn put_large(&self, key: &[u8], value: &[u8]) -> Result<(), TierError> {
        let (before, number) = (self.layers.place(key)?, self.layers.tree.next_generation());
        self.layers.blobs.write(key, number, value).map_err(|error| self.disk().error(&error))?;
        self.change(key, Change::Blob(number), value.len());
        if let Some(ValuePlace::Blob(before)) = before {
            self.delete_after_flush(self.layers.blobs.path(key, before));
        }
        Ok(())
    }

    /// Removes `key`, if it exists.
    pub fn remove(&self, key: &[u8]) {
        self.change(key, Change::Removed, 0);
    }

    /// Was the value of `key` lost with the last writes before a crash? Everything that was appended after it is lost, too. Only releases
    /// without the write-ahead log left such keys.
    pub fn is_lost(&self, key: &[u8]) -> Result<bool, TierError> {
        Ok(matches!(self.layers.place(key)?, Some(ValuePlace::Logged(pointer)) if self.layers.values.is_lost(pointer)))
    }

    /// Does one step of freeing the disk space of removed values. Returns whether more steps are needed.
    pub fn sweep(&self) -> Result<bool, TierError> {
        let is_live = |name: &[u8], pointer| self.layers.is_live(name, pointer).map_err(SweepError::Tier);
        let swept = self.layers.values.sweep(is_live).map_err(|error| match error {
            SweepError::Tier(error) => error,
            SweepError::Io(error) => self.disk().error(&error),
        })?;
        if let Swept::Unused(file) = swept {
            self.delete_after_flush(values::path(&self.dir.join(VALUES_DIR), file));
        }
        Ok(swept != Swept::Nothing)
    }

    /// Only then it is durable that nothing names the file. If it stays, it is found again after the next start.
    fn delete_after_flush(&self, file: PathBuf) {
        let tier = self.tier;
        self.after_flush(Box::new(move |result| {
            if let Err(error) = result.clone().map_or(Ok(()), |()| fs::remove_file(&file)) {
                warn!(tier, file = %file.display(), %error, "cannot delete an unused file");
            }
        }));
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TierError> {
        self.layers.place(key)?.map(|place| self.layers.value(key, place, &mut None)).transpose()
    }

    /// The first bytes of a value. They are there also if the rest is damaged.
    pub fn get_first(&self, key: &[u8]) -> Result<Option<Bytes>, TierError> {
        match self.layers.place(key)? {
            Some(ValuePlace::Pieces { first, .. }) => Ok(Some(first)),
            Some(ValuePlace::Blob(number)) => {
                self.layers.blobs.read(key, number, PIECE_BYTES as u64).map_err(|error| self.disk().error(&error))
            }
            _ => self.get(key),
        }
    }

    /// The keys and values of a range, in order. Read while the iterator advances, so not a consistent view.
    pub fn scan(&self, range: impl RangeBounds<Vec<u8>>) -> impl Iterator<Item = Result<(IVec, Bytes), TierError>> {
        let mut last_pack = None;
        self.layers.places(key_range(&range)).map(move |found| {
            let (key, place) = found?;
            let value = self.layers.value(&key, place, &mut last_pack)?;
            Ok((key, value))
        })
    }

    /// The keys of a range in order.
    pub fn keys(&self, range: impl RangeBounds<Vec<u8>>) -> impl Iterator<Item = Result<IVec, TierError>> {
        self.layers.places(key_range(&range)).map(|found| found.map(|(key, _)| key))
    }

    pub fn last_key(&self, range: impl RangeBounds<Vec<u8>>) -> Result<Option<IVec>, TierError> {
        self.layers.last_key(key_range(&range))
    }

    /// Is there room for another write that will be awaited with `after_flush`?
    pub fn has_room(&self) -> bool {
        self.flusher.has_room()
    }

    /// Calls `waiter` once everything written so far is durable.
    pub fn after_flush(&self, waiter: FlushCallback) {
        self.flusher.after_flush(waiter);
    }

    /// Waits while too many written bytes are not on disk yet.
    pub async fn wait_for_room(&self) -> Result<(), TierError> {
        if read(&self.layers.memtables).unlogged_bytes < MAX_UNLOGGED_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Resolves once everything written so far is durable.
    pub async fn flush(&self) -> Result<(), TierError> {
        let (done, flushed) = oneshot::channel();
        self.after_flush(Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = done.send(result.clone());
        }));
        let closed = || TierError::Unavailable { tier: self.tier, reason: "the store was closed".into() };
        flushed.await.unwrap_or_else(|_| Err(closed()))
    }

    /// The size of the store's files, read from the file system.
    pub fn disk_bytes(&self) -> u64 {
        let files = [WAL_DIR, BLOBS_DIR].into_iter().flat_map(|dir| fs::read_dir(self.dir.join(dir))).flatten();
        let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        self.layers.tree.disk_bytes() + self.layers.values.disk_bytes() + sizes.sum::<u64>()
    }

    pub fn disk(&self) -> &Disk {
        &self.layers.disk
    }

    /// Adds the place to the error if a stored value cannot be decoded.
    pub fn decoded<T>(&self, place: impl ToString, result: Result<T, CodecError>) -> Result<T, TierError> {
        result.map_err(|source| self.damaged(place, source))
    }

    pub fn damaged(&self, place: impl ToString, source: CodecError) -> TierError {
        TierError::Damaged { tier: self.tier, place: place.to_string(), source }
    }
}

enum SweepError {
    Io(io::Error),
    Tier(TierError),
}

impl From<io::Error> for SweepError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

fn key_range(range: &impl RangeBounds<Vec<u8>>) -> KeyRange<'_> {
    (range.start_bound().map(Vec::as_slice), range.end_bound().map(Vec::as_slice))
}

/// All keys that begin with `prefix`.
pub fn prefixed(prefix: &[u8]) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return (Bound::Included(prefix.to_vec()), Bound::Excluded(end));
        }
    }
    (Bound::Included(prefix.to_vec()), Bound::Unbounded)
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
