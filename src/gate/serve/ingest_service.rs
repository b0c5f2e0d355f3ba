//! Brings rows to the gate that owns their partition, on any node, and takes the rows that other nodes bring.
//!
//! Invariant: only the partition's gate takes rows. The caller gets an answer within the time to publish, and "nothing was
//! taken" only where that is certain.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use futures::FutureExt;
use futures::channel::oneshot;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Task;
use holdfast_model::units::Millis;
use holdfast_net::error::{CallRefusalKind, NetError};
use holdfast_net::link::Handler;
use holdfast_net::peers::{TaskRoute, TaskRouter};
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_runtime::present_catalog::PresentCatalog;

use super::gate_actor::{GateActor, IngestAck, IngestRequest, TrackedIngest};
use super::ingest_rpc::{self, IngestRpcError, RemoteIngest};

/// Finds the gate of a partition; `None`: it is on another node, or is being restarted.
pub type GateLookup = Arc<dyn Fn(PartitionId) -> Option<Addr<GateActor>> + Send + Sync>;

/// Between attempts, while a partition moves or its gate is being started.
const PAUSES: Backoff = Backoff { first: Millis(10), most: Millis(200) };

struct IngestRpc;

impl Rpc for IngestRpc {
    const SERVICE: u16 = service::INGEST;
    type Request = RemoteIngest;
    type Reply = Result<IngestAck, IngestRpcError>;
}

/// The gates of other nodes.
pub struct RemoteGates {
    pub router: TaskRouter,
    /// The longest body of a call (`[net] body`).
    pub body_bytes: usize,
}

/// The gates of all partitions.
pub struct IngestRouter {
    local: GateLookup,
    remote: Option<RemoteGates>,
    publish_timeout: Millis,
}

impl IngestRouter {
    /// Without `remote` all gates are in this process.
    pub fn new(local: GateLookup, remote: Option<RemoteGates>, publish_timeout: Millis) -> Self {
        Self { local, remote, publish_timeout }
    }

    /// The longest rows that can be sent to the partition's gate, if there is a limit.
    pub fn most_bytes(&self, partition: PartitionId) -> Option<usize> {
        let remote = self.remote.as_ref()?;
        match remote.router.route(&Task::Gate(partition)) {
            TaskRoute::Local => None,
            TaskRoute::Remote(_) | TaskRoute::Unassigned => {
                Some(remote.body_bytes.saturating_sub(ingest_rpc::MAX_META_BYTES))
            }
        }
    }

    /// Sends rows to the partition's gate. Where it is safe, tries again with the gate's next owner until the time is up.
    pub async fn ingest(&self, partition: PartitionId, request: &IngestRequest) -> Result<IngestAck, IngestRpcError> {
        let begun = instant();
        let limit = self.publish_timeout.duration();
        let (mut attempts, mut was_lost) = (0, false);
        loop {
            let left = limit.saturating_sub(begun.elapsed());
            let error = match self.try_ingest(partition, request, left).await {
                Ok(accepted) => return Ok(accepted),
                Err(error) => error,
            };
            attempts += 1;
            let pause = PAUSES.delay(attempts).duration();
            let is_late = begun.elapsed() + pause >= limit;
            if is_late || !error.is_retryable(request.key.is_some()) {
                return Err(error.after(was_lost));
            }
            was_lost |= matches!(error, IngestRpcError::ConnectionLost(_));
            tokio::time::sleep(pause).await;
        }
    }

    async fn try_ingest(
        &self,
        partition: PartitionId,
        request: &IngestRequest,
        deadline: Duration,
    ) -> Result<IngestAck, IngestRpcError> {
        let local = ingest_here(&self.local, partition, request.clone());
        let reply = match &self.remote {
            None => rpc::call_local(local, deadline).await,
            Some(remote) => {
                let (task, request) = (Task::Gate(partition), || RemoteIngest::new(partition, request));
                remote.router.call_owner::<IngestRpc>(&task, request, local, deadline).await
            }
        };
        reply.unwrap_or_else(|error| Err(call_failed(error)))
    }
}

async fn ingest_here(
    gates: &GateLookup,
    partition: PartitionId,
    request: IngestRequest,
) -> Result<IngestAck, IngestRpcError> {
    let Some(gate) = gates(partition) else {
        return Err(IngestRpcError::NotRouted("it is being started, or has moved to another node".into()));
    };
    let (received, was_received) = oneshot::channel();
    match gate.send(TrackedIngest { request, received }).await {
        Ok(result) => result.map_err(IngestRpcError::of),
        Err(_) if was_received.await.is_err() => Err(IngestRpcError::NotRouted("it has just ended".into())),
        Err(error) => Err(IngestRpcError::ConnectionLost(format!("the partition's gate ended: {error}"))),
    }
}

/// Of all refusals, only `Failed` may come after the handler has passed the rows to the gate.
fn call_failed(error: NetError) -> IngestRpcError {
    let reason = error.to_string();
    match error {
        NetError::NoOwner { .. } | NetError::Full { .. } => IngestRpcError::NotRouted(reason),
        NetError::TooLarge { .. } => IngestRpcError::Invalid(reason),
        NetError::Refused { refusal, .. } => match refusal.kind {
            CallRefusalKind::NoSuchService | CallRefusalKind::Busy => IngestRpcError::NotRouted(reason),
            CallRefusalKind::Malformed => IngestRpcError::Invalid(reason),
            CallRefusalKind::Failed => IngestRpcError::ConnectionLost(reason),
        },
        NetError::Lost { .. } => IngestRpcError::ConnectionLost(reason),
        _ => IngestRpcError::OutcomeUnknown(reason),
    }
}

/// Takes the rows that other nodes received over HTTP.
pub fn handler(catalog: PresentCatalog, gates: GateLookup) -> Arc<dyn Handler> {
    rpc::serve::<IngestRpc>(move |request| {
        let (resolved, gates) = (request.resolve(&catalog.now()), gates.clone());
        async move {
            let Some((partition, request)) = resolved else {
                return Err(IngestRpcError::Invalid("the owner's node has another table of that name".into()));
            };
            ingest_here(&gates, partition, request).await
        }
        .boxed()
    })
}

#[cfg(test)]
#[path = "ingest_service_tests.rs"]
mod tests;
