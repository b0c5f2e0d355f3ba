//! Compares the nodes' clocks. The cluster's time is the median of the masters' clocks, or of all if fewer than three masters tell
//! theirs. Pure.
//!
//! Invariant: among three, no single clock decides, not even the active master's. One late message makes no known clock wrong
//! (design I15).

use std::collections::{BTreeMap, VecDeque};

use holdfast_model::clock_standing::ClockVote;
use holdfast_model::report::CLOCKS_AGREE_MS;
use holdfast_model::task::{BootId, NodeName, Role};
use holdfast_net::control::ClockReading;

use crate::catalog::ClusterCatalog;

/// A clock is off if so many readings in a row say so, or all that there are.
const READINGS: usize = 3;
/// So many outvote a wrong one.
const VOTERS_MIN: usize = 3;

/// The last readings of each connected process, less this master's time at their arrival.
#[derive(Debug, Default)]
pub struct NodeClocks {
    offsets: BTreeMap<(NodeName, BootId), VecDeque<ClockReading>>,
    /// The cluster's time, less this master's.
    median_ms: i64,
    /// How many clocks have a vote, and how many of those agree with the median.
    voters: usize,
    agreeing: usize,
}

impl NodeClocks {
    pub fn read(&mut self, now_ms: i64, process: (NodeName, BootId), reading: ClockReading) {
        let offsets = self.offsets.entry(process).or_default();
        offsets.push_front(less(reading, now_ms));
        offsets.truncate(READINGS);
    }

    /// Forgets processes that are gone, and finds the cluster's time.
    pub fn compare(&mut self, catalog: &ClusterCatalog, is_connected: impl Fn(&NodeName, BootId) -> bool) {
        self.offsets.retain(|(node, boot), _| is_connected(node, *boot));
        let is_master = |node: &NodeName| catalog.node(node).is_some_and(|it| it.profile.roles.contains(&Role::Master));
        let do_all_vote = self.offsets.keys().filter(|(node, _)| is_master(node)).count() < VOTERS_MIN;
        let voters = self.offsets.iter().filter(|((node, _), _)| do_all_vote || is_master(node));
        let mut votes: Vec<i64> = voters.map(|(_, offsets)| offsets[0].machine_ms).collect();
        let cast = votes.clone();
        // This master's time has not followed any jump, so it breaks a tie.
        if votes.len().is_multiple_of(2) {
            votes.push(0);
        }
        votes.sort_unstable();
        self.median_ms = votes[votes.len() / 2];
        self.voters = cast.len();
        self.agreeing = cast.iter().filter(|ms| !is_off(ms.saturating_sub(self.median_ms))).count();
    }

    /// A tie decides who gets the tasks, but not what the time is. Neither does a single clock.
    pub fn vote(&self, now_ms: i64, node: &NodeName, has_heard_all: bool) -> ClockVote {
        let has_majority = 2 * self.agreeing > self.voters;
        if has_majority && self.agreeing > 1 && has_heard_all {
            return ClockVote::Agreed { cluster_ms: now_ms.saturating_add(self.median_ms) };
        }
        let is_disputed = self.wrong().any(|(wrong, _)| wrong == node || !has_majority);
        if is_disputed { ClockVote::Disputed } else { ClockVote::Open }
    }

    pub fn knows(&self, node: &NodeName, boot: BootId) -> bool {
        self.offsets.contains_key(&(node.clone(), boot))
    }

    pub fn agrees(&self, now_ms: i64, reading: ClockReading) -> bool {
        !is_off(less(reading, now_ms.saturating_add(self.median_ms)).machine_ms)
    }

    /// The nodes whose clocks are off, and how far ahead they are.
    pub fn wrong(&self) -> impl Iterator<Item = (&NodeName, ClockReading)> {
        self.offsets.iter().filter_map(|((node, _), offsets)| {
            let mut errors = offsets.iter().map(|offset| less(*offset, self.median_ms));
            let is_wrong = errors.all(|error| is_off(error.machine_ms) || is_off(error.process_ms));
            is_wrong.then(|| (node, less(offsets[0], self.median_ms)))
        })
    }
}

fn less(reading: ClockReading, ms: i64) -> ClockReading {
    ClockReading {
        machine_ms: reading.machine_ms.saturating_sub(ms),
        process_ms: reading.process_ms.saturating_sub(ms),
    }
}

fn is_off(error_ms: i64) -> bool {
    error_ms.saturating_abs() > CLOCKS_AGREE_MS
}

/// What is wrong with a clock, and the way out.
pub fn describe(node: &NodeName, error: ClockReading) -> String {
    let (error_ms, way_out) = match is_off(error.machine_ms) {
        true => (error.machine_ms, "set its machine's clock"),
        false => (error.process_ms, "its machine's clock is right again, and the node will follow it"),
    };
    let (seconds, side) = ((error_ms.unsigned_abs() + 500) / 1_000, if error_ms > 0 { "ahead" } else { "behind" });
    format!("the clock of {node} is {seconds} s {side}: {way_out}")
}
