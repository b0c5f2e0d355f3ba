//! Runs the alerts on a query node: follows their definitions, exchanges records with the other query nodes, and evaluates and sends while
//! this node leads.
//!
//! Invariant: a notice is sent after this node's disk and the other nodes have had it, unless they fail. So whoever goes on knows what the
//! webhook may have heard.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{error, warn};
use xxhash_rust::xxh3::xxh3_64;

use super::board::{AlertBoard, StoredBoard};
use super::delivery_service::{WebhookBody, WebhookClients, WebhookTurns};
use super::evaluation_service::{DueChecks, Evaluated, evaluate};
use super::exchange::{AlertExchange, BoardId, RecordId};
use super::leadership::{Leadership, Stance};
use super::notice::Notice;
use super::rule::AlertRule;
use crate::model::alert::AlertConfig;
use crate::model::block::MetricTableId;
use crate::model::catalog::Catalog;
use crate::model::codec;
use crate::model::id::{Key, PartitionId};
use crate::model::task::{BootId, NodeName};
use crate::model::units::Millis;
use crate::query::local_files_service::write_durably;
use crate::query::offload_service::in_background;
use crate::query::query_service::QueryService;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::instant;
use crate::runtime::locks::lock;

/// From one exchange to the next, and the timeout of each.
const ROUND: Duration = Duration::from_millis(200);
/// The timeout for a node that is silent anyway, and the least time between two rounds.
const BRIEF: Duration = Duration::from_millis(25);
/// Between two looks for due checks.
const LOOK: Duration = Duration::from_millis(50);
/// Between two looks at the definitions, while there are no alerts.
const IDLE: Duration = Duration::from_millis(500);
/// Records without notices are written this often. After a restart the checks since are decided again.
const SAVE_MS: i64 = 10_000;
/// Each node exchanges with the first few others, since the leader is among those.
const MOST_PEERS: usize = 3;
const REQUEST_NOTICES: usize = 500;
const MOST_REQUESTS: usize = 64;
const FILE: &str = "records";
/// Grows with every change of the file's form.
const FORM: u32 = 1;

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
    pub(super) state: Mutex<AlertState>,
    webhooks: WebhookClients,
    /// Locked while the file is written: the board's version in it, and the time.
    saved: Arc<AsyncMutex<(u64, i64)>>,
    /// There are notices.
    news: Notify,
}

pub(super) struct AlertState {
    pub board: AlertBoard,
    pub leadership: Leadership,
    pub turns: WebhookTurns,
    /// What the board was made from. `None`: nothing yet, and the file has not been read.
    pub defined: Option<(Arc<[AlertConfig]>, Arc<Catalog>)>,
    cursors: BTreeMap<NodeName, Cursor>,
}

/// How far this node and another have heard of each other.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    board: BoardId,
    sent: u64,
    received: u64,
}

/// Alerts that are evaluated together.
type Group = (MetricTableId, Option<PartitionId>);
/// A webhook, a request's body, and the notices in it.
type Delivery = (String, Vec<u8>, Vec<(RecordId, Vec<Notice>)>);

impl Alerts {
    pub fn new(deps: AlertDeps) -> Self {
        let state = AlertState {
            board: AlertBoard::new(deps.boot),
            leadership: Leadership::new(deps.me.clone()),
            turns: WebhookTurns::new(deps.retry),
            defined: None,
            cursors: BTreeMap::new(),
        };
        let (webhooks, saved) = (WebhookClients::new(deps.timeout), Arc::default());
        Self { deps, state: Mutex::new(state), webhooks, saved, news: Notify::new() }
    }

    fn now_ms(&self) -> i64 {
        self.deps.service.now_ms()
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>) {
        futures::join!(self.exchange_and_send(), self.evaluate_while_leading());
    }

    async fn exchange_and_send(self: &Arc<Self>) {
        let mut requests = JoinSet::new();
        loop {
            let began = instant();
            self.follow_definitions().await;
            if lock(&self.state).board.is_empty() {
                sleep(IDLE).await;
                continue;
            }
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
        let is_known = |(known, catalog): &(_, _)| Arc::ptr_eq(known, &alerts) && Arc::ptr_eq(catalog, plans.catalog());
        if lock(&self.state).defined.as_ref().is_some_and(is_known) {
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
            let stored = lock(&this.state).defined.is_none().then(|| this.read_file());
            let mut state = lock(&this.state);
            let before = stored.unwrap_or_else(|| state.board.stored());
            state.board.define(this.now_ms(), rules, before, partitions);
            state.turns.forget_failures();
            state.cursors.clear();
            state.defined = Some((alerts.clone(), plans.catalog().clone()));
        };
        if in_background(define).await.is_ok() && self.deps.folder.exists() {
            // An alert that was dropped must not come back with what it had then.
            self.save_or_warn().await;
        }
    }

    fn read_file(&self) -> StoredBoard {
        let file = self.deps.folder.join(FILE);
        let read = match std::fs::read(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return StoredBoard::default(),
            Err(error) => Err(error.to_string()),
            Ok(bytes) => match codec::decode("alerts", &bytes) {
                Ok((FORM, board)) => Ok(board),
                Ok((form, _)) => Err(format!("a later release has written it, in form {form}")),
                Err(error) => Err(error.to_string()),
            },
        };
        read.unwrap_or_else(|error| {
            warn!(file = %file.display(), error, "cannot read the states of alerts; unless another query node has them, they begin anew");
            StoredBoard::default()
        })
    }

    /// Goes on if its caller stops waiting.
    async fn save(self: &Arc<Self>, erased: Vec<Key>) -> Result<(), String> {
        let (mut saved, this) = (self.saved.clone().lock_owned().await, self.clone());
        let write = move || {
            let mut state = lock(&this.state);
            state.board.erase(&erased);
            let (board, version) = (state.defined.is_some().then(|| state.board.stored()), state.board.version());
            drop(state);
            let mut board = board.unwrap_or_else(|| this.read_file());
            board.erase(&erased);
            *saved = (version, this.now_ms());
            write_durably(&this.deps.folder, FILE, &codec::encode(&(FORM, board)))
        };
        let written = in_background(write).await.map_err(|error| error.to_string())?;
        written.map_err(|error| format!("cannot write {}: {error}", self.deps.folder.join(FILE).display()))
    }

    pub async fn save_or_warn(self: &Arc<Self>) {
        if lock(&self.state).board.is_empty() && !self.deps.folder.exists() {
            return;
        }
        if let Err(error) = self.save(Vec::new()).await {
            warn!(error, "cannot store the states of alerts; after a restart some notices may come again");
        }
    }

    /// Takes the rows of these deleted keys out of the notices that wait.
    pub fn forget_keys(&self, keys: &[Key]) {
        lock(&self.state).board.erase(keys);
    }

    /// Done once no notice here has rows of these deleted keys.
    pub async fn erase(self: &Arc<Self>, keys: &[Key]) -> Result<(), String> {
        if lock(&self.state).board.is_empty() && !self.deps.folder.exists() {
            return Ok(());
        }
        self.save(keys.to_vec()).await
    }

    /// One round with the disk and the other nodes. Gives the board's version that they were offered.
    pub(super) async fn exchange(self: &Arc<Self>) -> u64 {
        let (version, has_notices) = {
            let board = &lock(&self.state).board;
            (board.version(), board.entries().any(|(_, entry)| !entry.record.outbox.is_empty()))
        };
        let is_due =
            |(saved, at_ms): (u64, i64)| saved != version && (has_notices || (self.now_ms() - at_ms).abs() >= SAVE_MS);
        let must_save = self.saved.try_lock().is_ok_and(|saved| is_due(*saved));
        let mut peers = self.deps.cluster.query_nodes();
        peers.retain(|node| *node != self.deps.me);
        peers.truncate(MOST_PEERS);
        lock(&self.state).cursors.retain(|node, _| peers.contains(node));
        // A disk that hangs must not hold up alerts.
        let saving = async { must_save.then_some(timeout(ROUND, self.save_or_warn()))?.await.ok() };
        let (replies, _) = futures::join!(join_all(peers.iter().map(|node| self.exchange_with(node))), saving);
        let asked: Vec<_> = peers.into_iter().zip(replies).collect();
        lock(&self.state).leadership.round_ended(self.now_ms(), &asked);
        version
    }

    fn message(&self, state: &AlertState, since: u64, receiver: Option<BoardId>) -> AlertExchange {
        let (changes, through) = state.board.changes_since(since, receiver);
        let stance = if state.board.is_empty() { Stance::Starting } else { state.leadership.stance() };
        AlertExchange { node: self.deps.me.clone(), stance, board: state.board.id(), changes, through, has: None }
    }

    /// `None`: no reply. Otherwise: has this node all of the other's changes now?
    async fn exchange_with(&self, node: &NodeName) -> Option<bool> {
        let (request, cursor, limit) = {
            let state = lock(&self.state);
            let (cursor, is_silent) =
                (state.cursors.get(node).copied(), state.leadership.is_silent(node, self.now_ms()));
            // A node that is unknown or silent is only asked whether it is there.
            let since = cursor.filter(|_| !is_silent).map_or(u64::MAX, |cursor| cursor.sent);
            let mut request = self.message(&state, since, cursor.map(|cursor| cursor.board));
            request.has = cursor.map(|cursor| (cursor.board, cursor.received));
            request.through.0 =
                if since == u64::MAX { cursor.map_or(0, |cursor| cursor.sent) } else { request.through.0 };
            (request, cursor, if is_silent { BRIEF } else { ROUND })
        };
        let (own_board, sent) = (request.board, request.through.0);
        let reply = self.deps.cluster.exchange(node, request, limit).await?;
        let mut state = lock(&self.state);
        state.leadership.heard(self.now_ms(), node, reply.stance);
        state.board.merge(self.now_ms(), reply.board, reply.changes);
        if state.board.id() == own_board {
            let sent = if cursor.is_some_and(|cursor| cursor.board == reply.board) { sent } else { 0 };
            state.cursors.insert(node.clone(), Cursor { board: reply.board, sent, received: reply.through.0 });
        }
        Some(reply.through.1)
    }

    /// Answers another node.
    pub fn reply(&self, request: AlertExchange) -> AlertExchange {
        let mut state = lock(&self.state);
        state.leadership.heard(self.now_ms(), &request.node, request.stance);
        state.board.merge(self.now_ms(), request.board, request.changes);
        let since = request.has.filter(|(board, _)| *board == state.board.id()).map_or(0, |(_, version)| version);
        self.message(&state, since, Some(request.board))
    }

    pub(super) fn deliveries(&self, version: u64, most: usize) -> Vec<Delivery> {
        let (mut state, now_ms) = (lock(&self.state), self.now_ms());
        if !state.leadership.may_send(now_ms) {
            return Vec::new();
        }
        let outgoing = state.board.outgoing(version, REQUEST_NOTICES, |webhook| state.turns.is_free(webhook, now_ms));
        let mut deliveries = Vec::new();
        for (webhook, parts) in outgoing.into_iter().take(most) {
            let mut body = WebhookBody { cluster: &self.deps.cluster_name, notices: Vec::new() };
            for (_, entry, notices) in &parts {
                let (name, partitions) = (&entry.rule.config.name, self.deps.service.partitions);
                body.notices.extend(
                    notices.iter().map(|it| it.document(name, partitions, state.leadership.may_repeat(it.earliest_ms))),
                );
            }
            let sent = parts.iter().map(|(id, _, notices)| (*id, notices.to_vec())).collect();
            deliveries.push((webhook.to_owned(), serde_json::to_vec(&body).expect("plain data"), sent));
        }
        deliveries.iter().for_each(|(webhook, ..)| state.turns.began(webhook));
        deliveries
    }

    async fn deliver(self: Arc<Self>, (webhook, body, sent): Delivery) {
        let error = self.webhooks.post(&webhook, body.into()).await.err();
        self.delivered(&webhook, &sent, error);
    }

    pub(super) fn delivered(&self, webhook: &str, sent: &[(RecordId, Vec<Notice>)], error: Option<String>) {
        let mut state = lock(&self.state);
        for (id, notices) in sent {
            state.board.change(*id, |entry| entry.record.sent(notices, error.is_none()));
        }
        if let (Some(error), None) = (&error, state.turns.error(webhook)) {
            warn!(error, "an alert's webhook does not take its notices; trying again, see `holdfast alerts`");
        }
        state.turns.ended(webhook, self.now_ms(), error);
        self.news.notify_one();
    }

    async fn evaluate_while_leading(self: &Arc<Self>) {
        let (mut running, mut groups) = (JoinSet::new(), BTreeMap::new());
        loop {
            let is_leading = {
                let state = lock(&self.state);
                !state.board.is_empty() && state.leadership.stance() == Stance::Evaluating
            };
            while let Some(ended) = running.try_join_next_with_id() {
                let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                groups.retain(|_, task| *task != id);
            }
            for (group, due) in
                if is_leading { self.due_checks(|group| !groups.contains_key(group)) } else { BTreeMap::new() }
            {
                let this = self.clone();
                groups.insert(group, running.spawn(async move { sleep(this.evaluate(group, due).await).await }).id());
            }
            sleep(if lock(&self.state).board.is_empty() { IDLE } else { LOOK }).await;
        }
    }

    pub(super) fn due_checks(&self, is_free: impl Fn(&Group) -> bool) -> BTreeMap<Group, Vec<DueChecks>> {
        let (state, now_ms) = (lock(&self.state), self.now_ms());
        let (mut due, mut latest) = (BTreeMap::<Group, Vec<DueChecks>>::new(), 0);
        for (id, entry) in state.board.entries() {
            if id.1 == 0 {
                latest = entry.rule.schedule.latest(now_ms);
            }
            let group = (entry.rule.prepared.plan.table.id, entry.rule.scopes[id.1]);
            if entry.record.due(latest).next().is_some() && is_free(&group) {
                // While its outbox is full it is only looked at, so that old notices expire.
                let checks =
                    entry.record.due(latest).take(if entry.record.is_full() { 0 } else { usize::MAX }).collect();
                let tried = entry.tried.filter(|_| entry.record.reason.is_some());
                due.entry(group).or_default().push(DueChecks { id, rule: entry.rule.clone(), checks, tried });
            }
        }
        due
    }

    /// Gives the pause before the next attempt.
    pub(super) async fn evaluate(self: &Arc<Self>, (_, scope): Group, due: Vec<DueChecks>) -> Duration {
        let (began_ms, me) = (self.now_ms(), xxh3_64(self.deps.me.0.as_bytes()));
        let (full, due): (Vec<_>, Vec<_>) = due.into_iter().partition(|due| due.checks.is_empty());
        let (mut evaluated, pause) =
            if due.is_empty() { (Vec::new(), IDLE) } else { evaluate(&self.deps.service, scope, due).await };
        let reason = || Some("its webhook has not taken the earlier notices".to_owned());
        evaluated.extend(full.into_iter().map(|due| Evaluated {
            id: due.id,
            verdicts: Vec::new(),
            reason: reason(),
            tried: None,
        }));
        let this = self.clone();
        let apply = move || {
            let (mut state, now_ms, mut has_news) = (lock(&this.state), this.now_ms(), false);
            for Evaluated { id, verdicts, reason, tried } in evaluated {
                state.board.change(id, |entry| {
                    let (rule, record) = (&entry.rule, &mut entry.record);
                    record.expire(rule.schedule.latest(now_ms), now_ms);
                    let before = record.outbox.len();
                    verdicts.into_iter().for_each(|verdict| record.decide(rule, now_ms, verdict));
                    record.judge(rule, began_ms, reason);
                    if record.outbox.len() > before {
                        record.told_by(me, now_ms);
                        has_news = true;
                    }
                    entry.tried = tried;
                });
            }
            has_news
        };
        if in_background(apply).await == Ok(true) {
            self.news.notify_one();
        }
        pause
    }
}
