//! Opens the files of a store, and holds them against its manifest.
//!
//! Invariant: a store that lacks what was durable is refused, with the name of the file, and opens once that file is back. Only values in
//! the value log and blobs are checked later, when they are read.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, RwLock};

use holdfast_runtime::durable;

use super::blobs::Blobs;
use super::commit::FIRST_WAL;
use super::database::{self, DB_FILE, SledDatabase};
use super::disk::{Disk, MISSING, damage};
use super::layers::{Memtables, StoreLayers};
use super::logged::LoggedFile;
use super::manifest::{MANIFEST, ManifestFile, StoreManifest};
use super::memtable::Change;
use super::store::StoreOptions;
use super::sweep;
use super::tree::{self, Tree};
use super::values::{Pointer, ValueLog};
use super::wal::{self, Wal};
use crate::TierError;

pub const VALUES_DIR: &str = "values";
pub const WAL_DIR: &str = "wal";
/// sled has a folder `blobs` of its own.
pub const BLOBS_DIR: &str = "large";

pub fn open(options: StoreOptions<'_>) -> Result<(StoreLayers, (Wal, LoggedFile)), TierError> {
    let StoreOptions { tier, dir, cache_bytes, .. } = options;
    let disk = Disk::new(tier, dir);
    let failed = |error| disk.error(&error);
    durable::create_dir(dir).map_err(failed)?;
    let manifest = StoreManifest::read(dir).map_err(failed)?;
    let number = find_database(dir, manifest.as_ref()).map_err(failed)?;
    let mut value_files = BTreeSet::new();
    let db = SledDatabase::open(&database::folder(dir, number), cache_bytes / 2, &disk, |key, entry| {
        value_files.extend(tree::pointer_in(key, entry).map(|pointer| pointer.file));
    })?;
    let (digest, spilled) = (db.digest(), tree::control(&db, FIRST_WAL)?.unwrap_or(0));
    if manifest.as_ref().is_some_and(|it| it.digest.is_some_and(|it| it != digest) || spilled < it.first_wal) {
        return Err(db.damaged("its entries are not those that were written"));
    }

    // sled hears of the end of a spill before the manifest does. If it has, the log's files are replayed once more.
    let (first_wal, mut least_bytes) = manifest.map_or((spilled, Vec::new()), |it| (it.first_wal, it.wal_bytes));
    LoggedFile::raise(dir, first_wal, &mut least_bytes);
    let mut memtables = Memtables::default();
    let replayed = wal::replay(&dir.join(WAL_DIR), first_wal, &least_bytes, |key, change| {
        if let Change::Logged(pointer) = change {
            value_files.insert(pointer.file);
        }
        memtables.active.insert(key, change);
    });
    let mut wal_bytes = replayed.map_err(failed)?;
    let next_wal = first_wal + wal_bytes.len() as u64;

    // Each start begins a file of the log, so these 2^32 numbers are its own. Earlier releases counted starts in sled.
    let generation = (u64::from(tree::control::<u32>(&db, "opened")?.unwrap_or(0)) + next_wal + 1) << 32;
    // Releases without a write-ahead log named values before they were durable.
    let synced = tree::control(&db, "synced")?.unwrap_or(Pointer::NOWHERE);
    let values =
        ValueLog::open(&dir.join(VALUES_DIR), (next_wal == 0).then_some(synced), generation).map_err(failed)?;
    let blobs = Blobs::open(&dir.join(BLOBS_DIR), generation).map_err(failed)?;
    wal_bytes.push(0);
    let layers = StoreLayers {
        memtables: RwLock::new(memtables),
        tree: RwLock::new(Arc::new(Tree::new(db, number, generation))),
        writing: Mutex::default(),
        values,
        blobs,
        manifest: ManifestFile::new(dir, StoreManifest { sled: number, digest: Some(digest), first_wal, wal_bytes }),
        disk: disk.clone(),
        cache_bytes,
    };
    sweep::check_files(&layers, value_files)?;

    let wal = Wal::begin(&dir.join(WAL_DIR), next_wal).map_err(failed)?;
    layers.manifest.write().map_err(failed)?;
    database::remove_others(dir, number)
        .and_then(|()| wal::remove_before(&dir.join(WAL_DIR), first_wal))
        .map_err(failed)?;
    Ok((layers, (wal, LoggedFile::open(dir).map_err(failed)?)))
}

/// The number of sled's folder. That of a new store is made.
fn find_database(dir: &Path, manifest: Option<&StoreManifest>) -> io::Result<u32> {
    let number = manifest.map_or(0, |manifest| manifest.sled);
    let file = database::folder(dir, number).join(DB_FILE);
    if file.try_exists()? {
        durable::reload(&file)?;
        return Ok(number);
    }
    if manifest.is_some() || dir.join("conf").try_exists()? {
        return Err(damage(&file, MISSING));
    }
    if wal::was_used(&dir.join(WAL_DIR))? {
        return Err(damage(&dir.join(MANIFEST), MISSING));
    }
    // A crash during the first start may have left anything of it.
    database::remove_others(dir, 0)?;
    durable::create_dir(&database::folder(dir, 1))?;
    Ok(1)
}
