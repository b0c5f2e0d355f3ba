//! The slave's disk before cold storage. Files that the store does not take wait there and move later. Files of the key index are
//! cached there, so that lookups cost no requests and go on in an outage.
//!
//! Invariant: a put that returned `Ok` is durable, in the store or on this disk. A file leaves the disk only once the store has it, or
//! nobody needs it. Waiting files and cached ones each have a limit.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use holdfast_model::id::PartitionId;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::cold::file_store::FileStore;
use holdfast_tiers::cold::parquet_folder::ObjectFolder;
use holdfast_tiers::cold::parquet_objects::unavailable;
use holdfast_tiers::{TierError, TierFuture};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;

use crate::file_names::KEY_FILE;

/// Files that move at once.
const MOVES: usize = 8;
/// A file is fetched for the cache only if this much room is free. Otherwise lookups all over a large index would each fetch a whole file.
const FETCH_ROOM: u64 = 16 << 20;

type FileId = (PartitionId, Arc<str>);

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

/// A folder with a limit.
struct Shelf {
    store: Box<dyn FileStore>,
    limit: u64,
    content: Mutex<ShelfContent>,
}

#[derive(Default)]
struct ShelfContent {
    /// The size of each, and when it was last used.
    files: BTreeMap<FileId, (u64, u64)>,
    bytes: u64,
    uses: u64,
}

/// As in the store's folder `archive`, so that an operator can copy files there.
fn path((partition, name): &FileId) -> String {
    format!("partition={partition}/{name}")
}

impl Shelf {
    fn new(store: impl FileStore + 'static, limit: u64) -> Self {
        Self { store: Box::new(store), limit, content: Mutex::default() }
    }

    fn in_folder(folder: &Path, limit: u64, is_durable: bool) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let store = LocalFileSystem::new_with_prefix(folder).map_err(io::Error::other)?.with_fsync(is_durable);
        Ok(Self::new(ObjectFolder::new(store, None), limit))
    }

    fn room(&self) -> u64 {
        self.limit.saturating_sub(lock(&self.content).bytes)
    }

    fn note(&self, id: FileId, bytes: u64) {
        let mut content = lock(&self.content);
        content.uses += 1;
        let entry = (bytes, content.uses);
        let before = content.files.insert(id, entry).map_or(0, |(bytes, _)| bytes);
        content.bytes = content.bytes + bytes - before;
    }

    async fn put(&self, id: FileId, bytes: Bytes) -> Result<(), TierError> {
        let size = bytes.len() as u64;
        self.store.put(&path(&id), bytes).await?;
        self.note(id, size);
        Ok(())
    }

    /// `part`: `None` for all of it. Gives `None` also if the disk fails: the store may have the file.
    async fn get(&self, id: &FileId, part: Option<Range<u64>>) -> Option<Bytes> {
        {
            let content = &mut *lock(&self.content);
            content.uses += 1;
            content.files.get_mut(id)?.1 = content.uses;
        }
        let path = path(id);
        let read = match part {
            Some(part) => self.store.get_part(&path, part).await,
            None => self.store.get(&path).await,
        };
        read.ok().flatten()
    }

    async fn remove(&self, id: &FileId) -> Result<(), TierError> {
        if lock(&self.content).files.contains_key(id) {
            self.store.remove(&path(id)).await?;
            let mut content = lock(&self.content);
            content.bytes -= content.files.remove(id).map_or(0, |(bytes, _)| bytes);
        }
        Ok(())
    }

    /// The least recently used ones.
    fn oldest(&self, most: usize) -> Vec<FileId> {
        let content = lock(&self.content);
        let mut files: Vec<_> = content.files.iter().map(|(id, (_, used))| (*used, id)).collect();
        files.sort_unstable();
        files.into_iter().take(most).map(|(_, id)| id.clone()).collect()
    }

    fn of(&self, partition: PartitionId) -> Vec<FileId> {
        let content = lock(&self.content);
        let from = content.files.range((partition, Arc::from(""))..).map(|(id, _)| id);
        from.take_while(|id| id.0 == partition).cloned().collect()
    }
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
        let (waiting_folder, cache_folder) = (data.join("spool"), data.join("key-cache"));
        // The cache is not synced, so nothing of an earlier process is trusted.
        if cache_folder.exists() {
            fs::remove_dir_all(&cache_folder)?;
        }
        let waiting = Shelf::in_folder(&waiting_folder, limits.waiting, true)?;
        let cached = Shelf::in_folder(&cache_folder, limits.cached, false)?;
        durable::sync_dir(data)?;
        find_waiting(&waiting_folder)?.into_iter().for_each(|(id, bytes)| waiting.note(id, bytes));
        Ok(Self { waiting, cached, moving: Default::default() })
    }

    /// For tests and the simulator.
    pub fn in_memory(limits: SpoolLimits) -> Self {
        let shelf = |limit| Shelf::new(ObjectFolder::new(InMemory::new(), None), limit);
        Self { waiting: shelf(limits.waiting), cached: shelf(limits.cached), moving: Default::default() }
    }

    /// The store, with this disk before it.
    pub fn before<'a>(&'a self, store: &'a dyn PartitionFiles) -> SpooledFiles<'a> {
        SpooledFiles { spool: self, store }
    }

    /// Do files of this partition wait for the store?
    pub fn has_files_of(&self, partition: PartitionId) -> bool {
        let content = lock(&self.waiting.content);
        content.files.range((partition, Arc::from(""))..).next().is_some_and(|(id, _)| id.0 == partition)
    }

    pub fn waiting_bytes(&self) -> u64 {
        lock(&self.waiting.content).bytes
    }

    /// Moves some files to the store; gives how many. They need not be of partitions that this process still computes.
    pub async fn move_some(&self, store: &dyn PartitionFiles) -> Result<usize, TierError> {
        let _moving = self.moving.lock().await;
        let move_one = async |id: FileId| {
            // A file that fails goes to the end of the line.
            let size = lock(&self.waiting.content).files.get(&id).map(|(bytes, _)| *bytes);
            size.into_iter().for_each(|size| self.waiting.note(id.clone(), size));
            if let Some(bytes) = self.waiting.store.get(&path(&id)).await? {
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
        let size = bytes.len() as u64;
        if !id.1.ends_with(KEY_FILE) || size > self.cached.limit {
            return;
        }
        while self.cached.room() < size {
            let Some(oldest) = self.cached.oldest(1).pop() else { return };
            if self.cached.remove(&oldest).await.is_err() {
                return;
            }
        }
        let _ = self.cached.put(id, bytes).await;
    }

    async fn get(&self, id: &FileId, part: Option<Range<u64>>) -> Option<Bytes> {
        match self.waiting.get(id, part.clone()).await {
            None => self.cached.get(id, part).await,
            found => found,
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
