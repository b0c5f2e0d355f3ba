//! What the other clocks of the cluster say of a process's time. Pure.
//!
//! Invariant: nothing is removed for its age unless the standing is `Confirmed` (design I15).

use serde::{Deserialize, Serialize};

use crate::report::CLOCKS_AGREE_MS;

/// The active master's answer to a reading of a node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockVote {
    /// Most clocks showed this time when the reading arrived, Unix milliseconds.
    Agreed { cluster_ms: i64 },
    /// This clock differs from others, and no majority says which is right.
    Disputed,
    /// Too few clocks are known.
    Open,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClockStanding {
    /// It agrees with the last majority, however long ago that was. So does the only clock that there is.
    #[default]
    Confirmed,
    /// Negative: it is behind.
    Outvoted {
        ahead_ms: i64,
    },
    Disputed,
    /// Nothing is known for it or against it.
    Unconfirmed,
}

impl ClockStanding {
    /// `ahead_ms`: of the last majority's time, if there was one. `is_accused`: the latest votes are against this clock.
    pub fn of(ahead_ms: Option<i64>, is_accused: bool) -> Self {
        match ahead_ms {
            Some(ahead_ms) if ahead_ms.saturating_abs() <= CLOCKS_AGREE_MS => Self::Confirmed,
            _ if !is_accused => Self::Unconfirmed,
            Some(ahead_ms) => Self::Outvoted { ahead_ms },
            None => Self::Disputed,
        }
    }

    pub fn is_confirmed(self) -> bool {
        self == Self::Confirmed
    }

    /// The cluster's time when the process's is `now_ms`, if that is known.
    pub fn cluster_ms(self, now_ms: i64) -> Option<i64> {
        match self {
            Self::Confirmed => Some(now_ms),
            Self::Outvoted { ahead_ms } => Some(now_ms.saturating_sub(ahead_ms)),
            Self::Disputed | Self::Unconfirmed => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i15_an_earlier_majority_outweighs_a_later_dispute_and_silence_confirms_nothing() {
        assert_eq!(ClockStanding::of(Some(-2_000), true), ClockStanding::Confirmed);
        assert_eq!(ClockStanding::of(Some(9_000), true).cluster_ms(10_000), Some(1_000));
        assert_eq!(ClockStanding::of(Some(9_000), false), ClockStanding::Unconfirmed);
        assert_eq!(ClockStanding::of(None, true), ClockStanding::Disputed);
        assert_eq!(ClockStanding::of(None, false), ClockStanding::Unconfirmed);
    }
}
