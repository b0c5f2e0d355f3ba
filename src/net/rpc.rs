//! Typed calls between nodes: what a service is asked, what it replies, and both ends of the call.
//!
//! Invariant: every call ends by its deadline. An error says whether the peer may have done what it was asked.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_model::task::Task;
use holdfast_runtime::clock::instant;
use tokio::time::timeout;

use super::envelope::{self, Message};
use super::link::{CallRefusal, CallRefusalKind, Handler, Link, LinkState, NetError, Peer};
use super::peers::{TaskRoute, TaskRouter};

/// A kind of call.
pub trait Rpc: 'static {
    /// One of `net::service`.
    const SERVICE: u16;
    type Request: Message + Send;
    type Reply: Message + Send;
}

pub async fn call<R: Rpc>(link: &dyn Link, request: R::Request, deadline: Duration) -> Result<R::Reply, NetError> {
    let reply = link.call(R::SERVICE, envelope::encode(request).to_bytes(), deadline).await?;
    envelope::decode("reply", reply).map_err(|error| {
        let peer = link.state().borrow().peer().map_or_else(|| "a peer".to_owned(), |peer| peer.name.clone());
        NetError::BadReply { peer, reason: error.to_string() }
    })
}

/// A handler that answers the calls of `R`.
pub fn serve<R: Rpc>(
    answer: impl Fn(R::Request) -> BoxFuture<'static, R::Reply> + Send + Sync + 'static,
) -> Arc<dyn Handler> {
    Arc::new(RpcHandler::<R, _> { answer, rpc: PhantomData })
}

struct RpcHandler<R, F> {
    answer: F,
    rpc: PhantomData<fn() -> R>,
}

impl<R: Rpc, F: Fn(R::Request) -> BoxFuture<'static, R::Reply> + Send + Sync> Handler for RpcHandler<R, F> {
    fn call<'a>(&'a self, _peer: &'a Peer, _service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        Box::pin(async move {
            let request = envelope::decode("request", body)
                .map_err(|error| CallRefusal::new(CallRefusalKind::Malformed, error.to_string()))?;
            Ok(envelope::encode((self.answer)(request).await).to_bytes())
        })
    }

    /// These services are asked by calls only.
    fn receive<'a>(&'a self, _peer: &'a Peer, _service: u16, _body: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Waits for a reply from this process for as long as a call to another node would.
pub async fn call_local<T>(reply: impl Future<Output = T>, deadline: Duration) -> Result<T, NetError> {
    let after_ms = deadline.as_millis() as u64;
    timeout(deadline, reply).await.map_err(|_| NetError::Timeout { peer: "this node".into(), after_ms })
}

impl TaskRouter {
    /// Asks the owner of a task: `local` replies if that is this process, otherwise `request` goes to the owner's node.
    pub async fn call_owner<R: Rpc>(
        &self,
        task: &Task,
        request: impl FnOnce() -> R::Request,
        local: impl Future<Output = R::Reply>,
        deadline: Duration,
    ) -> Result<R::Reply, NetError> {
        let unreachable = |reason| NetError::NoOwner { task: task.to_string(), reason };
        match self.route(task) {
            TaskRoute::Local => call_local(local, deadline).await,
            TaskRoute::Unassigned => Err(unreachable("no node owns it, or its node is not known")),
            TaskRoute::Remote(link) => {
                let begun = instant();
                if LinkState::after_first_attempt(&*link, deadline).await.peer().is_none() {
                    // Nothing is sent without a connection: the caller may safely ask again.
                    return Err(unreachable("its node cannot be reached"));
                }
                call::<R>(link.as_ref(), request(), deadline.saturating_sub(begun.elapsed())).await
            }
        }
    }

    /// As `call_owner`, for a read that has a fallback or is retried. It does not wait for a node whose sign of life is overdue.
    pub async fn read_owner<R: Rpc>(
        &self,
        task: &Task,
        request: impl FnOnce() -> R::Request,
        local: impl Future<Output = R::Reply>,
        deadline: Duration,
    ) -> Result<R::Reply, NetError> {
        let TaskRoute::Remote(link) = self.route(task) else {
            return self.call_owner::<R>(task, request, local, deadline).await;
        };
        tokio::select! {
            biased;
            () = link.overdue() => Err(NetError::NoOwner { task: task.to_string(), reason: "its node is silent" }),
            reply = self.call_owner::<R>(task, request, local, deadline) => reply,
        }
    }
}
