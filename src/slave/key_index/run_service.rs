//! Makes runs of the key index.
//!
//! Invariant: a run that was made is whole, and in the store. A run of any size is merged with a few files of each in memory.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::file_service::{Compute, find_table};
use holdfast_tiers::archive::{FileError, rows_file};

use super::index_cache::MergedIndexes;
use super::latest_file::LatestFile;
use super::latest_rows::{LatestRun, LatestRunJob, latest_schema};
use super::run_merge::{RunMerge, files};
use crate::files::access_service::FileAccess;
use crate::files::run::{Run, RunContent, RunJob};

pub async fn make(access: &FileAccess<'_, impl Compute>, job: LatestRunJob) -> Result<LatestRun, FileError> {
    let RunJob { name, table, content, deleted_keys } = job;
    let (table, mut run) = (find_table(access.catalog, &table)?, Run::without(&deleted_keys));
    let failed = |error: ArrowError| FileError::unreadable(&name, error);
    match content {
        RunContent::New(recent) => {
            let of = table.clone();
            let sorted = move || rows_file::without_keys(&of, &recent.sorted(&of), &deleted_keys);
            let rows = access.compute.run(sorted).await.map_err(failed)?;
            write(access, (&mut run, &name), &table, files(&table, &rows)).await?;
        }
        // Removals are kept in any case: rows may come late.
        RunContent::Runs { runs, .. } => {
            let mut indexes = MergedIndexes::new(runs.clone());
            let mut merge = RunMerge::new(table.clone(), runs, deleted_keys);
            loop {
                while let Some((run, file)) = merge.next_file() {
                    merge.read(run, read(access, &table, &file).await?);
                }
                let step = move || {
                    let has_more = merge.merge()?;
                    Ok((merge.take_files(!has_more)?, has_more, merge))
                };
                let (files, has_more, merged) = access.compute.run(step).await.map_err(failed)?;
                let written = run.files.len();
                write(access, (&mut run, &name), &table, files).await?;
                run.files[written..].iter_mut().for_each(|file| indexes.pass_on(file));
                merge = merged;
                if !has_more {
                    let Some(kept) = merge.next_kept() else { break };
                    run.files.push(kept);
                }
            }
        }
    }
    Ok(run)
}

async fn write(
    access: &FileAccess<'_, impl Compute>,
    (run, run_name): (&mut LatestRun, &str),
    table: &Arc<Table>,
    files: Vec<RecordBatch>,
) -> Result<(), FileError> {
    for rows in files {
        let table = table.clone();
        access.extend_run((run, run_name), move |name| Some(LatestFile::encode(&table, name, &rows))).await?;
    }
    Ok(())
}

/// All rows of a file.
pub async fn read(
    access: &FileAccess<'_, impl Compute>,
    table: &Arc<Table>,
    file: &Arc<LatestFile>,
) -> Result<RecordBatch, FileError> {
    let bytes = access.read(&file.name).await?;
    let (table, read) = (table.clone(), file.clone());
    let decode = move || {
        let blocks = read.decode(&table, &bytes).map_err(|error| error.to_string())?;
        concat_batches(&latest_schema(&table), &blocks).map_err(|error| error.to_string())
    };
    access.compute.run(decode).await.map_err(|reason| FileError::unreadable(&file.name, reason))
}
