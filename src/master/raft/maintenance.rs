//! Periodic work of a Raft group: repeats lost snapshots, promotes learners, decides on compactions, moves leadership.
//!
//! Invariant: safety does not depend on anything here. Everything is retried until it succeeds.

use std::collections::BTreeMap;

use raft::{Progress, ProgressState, RawNode, SnapshotStatus, StateRole};

use super::log::RaftLog;
use super::members::RaftMembers;
use super::wire::MasterId;
use crate::settings::Settings;

/// A learner that lags by at most so many entries may vote.
const LEARNER_LAG_MAX: u64 = 16;

/// Snapshots on their way to other masters.
#[derive(Debug)]
pub struct SnapshotTransfers {
    retry_ms: i64,
    since_ms: BTreeMap<MasterId, i64>,
}

impl SnapshotTransfers {
    pub fn new(retry_ms: i64) -> Self {
        Self { retry_ms, since_ms: BTreeMap::new() }
    }

    pub fn clear(&mut self) {
        self.since_ms.clear();
    }

    /// Reports old transfers as failed: raft-rs itself would wait for ever for a snapshot that got lost.
    pub fn retry(&mut self, node: &mut RawNode<RaftLog>, now_ms: i64) {
        let is_sending = |(id, progress): (&u64, &Progress)| (progress.state == ProgressState::Snapshot).then_some(*id);
        let sending: Vec<MasterId> = node.raft.prs().iter().filter_map(is_sending).collect();
        self.since_ms.retain(|id, _| sending.contains(id));
        for id in sending {
            let since_ms = *self.since_ms.entry(id).or_insert(now_ms);
            if now_ms - since_ms >= self.retry_ms {
                self.since_ms.remove(&id);
                node.report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }
}

/// If this master is the leader, hands the leadership to the standby that has most of the log.
pub fn step_aside(node: &mut RawNode<RaftLog>, masters: &RaftMembers) {
    let raft = &node.raft;
    if raft.state != StateRole::Leader {
        return;
    }
    let others = masters.voters.iter().filter(|id| **id != raft.id);
    let progress = |id: &MasterId| raft.prs().get(*id).map(|it| (it.recent_active, it.matched));
    if let Some(next) = others.copied().max_by_key(progress) {
        node.transfer_leader(next);
    }
}

/// A learner that can be promoted now. Every learner is to become a voter, so a new active master simply continues.
pub fn ready_to_vote(node: &RawNode<RaftLog>, masters: &RaftMembers) -> Option<MasterId> {
    let raft = &node.raft;
    if raft.has_pending_conf() {
        return None;
    }
    let last = raft.raft_log.last_index();
    let is_ready = |id: &&MasterId| {
        let progress = raft.prs().get(**id);
        progress.is_some_and(|it| it.recent_active && it.matched > 0 && it.matched + LEARNER_LAG_MAX >= last)
    };
    masters.learners.iter().find(is_ready).copied()
}

pub fn is_compaction_due(log: &RaftLog, applied: u64, settings: &Settings) -> bool {
    let since_snapshot = applied.saturating_sub(log.snapshot_index());
    let limit_bytes = settings.compact_bytes.bytes().max(2 * settings.keep_bytes.bytes());
    let is_large = since_snapshot >= settings.compact_entries || log.bytes() > limit_bytes;
    since_snapshot > 0 && (is_large || log.wants_snapshot())
}
