//! Which query node evaluates alerts: the first by name of those that answer each other and do not stand aside. Pure.
//!
//! Invariant: several nodes may believe so for a moment, but only one has been *alone* since some time: all others have told it that they
//! do not evaluate. Whatever it cannot prove to be later than that, it marks as a possible repeat.

use std::collections::BTreeMap;

use holdfast_model::task::NodeName;
use serde::{Deserialize, Serialize};

/// A node is silent after so many failed exchanges in a row and so much time. The count keeps a node that was paused itself from taking the
/// others for silent.
const SILENT_FAILURES: u32 = 3;
const SILENT_MS: i64 = 600;
/// Nodes' clocks may differ by so much.
const SKEW_MS: i64 = 500;
/// A node that could not reach a webhook leaves alerts to the others for so long. Each handover may repeat notices.
const ASIDE_MS: i64 = 300_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stance {
    /// It lacks the definitions, or the others' records, or it stands aside.
    Starting,
    Ready,
    Evaluating,
}

#[derive(Debug, Clone, Copy)]
struct Peer {
    heard_ms: i64,
    stance: Stance,
    failures: u32,
}

#[derive(Debug)]
pub struct Leadership {
    me: NodeName,
    peers: BTreeMap<NodeName, Peer>,
    stance: Stance,
    /// The last round: when it ended, and whether this node had everything from all that are not silent.
    round: (i64, bool),
    alone_since_ms: Option<i64>,
    aside_since_ms: Option<i64>,
    is_unfit: bool,
}

impl Peer {
    fn is_silent(&self, now_ms: i64) -> bool {
        self.failures >= SILENT_FAILURES && (now_ms - self.heard_ms).abs() >= SILENT_MS
    }
}

impl Leadership {
    pub fn new(me: NodeName) -> Self {
        Self {
            me,
            peers: BTreeMap::new(),
            stance: Stance::Starting,
            round: (0, false),
            alone_since_ms: None,
            aside_since_ms: None,
            is_unfit: false,
        }
    }

    /// The masters say so only while another query node is fit (design I16).
    pub fn set_unfit(&mut self, is_unfit: bool) {
        self.is_unfit = is_unfit;
    }

    /// Lets another node try, if there is one.
    pub fn step_aside(&mut self, now_ms: i64) {
        self.aside_since_ms = Some(now_ms);
    }

    pub fn stance(&self) -> Stance {
        self.stance
    }

    pub fn is_silent(&self, node: &NodeName, now_ms: i64) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_silent(now_ms))
    }

    /// A request or a reply has come.
    pub fn heard(&mut self, now_ms: i64, node: &NodeName, stance: Stance) {
        self.peers.insert(node.clone(), Peer { heard_ms: now_ms, stance, failures: 0 });
        if stance == Stance::Evaluating {
            self.alone_since_ms = None;
        }
    }

    /// `asked`: the nodes of this round. `None`: no reply; otherwise whether it had all their changes.
    pub fn round_ended(&mut self, now_ms: i64, asked: &[(NodeName, Option<bool>)]) {
        for (node, _) in asked.iter().filter(|(_, reply)| reply.is_none()) {
            let new = Peer { heard_ms: now_ms, stance: Stance::Ready, failures: 0 };
            self.peers.entry(node.clone()).or_insert(new).failures += 1;
        }
        let is_asked = |node: &NodeName| asked.iter().any(|(asked, _)| asked == node);
        self.peers.retain(|node, peer| is_asked(node) || (now_ms - peer.heard_ms).abs() < SILENT_MS);
        let is_settled = asked.iter().all(|(node, reply)| *reply == Some(true) || self.is_silent(node, now_ms));
        let is_willing = |peer: &Peer| peer.stance != Stance::Starting && !peer.is_silent(now_ms);
        let leads = |(node, peer): (&NodeName, &Peer)| *node < self.me && is_willing(peer);
        self.aside_since_ms
            .take_if(|since_ms| (now_ms - *since_ms).abs() >= ASIDE_MS || !self.peers.values().any(is_willing));
        if self.is_unfit || self.aside_since_ms.is_some() {
            self.stance = Stance::Starting;
        } else if is_settled || self.stance != Stance::Starting {
            self.stance = if self.peers.iter().any(leads) { Stance::Ready } else { Stance::Evaluating };
        }
        // After a pause of this node, another may have evaluated and ended since.
        let was_paused = !self.peers.is_empty() && (now_ms - self.round.0).abs() >= SILENT_MS;
        let stands_back = |peer: &Peer| peer.stance != Stance::Evaluating && (now_ms - peer.heard_ms).abs() < SILENT_MS;
        let is_alone = self.stance == Stance::Evaluating && self.peers.values().all(stands_back);
        self.alone_since_ms = is_alone.then(|| self.alone_since_ms.filter(|_| !was_paused).unwrap_or(now_ms));
        self.round = (now_ms, is_settled);
    }

    /// Only with the others' newest records, so that notices that are outdated by now stay unsent.
    pub fn may_send(&self, now_ms: i64) -> bool {
        self.stance == Stance::Evaluating && self.round.1 && (now_ms - self.round.0).abs() < SILENT_MS
    }

    /// May a notice have been sent before, if that was not possible before `earliest_ms`?
    pub fn may_repeat(&self, earliest_ms: i64) -> bool {
        self.alone_since_ms.is_none_or(|since_ms| since_ms + SKEW_MS >= earliest_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rounds of 200 ms with one other node, which answers with this stance or not at all.
    fn rounds(node: &mut Leadership, times: std::ops::Range<i64>, other: &str, stance: Option<Stance>) {
        for now_ms in times.step_by(200) {
            stance.into_iter().for_each(|stance| node.heard(now_ms, &NodeName::new(other), stance));
            node.round_ended(now_ms, &[(NodeName::new(other), stance.map(|_| true))]);
        }
    }

    #[test]
    fn the_second_node_takes_over_within_a_second_and_marks_all_that_it_sends() {
        let mut second = Leadership::new(NodeName::new("b"));
        rounds(&mut second, 0..1_000, "a", Some(Stance::Evaluating));
        rounds(&mut second, 1_000..1_400, "a", None);
        assert_eq!(second.stance(), Stance::Ready);
        rounds(&mut second, 1_400..1_600, "a", None);
        assert!(second.may_send(1_400) && second.may_repeat(i64::MAX));
        // The masters have declared it lost.
        second.round_ended(1_600, &[]);
        assert!(second.may_repeat(2_000) && !second.may_repeat(3_000));
        rounds(&mut second, 1_800..2_000, "a", Some(Stance::Starting));
        assert_eq!(second.stance(), Stance::Evaluating);
        rounds(&mut second, 2_000..2_200, "a", Some(Stance::Evaluating));
        assert!(!second.may_send(2_000));
    }

    #[test]
    fn a_node_that_was_paused_sends_nothing_before_it_has_heard_the_others() {
        let mut first = Leadership::new(NodeName::new("a"));
        rounds(&mut first, 0..2_000, "b", Some(Stance::Ready));
        assert!(first.may_send(1_900) && !first.may_repeat(1_000));
        assert!(!first.may_send(9_000));
        rounds(&mut first, 9_000..9_200, "b", None);
        assert!(!first.may_send(9_000));
        rounds(&mut first, 9_200..9_400, "b", Some(Stance::Ready));
        assert!(first.may_send(9_200) && first.may_repeat(8_000));
    }
}
