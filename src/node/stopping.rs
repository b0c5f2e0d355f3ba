//! Stops a node, after it has handed its tasks to other nodes.
//!
//! Invariant: a node that has stopped has lost nothing that it acknowledged. Every step has a timeout.

use std::time::Duration;

use futures::future::OptionFuture;
use holdfast_model::task::{NodeProfile, NodeStanding};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::RunningNode;

/// For a stopping node's gates to be drained.
const DRAIN_POLL: Duration = Duration::from_millis(20);
/// For each step of a stop if nothing can be written anyway.
const STOP_WITHOUT_DISK: Duration = Duration::from_secs(1);
/// For a leaving node to notice that no other node can take its tasks any more.
const SUCCESSOR_POLL: Duration = Duration::from_millis(100);
/// For the masters to learn that a node shuts down on purpose.
const LEAVE_NOTICE: Duration = Duration::from_millis(1_500);

impl RunningNode {
    /// Stops in order: no new rows, tasks move to other nodes if there are any, gates finish, slaves publish and save,
    /// open requests end, tiers are flushed. Work that does not finish in time is replayed by the next owner.
    pub async fn stop(self) {
        self.readiness.set_stopping();
        // Their clients go on at another node.
        self.queries.iter().for_each(|queries| queries.service.subscribers.stop());
        self.leave().await;
        let timeout = match self.tiers.embedded().can_write().await {
            true => self.stop_timeout,
            false => {
                warn!("the disk is full or has failed: stopping without waiting for results and states to be written");
                STOP_WITHOUT_DISK
            }
        };
        if tokio::time::timeout(timeout, self.roles.stop_captures()).await.is_err() {
            warn!("not all captures stopped in time; changes after their checkpoints will be read again");
        }
        self.roles.views.stop();
        let drained = async {
            while !self.observer.is_drained().await {
                tokio::time::sleep(DRAIN_POLL).await;
            }
            self.roles.stop_slaves().await;
        };
        if tokio::time::timeout(timeout, drained).await.is_err() {
            warn!("not all partitions stopped in time; results that they did not write will be computed again");
        }
        futures::join!(self.server.stop(true), OptionFuture::from(self.mysql.as_ref().map(|port| port.stop())));
        if let Ok(Err(error)) = self.serving.await {
            warn!(%error, "the HTTP server ended with an error");
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        let _ = tokio::time::timeout(timeout, self.observer.availability().save()).await;
        if let Some(queries) = &self.queries
            && tokio::time::timeout(timeout, queries.flush()).await.is_err()
        {
            warn!("the query log and the states of alerts were not written in time");
        }
        if tokio::time::timeout(timeout, self.roles.stop_gates()).await.is_err() {
            warn!("not all gates stopped in time");
        }
        if let Some(keeper) = self.keeper {
            keeper.stop().await;
        }
        if let Some(master) = self.master {
            master.stop().await;
        }
        self.tiers.store.iter().for_each(|store| store.stop());
        if let Err(error) = self.tiers.embedded().flush().await {
            warn!(%error, "cannot flush a tier");
        }
        info!("node stopped");
    }

    /// Tells the masters, and waits until other nodes have this node's tasks, as long as there is a node that can take
    /// them.
    async fn leave(&self) {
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
