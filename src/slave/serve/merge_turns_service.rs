//! Lets partitions merge the files of their archives in turns, with long rests: counting and answers come first.
//!
//! Invariant: one merge at a time in a process, for a tenth of the time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::runtime::clock;

/// The rest after a merge, as a multiple of its time.
const REST: u32 = 9;
/// A merge may have waited for a store that was unavailable.
const MOST_REST: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct MergeTurns(Arc<Semaphore>);

impl Default for MergeTurns {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

/// The next turn begins some time after this one was dropped.
#[derive(Debug)]
pub struct MergeTurn {
    permit: Option<OwnedSemaphorePermit>,
    begun: Instant,
}

impl MergeTurns {
    /// `None` never comes, because the semaphore is not closed.
    pub async fn turn(&self) -> Option<MergeTurn> {
        let permit = self.0.clone().acquire_owned().await.ok()?;
        Some(MergeTurn { permit: Some(permit), begun: clock::instant() })
    }
}

impl Drop for MergeTurn {
    fn drop(&mut self) {
        let (permit, rest) = (self.permit.take(), (self.begun.elapsed() * REST).min(MOST_REST));
        // Without a runtime the process ends.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                sleep(rest).await;
                drop(permit);
            });
        }
    }
}
