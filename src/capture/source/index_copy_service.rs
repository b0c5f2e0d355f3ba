//! Keeps in cold storage the join indexes that the saved checkpoint names, so that another node can take the source over.
//!
//! Invariant: a failure of cold holds checkpoints back for `MOST_DELAY` at most. A successor that lacks a file reads its tables again.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::{TierError, cold};
use tracing::warn;

use super::held_runs_service::HeldRuns;
use super::parts_service::CaptureParts;
use crate::checkpoint::{Checkpoint, JoinRuns};

/// How long checkpoints wait for a failing copy. If the source moves meanwhile, its next owner replays this much of the log instead
/// of reading whole tables. The wait is limited because the database must retain its log from the saved checkpoint on.
const MOST_DELAY: Duration = Duration::from_secs(60);

struct CopyState {
    /// The runs of the saved checkpoint, if cold is known to have them.
    in_cold: Option<JoinRuns>,
    failing_since: Option<Instant>,
}

impl CopyState {
    /// After a copy has failed: should the saved checkpoint stay, since another node could begin there?
    fn keeps_saved(&mut self, now: Instant) -> bool {
        self.in_cold.is_some() && now - *self.failing_since.get_or_insert(now) < MOST_DELAY
    }
}

#[derive(Clone)]
pub struct IndexCopies(Arc<Mutex<CopyState>>);

impl IndexCopies {
    pub fn new(saved: &JoinRuns) -> Self {
        Self(Arc::new(Mutex::new(CopyState { in_cold: saved.is_empty().then(JoinRuns::new), failing_since: None })))
    }

    /// Copies the runs before the checkpoint is saved, and removes older ones after it.
    pub async fn around(
        self,
        parts: CaptureParts,
        runs: HeldRuns,
        save: impl Future<Output = Result<Checkpoint, TierError>>,
    ) -> Result<Checkpoint, TierError> {
        let named = runs.named();
        let is_copied = lock(&self.0).in_cold.as_ref() == Some(&named);
        let Some(files) = parts.join_files().ok().filter(|_| !is_copied || !named.is_empty()) else {
            return save.await;
        };
        let mut in_cold = if is_copied { Ok(()) } else { files.copy_to_cold(&named).await };
        if let Some(error) = in_cold.as_ref().err().filter(|_| lock(&self.0).keeps_saved(instant())) {
            let reason = format!("the join index has no copy yet: {error:#}");
            return Err(TierError::Unavailable { tier: cold::TIER, reason });
        }
        let saved = save.await?;
        if !is_copied && in_cold.is_ok() {
            in_cold = files.clear_cold(&named).await;
        }
        let on_disk = files.clear_disk(&named).await;
        let state = CopyState { in_cold: in_cold.is_ok().then_some(named), failing_since: None };
        let was_known = std::mem::replace(&mut *lock(&self.0), state).in_cold.is_some();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_whose_index_is_in_cold_outlasts_a_short_failure_only() {
        let began = instant();
        let mut copied = CopyState { in_cold: Some(JoinRuns::new()), failing_since: None };
        let later = [Duration::ZERO, MOST_DELAY / 2, MOST_DELAY];
        assert_eq!(later.map(|later| copied.keeps_saved(began + later)), [true, true, false]);
        assert!(!CopyState { in_cold: None, failing_since: None }.keeps_saved(began));
    }
}
