//! Makes runs of block states, and reads them.
//!
//! Invariant: a run that was made is whole, and in the store. Runs of any size are merged with a page of each in memory.

use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::Compute;
use holdfast_tiers::cold::BlockPlace;

use super::state_file::{StateFile, StatePage};
use super::state_merge::StateMerge;
use super::state_runs::{ReadStates, StateReader, StateRun, StateRunJob, WantedStates};
use crate::files::access_service::FileAccess;
use crate::files::run::{Run, RunContent, RunJob};
use crate::fold::states::{BlockStates, row_size};

/// Rows of one file, approximately.
const FILE_ROWS: usize = if cfg!(test) { 30 } else { 32_768 };

fn find_table(catalog: &Catalog, id: MetricTableId) -> Result<Arc<MetricTable>, FileError> {
    let found = catalog.metric_tables().iter().find(|table| table.id == id).cloned();
    found.ok_or_else(|| FileError::unreadable(&"states".into(), "its metric is not defined any more"))
}

pub async fn make(access: &FileAccess<'_, impl Compute>, job: StateRunJob) -> Result<StateRun, FileError> {
    let RunJob { name, content, deleted_keys, .. } = job;
    let mut run = Run::without(&deleted_keys);
    match content {
        RunContent::New(states) => write(access, (&mut run, &name), vec![states]).await?,
        RunContent::Runs { runs, are_oldest } => {
            let Some(table) = runs.iter().flat_map(|run| &run.files).next().map(|file| file.table) else {
                return Ok(run);
            };
            let pages = |run: &StateRun| run.files.iter().flat_map(|file| file.pages()).map(|(page, _)| page).collect();
            let mut merge = StateMerge::new(table, runs.iter().map(pages));
            let (mut parts, mut rows) = (Vec::new(), 0);
            let is_deleted = |key: &_| deleted_keys.contains(key) && !access.catalog.has_no_owner(table);
            while let Some(states) = next(access, &mut merge).await? {
                let is_gone = |(place, rows): &(BlockPlace, u32)| is_deleted(&place.1) || are_oldest && *rows == 0;
                let kept = states.filter(|block| !is_gone(block));
                rows += kept.rows.num_rows() * row_size(&kept.states);
                parts.push(Arc::new(kept));
                if rows >= FILE_ROWS {
                    write(access, (&mut run, &name), std::mem::take(&mut parts)).await?;
                    rows = 0;
                }
            }
            write(access, (&mut run, &name), parts).await?;
        }
    }
    Ok(run)
}

/// Writes these blocks, which follow one another, as the next file of a run.
async fn write(
    access: &FileAccess<'_, impl Compute>,
    run: (&mut StateRun, &str),
    parts: Vec<Arc<BlockStates>>,
) -> Result<(), FileError> {
    let encode = move |name| {
        let parts: Vec<&BlockStates> = parts.iter().map(|part| &**part).collect();
        match parts[..] {
            [states] => StateFile::encode(name, states),
            _ => StateFile::encode(name, &BlockStates::join(&parts)?),
        }
    };
    access.extend_run(run, encode).await
}

/// The next blocks, each in its latest state. `None`: there are no more.
async fn next(access: &FileAccess<'_, impl Compute>, merge: &mut StateMerge) -> Result<Option<BlockStates>, FileError> {
    while let Some((run, page)) = merge.next_page() {
        merge.read(run, read_page(access, merge.table, &page).await?);
    }
    Ok(merge.merge())
}

pub async fn read_page(
    access: &FileAccess<'_, impl Compute>,
    table: MetricTableId,
    page: &StatePage,
) -> Result<BlockStates, FileError> {
    let table = find_table(access.catalog, table)?;
    let bytes = access.read_part(&page.file, page.bytes.clone()).await?;
    let decoded = access.compute.run(move || BlockStates::decode(&table, &bytes)).await;
    decoded.map_err(|error| FileError::unreadable(&page.file, error))
}

/// Reads on.
pub async fn read_next(
    access: &FileAccess<'_, impl Compute>,
    mut reader: StateReader,
) -> Result<ReadStates, FileError> {
    while let Some(merge) = reader.0.last_mut() {
        if let Some(states) = next(access, merge).await? {
            return Ok(ReadStates { reader, next: Some(states) });
        }
        reader.0.pop();
    }
    Ok(ReadStates { reader, next: None })
}

/// The latest states of these blocks; those that no file has are left out. `None`: no file has any.
pub async fn find(
    access: &FileAccess<'_, impl Compute>,
    wanted: &WantedStates,
) -> Result<Option<BlockStates>, FileError> {
    let (mut found, mut left) = (Vec::new(), wanted.blocks.clone());
    for page in &wanted.pages {
        let states = read_page(access, wanted.table, page).await?;
        let states = states.filter(|(place, _)| left.contains(place));
        states.blocks.iter().for_each(|(place, _)| _ = left.remove(place));
        found.push(states);
    }
    let mut places: Vec<_> = found
        .iter()
        .enumerate()
        .flat_map(|(part, states)| {
            states.blocks.iter().enumerate().map(move |(block, (place, _))| (place, (part, block)))
        })
        .collect();
    places.sort_unstable();
    let places: Vec<(usize, usize)> = places.into_iter().map(|(_, at)| at).collect();
    let parts: Vec<&BlockStates> = found.iter().collect();
    Ok((!places.is_empty()).then(|| BlockStates::gather(&parts, &places)))
}
