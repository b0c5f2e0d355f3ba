//! Asks partitions' owners, on any node, what they have counted of a captured table.
//!
//! Invariant: every read ends by its deadline. An owner of an earlier release does not answer.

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
use holdfast_tiers::{STATE, TierError};
use serde::{Deserialize, Serialize};

use super::counted_table::CountedTable;
use super::push_service::LocalPartition;

#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<CountedTable, TierError>")]
pub struct ReadCounted {
    pub partition: PartitionId,
    /// `table/source` leaves out the ids and unreadable rows of the table's other sources.
    pub table: Arc<str>,
    pub with_rows: bool,
}

impl PlainMessage for ReadCounted {}

struct ReadCountedRpc;

impl Rpc for ReadCountedRpc {
    const SERVICE: u16 = service::COUNTED;
    type Request = ReadCounted;
    type Reply = Result<CountedTable, TierError>;
}

fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: STATE, reason: reason.to_string() }
}

async fn read_here(local: LocalPartition<ReadCounted>, read: ReadCounted) -> Result<CountedTable, TierError> {
    let owner = local(read.partition).ok_or_else(|| unavailable("the partition's owner is being started"))?;
    owner.send(read).await.map_err(unavailable)?
}

/// The owners of all partitions.
pub struct CountedTables {
    pub local: LocalPartition<ReadCounted>,
    pub router: TaskRouter,
    /// For one read.
    pub deadline: Millis,
}

impl CountedTables {
    pub async fn read(&self, read: ReadCounted) -> Result<CountedTable, TierError> {
        let (task, local) = (Task::Compute(read.partition), read_here(self.local.clone(), read.clone()));
        let reply = self.router.call_owner::<ReadCountedRpc>(&task, || read, local, self.deadline.duration()).await;
        reply.map_err(unavailable)?
    }
}

/// Answers captures on other nodes.
pub fn handler(local: LocalPartition<ReadCounted>) -> Arc<dyn Handler> {
    rpc::serve::<ReadCountedRpc>(move |read| read_here(local.clone(), read).boxed())
}
