//! Finds out which nodes are alive, from their heartbeats and connections. In the active master's memory, not
//! replicated; its verdicts become commands.
//!
//! It measures *attentive time*: time that passes with the clock, but stops while this master does not run. So after a
//! pause of the master, a suspended machine or a jump of the clock, no node is declared lost.
//!
//! Invariant: a node is lost only after it was silent, or disconnected, for the whole timeout of attentive time; or if it
//! is disconnected and its address refuses connections.

use std::collections::BTreeMap;

use holdfast_model::task::{BootId, NodeName, NodeStanding};

use crate::settings::DetectorSettings;

/// The time between two checks counts as so many ticks at most.
const TICKS_MAX: i64 = 4;
/// A verdict is repeated after this time, in case its command failed.
const REPEAT_MS: i64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossReason {
    Disconnected,
    Silent,
}

impl LossReason {
    /// As incidents show it.
    pub fn text(self) -> &'static str {
        match self {
            Self::Disconnected => "its connection was closed, and it did not come back",
            Self::Silent => "it was silent",
        }
    }
}

/// The state that the catalog should have for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LivenessVerdict {
    Suspect {
        node: NodeName,
        boot: BootId,
    },
    /// It was suspect, and is back.
    Alive {
        node: NodeName,
        boot: BootId,
    },
    Lost {
        node: NodeName,
        boot: BootId,
        reason: LossReason,
    },
}

/// Times are attentive time.
#[derive(Debug)]
struct Watched {
    boot: BootId,
    /// Has this master heard it since it became active?
    heard: bool,
    /// Of the last message; in the future for a node that still has time to return to a new active master.
    heard_ms: i64,
    closed_ms: Option<i64>,
    /// Its state in the catalog.
    decided: NodeStanding,
    last_verdict: Option<(NodeStanding, i64)>,
}

#[derive(Debug)]
pub struct FailureDetector {
    settings: DetectorSettings,
    /// The clock at the last check.
    checked_ms: i64,
    /// Attentive time since this master became active.
    attentive_ms: i64,
    nodes: BTreeMap<NodeName, Watched>,
}

impl FailureDetector {
    /// For a master that has just become active. `nodes` are all of the catalog's; those that do not return to it in
    /// time are lost.
    pub fn new(
        settings: DetectorSettings,
        now_ms: i64,
        nodes: impl IntoIterator<Item = (NodeName, BootId, NodeStanding)>,
    ) -> Self {
        let mut detector = Self { settings, checked_ms: now_ms, attentive_ms: 0, nodes: BTreeMap::new() };
        nodes.into_iter().for_each(|(node, boot, state)| detector.decided(&node, boot, state));
        detector
    }

    /// The catalog has a new state of the node.
    pub fn decided(&mut self, node: &NodeName, boot: BootId, state: NodeStanding) {
        if state == NodeStanding::Lost {
            self.nodes.remove(node);
            return;
        }
        // Until its first message a node has the time to return, if that is longer than the allowed silence.
        let heard_ms = self.attentive_ms + (self.settings.return_time.as_i64() - self.settings.silence.as_i64()).max(0);
        let fresh = || Watched { boot, heard: false, heard_ms, closed_ms: None, decided: state, last_verdict: None };
        let watched = self.nodes.entry(node.clone()).or_insert_with(fresh);
        if watched.boot != boot {
            *watched = Watched { heard_ms: self.attentive_ms, ..fresh() };
        }
        watched.decided = state;
    }

    /// The last state in the catalog of a node that is not lost.
    pub fn decision(&self, node: &NodeName) -> Option<(BootId, NodeStanding)> {
        self.nodes.get(node).map(|watched| (watched.boot, watched.decided))
    }

    /// A hello or a heartbeat has arrived. One from a process that is not in the catalog is ignored: it has to join
    /// first.
    pub fn heard(&mut self, node: &NodeName, boot: BootId) {
        if let Some(watched) = self.nodes.get_mut(node).filter(|watched| watched.boot == boot) {
            (watched.heard, watched.heard_ms) = (true, self.attentive_ms);
            watched.closed_ms = None;
        }
    }

    /// The process is connected; its first message is still to come.
    pub fn opened(&mut self, node: &NodeName, boot: BootId) {
        if let Some(watched) = self.nodes.get_mut(node).filter(|watched| watched.boot == boot) {
            watched.closed_ms = None;
        }
    }

    /// The last connection of this process was closed.
    pub fn closed(&mut self, node: &NodeName, boot: BootId) {
        if let Some(watched) = self.nodes.get_mut(node).filter(|watched| watched.boot == boot) {
            watched.closed_ms.get_or_insert(self.attentive_ms);
        }
    }

    /// Nothing listens at the address of this process. If it is not connected either, it has ended, and its grace is over.
    pub fn refused(&mut self, node: &NodeName, boot: BootId) {
        if let Some(watched) = self.nodes.get_mut(node).filter(|watched| watched.boot == boot) {
            watched.closed_ms = watched.closed_ms.map(|closed_ms| closed_ms - self.settings.grace.as_i64());
        }
    }

    /// To be called at each tick, after all messages that have arrived by then.
    pub fn check(&mut self, now_ms: i64) -> Vec<LivenessVerdict> {
        let most_ms = TICKS_MAX * self.settings.tick.as_i64();
        self.attentive_ms += (now_ms - self.checked_ms).clamp(0, most_ms);
        self.checked_ms = now_ms;
        let (settings, attentive_ms) = (self.settings, self.attentive_ms);
        self.nodes.iter_mut().filter_map(|(node, watched)| watched.verdict(node, settings, attentive_ms)).collect()
    }
}

impl Watched {
    /// `None`: the catalog's state is right, or the same verdict was given a moment ago.
    fn verdict(&mut self, node: &NodeName, settings: DetectorSettings, attentive_ms: i64) -> Option<LivenessVerdict> {
        let (node, boot) = (node.clone(), self.boot);
        let verdict = if attentive_ms - self.heard_ms >= settings.silence.as_i64() {
            LivenessVerdict::Lost { node, boot, reason: LossReason::Silent }
        } else if self.closed_ms.is_some_and(|closed_ms| attentive_ms - closed_ms >= settings.grace.as_i64()) {
            LivenessVerdict::Lost { node, boot, reason: LossReason::Disconnected }
        } else if self.closed_ms.is_some() && self.decided == NodeStanding::Alive {
            LivenessVerdict::Suspect { node, boot }
        } else if self.closed_ms.is_none() && self.decided == NodeStanding::Suspect && self.heard {
            LivenessVerdict::Alive { node, boot }
        } else {
            return None;
        };
        let state = match &verdict {
            LivenessVerdict::Suspect { .. } => NodeStanding::Suspect,
            LivenessVerdict::Alive { .. } => NodeStanding::Alive,
            LivenessVerdict::Lost { .. } => NodeStanding::Lost,
        };
        let is_repeated =
            self.last_verdict.is_some_and(|(last, at_ms)| last == state && attentive_ms - at_ms < REPEAT_MS);
        if is_repeated {
            return None;
        }
        self.last_verdict = Some((state, attentive_ms));
        Some(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const TICK_MS: i64 = 25;

    struct Test {
        detector: FailureDetector,
        now_ms: i64,
    }

    fn name() -> NodeName {
        NodeName::new("slave-1")
    }

    impl Test {
        fn new() -> Self {
            let settings = Settings::for_tests().detector();
            let detector = FailureDetector::new(settings, 1_000, [(name(), 7, NodeStanding::Alive)]);
            let mut test = Self { detector, now_ms: 1_000 };
            test.detector.heard(&name(), 7);
            test.pass(2_000, true);
            test
        }

        /// Ticks on; with heartbeats, if `beats`.
        fn pass(&mut self, duration_ms: i64, beats: bool) -> Vec<LivenessVerdict> {
            let end_ms = self.now_ms + duration_ms;
            let mut findings = Vec::new();
            while self.now_ms < end_ms {
                self.now_ms += TICK_MS;
                if beats && self.now_ms % 200 == 0 {
                    self.detector.heard(&name(), 7);
                }
                findings.extend(self.detector.check(self.now_ms));
            }
            findings
        }
    }

    fn lost(reason: LossReason) -> LivenessVerdict {
        LivenessVerdict::Lost { node: name(), boot: 7, reason }
    }

    #[test]
    fn a_closed_connection_is_suspect_at_once_and_lost_after_the_grace() {
        let mut test = Test::new();
        test.detector.closed(&name(), 7);
        assert_eq!(test.pass(TICK_MS, false), [LivenessVerdict::Suspect { node: name(), boot: 7 }]);
        test.detector.decided(&name(), 7, NodeStanding::Suspect);
        assert_eq!(test.pass(200, false), []);
        assert!(matches!(test.pass(50, false)[..], [LivenessVerdict::Lost { .. }]));
    }

    #[test]
    fn a_process_whose_address_refuses_is_lost_at_once_unless_it_is_connected() {
        let mut test = Test::new();
        test.detector.refused(&name(), 7);
        assert_eq!(test.pass(TICK_MS, false), []);
        test.detector.closed(&name(), 7);
        test.detector.refused(&name(), 6);
        assert_eq!(test.pass(TICK_MS, false), [LivenessVerdict::Suspect { node: name(), boot: 7 }]);
        test.detector.refused(&name(), 7);
        assert_eq!(test.pass(TICK_MS, false), [lost(LossReason::Disconnected)]);
    }

    #[test]
    fn a_node_that_comes_back_in_time_is_alive_again() {
        let mut test = Test::new();
        test.detector.closed(&name(), 7);
        test.detector.decided(&name(), 7, NodeStanding::Suspect);
        test.pass(100, false);
        test.detector.heard(&name(), 7);
        assert_eq!(test.pass(TICK_MS, false), [LivenessVerdict::Alive { node: name(), boot: 7 }]);
        test.detector.decided(&name(), 7, NodeStanding::Alive);
        assert_eq!(test.pass(5_000, true), []);
    }

    #[test]
    fn a_node_that_is_connected_again_is_lost_only_once_it_was_silent() {
        let mut test = Test::new();
        test.detector.closed(&name(), 7);
        test.pass(150, false);
        test.detector.opened(&name(), 7);
        assert_eq!(test.pass(1_200, false), []);
        assert_eq!(test.pass(300, false), [lost(LossReason::Silent)]);
    }

    #[test]
    fn silence_is_a_loss_that_is_said_again_until_it_is_decided() {
        let mut test = Test::new();
        assert_eq!(test.pass(1_400, false), []);
        assert_eq!(test.pass(200, false), [lost(LossReason::Silent)]);
        assert_eq!(test.pass(1_000, false), [lost(LossReason::Silent)]);
        test.detector.decided(&name(), 7, NodeStanding::Lost);
        assert_eq!(test.pass(5_000, false), []);
    }

    #[test]
    fn own_pauses_and_jumps_of_the_clock_lose_nobody() {
        let mut test = Test::new();
        for jump_ms in [60_000, -3_600_000, 10_000_000, -5] {
            test.now_ms += jump_ms;
            assert_eq!(test.detector.check(test.now_ms), [], "{jump_ms}");
            assert_eq!(test.pass(400, true), [], "{jump_ms}");
        }
        // A master that is always late.
        for _ in 0..100 {
            test.now_ms += 2_000;
            test.detector.heard(&name(), 7);
            assert_eq!(test.detector.check(test.now_ms), []);
        }
    }

    #[test]
    fn nodes_have_time_to_return_to_a_new_active_master() {
        let settings = Settings::for_tests().detector();
        let suspect = (NodeName::new("slave-2"), 9, NodeStanding::Suspect);
        let detector = FailureDetector::new(settings, 0, [(name(), 7, NodeStanding::Alive), suspect]);
        let mut test = Test { detector, now_ms: 0 };
        assert_eq!(test.pass(2_900, false), []);
        let mut found = test.pass(200, false);
        assert_eq!(found.len(), 2);
        assert_eq!(found.swap_remove(0), lost(LossReason::Silent));
    }

    #[test]
    fn what_an_earlier_process_did_says_nothing_of_the_next() {
        let mut test = Test::new();
        test.detector.decided(&name(), 8, NodeStanding::Alive);
        test.detector.closed(&name(), 7);
        test.detector.heard(&name(), 8);
        assert_eq!(test.pass(100, false), []);
        test.detector.heard(&name(), 7);
        test.pass(1_300, false);
        assert!(matches!(test.pass(200, false)[..], [LivenessVerdict::Lost { boot: 8, .. }]));
    }
}
