//! Brings what gates push to the owners of partitions, on any node, and asks them how far mq may be trimmed.
//!
//! Invariant: a push never waits, neither for a slow owner nor for another owner: what does not fit is dropped, and the
//! owner reads it from kv. Memory is bounded by the budget on the owner's node and by the link's queue on the way there.

use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use actix::prelude::SendError;
use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::batch::Chunk;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_net::envelope::{self, Bodies, Message, PlainMessage};
use holdfast_net::error::{CallRefusal, NetError};
use holdfast_net::link::{Handler, Peer};
use holdfast_net::peers::{TaskRoute, TaskRouter};
use holdfast_net::row_messages::ChunkMeta;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::message::{CaughtUp, LimitTrim, PartitionOwners, PushChunk};

/// Finds the actor of a partition; `None`: it is on another node, or is being restarted.
pub type LocalPartition<M> = Arc<dyn Fn(PartitionId) -> Option<Recipient<M>> + Send + Sync>;

/// What a gate tells an owner.
#[derive(Debug, Clone, PartialEq)]
enum Push {
    Chunk(PartitionId, Chunk),
    CaughtUp(CaughtUp),
}

#[derive(Serialize, Deserialize)]
enum PushMeta {
    Chunk(PartitionId, ChunkMeta),
    CaughtUp(CaughtUp),
}

impl Message for Push {
    type Meta = PushMeta;

    fn split(self, bodies: &mut Vec<Bytes>) -> PushMeta {
        match self {
            Self::Chunk(partition, chunk) => PushMeta::Chunk(partition, chunk.split(bodies)),
            Self::CaughtUp(message) => PushMeta::CaughtUp(message),
        }
    }

    fn join(meta: PushMeta, bodies: &mut Bodies) -> Result<Self, CodecError> {
        Ok(match meta {
            PushMeta::Chunk(partition, chunk) => Self::Chunk(partition, Chunk::join(chunk, bodies)?),
            PushMeta::CaughtUp(message) => Self::CaughtUp(message),
        })
    }
}

/// The owners in this process.
#[derive(Clone)]
pub struct LocalOwners {
    pub push: LocalPartition<PushChunk>,
    pub idle: LocalPartition<CaughtUp>,
    /// Takes a watermark in place of an idle owner. False: the owner must get it.
    pub renew: Arc<dyn Fn(CaughtUp) -> bool + Send + Sync>,
    pub trims: LocalPartition<LimitTrim>,
    /// Shared by all gates that push to them.
    pub budget: ByteBudget,
}

/// An owner may be busy with a large snapshot.
const TRIM_DEADLINE: Duration = Duration::from_secs(10);

struct LimitTrimRpc;

impl Rpc for LimitTrimRpc {
    const SERVICE: u16 = service::LIMIT_TRIM;
    type Request = LimitTrim;
    type Reply = Offset;
}

impl PlainMessage for LimitTrim {}

impl LocalOwners {
    /// For gates of other nodes.
    pub fn trim_handler(self) -> Arc<dyn Handler> {
        rpc::serve::<LimitTrimRpc>(move |request| self.ask_limit(request))
    }

    fn ask_limit(&self, request: LimitTrim) -> BoxFuture<'static, Offset> {
        let owner = (self.trims)(request.partition);
        Box::pin(async move {
            let Some(owner) = owner else { return 0 };
            owner.send(request).await.unwrap_or(0)
        })
    }

    /// `false`: the owner is busy, and the push was dropped.
    fn deliver(&self, push: Push) -> bool {
        match push {
            Push::Chunk(partition, chunk) => {
                let Some(hold) = self.budget.try_reserve(chunk.size()).map(Arc::new) else { return false };
                // An owner that is not there is not busy: it reads kv when it starts.
                let sent = (self.push)(partition).map(|owner| owner.try_send(PushChunk { partition, chunk, hold }));
                !matches!(sent, Some(Err(SendError::Full(_))))
            }
            Push::CaughtUp(message) if (self.renew)(message) => true,
            Push::CaughtUp(message) => {
                // If it is lost, the next heartbeat brings another.
                (self.idle)(message.partition).is_none_or(|owner| owner.try_send(message).is_ok())
            }
        }
    }
}

impl PartitionOwners for LocalOwners {
    fn push(&self, partition: PartitionId, chunk: Chunk) -> bool {
        self.deliver(Push::Chunk(partition, chunk))
    }

    fn caught_up(&self, message: CaughtUp) {
        self.deliver(Push::CaughtUp(message));
    }

    fn limit_trim(&self, request: LimitTrim) -> BoxFuture<'_, Offset> {
        self.ask_limit(request)
    }
}

/// The owners of all partitions.
pub struct ClusterOwners {
    pub local: LocalOwners,
    pub router: TaskRouter,
}

impl ClusterOwners {
    fn deliver(&self, partition: PartitionId, push: Push) -> bool {
        match self.router.route(&Task::Compute(partition)) {
            TaskRoute::Local => self.local.deliver(push),
            TaskRoute::Unassigned => true,
            TaskRoute::Remote(link) => match link.send(service::PUSH, envelope::encode(push).to_bytes()) {
                Ok(()) | Err(NetError::Lost { .. }) => true,
                Err(error) => {
                    debug!(%partition, %error, "push dropped");
                    false
                }
            },
        }
    }
}

impl PartitionOwners for ClusterOwners {
    fn push(&self, partition: PartitionId, chunk: Chunk) -> bool {
        self.deliver(partition, Push::Chunk(partition, chunk))
    }

    fn caught_up(&self, message: CaughtUp) {
        self.deliver(message.partition, Push::CaughtUp(message));
    }

    fn limit_trim(&self, request: LimitTrim) -> BoxFuture<'_, Offset> {
        let (task, local) = (Task::Compute(request.partition), self.local.ask_limit(request));
        Box::pin(async move {
            self.router.call_owner::<LimitTrimRpc>(&task, || request, local, TRIM_DEADLINE).await.unwrap_or(0)
        })
    }
}

/// Takes what gates of other nodes push.
pub struct PushService {
    pub local: LocalOwners,
}

impl Handler for PushService {
    fn call<'a>(&'a self, _peer: &'a Peer, service: u16, _body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(std::future::ready(Err(CallRefusal::no_such_service(service))))
    }

    fn receive<'a>(&'a self, peer: &'a Peer, _service: u16, body: Bytes) -> BoxFuture<'a, ()> {
        match envelope::decode("push", body) {
            Ok(push) => {
                if !self.local.deliver(push) {
                    debug!(peer = peer.name, "push dropped: the partition's owner is busy");
                }
            }
            Err(error) => warn!(peer = peer.name, %error, "push cannot be read"),
        }
        Box::pin(std::future::ready(()))
    }
}

#[cfg(test)]
#[path = "push_service_tests.rs"]
mod tests;
