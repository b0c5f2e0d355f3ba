//! The slave's disk before cold storage. Files that the store does not take wait there and move later. Files of the key index are
//! cached there, so that lookups cost no requests and go on in an outage.
//!
//! Invariant: a put that returned `Ok` is durable, in the store or on this disk. A file leaves the disk only once the store has it, or
//! nobody needs it. Waiting files and cached ones each have a limit.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use holdfast_model::id::PartitionId;
use holdfast_runtime::durable;
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::cold::embedded_shelf::{FileId, Shelf};
use holdfast_tiers::cold::parquet_objects::unavailable;
use holdfast_tiers::{TierError, TierFuture};

use crate::file_names::KEY_FILE;

/// Files that move at once.
const MOVES: usize = 8;
/// A file is fetched for the cache only if this much room is free. Otherwise lookups all over a large index would each fetch a whole file.
const FETCH_ROOM: u64 = 16 << 20;

/// In bytes.
#[derive(Debug, Clone, Copy)]
pub struct SpoolLimits {
    pub waiting: u64,
    pub cached: u64,
}

pub struct Spool {
    waiting: Shelf,
    cached: Shelf,
    /// Held while files move or are removed: one that was removed must not arrive afterwards.
    moving: futures::lock::Mutex<()>,
}

/// The files that earlier processes have left in this folder, with their sizes.
fn find_waiting(folder: &Path) -> io::Result<Vec<(FileId, u64)>> {
    let entries = |folder: &Path| fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>();
    let name = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let mut found = Vec::new();
    for of_partition in entries(folder)? {
        let Some(Ok(partition)) = name(&of_partition).strip_prefix("partition=").map(str::parse) else { continue };
        for table in entries(&of_partition.path())? {
            for file in entries(&table.path())? {
                // A put that did not end.
                if name(&file).contains('#') {
                    fs::remove_file(file.path())?;
                    continue;
                }
                let id = (PartitionId(partition), format!("{}/{}", name(&table), name(&file)).into());
                found.push((id, file.metadata()?.len()));
            }
        }
    }
    Ok(found)
}

impl Spool {
    /// `data`: the node's data folder.
    pub fn open(data: &Path, limits: SpoolLimits) -> io::Result<Self> {
        let waiting_folder = data.join("spool");
        let waiting = Shelf::durable(&waiting_folder, limits.waiting)?;
        let cached = Shelf::for_cache(&data.join("key-cache"), limits.cached)?;
        durable::sync_dir(data)?;
        find_waiting(&waiting_folder)?.into_iter().for_each(|(id, bytes)| waiting.note(id, bytes));
        Ok(Self { waiting, cached, moving: Default::default() })
    }

    /// For tests and the simulator.
    pub fn in_memory(limits: SpoolLimits) -> Self {
        Self {
            waiting: Shelf::in_memory(limits.waiting),
            cached: Shelf::in_memory(limits.cached),
            moving: Default::default(),
        }
    }

    /// The store, with this disk before it.
    pub fn before<'a>(&'a self, store: &'a dyn PartitionFiles) -> SpooledFiles<'a> {
        SpooledFiles { spool: self, store }
    }

    /// Do files of this partition wait for the store?
    pub fn has_files_of(&self, partition: PartitionId) -> bool {
        self.waiting.has_files_of(partition)
    }

    pub fn waiting_bytes(&self) -> u64 {
        self.waiting.bytes()
    }

    /// Moves some files to the store; gives how many. They need not be of partitions that this process still computes.
    pub async fn move_some(&self, store: &dyn PartitionFiles) -> Result<usize, TierError> {
        let _moving = self.moving.lock().await;
        let move_one = async |id: FileId| {
            // A file that fails goes to the end of the line, since this counts as a use.
            if let Some(bytes) = self.waiting.get(&id, None).await? {
                store.put_file(id.0, id.1.clone(), bytes).await?;
            }
            self.waiting.remove(&id).await
        };
        let moved = join_all(self.waiting.oldest(MOVES).into_iter().map(move_one)).await;
        moved.into_iter().try_fold(0, |count, moved| moved.map(|()| count + 1))
    }

    /// The next read of this file goes to the store.
    pub async fn distrust(&self, partition: PartitionId, name: &Arc<str>) {
        // If it cannot be removed, the next check tries again.
        let _ = self.cached.remove(&(partition, name.clone())).await;
    }

    /// This process computes the partition no more, so it would not hear that files are to be removed.
    pub async fn release(&self, partition: PartitionId) {
        for (_, name) in self.cached.of(partition) {
            self.distrust(partition, &name).await;
        }
    }

    /// A cache may fail: the store has the file.
    async fn cache(&self, id: FileId, bytes: Bytes) {
        if id.1.ends_with(KEY_FILE) {
            let _ = self.cached.put_evicting(id, bytes).await;
        }
    }

    /// `part`: `None` for all of it. Gives `None` also if the disk fails: the store may have the file.
    async fn get(&self, id: &FileId, part: Option<Range<u64>>) -> Option<Bytes> {
        match self.waiting.get(id, part.clone()).await {
            Ok(Some(found)) => Some(found),
            _ => self.cached.get(id, part).await.ok().flatten(),
        }
    }
}

pub struct SpooledFiles<'a> {
    spool: &'a Spool,
    store: &'a dyn PartitionFiles,
}

impl PartitionFiles for SpooledFiles<'_> {
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()> {
        async move {
            let Err(refusal) = self.store.put_file(partition, name.clone(), bytes.clone()).await else {
                self.spool.cache((partition, name), bytes).await;
                return Ok(());
            };
            let kept = match self.spool.waiting.room() >= bytes.len() as u64 {
                true => self.spool.waiting.put((partition, name), bytes).await.map_err(|error| error.to_string()),
                false => Err("[slave] spool_bytes is used up".to_owned()),
            };
            kept.map_err(|why| unavailable(format!("the file cannot wait on the slave's disk ({why}); {refusal}")))
        }
        .boxed()
    }

    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        async move {
            match self.spool.get(&(partition, name.clone()), None).await {
                None => self.store.file(partition, name).await,
                found => Ok(found),
            }
        }
        .boxed()
    }

    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        async move {
            let id = (partition, name.clone());
            if let Some(found) = self.spool.get(&id, Some(part.clone())).await {
                return Ok(Some(found));
            }
            if !name.ends_with(KEY_FILE) || self.spool.cached.room() < FETCH_ROOM {
                return self.store.file_part(partition, name, part).await;
            }
            let Some(whole) = self.store.file(partition, name).await? else { return Ok(None) };
            self.spool.cache(id, whole.clone()).await;
            let within = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(whole.len());
            Ok(Some(Bytes::copy_from_slice(&whole[within(part.start)..within(part.end)])))
        }
        .boxed()
    }

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        async move {
            let moving = self.spool.moving.lock().await;
            for name in &names {
                let id = (partition, name.clone());
                self.spool.waiting.remove(&id).await?;
                self.spool.cached.remove(&id).await?;
            }
            drop(moving);
            self.store.remove_files(partition, names).await
        }
        .boxed()
    }

    /// Only those in the store.
    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        self.store.files(partition, folder)
    }
}

#[cfg(test)]
#[path = "spool_service_tests.rs"]
mod tests;
