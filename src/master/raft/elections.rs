//! Decides when a standby starts an election. Pure: it sets raft-rs's election timeout, which would otherwise be
//! random.
//!
//! The timeout grows with a standby's rank among the voters. So two standbys seldom start at once, which would split
//! the votes and cost another round. Only after a round without a winner the timeout is random. If the connection to
//! the active master closes, a standby does not wait for the full silence: connections of a killed process close at
//! once, those of a paused one do not.
//!
//! Invariant: a pause of this process does not count as silence of the active master, since a late tick counts as two
//! at most.

use raft::{RawNode, StateRole};

use super::log::RaftLog;
use super::wire::MasterId;
use crate::settings::ElectionSettings;

/// A late tick counts as so many at most. With one, the election clock would run slow on a busy machine.
const TICKS_MAX: i64 = 2;
/// The range of the random timeout after a round without a winner, in `rank_step`s.
const RANDOM_STEPS: u64 = 4;

/// In ticks.
#[derive(Debug, Clone, Copy)]
pub struct ElectionTiming {
    tick_ms: i64,
    pub heartbeat: usize,
    /// For so long after the active master's last message no master votes for another. An active master that reaches no
    /// majority for this time steps down.
    pub lease: usize,
    first: usize,
    step: usize,
    closed_step: usize,
}

impl ElectionTiming {
    pub fn new(settings: &ElectionSettings) -> Self {
        let tick = settings.tick.0.max(1);
        let ticks = |duration: holdfast_model::units::Millis| (duration.0.div_ceil(tick)).max(1) as usize;
        let heartbeat = ticks(settings.heartbeat);
        let lease = ticks(settings.lease).max(heartbeat + 1);
        Self {
            tick_ms: tick as i64,
            heartbeat,
            lease,
            first: ticks(settings.silence).max(lease),
            step: ticks(settings.rank_step),
            closed_step: ticks(settings.closed_step),
        }
    }

    /// Longer than any timeout.
    pub fn max(&self) -> usize {
        self.first + self.step * (RANDOM_STEPS as usize + super::members::MASTERS_MAX + 1) + self.closed_step * 8
    }
}

/// The election clock of one master.
#[derive(Debug)]
pub struct Elections {
    timing: ElectionTiming,
    random: Random,
    ticked_ms: i64,
    /// Ticks of silence after which this master starts an election; chosen again after each message of the active
    /// master.
    timeout: Option<usize>,
    /// Rounds without a winner since there was an active master.
    rounds: u32,
    /// The last known active master. It does not count for the ranks of the others.
    last_active: MasterId,
}

impl Elections {
    pub fn new(timing: ElectionTiming, seed: u64, now_ms: i64) -> Self {
        Self { timing, random: Random(seed), ticked_ms: now_ms, timeout: None, rounds: 0, last_active: 0 }
    }

    /// How many ticks have passed.
    pub fn due(&mut self, now_ms: i64) -> i64 {
        let passed = (now_ms - self.ticked_ms) / self.timing.tick_ms;
        if !(0..=TICKS_MAX).contains(&passed) {
            self.ticked_ms = now_ms;
        } else {
            self.ticked_ms += passed * self.timing.tick_ms;
        }
        passed.clamp(0, TICKS_MAX)
    }

    /// `is_writing`: this master has writes that are not durable yet.
    pub fn tick(&mut self, node: &mut RawNode<RaftLog>, voters: &[MasterId], is_writing: bool) {
        if node.raft.state == StateRole::Leader {
            self.reset_rounds(node.raft.id);
            node.tick();
            return;
        }
        if node.raft.leader_id != 0 {
            self.reset_rounds(node.raft.leader_id);
        }
        if node.raft.r.election_elapsed == 0 || self.timeout.is_none() {
            self.timeout = Some(self.choose_timeout(node.raft.id, voters));
        }
        let timeout = self.timeout.unwrap_or(self.timing.first);
        node.raft.set_randomized_election_timeout(timeout);
        if is_writing {
            // raft-rs requires that a candidate's log is written. A master with a slow disk would be a bad choice, too.
            node.raft.r.election_elapsed += 1;
            return;
        }
        if voters == [node.raft.id] && node.raft.leader_id == 0 {
            // The only master has no one to wait for.
            if let Err(error) = node.campaign() {
                debug_assert!(false, "the only master can always start an election: {error}");
            }
            return;
        }
        node.tick();
        if matches!(node.raft.state, StateRole::PreCandidate | StateRole::Candidate)
            && node.raft.r.election_elapsed == 0
        {
            self.rounds = self.rounds.saturating_add(1);
        }
    }

    fn reset_rounds(&mut self, active: MasterId) {
        (self.rounds, self.last_active) = (0, active);
    }

    /// The connection to `peer` was closed.
    pub fn closed(&mut self, node: &mut RawNode<RaftLog>, peer: MasterId, voters: &[MasterId]) {
        if node.raft.leader_id != peer || node.raft.state == StateRole::Leader {
            return;
        }
        self.reset_rounds(peer);
        // While the other masters still hear the active one, they do not vote. So a single closed connection changes
        // nothing.
        node.raft.r.election_elapsed = node.raft.r.election_elapsed.max(self.timing.lease);
        let delay = self.rank(node.raft.id, voters) * self.timing.closed_step;
        self.timeout = Some(node.raft.r.election_elapsed.min(self.timing.first) + 1 + delay);
    }

    /// The rank among the voters without the last active master.
    fn rank(&self, id: MasterId, voters: &[MasterId]) -> usize {
        voters
            .iter()
            .filter(|voter| **voter < id && **voter != self.last_active)
            .count()
            .min(super::members::MASTERS_MAX)
    }

    fn choose_timeout(&mut self, id: MasterId, voters: &[MasterId]) -> usize {
        let ElectionTiming { first, step, .. } = self.timing;
        match self.rounds {
            0 => first + self.rank(id, voters) * step,
            _ => first + self.random.below(RANDOM_STEPS * step as u64 + 1) as usize,
        }
    }
}

/// SplitMix64 (Steele, Lea, Flood 2014).
#[derive(Debug, Clone)]
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_tick_counts_as_two_at_most() {
        let settings = ElectionSettings::for_tests();
        let mut elections = Elections::new(ElectionTiming::new(&settings), 1, 1_000);
        let tick = settings.tick.as_i64();
        assert_eq!(elections.due(1_000 + tick - 1), 0);
        assert_eq!(elections.due(1_000 + tick), 1);
        assert_eq!(elections.due(1_000 + 3 * tick + 1), 2);
        assert_eq!(elections.due(1_000 + 1_000 * tick), 2, "after a pause");
        assert_eq!(elections.due(500), 0, "the clock went back");
        assert_eq!(elections.due(500 + tick), 1);
    }

    #[test]
    fn those_that_take_turns_do_not_count_the_active_master() {
        let mut elections = Elections::new(ElectionTiming::new(&ElectionSettings::for_tests()), 1, 0);
        assert_eq!([1, 2, 3].map(|id| elections.rank(id, &[1, 2, 3])), [0, 1, 2]);
        elections.reset_rounds(1);
        assert_eq!([2, 3].map(|id| elections.rank(id, &[1, 2, 3])), [0, 1]);
        let waits = [2, 3].map(|id| elections.choose_timeout(id, &[1, 2, 3]));
        assert_eq!(waits[1] - waits[0], elections.timing.step);
    }
}
