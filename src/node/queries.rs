//! Assembles the role query: the service, precomputation around it, and alerts; and connects them with the other query nodes.
//!
//! Invariant: nothing is decided here.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_config::Config;
use holdfast_member::member_service::Member;
use holdfast_model::alert::AlertConfig;
use holdfast_model::id::Key;
use holdfast_model::task::{BootId, NodeName, Role, Task};
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::{directory_lookup, service};
use holdfast_query::alerts::alerts_service::{AlertCluster, AlertDeps, Alerts};
use holdfast_query::alerts::exchange::AlertExchange;
use holdfast_query::precomputed::analysis_message::{AnalysisReply, AnalysisRequest, AskAnalysis};
use holdfast_query::precomputed::analysis_service::Analysis;
use holdfast_query::precomputed::precomputation_service::{Precomputation, PrecomputationDeps};
use holdfast_query::read::deletions::DeletedKeys;
use holdfast_query::serve::query_service::QueryService;
use holdfast_query::subscriptions::polling_service;
use holdfast_reports::owners_http::DashboardOwners;
use tokio::task::JoinHandle;

use super::dashboard_owners::RoutedDashboards;
use super::definitions::NodeDefinitions;
use super::roles::Roles;
use super::tiers::Tiers;

/// For requests that wait for the list to be saved, or for a batch of answers.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

struct AnalysisRpc;

impl Rpc for AnalysisRpc {
    const SERVICE: u16 = service::ANALYSIS;
    type Request = AnalysisRequest;
    type Reply = Result<AnalysisReply, String>;
}

struct AlertsRpc;

impl Rpc for AlertsRpc {
    const SERVICE: u16 = service::ALERTS;
    type Request = AlertExchange;
    type Reply = AlertExchange;
}

#[derive(Clone)]
pub struct QueryRole {
    pub service: Arc<QueryService>,
    pub precomputation: Arc<Precomputation>,
    pub alerts: Arc<Alerts>,
    pub owners: Arc<dyn DashboardOwners>,
    analysis: Arc<Analysis>,
}

struct QueryNodes {
    router: TaskRouter,
    definitions: Arc<NodeDefinitions>,
}

impl AlertCluster for QueryNodes {
    fn definitions(&self) -> Option<Arc<[AlertConfig]>> {
        self.definitions.alerts()
    }

    fn query_nodes(&self) -> Vec<NodeName> {
        directory_lookup::not_lost(&self.router.directories.borrow(), Role::Query)
            .map(|node| node.name.clone())
            .collect()
    }

    fn exchange(
        &self,
        node: &NodeName,
        request: AlertExchange,
        timeout: Duration,
    ) -> BoxFuture<'_, Option<AlertExchange>> {
        let address =
            directory_lookup::node(&self.router.directories.borrow(), node).and_then(|(it, _)| it.listen.clone());
        async move { rpc::call::<AlertsRpc>(&*self.router.peers.link_to(&address?)?, request, timeout).await.ok() }
            .boxed()
    }
}

fn ask_analysis(router: TaskRouter, local: Arc<Analysis>) -> AskAnalysis {
    Arc::new(move |request: AnalysisRequest| {
        let (router, local) = (router.clone(), local.clone());
        let is_quick = matches!(request, AnalysisRequest::Log { .. } | AnalysisRequest::List { .. });
        async move {
            let (here, timeout) = (local.handle(request.clone()), if is_quick { CALL_TIMEOUT } else { ORDER_TIMEOUT });
            let reply = router.call_owner::<AnalysisRpc>(&Task::ANALYSIS, || request, here, timeout).await;
            reply.map_err(|error| error.to_string())?
        }
        .boxed()
    })
}

impl QueryRole {
    pub fn new(
        service: QueryService,
        config: &Config,
        (tiers, roles): (&Tiers, &Roles),
        router: TaskRouter,
        (boot, folder): (BootId, &Path),
    ) -> Self {
        let (service, directories) = (Arc::new(service), router.directories.clone());
        let deleted: DeletedKeys = Arc::new(move || directories.borrow().deleted_keys.clone());
        service.follow_deletions(deleted.clone());
        let analysis = Arc::new(Analysis::new(service.clone(), tiers.answers.clone(), deleted.clone()));
        let precomputation = Precomputation::new(PrecomputationDeps {
            service: service.clone(),
            answers: tiers.answers.clone(),
            deleted,
            analysis: ask_analysis(router.clone(), analysis.clone()),
            node: router.me.clone(),
            folder: folder.join("query-log"),
        });
        let deadline = config.query.deadline.duration();
        let owners =
            Arc::new(RoutedDashboards { router: router.clone(), partitions: config.cluster.partitions, deadline });
        let alerts = Alerts::new(AlertDeps {
            service: service.clone(),
            cluster_name: config.cluster.name.clone(),
            me: router.me.clone(),
            cluster: Arc::new(QueryNodes { router, definitions: roles.definitions.clone() }),
            boot,
            folder: folder.join("alerts"),
            timeout: config.alerts.timeout,
            retry: config.alerts.retry,
        })
        .signing(&config.alert_settings().signing);
        Self { service, precomputation: Arc::new(precomputation), alerts: Arc::new(alerts), owners, analysis }
    }

    /// By service, for the node's `Services`.
    pub fn handlers(&self) -> [(u16, Arc<dyn Handler>); 2] {
        let (analysis, alerts) = (self.analysis.clone(), self.alerts.clone());
        let analyse = move |request| {
            let analysis = analysis.clone();
            async move { analysis.handle(request).await }.boxed()
        };
        let exchange = move |request| std::future::ready(alerts.reply(request)).boxed();
        [(service::ANALYSIS, rpc::serve::<AnalysisRpc>(analyse)), (service::ALERTS, rpc::serve::<AlertsRpc>(exchange))]
    }

    pub fn spawn(&self, roles: &Roles, member: Arc<Member>) -> [JoinHandle<()>; 4] {
        [
            actix_web::rt::spawn(polling_service::run(self.service.clone())),
            actix_web::rt::spawn(self.precomputation.clone().run()),
            actix_web::rt::spawn(self.analysis.clone().run(roles.analysis.subscribe())),
            actix_web::rt::spawn(self.alerts.clone().run(Box::new(move || member.trouble().is_some()))),
        ]
    }

    /// Writes what is only in memory, once no more queries come.
    pub async fn flush(&self) {
        futures::join!(self.precomputation.flush(), self.alerts.save_or_warn());
    }

    pub fn forget_keys(&self, keys: &[Key]) {
        self.service.forget_keys(keys);
        self.alerts.forget_keys(keys);
    }

    /// `has_cold`: without that tier nothing was ever precomputed.
    pub async fn erase(&self, keys: &[Key], has_cold: bool) -> Result<(), String> {
        self.alerts.erase(keys).await?;
        if has_cold { self.precomputation.erase(keys).await } else { Ok(()) }
    }
}
