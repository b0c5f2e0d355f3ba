//! What the flush thread of a store does: logs the changes, and spills a full memtable into sled.
//!
//! sled writes each value seven to eleven times, as measured. So it gets only what is left of many changes.
//!
//! Invariant: a file of the write-ahead log goes once sled has its changes durably. One memtable is spilled at a time; if the next is full,
//! flushes wait, and with them the writers. After a failure nothing is called durable any more.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::layers::StoreLayers;
use super::memtable::{Change, Memtable};
use super::wal::{self, Wal};
use crate::runtime::locks::{read, write};
use crate::tiers::TierError;

/// Under this name sled keeps the number of the first log file that a start must replay.
pub const FIRST_WAL: &str = "wal";
/// A start reads the whole log. So a memtable is spilled, too, when changes of so many times its size have replaced each other in it.
const MOST_LOGGED: usize = 8;

pub struct StoreWriter {
    layers: Arc<StoreLayers>,
    wal: Wal,
    wal_dir: PathBuf,
    memtable_bytes: usize,
    /// Bytes of changes since the last spill began.
    logged: usize,
    spill: Option<JoinHandle<Result<(), TierError>>>,
    failure: Option<TierError>,
}

impl StoreWriter {
    pub fn new(layers: Arc<StoreLayers>, (wal, wal_dir): (Wal, PathBuf), memtable_bytes: usize) -> Self {
        // Each start begins a file. So that they do not pile up, what was replayed is spilled with the first flush.
        let logged = if read(&layers.memtables).active.changes().is_empty() { 0 } else { memtable_bytes * MOST_LOGGED };
        Self { layers, wal, wal_dir, memtable_bytes, logged, spill: None, failure: None }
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
        let is_full = read(&layers.memtables).active.bytes() >= self.memtable_bytes
            || self.logged >= self.memtable_bytes * MOST_LOGGED;
        if let Some(spill) = self.spill.take_if(|spill| is_full || spill.is_finished()) {
            spill.join().unwrap_or_else(|_| Err(failed(std::io::Error::other("sled has panicked"))))?;
        }
        let (changes, full) = {
            let mut memtables = write(&layers.memtables);
            let full = is_full.then(|| Arc::new(std::mem::take(&mut memtables.active)));
            memtables.spilling = full.clone().or(memtables.spilling.take());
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
            self.logged += changes.iter().map(|(key, change)| change.bytes(key)).sum::<usize>();
        }
        if let Some(full) = full {
            let next = (self.wal_dir.clone(), self.wal.rotate().map_err(failed)?);
            let layers = layers.clone();
            let spill = thread::Builder::new().name("spill".into()).spawn(move || spill(&layers, &full, next));
            (self.spill, self.logged) = (Some(spill.map_err(failed)?), 0);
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

/// `next`: the first file of the log with later changes.
fn spill(layers: &StoreLayers, memtable: &Memtable, (wal_dir, next): (PathBuf, u64)) -> Result<(), TierError> {
    layers.tree.write(memtable, &layers.values)?;
    layers.tree.set_control(FIRST_WAL, &next)?;
    write(&layers.memtables).spilling = None;
    wal::remove_before(&wal_dir, next).map_err(|error| layers.disk.failed(&error))
}
