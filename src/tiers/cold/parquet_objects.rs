//! Files and roots of the cold tier in a store, and the requests for them.
//!
//! ```text
//!  partition=7/roots/00000000000000000012            names all files of the partition; the highest number counts
//!  partition=7/gmv_day/2026-11-22.4-38654705665-2873419206.parquet   first day, write, checksum
//!  archive/partition=7/orders/4-17.parquet           rows of a table; the partition's snapshot names them
//! ```
//!
//! Invariant: files never change, and a root is put only if nobody else has put one of that number. Old roots are removed, so one
//! that is put counts only if there is no higher one.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::{self, StreamExt};
use holdfast_model::block::Day;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{PartitionId, Tip};
use holdfast_runtime::locks::{read, write};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tracing::{debug, warn};

use super::TIER;
use super::file_index::FileEntry;
use super::file_store::{FileStore, ListedFile};
use super::parquet_copies::{FileCopies, WantedCopy};
use super::parquet_read::DecodedFiles;
use super::root::Root;
use crate::TierError;
use crate::cache::sharded_cache::ShardedCache;

/// Requests of one call at a time.
pub const REQUESTS: usize = 8;
/// How often a read begins again because what it reads was replaced.
pub const READ_ATTEMPTS: usize = 5;

/// Few enough rows to write a file again for a late change, and enough that a year has few files.
pub const FILE_ROWS: usize = 32_768;

/// How the store is used.
#[derive(Debug, Clone, Copy)]
pub struct FileStoreOptions {
    /// Other processes write there, too.
    pub is_shared: bool,
    /// Memory for files read recently.
    pub memory_bytes: usize,
    /// Threads that work on files at a time; 0: the caller's own.
    pub workers: usize,
    /// Rows of a file, about.
    pub file_rows: usize,
}

#[derive(Clone)]
pub struct Objects {
    pub(super) store: Arc<dyn FileStore>,
    pub options: FileStoreOptions,
    partitions: Arc<[Partition]>,
    recent: Arc<ShardedCache<String, Bytes>>,
    pub(super) decoded: Arc<DecodedFiles>,
    pub(super) copies: OnceLock<Arc<FileCopies>>,
}

#[derive(Default)]
struct Partition {
    /// One write at a time.
    writing: Mutex<()>,
    /// The newest root that this process has seen.
    known: RwLock<Option<Arc<NumberedRoot>>>,
    /// The next root was put without an answer, and may yet arrive.
    may_have_next: AtomicBool,
}

/// A root and its number; zero: there is none yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NumberedRoot {
    pub number: u64,
    pub root: Root,
}

impl NumberedRoot {
    /// That of its record.
    pub fn version(&self) -> Option<Tip> {
        self.root.state.record.as_ref().map(|record| record.version)
    }
}

/// What became of a root that was put.
pub enum Committed {
    Yes(Arc<NumberedRoot>),
    /// This one counts instead.
    No(Arc<NumberedRoot>),
}

/// Why files of results cannot be read.
#[derive(Debug, Clone)]
pub enum ReadError {
    /// The file of this path is not there. Mostly a newer root has replaced it.
    Gone(String),
    /// With the file's path.
    Damaged(String, CodecError),
    Tier(TierError),
}

impl From<TierError> for ReadError {
    fn from(error: TierError) -> Self {
        Self::Tier(error)
    }
}

impl ReadError {
    pub fn of_tier(self) -> TierError {
        match self {
            ReadError::Gone(place) => {
                TierError::Damaged { tier: TIER, place, source: CodecError::malformed("Parquet file", "it is missing") }
            }
            ReadError::Damaged(place, source) => TierError::Damaged { tier: TIER, place, source },
            ReadError::Tier(error) => error,
        }
    }
}

pub fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: TIER, reason: reason.to_string() }
}

impl Objects {
    pub fn new(store: Arc<dyn FileStore>, options: FileStoreOptions, partitions: u16) -> Self {
        // The system's page cache has the bytes of local files.
        let undecoded_bytes = if options.is_shared { options.memory_bytes / 2 } else { 0 };
        Self {
            store,
            options,
            partitions: (0..partitions).map(|_| Partition::default()).collect(),
            recent: ShardedCache::new(undecoded_bytes).into(),
            decoded: DecodedFiles::new(options.memory_bytes - undecoded_bytes, options.workers).into(),
            copies: OnceLock::new(),
        }
    }

    /// With the same memory and copies.
    pub fn with_store(&self, store: Arc<dyn FileStore>) -> Self {
        Self { store, ..self.clone() }
    }

    pub fn forget_files(&self) {
        self.recent.clear();
        self.decoded.clear();
    }

    /// The newest roots that this process has seen.
    pub fn seen(&self) -> impl Iterator<Item = Arc<NumberedRoot>> {
        self.partitions.iter().filter_map(|partition| read(&partition.known).clone())
    }

    /// Waits until no other write of the partition is under way here.
    pub async fn turn(&self, partition: PartitionId) -> tokio::sync::MutexGuard<'_, ()> {
        self.partition(partition).writing.lock().await
    }

    fn partition(&self, id: PartitionId) -> &Partition {
        &self.partitions[usize::from(id.0)]
    }

    /// A file of results, if it is as it was written.
    pub async fn file(&self, partition: PartitionId, path: &str, file: &FileEntry) -> Result<Bytes, ReadError> {
        let path = path.to_owned();
        if let Some(bytes) = self.recent.get(&path) {
            return Ok(bytes);
        }
        let found = match file.has_checksum() {
            true => self.read_or_copy(partition, &path, |bytes| file.verify(bytes).is_ok()).await?,
            false => self.read(&path).await?,
        };
        let Some(bytes) = found else { return Err(ReadError::Gone(path)) };
        if let Err(error) = file.verify(&bytes) {
            return Err(ReadError::Damaged(path, error));
        }
        self.recent.insert(path, bytes.clone(), bytes.len());
        Ok(bytes)
    }

    /// Without keeping it in memory.
    pub async fn read(&self, path: &str) -> Result<Option<Bytes>, TierError> {
        self.store.get(path).await
    }

    /// As `read`, but a copy that is whole will do.
    pub async fn read_or_copy(
        &self,
        partition: PartitionId,
        path: &str,
        is_whole: impl Fn(&Bytes) -> bool,
    ) -> Result<Option<Bytes>, TierError> {
        match self.copies.get() {
            Some(copies) => copies.get(&*self.store, (partition, path.into()), is_whole).await,
            None => self.read(path).await,
        }
    }

    /// For a node that takes this one for the partition's owner.
    pub async fn copy(&self, partition: PartitionId, wanted: WantedCopy) -> Option<Bytes> {
        let known = read(&self.partitions.get(usize::from(partition.0))?.known).clone();
        match wanted {
            WantedCopy::Root => Some(codec::encode(&*known?).into()),
            WantedCopy::List => Some(codec::encode(&self.copies.get()?.list(partition)?).into()),
            WantedCopy::File(path) => self.copies.get()?.serve(&*self.store, (partition, path.into())).await,
        }
    }

    /// A part of a file, without keeping it in memory.
    pub async fn read_part(&self, path: &str, part: Range<u64>) -> Result<Option<Bytes>, TierError> {
        self.store.get_part(path, part).await
    }

    pub async fn put(&self, path: &str, bytes: Bytes) -> Result<(), TierError> {
        self.store.put(path, bytes).await
    }

    /// Of a file with a checksum in its name, which queries may read.
    pub async fn put_and_copy(&self, partition: PartitionId, path: &str, bytes: Bytes) -> Result<(), TierError> {
        match self.copies.get() {
            Some(copies) => copies.put(&*self.store, (partition, path.into()), bytes).await,
            None => self.put(path, bytes).await,
        }
    }

    /// All files and roots of a partition.
    pub async fn list(&self, partition: PartitionId) -> Result<Vec<ListedFile>, TierError> {
        self.store.list(&partition_folder(partition)).await
    }

    /// The names of a partition's files in a folder of the archive.
    pub async fn archived(&self, partition: PartitionId, folder: Arc<str>) -> Result<Vec<Arc<str>>, TierError> {
        let all = archive_folder(partition);
        let path = if folder.is_empty() { all.clone() } else { archive_path(partition, &folder)? };
        let listed = self.store.list(&path).await?;
        let name = |file: &ListedFile| Some(file.path.strip_prefix(&all)?.strip_prefix('/')?.into());
        Ok(listed.iter().filter_map(name).collect())
    }

    /// Tries all, and gives the first failure.
    pub async fn remove(&self, partition: PartitionId, paths: Vec<String>) -> Result<(), TierError> {
        if let Some(copies) = self.copies.get() {
            copies.discard(paths.iter().map(|path| (partition, path.as_str().into())).collect()).await;
        }
        let removals = stream::iter(paths).map(|path| async move { self.store.remove(&path).await });
        removals.buffer_unordered(REQUESTS).collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Removes files of results. One that stays is found again when the partition has a new owner.
    pub async fn discard(&self, partition: PartitionId, paths: Vec<String>) {
        if let Err(error) = self.remove(partition, paths).await {
            debug!(%error, "cannot remove a file of the cold tier");
        }
    }

    /// The root of this version, which the partition's owner has named; else the newest.
    pub async fn root_of(&self, partition: PartitionId, version: Tip) -> Result<Arc<NumberedRoot>, TierError> {
        let known = read(&self.partition(partition).known).clone();
        let is_owner = self.copies.get().is_some_and(|copies| copies.is_owner(partition));
        // An owner names the version before an emission until that has removed the files that it replaced.
        let suffices = |root: &NumberedRoot| root.version() >= Some(version);
        if let Some(known) = known.filter(|known| known.version() == Some(version) || is_owner && suffices(known)) {
            return Ok(known);
        }
        let found = async {
            let copy = OptionFuture::from(self.copies.get().map(|copies| copies.owners_root(partition))).await;
            match copy.flatten().and_then(|bytes| codec::decode("root", &bytes).ok()).filter(suffices) {
                Some(root) => Ok(root),
                None => self.fetch(partition).await,
            }
        };
        self.remember(partition, found).await
    }

    /// The last root that the partition's owner has seen, since no other process writes. Without an owner, the store's newest.
    pub async fn newest(&self, partition: PartitionId) -> Result<Arc<NumberedRoot>, TierError> {
        let of_owner = match self.copies.get() {
            Some(copies) if copies.is_owner(partition) => read(&self.partition(partition).known).clone(),
            Some(copies) => copies.owners_root(partition).await.and_then(|bytes| codec::decode("root", &bytes).ok()),
            None => None,
        };
        match of_owner.filter(|root| root.version().is_some()) {
            Some(root) => Ok(root),
            None => self.load(partition).await,
        }
    }

    /// Reads the newest root, and remembers it.
    pub async fn load(&self, partition: PartitionId) -> Result<Arc<NumberedRoot>, TierError> {
        self.remember(partition, self.fetch(partition)).await
    }

    async fn remember(
        &self,
        partition: PartitionId,
        found: impl Future<Output = Result<NumberedRoot, TierError>>,
    ) -> Result<Arc<NumberedRoot>, TierError> {
        let number = |known: &Option<Arc<NumberedRoot>>| known.as_ref().map(|known| known.number);
        let before = number(&read(&self.partition(partition).known));
        let found = Arc::new(found.await?);
        let mut known = write(&self.partition(partition).known);
        // A write may have put a newer one meanwhile. Otherwise a lower number means that the store has lost roots.
        if number(&known) == before || number(&known) < Some(found.number) {
            *known = Some(found.clone());
        }
        Ok(found)
    }

    /// Reads the newest root. A damaged one names no files.
    pub async fn fetch(&self, partition: PartitionId) -> Result<NumberedRoot, TierError> {
        let mut path = String::new();
        for _ in 0..READ_ATTEMPTS {
            let Some(number) = self.newest_root(partition, 0).await? else { return Ok(NumberedRoot::default()) };
            path = root_path(partition, number);
            // Without it there is a newer one by now.
            let Some(bytes) = self.store.get(&path).await? else { continue };
            let root = codec::decode("root", &bytes).unwrap_or_else(|error| {
                warn!(file = path, %error, "a root of the cold tier is damaged; the partition's owner writes its results again");
                Root::default()
            });
            return Ok(NumberedRoot { number, root });
        }
        Err(unavailable(format!("{path} is listed, but cannot be read: its roots change too fast")))
    }

    /// The highest number above `after`.
    pub async fn newest_root(&self, partition: PartitionId, after: u64) -> Result<Option<u64>, TierError> {
        let listed = self.store.list(&format!("{}/roots", partition_folder(partition))).await?;
        Ok(listed.iter().filter_map(|file| root_number(&file.path)).filter(|number| *number > after).max())
    }

    pub async fn known(&self, partition: PartitionId) -> Result<Arc<NumberedRoot>, TierError> {
        let Partition { known, may_have_next, .. } = self.partition(partition);
        let known = read(known).clone().filter(|_| !may_have_next.load(Ordering::SeqCst));
        match known {
            Some(known) => Ok(known),
            None => self.load(partition).await.inspect(|_| may_have_next.store(false, Ordering::SeqCst)),
        }
    }

    /// Puts the root that follows `before`.
    pub async fn commit(
        &self,
        partition: PartitionId,
        before: &NumberedRoot,
        root: Root,
    ) -> Result<Committed, TierError> {
        let number = before.number + 1;
        let is_there = match self.store.create(&root_path(partition, number), codec::encode(&root).into()).await {
            Ok(is_there) => is_there,
            Err(error) => {
                self.partition(partition).may_have_next.store(true, Ordering::SeqCst);
                return Err(error);
            }
        };
        if !is_there || (self.options.is_shared && self.newest_root(partition, number).await?.is_some()) {
            let found = self.load(partition).await?;
            // An earlier attempt of this request may have put it.
            let is_ours = found.number == number && found.root == root;
            return Ok(if is_ours { Committed::Yes(found) } else { Committed::No(found) });
        }
        let root = Arc::new(NumberedRoot { number, root });
        *write(&self.partition(partition).known) = Some(root.clone());
        Ok(Committed::Yes(root))
    }
}

fn partition_folder(partition: PartitionId) -> String {
    format!("partition={partition}")
}

/// Numbers have one length, so that the order of names is theirs.
pub fn root_path(partition: PartitionId, number: u64) -> String {
    format!("{}/roots/{number:020}", partition_folder(partition))
}

pub fn root_number(path: &str) -> Option<u64> {
    let (folder, name) = path.rsplit_once('/')?;
    name.parse().ok().filter(|_| folder.ends_with("/roots"))
}

fn day_name(day: Day) -> String {
    let date = chrono::DateTime::from_timestamp(i64::from(day) * 86_400, 0);
    date.map_or_else(|| day.to_string(), |date| date.format("%Y-%m-%d").to_string())
}

/// The archive has a folder of its own, beside those of the partitions' results.
pub fn archive_folder(partition: PartitionId) -> String {
    format!("archive/{}", partition_folder(partition))
}

pub fn archive_path(partition: PartitionId, name: &str) -> Result<String, TierError> {
    let is_plain = |part: &str| {
        part.starts_with(|first: char| first.is_alphanumeric() || first == '_')
            && part.chars().all(|letter| letter.is_alphanumeric() || "_-.".contains(letter))
    };
    match name.split('/').all(is_plain) {
        true => Ok(format!("{}/{name}", archive_folder(partition))),
        false => Err(unavailable(format!("'{name}' is not the name of a file in the archive"))),
    }
}

/// `table`: the metric table's name.
pub fn file_path(partition: PartitionId, table: &str, file: &FileEntry) -> String {
    let (tip, checksum) = file.made_by;
    let name = format!("{}.{}-{}-{checksum}.parquet", day_name(file.first.0), tip.epoch, tip.number);
    format!("{}/{table}/{name}", partition_folder(partition))
}
