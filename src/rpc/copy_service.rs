//! Asks partitions' owners, on any node, for a copy of their state, and answers such requests of other nodes.
//!
//! Invariant: an owner answers at once, also while it makes the copy. The caller asks again.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use holdfast_model::task::Task;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;

use super::message::CopyState;
use super::push_service::LocalPartition;

/// An owner may be busy with a large snapshot.
const DEADLINE: Duration = Duration::from_secs(10);

struct CopyStateRpc;

impl Rpc for CopyStateRpc {
    const SERVICE: u16 = service::COPY_STATE;
    type Request = CopyState;
    type Reply = Result<i64, String>;
}

impl PlainMessage for CopyState {}

async fn ask_here(owners: LocalPartition<CopyState>, copy: CopyState) -> Result<i64, String> {
    let owner = owners(copy.partition).ok_or("its owner is being started")?;
    owner.send(copy).await.map_err(|error| error.to_string())?
}

/// The `as_of` of the copy, or what is waited for.
pub async fn ask(router: &TaskRouter, local: &LocalPartition<CopyState>, copy: CopyState) -> Result<i64, String> {
    let (task, local) = (Task::Compute(copy.partition), ask_here(local.clone(), copy));
    router.call_owner::<CopyStateRpc>(&task, || copy, local, DEADLINE).await.map_err(|error| error.to_string())?
}

pub fn handler(owners: LocalPartition<CopyState>) -> Arc<dyn Handler> {
    rpc::serve::<CopyStateRpc>(move |copy| ask_here(owners.clone(), copy).boxed())
}
