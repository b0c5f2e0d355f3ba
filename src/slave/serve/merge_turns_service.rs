//! Lets partitions merge the files of their archives in turns, with long rests: counting and answers come first.
//!
//! Invariant: one merge at a time in a process. Merges get a tenth of the time, or half while the process is otherwise idle.
//! Long merges get more, because `MOST_REST` limits a rest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_runtime::clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// The longest rest after a merge, as a multiple of its time.
const REST: u32 = 9;
/// A merge may have waited for a store that was unavailable.
const MOST_REST: Duration = Duration::from_secs(30);
/// Below this share of one core, the process counts as idle.
const IDLE_PERCENT: u32 = 5;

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
        let (permit, longest) = (self.permit.take(), (self.begun.elapsed() * REST).min(MOST_REST));
        // Without a runtime the process ends.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                rest(longest, processor_time_during).await;
                drop(permit);
            });
        }
    }
}

/// Ends early in an idle process, so that merges are done before work comes back.
/// `wait` returns the processor time that the process has used meanwhile.
async fn rest<F: Future<Output = Duration>>(longest: Duration, mut wait: impl FnMut(Duration) -> F) {
    let step = longest / REST;
    for _ in 0..REST {
        if wait(step).await * 100 < step * IDLE_PERCENT {
            return;
        }
    }
}

async fn processor_time_during(pause: Duration) -> Duration {
    let before = clock::process_time();
    sleep(pause).await;
    clock::process_time().saturating_sub(before)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[actix_rt::test]
    async fn a_rest_lasts_only_while_the_process_has_other_work() {
        for (busy_ms, expected_ms) in [(0, 100), (300, 400), (5_000, 900)] {
            let mut rested = Duration::ZERO;
            let wait = |step: Duration| {
                rested += step;
                ready(if rested.as_millis() <= busy_ms { step / 10 } else { step / 50 })
            };
            rest(Duration::from_millis(900), wait).await;
            assert_eq!(rested.as_millis(), expected_ms);
        }
    }
}
