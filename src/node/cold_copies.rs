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
use holdfast_net::link::Handler;
use holdfast_net::peers::{TaskRoute, TaskRouter};
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_tiers::cold::embedded_shelf::Shelf;
use holdfast_tiers::cold::parquet_copies::{CopyOwners, FileCopies, WantedCopy};
use holdfast_tiers::cold::parquet_store::ParquetStore;
use serde::{Deserialize, Serialize};

use super::NodeError;
use super::tiers::Tiers;

pub const COPIES_FOLDER: &str = "cold-cache";
/// Then the store is asked, which must still answer in time.
const OWNER_TIMEOUT: Duration = Duration::from_millis(300);

struct CopyRpc;

impl Rpc for CopyRpc {
    const SERVICE: u16 = service::COLD_COPIES;
    type Request = AskCopy;
    type Reply = Option<Bytes>;
}

#[derive(Serialize, Deserialize)]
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
}

impl CopyOwners for RoutedOwners {
    fn is_this_node(&self, partition: PartitionId) -> bool {
        matches!(self.route(partition), TaskRoute::Local)
    }

    fn ask(&self, partition: PartitionId, wanted: WantedCopy) -> BoxFuture<'_, Option<Bytes>> {
        async move {
            let TaskRoute::Remote(link) = self.route(partition) else { return None };
            rpc::call::<CopyRpc>(&*link, AskCopy { partition, wanted }, OWNER_TIMEOUT).await.ok().flatten()
        }
        .boxed()
    }
}

#[derive(Clone)]
pub struct ColdCopies {
    cold: Arc<ParquetStore>,
    copies: Arc<FileCopies>,
    router: TaskRouter,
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
        Ok(Some(Self { cold, copies, router: router.clone() }))
    }

    pub fn handler(&self) -> Arc<dyn Handler> {
        let cold = self.cold.clone();
        rpc::serve::<CopyRpc>(move |AskCopy { partition, wanted }| {
            let cold = cold.clone();
            async move { cold.copy(partition, wanted).await }.boxed()
        })
    }

    /// For as long as the node runs.
    pub async fn follow_directories(mut self) {
        while self.router.directories.changed().await.is_ok() {
            self.copies.release().await;
        }
    }
}
