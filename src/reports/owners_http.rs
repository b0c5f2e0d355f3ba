//! Lets the node that computes a merchant's partition answer that merchant's dashboards. It has the files, and needs no call for them.
//!
//! Invariant: an owner answers for the same caller, with its list, and only by the same definitions. Whatever it does not answer
//! whole, the node that was asked computes.

use std::pin::pin;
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
use tokio::time::timeout;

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
    /// Resolves once its node seems to be gone.
    fn overdue(&self) -> BoxFuture<'static, ()>;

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

/// The owner's answer, or else `here`. That also begins once the owner is overdue or has taken longer than `patience`, since it may hang.
pub async fn answer<E>(
    owner: Box<dyn DashboardOwner>,
    address: &DashboardAddress,
    service: &QueryService,
    patience: Duration,
    here: impl Future<Output = Result<LiveDashboard, E>>,
) -> Result<LiveDashboard, E> {
    let is_late = timeout(patience, owner.overdue());
    let of_owner = async {
        // A client that is at its limit here is refused here.
        let _permit = service.pools.slots.acquire(address.client, service.now_ms()).ok()?;
        let plans = service.plans();
        let answer =
            owner.ask(ForwardedDashboard::of(address, definitions_service::digest(&plans), service.modes())).await?;
        let OwnersAnswer { is_whole, json, digest, reads, valid_until_ms } = answer;
        let answer =
            LiveAnswer { json: json.into_bytes(), digest, reads: reads.resolved(plans.catalog())?, valid_until_ms };
        Some(LiveDashboard { answer, is_whole })
    };
    first_whole(of_owner, is_late, here).await
}

/// What an owner lacks, this node may have: its way to a tier is another.
async fn first_whole<E>(
    of_owner: impl Future<Output = Option<LiveDashboard>>,
    is_late: impl Future,
    here: impl Future<Output = Result<LiveDashboard, E>>,
) -> Result<LiveDashboard, E> {
    let (mut of_owner, mut here) = (pin!(of_owner), pin!(here));
    let of_owner = tokio::select! {
        biased;
        answer = &mut of_owner => answer,
        _ = is_late => tokio::select! {
            biased;
            answer = of_owner => answer,
            answer = &mut here => return answer,
        },
    };
    match of_owner {
        Some(answer) if answer.is_whole => Ok(answer),
        Some(answer) => Ok(here.await.ok().filter(|own| own.is_whole).unwrap_or(answer)),
        None => here.await,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    fn dashboard(digest: u64, is_whole: bool) -> LiveDashboard {
        let answer = LiveAnswer { json: Vec::new(), digest, reads: Default::default(), valid_until_ms: None };
        LiveDashboard { answer, is_whole }
    }

    #[test]
    fn this_node_answers_if_the_owner_is_late_or_lacks_what_this_node_has() {
        let chosen = |of_owner: BoxFuture<'static, Option<LiveDashboard>>, is_late: bool, is_whole_here| {
            let is_late = if is_late { ready(()).boxed() } else { pending().boxed() };
            let here = ready(Ok::<_, ()>(dashboard(2, is_whole_here)));
            first_whole(of_owner, is_late, here).now_or_never().map(|it| it.unwrap().answer.digest)
        };
        let of_owner = |is_whole| ready(Some(dashboard(1, is_whole))).boxed();
        assert_eq!(chosen(of_owner(true), true, true), Some(1));
        assert_eq!(chosen(of_owner(false), false, true), Some(2));
        assert_eq!(chosen(of_owner(false), false, false), Some(1));
        assert_eq!(chosen(ready(None).boxed(), false, false), Some(2));
        assert_eq!([false, true].map(|is_late| chosen(pending().boxed(), is_late, true)), [None, Some(2)]);
    }
}
