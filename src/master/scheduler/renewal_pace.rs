//! Spaces out the restarts of partitions after a change of definitions. Pure.
//!
//! A new or changed metric gives each partition all its history to write. If all did that at once, queries would wait for processors.
//! So the size of the first results decides the pause between the others. Until one is known, it is taken to be large.
//!
//! Invariant: the pauses of one change add up to `RENEWAL_PAUSES` at most. A change that computes little has only the first.
//! Failing tiers add `FAILURE_WAIT_MS` at most.

use holdfast_model::definition_set::RENEWAL_PAUSES;
use holdfast_model::id::Epoch;
use holdfast_model::mode::Tier;
use holdfast_model::report::{LOG_BUCKET, TaskReport, TaskState, TierReport};

/// Until a partition has computed all that is new.
const UNMEASURED_PAUSE_MS: i64 = 1_000;
/// For each millisecond of a pause. To write them takes about a third of that.
const BLOCKS_PER_MS: u64 = 25;
/// A shorter pause is not worth restarting one partition at a time.
const LEAST_PAUSE_MS: i64 = 100;
/// Counted from a change's first restart. A longer failure must not keep new definitions out.
const FAILURE_WAIT_MS: i64 = 30_000;

#[derive(Debug, Default)]
pub struct RenewalPace(Option<LastRestart>);

#[derive(Debug, Clone, Copy)]
struct LastRestart {
    /// The first epoch with the definitions that it was for.
    since: Epoch,
    /// Unix milliseconds.
    at_ms: i64,
    /// When the first partition restarted for these definitions, Unix milliseconds.
    first_ms: i64,
}

impl RenewalPace {
    /// May another partition restart now? `renewed`: the reports of those that have the definitions of epoch `since`.
    pub fn allows(&self, now_ms: i64, since: Epoch, partitions: u16, renewed: &[&TaskReport]) -> bool {
        let Some(last) = self.0.filter(|last| last.since == since) else { return true };
        let is_measured = renewed.iter().any(|report| report.state == TaskState::Running && report.building.is_empty());
        let blocks = renewed.iter().map(|report| report.new_metric_blocks).max().unwrap_or(0);
        let for_blocks_ms = i64::try_from(blocks / BLOCKS_PER_MS).unwrap_or(i64::MAX);
        let wanted_ms = if is_measured { for_blocks_ms } else { for_blocks_ms.max(UNMEASURED_PAUSE_MS) };
        // One second is left for the last partition's restart.
        let pause_ms = wanted_ms.min((RENEWAL_PAUSES.as_i64() - 1_000) / i64::from(partitions.max(1)));
        wanted_ms < LEAST_PAUSE_MS || !(0..pause_ms).contains(&(now_ms - last.at_ms))
    }

    /// A running owner answers without kv and the bucket. One that restarts needs both first. `tiers`: what all nodes report.
    pub fn waits_for_tiers<'a>(
        &self,
        now_ms: i64,
        since: Epoch,
        mut tiers: impl Iterator<Item = &'a TierReport>,
    ) -> bool {
        let may_wait =
            |last: LastRestart| last.since == since && (0..FAILURE_WAIT_MS).contains(&(now_ms - last.first_ms));
        self.0.is_some_and(may_wait)
            && tiers.any(|it| it.trouble.is_some() && (it.tier == Tier::Kv || it.kind == LOG_BUCKET))
    }

    /// A partition begins its restart.
    pub fn on_begun(&mut self, now_ms: i64, since: Epoch) {
        let first_ms = self.0.filter(|last| last.since == since).map_or(now_ms, |last| last.first_ms);
        self.0 = Some(LastRestart { since, at_ms: now_ms, first_ms });
    }
}
