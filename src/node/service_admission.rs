//! Compares the services that hold rows with those of older nodes, and answers younger ones. Equal addresses prove nothing: each
//! machine may have its own Kafka on localhost.
//!
//! Invariant: a node joins only after a comparison that found no difference. Of two nodes that differ, the younger one ends (design I14).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{OptionFuture, join_all};
use holdfast_model::mode::Tier;
use holdfast_model::task::Role;
use holdfast_model::units::Millis;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::{Handler, LinkState, NetError};
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::external::Externals;
use super::service_agreement::{Agreement, SeenServices, ServiceAgreement, ServiceIds};

/// Hot and the cache only have results, whose records say how old they are.
const WITH_ROWS: [Tier; 3] = [Tier::Mq, Tier::Kv, Tier::Cold];
/// For a connection, and for a service. Short, since the node's tasks wait.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Later attempts wait longer, or a slow service would never be compared.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff { first: Millis(500), most: Millis(10_000) };
/// So many nodes are asked beside the masters.
const FURTHER_NODES: usize = 3;

struct SeenServicesRpc;

impl Rpc for SeenServicesRpc {
    const SERVICE: u16 = service::SEEN_SERVICES;
    /// The caller's uptime in milliseconds. A younger node names no ids.
    type Request = u64;
    type Reply = SeenServices;
}

impl PlainMessage for SeenServices {}

/// The same with nodes of 0.3.0.
struct ServiceIdsRpc;

impl Rpc for ServiceIdsRpc {
    const SERVICE: u16 = service::SERVICE_IDS;
    type Request = u64;
    type Reply = ServiceIds;
}

impl PlainMessage for ServiceIds {}

fn service_timeout(asker_uptime_ms: u64) -> Duration {
    Duration::from_millis(asker_uptime_ms / 2).clamp(TIMEOUT, TIMEOUT_MAX)
}

pub struct ServiceAdmission {
    services: Externals,
    tiers: BTreeSet<Tier>,
    router: TaskRouter,
    started: Instant,
    may_join: watch::Sender<bool>,
    refusal: watch::Sender<Option<String>>,
}

impl ServiceAdmission {
    pub fn new(services: Externals, roles: &BTreeSet<Role>, router: TaskRouter) -> Arc<Self> {
        let is_used = |tier| roles.iter().any(|role| role.uses(tier) || matches!(role, Role::Master | Role::Store));
        let tiers = services.all.iter().map(|service| service.tier);
        let tiers = tiers.filter(|tier| WITH_ROWS.contains(tier) && is_used(*tier)).collect();
        let (may_join, refusal) = Default::default();
        Arc::new(Self { services, tiers, router, started: instant(), may_join, refusal })
    }

    pub fn may_join(&self) -> watch::Receiver<bool> {
        self.may_join.subscribe()
    }

    pub fn handlers(self: Arc<Self>) -> [(u16, Arc<dyn Handler>); 2] {
        let this = self.clone();
        let seen = rpc::serve::<SeenServicesRpc>(move |uptime_ms| this.clone().answer(uptime_ms).boxed());
        let ids = rpc::serve::<ServiceIdsRpc>(move |uptime_ms| self.clone().answer(uptime_ms).map(|it| it.ids).boxed());
        [(service::SEEN_SERVICES, seen), (service::SERVICE_IDS, ids)]
    }

    async fn answer(self: Arc<Self>, asker_uptime_ms: u64) -> SeenServices {
        if self.uptime_ms() >= asker_uptime_ms { self.own_ids(asker_uptime_ms).await } else { SeenServices::default() }
    }

    /// Begins once the masters have accepted this node's store, if it has one. Ends once all is confirmed, or the node is refused.
    pub async fn run(self: Arc<Self>, mut may_serve: watch::Receiver<bool>, me: String, masters: Vec<String>) {
        if may_serve.wait_for(|may| *may).await.is_err() {
            return;
        }
        let (mut agreement, mut attempts) = (ServiceAgreement::new(self.tiers.clone()), 0_u32);
        loop {
            let older = self.older_ids(&me, &masters).await;
            let own = if older.is_empty() { SeenServices::default() } else { self.own_ids(self.uptime_ms()).await };
            match agreement.compare(self.started.elapsed(), &own, &older) {
                Agreement::Complete => return self.may_join.send_modify(|may| *may = true),
                Agreement::Refused(reason) => return self.refusal.send_modify(|it| *it = Some(reason)),
                Agreement::Partial => self.may_join.send_modify(|may| *may = true),
                Agreement::Differs(reason) => warn!("this node exits if this lasts: {reason}"),
            }
            attempts = attempts.saturating_add(1);
            sleep(RETRY.delay(attempts).duration()).await;
        }
    }

    /// Resolves with the reason if the process has to end.
    pub async fn refused(&self) -> String {
        let mut refusal = self.refusal.subscribe();
        // The sender lives as long as `self`.
        refusal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    fn uptime_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    async fn own_ids(&self, asker_uptime_ms: u64) -> SeenServices {
        let limit = service_timeout(asker_uptime_ms);
        let read = |tier| async move { Some((tier, timeout(limit, self.services.id(tier)).await.ok()??)) };
        let topic_id = async { timeout(limit, self.services.topic_id()).await.ok()? };
        let topic_id = OptionFuture::from(self.tiers.contains(&Tier::Mq).then_some(topic_id));
        let (ids, topic_id) = futures::join!(join_all(self.tiers.iter().copied().map(read)), topic_id);
        SeenServices { ids: ServiceIds(ids.into_iter().flatten().collect()), topic_id: topic_id.flatten() }
    }

    async fn older_ids(&self, me: &str, masters: &[String]) -> BTreeMap<String, SeenServices> {
        if self.tiers.is_empty() {
            return BTreeMap::new();
        }
        let nodes = directory_lookup::addresses(&self.router.directories.borrow());
        let further = nodes.iter().filter(|address| *address != me && !masters.contains(address)).take(FURTHER_NODES);
        let asked = masters.iter().filter(|address| *address != me).chain(further).map(|address| self.ask(address));
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// `None`: it is unreachable, younger, or of an earlier release.
    async fn ask(&self, address: &str) -> Option<(String, SeenServices)> {
        let link = self.router.peers.link_to(address)?;
        // A master may be listed under another address than its own.
        LinkState::after_first_attempt(&*link, TIMEOUT).await.peer().filter(|peer| *peer.name != *self.router.me.0)?;
        let limit = service_timeout(self.uptime_ms()) + TIMEOUT;
        let seen = match rpc::call::<SeenServicesRpc>(&*link, self.uptime_ms(), limit).await {
            Err(NetError::Refused { .. }) => {
                let ids = rpc::call::<ServiceIdsRpc>(&*link, self.uptime_ms(), limit).await.ok()?;
                SeenServices { ids, topic_id: None }
            }
            seen => seen.ok()?,
        };
        (!seen.ids.0.is_empty()).then(|| (address.to_owned(), seen))
    }
}
