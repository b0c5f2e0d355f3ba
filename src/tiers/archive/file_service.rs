//! Makes and reads an archive's files in the cold tier's store.
//!
//! Invariant: a file that was made is whole, and in the store.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, prep_null_mask_filter};
use tokio::runtime::{Builder, Runtime};

use super::encoded_rows::EncodedRows;
use super::row_filter::RowFilter;
use super::{ArchiveError, FileContent, FileJob, FileKind, JobRows, rows_file};
use crate::model::catalog::Catalog;
use crate::model::codec::{self, CodecError};
use crate::model::id::PartitionId;
use crate::model::rows::body_schema;
use crate::model::schema::Table;
use crate::tiers::cold::parquet_file::{self, Effort, ParquetFile};
use crate::tiers::cold::{Cold, Columns};

/// Runs work that takes long: away from the caller's thread, or, in a simulation, at once.
pub trait Compute {
    fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> + Send;
}

/// Work on files, away from the threads that serve others.
pub struct OffThread;

/// Two for each core, so that short work need not wait for long. The caller's own pool would start a thread for each partition that reads, and
/// the allocator keeps megabytes for every thread.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let threads = 2 * std::thread::available_parallelism().map_or(1, usize::from);
    let pool = Builder::new_current_thread().max_blocking_threads(threads).thread_name("files").build();
    pool.expect("a runtime without drivers needs nothing of the system")
});

impl Compute for OffThread {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match THREADS.spawn_blocking(work).await {
            Ok(done) => done,
            Err(failed) => std::panic::resume_unwind(failed.into_panic()),
        }
    }
}

/// `None`: no row was left.
pub async fn make(
    (cold, partition): (&dyn Cold, PartitionId),
    catalog: &Catalog,
    job: FileJob,
    compute: &impl Compute,
) -> Result<Option<FileContent>, ArchiveError> {
    let FileJob { name, table, rows, deleted_keys } = job;
    let mut merged = Vec::new();
    if let JobRows::Files(names) = &rows {
        for name in names {
            merged.push(read((cold, partition), catalog, (&table, name.clone()), compute).await?);
        }
    }
    let table = self::table(catalog, &table)?;
    let encode = move || {
        let (rows, effort) = match rows {
            JobRows::Waiting(batches) => (joined(&table, &batches)?, Effort::Quick),
            JobRows::Files(_) => (rows_file::merge(&table, &merged, &deleted_keys).map_err(failed)?, Effort::Small),
        };
        let rows = rows_file::with_first_names(&table, &rows).map_err(failed)?;
        let bytes = parquet_file::encode_with(&rows, effort).map_err(failed)?;
        Ok((FileContent { rows: rows.num_rows() as u32, bytes: bytes.len() as u64 }, bytes))
    };
    let lost = |error: CodecError| ArchiveError::Lost { name: name.clone(), reason: error.to_string() };
    let (content, bytes) = compute.run(encode).await.map_err(lost)?;
    if content.rows == 0 {
        return Ok(None);
    }
    cold.put_file(partition, name, bytes).await.map_err(ArchiveError::Tier)?;
    Ok(Some(content))
}

/// All rows of a file, with their weights.
pub async fn read(
    from: (&dyn Cold, PartitionId),
    catalog: &Catalog,
    file: (&str, Arc<str>),
    compute: &impl Compute,
) -> Result<RecordBatch, ArchiveError> {
    read_some(from, catalog, file, None, compute).await
}

/// The rows of a file that are asked for, with their weights.
pub async fn read_some(
    (cold, partition): (&dyn Cold, PartitionId),
    catalog: &Catalog,
    (table, name): (&str, Arc<str>),
    filter: Option<RowFilter>,
    compute: &impl Compute,
) -> Result<RecordBatch, ArchiveError> {
    let table = self::table(catalog, table)?;
    let found = cold.file(partition, name.clone()).await.map_err(ArchiveError::Tier)?;
    let lost = |reason: String| ArchiveError::Lost { name: name.clone(), reason };
    let bytes = found.ok_or_else(|| lost("the store does not have it any more".into()))?;
    let kind = FileKind::of(&name);
    let decode = move || {
        if kind != FileKind::Batches {
            let file = ParquetFile::open_rows(bytes, &table)?;
            let Some(filter) = filter else { return file.all() };
            let keys = file.columns(Columns::of([table.partition_by]))?;
            let rows = match filter.keys_asked_for(keys.column(table.partition_by)) {
                Some(asked) => file.ranges(ranges(&asked))?,
                None => file.all()?,
            };
            return filter.apply(&table, &rows).map_err(failed);
        }
        let batches: Vec<EncodedRows> = codec::decode("rows", &bytes)?;
        let rows = joined(&table, &batches)?;
        filter.map_or(Ok(rows.clone()), |filter| filter.apply(&table, &rows)).map_err(failed)
    };
    compute.run(decode).await.map_err(|error| lost(error.to_string()))
}

fn joined(table: &Table, batches: &[EncodedRows]) -> Result<RecordBatch, CodecError> {
    let decoded = batches.iter().map(|rows| rows.decode(table)).collect::<Result<Vec<_>, _>>()?;
    concat_batches(&body_schema(table, true, false), &decoded).map_err(failed)
}

fn failed(error: impl ToString) -> CodecError {
    CodecError::malformed("rows", error)
}

/// The stretches of rows that are asked for.
fn ranges(asked: &BooleanArray) -> Vec<Range<usize>> {
    let asked = if asked.null_count() > 0 { prep_null_mask_filter(asked) } else { asked.clone() };
    asked.values().set_slices().map(|(from, to)| from..to).collect()
}

fn table(catalog: &Catalog, name: &str) -> Result<Arc<Table>, ArchiveError> {
    let found = catalog.tables().iter().find(|table| *table.name == *name).cloned();
    found.ok_or_else(|| ArchiveError::Lost { name: name.into(), reason: "its table is not defined any more".into() })
}
