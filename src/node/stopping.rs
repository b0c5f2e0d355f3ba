//! Stops a node.
//!
//! Invariant: a node that has stopped has lost nothing that it acknowledged. Every step has a timeout.

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::RunningNode;

/// For a stopping node's gates to be drained.
const DRAIN_POLL: Duration = Duration::from_millis(20);
/// For each step of a stop if nothing can be written anyway.
const STOP_WITHOUT_DISK: Duration = Duration::from_secs(1);

impl RunningNode {
    /// Stops in order: no new rows, tasks move to other nodes if there are any, gates finish, slaves publish and save,
    /// open requests end, tiers are flushed. Work that does not finish in time is replayed by the next owner.
    pub async fn stop(self) {
        self.readiness.set_stopping();
        self.leave().await;
        let timeout = match self.tiers.can_write().await {
            true => self.stop_timeout,
            false => {
                warn!("the disk is full or has failed: stopping without waiting for results and states to be written");
                STOP_WITHOUT_DISK
            }
        };
        if tokio::time::timeout(timeout, self.roles.stop_captures()).await.is_err() {
            warn!("not all captures stopped in time; changes after their checkpoints will be read again");
        }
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
        if let Err(error) = self.tiers.flush().await {
            warn!(%error, "cannot flush a tier");
        }
        info!("node stopped");
    }
}
