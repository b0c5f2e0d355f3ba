//! Checkpoints in memory: for tests, and for trials that need not survive the process.
//!
//! Invariant: a checkpoint is stored encoded, as in the masters' catalog. An older epoch is refused.

use std::collections::HashMap;
use std::sync::Mutex;

use futures::FutureExt;
use futures::future::ready;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Epoch, Tip};
use holdfast_runtime::locks::lock;
use holdfast_tiers::{TierError, TierFuture};

use super::{Checkpoint, CheckpointStore};

const TIER: &str = "checkpoints";

/// By source: the highest epoch seen, and the encoded checkpoint.
type Stored = HashMap<String, (Epoch, Option<Vec<u8>>)>;

#[derive(Default)]
pub struct MemoryCheckpoints {
    stored: Mutex<Stored>,
}

fn check_epoch<'k>(kept: &'k mut Stored, source: &str, epoch: Epoch) -> Result<&'k mut Option<Vec<u8>>, TierError> {
    let (known, bytes) = kept.entry(source.to_owned()).or_default();
    if *known > epoch {
        return Err(TierError::Fenced { tier: TIER, found: Tip::new(*known, 0) });
    }
    *known = epoch;
    Ok(bytes)
}

impl MemoryCheckpoints {
    fn find(&self, source: &str, epoch: Epoch) -> Result<Option<Checkpoint>, TierError> {
        let mut kept = lock(&self.stored);
        let Some(bytes) = check_epoch(&mut kept, source, epoch)? else { return Ok(None) };
        let damaged = |error| TierError::Damaged { tier: TIER, place: source.to_owned(), source: error };
        Checkpoint::decode(bytes).map(Some).map_err(damaged)
    }

    fn store(&self, source: &str, epoch: Epoch, checkpoint: &Checkpoint) -> Result<(), TierError> {
        *check_epoch(&mut lock(&self.stored), source, epoch)? = Some(checkpoint.encode(ClusterVersion::NEWEST));
        Ok(())
    }
}

impl CheckpointStore for MemoryCheckpoints {
    fn load<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, Option<Checkpoint>> {
        ready(self.find(source, epoch)).boxed()
    }

    fn confirm<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, ()> {
        ready(check_epoch(&mut lock(&self.stored), source, epoch).map(drop)).boxed()
    }

    fn save<'a>(&'a self, source: &'a str, epoch: Epoch, checkpoint: Checkpoint) -> TierFuture<'a, ()> {
        ready(self.store(source, epoch, &checkpoint)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::Stage;

    #[actix_rt::test]
    async fn the_last_checkpoint_is_returned_and_an_older_epoch_is_refused() {
        let kept = MemoryCheckpoints::default();
        let of = |incarnation| Checkpoint {
            server: "a".into(),
            incarnation,
            generations: [("orders".to_owned(), Default::default())].into(),
            stage: Stage::Snapshot,
            open_gaps: vec![1],
        };
        assert_eq!(kept.load("db", 5).await, Ok(None));
        assert!(matches!(kept.save("db", 4, of(2)).await, Err(TierError::Fenced { .. })), "a newer one has looked");
        assert_eq!(kept.save("db", 5, of(1)).await, Ok(()));
        assert!(matches!(kept.save("db", 4, of(2)).await, Err(TierError::Fenced { .. })));
        assert_eq!(kept.save("db", 6, of(3)).await, Ok(()));
        assert_eq!(kept.load("db", 6).await, Ok(Some(of(3))));
    }
}
