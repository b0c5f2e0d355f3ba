//! Copies of a shared store's Parquet files, on the disks of their partition's owner and of its standby. Other nodes ask these, which
//! are nearer than the store.
//!
//! Invariant: a copy is used only if it has the checksum in its name, and whatever fails here is read from the store. After a purge
//! nothing comes in that was read before it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::codec;
use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use tracing::debug;

use super::embedded_shelf::{FileId, Shelf};
use super::file_store::FileStore;
use crate::TierError;

/// Files that are read for other nodes at once.
const SERVED_AT_ONCE: usize = 32;
const KEEP_TIMEOUT: Duration = Duration::from_millis(100);

/// What a partition's owner is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedCopy {
    /// The newest that it has seen.
    Root,
    /// By its path in the store.
    File(String),
    /// Its `CopiedFile`s, once it has fetched all that it has room for.
    List,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFile {
    pub path: Arc<str>,
    /// `None`: the store has not said it.
    pub bytes: Option<u64>,
}

/// The nodes that compute partitions.
pub trait CopyOwners: Send + Sync {
    fn is_this_node(&self, partition: PartitionId) -> bool;

    /// Would this node take the partition over?
    fn is_standby(&self, partition: PartitionId) -> bool;

    /// Asks the owner, and for a file then the standby, but never this node. `None`: they give nothing in time.
    fn ask(&self, partition: PartitionId, wanted: WantedCopy) -> BoxFuture<'_, Option<Bytes>>;
}

pub struct FileCopies {
    shelf: Arc<Shelf>,
    owners: Arc<dyn CopyOwners>,
    /// Held while a file is put or removed, so that the shelf knows every file, and a purge finds it.
    changing: Arc<Mutex<()>>,
    purges: AtomicU64,
    serving: Semaphore,
    /// The partitions whose files this node has fetched as their owner.
    filled: std::sync::Mutex<BTreeSet<PartitionId>>,
}

impl FileCopies {
    pub fn new(shelf: Shelf, owners: Arc<dyn CopyOwners>) -> Self {
        Self {
            shelf: Arc::new(shelf),
            owners,
            changing: Arc::default(),
            purges: AtomicU64::new(0),
            serving: Semaphore::new(SERVED_AT_ONCE),
            filled: Default::default(),
        }
    }

    fn keeps(&self, partition: PartitionId) -> bool {
        self.owners.is_this_node(partition) || self.owners.is_standby(partition)
    }

    pub(super) fn is_owner(&self, partition: PartitionId) -> bool {
        self.owners.is_this_node(partition)
    }

    pub(super) async fn owners_root(&self, partition: PartitionId) -> Option<Bytes> {
        self.owners.ask(partition, WantedCopy::Root).await
    }

    /// From the nearest place that has it whole. What the store gives may be damaged.
    pub(super) async fn get(
        &self,
        store: &dyn FileStore,
        file: FileId,
        is_whole: impl Fn(&Bytes) -> bool,
    ) -> Result<Option<Bytes>, TierError> {
        let mut copy = self.shelf.get(&file, None).await.ok().flatten().filter(&is_whole);
        if copy.is_none() {
            copy = self.owners.ask(file.0, WantedCopy::File(file.1.to_string())).await.filter(is_whole);
        }
        match copy {
            Some(copy) => Ok(Some(copy)),
            None => self.fetch(store, file).await,
        }
    }

    /// For another node, which checks it.
    pub(super) async fn serve(&self, store: &dyn FileStore, file: FileId) -> Option<Bytes> {
        let _turn = self.serving.try_acquire().ok().filter(|_| self.keeps(file.0))?;
        match self.shelf.get(&file, None).await {
            Ok(Some(copy)) => Some(copy),
            _ if self.is_owner(file.0) => self.fetch(store, file).await.ok().flatten(),
            _ => None,
        }
    }

    /// For the standby.
    pub(super) fn list(&self, partition: PartitionId) -> Option<Vec<CopiedFile>> {
        let is_filled = self.owners.is_this_node(partition) && lock(&self.filled).contains(&partition);
        let copied = |file: FileId| CopiedFile { bytes: self.shelf.size(&file), path: file.1 };
        is_filled.then(|| self.shelf.of(partition).into_iter().rev().map(copied).collect())
    }

    /// Fetches what queries may read of this partition, if this node owns it and has not done so. `stored`: lists that.
    pub(super) async fn fill(
        &self,
        store: &dyn FileStore,
        partition: PartitionId,
        stored: impl Future<Output = Result<Vec<CopiedFile>, TierError>>,
    ) -> Result<(), TierError> {
        if !self.owners.is_this_node(partition) || lock(&self.filled).contains(&partition) {
            return Ok(());
        }
        let purges = self.purges.load(Ordering::SeqCst);
        // What is written meanwhile may not be listed.
        let earlier = self.shelf.of(partition);
        self.mirror(store, partition, earlier, stored.await?).await?;
        if self.purges.load(Ordering::SeqCst) == purges {
            lock(&self.filled).insert(partition);
        }
        Ok(())
    }

    /// Keeps what the partition's owner keeps, if this node is its standby. The files come from the store, which has nothing
    /// that is erased.
    pub(super) async fn follow_owner(&self, store: &dyn FileStore, partition: PartitionId) -> Result<(), TierError> {
        if !self.owners.is_standby(partition) {
            return Ok(());
        }
        let listed = self.owners.ask(partition, WantedCopy::List).await;
        let Some(files) = listed.and_then(|bytes| codec::decode("copies", &bytes).ok()) else { return Ok(()) };
        self.mirror(store, partition, self.shelf.of(partition), files).await
    }

    /// Removes those of `earlier` that are not wanted, and fetches the wanted ones in their order. They take only free room,
    /// and come one at a time for a partition, so queries lose nothing by it.
    async fn mirror(
        &self,
        store: &dyn FileStore,
        partition: PartitionId,
        mut earlier: Vec<FileId>,
        wanted: Vec<CopiedFile>,
    ) -> Result<(), TierError> {
        let paths: HashSet<_> = wanted.iter().map(|file| &file.path).collect();
        earlier.retain(|file| !paths.contains(&file.1));
        self.discard(earlier).await;
        for CopiedFile { path, bytes } in wanted {
            let file = (partition, path);
            if self.shelf.size(&file).is_some() || bytes.unwrap_or(1) > self.shelf.room() {
                continue;
            }
            let purges = self.purges.load(Ordering::SeqCst);
            let Some(bytes) = store.get(&file.1).await? else { continue };
            if bytes.len() as u64 > self.shelf.room() || !self.keep(file, bytes, purges).await {
                break;
            }
        }
        Ok(())
    }

    async fn fetch(&self, store: &dyn FileStore, file: FileId) -> Result<Option<Bytes>, TierError> {
        let purges = self.purges.load(Ordering::SeqCst);
        let Some(bytes) = store.get(&file.1).await? else { return Ok(None) };
        // A query does not wait for a slow disk.
        let _ = timeout(KEEP_TIMEOUT, self.keep(file, bytes.clone(), purges)).await;
        Ok(Some(bytes))
    }

    /// The copy is kept in any case: queries need a file while it waits in the spool.
    pub(super) async fn put(&self, store: &dyn FileStore, file: FileId, bytes: Bytes) -> Result<(), TierError> {
        let purges = self.purges.load(Ordering::SeqCst);
        let stored = store.put(&file.1, bytes.clone()).await;
        if self.shelf.size(&file).is_none() {
            self.keep(file, bytes, purges).await;
        }
        stored
    }

    /// `purges`: their number before the store was asked. False: it is not kept.
    async fn keep(&self, file: FileId, bytes: Bytes, purges: u64) -> bool {
        if !self.keeps(file.0) {
            return false;
        }
        let changing = self.changing.clone().lock_owned().await;
        if self.purges.load(Ordering::SeqCst) != purges {
            return false;
        }
        // The disk goes on writing if the caller gives up, so the shelf must go on, too.
        let shelf = self.shelf.clone();
        let put = tokio::spawn(async move {
            let _changing = changing;
            shelf.put_evicting(file, bytes).await
        });
        let Ok(Err(error)) = put.await else { return true };
        debug!(%error, "cannot keep a copy of a file of the cold tier");
        // The disk may be full, and all else on it matters more.
        self.discard(self.shelf.all()).await;
        false
    }

    /// A copy that stays is removed by the next purge.
    pub(super) async fn discard(&self, files: Vec<FileId>) {
        for file in files {
            let _changing = self.changing.lock().await;
            let _ = self.shelf.remove(&file).await;
        }
    }

    /// Those of partitions that have moved. This node would not hear when their files are removed.
    pub async fn release(&self) {
        lock(&self.filled).retain(|partition| self.owners.is_this_node(*partition));
        self.discard(self.shelf.all().into_iter().filter(|file| !self.keeps(file.0)).collect()).await;
    }

    /// Removes all: they may hold rows of a key that is erased.
    pub async fn purge(&self) -> Result<(), TierError> {
        let _changing = self.changing.lock().await;
        self.purges.fetch_add(1, Ordering::SeqCst);
        lock(&self.filled).clear();
        for file in self.shelf.all() {
            self.shelf.remove(&file).await?;
        }
        Ok(())
    }
}
