//! The files of a source's indexes, as checkpoints name them.
//!
//! Invariant: a table whose index fails is read again, unless that would fail in the same way.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_model::schema::Table;
use holdfast_runtime::clock::instant;
use holdfast_tiers::TierError;
use holdfast_tiers::join_index::run_service::JoinRun;

use super::parts_service::CaptureParts;
use crate::blocking_error::BlockingError;
use crate::checkpoint::{JoinRuns, NamedRun};

/// By the name of an index. Their files stay while they are held.
#[derive(Clone, Default)]
pub struct HeldRuns(pub BTreeMap<String, Vec<Arc<JoinRun>>>);

impl HeldRuns {
    pub fn named(&self) -> JoinRuns {
        self.0.iter().map(|(table, runs)| (table.clone(), runs.iter().map(|run| run.named()).collect())).collect()
    }
}

pub fn is_disk_full(error: &anyhow::Error) -> bool {
    let is_full = |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    error.chain().filter_map(|cause| cause.downcast_ref()).any(is_full)
}

/// `what`: follows the table's name in the reason.
pub fn index_failure(table: &Table, what: &str, error: &anyhow::Error) -> BlockingError {
    let reason = format!("'{}' {what}: {error:#}", table.present_name);
    // The checkpoint's index is still whole, and a reading would need even more space.
    if is_disk_full(error) {
        return BlockingError::server(reason, "free space in this node's data folder");
    }
    BlockingError::read_again(vec![table.name.clone()], &reason)
}

pub async fn fetch_runs(parts: &CaptureParts, named: Option<&Vec<NamedRun>>) -> Result<Vec<Arc<JoinRun>>> {
    let (files, mut runs) = (parts.join_files()?, Vec::new());
    for named in named.context("the checkpoint has no index")? {
        let lease = files.open(named);
        let mut run = JoinRun::of_checkpoint(lease.clone());
        for file in 0..named.files {
            let begun = instant();
            run.add_file(loop {
                match lease.fetch(file).await {
                    // Cold may be starting, too. But today's numbers do not wait for it (design I12).
                    Err(error) if error.is::<TierError>() && begun.elapsed() < parts.settings.answer.duration() => {}
                    fetched => break fetched?,
                }
                tokio::time::sleep(parts.settings.retry_first.duration()).await;
            });
        }
        runs.push(Arc::new(run));
    }
    Ok(runs)
}
