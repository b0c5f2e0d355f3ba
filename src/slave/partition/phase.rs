//! The phases of a partition's computation, with what only one of them needs. Pure.
//!
//! Invariant: nothing is emitted before the state has caught up with kv's head as it was first read, and no chunk is counted after the
//! partition stalled or ended.

use holdfast_model::id::Tip;
use serde::{Deserialize, Serialize};

/// Phases follow one another in this order. `Stopping` may also follow `Counting` directly, and `Loading` may follow `CatchingUp` once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionPhase {
    /// Reads a snapshot, then kv's head.
    Loading(#[serde(skip)] Baseline),
    /// Reads chunks up to kv's head as it was first read.
    CatchingUp {
        until: Tip,
        #[serde(skip)]
        baseline: Baseline,
    },
    Counting,
    /// Cannot count a chunk, and no retry would help. What was counted before is served.
    Stalled {
        reason: String,
    },
    /// Emits what the sinks lack, saves a snapshot, and ends.
    Stopping,
    Stopped,
    /// Another owner has taken over.
    Fenced {
        found: String,
    },
}

/// What a new owner knows of the state that it starts from. Reports leave it out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Baseline {
    /// A snapshot was restored, or this owner has started to catch up once before.
    is_known: bool,
    /// kv's snapshot was read twice or cannot be used, so it is not read again.
    is_final: bool,
}

impl Default for PartitionPhase {
    fn default() -> Self {
        Self::Loading(Baseline::default())
    }
}

impl PartitionPhase {
    /// May chunks be counted?
    pub fn counts(&self) -> bool {
        matches!(self, Self::CatchingUp { .. } | Self::Counting)
    }

    /// May something be emitted?
    pub fn emits(&self) -> bool {
        matches!(self, Self::Counting | Self::Stalled { .. } | Self::Stopping)
    }

    pub fn is_over(&self) -> bool {
        matches!(self, Self::Stopped | Self::Fenced { .. })
    }

    /// Is it known which changes the state starts with?
    pub fn has_baseline(&self) -> bool {
        !matches!(self, Self::Loading(Baseline { is_known: false, .. }))
    }

    pub fn snapshot_restored(&mut self) {
        if let Self::Loading(baseline) = self {
            baseline.is_known = true;
        }
    }

    pub fn snapshot_unusable(&mut self) {
        if let Self::Loading(baseline) = self {
            baseline.is_final = true;
        }
    }

    /// May a newer snapshot still replace the one that this owner started from?
    pub fn may_load_again(&self) -> bool {
        matches!(self, Self::Loading(baseline) | Self::CatchingUp { baseline, .. } if !baseline.is_final)
    }

    /// Starts again from kv's snapshot, for the last time.
    pub fn load_again(&mut self) {
        *self = Self::Loading(Baseline { is_known: self.has_baseline(), is_final: true });
    }

    /// kv's head stands at `until`, and this owner has counted up to `last`.
    pub fn catch_up(&mut self, until: Tip, last: Tip) {
        if let Self::Loading(baseline) = *self {
            *self = Self::CatchingUp { until, baseline };
            self.caught_up(last, false);
        }
    }

    /// This owner has counted up to `last`. A read may have gone beyond `until`.
    pub fn caught_up(&mut self, last: Tip, at_end: bool) {
        if let Self::CatchingUp { until, .. } = self
            && (at_end || last >= *until)
        {
            *self = Self::Counting;
        }
    }

    pub fn stall(&mut self, reason: String) {
        assert!(self.counts(), "only counting can stall");
        *self = Self::Stalled { reason };
    }

    pub fn stop(&mut self) {
        *self = match self {
            Self::Counting | Self::Stalled { .. } => Self::Stopping,
            _ => Self::Stopped,
        };
    }

    pub fn fence(&mut self, found: String) {
        if !self.is_over() {
            *self = Self::Fenced { found };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_names_the_phase_alone() {
        const CATCHING_UP: &str = r#"{"catching_up":{"until":{"epoch":1,"number":2}}}"#;
        let catching_up = PartitionPhase::CatchingUp { until: Tip::new(1, 2), baseline: Baseline::default() };
        for (phase, json) in [(PartitionPhase::default(), r#""loading""#), (catching_up, CATCHING_UP)] {
            assert_eq!(serde_json::to_string(&phase).expect("it can be written"), json);
            assert_eq!(serde_json::from_str::<PartitionPhase>(json).expect("it can be read"), phase);
        }
    }
}
