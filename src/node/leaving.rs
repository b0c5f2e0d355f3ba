//! Hands a stopping node's tasks to other nodes. The part of a stop that needs the masters.
//!
//! Invariant: it waits only as long as another node can take a task, and never beyond `stop_timeout`.

use std::time::Duration;

use tracing::warn;

use super::RunningNode;
use crate::model::task::{NodeProfile, NodeStanding};

/// For a leaving node to notice that no other node can take its tasks any more.
const SUCCESSOR_POLL: Duration = Duration::from_millis(100);
/// For the masters to learn that a node shuts down on purpose.
const LEAVE_NOTICE: Duration = Duration::from_millis(1_500);

impl RunningNode {
    /// Tells the masters, and waits until other nodes have this node's tasks, as long as there is a node that can take
    /// them.
    pub(super) async fn leave(&self) {
        if self.is_alone() {
            return;
        }
        let timeout = if self.has_successor() { self.stop_timeout } else { LEAVE_NOTICE };
        let successors_are_gone = async {
            while self.has_successor() {
                tokio::time::sleep(SUCCESSOR_POLL).await;
            }
            tokio::time::sleep(LEAVE_NOTICE).await;
        };
        tokio::select! {
            has_left = self.member.leave(timeout) => {
                if !has_left {
                    warn!("not all tasks moved to other nodes in time");
                }
            }
            () = successors_are_gone => {}
        }
    }

    fn is_alone(&self) -> bool {
        let directory = self.directories.borrow();
        directory
            .nodes
            .iter()
            .all(|(profile, state)| profile.name == self.identity.name || *state == NodeStanding::Lost)
    }

    /// Can another node run any of this node's tasks? If this process has embedded tiers, no: they stop with it.
    fn has_successor(&self) -> bool {
        let directory = self.directories.borrow();
        let can_run = |(profile, state): &(NodeProfile, NodeStanding), role| {
            profile.name != self.identity.name && *state == NodeStanding::Alive && profile.roles.contains(&role)
        };
        let mut own =
            directory.tasks.iter().filter(|(_, assignment)| assignment.owner.as_ref() == Some(&self.identity.name));
        !self.tiers.holds_any() && own.any(|(task, _)| directory.nodes.iter().any(|node| can_run(node, task.role())))
    }
}
