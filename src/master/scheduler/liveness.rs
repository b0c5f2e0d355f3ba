//! Tells the failure detector of connections, and acts on its verdicts. The part of `controller` that deals with them.
//!
//! Invariant: only a process whose last connection has closed is probed.

use holdfast_model::task::{BootId, NodeName, NodeStanding};

use super::controller::Controller;
use super::events::{Effect, GroupView, SessionId};
use super::failure_detector::{LivenessVerdict, LossReason};
use super::proposals::Purpose;
use crate::catalog::command::CatalogChange;

impl Controller {
    /// The connection is back, so the node is not lost for lack of one. If no message follows, it is lost for its
    /// silence.
    pub(super) fn opened(&mut self, group: &GroupView<'_>, session: SessionId, node: &NodeName, boot: BootId) {
        if self.is_current(group, node, boot) {
            self.connected(session, node, boot);
            self.detector.opened(node, boot);
            if self.pending_lost.get(node) == Some(&(boot, LossReason::Disconnected)) {
                self.pending_lost.remove(node);
            }
        }
    }

    pub(super) fn closed(&mut self, group: &GroupView<'_>, session: SessionId) -> Option<Effect> {
        let (node, boot) = self.sessions.disconnected(session)?;
        self.detector.closed(&node, boot);
        let address = group.catalog.node(&node).filter(|it| it.profile.boot == boot)?.profile.listen.clone()?;
        Some(Effect::Probe { node, boot, address })
    }

    pub(super) fn check_liveness(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let mut states = Vec::new();
        for verdict in self.detector.check(now_ms) {
            match verdict {
                LivenessVerdict::Suspect { node, boot } => states.push((node, boot, NodeStanding::Suspect)),
                LivenessVerdict::Alive { node, boot } => states.push((node, boot, NodeStanding::Alive)),
                LivenessVerdict::Lost { node, boot, reason } => drop(self.pending_lost.insert(node, (boot, reason))),
            }
        }
        if !states.is_empty() {
            // If this cannot be proposed now, the detector repeats it.
            self.propose(now_ms, Purpose::NodeStates, false, CatalogChange::NodeStates(states), effects);
        }
    }
}
