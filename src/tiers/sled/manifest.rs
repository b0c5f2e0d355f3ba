//! The manifest: what a store's other files must have. Without it, a file that has lost its end looks like one that a crash has cut.
//!
//! Invariant: it names only what is durable, and is replaced as a whole.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use holdfast_model::codec;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use serde::{Deserialize, Serialize};

use super::disk::damage;

pub const MANIFEST: &str = "manifest";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreManifest {
    /// The number of sled's folder.
    pub sled: u32,
    /// Of sled's entries; `None` during a spill.
    pub digest: Option<u64>,
    /// The first file of the write-ahead log that sled lacks.
    pub first_wal: u64,
    /// That file and the later ones are at least so long.
    pub wal_bytes: Vec<u64>,
}

impl StoreManifest {
    /// `None`: the store is new, or of a release without manifests.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(MANIFEST);
        let decode = |bytes: Vec<u8>| codec::decode("it", &bytes).map_err(|error| damage(&path, error));
        durable::unless_missing(fs::read(&path))?.map(decode).transpose()
    }

    /// The file that is being written has so many durable bytes.
    pub fn set_logged(&mut self, bytes: u64) {
        *self.wal_bytes.last_mut().expect("an open store has a log") = bytes;
    }
}

#[derive(Debug)]
pub struct ManifestFile {
    path: PathBuf,
    /// No other lock is taken while this one is held.
    written: Mutex<StoreManifest>,
}

impl ManifestFile {
    pub fn new(dir: &Path, manifest: StoreManifest) -> Self {
        Self { path: dir.join(MANIFEST), written: Mutex::new(manifest) }
    }

    /// Once, before any change.
    pub fn write(&self) -> io::Result<()> {
        durable::replace(&self.path, &codec::encode(&*lock(&self.written)))
    }

    /// After an error the store must be opened anew.
    pub fn change(&self, change: impl FnOnce(&mut StoreManifest)) -> io::Result<()> {
        let mut written = lock(&self.written);
        let mut changed = written.clone();
        change(&mut changed);
        if changed != *written {
            durable::replace(&self.path, &codec::encode(&changed))?;
            *written = changed;
        }
        Ok(())
    }
}
