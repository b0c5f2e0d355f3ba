//! kv as gates and slaves use it: kv itself or, while its mode is degraded, the memory of slaves.
//!
//! ```text
//!            normal                  degraded
//!  gate  ──▶ kv          gate  ──▶ memory of the partition's owner, then of its standby
//!  slave ──▶ kv          slave ──▶ its own memory; snapshots also go to the standby, and come from any slave
//! ```
//!
//! Invariant: kv itself is called only while it is not bypassed. A switch ends the calls under way at once, with their
//! outcomes unknown.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, unfold};
use futures::{FutureExt, StreamExt};
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::task::NodeName;
use holdfast_model::units::ByteSize;
use holdfast_net::control::Directory;
use holdfast_net::directory_lookup;
use holdfast_net::peers::{DirectoryWatch, TaskRouter};
use holdfast_net::service::STAND_IN;

use super::active_kv::switched_error;
use super::clients::{GateStandIn, SlaveStandIn};
use super::store::StandInStore;
use crate::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::remote::client::RemoteStore;
use crate::remote::kv::RemoteKv;
use crate::remote::settings::Settings;
use crate::{TierError, TierFuture};

/// Do the slaves stand in for kv?
pub fn is_bypassed(directory: &Directory) -> bool {
    directory.modes.contains(&(Tier::Kv, Mode::Degraded))
}

/// kv, its stand-ins, and the way to those on other nodes.
#[derive(Clone)]
pub struct KvRoutes {
    pub kv: Arc<dyn Kv>,
    /// This process's part of the stand-in.
    pub store: Arc<StandInStore>,
    pub router: TaskRouter,
    /// For the stand-ins of other processes.
    pub settings: Settings,
    /// `[net] body`.
    pub body: ByteSize,
}

impl KvRoutes {
    pub fn for_gates(&self) -> Arc<dyn Kv> {
        Arc::new(PrimaryKv { routes: self.clone(), substitute: Arc::new(GateStandIn(self.clone())) })
    }

    pub fn for_slaves(&self) -> Arc<dyn Kv> {
        Arc::new(PrimaryKv { routes: self.clone(), substitute: Arc::new(SlaveStandIn(self.clone())) })
    }

    /// Is kv bypassed? The answer now, and then every change.
    fn changes(&self) -> BoxStream<'static, bool> {
        unfold((self.router.directories.clone(), None), |(mut directories, before)| async move {
            loop {
                let now = is_bypassed(&directories.borrow_and_update());
                if before != Some(now) {
                    return Some((now, (directories, Some(now))));
                }
                directories.changed().await.ok()?;
            }
        })
        .boxed()
    }

    /// The stand-in of a node; `None`: its address is not known, or there is no room for another link.
    pub fn store_of(&self, name: &NodeName) -> Option<Arc<dyn Kv>> {
        if *name == self.router.me {
            return Some(self.store.clone());
        }
        let address = {
            let directory = self.router.directories.borrow();
            directory_lookup::node(&directory, name).and_then(|(profile, _)| profile.listen.clone())?
        };
        let link = self.router.peers.link_to(&address)?;
        let link_to = Arc::new(move || Some(link.clone()));
        Some(Arc::new(RemoteKv::new(&RemoteStore::of_service(STAND_IN, link_to, self.settings.clone(), self.body))))
    }

    /// Gives the call up once `is_valid` no longer holds for the newest directory.
    pub async fn while_valid<T>(
        &self,
        is_valid: impl Fn(&Directory) -> bool,
        call: impl Future<Output = Result<T, TierError>>,
    ) -> Result<T, TierError> {
        if !is_valid(&self.router.directories.borrow()) {
            return Err(switched_error());
        }
        let mut directories: DirectoryWatch = self.router.directories.clone();
        let changed = async {
            let is_over = directories.wait_for(|directory| !is_valid(directory)).await.is_err();
            if is_over {
                // No more directories will come: the node is shutting down.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            outcome = call => outcome,
            () = changed => Err(switched_error()),
        }
    }

    /// Clears this process's stand-in after every bypass; runs as long as the node.
    pub async fn clear_after_bypass(self) {
        let mut changes = self.changes();
        while let Some(is_bypassed) = changes.next().await {
            if !is_bypassed {
                self.store.clear();
            }
        }
    }
}

/// kv, as long as it is not bypassed.
struct PrimaryKv {
    routes: KvRoutes,
    substitute: Arc<dyn Kv>,
}

impl PrimaryKv {
    fn unless_bypassed<'a, T: Send + 'a>(&'a self, call: TierFuture<'a, T>) -> TierFuture<'a, T> {
        self.routes.while_valid(|directory| !is_bypassed(directory), call).boxed()
    }
}

impl Kv for PrimaryKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.unless_bypassed(self.routes.kv.head(partition))
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.unless_bypassed(self.routes.kv.tip(partition))
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.unless_bypassed(self.routes.kv.append(partition, append))
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.unless_bypassed(self.routes.kv.chunks(partition, after, max_bytes))
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.unless_bypassed(self.routes.kv.put_snapshot(partition, snapshot))
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.unless_bypassed(self.routes.kv.snapshot(partition))
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.unless_bypassed(self.routes.kv.trim(partition, through, before_ms))
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.routes.kv.wait_for_recovery(seen)
    }

    fn watch_bypass(&self) -> BoxStream<'static, bool> {
        self.routes.changes()
    }

    fn stand_in(&self) -> Option<Arc<dyn Kv>> {
        Some(self.substitute.clone())
    }

    fn set_stand_in_head(&self, partition: PartitionId, epoch: Epoch, head: Option<Head>) {
        self.substitute.set_stand_in_head(partition, epoch, head);
    }
}
