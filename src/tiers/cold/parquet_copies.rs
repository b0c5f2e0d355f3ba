//! Copies of a shared store's Parquet files, on the disk of their partition's owner. Other nodes ask that owner, which is nearer
//! than the store.
//!
//! Invariant: a copy is used only if it has the checksum in its name, and whatever fails here is read from the store. After a purge
//! nothing comes in that was read before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::id::PartitionId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tracing::debug;

use super::embedded_shelf::{FileId, Shelf};
use super::file_store::FileStore;
use crate::TierError;

/// Files that are read for other nodes at once.
const SERVED_AT_ONCE: usize = 32;

/// What a partition's owner is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedCopy {
    /// The newest that it has seen.
    Root,
    /// By its path in the store.
    File(String),
}

/// The nodes that compute partitions.
pub trait CopyOwners: Send + Sync {
    fn is_this_node(&self, partition: PartitionId) -> bool;

    /// `None`: this node is the owner, or the owner gives nothing in time.
    fn ask(&self, partition: PartitionId, wanted: WantedCopy) -> BoxFuture<'_, Option<Bytes>>;
}

pub struct FileCopies {
    shelf: Arc<Shelf>,
    owners: Arc<dyn CopyOwners>,
    /// Held while a file is put or removed, so that the shelf knows every file, and a purge finds it.
    changing: Arc<Mutex<()>>,
    purges: AtomicU64,
    serving: Semaphore,
}

impl FileCopies {
    pub fn new(shelf: Shelf, owners: Arc<dyn CopyOwners>) -> Self {
        Self {
            shelf: Arc::new(shelf),
            owners,
            changing: Arc::default(),
            purges: AtomicU64::new(0),
            serving: Semaphore::new(SERVED_AT_ONCE),
        }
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
        let copy = match self.owners.is_this_node(file.0) {
            true => self.shelf.get(&file, None).await.ok().flatten(),
            false => self.owners.ask(file.0, WantedCopy::File(file.1.to_string())).await,
        };
        match copy.filter(is_whole) {
            Some(copy) => Ok(Some(copy)),
            None => self.fetch(store, file).await,
        }
    }

    /// For another node, which checks it.
    pub(super) async fn serve(&self, store: &dyn FileStore, file: FileId) -> Option<Bytes> {
        let _turn = self.serving.try_acquire().ok().filter(|_| self.owners.is_this_node(file.0))?;
        match self.shelf.get(&file, None).await {
            Ok(Some(copy)) => Some(copy),
            _ => self.fetch(store, file).await.ok().flatten(),
        }
    }

    async fn fetch(&self, store: &dyn FileStore, file: FileId) -> Result<Option<Bytes>, TierError> {
        let purges = self.purges.load(Ordering::SeqCst);
        let Some(bytes) = store.get(&file.1).await? else { return Ok(None) };
        self.keep(file, bytes.clone(), purges).await;
        Ok(Some(bytes))
    }

    pub(super) async fn put(&self, store: &dyn FileStore, file: FileId, bytes: Bytes) -> Result<(), TierError> {
        let purges = self.purges.load(Ordering::SeqCst);
        store.put(&file.1, bytes.clone()).await?;
        self.keep(file, bytes, purges).await;
        Ok(())
    }

    /// `purges`: their number before the store was asked.
    async fn keep(&self, file: FileId, bytes: Bytes, purges: u64) {
        if !self.owners.is_this_node(file.0) {
            return;
        }
        let changing = self.changing.clone().lock_owned().await;
        if self.purges.load(Ordering::SeqCst) != purges {
            return;
        }
        // The disk goes on writing if the caller gives up, so the shelf must go on, too.
        let shelf = self.shelf.clone();
        let put = tokio::spawn(async move {
            let _changing = changing;
            shelf.put_evicting(file, bytes).await
        });
        if let Ok(Err(error)) = put.await {
            debug!(%error, "cannot keep a copy of a file of the cold tier");
            // The disk may be full, and all else on it matters more.
            self.discard(self.shelf.all()).await;
        }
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
        self.discard(self.shelf.all().into_iter().filter(|file| !self.owners.is_this_node(file.0)).collect()).await;
    }

    /// Removes all: they may hold rows of a key that is erased.
    pub async fn purge(&self) -> Result<(), TierError> {
        let _changing = self.changing.lock().await;
        self.purges.fetch_add(1, Ordering::SeqCst);
        for file in self.shelf.all() {
            self.shelf.remove(&file).await?;
        }
        Ok(())
    }
}
