//! Spaces out the restarts of partitions after a change of definitions. Pure.
//!
//! A new or changed metric gives each partition all its history to write. If all did that at once, queries would wait for processors.
//! So one partition goes first, and the size of its results decides the pause between the others.
//!
//! Invariant: the pauses of one change add up to `RENEWAL_PAUSES` at most. A change that computes little has only the first.

use holdfast_model::definition_set::RENEWAL_PAUSES;
use holdfast_model::id::Epoch;
use holdfast_model::report::{TaskReport, TaskState};

/// So long the others wait for the first partition's report.
const PROBE_MS: i64 = 1_000;
/// For each millisecond of a pause. To write them takes about a third of that.
const BLOCKS_PER_MS: u64 = 25;
/// A shorter pause is not worth restarting one partition at a time.
const LEAST_PAUSE_MS: i64 = 100;

#[derive(Debug, Default)]
pub struct RenewalPace(Option<Round>);

/// The restarts for one change. Times are Unix milliseconds.
#[derive(Debug, Clone, Copy)]
struct Round {
    /// The first epoch with these definitions.
    since: Epoch,
    first_ms: i64,
    last_ms: i64,
}

impl RenewalPace {
    /// May another partition restart now? `renewed`: the reports of those that have the definitions of epoch `since`.
    pub fn allows(&self, now_ms: i64, since: Epoch, partitions: u16, renewed: &[&TaskReport]) -> bool {
        let Some(round) = self.0.filter(|round| round.since == since) else { return true };
        let is_measured = renewed.iter().any(|report| report.state == TaskState::Running && report.building.is_empty());
        if !is_measured && (0..PROBE_MS).contains(&(now_ms - round.first_ms)) {
            return false;
        }
        let blocks = renewed.iter().map(|report| report.new_metric_blocks).max().unwrap_or(0);
        let wanted_ms = i64::try_from(blocks / BLOCKS_PER_MS).unwrap_or(i64::MAX);
        let pause_ms = wanted_ms.min((RENEWAL_PAUSES.as_i64() - PROBE_MS) / i64::from(partitions.max(1)));
        wanted_ms < LEAST_PAUSE_MS || !(0..pause_ms).contains(&(now_ms - round.last_ms))
    }

    /// A partition begins its restart.
    pub fn on_begun(&mut self, now_ms: i64, since: Epoch) {
        let first_ms = self.0.filter(|round| round.since == since).map_or(now_ms, |round| round.first_ms);
        self.0 = Some(Round { since, first_ms, last_ms: now_ms });
    }
}
