//! The store of one tier: values of any size under ordered keys, durable on demand.
//!
//! Invariant: after a crash the store contains a prefix of its writes in their order, including everything that a flush
//! reported as durable. A value is there completely or not at all.

use std::fs;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use holdfast_runtime::durable;
use holdfast_runtime::locks::{lock, read, write};
use sled::IVec;
use tokio::sync::oneshot;
use tracing::{error, warn};

use super::commit::StoreWriter;
use super::disk::{Disk, damage};
use super::flush::{FlushCallback, Flusher};
use super::layers::{LastPack, StoreLayers};
use super::memtable::Change;
use super::open::{self, BLOBS_DIR, WAL_DIR};
use super::sweep::{SWEPT_KEY, SweepCursor, Swept};
use super::tree::{KeyRange, ValuePlace};
use super::values::FilePin;
use crate::TierError;

/// The layout that the store was created with.
const LAYOUT_KEY: &[u8] = b"!layout";
/// Writers wait if so many bytes wait for a flush. One with as many may be under way.
const MAX_UNLOGGED_BYTES: usize = 16 << 20;
/// From this size on, an appended value gains too little in a pack to be written twice.
const LARGE_BYTES: usize = 4 << 10;
const VALUE_LOST: &str = "a value in it is cut off, or its checksum does not match";

/// The store of one tier.
#[derive(Debug)]
pub struct SledStore {
    tier: &'static str,
    flusher: Flusher,
    pub(super) layers: Arc<StoreLayers>,
    /// `None` while a thread sweeps.
    cursor: Mutex<Option<SweepCursor>>,
    pub(super) purging: Mutex<()>,
    /// The file whose lost values were logged last.
    logged_loss: Mutex<PathBuf>,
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
        let (layers, wal) = open::open(options)?;
        let (tier, layers) = (options.tier, Arc::new(layers));
        let mut writer = StoreWriter::new(layers.clone(), wal);
        let every = Duration::from_millis(options.flush_every_ms);
        let flusher = Flusher::start(tier, every, move || writer.flush())?;
        let cursor = Mutex::new(Some(SweepCursor::default()));
        let store = Self { tier, flusher, layers, cursor, purging: Mutex::default(), logged_loss: Mutex::default() };
        store.check_layout(options.partitions)?;
        // A crash leaves them.
        store.unnamed_blobs()?.iter().try_for_each(fs::remove_file).map_err(|error| store.disk().error(&error))?;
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

    pub(super) fn unnamed_blobs(&self) -> Result<Vec<PathBuf>, TierError> {
        let mut unnamed = Vec::new();
        for (key, number) in self.layers.blobs.list().map_err(|error| self.disk().error(&error))? {
            if self.layers.place(&key)? != Some(ValuePlace::Blob(number)) {
                unnamed.push(self.layers.blobs.path(&key, number));
            }
        }
        Ok(unnamed)
    }

    /// `elsewhere`: bytes of it that were written to another file.
    fn change(&self, key: &[u8], change: Change, elsewhere: usize) {
        write(&self.layers.memtables).insert(key.into(), change, elsewhere);
    }

    /// Sets `key` to `value`.
    pub fn put(&self, key: &[u8], value: Vec<u8>) {
        self.change(key, Change::Put(value.into_boxed_slice().into()), 0);
    }

    /// Like `put`, for values that come in order, are never replaced, and are removed in about the same order.
    pub fn append(&self, key: &[u8], value: Vec<u8>) -> Result<(), TierError> {
        let (change, elsewhere, _pin) = self.appended(key, value)?;
        self.change(key, change, elsewhere);
        Ok(())
    }

    /// The change that appends a value, and how many bytes were written to the value log for it.
    pub(super) fn appended(&self, key: &[u8], value: Vec<u8>) -> Result<(Change, usize, Option<FilePin>), TierError> {
        if value.len() < LARGE_BYTES {
            return Ok((Change::Appended(value.into_boxed_slice().into()), 0, None));
        }
        let (pointer, pin) = self.layers.values.append(key, &value).map_err(|error| self.disk().error(&error))?;
        Ok((Change::Logged(pointer), value.len(), Some(pin)))
    }

    /// Like `put`, for a few keys with large values, which have a checksum of their own. Nobody else may read or write the key meanwhile.
    pub fn put_large(&self, key: &[u8], value: &[u8]) -> Result<(), TierError> {
        let before = self.layers.place(key)?;
        let name = |number| self.change(key, Change::Blob(number), value.len());
        self.layers.blobs.write(key, value, name).map_err(|error| self.disk().error(&error))?;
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
        let Some(mut cursor) = lock(&self.cursor).take() else { return Ok(false) };
        let swept = cursor.step(&self.layers);
        if let Ok(Swept::Unused(file)) = swept {
            self.layers.values.forget(file);
            self.put(SWEPT_KEY, codec::encode(&file));
            self.delete_after_flush(self.layers.values.path(file));
        }
        *lock(&self.cursor) = Some(cursor);
        Ok(swept? != Swept::Nothing)
    }

    /// Only then it is durable that nothing names the file. If it stays, it is found again after the next start.
    fn delete_after_flush(&self, file: PathBuf) {
        let tier = self.tier;
        self.after_flush(Box::new(move |result| {
            if let Err(error) =
                result.clone().map_or(Ok(()), |()| durable::unless_missing(fs::remove_file(&file)).map(drop))
            {
                warn!(tier, file = %file.display(), %error, "cannot delete an unused file");
            }
        }));
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TierError> {
        let value = |place| self.value(key, place, &mut None)?.ok_or_else(|| self.damaged_value(key, VALUE_LOST));
        self.layers.place(key)?.map(value).transpose()
    }

    fn value(&self, key: &[u8], place: ValuePlace, last_pack: &mut LastPack) -> Result<Option<Bytes>, TierError> {
        let value = self.layers.value(key, place.clone(), last_pack)?;
        if value.is_none() {
            let file = self.layers.file_of(key, &place);
            if std::mem::replace(&mut *lock(&self.logged_loss), file.clone()) != file {
                error!(
                    tier = self.tier,
                    file = %file.display(),
                    "the file is damaged: {VALUE_LOST}. The tier goes on without it. If answers say that changes are missing, send those again"
                );
            }
        }
        Ok(value)
    }

    pub fn contains(&self, key: &[u8]) -> Result<bool, TierError> {
        Ok(self.layers.place(key)?.is_some())
    }

    /// The keys and values of a range, in order. Read while the iterator advances, so not a consistent view.
    pub fn scan(&self, range: impl RangeBounds<Vec<u8>>) -> impl Iterator<Item = Result<(IVec, Bytes), TierError>> {
        self.scan_appended(range).map(|found| {
            let (key, value) = found?;
            let value = value.ok_or_else(|| self.damaged_value(&key, VALUE_LOST))?;
            Ok((key, value))
        })
    }

    /// Like `scan`, for a caller that can go on without an appended value. `None`: damage to its file has lost it, which is logged.
    pub fn scan_appended(
        &self,
        range: impl RangeBounds<Vec<u8>>,
    ) -> impl Iterator<Item = Result<(IVec, Option<Bytes>), TierError>> {
        let mut last_pack = None;
        self.layers.places(key_range(&range)).map(move |found| {
            let (key, place) = found?;
            let value = self.value(&key, place, &mut last_pack)?;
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

    /// Like `flush`, for a process that stops. The next start then tells a log that was cut from one that a crash has ended.
    pub async fn flush_to_stop(&self) -> Result<(), TierError> {
        write(&self.layers.memtables).is_stopping = true;
        self.flush().await
    }

    /// The size of the store's files, read from the file system.
    pub fn disk_bytes(&self) -> u64 {
        let files =
            [WAL_DIR, BLOBS_DIR].into_iter().flat_map(|dir| fs::read_dir(self.disk().dir().join(dir))).flatten();
        let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        self.layers.tree().db.disk_bytes() + self.layers.values.disk_bytes() + sizes.sum::<u64>()
    }

    pub fn disk(&self) -> &Disk {
        &self.layers.disk
    }

    /// Adds the place to the error if a stored value cannot be decoded.
    pub fn decoded<T>(&self, place: impl ToString, result: Result<T, CodecError>) -> Result<T, TierError> {
        result.map_err(|source| self.damaged(place, source))
    }

    pub fn damaged(&self, place: impl ToString, source: CodecError) -> TierError {
        let place = format!("{}: {}", self.disk().dir().display(), place.to_string());
        TierError::Damaged { tier: self.tier, place, source }
    }

    /// Names the file with the value of `key`.
    pub fn damaged_value(&self, key: &[u8], how: impl ToString) -> TierError {
        match self.layers.place(key) {
            Ok(Some(place)) => self.disk().error(&damage(&self.layers.file_of(key, &place), how)),
            Ok(None) => self.disk().error(&damage(self.disk().dir(), how)),
            Err(error) => error,
        }
    }
}

impl Drop for SledStore {
    /// The flush thread flushes once more when it ends.
    fn drop(&mut self) {
        if let Ok(mut memtables) = self.layers.memtables.write() {
            memtables.is_stopping = true;
        }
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
