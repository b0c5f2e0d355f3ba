//! The cold tier as Parquet files in a folder, a bucket or another store. Files are read in `parquet_read`, and written in `parquet_write`.
//!
//! Invariant: a read is of one root. If a file is gone, there is a newer root, and the read begins again. No file is decoded before its
//! checksum is checked. If one is damaged or missing, the error names it, the partition begins from scratch, and its owner writes everything again.

use std::cmp::Reverse;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_model::metric::MetricTable;
use holdfast_model::staged_copy::cold_tables;
use holdfast_model::window::Calendar;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::file_index::FileEntry;
use super::file_store::FileStore;
use super::no_store::NoStore;
use super::parquet_copies::{CopiedFile, FileCopies, WantedCopy};
use super::parquet_documents::DocumentMirror;
use super::parquet_folder::ObjectFolder;
use super::parquet_objects::{
    Committed, FILE_ROWS, FileStoreOptions, NumberedRoot, Objects, READ_ATTEMPTS, ReadError, archive_folder,
    archive_path, file_path, unavailable,
};
use super::parquet_read::FilesRead;
use super::root::{DocumentState, DocumentsNote, Root};
use super::{Cold, ColdQuery, ColdRead, PartitionFiles};
use crate::archive::checksum_in;
use crate::metric_tables::MetricTables;
use crate::{SinkHead, SinkWrite, TierError, TierFuture, TierUsage};

/// Partitions whose copies are fetched at a time.
const REFRESHED_AT_ONCE: usize = 4;

#[derive(Clone)]
pub struct ParquetStore {
    pub(super) objects: Arc<Objects>,
    pub(super) calendar: Calendar,
    tables: Arc<MetricTables<Arc<MetricTable>>>,
    workers: Arc<Semaphore>,
    /// Shows all rows to people, too.
    pub(super) mirror: Option<Arc<DocumentMirror>>,
}

/// Decodes a file. Those of earlier releases have no checksum, and Parquet's reader panics at some kinds of damage.
pub(super) fn decoded<T>(path: String, decode: impl FnOnce() -> Result<T, CodecError>) -> Result<T, ReadError> {
    let decoded = catch_unwind(AssertUnwindSafe(decode));
    let decoded = decoded.unwrap_or_else(|_| Err(CodecError::malformed("Parquet file", "it cannot be decoded")));
    decoded.map_err(|error| ReadError::Damaged(path, error))
}

fn defined(catalog: &Catalog) -> impl Iterator<Item = (MetricTableId, Arc<MetricTable>)> {
    cold_tables(catalog).map(|table| (table.id, table))
}

impl ParquetStore {
    /// In a store that several processes use.
    pub fn shared(
        store: Arc<dyn FileStore>,
        partitions: u16,
        catalog: &Catalog,
        (memory_bytes, workers): (usize, usize),
    ) -> Self {
        let options = FileStoreOptions { is_shared: true, memory_bytes, workers, file_rows: FILE_ROWS };
        Self::new(store, options, partitions, catalog)
    }

    pub fn new(store: Arc<dyn FileStore>, options: FileStoreOptions, partitions: u16, catalog: &Catalog) -> Self {
        Self {
            objects: Arc::new(Objects::new(store, options, partitions)),
            calendar: catalog.calendar().clone(),
            tables: Arc::new(MetricTables::new(defined(catalog))),
            workers: Arc::new(Semaphore::new(options.workers.max(1))),
            mirror: None,
        }
    }

    /// In this process's memory, without threads or timers.
    pub fn in_memory(partitions: u16, catalog: &Catalog) -> Self {
        let options = FileStoreOptions { is_shared: false, memory_bytes: 1 << 20, workers: 0, file_rows: FILE_ROWS };
        let folder = ObjectFolder::new(object_store::memory::InMemory::new(), None);
        Self::new(Arc::new(folder), options, partitions, catalog)
    }

    /// The size of all files, as far as this process knows them.
    pub fn usage(&self) -> TierUsage {
        let bytes = |known: Arc<NumberedRoot>| known.root.all_files().map(|file| u64::from(file.bytes)).sum::<u64>();
        TierUsage { disk_bytes: self.objects.seen().map(bytes).sum(), memory_bytes: 0 }
    }

    pub(super) fn table(&self, id: MetricTableId) -> Result<Arc<MetricTable>, TierError> {
        self.tables.get(id).ok_or_else(|| unavailable("a metric is not defined here"))
    }

    /// A file's path and its checked bytes.
    pub(super) async fn content(&self, partition: PartitionId, file: &FileEntry) -> Result<(String, Bytes), ReadError> {
        let path = file_path(partition, &self.table(file.table)?.name, file);
        let bytes = self.objects.file(partition, &path, file).await?;
        Ok((path, bytes))
    }

    /// Runs work on files away from the caller's thread, which has others to serve.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TierError> {
        if self.objects.options.workers == 0 {
            return Ok(work());
        }
        let _worker = self.workers.acquire().await.map_err(unavailable)?;
        spawn_blocking(work).await.map_err(unavailable)
    }

    /// Forgets a partition's files, because one of them cannot be read. Its owner finds that its writes are lost, and writes everything
    /// again.
    pub(super) async fn begin_anew(
        &self,
        partition: PartitionId,
        before: &NumberedRoot,
        cause: &TierError,
    ) -> Result<(), TierError> {
        // Documents must not go back to earlier versions.
        let documents = DocumentsNote { state: DocumentState::Unknown, ..before.root.documents };
        // Otherwise a newer root has replaced the file.
        if let Committed::Yes(after) =
            self.objects.commit(partition, before, Root { documents, ..Root::default() }).await?
        {
            warn!(%partition, %cause, "the cold tier lost a file of results; the partition's owner writes them again");
            self.discard_unnamed(partition, (before, &after), &[]).await;
        }
        Ok(())
    }

    async fn read_now(&self, partition: PartitionId, query: ColdQuery) -> Result<ColdRead, TierError> {
        let expected = query.newer.as_ref().map(|newer| newer.than);
        let mut known = match expected {
            _ if !self.objects.options.is_shared => self.objects.known(partition).await?,
            Some(version) => self.objects.root_of(partition, version).await?,
            None => self.objects.newest(partition).await?,
        };
        for _ in 0..READ_ATTEMPTS {
            // By other rules of the time zone, this process would take rows for those of another day.
            let record = known.root.state.record.clone().filter(|record| record.is_cut_by(self.calendar.mark()));
            if record.is_none() || expected.is_some_and(|expected| known.version() != Some(expected)) {
                return Ok(ColdRead { record, rows: Vec::new() });
            }
            let error = match FilesRead::rows(self, partition, &known.root, &query).await {
                Ok(rows) => return Ok(ColdRead { record, rows }),
                Err(ReadError::Tier(error)) => return Err(error),
                Err(error) => error.of_tier(),
            };
            let newest = self.objects.load(partition).await?;
            if newest.number == known.number {
                // If this fails, the next read finds the same damage.
                let _ = self.begin_anew(partition, &known, &error).await;
                return Err(error);
            }
            known = newest;
        }
        Err(unavailable("its files change too fast to be read"))
    }

    /// From now on. Only the first call counts.
    pub fn use_copies(&self, copies: Arc<FileCopies>) {
        self.objects.copies.get_or_init(|| copies);
    }

    /// For another node.
    pub async fn copy(&self, partition: PartitionId, wanted: WantedCopy) -> Option<Bytes> {
        self.objects.copy(partition, wanted).await
    }

    /// Brings the copies up to date: first those of this node's partitions, then those that it would take over.
    pub async fn refresh_copies(&self, partitions: u16) -> Result<(), TierError> {
        let Some(copies) = self.objects.copies.get() else { return Ok(()) };
        let store = &*self.objects.store;
        let all = || stream::iter(0..partitions).map(|partition| Ok(PartitionId(partition)));
        let fill = |partition| copies.fill(store, partition, self.queried_files(partition));
        all().try_for_each_concurrent(REFRESHED_AT_ONCE, fill).await?;
        all().try_for_each_concurrent(REFRESHED_AT_ONCE, |partition| copies.follow_owner(store, partition)).await
    }

    /// Those with a checksum: results, then rows, each with the latest first.
    async fn queried_files(&self, partition: PartitionId) -> Result<Vec<CopiedFile>, TierError> {
        let mut results = self.objects.fetch(partition).await?.root.files;
        results.sort_by_key(|file| Reverse(file.last.0));
        let result = |file: &FileEntry| {
            let path = file_path(partition, &self.table(file.table).ok()?.name, file);
            file.has_checksum().then(|| CopiedFile { path: path.into(), bytes: Some(file.bytes.into()) })
        };
        let mut rows = self.objects.store.list(&archive_folder(partition)).await?;
        rows.retain(|file| checksum_in(&file.path).is_some());
        rows.sort_by_key(|file| Reverse(file.written_ms));
        let rows = rows.into_iter().map(|file| CopiedFile { path: file.path.into(), bytes: None });
        Ok(results.iter().filter_map(result).chain(rows).collect())
    }

    /// Drops what memory and this node's disk have of files: they may hold rows of a key that is erased.
    pub async fn forget_files(&self) -> Result<(), TierError> {
        if let Some(copies) = self.objects.copies.get() {
            copies.purge().await?;
        }
        self.objects.forget_files();
        Ok(())
    }
}

impl Cold for ParquetStore {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.head_now(partition).boxed()
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.write_now(partition, write).boxed()
    }

    fn read(&self, partition: PartitionId, query: ColdQuery) -> TierFuture<'_, ColdRead> {
        self.read_now(partition, query).boxed()
    }

    fn file_or_copy(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        let Some(checksum) = checksum_in(&name) else { return self.file(partition, name) };
        let is_whole = move |bytes: &Bytes| crc32fast::hash(bytes) == checksum;
        async move { self.objects.read_or_copy(partition, &archive_path(partition, &name)?, is_whole).await }.boxed()
    }

    fn copies(&self) -> Option<Arc<dyn Cold>> {
        self.objects.copies.get()?;
        Some(Arc::new(Self { objects: self.objects.with_store(Arc::new(NoStore)).into(), ..self.clone() }))
    }

    fn define(&self, catalog: &Catalog) {
        self.tables.define(defined(catalog));
        if let Some(mirror) = &self.mirror {
            mirror.documents.define(catalog);
        }
    }
}

impl PartitionFiles for ParquetStore {
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()> {
        async move {
            let path = archive_path(partition, &name)?;
            match checksum_in(&name) {
                Some(_) => self.objects.put_and_copy(partition, &path, bytes).await,
                None => self.objects.put(&path, bytes).await,
            }
        }
        .boxed()
    }

    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        async move { self.objects.read(&archive_path(partition, &name)?).await }.boxed()
    }

    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        async move { self.objects.read_part(&archive_path(partition, &name)?, part).await }.boxed()
    }

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        async move {
            let paths = names.iter().map(|name| archive_path(partition, name)).collect::<Result<_, _>>()?;
            self.objects.remove(partition, paths).await
        }
        .boxed()
    }

    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        self.objects.archived(partition, folder).boxed()
    }
}
