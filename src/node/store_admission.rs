//! Has the masters accept this node's folder as the cluster's store.
//!
//! Invariant: a new folder neither joins nor serves before that. Others do not wait, since they must work without masters (design I7,
//! I14).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_config::{Config, TierKind};
use holdfast_member::member_service::Member;
use holdfast_model::store_claim::{StoreClaim, StoreOrigin};
use holdfast_model::task::Role;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_net::error::{CallRefusal, CallRefusalKind};
use holdfast_net::link::{Handler, Peer, StreamReader, StreamWriter};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::{DataDir, NodeError, NodeIdentity};

const MASTER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);

pub struct StoreAdmission {
    /// `None`: this node holds nothing that slaves would not write again.
    claim: Option<StoreClaim>,
    may_serve: watch::Sender<bool>,
    refusal: watch::Sender<Option<String>>,
}

impl StoreAdmission {
    pub fn new(identity: &NodeIdentity, config: &Config, data: &DataDir) -> Result<Arc<Self>, NodeError> {
        let (tiers, mut claim) = (&config.tiers, None);
        if identity.has(Role::Store)
            && !tiers.is_store_a_task()
            && [tiers.mq.kind, tiers.kv.kind, tiers.cold.kind].contains(&TierKind::Embedded)
        {
            let is_replaceable = tiers.mq.kind != TierKind::Embedded;
            let (id, origin) = data.store_id(getrandom::u64().map_err(NodeError::Random)?, !is_replaceable)?;
            // The master of `holdfast up` is in the same folder, so it cannot mean another.
            let origin = if identity.masters.is_empty() { StoreOrigin::Unidentified } else { origin };
            claim = Some(StoreClaim { node: identity.name.clone(), id, origin, is_replaceable });
        }
        let may_serve = watch::Sender::new(claim.as_ref().is_none_or(|claim| claim.origin != StoreOrigin::New));
        Ok(Arc::new(Self { claim, may_serve, refusal: watch::Sender::default() }))
    }

    pub fn may_serve(&self) -> watch::Receiver<bool> {
        self.may_serve.subscribe()
    }

    /// Other nodes may know this address as that of the former store.
    pub fn guard(&self, server: Arc<dyn Handler>) -> Arc<dyn Handler> {
        Arc::new(GuardedServer { server, may_serve: self.may_serve() })
    }

    /// Ends once the masters have decided.
    pub async fn ask(self: Arc<Self>, member: Arc<Member>, data: Arc<DataDir>) {
        let Some(claim) = self.claim.clone() else { return };
        loop {
            match member.ask(&MasterRequest::ClaimStore(claim.clone()), MASTER_TIMEOUT).await {
                MasterReply::Done => break,
                MasterReply::OtherStore { node } => {
                    self.may_serve.send_replace(false);
                    self.refusal.send_replace(Some(format!("{}: {}", data.path().display(), claim.refusal(&node))));
                    return;
                }
                _ => sleep(RETRY).await,
            }
        }
        self.may_serve.send_replace(true);
        if let Ok(Err(error)) = spawn_blocking(move || data.set_store((claim.id, StoreOrigin::Accepted))).await {
            warn!(%error, "cannot note that this store is accepted; its next start waits for the masters");
        }
    }

    /// Resolves with the reason if the process has to end.
    pub async fn refused(&self) -> String {
        let mut refusal = self.refusal.subscribe();
        // The sender lives as long as `self`.
        refusal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }
}

struct GuardedServer {
    server: Arc<dyn Handler>,
    may_serve: watch::Receiver<bool>,
}

impl Handler for GuardedServer {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        if *self.may_serve.borrow() {
            return self.server.call(peer, service, body);
        }
        Box::pin(async { Err(CallRefusal::new(CallRefusalKind::Failed, "the masters have not accepted this store")) })
    }

    /// A store gets no messages.
    fn receive<'a>(&'a self, _: &'a Peer, _: u16, _: Bytes) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        if *self.may_serve.borrow() { self.server.stream(peer, service, writer, reader) } else { Box::pin(async {}) }
    }
}
