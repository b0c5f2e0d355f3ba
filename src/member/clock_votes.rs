//! Turns the masters' votes on this node's clock into the cluster's time, and into an accusation. Pure.
//!
//! Invariant: a late answer makes no clock wrong, and neither does a single vote against one that was right.

use holdfast_model::clock_standing::{ClockStanding, ClockVote};
use holdfast_model::report::{CLOCK_OFF_MAX_MS, CLOCKS_AGREE_MS};

#[derive(Debug, Default)]
pub struct ClockVotes {
    /// The last vote that said anything was for this clock.
    was_right: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountedVote {
    /// The cluster's time now, if a majority has given it.
    pub cluster_ms: Option<i64>,
    pub is_accused: bool,
}

impl ClockVotes {
    /// `read_ms`: the process's time in the reading that was voted on. `None`: the vote says nothing, since that time has jumped, or the
    /// process was paused.
    pub fn count(&mut self, now_ms: i64, read_ms: i64, vote: ClockVote, before: ClockStanding) -> Option<CountedVote> {
        if !(0..=CLOCK_OFF_MAX_MS).contains(&now_ms.saturating_sub(read_ms)) {
            return None;
        }
        let (cluster_ms, is_right) = match vote {
            ClockVote::Agreed { cluster_ms } => {
                // The reading arrived at some time between these two.
                let ahead_ms = cluster_ms.clamp(read_ms, now_ms).saturating_sub(cluster_ms);
                (Some(now_ms.saturating_sub(ahead_ms)), ahead_ms.saturating_abs() <= CLOCKS_AGREE_MS)
            }
            ClockVote::Disputed => (None, false),
            ClockVote::Open => {
                let is_accused = matches!(before, ClockStanding::Outvoted { .. });
                return Some(CountedVote { cluster_ms: None, is_accused });
            }
        };
        let was_right = std::mem::replace(&mut self.was_right, is_right);
        Some(CountedVote { cluster_ms, is_accused: !is_right && !was_right })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(votes: &mut ClockVotes, read_ms: i64, cluster_ms: i64) -> Option<(Option<i64>, bool)> {
        let counted = votes.count(100_000, read_ms, ClockVote::Agreed { cluster_ms }, ClockStanding::Unconfirmed)?;
        Some((counted.cluster_ms, counted.is_accused))
    }

    #[test]
    fn i15_a_new_clock_is_accused_at_once_and_one_that_was_right_by_the_second_vote() {
        let mut votes = ClockVotes::default();
        assert_eq!(count(&mut votes, 100_000, 5_000), Some((Some(5_000), true)));
        assert_eq!(count(&mut votes, 100_000, 101_000), Some((Some(101_000), false)));
        assert_eq!(count(&mut votes, 100_000, 5_000), Some((Some(5_000), false)));
        assert_eq!(count(&mut votes, 100_000, 5_000), Some((Some(5_000), true)));
    }

    #[test]
    fn a_late_answer_accuses_no_clock() {
        let mut votes = ClockVotes::default();
        assert_eq!(count(&mut votes, 80_000, 80_010), Some((Some(100_000), false)));
        assert_eq!(count(&mut votes, 5_000, 5_010), None);
    }
}
