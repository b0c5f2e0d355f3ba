//! What a committer does at a heartbeat while it has nothing to commit.
//!
//! Invariant: the tasks are in one order, and each relies on those before it having nothing left to do. So everything is reported as
//! counted only after the head was verified, all earlier gates are fenced, and every note and offset is committed.

use holdfast_model::id::Tip;
use holdfast_tiers::mq::Offset;

use super::{ChunkBuilder, ChunkCommitter, CommitterState, Effect};

/// After this many intervals of `head_check_ms`, every earlier gate has read kv's head, and so knows that it is fenced or that kv's
/// stand-in is out of use.
const CHECKS_UNTIL_FENCED: i64 = 2;

/// What a committer with nothing to commit does at a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdleTask {
    Acknowledge,
    VerifyHead,
    AppendEmptyChunk,
    ProbeMq,
    Nothing,
}

/// All that a probe needs of an idle gate. It holds until the gate's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GateRest {
    pub tip: Tip,
    /// If mq ends here, the chunks up to `tip` have all of it.
    pub offset: Offset,
    /// Then kv's head must be checked again, Unix milliseconds.
    pub until_ms: i64,
}

impl ChunkCommitter {
    /// Just after a probe that found everything committed. `None`: the next heartbeat has more to do than to probe.
    pub fn rest(&self, now_ms: i64) -> Option<GateRest> {
        let only_probes = self.idle_task(now_ms) == IdleTask::ProbeMq && !self.direct.has_unacknowledged();
        let until_ms = self.head_read_ms? + self.head_check_pause_ms();
        (only_probes && !self.is_head_check_due(now_ms)).then_some(GateRest {
            tip: self.head.tip,
            offset: self.head.offset,
            until_ms,
        })
    }

    /// What is due now. The order counts: each task relies on those above it having nothing left to do.
    fn idle_task(&self, now_ms: i64) -> IdleTask {
        // mq is either caught up with, or down.
        let is_caught_up = !self.is_mq_down;
        if self.can_acknowledge(now_ms) {
            return IdleTask::Acknowledge;
        }
        // Where a check takes longer than a heartbeat, the next one is always due, and answers would age for ever.
        if is_caught_up && !self.owes_probe && self.is_head_check_due(now_ms) {
            return IdleTask::VerifyHead;
        }
        // Watermarks and the repair of gaps are valid only once this gate has fenced its predecessors.
        if !self.has_fenced() {
            return IdleTask::AppendEmptyChunk;
        }
        if self.direct.has_notes() {
            return IdleTask::AppendEmptyChunk;
        }
        // Batches that were skipped are skipped again after a crash, unless mq has forgotten them by then: that would look like a loss.
        if is_caught_up && self.head.offset != self.committed_offset {
            return IdleTask::AppendEmptyChunk;
        }
        if is_caught_up { IdleTask::ProbeMq } else { IdleTask::Nothing }
    }

    pub(super) fn idle(&mut self, now_ms: i64, state: CommitterState) -> Vec<Effect> {
        match self.idle_task(now_ms) {
            IdleTask::Acknowledge => {
                let acknowledged = self.acknowledge(now_ms).into_iter().collect();
                self.enter(state, acknowledged)
            }
            IdleTask::VerifyHead => {
                // kv's stand-in may have counted more without a new tip.
                let read = if self.baseline.is_bypassed() { Effect::ReadHead } else { Effect::ReadTip };
                self.enter(CommitterState::VerifyingHead, vec![read])
            }
            IdleTask::AppendEmptyChunk => self.append(now_ms, ChunkBuilder::default(), 0),
            IdleTask::ProbeMq => {
                // Another gate may have appended rows since a check that is too old.
                let checked_ms = self.head_read_ms.filter(|_| self.is_head_check_due(now_ms));
                let probe = Effect::Probe { at_ms: checked_ms.unwrap_or(now_ms).min(now_ms), from: self.head.offset };
                self.enter(state, vec![probe])
            }
            IdleTask::Nothing => self.enter(state, vec![]),
        }
    }

    fn is_head_check_due(&self, now_ms: i64) -> bool {
        self.head_read_ms.is_none_or(|read_ms| (now_ms - read_ms).abs() >= self.head_check_pause_ms())
    }

    /// A heartbeat that is a little early counts, so that checks and probes keep their turns.
    fn head_check_pause_ms(&self) -> i64 {
        self.limits.head_check_ms - self.limits.head_check_ms / 10
    }

    /// Are there committed direct appends to acknowledge, and has every earlier gate noticed that it is fenced? A gate that was replaced
    /// without noticing sees that mq has nothing new, but not what was appended directly: until it reads kv's head, it reports that
    /// everything is counted.
    fn can_acknowledge(&self, now_ms: i64) -> bool {
        let is_noticed = |since_ms: i64| (now_ms - since_ms).abs() >= CHECKS_UNTIL_FENCED * self.limits.head_check_ms;
        self.direct.has_unacknowledged() && self.fenced_predecessor_ms.is_some_and(is_noticed)
    }

    pub(super) fn acknowledge(&mut self, now_ms: i64) -> Option<Effect> {
        self.can_acknowledge(now_ms).then(|| Effect::Acknowledge(self.direct.acknowledge(self.limits.direct_memory)))
    }
}
