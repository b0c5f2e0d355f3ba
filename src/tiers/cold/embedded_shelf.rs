//! A folder on this node's disk with files of partitions, which knows their sizes and the order in which they were used.
//!
//! Invariant: a file counts against the limit from its put until its removal has succeeded.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use bytes::Bytes;
use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::lock;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;

use super::file_store::FileStore;
use super::parquet_folder::ObjectFolder;
use crate::TierError;

const PARTITION_FOLDER: &str = "partition=";

pub type FileId = (PartitionId, Arc<str>);

pub struct Shelf {
    store: Box<dyn FileStore>,
    /// In bytes.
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
    format!("{PARTITION_FOLDER}{partition}/{name}")
}

impl Shelf {
    /// Puts are synced. The caller notes the files that are there already.
    pub fn durable(folder: &Path, limit: u64) -> io::Result<Self> {
        Self::in_folder(folder, limit, true)
    }

    /// Puts are not synced, so nothing of an earlier process is kept.
    pub fn for_cache(folder: &Path, limit: u64) -> io::Result<Self> {
        let shelf = Self::in_folder(folder, limit, false)?;
        // The folder itself stays, since it may be another disk.
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(PARTITION_FOLDER) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(shelf)
    }

    /// For tests and the simulator.
    pub fn in_memory(limit: u64) -> Self {
        Self::new(ObjectFolder::new(InMemory::new(), None), limit)
    }

    fn new(store: impl FileStore + 'static, limit: u64) -> Self {
        Self { store: Box::new(store), limit, content: Mutex::default() }
    }

    fn in_folder(folder: &Path, limit: u64, is_durable: bool) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let store = LocalFileSystem::new_with_prefix(folder).map_err(io::Error::other)?.with_fsync(is_durable);
        Ok(Self::new(ObjectFolder::new(store, None), limit))
    }

    pub fn bytes(&self) -> u64 {
        lock(&self.content).bytes
    }

    pub fn room(&self) -> u64 {
        self.limit.saturating_sub(self.bytes())
    }

    /// `None`: it does not have the file.
    pub fn size(&self, id: &FileId) -> Option<u64> {
        lock(&self.content).files.get(id).map(|(bytes, _)| *bytes)
    }

    /// The folder has this file.
    pub fn note(&self, id: FileId, bytes: u64) {
        let mut content = lock(&self.content);
        content.uses += 1;
        let entry = (bytes, content.uses);
        let before = content.files.insert(id, entry).map_or(0, |(bytes, _)| bytes);
        content.bytes = content.bytes + bytes - before;
    }

    /// The caller has checked the room.
    pub async fn put(&self, id: FileId, bytes: Bytes) -> Result<(), TierError> {
        let size = bytes.len() as u64;
        self.store.put(&path(&id), bytes).await?;
        self.note(id, size);
        Ok(())
    }

    /// Removes the least recently used files to make room. One above the limit is left out.
    pub async fn put_evicting(&self, id: FileId, bytes: Bytes) -> Result<(), TierError> {
        let size = bytes.len() as u64;
        if size > self.limit {
            return Ok(());
        }
        while self.room() < size
            && let Some(oldest) = self.oldest(1).pop()
        {
            self.remove(&oldest).await?;
        }
        self.put(id, bytes).await
    }

    /// `part`: `None` for all of it.
    pub async fn get(&self, id: &FileId, part: Option<Range<u64>>) -> Result<Option<Bytes>, TierError> {
        {
            let content = &mut *lock(&self.content);
            let Some((_, used)) = content.files.get_mut(id) else { return Ok(None) };
            content.uses += 1;
            *used = content.uses;
        }
        let path = path(id);
        match part {
            Some(part) => self.store.get_part(&path, part).await,
            None => self.store.get(&path).await,
        }
    }

    pub async fn remove(&self, id: &FileId) -> Result<(), TierError> {
        if lock(&self.content).files.contains_key(id) {
            self.store.remove(&path(id)).await?;
            let mut content = lock(&self.content);
            content.bytes -= content.files.remove(id).map_or(0, |(bytes, _)| bytes);
        }
        Ok(())
    }

    /// The least recently used ones.
    pub fn oldest(&self, most: usize) -> Vec<FileId> {
        let content = lock(&self.content);
        let mut files: Vec<_> = content.files.iter().map(|(id, (_, used))| (*used, id)).collect();
        files.sort_unstable();
        files.into_iter().take(most).map(|(_, id)| id.clone()).collect()
    }

    pub fn all(&self) -> Vec<FileId> {
        lock(&self.content).files.keys().cloned().collect()
    }

    pub fn of(&self, partition: PartitionId) -> Vec<FileId> {
        let content = lock(&self.content);
        let from = content.files.range((partition, Arc::from(""))..).map(|(id, _)| id);
        from.take_while(|id| id.0 == partition).cloned().collect()
    }

    pub fn has_files_of(&self, partition: PartitionId) -> bool {
        let content = lock(&self.content);
        content.files.range((partition, Arc::from(""))..).next().is_some_and(|(id, _)| id.0 == partition)
    }
}
