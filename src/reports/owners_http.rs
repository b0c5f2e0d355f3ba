//! Lets the node that computes a merchant's partition answer that merchant's dashboards. It has the files, and needs no call for them.
//!
//! Invariant: an owner answers for the same caller, with its list, and only by the same definitions. Whatever it does not answer,
//! the node that was asked computes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_model::id::Key;
use holdfast_model::mode::Modes;
use holdfast_query::admission::ClientId;
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::subscriptions::SentReads;
use holdfast_query::subscriptions::stream_http::LiveAnswer;
use holdfast_rpc::caller::{Caller, ReadList};
use serde::{Deserialize, Serialize};

use crate::definitions_service;

/// What a client has asked for. Its token is checked.
#[derive(Debug, Clone)]
pub struct DashboardAddress {
    pub name: String,
    /// The parameters, as in a URL.
    pub query: String,
    pub token: Arc<Caller>,
    pub client: ClientId,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedDashboard {
    name: String,
    query: String,
    token: Caller,
    /// A caller is sent without it.
    list: Option<ReadList>,
    client: u64,
    /// The digest of the definitions.
    definitions: u64,
    /// A subscription that has just heard of other modes must not get an answer by the earlier ones.
    modes: Modes,
}

pub struct LiveDashboard {
    pub answer: LiveAnswer,
    /// No tile has failed, or lacks a part that is unavailable.
    pub is_whole: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct OwnersAnswer {
    is_whole: bool,
    json: String,
    digest: u64,
    reads: SentReads,
    valid_until_ms: Option<i64>,
}

/// The nodes that compute partitions.
pub trait DashboardOwners: Send + Sync {
    /// `None`: it is this node, or none that can be asked.
    fn of(&self, key: &Key) -> Option<Box<dyn DashboardOwner>>;
}

pub trait DashboardOwner {
    /// `None`: it does not answer.
    fn ask(self: Box<Self>, dashboard: ForwardedDashboard) -> BoxFuture<'static, Option<OwnersAnswer>>;
}

impl ForwardedDashboard {
    fn of(address: &DashboardAddress, definitions: u64, modes: Modes) -> Self {
        Self {
            name: address.name.clone(),
            query: address.query.clone(),
            token: Caller::clone(&address.token),
            list: address.token.list.as_deref().cloned(),
            client: address.client.0,
            definitions,
            modes,
        }
    }

    /// `None`: this node has other definitions or modes.
    pub fn into_address(self, service: &QueryService) -> Option<DashboardAddress> {
        let Self { name, query, token, list, client, definitions, modes } = self;
        let token = Arc::new(Caller { list: list.map(Arc::new), ..token });
        let address = DashboardAddress { name, query, token, client: ClientId(client) };
        (definitions == definitions_service::digest(&service.plans()) && modes == service.modes()).then_some(address)
    }
}

impl OwnersAnswer {
    pub fn of(dashboard: LiveDashboard) -> Option<Self> {
        let LiveDashboard { answer: LiveAnswer { json, digest, reads, valid_until_ms }, is_whole } = dashboard;
        Some(Self { is_whole, json: String::from_utf8(json).ok()?, digest, reads: reads.into(), valid_until_ms })
    }
}

/// The owner's answer, or else `here`. That also begins once the owner has taken longer than `patience`, since it may hang.
pub async fn answer<E>(
    owner: Box<dyn DashboardOwner>,
    address: &DashboardAddress,
    service: &QueryService,
    patience: Duration,
    here: impl Future<Output = Result<LiveDashboard, E>>,
) -> Result<LiveDashboard, E> {
    let mut of_owner = std::pin::pin!(async {
        // A client that is at its limit here is refused here.
        let _permit = service.pools.slots.acquire(address.client, service.now_ms()).ok()?;
        let plans = service.plans();
        let answer =
            owner.ask(ForwardedDashboard::of(address, definitions_service::digest(&plans), service.modes())).await?;
        let OwnersAnswer { is_whole, json, digest, reads, valid_until_ms } = answer;
        let answer =
            LiveAnswer { json: json.into_bytes(), digest, reads: reads.resolved(plans.catalog())?, valid_until_ms };
        Some(LiveDashboard { answer, is_whole })
    });
    match tokio::time::timeout(patience, &mut of_owner).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => here.await,
        Err(_) => tokio::select! {
            biased;
            Some(answer) = of_owner => Ok(answer),
            answer = here => answer,
        },
    }
}
