//! The state machine of a source: from loading its checkpoint to following the log, with back-off after failures and a
//! full stop at errors that need someone to act. Pure.
//!
//! Invariant: a failure is retried with growing back-off. A blocked source waits for an operator's order; if the
//! server's settings are at fault, they are also checked again regularly. A fenced source ends permanently.

use holdfast_model::mode::Tier;
use holdfast_model::task::SourceOrder;
use holdfast_runtime::backoff::Retry;
use serde::{Deserialize, Serialize};

use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::position::LogPlace;

/// A piece of a source's work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceWork {
    /// Load the checkpoint and find out how to continue.
    LoadCheckpoint,
    /// Publish the existing rows, or start at the log's end if the source wants no snapshot.
    Snapshot,
    /// Read tables again whose rows changed without the log showing it.
    Refresh,
    /// Follow the log.
    Follow,
    /// Continue with the log of another server.
    FailOver,
    /// Record in the checkpoint what an operator's `pass` skips, then follow the log.
    Skip(Skipped),
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The work is done; this one is next.
    Next(SourceWork),
    /// The work made progress: earlier failures no longer lengthen the back-off.
    Progress,
    Failed {
        reason: String,
        /// Whose error it is, if it is a tier's.
        tier: Option<Tier>,
    },
    Blocked(BlockingError),
    /// Another owner has the source.
    Fenced,
    /// `wake_ms` is reached.
    Tick,
    Order(SourceOrder),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Do(SourceWork),
    End,
}

/// What an operator's order `pass` skips.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Skipped {
    /// Changes at this place that are lost. The gap is permanent.
    Lost(LogPlace),
    /// The log before this place, which the server purged. The gap is permanent.
    Purged(LogPlace),
    /// All up to the end of the log, which may be another one. The gap is permanent.
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceState {
    Working(SourceWork),
    BackingOff {
        work: SourceWork,
        reason: String,
        tier: Option<Tier>,
        until_ms: i64,
    },
    /// `recheck_ms`: when to try again without an order (Unix milliseconds); only if that may help.
    Blocked {
        work: SourceWork,
        error: BlockingError,
        recheck_ms: Option<i64>,
    },
    Ended,
}

#[derive(Debug)]
pub struct SourceMachine {
    state: SourceState,
    retry: Retry,
    /// How long to wait before a badly configured server is checked again.
    recheck_every_ms: i64,
}

impl SourceMachine {
    /// Starts with `LoadCheckpoint`.
    pub fn new(retry: Retry, recheck_every_ms: i64) -> (Self, Vec<Effect>) {
        (
            Self { state: SourceState::Working(SourceWork::LoadCheckpoint), retry, recheck_every_ms },
            vec![Effect::Do(SourceWork::LoadCheckpoint)],
        )
    }

    pub fn state(&self) -> &SourceState {
        &self.state
    }

    /// When to send `Tick` (Unix milliseconds), if the state does not change before.
    pub fn wake_ms(&self) -> Option<i64> {
        match &self.state {
            SourceState::BackingOff { until_ms, .. } => Some(*until_ms),
            SourceState::Blocked { recheck_ms, .. } => *recheck_ms,
            SourceState::Working(_) | SourceState::Ended => None,
        }
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        let state = std::mem::replace(&mut self.state, SourceState::Ended);
        let (state, effects) = self.next(now_ms, state, input);
        self.state = state;
        effects
    }

    fn next(&mut self, now_ms: i64, state: SourceState, input: Input) -> (SourceState, Vec<Effect>) {
        match (state, input) {
            (SourceState::Ended, _) => (SourceState::Ended, Vec::new()),
            (_, Input::Fenced) => (SourceState::Ended, vec![Effect::End]),
            (SourceState::Working(_), Input::Next(work)) => (SourceState::Working(work), vec![Effect::Do(work)]),
            (SourceState::Working(work), Input::Progress) => {
                self.retry.succeeded();
                (SourceState::Working(work), Vec::new())
            }
            (SourceState::Working(work), Input::Failed { reason, tier }) => {
                self.retry.failed(now_ms);
                let until_ms = self.retry.not_before_ms();
                (SourceState::BackingOff { work: after_failure(work), reason, tier, until_ms }, Vec::new())
            }
            (SourceState::Working(work), Input::Blocked(error)) => {
                let recheck_ms = (error.kind == BlockingErrorKind::Server).then_some(now_ms + self.recheck_every_ms);
                (SourceState::Blocked { work: after_failure(work), error, recheck_ms }, Vec::new())
            }
            (SourceState::BackingOff { work, .. }, Input::Tick | Input::Order(SourceOrder::Retry)) => start(work),
            (SourceState::Blocked { work, .. }, Input::Order(SourceOrder::Retry)) => start(work),
            (SourceState::Blocked { work, recheck_ms: Some(_), .. }, Input::Tick) => start(work),
            (SourceState::Blocked { work, error, recheck_ms }, Input::Order(SourceOrder::Pass)) => {
                match skippable(&error) {
                    Some(skipped) => start(SourceWork::Skip(skipped)),
                    None => (SourceState::Blocked { work, error, recheck_ms }, Vec::new()),
                }
            }
            (state, _) => (state, Vec::new()),
        }
    }
}

fn start(work: SourceWork) -> (SourceState, Vec<Effect>) {
    (SourceState::Working(work), vec![Effect::Do(work)])
}

/// A snapshot or a failover may have published a part already: the checkpoint says how to continue.
fn after_failure(work: SourceWork) -> SourceWork {
    let is_partial = matches!(work, SourceWork::Snapshot | SourceWork::Refresh | SourceWork::FailOver);
    if is_partial { SourceWork::LoadCheckpoint } else { work }
}

/// What the order `pass` would skip. `None`: the error does not offer it.
pub fn skippable(error: &BlockingError) -> Option<Skipped> {
    match (&error.kind, error.place) {
        (BlockingErrorKind::Loss, Some(place)) => Some(Skipped::Lost(place)),
        (BlockingErrorKind::Purged { first }, _) => Some(Skipped::Purged(*first)),
        (BlockingErrorKind::Unreadable, _) => Some(Skipped::All),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(reason: &str) -> Input {
        Input::Failed { reason: reason.into(), tier: None }
    }
    use holdfast_model::units::Millis;
    use holdfast_runtime::backoff::Backoff;

    fn machine() -> SourceMachine {
        let retry = Retry::new(Backoff { first: Millis(100), most: Millis(400) });
        SourceMachine::new(retry, 5_000).0
    }

    fn error(kind: BlockingErrorKind) -> BlockingError {
        BlockingError::new(kind, "so it is", "do this").at(LogPlace::new(3, 500))
    }

    #[test]
    fn a_source_goes_from_its_checkpoint_to_the_log() {
        let mut machine = machine();
        for work in [SourceWork::Snapshot, SourceWork::Follow, SourceWork::Refresh, SourceWork::Follow] {
            assert_eq!(machine.step(0, Input::Next(work)), [Effect::Do(work)]);
        }
    }

    #[test]
    fn failures_are_retried_with_growing_back_off_until_there_is_progress() {
        let mut machine = machine();
        machine.step(0, Input::Next(SourceWork::Follow));
        for wait in [100, 200, 400, 400] {
            assert_eq!(machine.step(1_000, failed("gone")), []);
            assert_eq!(machine.wake_ms(), Some(1_000 + wait));
            assert_eq!(machine.step(1_000 + wait, Input::Tick), [Effect::Do(SourceWork::Follow)]);
        }
        assert_eq!(machine.step(2_000, Input::Progress), []);
        assert_eq!(machine.step(2_000, failed("gone")), []);
        assert_eq!(machine.wake_ms(), Some(2_100));
    }

    #[test]
    fn a_blocked_source_does_not_wake_at_the_end_of_an_earlier_back_off() {
        let mut machine = machine();
        machine.step(0, failed("gone"));
        machine.step(100, Input::Tick);
        assert_eq!(machine.wake_ms(), None, "it works");
        machine.step(200, Input::Blocked(error(BlockingErrorKind::Loss)));
        assert_eq!(machine.wake_ms(), None, "only an order helps");
    }

    #[test]
    fn an_interrupted_snapshot_loads_its_checkpoint_to_begin_anew() {
        let mut machine = machine();
        machine.step(0, Input::Next(SourceWork::Snapshot));
        assert_eq!(machine.step(0, failed("gone")), []);
        assert_eq!(machine.step(100, Input::Tick), [Effect::Do(SourceWork::LoadCheckpoint)]);
    }

    #[test]
    fn a_blocked_source_waits_for_an_order_that_the_error_offers() {
        for (kind, effects) in [
            (BlockingErrorKind::Loss, vec![Effect::Do(SourceWork::Skip(Skipped::Lost(LogPlace::new(3, 500))))]),
            (BlockingErrorKind::Unreadable, vec![Effect::Do(SourceWork::Skip(Skipped::All))]),
        ] {
            let mut machine = machine();
            machine.step(0, Input::Next(SourceWork::Follow));
            let is_unreadable = kind == BlockingErrorKind::Unreadable;
            assert_eq!(machine.step(0, Input::Blocked(error(kind))), []);
            for input in [Input::Tick, Input::Progress, failed("late")] {
                assert_eq!(machine.step(0, input), []);
            }
            assert_eq!(machine.step(0, Input::Order(SourceOrder::Pass)), effects);
            if is_unreadable {
                machine.step(0, Input::Next(SourceWork::Follow));
                machine.step(0, Input::Blocked(error(BlockingErrorKind::Unreadable)));
                assert_eq!(machine.step(0, Input::Order(SourceOrder::Retry)), [Effect::Do(SourceWork::Follow)]);
            }
        }
    }

    #[test]
    fn an_order_to_pass_is_retried_until_the_checkpoint_records_it() {
        let mut machine = machine();
        machine.step(0, Input::Next(SourceWork::Follow));
        machine.step(0, Input::Blocked(error(BlockingErrorKind::Loss)));
        let pass = SourceWork::Skip(Skipped::Lost(LogPlace::new(3, 500)));
        assert_eq!(machine.step(0, Input::Order(SourceOrder::Pass)), [Effect::Do(pass)]);
        for wait in [100, 200] {
            assert_eq!(machine.step(0, failed("nobody keeps checkpoints")), []);
            assert_eq!(machine.wake_ms(), Some(wait));
            assert_eq!(machine.step(wait, Input::Tick), [Effect::Do(pass)]);
        }
        assert_eq!(machine.step(300, Input::Next(SourceWork::Follow)), [Effect::Do(SourceWork::Follow)]);
    }

    #[test]
    fn a_badly_configured_server_is_checked_again_and_a_fenced_owner_ends() {
        let mut machine = machine();
        assert_eq!(machine.step(10, Input::Blocked(error(BlockingErrorKind::Server))), []);
        assert_eq!(machine.wake_ms(), Some(5_010));
        assert_eq!(machine.step(5_010, Input::Tick), [Effect::Do(SourceWork::LoadCheckpoint)]);
        assert_eq!(machine.step(5_020, Input::Fenced), [Effect::End]);
        assert_eq!(machine.step(5_030, Input::Order(SourceOrder::Retry)), []);
    }
}
