//! Asks partitions' owners, on any node, how the tables of a maintained view have changed.
//!
//! Invariant: every read ends by its deadline.

use std::sync::Arc;

use actix::Message;
use futures::FutureExt;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_model::units::Millis;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_tiers::TierError;
use holdfast_tiers::archive::listing::{ListingQuery, PartitionListing};
use serde::{Deserialize, Serialize};

use super::push_service::LocalPartition;
use super::state_service::unavailable;

#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<PartitionListing, TierError>")]
pub struct ReadListing {
    pub partition: PartitionId,
    pub query: ListingQuery,
}

impl PlainMessage for ReadListing {}

struct ReadListingRpc;

impl Rpc for ReadListingRpc {
    const SERVICE: u16 = service::LISTINGS;
    type Request = ReadListing;
    type Reply = Result<PartitionListing, TierError>;
}

async fn read_here(local: LocalPartition<ReadListing>, read: ReadListing) -> Result<PartitionListing, TierError> {
    let owner = local(read.partition).ok_or_else(|| unavailable("the partition's owner is being started"))?;
    owner.send(read).await.map_err(unavailable)?
}

/// The owners of all partitions.
#[derive(Clone)]
pub struct OwnerListings {
    pub local: LocalPartition<ReadListing>,
    pub router: TaskRouter,
    /// For one read.
    pub deadline: Millis,
}

impl OwnerListings {
    pub async fn read(&self, read: ReadListing) -> Result<PartitionListing, TierError> {
        let (task, local) = (Task::Compute(read.partition), read_here(self.local.clone(), read.clone()));
        let reply = self.router.read_owner::<ReadListingRpc>(&task, || read, local, self.deadline.duration()).await;
        reply.map_err(unavailable)?
    }
}

/// Answers the tasks on other nodes.
pub fn handler(local: LocalPartition<ReadListing>) -> Arc<dyn Handler> {
    rpc::serve::<ReadListingRpc>(move |read| read_here(local.clone(), read).boxed())
}
