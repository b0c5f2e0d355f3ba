//! The memory of slaves as gates and slaves use it while kv is bypassed.
//!
//! Invariant: only a partition's owner stands in for kv's head, and its standby never gets a chunk that the owner refused. A
//! call ends with its outcome unknown once the bypass is over or the partition has another owner.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_model::task::{NodeName, NodeStanding, Role, Task};
use holdfast_net::control::Directory;
use holdfast_net::directory_lookup;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::routes::{KvRoutes, is_bypassed};
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::{TierError, TierFuture};

/// For a chunk to the standby. If it takes longer, the standby does without the chunk and gets the next snapshot.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(250);
/// For other slaves after the first one has given a snapshot: they may have a later one.
const LATER_SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(300);

/// The owner of a partition, and its standby.
fn owners(directory: &Directory, partition: PartitionId) -> (Option<&NodeName>, Option<&NodeName>) {
    let assignment = directory_lookup::assignment(directory, &Task::Compute(partition));
    assignment.map_or((None, None), |assignment| (assignment.owner.as_ref(), assignment.standby.as_ref()))
}

fn unavailable<T: Send + 'static>(reason: &str) -> TierFuture<'static, T> {
    std::future::ready(Err(TierError::Unavailable { tier: "kv", reason: reason.into() })).boxed()
}

impl KvRoutes {
    fn standby_of(&self, partition: PartitionId) -> Option<Arc<dyn Kv>> {
        let standby = owners(&self.router.directories.borrow(), partition).1.cloned();
        standby.and_then(|standby| self.store_of(&standby))
    }
}

/// For gates: the memory of the partition's owner, and of its standby.
pub struct GateStandIn(pub KvRoutes);

impl GateStandIn {
    async fn call_owner<T>(
        &self,
        partition: PartitionId,
        call: impl for<'a> FnOnce(&'a dyn Kv) -> TierFuture<'a, T>,
    ) -> Result<T, TierError> {
        let owner = owners(&self.0.router.directories.borrow(), partition).0.cloned();
        let Some(store) = owner.as_ref().and_then(|owner| self.0.store_of(owner)) else {
            let reason = "it is bypassed, and the partition has no owner to buffer its chunks".into();
            return Err(TierError::Unavailable { tier: "kv", reason });
        };
        let is_valid = |now: &Directory| is_bypassed(now) && owners(now, partition).0 == owner.as_ref();
        self.0.while_valid(is_valid, call(&*store)).await
    }

    async fn copy_to_standby(&self, partition: PartitionId, append: Append) {
        let Some(store) = self.0.standby_of(partition) else { return };
        if let Ok(Err(error)) = timeout(STANDBY_TIMEOUT, store.append(partition, append)).await {
            debug!(%partition, %error, "a standby lacks a chunk until the next snapshot");
        }
    }
}

impl Kv for GateStandIn {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.call_owner(partition, move |store| store.head(partition)).boxed()
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        async move {
            let copy = append.clone();
            self.call_owner(partition, move |store| store.append(partition, append)).await?;
            self.copy_to_standby(partition, copy).await;
            Ok(())
        }
        .boxed()
    }

    fn chunks(&self, _: PartitionId, _: Tip, _: usize) -> TierFuture<'_, ChunkRead> {
        unavailable("gates read no chunks")
    }

    fn put_snapshot(&self, _: PartitionId, _: Snapshot) -> TierFuture<'_, ()> {
        unavailable("gates save no snapshots")
    }

    fn snapshot(&self, _: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        unavailable("gates read no snapshots")
    }

    fn trim(&self, _: PartitionId, _: Tip, _: i64) -> TierFuture<'_, ()> {
        unavailable("gates trim no chunks")
    }
}

/// For slaves: their own memory, which gets the chunks; snapshots also go to the standby.
pub struct SlaveStandIn(pub KvRoutes);

impl SlaveStandIn {
    async fn save(&self, partition: PartitionId, snapshot: Snapshot) -> Result<(), TierError> {
        self.0.store.put_snapshot(partition, snapshot.clone()).await?;
        match self.0.standby_of(partition) {
            Some(store) => self.0.while_valid(is_bypassed, store.put_snapshot(partition, snapshot)).await,
            None => Ok(()),
        }
    }

    /// The latest snapshot that any slave has: the previous owner, its standby, or an earlier one of either. An older one would
    /// do, too, because mq has what came after it.
    async fn find_snapshot(&self, partition: PartitionId) -> Result<Option<Snapshot>, TierError> {
        let slaves: Vec<Arc<dyn Kv>> = {
            let directory = self.0.router.directories.borrow().clone();
            let living = directory.nodes.iter().filter(|(node, state)| {
                *state != NodeStanding::Lost && node.roles.contains(&Role::Slave) && node.name != self.0.router.me
            });
            living.filter_map(|(node, _)| self.0.store_of(&node.name)).collect()
        };
        let mut found = self.0.store.snapshot(partition).await?;
        let mut answers: FuturesUnordered<_> = slaves.iter().map(|store| store.snapshot(partition)).collect();
        loop {
            let answer = match found {
                None => answers.next().await,
                Some(_) => {
                    tokio::select! { answer = answers.next() => answer, () = sleep(LATER_SNAPSHOT_TIMEOUT) => None }
                }
            };
            match answer {
                Some(Ok(Some(other))) if found.as_ref().is_none_or(|found| other.epoch > found.epoch) => {
                    found = Some(other);
                }
                Some(_) => {}
                None if found.is_some() => return Ok(found),
                // No slave has saved one during this bypass. kv may still answer: an operator may have bypassed it for a drill.
                None => return self.0.kv.snapshot(partition).await,
            }
        }
    }
}

impl Kv for SlaveStandIn {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        std::future::ready(Ok(self.0.store.held(partition))).boxed()
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.0.store.append(partition, append)
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.0.store.chunks(partition, after, max_bytes)
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.save(partition, snapshot).boxed()
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.0.while_valid(is_bypassed, self.find_snapshot(partition)).boxed()
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.0.store.trim(partition, through, before_ms)
    }

    fn set_stand_in_head(&self, partition: PartitionId, epoch: Epoch, head: Option<Head>) {
        self.0.store.stand_in(partition, epoch, head);
    }
}
