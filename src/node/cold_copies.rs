//! Connects this node's copies of cold's files with the directory, and with other nodes.
//!
//! Invariant: no copy is made before cluster version 6. A node could go back to a release that would never erase it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_config::Config;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::{Handler, Link};
use holdfast_net::peers::{TaskRoute, TaskRouter};
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_tiers::cold::embedded_shelf::Shelf;
use holdfast_tiers::cold::parquet_copies::{CopyOwners, FileCopies, WantedCopy};
use holdfast_tiers::cold::parquet_store::ParquetStore;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::NodeError;
use super::tiers::Tiers;

pub const COPIES_FOLDER: &str = "cold-cache";
/// Then the store is asked, which must still answer in time.
const OWNER_TIMEOUT: Duration = Duration::from_millis(300);
/// A standby lacks the files of about this time. A round in which nothing is new asks nothing of the store.
const REFRESH_PAUSE: Duration = Duration::from_secs(5);
/// After tasks have moved. New owners load their states first.
const MOVED_PAUSE: Duration = Duration::from_millis(500);

struct CopyRpc;

impl Rpc for CopyRpc {
    const SERVICE: u16 = service::COLD_COPIES;
    type Request = AskCopy;
    type Reply = Option<Bytes>;
}

#[derive(Clone, Serialize, Deserialize)]
struct AskCopy {
    partition: PartitionId,
    wanted: WantedCopy,
}

impl PlainMessage for AskCopy {}

struct RoutedOwners(TaskRouter);

impl RoutedOwners {
    fn route(&self, partition: PartitionId) -> TaskRoute {
        let has_copies = self.0.directories.borrow().cluster_version.has_sections();
        if has_copies { self.0.route(&Task::Compute(partition)) } else { TaskRoute::Unassigned }
    }

    /// `None`: there is none, or it is this node.
    fn standby(&self, partition: PartitionId) -> Option<Arc<dyn Link>> {
        let directory = self.0.directories.borrow().clone();
        let standby = directory_lookup::assignment(&directory, &Task::Compute(partition))?.standby.as_ref();
        let standby = standby.filter(|it| directory.cluster_version.has_sections() && **it != self.0.me)?;
        self.0.peers.link_to(directory_lookup::node(&directory, standby)?.0.listen.as_ref()?)
    }
}

impl CopyOwners for RoutedOwners {
    fn is_this_node(&self, partition: PartitionId) -> bool {
        matches!(self.route(partition), TaskRoute::Local)
    }

    fn is_standby(&self, partition: PartitionId) -> bool {
        let directory = self.0.directories.borrow();
        let standby =
            directory_lookup::assignment(&directory, &Task::Compute(partition)).and_then(|it| it.standby.as_ref());
        directory.cluster_version.has_sections() && standby == Some(&self.0.me)
    }

    fn ask(&self, partition: PartitionId, wanted: WantedCopy) -> BoxFuture<'_, Option<Bytes>> {
        async move {
            let is_file = matches!(wanted, WantedCopy::File(_));
            let asked = AskCopy { partition, wanted };
            if let TaskRoute::Remote(owner) = self.route(partition)
                && let Some(copy) = ask_node(&*owner, asked.clone()).await
            {
                return Some(copy);
            }
            ask_node(&*self.standby(partition).filter(|_| is_file)?, asked).await
        }
        .boxed()
    }
}

async fn ask_node(link: &dyn Link, asked: AskCopy) -> Option<Bytes> {
    tokio::select! {
        biased;
        () = link.overdue() => None,
        copy = rpc::call::<CopyRpc>(link, asked, OWNER_TIMEOUT) => copy.ok().flatten(),
    }
}

#[derive(Clone)]
pub struct ColdCopies {
    cold: Arc<ParquetStore>,
    copies: Arc<FileCopies>,
    router: TaskRouter,
    partitions: u16,
}

impl ColdCopies {
    /// `data`: the node's data folder. `None`: cold is not a service.
    pub fn open(tiers: &Tiers, data: &Path, config: &Config, router: &TaskRouter) -> Result<Option<Self>, NodeError> {
        let Some(cold) = tiers.services().cold else { return Ok(None) };
        let folder = data.join(COPIES_FOLDER);
        let shelf = Shelf::for_cache(&folder, config.tiers.cold.disk.0);
        let shelf = shelf.map_err(|source| NodeError::ColdCopies { folder, source })?;
        let copies = Arc::new(FileCopies::new(shelf, Arc::new(RoutedOwners(router.clone()))));
        cold.use_copies(copies.clone());
        Ok(Some(Self { cold, copies, router: router.clone(), partitions: config.cluster.partitions }))
    }

    pub fn handler(&self) -> Arc<dyn Handler> {
        let cold = self.cold.clone();
        rpc::serve::<CopyRpc>(move |AskCopy { partition, wanted }| {
            let cold = cold.clone();
            async move { cold.copy(partition, wanted).await }.boxed()
        })
    }

    /// For as long as the node runs.
    pub async fn keep_current(mut self) {
        let mut moves = self.router.directories.clone();
        let release = async {
            while self.router.directories.changed().await.is_ok() {
                self.copies.release().await;
            }
        };
        let refresh = async {
            loop {
                let _ = timeout(REFRESH_PAUSE - MOVED_PAUSE, moves.changed()).await;
                sleep(MOVED_PAUSE).await;
                if let Err(error) = self.cold.refresh_copies(self.partitions).await {
                    debug!(%error, "cannot fetch copies of the cold tier's files");
                }
            }
        };
        tokio::select! {
            () = release => {}
            () = refresh => {}
        }
    }
}
