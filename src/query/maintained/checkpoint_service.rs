//! Keeps a maintained view's state in cold storage, so that its next task need not compute the view again.
//!
//! Invariant: a checkpoint is a cache. Any will do, or none, if it was made by the same plan, release and rules of time zones (design V8).
//! Its runs are in cold before it is.

use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_model::codec;
use holdfast_tiers::join_index::folder_service::SourceJoinFiles;
use holdfast_tiers::join_index::run_service::JoinRun;
use holdfast_tiers::join_index::{JoinRuns, NamedRun};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::dataflow::Dataflow;
use super::maintainer::SavedView;
use super::store_service::StoredRuns;

const WHAT: &str = "a view's checkpoint";

pub struct ViewCheckpoint {
    pub saved: SavedView,
    pub runs: StoredRuns,
    /// When its state began empty, Unix milliseconds.
    pub verified_ms: i64,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    saved: SavedView,
    runs: Vec<Vec<NamedRun>>,
    verified_ms: i64,
}

/// It stands first, since the form of all else may differ.
pub fn made_by(dataflow: &Dataflow, partitions: u16) -> u64 {
    let (view, release) = (&dataflow.view, env!("CARGO_PKG_VERSION"));
    let zone_rules = view.planned_with.calendar().mark().map(|mark| mark.digest);
    xxh3_64(format!("{release} {partitions} {zone_rules:?} {} {}", view.fingerprint(), dataflow.layout()).as_bytes())
}

/// `number`: above those of this task's earlier ones, which are then removed.
pub async fn save(files: SourceJoinFiles, made_by: u64, number: u64, checkpoint: ViewCheckpoint) -> Result<()> {
    let ViewCheckpoint { saved, runs: leased, verified_ms } = checkpoint;
    let runs: Vec<Vec<NamedRun>> = leased.iter().map(|runs| runs.iter().map(|run| run.named()).collect()).collect();
    let mut named = JoinRuns::from([(String::new(), runs.concat())]);
    let erased = saved.erased_keys.len();
    let stored = codec::encode(&(made_by, codec::to_bytes(&Manifest { saved, runs, verified_ms })));
    // Also while cold fails: named runs outlive their merges.
    files.clear_disk(&named).await?;
    files.copy_to_cold(&named).await?;
    let manifest = files.put_manifest(erased, number, stored.into()).await?;
    named.insert(WHAT.into(), vec![manifest]);
    files.clear_cold(&named).await
}

/// `None`: there is none that fits.
pub async fn load(files: &SourceJoinFiles, made_by: u64) -> Result<Option<ViewCheckpoint>> {
    let Some(stored) = files.last_manifest().await? else { return Ok(None) };
    let (found, body): (u64, Vec<u8>) = codec::decode(WHAT, &stored)?;
    if found != made_by {
        return Ok(None);
    }
    let Manifest { saved, runs: named, verified_ms } = codec::from_bytes(WHAT, &body)?;
    let mut runs = StoredRuns::new();
    for of_index in &named {
        let mut opened = Vec::new();
        for run in of_index {
            opened.push(Arc::new(JoinRun::fetch(files, run).await.context(WHAT)?));
        }
        runs.push(opened);
    }
    Ok(Some(ViewCheckpoint { saved, runs, verified_ms }))
}
