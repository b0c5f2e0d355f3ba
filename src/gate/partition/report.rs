//! A gate's state, for the status page and the API. The part of `partition` that tells of it.
//!
//! Invariant: reading it changes nothing.

use super::committer::CommitterState;
use super::{GateReport, PartitionGate};

impl PartitionGate {
    pub(super) fn lag_batches(&self) -> u64 {
        self.mq_end.saturating_sub(self.committer.committed_offset())
    }

    /// mq counts batches. The number of changes in them is estimated from the batches committed so far, and exact when none are left.
    pub fn lag_changes(&self) -> u64 {
        let batches = match self.committer.state() {
            CommitterState::CaughtUp | CommitterState::VerifyingHead => 0,
            _ => self.lag_batches(),
        };
        batches * self.counted.committed_rows.max(1) / self.counted.committed_batches.max(1)
    }

    pub fn report(&self) -> GateReport {
        GateReport {
            partition: self.partition,
            epoch: self.epoch,
            state: if self.stopping { "stopping" } else { self.committer.state().name() },
            trouble: self.committer.kv_error().map(ToString::to_string),
            is_mq_down: self.outbox.is_mq_down() || *self.committer.state() == CommitterState::MqDown,
            takes_direct: self.takes_direct(),
            tip: self.committer.tip(),
            offset: self.committer.committed_offset(),
            mq_lag_batches: self.lag_batches(),
            mq_lag_changes: self.lag_changes(),
            applied_sources: self.committer.applied().len(),
            in_flight: self.sequencer.in_flight(),
            holes: self.sequencer.failed_spans(),
            counted: self.counted,
            pushes_dropped: self.backpressure.dropped(),
        }
    }
}
