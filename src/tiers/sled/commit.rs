//! What the flush thread of a store does: logs the changes, and spills a full memtable into sled.
//!
//! sled writes each value seven to eleven times, as measured. So it gets only what is left of many changes.
//!
//! Invariant: a file of the write-ahead log goes once sled has its changes durably. One memtable is spilled at a time; if the next is full,
//! flushes wait, and with them the writers. After a failure nothing is called durable any more.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use holdfast_runtime::locks::{lock, read, write};

use super::layers::StoreLayers;
use super::logged::LoggedFile;
use super::memtable::{Change, Memtable};
use super::open::WAL_DIR;
use super::wal::{self, Wal};
use crate::TierError;

/// Under this name sled keeps the number of the first log file that a start must replay.
pub const FIRST_WAL: &str = "wal";
/// A start reads the whole log. So a memtable is spilled, too, when changes of so many times its size have replaced each other in it.
const MOST_LOGGED: usize = 8;
const LEAST_MEMTABLE_BYTES: usize = 64 << 10;

pub struct StoreWriter {
    layers: Arc<StoreLayers>,
    wal: Wal,
    logged_file: LoggedFile,
    memtable_bytes: usize,
    /// Bytes of changes since the last spill began.
    logged: usize,
    spill: Option<JoinHandle<Result<(), TierError>>>,
    failure: Option<TierError>,
}

impl StoreWriter {
    pub fn new(layers: Arc<StoreLayers>, (wal, logged_file): (Wal, LoggedFile)) -> Self {
        let memtable_bytes = (layers.cache_bytes / 4).max(LEAST_MEMTABLE_BYTES);
        // Each start begins a file. So that they do not pile up, what was replayed is spilled with the first flush.
        let logged = if read(&layers.memtables).active.changes().is_empty() { 0 } else { memtable_bytes * MOST_LOGGED };
        Self { layers, wal, logged_file, memtable_bytes, logged, spill: None, failure: None }
    }

    /// Makes everything durable that was written so far.
    pub fn flush(&mut self) -> Result<(), TierError> {
        if self.failure.is_none() {
            self.failure = self.try_flush().err();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn try_flush(&mut self) -> Result<(), TierError> {
        let layers = self.layers.clone();
        let failed = |error| layers.disk.failed(&error);
        layers.disk.check()?;
        let (wanted, is_stopping, bytes) = {
            let mut memtables = write(&layers.memtables);
            (memtables.spill_wanted.take(), std::mem::take(&mut memtables.is_stopping), memtables.active.bytes())
        };
        let is_full =
            wanted.is_some() || bytes >= self.memtable_bytes || self.logged >= self.memtable_bytes * MOST_LOGGED;
        if let Some(spill) = self.spill.take_if(|spill| is_full || spill.is_finished()) {
            spill.join().unwrap_or_else(|_| Err(failed(std::io::Error::other("sled has panicked"))))?;
        }
        let (changes, full) = {
            let mut memtables = write(&layers.memtables);
            let full = is_full.then(|| Arc::new(std::mem::take(&mut memtables.active)));
            memtables.spilling = full.clone().or(memtables.spilling.take());
            memtables.spills += u64::from(is_full);
            memtables.unlogged_bytes = 0;
            (std::mem::take(&mut memtables.unlogged), full)
        };
        if !changes.is_empty() {
            // The log must never name values that a crash can lose.
            if changes.iter().any(|(_, change)| matches!(change, Change::Logged(_))) {
                layers.values.sync().map_err(failed)?;
            }
            layers.blobs.sync().map_err(failed)?;
            self.wal.commit(&changes).map_err(failed)?;
            self.logged_file.note(self.wal.number(), self.wal.durable_bytes());
            self.logged += changes.iter().map(|(key, change)| change.bytes(key)).sum::<usize>();
        }
        let logged = self.wal.durable_bytes();
        if let Some(memtable) = full {
            let next_wal = self.wal.rotate().map_err(failed)?;
            let noted = layers.manifest.change(|manifest| {
                manifest.set_logged(logged);
                manifest.wal_bytes.push(0);
                manifest.digest = None;
            });
            noted.map_err(failed)?;
            let layers = layers.clone();
            let spill = thread::Builder::new().name("spill".into()).spawn(move || {
                let result = spill(&layers, &memtable, next_wal);
                // Whoever has asked may have stopped waiting.
                drop(wanted.map(|wanted| wanted.send(result.clone())));
                result
            });
            (self.spill, self.logged) = (Some(spill.map_err(failed)?), 0);
        } else if is_stopping {
            layers.manifest.change(|manifest| manifest.set_logged(logged)).map_err(failed)?;
        }
        Ok(())
    }
}

impl Drop for StoreWriter {
    /// The database is closed only when the spill has ended. If that has failed, the log still has its changes.
    fn drop(&mut self) {
        drop(self.spill.take().map(JoinHandle::join));
    }
}

/// `next_wal`: the first file of the log with later changes.
fn spill(layers: &StoreLayers, memtable: &Memtable, next_wal: u64) -> Result<(), TierError> {
    let (_writing, disk) = (lock(&layers.writing), &layers.disk);
    let tree = layers.tree();
    let _pins = tree.write(memtable, &layers.values, disk)?;
    tree.set_control(FIRST_WAL, &next_wal)?;
    write(&layers.memtables).spilling = None;
    let noted = layers.manifest.change(|manifest| {
        manifest.wal_bytes.drain(..(next_wal - manifest.first_wal) as usize);
        (manifest.first_wal, manifest.digest) = (next_wal, Some(tree.db.digest()));
    });
    noted.and_then(|()| wal::remove_before(&disk.dir().join(WAL_DIR), next_wal)).map_err(|error| disk.failed(&error))
}
