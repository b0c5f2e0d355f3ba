//! One sled database: opened despite the leftovers of a previous process, checked as a whole, and written so that a loss of power spares it.
//!
//! Invariant: the digest is that of all entries. One thread writes at a time. Only files that sled had not finished are removed.
//!
//! Peculiarities of sled 0.34, each found in its source, and what is done about them:
//!
//! - The file lock may outlive the last handle by a moment, so opening is retried.
//! - At each start sled writes a snapshot of its log to a file, which it renames when it is complete. If the process is killed
//!   before that, sled takes the unfinished file for the newest snapshot (`Config::get_snapshot_files`), and does not
//!   truncate it before writing it again. So such files are removed first; the log that they summarise is still there.
//! - At a start it skips the rest of a segment behind a damaged message, without a word, and then has older entries. The digest shows that.
//! - It panics over some kinds of damage, such as a page of zeros.
//! - `flush` is `sync_file_range`, which covers neither the file's new length nor the disk's own cache. So a real sync follows. sled uses a
//!   segment again once its pages are flushed elsewhere, so a writer syncs long before it has filled one (`pace`).
//! - It syncs neither its file `conf` nor any name.
//! - After the first IO error every later write fails, too, until the database is opened again (`reopening_service`).

use std::cell::Cell;
use std::fs::File;
use std::ops::Bound;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;
use std::{fs, io, thread};

use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use sled::{Db, IVec};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::disk::{Disk, damage};
use crate::TierError;

const MAX_ATTEMPTS: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The segment size of sled's log, fixed when a store is created.
const SEGMENT_BYTES: usize = 2 << 20;
/// sled writes about ten times as much as it is given.
const PACE_BYTES: usize = SEGMENT_BYTES / 16;
/// What a write costs sled beside key and entry.
const WRITE_OVERHEAD: usize = 32;
pub const DB_FILE: &str = "db";
const FOLDER_PREFIX: &str = "sled.";
const SNAPSHOT_PREFIX: &str = "snap.";
const UNFINISHED_SUFFIX: &str = ".generating";

#[derive(Debug)]
pub struct SledDatabase {
    db: Db,
    file: File,
    path: PathBuf,
    disk: Disk,
    digest: AtomicU64,
    unsynced_bytes: AtomicUsize,
    /// A copy that is being made gets all writes, too, until one fails there.
    mirror: Mutex<Option<Arc<SledDatabase>>>,
}

impl SledDatabase {
    /// Reads all entries, and shows them to `visit`. The folder must not be in use by another process.
    pub fn open(
        dir: &Path,
        cache_bytes: usize,
        disk: &Disk,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<Self, TierError> {
        let failed = |error| disk.error(&error);
        let refused = |error: Option<sled::Error>| match error {
            Some(sled::Error::Io(error)) if !is_about_content(&error) => failed(error),
            _ => failed(damage(&damaged_file(dir), "sled cannot read it")),
        };
        remove_files(dir, |name| name.starts_with(SNAPSHOT_PREFIX) && name.ends_with(UNFINISHED_SUFFIX))
            .map_err(failed)?;
        let db = open_with_retries(dir, cache_bytes).map_err(refused)?;
        let digest = catch_panic(|| {
            db.iter().try_fold(0, |digest, found| {
                let (key, entry) = found?;
                visit(&key, &entry);
                Ok(digest ^ hash(&key, &entry))
            })
        });
        let digest = AtomicU64::new(digest.map_err(refused)?);
        let (path, conf) = (dir.join(DB_FILE), dir.join("conf"));
        let file = File::open(&path).map_err(failed)?;
        let (unsynced_bytes, mirror) = Default::default();
        let database = Self { db, file, path, disk: disk.clone(), digest, unsynced_bytes, mirror };
        database.sync()?;
        File::open(&conf).and_then(|file| durable::sync_file(&file, &conf)).map_err(failed)?;
        durable::sync_dir(dir).map_err(failed)?;
        Ok(database)
    }

    pub fn digest(&self) -> u64 {
        self.digest.load(Ordering::Relaxed)
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<IVec>, TierError> {
        self.checked(self.db.get(key))
    }

    pub fn range(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = Result<(IVec, IVec), TierError>> + use<'_> {
        self.db.range::<&[u8], _>(range).map(|found| self.checked(found))
    }

    /// Replaces or removes an entry; gives the one before.
    pub fn set(&self, key: &[u8], entry: Option<&[u8]>) -> Result<Option<IVec>, TierError> {
        let before = self.checked(entry.map_or_else(|| self.db.remove(key), |entry| self.db.insert(key, entry)))?;
        for entry in [before.as_deref(), entry].into_iter().flatten() {
            self.digest.fetch_xor(hash(key, entry), Ordering::Relaxed);
        }
        if let Some(entry) = entry.or(before.as_deref()) {
            self.unsynced_bytes.fetch_add(WRITE_OVERHEAD + key.len() + entry.len(), Ordering::Relaxed);
        }
        let mirror = lock(&self.mirror).clone();
        if mirror.is_some_and(|mirror| mirror.set(key, entry).is_err()) {
            self.set_mirror(None);
        }
        Ok(before)
    }

    /// Gives the one before.
    pub fn set_mirror(&self, mirror: Option<Arc<Self>>) -> Option<Arc<Self>> {
        std::mem::replace(&mut lock(&self.mirror), mirror)
    }

    /// A writer calls it after every few entries.
    pub fn pace(&self) -> Result<(), TierError> {
        if self.unsynced_bytes.load(Ordering::Relaxed) < PACE_BYTES { Ok(()) } else { self.sync() }
    }

    pub fn sync(&self) -> Result<(), TierError> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        self.checked(self.db.flush())?;
        durable::sync_file(&self.file, &self.path).map_err(|error| self.disk.failed(&error))
    }

    /// Its errors go to this disk from now on.
    pub fn on(self, disk: Disk) -> Self {
        Self { disk, ..self }
    }

    pub fn disk_bytes(&self) -> u64 {
        self.db.size_on_disk().unwrap_or(0)
    }

    pub fn damaged(&self, how: impl ToString) -> TierError {
        self.disk.error(&damage(&self.path, how))
    }

    fn checked<T>(&self, result: sled::Result<T>) -> Result<T, TierError> {
        result.map_err(|error| match error {
            sled::Error::Corruption { .. } => self.damaged("sled cannot read it"),
            sled::Error::Io(error) => self.disk.failed(&error),
            error => self.disk.error(&io::Error::other(error)),
        })
    }
}

/// sled's folder within a store's. With the number 0, as earlier releases made it, they are the same.
pub fn folder(store: &Path, number: u32) -> PathBuf {
    if number == 0 { store.into() } else { store.join(format!("{FOLDER_PREFIX}{number}")) }
}

/// Removes the databases of a store but this one.
pub fn remove_others(store: &Path, number: u32) -> io::Result<()> {
    remove_files(store, |name| match name.strip_prefix(FOLDER_PREFIX) {
        Some(other) => other.parse().is_ok_and(|other: u32| other != number),
        None => number != 0 && ([DB_FILE, "conf", "blobs"].contains(&name) || name.starts_with(SNAPSHOT_PREFIX)),
    })
}

fn remove_files(dir: &Path, is_unused: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut unused = durable::names(dir)?.into_iter().filter(|name| is_unused(name)).map(|name| dir.join(name));
    unused.try_for_each(|path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

fn hash(key: &[u8], entry: &[u8]) -> u64 {
    xxh3_64_with_seed(entry, xxh3_64(key))
}

#[expect(clippy::disallowed_methods, reason = "no arbiter opens a database")]
fn open_with_retries(dir: &Path, cache_bytes: usize) -> Result<Db, Option<sled::Error>> {
    let config = sled::Config::new()
        .path(dir)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(cache_bytes.max(1 << 20) as u64)
        // Each spill does that.
        .flush_every_ms(None);
    let mut attempts = 1;
    loop {
        match catch_panic(|| config.open()) {
            Err(Some(sled::Error::Io(error))) if attempts < MAX_ATTEMPTS && error.to_string().contains("lock") => {
                attempts += 1;
                thread::sleep(RETRY_PAUSE);
            }
            opened => return opened,
        }
    }
}

/// `Err(None)`: it has panicked. That is not printed, since the caller says what it means.
fn catch_panic<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, Option<sled::Error>> {
    thread_local!(static IS_CAUGHT: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_CAUGHT.get() {
                print(panic);
            }
        }));
    });
    IS_CAUGHT.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_CAUGHT.set(false);
    result.map_err(|_| None)?.map_err(Some)
}

fn is_about_content(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData)
}

/// sled does not say which of its files it cannot read. The small ones end with a CRC-32; that of a snapshot leaves out its length.
fn damaged_file(dir: &Path) -> PathBuf {
    let is_damaged = |name: &String| {
        let uncovered = match name.as_str() {
            "conf" => 4,
            name if name.starts_with(SNAPSHOT_PREFIX) => 12,
            _ => return false,
        };
        let bytes = fs::read(dir.join(name)).unwrap_or_default();
        bytes.len() <= uncovered || !bytes.ends_with(&crc32fast::hash(&bytes[..bytes.len() - uncovered]).to_le_bytes())
    };
    dir.join(durable::names(dir).unwrap_or_default().into_iter().find(is_damaged).as_deref().unwrap_or(DB_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_that_a_killed_process_left_unfinished_damages_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = || SledDatabase::open(folder.path(), 0, &Disk::new("kv", folder.path()), |_, _| ());
        let db = open().expect("a new one");
        db.set(b"a", Some(b"1")).and_then(|_| db.sync()).expect("room");
        let digest = db.digest();
        drop(db);
        fs::write(folder.path().join("snap.00000000FFFFFFFF.generating"), [7; 100]).expect("room");
        let db = open().expect("what was finished is whole");
        assert_eq!((db.get(b"a").expect("it is read").as_deref(), db.digest()), (Some(&b"1"[..]), digest));
    }
}
