//! Makes and reads an archive's files in cold storage.
//!
//! Invariant: a file that was made is whole, and in the store. No row is taken from a file that fails its checksum.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;
use bytes::Bytes;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_model::schema::Table;
use holdfast_runtime::linux_threads;
use tokio::runtime::{Builder, Runtime};

use super::opened_rows::{OpenedRows, failed};
use super::row_filter::RowFilter;
use super::{
    FileContent, FileError, FileJob, FileKind, FileOutcome, JobRows, MadeFile, file_bounds, file_name, rows_file,
};
use crate::cold::PartitionFiles;
use crate::cold::parquet_file::{self, Effort};

/// Runs work that takes long: away from the caller's thread, or, in a simulation, at once.
pub trait Compute {
    fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> + Send;
}

/// Work on files, away from the threads that serve others.
pub struct OffThread;

/// The same for queries, which would otherwise wait behind all the files that a load writes.
pub struct InForeground;

/// The same at a lower priority, for large queries.
pub struct InBackground;

/// Two for each core, so that short work need not wait for long. The caller's own pool would start a thread for each partition that reads, and
/// the allocator keeps megabytes for every thread.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| pool("files", 2, || ()));
static FOREGROUND: LazyLock<Runtime> = LazyLock::new(|| pool("reads", 2, || ()));
static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| pool("scans", 1, linux_threads::lower_priority));

thread_local!(static IS_SIMULATED: Cell<bool> = const { Cell::new(false) });

/// The calling thread does such work itself from now on. For the simulator, whose time would run on while another thread works.
pub fn work_on_this_thread() {
    IS_SIMULATED.set(true);
}

fn pool(name: &str, for_each_core: usize, on_start: fn()) -> Runtime {
    let threads = for_each_core * std::thread::available_parallelism().map_or(1, usize::from);
    let pool =
        Builder::new_current_thread().max_blocking_threads(threads).thread_name(name).on_thread_start(on_start).build();
    pool.expect("a runtime without drivers needs nothing of the system")
}

async fn run_on<T: Send + 'static>(pool: &Runtime, work: impl FnOnce() -> T + Send + 'static) -> T {
    if IS_SIMULATED.get() {
        return work();
    }
    match pool.spawn_blocking(work).await {
        Ok(done) => done,
        Err(failed) => std::panic::resume_unwind(failed.into_panic()),
    }
}

impl Compute for OffThread {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        run_on(&THREADS, work).await
    }
}

impl Compute for InForeground {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        run_on(&FOREGROUND, work).await
    }
}

impl Compute for InBackground {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        run_on(&BACKGROUND, work).await
    }
}

pub async fn make(
    (store, partition): (&dyn PartitionFiles, PartitionId),
    catalog: &Catalog,
    job: FileJob,
    compute: &impl Compute,
) -> FileOutcome {
    match encode((store, partition), catalog, job, compute).await {
        Err(error) => FileOutcome::failed(error),
        Ok((None, has_expired)) => FileOutcome { file: None, stored: Ok(()), has_expired },
        Ok((Some((file, bytes)), has_expired)) => {
            let stored = store.put_file(partition, file.name.clone(), bytes).await.map_err(FileError::Tier);
            FileOutcome { file: Some(file), stored, has_expired }
        }
    }
}

/// The file of a job, unless no row is left; and whether rows have expired.
async fn encode(
    from: (&dyn PartitionFiles, PartitionId),
    catalog: &Catalog,
    job: FileJob,
    compute: &impl Compute,
) -> Result<(Option<(MadeFile, Bytes)>, bool), FileError> {
    let FileJob { name, table, rows, deleted_keys, first_day } = job;
    let mut merged = Vec::new();
    if let JobRows::Files(names) = &rows {
        for name in names {
            merged.push(read(from, catalog, (&table, name.clone()), compute).await?);
        }
    }
    let (table, calendar, stem) = (find_table(catalog, &table)?, catalog.calendar().clone(), name.clone());
    let encode = move || {
        let (all, kind, effort) = match rows {
            JobRows::Waiting(batches) => {
                (OpenedRows::of_batches(&table, &batches)?.all()?, FileKind::Unsorted, Effort::Quick)
            }
            JobRows::Files(_) => {
                (rows_file::merge(&table, merged, &deleted_keys).map_err(failed)?, FileKind::Merged, Effort::Small)
            }
        };
        let rows = rows_file::from_day(&table, &all, first_day, &calendar).map_err(failed)?;
        let has_expired = rows.num_rows() < all.num_rows();
        if rows.num_rows() == 0 {
            return Ok((None, has_expired));
        }
        let days = rows_file::days(&table, &rows, &calendar);
        let stem = format!("{stem}{}", file_bounds::describe(&table, &rows));
        let rows = rows_file::with_first_names(&table, &rows).map_err(failed)?;
        let bytes = parquet_file::encode_with(&rows, effort).map_err(failed)?;
        let content = FileContent { rows: rows.num_rows() as u32, bytes: bytes.len() as u64 };
        Ok((Some((MadeFile { name: file_name(&stem, kind, &bytes), content, days }, bytes)), has_expired))
    };
    compute.run(encode).await.map_err(|error: CodecError| FileError::unreadable(&name, error))
}

/// All rows of a file, with their weights.
pub async fn read(
    from: (&dyn PartitionFiles, PartitionId),
    catalog: &Catalog,
    file: (&str, Arc<str>),
    compute: &impl Compute,
) -> Result<RecordBatch, FileError> {
    read_some(from, catalog, file, None, compute).await
}

/// The rows of a file that are asked for, with their weights.
pub async fn read_some(
    (store, partition): (&dyn PartitionFiles, PartitionId),
    catalog: &Catalog,
    (table, name): (&str, Arc<str>),
    filter: Option<RowFilter>,
    compute: &impl Compute,
) -> Result<RecordBatch, FileError> {
    let table = find_table(catalog, table)?;
    let bytes = store.file(partition, name.clone()).await?.ok_or_else(|| FileError::missing(&name))?;
    let file_name = name.clone();
    let decode = move || {
        let file = OpenedRows::of_file(&table, &file_name, bytes)?;
        let Some(filter) = filter else { return file.all() };
        let rows = match filter.keys_asked_for(&file.column(table.partition_by)?) {
            Some(asked) => file.filter(&asked)?,
            None => file.all()?,
        };
        filter.apply(&table, &rows).map_err(failed)
    };
    // The Parquet reader may panic over a damaged file that has no checksum.
    let decode = move || catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_| Err(failed("it is damaged")));
    compute.run(decode).await.map_err(|error| FileError::unreadable(&name, error))
}

/// `name`: the table's first one.
pub fn find_table(catalog: &Catalog, name: &str) -> Result<Arc<Table>, FileError> {
    let found = catalog.tables().iter().find(|table| *table.name == *name).cloned();
    found.ok_or_else(|| FileError::unreadable(&name.into(), "its table is not defined any more"))
}
