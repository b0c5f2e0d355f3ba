//! Runs a query node's `AlertReplica`: gives it the time, the disk, the other query nodes, the results and the webhooks.
//!
//! Invariant: a notice is sent after this node's disk and the other nodes have had it, unless they fail. So whoever goes on knows what the
//! webhook may have heard.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use holdfast_model::alert::AlertConfig;
use holdfast_model::id::Key;
use holdfast_model::task::{BootId, NodeName};
use holdfast_model::units::Millis;
use holdfast_model::webhook::refusal::WebhookRefusal;
use holdfast_model::webhook::signature::WebhookPost;
use holdfast_net::webhook_service::{WebhookClients, WebhookSigning};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{error, warn};

use super::board_file_service::BoardFile;
use super::evaluation_service::evaluate;
use super::exchange::AlertExchange;
use super::relational_service;
use super::replica::{AlertGroup, AlertReplica, DueChecks, Evaluated, WebhookRequest};
use super::rule::AlertRule;
use super::webhook_turns::NoticeFate;
use crate::serve::offload_service::in_background;
use crate::serve::query_service::QueryService;

/// From one exchange to the next, and the timeout of each.
const ROUND: Duration = Duration::from_millis(200);
/// The timeout for a node that is silent anyway, and the least time between two rounds.
const BRIEF: Duration = Duration::from_millis(25);
/// Between two looks for due checks.
const LOOK: Duration = Duration::from_millis(50);
/// Between two looks at the definitions, while there are no alerts.
const IDLE: Duration = Duration::from_millis(500);
/// Each node exchanges with the first few others, since the leader is among those.
const MOST_PEERS: usize = 3;
const MOST_REQUESTS: usize = 64;
const OUTBOX_FULL: &str = "its webhook has not taken the earlier notices";

/// The rest of the cluster, as alerts need it.
pub trait AlertCluster: Send + Sync {
    /// `None`: the masters have not said yet which are in force.
    fn definitions(&self) -> Option<Arc<[AlertConfig]>>;

    /// The query nodes that are not lost, by name.
    fn query_nodes(&self) -> Vec<NodeName>;

    fn exchange(
        &self,
        node: &NodeName,
        request: AlertExchange,
        timeout: Duration,
    ) -> BoxFuture<'_, Option<AlertExchange>>;
}

pub struct AlertDeps {
    pub service: Arc<QueryService>,
    pub cluster: Arc<dyn AlertCluster>,
    pub cluster_name: String,
    pub me: NodeName,
    pub boot: BootId,
    pub folder: PathBuf,
    /// For webhooks.
    pub timeout: Millis,
    pub retry: Backoff,
}

pub struct Alerts {
    pub(super) deps: AlertDeps,
    pub(super) replica: Mutex<AlertReplica>,
    file: BoardFile,
    webhooks: WebhookClients,
    /// Locked while the file is written: the board's version in it.
    saved: Arc<AsyncMutex<u64>>,
    /// There are notices.
    news: Notify,
    /// Of alerts that run alone.
    next_turn: AsyncMutex<Instant>,
}

impl Alerts {
    pub fn new(deps: AlertDeps) -> Self {
        Self {
            replica: Mutex::new(AlertReplica::new(deps.me.clone(), deps.boot, deps.service.partitions, deps.retry)),
            file: BoardFile::new(deps.folder.clone()),
            webhooks: WebhookClients::new(deps.timeout),
            saved: Arc::default(),
            news: Notify::new(),
            next_turn: AsyncMutex::new(instant()),
            deps,
        }
    }

    /// Reads the secrets that requests are signed with.
    pub fn signing(self, signing: &[WebhookSigning]) -> Self {
        Self { webhooks: self.webhooks.signing(signing), ..self }
    }

    fn is_empty(&self) -> bool {
        lock(&self.replica).board().is_empty()
    }

    fn now_ms(&self) -> i64 {
        self.deps.service.now_ms()
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>, is_unfit: Box<dyn Fn() -> bool>) {
        futures::join!(self.exchange_and_send(&*is_unfit), self.evaluate_while_leading());
    }

    async fn exchange_and_send(self: &Arc<Self>, is_unfit: &dyn Fn() -> bool) {
        let mut requests = JoinSet::new();
        loop {
            let began = instant();
            self.follow_definitions().await;
            if self.is_empty() {
                sleep(IDLE).await;
                continue;
            }
            lock(&self.replica).set_unfit(is_unfit());
            let version = self.exchange().await;
            while requests.try_join_next().is_some() {}
            for delivery in self.deliveries(version, MOST_REQUESTS - requests.len()) {
                requests.spawn(self.clone().deliver(delivery));
            }
            sleep_until((began + BRIEF).into()).await;
            let _ = timeout(ROUND.saturating_sub(began.elapsed()), self.news.notified()).await;
        }
    }

    pub(super) async fn follow_definitions(self: &Arc<Self>) {
        let (Some(alerts), plans) = (self.deps.cluster.definitions(), self.deps.service.plans()) else { return };
        if lock(&self.replica).is_defined_by(&alerts, plans.catalog()) {
            return;
        }
        let this = self.clone();
        let define = move || {
            let partitions = this.deps.service.partitions;
            let rules =
                alerts.iter().map(|alert| AlertRule::new(alert, &plans, partitions).map_err(|it| (&alert.name, it)));
            let rules = match rules.collect::<Result<Vec<_>, _>>() {
                Ok(rules) => rules,
                // Definitions are checked as a whole, so the metrics are about to change, too.
                Err(_) if !Arc::ptr_eq(plans.catalog(), &this.deps.service.catalog()) => return,
                Err((alert, (key, reason))) => {
                    return error!(alert, key, reason, "cannot use an alert; check [query] of this node");
                }
            };
            let is_defined = lock(&this.replica).is_defined();
            let stored = (!is_defined).then(|| this.file.read());
            lock(&this.replica).define(this.now_ms(), (alerts.clone(), plans.catalog().clone()), rules, stored);
        };
        if in_background(define).await.is_ok() && self.file.may_exist() {
            // An alert that was dropped must not come back with what it had then.
            self.save_or_warn().await;
        }
    }

    /// Goes on if its caller stops waiting.
    async fn save(self: &Arc<Self>, erased: Vec<Key>) -> Result<(), String> {
        let (mut saved, this) = (self.saved.clone().lock_owned().await, self.clone());
        let write = move || {
            let mut replica = lock(&this.replica);
            replica.erase(&erased);
            let (board, version) = (replica.is_defined().then(|| replica.board().stored()), replica.board().version());
            drop(replica);
            let mut board = board.unwrap_or_else(|| this.file.read());
            board.erase(&erased);
            *saved = version;
            this.file.write(&board)
        };
        in_background(write).await.map_err(|error| error.to_string())?
    }

    pub async fn save_or_warn(self: &Arc<Self>) {
        if self.is_empty() && !self.file.may_exist() {
            return;
        }
        if let Err(error) = self.save(Vec::new()).await {
            warn!(error, "cannot store the states of alerts; after a restart some notices may come again");
        }
    }

    /// Takes the rows of these deleted keys out of the notices that wait.
    pub fn forget_keys(&self, keys: &[Key]) {
        lock(&self.replica).erase(keys);
    }

    /// Done once no notice here has rows of these deleted keys.
    pub async fn erase(self: &Arc<Self>, keys: &[Key]) -> Result<(), String> {
        if self.is_empty() && !self.file.may_exist() {
            return Ok(());
        }
        self.save(keys.to_vec()).await
    }

    /// One round with the disk and the other nodes. Gives the board's version that they were offered.
    pub(super) async fn exchange(self: &Arc<Self>) -> u64 {
        let version = lock(&self.replica).board().version();
        // Also without notices: a check that is decided again would see newer rows, and could fire too early.
        let must_save = self.saved.try_lock().is_ok_and(|saved| *saved != version);
        let mut peers = self.deps.cluster.query_nodes();
        peers.retain(|node| *node != self.deps.me);
        peers.truncate(MOST_PEERS);
        // A disk that hangs must not hold up alerts.
        let saving = async { must_save.then_some(timeout(ROUND, self.save_or_warn()))?.await.ok() };
        let (replies, _) = futures::join!(join_all(peers.iter().map(|node| self.exchange_with(node))), saving);
        let asked: Vec<_> = peers.into_iter().zip(replies).collect();
        lock(&self.replica).round_ended(self.now_ms(), &asked);
        version
    }

    /// `None`: no reply. Otherwise: has this node all of the other's changes now?
    async fn exchange_with(&self, node: &NodeName) -> Option<bool> {
        let (request, sent) = lock(&self.replica).request(self.now_ms(), node);
        let reply = self.deps.cluster.exchange(node, request, if sent.is_silent { BRIEF } else { ROUND }).await?;
        Some(lock(&self.replica).on_reply(self.now_ms(), node, sent, reply))
    }

    /// For the cluster's status.
    pub fn undelivered(&self) -> Option<String> {
        let (replica, now_ms) = (lock(&self.replica), self.now_ms());
        // An alert without waiting notices is looked at once.
        let mut entries =
            replica.board().entries().filter(|((_, scope), it)| *scope == 0 || !it.record.outbox.is_empty());
        let (name, error) = entries.find_map(|(_, it)| {
            Some((&it.rule.config.name, replica.webhook_error(now_ms, &it.rule, !it.record.outbox.is_empty())?))
        })?;
        Some(format!("the webhook of '{name}': {error}; see `holdfast alerts`"))
    }

    /// Answers another node.
    pub fn reply(&self, request: AlertExchange) -> AlertExchange {
        lock(&self.replica).reply(self.now_ms(), request)
    }

    pub(super) fn deliveries(&self, version: u64, most: usize) -> Vec<WebhookRequest> {
        lock(&self.replica).deliveries(self.now_ms(), &self.deps.cluster_name, version, most)
    }

    async fn deliver(self: Arc<Self>, mut delivery: WebhookRequest) {
        let (address, body) = (delivery.webhook.clone(), std::mem::take(&mut delivery.body));
        let refusal = self.webhooks.post(WebhookPost { address, format: delivery.format, body }, self.now_ms()).await;
        self.delivered(&delivery, refusal);
    }

    pub(super) fn delivered(&self, delivery: &WebhookRequest, refusal: Option<WebhookRefusal>) {
        let mut replica = lock(&self.replica);
        let was_failing = replica.is_failing(&delivery.webhook);
        match (replica.delivered(self.now_ms(), delivery, refusal.as_ref()), refusal.map(|it| it.reason)) {
            (NoticeFate::GivenUp, Some(error)) => {
                warn!(error, "an alert's webhook refuses its notices; giving them up, see `holdfast alerts`");
            }
            (_, Some(error)) if !was_failing => {
                warn!(error, "an alert's webhook does not take its notices; trying again, see `holdfast alerts`");
            }
            _ => {}
        }
        self.news.notify_one();
    }

    async fn evaluate_while_leading(self: &Arc<Self>) {
        let (mut running, mut groups) = (JoinSet::new(), BTreeMap::new());
        loop {
            while let Some(ended) = running.try_join_next_with_id() {
                let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                groups.retain(|_, task| *task != id);
            }
            for (group, due) in self.due_checks(|group| !groups.contains_key(group)) {
                let this = self.clone();
                groups.insert(
                    group,
                    running.spawn_local(async move { sleep(this.evaluate(group, due).await).await }).id(),
                );
            }
            sleep(if self.is_empty() { IDLE } else { LOOK }).await;
        }
    }

    pub(super) fn due_checks(&self, is_free: impl Fn(&AlertGroup) -> bool) -> BTreeMap<AlertGroup, Vec<DueChecks>> {
        lock(&self.replica).due_checks(self.now_ms(), is_free)
    }

    /// Gives the pause before the next attempt.
    pub(super) async fn evaluate(self: &Arc<Self>, group: AlertGroup, due: Vec<DueChecks>) -> Duration {
        let began_ms = self.now_ms();
        let (full, mut due): (Vec<_>, Vec<_>) = due.into_iter().partition(|due| due.checks.is_empty());
        let (mut evaluated, pause) = match group {
            _ if due.is_empty() => (Vec::new(), IDLE),
            AlertGroup::SharedScan(_, scope) => evaluate(&self.deps.service, scope, due).await,
            AlertGroup::Alone(_) => {
                let (one, pause) =
                    relational_service::evaluate(&self.deps.service, &self.next_turn, due.remove(0)).await;
                (vec![one], pause)
            }
        };
        evaluated.extend(full.iter().map(|due| Evaluated::waiting(due.id, OUTBOX_FULL.to_owned())));
        let this = self.clone();
        let apply = move || {
            let mut replica = lock(&this.replica);
            let now_ms = this.now_ms();
            replica.set_clock_confirmed(this.deps.service.reader.clock.standing(now_ms).is_confirmed());
            replica.on_evaluated(began_ms, now_ms, evaluated)
        };
        if in_background(apply).await == Ok(true) {
            self.news.notify_one();
        }
        pause
    }
}
