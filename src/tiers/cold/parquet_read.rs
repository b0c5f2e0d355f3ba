//! Reads a query's rows from the files of one root, and keeps their decoded columns and totals for later queries.
//!
//! Invariant: what is kept is of a whole file, which never changes. So it holds for every caller, and for every root that names the file.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, NullArray, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::codec::CodecError;
use holdfast_model::id::{PartitionId, Tip};
use tokio::sync::Semaphore;
use tokio::task::coop::consume_budget;
use tokio::task::spawn_blocking;

use super::block_search::Wanted;
use super::file_index::{self, FileEntry};
use super::file_totals::totals;
use super::parquet_file::{PAGE_ROWS, ParquetFile};
use super::parquet_objects::{REQUESTS, ReadError, unavailable};
use super::parquet_store::{ParquetStore, decoded};
use super::root::Root;
use super::{ColdQuery, Columns, read_schema};
use crate::TierError;
use crate::cache::sharded_cache::ShardedCache;

/// About what a kept column takes besides its values.
const ENTRY_BYTES: usize = 256;
/// If less than one of so many pages is wanted, only those are decoded, and nothing is kept.
const FEW_PAGES: usize = 4;
/// So many blocks are found in kept columns sooner than another thread wakes up.
const FEW_BLOCKS: usize = 512;

/// What the reads of a process share.
pub struct DecodedFiles {
    kept: ShardedCache<KeptColumn, ArrayRef>,
    /// Not those of writes: a query must not queue behind a bulk load. `None`: the caller's own thread.
    workers: Option<Semaphore>,
}

#[derive(PartialEq, Eq, Hash)]
struct KeptColumn {
    file: (PartitionId, MetricTableId, (Tip, u32)),
    column: usize,
    /// `None`: as the file has it.
    totals: Option<Columns>,
}

impl DecodedFiles {
    pub fn new(memory_bytes: usize, workers: usize) -> Self {
        Self { kept: ShardedCache::new(memory_bytes), workers: (workers > 0).then(|| Semaphore::new(workers)) }
    }

    pub fn clear(&self) {
        self.kept.clear();
    }

    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, TierError> {
        let Some(workers) = &self.workers else { return Ok(work()) };
        let _worker = workers.acquire().await.map_err(unavailable)?;
        spawn_blocking(work).await.map_err(unavailable)
    }
}

/// One query's read of one partition.
pub(super) struct FilesRead {
    store: ParquetStore,
    partition: PartitionId,
    query: ColdQuery,
    table: SchemaRef,
    /// Of the rows that are given.
    given: SchemaRef,
    summed: Vec<usize>,
}

impl FilesRead {
    pub async fn rows(
        store: &ParquetStore,
        partition: PartitionId,
        root: &Root,
        query: &ColdQuery,
    ) -> Result<Vec<RecordBatch>, ReadError> {
        let blocks = &query.blocks;
        let has_keys = |file: &&FileEntry| match &blocks.keys {
            Some(keys) if file.first.0 == file.last.0 => {
                keys.iter().any(|key| (&file.first.1..=&file.last.1).contains(&key))
            }
            Some(keys) => !keys.is_empty(),
            None => true,
        };
        let files: Vec<FileEntry> =
            file_index::within(&root.files, blocks.table, &blocks.days).filter(has_keys).cloned().collect();
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let (table, mut query) = (store.table(blocks.table)?.schema.clone(), query.clone());
        if let Some(keys) = &mut query.blocks.keys {
            keys.sort_unstable();
            keys.dedup();
        }
        let (given, summed) = (read_schema(&table, query.columns), query.columns.summed(&table));
        let read = Arc::new(Self { store: store.clone(), partition, query, table, given, summed });
        let rows = stream::iter(files).map(|file| read.clone().of_file(file)).buffered(REQUESTS);
        rows.try_filter(|rows| std::future::ready(rows.num_rows() > 0)).try_collect().await
    }

    fn wanted(&self) -> Wanted<'_> {
        let ColdQuery { blocks, newer, .. } = &self.query;
        let left_out = newer.as_ref().map_or(&[][..], |newer| &newer.places);
        Wanted { days: &blocks.days, keys: blocks.keys.as_deref(), left_out }
    }

    /// How many blocks of the file may have the query's keys. `None`: it has all keys.
    fn named_blocks(&self, file: &FileEntry) -> Option<usize> {
        let Wanted { days, keys, .. } = self.wanted();
        Some(keys?.len().saturating_mul((file.first.0.max(*days.start())..=file.last.0.min(*days.end())).count()))
    }

    async fn of_file(self: Arc<Self>, file: FileEntry) -> Result<RecordBatch, ReadError> {
        let (read, files) = (FileColumns::kept(self.clone(), file), &self.store.objects.decoded);
        if read.lacking().next().is_some() {
            let (path, bytes) = self.store.content(self.partition, &read.file).await?;
            return files.compute(move || decoded(path, || read.decode(bytes))).await?;
        }
        let searched = self.named_blocks(&read.file).unwrap_or(self.wanted().left_out.len());
        let rows = if read.is_whole || searched <= FEW_BLOCKS {
            consume_budget().await;
            read.rows()
        } else {
            files.compute(move || read.rows()).await?
        };
        Ok(rows.map_err(unavailable)?)
    }
}

/// What a read has of one file.
struct FileColumns {
    read: Arc<FilesRead>,
    file: FileEntry,
    /// All its rows are wanted.
    is_whole: bool,
    /// One for each column of the table.
    columns: Vec<Option<ArrayRef>>,
}

fn malformed(error: impl ToString) -> CodecError {
    CodecError::malformed("rows of results", error)
}

impl FileColumns {
    fn kept(read: Arc<FilesRead>, file: FileEntry) -> Self {
        let is_whole = read.wanted().has_all(&file.first, &file.last);
        let mut found = Self { columns: vec![None; read.table.fields().len()], read, file, is_whole };
        for column in found.lacking().collect::<Vec<_>>() {
            let kept = found.read.store.objects.decoded.kept.get(&found.name(column));
            // The column may have been widened since.
            found.columns[column] = kept.filter(|kept| kept.data_type() == found.read.table.field(column).data_type());
        }
        // Totals are made of all their columns at once.
        let are_uneven = found.columns.iter().flatten().any(|column| column.len() != found.count());
        if found.totals().is_some() && (are_uneven || found.lacking().next().is_some()) {
            found.columns.fill(None);
        }
        found
    }

    fn totals(&self) -> Option<Columns> {
        (self.is_whole && !self.read.summed.is_empty()).then_some(self.read.query.columns)
    }

    fn name(&self, column: usize) -> KeptColumn {
        KeptColumn { file: (self.read.partition, self.file.table, self.file.made_by), column, totals: self.totals() }
    }

    fn count(&self) -> usize {
        self.columns.iter().flatten().next().map_or(self.file.rows as usize, |column| column.len())
    }

    /// The first two columns say where the blocks are.
    fn lacking(&self) -> impl Iterator<Item = usize> {
        let is_needed = |column: &usize| self.read.query.columns.contains(*column) || (*column < 2 && !self.is_whole);
        (0..self.columns.len()).filter(is_needed).filter(|column| self.columns[*column].is_none())
    }

    fn decode(mut self, bytes: Bytes) -> Result<RecordBatch, CodecError> {
        let (read, opened) = (&self.read, ParquetFile::open(bytes, &self.read.table)?);
        if read.named_blocks(&self.file).is_some_and(|blocks| blocks < self.count() / PAGE_ROWS / FEW_PAGES) {
            return opened.rows(read.query.columns, read.wanted(), &read.store.calendar);
        }
        let lacking: Vec<usize> = self.lacking().collect();
        let rows = opened.columns(Columns::of(lacking.iter().copied()))?;
        let rows = self.totals().and_then(|_| totals(&rows, &read.summed)).unwrap_or(rows);
        for column in lacking {
            let values = rows.column(column);
            let bytes = values.get_array_memory_size() + ENTRY_BYTES;
            read.store.objects.decoded.kept.insert(self.name(column), values.clone(), bytes);
            self.columns[column] = Some(values.clone());
        }
        self.rows()
    }

    /// Once no column is lacking.
    fn rows(&self) -> Result<RecordBatch, CodecError> {
        let FilesRead { query, given, store, .. } = &*self.read;
        // Copies, since a slice would count against the query's limits with all the file's rows.
        let wanted = match &self.columns[..] {
            _ if self.is_whole => None,
            [Some(starts), Some(keys), ..] => Some(numbers(self.read.wanted().find(starts, keys, &store.calendar)?)),
            _ => return Err(malformed("they have no window and partition key")),
        };
        let nulls: ArrayRef = Arc::new(NullArray::new(wanted.as_ref().map_or(self.count(), UInt32Array::len)));
        let column = |(place, values): (usize, &Option<ArrayRef>)| {
            let Some(values) = values.as_ref().filter(|_| query.columns.contains(place)) else {
                return Ok(nulls.clone());
            };
            wanted.as_ref().map_or_else(|| Ok(values.clone()), |wanted| take(values, wanted, None))
        };
        let columns = self.columns.iter().enumerate().map(column).collect::<Result<_, _>>().map_err(malformed)?;
        RecordBatch::try_new(given.clone(), columns).map_err(malformed)
    }
}

fn numbers(ranges: Vec<Range<usize>>) -> UInt32Array {
    let mut numbers = Vec::with_capacity(ranges.iter().map(Range::len).sum());
    ranges.into_iter().for_each(|rows| numbers.extend(rows.start as u32..rows.end as u32));
    numbers.into()
}
