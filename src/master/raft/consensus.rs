//! One member of the masters' Raft group. Pure: `step(now, input) -> effects`, with raft-rs inside.
//!
//! ```text
//!   Tick, Message, Persisted ──▶ ╭───────────╮ ──▶ Persist (one durable write) ──▶ Persisted comes back
//!   Propose, ReadIndex,          │ consensus │ ──▶ Send
//!   ChangeMasters, StepAside ──▶ ╰───────────╯ ──▶ Apply, Restore ──▶ catalog ──▶ Compact comes back
//!                                              ──▶ Respond, BecameActive, SteppedDown, ActiveIs, MastersAre
//! ```
//!
//! It does not wait for writes, so a master with a slow disk still receives and sends heartbeats. Messages that promise
//! something (votes, acknowledgements) are held back until `Persisted` confirms their write.
//!
//! Invariant: votes and acknowledgements are sent only once they are durable. Entries are applied in order, once, and
//! only if they are committed and durable here. A master is active only once it has applied all entries from before its
//! term.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};

use super::elections::{ElectionTiming, Elections};
use super::events::{Effect, Input, Observation};
use super::journal::{BOOTSTRAP_INDEX, JournalRecord, Stored};
use super::log::RaftLog;
use super::maintenance::{self, SnapshotTransfers};
use super::members::{GroupState, MembershipChange, MembershipStep, RaftMembers};
use super::message_validation::{Rejection, vet};
use super::requests::{RequestOutcome, RequestToken, Requests};
use super::wire::{self, HardState, LogEntry, LogSnapshot, MasterId};
use super::writes::{AfterPersist, PendingWrites};
use crate::settings::Settings;

/// A master that has not been heard for so many times `silence` does not count as reachable.
const REACHABLE_SILENCES: i64 = 2;
/// An active master whose disk has not finished a write for so many times `silence` hands over to another.
const STUCK_SILENCES: i64 = 4;

pub struct Consensus {
    node: RawNode<RaftLog>,
    settings: Settings,
    elections: Elections,
    requests: Requests,
    masters: RaftMembers,
    writes: PendingWrites,
    applied: u64,
    /// The term in which this master is active.
    active_term: Option<u64>,
    /// The leader and term that `ActiveIs` reported last.
    reported_leader: (MasterId, u64),
    snapshots: SnapshotTransfers,
    has_lost_state: bool,
    /// When each other master was last heard, Unix milliseconds.
    heard_ms: BTreeMap<MasterId, i64>,
    reachable: BTreeSet<MasterId>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.node.raft;
        write!(f, "Consensus({}, {:?}, term {}, applied {})", raft.id, raft.state, raft.term, self.applied)
    }
}

impl Consensus {
    /// Continues from the stored state, which the effects restore in the catalog. `life` has to differ at each start.
    pub fn start(
        settings: &Settings,
        stored: &Stored,
        life: u64,
        now_ms: i64,
    ) -> Result<(Self, Vec<Effect>), raft::Error> {
        let timing = ElectionTiming::new(&settings.elections());
        let config = Config {
            id: stored.id,
            election_tick: timing.lease,
            min_election_tick: timing.lease,
            max_election_tick: timing.max(),
            heartbeat_tick: timing.heartbeat,
            applied: stored.snapshot.index,
            max_size_per_msg: settings.message_bytes.0,
            max_inflight_msgs: settings.in_flight,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: settings.uncommitted_bytes.0,
            max_committed_size_per_ready: settings.message_bytes.0,
            ..Config::default()
        };
        // raft-rs logs nothing: the effects show what it does.
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, RaftLog::new(stored), &logger)?;
        let request_ms = settings.request_timeout.as_i64();
        let change_ms = settings.change_timeout.as_i64();
        let mut consensus = Self {
            node,
            elections: Elections::new(timing, life ^ stored.id.rotate_left(32), now_ms),
            requests: Requests::new(stored.id, life, settings.requests, request_ms, change_ms),
            settings: settings.clone(),
            masters: RaftMembers::default(),
            writes: PendingWrites::default(),
            applied: 0,
            active_term: None,
            reported_leader: (0, 0),
            snapshots: SnapshotTransfers::new(settings.snapshot_retry.as_i64()),
            has_lost_state: false,
            heard_ms: BTreeMap::new(),
            reachable: BTreeSet::new(),
        };
        let mut effects = Vec::new();
        if stored.snapshot.index > 0 {
            consensus.restore(stored.snapshot.clone(), &mut effects);
        }
        consensus.drain(&mut effects);
        Ok((consensus, effects))
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        // Writes that were started before may still reach the disk, but nothing new happens.
        if self.has_lost_state {
            return effects;
        }
        match input {
            Input::Tick => self.tick(now_ms, &mut effects),
            Input::Message(bytes) => self.message(now_ms, &bytes, &mut effects),
            Input::Closed(peer) => self.closed(peer),
            Input::Persisted(number) => self.persisted(number, &mut effects),
            Input::Propose { token, command } => self.propose(now_ms, token, command, &mut effects),
            Input::ReadIndex { token } => self.read_index(now_ms, token, &mut effects),
            Input::ChangeMasters { token, change } => self.change_masters(now_ms, token, change, &mut effects),
            Input::Compact { index, state } => self.compact(index, state, &mut effects),
            Input::StepAside => maintenance::step_aside(&mut self.node, &self.masters),
        }
        self.drain(&mut effects);
        effects
    }

    pub fn is_active(&self) -> bool {
        self.active_term.is_some()
    }

    pub fn masters(&self) -> &RaftMembers {
        &self.masters
    }

    /// The other masters that took part lately. An open connection alone does not count.
    pub fn reachable(&self) -> &BTreeSet<MasterId> {
        &self.reachable
    }

    /// Is this master as a first one starts, without any contact to others? Then its disk may have been replaced.
    pub fn is_untouched(&self) -> bool {
        self.applied == BOOTSTRAP_INDEX && self.heard_ms.is_empty() && self.known_active().is_none()
    }

    /// Beyond what the first masters start with.
    pub fn has_applied_any(&self) -> bool {
        self.applied > BOOTSTRAP_INDEX
    }

    /// Log index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn observe(&self) -> Observation {
        let raft = &self.node.raft;
        Observation {
            id: raft.id,
            term: raft.term,
            is_active: self.is_active(),
            active: self.known_active(),
            applied: self.applied,
            committed: raft.raft_log.committed,
            log_bytes: raft.store().bytes(),
            unwritten: self.writes.len(),
            masters: self.masters.clone(),
        }
    }

    fn known_active(&self) -> Option<MasterId> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    // Inputs.

    fn tick(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        for _ in 0..self.elections.due(now_ms) {
            self.elections.tick(&mut self.node, &self.masters.voters, self.writes.len() > 0);
        }
        self.requests.expire(now_ms, effects);
        let silence_ms = REACHABLE_SILENCES * self.settings.silence.as_i64();
        let is_reachable =
            |id: &MasterId, heard_ms: &mut i64| (now_ms - *heard_ms).abs() < silence_ms && self.masters.contains(*id);
        self.heard_ms.retain(is_reachable);
        self.reachable.retain(|id| self.heard_ms.contains_key(id));
        let is_stuck = self.writes.are_stuck(now_ms, STUCK_SILENCES * self.settings.silence.as_i64());
        if self.is_leader() {
            if is_stuck {
                // It cannot apply entries that it has not written, and its heartbeats keep others from starting an
                // election.
                maintenance::step_aside(&mut self.node, &self.masters);
            }
            self.snapshots.retry(&mut self.node, now_ms);
            if let Some(id) = maintenance::ready_to_vote(&self.node, &self.masters) {
                self.propose_step(&MembershipStep::Promote { id });
            }
        }
        if maintenance::is_compaction_due(self.node.store(), self.applied, &self.settings) {
            effects.push(Effect::CompactionDue);
        }
    }

    fn message(&mut self, now_ms: i64, bytes: &[u8], effects: &mut Vec<Effect>) {
        let message = match wire::decode(bytes) {
            Ok(message) => message,
            Err(error) => return effects.push(Effect::Refused { reason: error.to_string() }),
        };
        match vet(&self.node, &message) {
            Ok(()) => {
                // A master that nothing reaches asks for votes, too.
                let is_unasked = message.get_msg_type() == MessageType::MsgRequestPreVote;
                if self.masters.contains(message.from) && !is_unasked {
                    self.heard_ms.insert(message.from, now_ms);
                    self.reachable.insert(message.from);
                }
                // Fails for a message from a removed master, and for a read without an active master, which will time
                // out.
                let _ = self.node.step(message);
            }
            Err(Rejection::Stale) => {}
            Err(Rejection::Malformed(reason)) => effects.push(Effect::Refused { reason: reason.to_owned() }),
            Err(Rejection::LostState) => {
                self.has_lost_state = true;
                effects.push(Effect::LostState);
            }
        }
    }

    fn closed(&mut self, peer: MasterId) {
        self.heard_ms.remove(&peer);
        self.reachable.remove(&peer);
        self.elections.closed(&mut self.node, peer, &self.masters.voters);
        if self.is_leader() {
            self.node.report_unreachable(peer);
            self.node.report_snapshot(peer, SnapshotStatus::Failure);
        }
    }

    fn persisted(&mut self, number: u64, effects: &mut Vec<Effect>) {
        self.writes.durable(number);
        while let Some(then) = self.writes.release() {
            self.after_persist(then, effects);
        }
    }

    fn after_persist(&mut self, then: AfterPersist, effects: &mut Vec<Effect>) {
        if let Some(ready) = then.ready {
            self.node.on_persist_ready(ready);
        }
        if let Some(snapshot) = then.restored {
            self.restore(snapshot, effects);
        }
        send(then.messages, effects);
    }

    fn propose(&mut self, now_ms: i64, token: RequestToken, command: Bytes, effects: &mut Vec<Effect>) {
        let mut respond = |answer| effects.push(Effect::Respond { token, answer });
        if !self.is_leader() {
            return respond(RequestOutcome::NotActive { active: self.known_active() });
        }
        if command.is_empty() || command.len() > self.settings.command_bytes.bytes() {
            return respond(RequestOutcome::Refused { reason: "the command is empty or too large", later: false });
        }
        if !self.requests.has_room() {
            return respond(RequestOutcome::Refused { reason: "too many requests wait", later: true });
        }
        if self.node.propose(Vec::new(), command.into()).is_err() {
            return respond(RequestOutcome::Refused {
                reason: "too many entries are not committed yet, or another master is becoming active",
                later: true,
            });
        }
        let entry = (self.node.raft.raft_log.last_index(), self.node.raft.term);
        self.requests.proposed(now_ms, entry, token, effects);
    }

    fn read_index(&mut self, now_ms: i64, token: RequestToken, effects: &mut Vec<Effect>) {
        let answer = match self.known_active() {
            None => RequestOutcome::NotActive { active: None },
            Some(_) if !self.requests.has_room() => {
                RequestOutcome::Refused { reason: "too many requests wait", later: true }
            }
            Some(_) => {
                // The read may get lost; then it times out.
                let context = self.requests.read(now_ms, token);
                return self.node.read_index(context);
            }
        };
        effects.push(Effect::Respond { token, answer });
    }

    fn change_masters(
        &mut self,
        now_ms: i64,
        token: RequestToken,
        change: MembershipChange,
        effects: &mut Vec<Effect>,
    ) {
        let mut respond = |answer| effects.push(Effect::Respond { token, answer });
        if !self.is_active() {
            return respond(RequestOutcome::NotActive { active: self.known_active() });
        }
        if self.requests.is_changing() || self.node.raft.has_pending_conf() {
            return respond(RequestOutcome::Refused { reason: "another change is pending", later: true });
        }
        if self.masters.fulfils(&change) {
            return respond(RequestOutcome::Committed { index: self.applied });
        }
        match self.masters.first_step(&change, self.node.raft.id) {
            Err(reason) => return respond(RequestOutcome::Refused { reason, later: false }),
            // The first step was taken before: the master is a learner.
            Ok(None) => {}
            Ok(Some(step)) => {
                if !self.propose_step(&step) {
                    let reason = "too many entries are not committed yet";
                    return respond(RequestOutcome::Refused { reason, later: true });
                }
            }
        }
        self.requests.changing(now_ms, token, change);
    }

    fn propose_step(&mut self, step: &MembershipStep) -> bool {
        self.node.propose_conf_change(step.encode(), step.conf_change()).is_ok()
    }

    fn compact(&mut self, index: u64, state: Bytes, effects: &mut Vec<Effect>) {
        // The snapshot needs the members as of `index`, and only the present ones are known.
        if index != self.applied || index <= self.node.store().snapshot_index() {
            return;
        }
        let Ok(term) = self.node.raft.raft_log.term(index) else { return };
        let RaftMembers { voters, learners, addresses } = self.masters.clone();
        let data = GroupState { masters: addresses, state }.encode();
        let (keep_entries, keep_bytes) = (self.settings.keep_entries, self.settings.keep_bytes.bytes());
        let id = self.node.raft.id;
        let log = self.node.mut_store();
        log.compact(LogSnapshot { index, term, voters, learners, data }, keep_entries, keep_bytes);
        let record = JournalRecord::Whole(log.stored(id));
        let number = self.writes.begin(AfterPersist::default(), false);
        effects.push(Effect::Persist { number, record });
    }

    // The drain.

    /// Handles all that raft-rs has ready, in the order that it requires.
    fn drain(&mut self, effects: &mut Vec<Effect>) {
        while self.node.has_ready() {
            let mut ready = self.node.ready();

            // 1. Make the log readable as raft-rs now sees it, and have it written.
            let hard_before = self.node.store().hard();
            let hard = ready.hs().cloned().map_or(hard_before, HardState::from);
            let entries = ready.take_entries();
            let restored = (!ready.snapshot().is_empty()).then(|| LogSnapshot::from(ready.snapshot()));
            let has_vote = (hard.term, hard.vote) != (hard_before.term, hard_before.vote);
            let record = self.record(hard, &entries, restored.as_ref(), has_vote);

            // 2. A standby's messages (votes, acknowledgements) wait for their write. An active master's do not: its own log
            //    counts for a majority only once it is durable. Its term must be durable, though. A master that needs no other
            //    vote could otherwise use the same term twice after a crash.
            let mut after_persist = ready.take_persisted_messages();
            let mut at_once = ready.take_messages();
            if has_vote || self.writes.is_vote_pending() {
                after_persist.append(&mut at_once);
            }
            send(at_once, effects);
            let then = AfterPersist { ready: Some(ready.number()), restored, messages: after_persist };
            let (entries, reads) = (ready.take_committed_entries(), ready.take_read_states());
            self.node.advance_append_async(ready);
            if let Some(record) = record {
                let number = self.writes.begin(then, has_vote);
                effects.push(Effect::Persist { number, record });
            } else if let Some(then) = self.writes.follow(then) {
                self.after_persist(then, effects);
            }

            // 3. A deposed master reports that before it applies entries of a later term.
            self.notice_role(effects);

            // 4. Apply what is committed and written here.
            for entry in entries {
                self.apply(entry, effects);
            }
            self.node.advance_apply_to(self.applied);

            // 5. Answer the reads that waited for these entries.
            for read in reads {
                self.requests.confirmed(&read.request_ctx, read.index);
            }
            self.requests.serve_reads(self.applied, effects);
        }
        self.notice_role(effects);
    }

    /// Appends to the log in memory, and returns the record to be written. `None`: only the commit index has changed,
    /// which may lag behind on disk.
    fn record(
        &mut self,
        hard: HardState,
        entries: &[Entry],
        restored: Option<&LogSnapshot>,
        has_vote: bool,
    ) -> Option<JournalRecord> {
        let id = self.node.raft.id;
        let log = self.node.mut_store();
        if let Some(snapshot) = restored {
            log.restore(snapshot.clone());
        }
        log.append(entries);
        log.set_hard(hard);
        if restored.is_some() {
            return Some(JournalRecord::Whole(log.stored(id)));
        }
        let entries: Vec<LogEntry> = entries.iter().map(LogEntry::from).collect();
        (has_vote || !entries.is_empty()).then_some(JournalRecord::Step { hard, entries })
    }

    fn notice_role(&mut self, effects: &mut Vec<Effect>) {
        let raft = &self.node.raft;
        if let Some(term) = self.active_term.take_if(|term| raft.state != StateRole::Leader || raft.term != *term) {
            effects.push(Effect::SteppedDown { term });
            self.snapshots.clear();
            self.requests.stepped_down(effects);
        }
        // A master that needs no other vote is elected before its own vote is durable. Until then the result is not
        // valid.
        let is_premature = raft.state == StateRole::Leader && self.writes.is_vote_pending();
        if self.reported_leader != (raft.leader_id, raft.term) && !is_premature {
            self.reported_leader = (raft.leader_id, raft.term);
            effects.push(Effect::ActiveIs { active: self.known_active(), term: raft.term });
        }
    }

    fn apply(&mut self, entry: Entry, effects: &mut Vec<Effect>) {
        let Entry { index, term, .. } = entry;
        assert!(index == self.applied + 1, "entry {index} cannot be applied after entry {}", self.applied);
        self.applied = index;
        match entry.get_entry_type() {
            // The first entry of a term is empty.
            EntryType::EntryNormal if entry.data.is_empty() => {}
            EntryType::EntryNormal => effects.push(Effect::Apply { index, command: entry.data }),
            _ => self.apply_step(&entry, effects),
        }
        self.requests.applied(index, term, effects);
        if self.active_term.is_none() && self.is_leader() && term == self.node.raft.term {
            self.active_term = Some(term);
            effects.push(Effect::BecameActive { term });
        }
    }

    fn apply_step(&mut self, entry: &Entry, effects: &mut Vec<Effect>) {
        // Invalid entries are skipped. Every master decides the same, since the entry and the members before it are the
        // same.
        let Ok(step) = MembershipStep::decode(&entry.context) else { return };
        let Ok(conf) = self.node.apply_conf_change(&step.conf_change()) else { return };
        step.apply(&mut self.masters.addresses);
        self.set_masters(&conf, effects);
        self.requests.masters_changed(&self.masters, entry.index, effects);
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && !self.masters.voters.contains(&raft.id) {
            // raft-rs would continue as the leader of a group that this master has left.
            let term = raft.term;
            raft.become_follower(term, 0);
        }
    }

    fn restore(&mut self, snapshot: LogSnapshot, effects: &mut Vec<Effect>) {
        let conf = snapshot.conf_state();
        let group = GroupState::decode(&snapshot.data).expect("validated on arrival, and by its checksum when loaded");
        self.applied = snapshot.index;
        self.node.advance_apply_to(self.applied);
        effects.push(Effect::Restore { index: snapshot.index, state: group.state });
        self.masters.addresses = group.masters;
        self.set_masters(&conf, effects);
        self.requests.restored(snapshot.index, effects);
        self.requests.serve_reads(self.applied, effects);
    }

    fn set_masters(&mut self, conf: &ConfState, effects: &mut Vec<Effect>) {
        (self.masters.voters, self.masters.learners) = (conf.voters.clone(), conf.learners.clone());
        // raft-rs keeps them in hash sets, whose order differs between masters.
        self.masters.voters.sort_unstable();
        self.masters.learners.sort_unstable();
        effects.push(Effect::MastersAre(self.masters.clone()));
    }
}

fn send(messages: Vec<Message>, effects: &mut Vec<Effect>) {
    let encoded = |message: Message| Some(Effect::Send { to: message.to, message: wire::encode(&message)? });
    effects.extend(messages.into_iter().filter_map(encoded));
}
