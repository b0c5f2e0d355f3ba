//! Makes runs of the key index, and reads the latest rows of keys from them.
//!
//! Invariant: a run that was made is whole, and in the store. A run of any size is merged with a few files of each in memory. A key whose
//! latest run cannot be read is not answered from an earlier one.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::error::ArrowError;
use bytes::Bytes;
use futures::future::join_all;

use super::latest_file::{self, LatestFile};
use super::latest_rows::{FoundRows, LatestRun, LatestRunJob, WantedBlock, WantedRows, latest_schema};
use super::row_key::{KeyColumns, KeyHash};
use super::run_merge::{RunMerge, files};
use crate::model::schema::Table;
use crate::slave::files::access_service::FileAccess;
use crate::slave::files::run::{Run, RunContent, RunJob};
use crate::tiers::archive::file_service::{Compute, find_table};
use crate::tiers::archive::{FileError, rows_file};

/// Blocks that are read at once.
const READS: usize = 16;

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
                write(access, (&mut run, &name), &table, files).await?;
                if !has_more {
                    break;
                }
                merge = merged;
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

/// A lookup under way.
#[derive(Default)]
struct Search {
    found: FoundRows,
    /// Keys that a later run has, or may have.
    decided: HashSet<KeyHash>,
}

impl Search {
    fn add(&mut self, table: &Table, block: &WantedBlock, bytes: Result<Bytes, FileError>) {
        let decode = |bytes: Bytes| latest_file::block(table, &bytes, &(0..bytes.len()));
        match bytes.and_then(|bytes| decode(bytes).map_err(|error| FileError::unreadable(&block.file, error))) {
            Ok(rows) => {
                let all = KeyColumns::of(table, &rows).all(rows.num_rows());
                let found = block.keys.iter().map(|(hash, key)| (*hash, all.find(key)));
                let found = found.filter(|(hash, rows)| !rows.is_empty() && self.decided.insert(*hash));
                let places: UInt32Array = found.flat_map(|(_, rows)| rows).map(|row| row as u32).collect();
                self.found.rows.push(take_record_batch(&rows, &places).expect("they are in the block"));
            }
            Err(error) => {
                let hashes = block.keys.iter().map(|(hash, _)| *hash);
                self.found.unknown.extend(hashes.filter(|hash| self.decided.insert(*hash)));
                if !self.found.errors.contains(&error) {
                    self.found.errors.push(error);
                }
            }
        }
    }
}

/// The latest rows of these keys, as far as their files can be read.
pub async fn find(access: &FileAccess<'_, impl Compute>, wanted: &WantedRows) -> FoundRows {
    let table = match find_table(access.catalog, &wanted.table) {
        Ok(table) => table,
        Err(error) => return FoundRows::none(wanted, error),
    };
    let mut search = Search::default();
    let blocks: Vec<&WantedBlock> = wanted.blocks.values().collect();
    for blocks in blocks.chunks(READS) {
        let reads = blocks.iter().map(|it| access.read_part(&it.file, it.bytes.start as u64..it.bytes.end as u64));
        let read = join_all(reads).await;
        let (table, blocks): (_, Vec<WantedBlock>) = (table.clone(), blocks.iter().map(|it| (*it).clone()).collect());
        // Of a key that several runs have, the first one found is the latest.
        let go_on = move || {
            blocks.iter().zip(read).for_each(|(block, bytes)| search.add(&table, block, bytes));
            search
        };
        search = access.compute.run(go_on).await;
    }
    search.found
}
