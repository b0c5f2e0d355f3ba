//! The cold tier in a folder of this process.
//!
//! Invariant: a write that returned `Ok` is on the disk. A disk that is not mounted yet is not taken for an empty store.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_runtime::durable;
use tracing::warn;

use super::embedded_files::{FolderFiles, MARKER};
use super::parquet_objects::{FILE_ROWS, FileStoreOptions, unavailable};
use super::parquet_store::ParquetStore;
use crate::TierError;

const FOLDER: &str = "cold";
/// Beside the folder: it has had its marker. It may be on another disk.
pub const WAS_MARKED: &str = "cold.used";

/// Opens the folder, or makes it. `limits`: memory for files, and threads that work on them at a time.
pub fn open(dir: &Path, partitions: u16, catalog: &Catalog, limits: (usize, usize)) -> Result<ParquetStore, TierError> {
    mark(dir).map_err(|error| unusable(dir, error))?;
    Ok(store(dir, partitions, catalog, limits))
}

/// The same in a node's data folder. If the folder was used and is empty now, the tier is unavailable until its files are there.
pub fn open_in(
    data: &Path,
    partitions: u16,
    catalog: &Catalog,
    limits: (usize, usize),
) -> Result<ParquetStore, TierError> {
    let (dir, was_marked) = (data.join(FOLDER), data.join(WAS_MARKED));
    let is_empty = fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_none());
    let is_broken_link = dir.is_symlink() && !dir.exists();
    if was_marked.exists() && (is_empty || is_broken_link) {
        warn!(folder = %dir.display(), "the cold tier's folder has no files any more; waiting for its disk");
    } else {
        mark(&dir).and_then(|()| create_synced(&was_marked)).map_err(|error| unusable(&dir, error))?;
    }
    Ok(store(&dir, partitions, catalog, limits))
}

fn store(dir: &Path, partitions: u16, catalog: &Catalog, (memory_bytes, workers): (usize, usize)) -> ParquetStore {
    let options = FileStoreOptions { is_shared: false, memory_bytes, workers, file_rows: FILE_ROWS };
    ParquetStore::new(Arc::new(FolderFiles::new(dir)), options, partitions, catalog)
}

fn unusable(dir: &Path, error: io::Error) -> TierError {
    unavailable(format!("cannot use {}: {error}", dir.display()))
}

fn mark(dir: &Path) -> io::Result<()> {
    durable::create_dir(dir)?;
    create_synced(&dir.join(MARKER))
}

/// An empty file.
fn create_synced(path: &Path) -> io::Result<()> {
    durable::write(path, &[])?;
    durable::sync_name(path)
}
