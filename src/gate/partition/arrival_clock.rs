//! Says when pushed rows came. Pure.
//!
//! Invariant: later rows have a higher arrival, also after a gate whose clock was ahead, as far as kv has its rows. Without kv
//! only the cluster's time orders them, so a gate that may be far from it gives no arrival (design I15).

use holdfast_model::arrival::{Arrival, Turn};
use holdfast_model::clock_standing::ClockStanding;

const NS_OF_MS: i64 = 1_000_000;
/// So long a new gate waits for a vote on its clock. A new active master takes a little less to hear all nodes.
const VOTE_WAIT_MS: i64 = 4_500;

#[derive(Debug, Default)]
pub struct ArrivalClock {
    last: Arrival,
    standing: ClockStanding,
    /// When the gate first asked whether to wait.
    asked_ms: Option<i64>,
    has_read_kv: bool,
}

impl ArrivalClock {
    pub fn set_standing(&mut self, standing: ClockStanding) {
        self.standing = standing;
    }

    /// It has `seen` all that kv had.
    pub fn kv_was_read(&mut self) {
        self.has_read_kv = true;
    }

    /// Should upserts wait, since a vote on the clock may still come?
    pub fn awaits_vote(&mut self, now_ms: i64) -> bool {
        let asked_ms = *self.asked_ms.get_or_insert(now_ms);
        self.standing.cluster_ms(now_ms).is_none() && now_ms.saturating_sub(asked_ms) < VOTE_WAIT_MS
    }

    /// Why it cannot say now which rows are later.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self.standing {
            ClockStanding::Disputed => Some(
                "upserts cannot be ordered while the nodes' clocks differ; correct the wrong one, see `holdfast status`",
            ),
            ClockStanding::Unconfirmed if !self.has_read_kv => Some(
                "upserts cannot be ordered without kv until another node confirms this gate's clock; bring one of them back",
            ),
            ClockStanding::Confirmed | ClockStanding::Outvoted { .. } | ClockStanding::Unconfirmed => None,
        }
    }

    /// kv has rows that came then, Unix milliseconds.
    pub fn seen(&mut self, at_ms: i64) {
        self.last = self.last.max(at_ms.saturating_add(1).saturating_mul(NS_OF_MS));
    }

    /// As `seen`, for a batch that this gate may have made itself, by a clock that is known to be ahead.
    pub fn committed(&mut self, created_ms: i64) {
        self.seen(self.standing.cluster_ms(created_ms).map_or(created_ms, |cluster_ms| cluster_ms.min(created_ms)));
    }

    /// What a later gate must have `seen`, Unix milliseconds.
    pub fn last_ms(&self) -> i64 {
        self.last / NS_OF_MS
    }

    /// The arrival of the first of these rows. The others follow it.
    pub fn next(&mut self, now_ms: i64, rows: u32) -> Arrival {
        let now_ms = self.standing.cluster_ms(now_ms).unwrap_or(now_ms);
        let first = self.last.saturating_add(1).max(now_ms.saturating_mul(NS_OF_MS));
        self.last = first.saturating_add(i64::from(rows));
        first
    }
}

/// Gives their turns to requests that say as of when they are, and belong to no load.
#[derive(Debug, Default)]
pub struct TurnClock {
    next: i64,
}

impl TurnClock {
    pub fn next(&mut self, now_ms: i64, rows: usize) -> Turn {
        let first = self.next.max(Turn::at(now_ms, 0).first);
        self.next = first + rows as i64;
        Turn { first, line: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_rows_come_later_whatever_the_clock_says() {
        let mut clock = ArrivalClock::default();
        let first = clock.next(5, 3);
        assert_eq!((first, clock.next(5, 1)), (5_000_000, 5_000_004));
        clock.seen(7);
        assert!(clock.next(6, 1) > 8_000_000, "an earlier gate was ahead");
        assert_eq!(clock.next(20, 1), 20_000_000);
    }

    #[test]
    fn i15_an_outvoted_clock_gives_the_clusters_time_and_an_unconfirmed_one_waits_and_then_needs_kv() {
        let mut clock = ArrivalClock::default();
        clock.set_standing(ClockStanding::Outvoted { ahead_ms: -30_000 });
        assert!(!clock.awaits_vote(5) && clock.obstacle().is_none());
        assert_eq!(clock.next(5, 1), 30_005_000_000);
        clock.set_standing(ClockStanding::Unconfirmed);
        assert!(clock.awaits_vote(1_000) && !clock.awaits_vote(5_000) && clock.obstacle().is_some());
        clock.kv_was_read();
        assert!(clock.obstacle().is_none());
        clock.set_standing(ClockStanding::Disputed);
        assert!(clock.obstacle().is_some());
    }
}
