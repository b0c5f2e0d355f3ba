//! The requests that wait for consensus, by their place in the log.
//!
//! They are kept apart from the controller's [`Proposals`]: only consensus sees log indexes and terms, and every master
//! has requests, not only the active one. The token connects the two.
//!
//! Invariant: every request gets exactly one answer, `Unknown` at the latest after its timeout. Their number is
//! limited.
//!
//! [`Proposals`]: crate::scheduler::proposals::Proposals

use std::collections::BTreeMap;

use super::events::Effect;
use super::members::{MembershipChange, RaftMembers};
use super::wire::MasterId;

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestOutcome {
    /// Committed at `index`, and applied here just now.
    Committed { index: u64 },
    /// A read from now on sees everything that was committed when the request was made.
    Current { index: u64 },
    /// The caller should ask the active master.
    NotActive { active: Option<MasterId> },
    /// Nothing was done. `later`: the same request may succeed in a moment.
    Refused { reason: &'static str, later: bool },
    /// It was not committed, and never will be.
    Superseded,
    /// It may have been committed, may still be, or not at all.
    Unknown,
}

impl RequestOutcome {
    /// May the request be repeated without the risk that it is carried out twice?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NotActive { .. } | Self::Superseded | Self::Refused { later: true, .. })
    }
}

/// The caller's own number of a request; its outcome carries the same.
pub type RequestToken = u64;

#[derive(Debug)]
struct Proposal {
    term: u64,
    token: RequestToken,
    since_ms: i64,
}

#[derive(Debug)]
struct Read {
    token: RequestToken,
    since_ms: i64,
    /// The read may be answered once this master has applied up to here. Known once a majority has confirmed the active
    /// master.
    index: Option<u64>,
}

#[derive(Debug)]
struct Change {
    token: RequestToken,
    change: MembershipChange,
    since_ms: i64,
}

#[derive(Debug)]
pub struct Requests {
    limit: usize,
    timeout_ms: i64,
    change_timeout_ms: i64,
    /// This master's id and life: the start of its read contexts, which makes them unique in the group.
    origin: [u8; 16],
    last_read: u64,
    /// By the log index of their entry.
    proposals: BTreeMap<u64, Proposal>,
    /// By the number in their context.
    reads: BTreeMap<u64, Read>,
    change: Option<Change>,
}

fn respond(token: RequestToken, answer: RequestOutcome) -> Effect {
    Effect::Respond { token, answer }
}

impl Requests {
    pub fn new(id: MasterId, life: u64, limit: usize, timeout_ms: i64, change_timeout_ms: i64) -> Self {
        let mut origin = [0; 16];
        origin[..8].copy_from_slice(&id.to_le_bytes());
        origin[8..].copy_from_slice(&life.to_le_bytes());
        let (proposals, reads) = (BTreeMap::new(), BTreeMap::new());
        Self { limit, timeout_ms, change_timeout_ms, origin, last_read: 0, proposals, reads, change: None }
    }

    pub fn has_room(&self) -> bool {
        self.proposals.len() + self.reads.len() < self.limit
    }

    pub fn proposed(&mut self, now_ms: i64, (index, term): (u64, u64), token: RequestToken, effects: &mut Vec<Effect>) {
        // An earlier entry at this index was overwritten by the active master of a later term.
        let overwritten = self.proposals.insert(index, Proposal { term, token, since_ms: now_ms });
        effects.extend(overwritten.map(|proposal| respond(proposal.token, RequestOutcome::Superseded)));
    }

    pub fn applied(&mut self, index: u64, term: u64, effects: &mut Vec<Effect>) {
        if let Some(proposal) = self.proposals.remove(&index) {
            let answer =
                if proposal.term == term { RequestOutcome::Committed { index } } else { RequestOutcome::Superseded };
            effects.push(respond(proposal.token, answer));
        }
    }

    /// A snapshot has replaced the log up to `index`: the outcome of proposals in it cannot be told any more.
    pub fn restored(&mut self, index: u64, effects: &mut Vec<Effect>) {
        let later = self.proposals.split_off(&(index + 1));
        let replaced = std::mem::replace(&mut self.proposals, later);
        effects.extend(replaced.into_values().map(|proposal| respond(proposal.token, RequestOutcome::Unknown)));
    }

    /// Returns the context for raft-rs, which comes back with the answer.
    pub fn read(&mut self, now_ms: i64, token: RequestToken) -> Vec<u8> {
        self.last_read += 1;
        self.reads.insert(self.last_read, Read { token, since_ms: now_ms, index: None });
        [&self.origin[..], &self.last_read.to_le_bytes()].concat()
    }

    pub fn confirmed(&mut self, context: &[u8], index: u64) {
        let number =
            context.strip_prefix(&self.origin[..]).and_then(|rest| rest.try_into().ok()).map(u64::from_le_bytes);
        if let Some(read) = number.and_then(|number| self.reads.get_mut(&number)) {
            read.index = Some(index);
        }
    }

    /// Answers the reads that `applied` is sufficient for.
    pub fn serve_reads(&mut self, applied: u64, effects: &mut Vec<Effect>) {
        self.reads.retain(|_, read| match read.index {
            Some(index) if index <= applied => {
                effects.push(respond(read.token, RequestOutcome::Current { index: applied }));
                false
            }
            _ => true,
        });
    }

    pub fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    pub fn changing(&mut self, now_ms: i64, token: RequestToken, change: MembershipChange) {
        self.change = Some(Change { token, change, since_ms: now_ms });
    }

    pub fn masters_changed(&mut self, masters: &RaftMembers, index: u64, effects: &mut Vec<Effect>) {
        if let Some(change) = self.change.take_if(|change| masters.fulfils(&change.change)) {
            effects.push(respond(change.token, RequestOutcome::Committed { index }));
        }
    }

    /// Only an active master can complete a change of the membership.
    pub fn stepped_down(&mut self, effects: &mut Vec<Effect>) {
        effects.extend(self.change.take().map(|change| respond(change.token, RequestOutcome::Unknown)));
    }

    /// Ends requests that wait for too long: an answer can get lost without a notice.
    pub fn expire(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let timeout_ms = self.timeout_ms;
        let is_late = |since_ms: i64| now_ms - since_ms >= timeout_ms;
        self.proposals.retain(|_, proposal| {
            let late = is_late(proposal.since_ms);
            effects.extend(late.then(|| respond(proposal.token, RequestOutcome::Unknown)));
            !late
        });
        self.reads.retain(|_, read| {
            let late = is_late(read.since_ms);
            let reason = "the active master was not confirmed in time";
            effects.extend(late.then(|| respond(read.token, RequestOutcome::Refused { reason, later: true })));
            !late
        });
        let change_timeout_ms = self.change_timeout_ms;
        let change = self.change.take_if(|change| now_ms - change.since_ms >= change_timeout_ms);
        effects.extend(change.map(|change| respond(change.token, RequestOutcome::Unknown)));
    }
}
