//! What the controller is waiting for: its own proposals, and the requests of callers, from their arrival to their
//! answer.
//!
//! This is the one map from a request to its caller. Two other parts keep something that only they can have: the
//! master's loop the channel to the caller, which a pure core cannot hold, and [`Requests`] the proposal's place in the
//! raft log.
//!
//! Invariant: there is at most one proposal for a purpose, and at most one that moves tasks, since the next plan starts
//! from its outcome. After a failure the purpose pauses. Every caller gets one answer. Bounded.
//!
//! [`Requests`]: crate::raft::requests::Requests

use std::collections::BTreeMap;

use holdfast_model::mode::Tier;
use holdfast_model::task::{NodeName, Task};

use super::events::AdminCallerId;
use crate::raft::requests::{RequestOutcome, RequestToken};

/// After a proposal that failed.
const PAUSE_MS: i64 = 200;
/// Limit of proposals and requests together.
const PENDING_MAX: usize = 512;

/// What a proposal is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Join(NodeName),
    NodeStates,
    Move,
    Drain(NodeName),
    Forget(NodeName),
    EndTask(Task),
    Define,
    PassTime,
    RaiseVersion,
    Mode(Tier),
    Incident(String),
    /// A request, which may need no proposal until later.
    Request(AdminCallerId),
}

#[derive(Debug)]
struct Pending {
    purpose: Purpose,
    moves_tasks: bool,
    since_ms: i64,
}

#[derive(Debug, Clone, Copy)]
pub struct ProposalLimits {
    /// Longer than consensus keeps a proposal, so this ends the wait only if its answer was lost.
    pub proposal_ms: i64,
    /// The same for a request, which may begin with an invitation.
    pub request_ms: i64,
    /// Requests at a time.
    pub requests: usize,
}

#[derive(Debug)]
pub struct Proposals {
    last: RequestToken,
    limits: ProposalLimits,
    pending: BTreeMap<RequestToken, Pending>,
    paused_until_ms: BTreeMap<Purpose, i64>,
}

impl Proposals {
    /// Tokens start with the term, so that no two controllers of one master use the same.
    pub fn new(term: u64, limits: ProposalLimits) -> Self {
        Self { last: term << 32, limits, pending: BTreeMap::new(), paused_until_ms: BTreeMap::new() }
    }

    /// May something be proposed for `purpose` now?
    pub fn is_free(&self, now_ms: i64, purpose: &Purpose) -> bool {
        self.pending.len() < PENDING_MAX
            && self.paused_until_ms.get(purpose).is_none_or(|until_ms| *until_ms <= now_ms)
            && self.pending.values().all(|pending| pending.purpose != *purpose)
    }

    /// May tasks be moved now?
    pub fn may_move(&self, now_ms: i64) -> bool {
        self.is_free(now_ms, &Purpose::Move) && self.pending.values().all(|pending| !pending.moves_tasks)
    }

    pub fn has_room_for_request(&self) -> bool {
        let is_request = |pending: &&Pending| matches!(pending.purpose, Purpose::Request(_));
        self.pending.values().filter(is_request).count() < self.limits.requests
    }

    pub fn begin(&mut self, now_ms: i64, purpose: Purpose, moves_tasks: bool) -> RequestToken {
        self.last += 1;
        self.pending.insert(self.last, Pending { purpose, moves_tasks, since_ms: now_ms });
        self.last
    }

    /// `None`: it had expired.
    pub fn responded(&mut self, now_ms: i64, token: RequestToken, outcome: &RequestOutcome) -> Option<Purpose> {
        let Pending { purpose, moves_tasks, .. } = self.pending.remove(&token)?;
        if !matches!(outcome, RequestOutcome::Committed { .. }) {
            self.paused_until_ms.insert(purpose.clone(), now_ms + PAUSE_MS);
            if moves_tasks {
                self.paused_until_ms.insert(Purpose::Move, now_ms + PAUSE_MS);
            }
        }
        Some(purpose)
    }

    /// Ends a request that has failed before anything was proposed for it. `None`: it had expired.
    pub fn end_request(&mut self, token: RequestToken) -> Option<AdminCallerId> {
        self.pending.remove(&token).and_then(|pending| pending.purpose.caller())
    }

    /// Forgets what has been pending for too long. Returns the callers who waited for it.
    pub fn expire(&mut self, now_ms: i64) -> Vec<AdminCallerId> {
        let ProposalLimits { proposal_ms, request_ms, .. } = self.limits;
        let mut callers = Vec::new();
        self.pending.retain(|_, pending| {
            let caller = pending.purpose.caller();
            let limit_ms = if caller.is_some() { request_ms } else { proposal_ms };
            // `abs`: a clock that was set back must not keep anything for ever.
            let is_late = (now_ms - pending.since_ms).abs() >= limit_ms;
            callers.extend(caller.filter(|_| is_late));
            !is_late
        });
        self.paused_until_ms.retain(|_, until_ms| (*until_ms - now_ms).clamp(0, PAUSE_MS + 1) == *until_ms - now_ms);
        callers
    }

    /// All who wait for an answer.
    pub fn into_callers(self) -> impl Iterator<Item = AdminCallerId> {
        self.pending.into_values().filter_map(|pending| pending.purpose.caller())
    }
}

impl Purpose {
    fn caller(&self) -> Option<AdminCallerId> {
        match self {
            Self::Request(caller) => Some(*caller),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ProposalLimits = ProposalLimits { proposal_ms: 1_000, request_ms: 2_000, requests: 1 };

    #[test]
    fn one_proposal_of_a_purpose_at_a_time_and_a_pause_after_a_failure() {
        let mut proposals = Proposals::new(3, LIMITS);
        let token = proposals.begin(0, Purpose::NodeStates, false);
        assert!(!proposals.is_free(0, &Purpose::NodeStates) && proposals.is_free(0, &Purpose::PassTime));
        assert_eq!(proposals.responded(10, token, &RequestOutcome::Unknown), Some(Purpose::NodeStates));
        assert!(!proposals.is_free(10, &Purpose::NodeStates) && proposals.is_free(10 + PAUSE_MS, &Purpose::NodeStates));
        assert_eq!(proposals.responded(10, token, &RequestOutcome::Unknown), None);
        let moving = proposals.begin(20, Purpose::Join(NodeName::new("a")), true);
        assert!(!proposals.may_move(20) && proposals.is_free(20, &Purpose::Join(NodeName::new("b"))));
        assert!(
            proposals.responded(30, moving, &RequestOutcome::Committed { index: 5 }).is_some()
                && proposals.may_move(30)
        );
    }

    #[test]
    fn an_answer_that_never_comes_is_not_waited_for_without_end() {
        let mut proposals = Proposals::new(3, LIMITS);
        proposals.begin(0, Purpose::Move, true);
        proposals.expire(999);
        assert!(!proposals.may_move(999));
        proposals.expire(1_000);
        assert!(proposals.may_move(1_000));
    }
    #[test]
    fn a_request_is_answered_once_and_waits_longer_than_a_proposal() {
        let mut proposals = Proposals::new(3, LIMITS);
        let token = proposals.begin(0, Purpose::Request(7), false);
        assert!(!proposals.has_room_for_request());
        assert!(proposals.expire(1_999).is_empty());
        assert_eq!((proposals.expire(2_000), proposals.end_request(token)), (vec![7], None));
        let token = proposals.begin(2_000, Purpose::Request(8), false);
        assert_eq!((proposals.end_request(token), proposals.end_request(token)), (Some(8), None));
        proposals.begin(2_000, Purpose::Request(9), false);
        proposals.begin(2_000, Purpose::Move, true);
        assert!(proposals.into_callers().eq([9]));
    }
}
