//! Keeps in cold storage the join indexes that the saved checkpoint names, so that another node can take the source over.
//!
//! Invariant: a failure of cold never holds a checkpoint back. A successor that lacks a file reads its tables again.

use std::sync::{Arc, Mutex};

use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;
use tracing::warn;

use super::joining_service::HeldRuns;
use super::parts_service::CaptureParts;
use crate::checkpoint::{Checkpoint, JoinRuns};

/// Cold has exactly these. `None`: that is not known.
#[derive(Clone)]
pub struct IndexCopies(Arc<Mutex<Option<JoinRuns>>>);

impl IndexCopies {
    pub fn new(saved: &JoinRuns) -> Self {
        Self(Arc::new(Mutex::new(saved.is_empty().then(JoinRuns::new))))
    }

    /// Copies the runs before the checkpoint is saved, and removes older ones after it.
    pub async fn around(
        self,
        parts: CaptureParts,
        runs: HeldRuns,
        save: impl Future<Output = Result<Checkpoint, TierError>>,
    ) -> Result<Checkpoint, TierError> {
        let named = runs.named();
        let is_copied = lock(&self.0).as_ref() == Some(&named);
        let Some(files) = parts.join_files().ok().filter(|_| !is_copied || !named.is_empty()) else {
            return save.await;
        };
        let mut in_cold = if is_copied { Ok(()) } else { files.copy_to_cold(&named).await };
        let saved = save.await?;
        if !is_copied && in_cold.is_ok() {
            in_cold = files.clear_cold(&named).await;
        }
        let on_disk = files.clear_disk(&named).await;
        let was_known = std::mem::replace(&mut *lock(&self.0), in_cold.is_ok().then_some(named)).is_some();
        if let Some(error) = on_disk.err().or(in_cold.err().filter(|_| was_known)) {
            warn!(
                source = parts.source.name,
                reason = format!("{error:#}"),
                "the files of the join index are not up to date"
            );
        }
        Ok(saved)
    }
}

/// Before a reading: removes its tables' indexes, and what earlier attempts have left. Later saves make up for a failure.
pub async fn clear_indexes(parts: &CaptureParts, saved: &JoinRuns, has_copies: bool) {
    let Ok(files) = parts.join_files() else { return };
    let _ = files.clear_disk(saved).await;
    if has_copies {
        let _ = files.clear_cold(saved).await;
    }
}
