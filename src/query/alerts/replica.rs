//! One query node's copy of the alerts: what it tells the other nodes, which checks it evaluates, and which notices it sends. Pure.
//!
//! Invariant: only a node that leads has due checks and deliveries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::alert::AlertConfig;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::task::{BootId, NodeName};
use holdfast_model::webhook::alertmanager::AlertmanagerFeed;
use holdfast_model::webhook::chat::ChatMessage;
use holdfast_model::webhook::refusal::WebhookRefusal;
use holdfast_model::webhook::{WebhookEvent, WebhookFormat};
use holdfast_runtime::backoff::Backoff;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use super::board::{AlertBoard, Outgoing, StoredBoard};
use super::exchange::{AlertExchange, BoardId, RecordId};
use super::leadership::{Leadership, Stance};
use super::notice::{Notice, NoticeDocument, key_label};
use super::record::{OVERDUE_MS, Verdict};
use super::rule::AlertRule;
use super::schedule::Check;
use super::webhook_turns::{NoticeFate, WebhookTurns};

/// A new alert's first check is overdue from the start, and its metric may be new, too. It has so long, or until the next check.
const FIRST_CHECK_MS: i64 = 60_000;
/// After so many failed attempts, the fault may be in this node's network.
const OWN_ATTEMPTS: u32 = 3;

pub struct AlertReplica {
    me: NodeName,
    partitions: u16,
    board: AlertBoard,
    leadership: Leadership,
    turns: WebhookTurns,
    /// By webhook, for those of Alertmanager.
    feeds: BTreeMap<String, AlertmanagerFeed>,
    /// What the board was made from. `None`: nothing yet, and the file has not been read.
    defined: Option<(Arc<[AlertConfig]>, Arc<Catalog>)>,
    defined_ms: i64,
    cursors: BTreeMap<NodeName, Cursor>,
    /// False: no check and no notice is given up for its age (design I15).
    is_clock_confirmed: bool,
}

/// How far this node and another have heard of each other.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    board: BoardId,
    sent: u64,
    received: u64,
}

/// What is remembered of a request until its reply.
pub struct SentExchange {
    /// The other node has not answered for a while.
    pub is_silent: bool,
    cursor: Option<Cursor>,
    own_board: BoardId,
    through: u64,
}

/// Alerts that are evaluated together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertGroup {
    SharedScan(MetricTableId, Option<PartitionId>),
    Alone(RecordId),
}

/// The due checks of one record.
pub struct DueChecks {
    pub id: RecordId,
    pub rule: Arc<AlertRule>,
    pub checks: Vec<Check>,
    pub tried: Option<(u64, Check)>,
}

/// What has come of them.
pub struct Evaluated {
    pub id: RecordId,
    pub verdicts: Vec<Verdict>,
    /// Why the first undecided check stays so. `None`: as before.
    pub reason: Option<String>,
    pub tried: Option<(u64, Check)>,
}

/// One request to a webhook.
pub struct WebhookRequest {
    pub webhook: String,
    pub format: WebhookFormat,
    pub body: Vec<u8>,
    notices: Vec<(RecordId, Vec<Notice>)>,
}

#[derive(Serialize)]
struct WebhookBody<'a> {
    cluster: &'a str,
    notices: Vec<NoticeDocument<'a>>,
}

impl Evaluated {
    /// No check can be decided.
    pub fn waiting(id: RecordId, reason: String) -> Self {
        Self { id, verdicts: Vec::new(), reason: Some(reason), tried: None }
    }
}

impl AlertReplica {
    pub fn new(me: NodeName, boot: BootId, partitions: u16, retry: Backoff) -> Self {
        let (board, leadership, turns) = (AlertBoard::new(boot), Leadership::new(me.clone()), WebhookTurns::new(retry));
        let (feeds, cursors) = Default::default();
        Self {
            me,
            partitions,
            board,
            leadership,
            turns,
            feeds,
            defined: None,
            defined_ms: 0,
            cursors,
            is_clock_confirmed: true,
        }
    }

    pub fn board(&self) -> &AlertBoard {
        &self.board
    }

    pub fn erase(&mut self, keys: &[Key]) {
        self.board.erase(keys);
        if keys.is_empty() || self.feeds.is_empty() {
            return;
        }
        let labels: BTreeSet<_> = keys.iter().map(key_label).collect();
        let is_affected = |event: &WebhookEvent| event.labels.first().is_none_or(|label| labels.contains(label));
        self.feeds.values_mut().for_each(|feed| feed.forget_details(is_affected));
    }

    // --- definitions ---

    pub fn is_defined(&self) -> bool {
        self.defined.is_some()
    }

    pub fn is_defined_by(&self, alerts: &Arc<[AlertConfig]>, catalog: &Arc<Catalog>) -> bool {
        self.defined.as_ref().is_some_and(|known| Arc::ptr_eq(&known.0, alerts) && Arc::ptr_eq(&known.1, catalog))
    }

    /// `stored`: the records from before this process, the first time.
    pub fn define(
        &mut self,
        now_ms: i64,
        from: (Arc<[AlertConfig]>, Arc<Catalog>),
        rules: Vec<AlertRule>,
        stored: Option<StoredBoard>,
    ) {
        let before = stored.unwrap_or_else(|| self.board.stored());
        self.board.define(now_ms, rules, before, self.partitions);
        self.turns.forget_failures(now_ms);
        let mut feeds = std::mem::take(&mut self.feeds);
        let alerts = from.0.iter().filter(|alert| alert.format == WebhookFormat::Alertmanager);
        for webhook in alerts.filter_map(|alert| alert.webhook.as_ref()) {
            self.feeds.entry(webhook.clone()).or_insert_with(|| feeds.remove(webhook).unwrap_or_default()).interrupt();
        }
        self.cursors.clear();
        (self.defined, self.defined_ms) = (Some(from), now_ms);
    }

    // --- other nodes ---

    pub fn set_unfit(&mut self, is_unfit: bool) {
        self.leadership.set_unfit(is_unfit);
    }

    fn message(&self, since: u64, receiver: Option<BoardId>) -> AlertExchange {
        let (changes, through) = self.board.changes_since(since, receiver);
        let stance = if self.board.is_empty() { Stance::Starting } else { self.leadership.stance() };
        AlertExchange { node: self.me.clone(), stance, board: self.board.id(), changes, through, has: None }
    }

    pub fn request(&self, now_ms: i64, node: &NodeName) -> (AlertExchange, SentExchange) {
        let (cursor, is_silent) = (self.cursors.get(node).copied(), self.leadership.is_silent(node, now_ms));
        // A node that is unknown or silent is only asked whether it is there.
        let since = cursor.filter(|_| !is_silent).map(|cursor| cursor.sent);
        let mut request = self.message(since.unwrap_or(u64::MAX), cursor.map(|cursor| cursor.board));
        request.has = cursor.map(|cursor| (cursor.board, cursor.received));
        if since.is_none() {
            request.through.0 = cursor.map_or(0, |cursor| cursor.sent);
        }
        let sent = SentExchange { is_silent, cursor, own_board: request.board, through: request.through.0 };
        (request, sent)
    }

    pub fn reply(&mut self, now_ms: i64, request: AlertExchange) -> AlertExchange {
        self.leadership.heard(now_ms, &request.node, request.stance);
        self.board.merge(now_ms, request.board, request.changes);
        let since = request.has.filter(|(board, _)| *board == self.board.id()).map_or(0, |(_, version)| version);
        self.message(since, Some(request.board))
    }

    /// Has this node all of the other's changes now?
    pub fn on_reply(&mut self, now_ms: i64, node: &NodeName, request: SentExchange, reply: AlertExchange) -> bool {
        self.leadership.heard(now_ms, node, reply.stance);
        self.board.merge(now_ms, reply.board, reply.changes);
        if self.board.id() == request.own_board {
            let is_same_board = request.cursor.is_some_and(|cursor| cursor.board == reply.board);
            let sent = if is_same_board { request.through } else { 0 };
            self.cursors.insert(node.clone(), Cursor { board: reply.board, sent, received: reply.through.0 });
        }
        reply.through.1
    }

    /// `asked`: the nodes of this round, with what `on_reply` gave.
    pub fn round_ended(&mut self, now_ms: i64, asked: &[(NodeName, Option<bool>)]) {
        self.cursors.retain(|node, _| asked.iter().any(|(asked, _)| asked == node));
        self.leadership.round_ended(now_ms, asked);
    }

    // --- checks ---

    /// Of the groups that `is_free`.
    pub fn due_checks(
        &self,
        now_ms: i64,
        is_free: impl Fn(&AlertGroup) -> bool,
    ) -> BTreeMap<AlertGroup, Vec<DueChecks>> {
        let (mut due, mut latest) = (BTreeMap::<AlertGroup, Vec<DueChecks>>::new(), 0);
        if self.leadership.stance() != Stance::Evaluating {
            return due;
        }
        for (id, entry) in self.board.entries() {
            if id.1 == 0 {
                latest = entry.rule.schedule.latest(now_ms);
            }
            let group = match entry.rule.prepared {
                Some(_) => AlertGroup::SharedScan(entry.rule.table.id, entry.rule.scopes[id.1]),
                None => AlertGroup::Alone(id),
            };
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

    pub fn set_clock_confirmed(&mut self, is_confirmed: bool) {
        self.is_clock_confirmed = is_confirmed;
    }

    /// After an attempt that began at `began_ms`. True: there are new notices.
    pub fn on_evaluated(&mut self, began_ms: i64, now_ms: i64, evaluated: Vec<Evaluated>) -> bool {
        let (me, mut has_news) = (xxh3_64(self.me.0.as_bytes()), false);
        for Evaluated { id, verdicts, reason, tried } in evaluated {
            self.board.change(id, |entry| {
                let (rule, record) = (&entry.rule, &mut entry.record);
                if self.is_clock_confirmed {
                    record.expire(rule.schedule.latest(now_ms), now_ms);
                }
                let before = record.outbox.len();
                verdicts.into_iter().for_each(|verdict| record.decide(rule, now_ms, verdict));
                let is_first = rule.schedule.latest(began_ms - OVERDUE_MS) <= rule.schedule.latest(self.defined_ms);
                let is_new = record.decided_ms.is_none() && is_first && began_ms < self.defined_ms + FIRST_CHECK_MS;
                record.judge(rule, began_ms, reason, is_new);
                if record.outbox.len() > before {
                    record.told_by(me, now_ms);
                    has_news = true;
                }
                entry.tried = tried;
            });
        }
        has_news
    }

    // --- webhooks ---

    /// At most `most` requests, with notices that the board had at `version`.
    pub fn deliveries(&mut self, now_ms: i64, cluster: &str, version: u64, most: usize) -> Vec<WebhookRequest> {
        if !self.leadership.may_send(now_ms) {
            self.feeds.values_mut().for_each(AlertmanagerFeed::interrupt);
            return Vec::new();
        }
        let repeating = self.refresh_feeds(now_ms);
        let mut outgoing = self.board.outgoing(version);
        for webhook in &repeating {
            outgoing.entry(webhook).or_default();
        }
        let mut deliveries = Vec::new();
        for (webhook, waiting) in outgoing {
            if deliveries.len() == most {
                break;
            }
            let format = waiting.first().map_or(WebhookFormat::Alertmanager, |(_, entry, _)| entry.rule.config.format);
            let feed = self.feeds.get_mut(webhook);
            let has_repeats = feed.as_ref().is_some_and(|feed| feed.has_repeats());
            let Some(parts) = self.turns.begin((webhook, format), now_ms, waiting, has_repeats) else { continue };
            let body = match feed {
                Some(feed) => feed.body(now_ms, cluster, &events(&parts)),
                None if format.is_chat() => {
                    let is_counts_only = self.turns.is_counts_only(webhook);
                    ChatMessage { cluster, events: &events(&parts), dropped: 0, is_counts_only }.body(format)
                }
                None => self.own_body(cluster, &parts),
            };
            let notices = parts.iter().map(|(id, _, notices)| (*id, notices.to_vec())).collect();
            deliveries.push(WebhookRequest { webhook: webhook.to_owned(), format, body, notices });
        }
        deliveries
    }

    /// Gives the webhooks that have repeats to hear.
    fn refresh_feeds(&mut self, now_ms: i64) -> Vec<String> {
        for (webhook, feed) in self.feeds.iter_mut().filter(|(_, feed)| feed.needs_refresh(now_ms)) {
            let entries = self.board.entries().filter(|(_, entry)| entry.rule.config.webhook.as_ref() == Some(webhook));
            feed.refresh(now_ms, entries.flat_map(|(_, entry)| entry.record.holding(&entry.rule.config.name)));
        }
        self.feeds.iter().filter(|(_, feed)| feed.has_repeats()).map(|(webhook, _)| webhook.clone()).collect()
    }

    fn own_body(&self, cluster: &str, parts: &[Outgoing<'_>]) -> Vec<u8> {
        let mut body = WebhookBody { cluster, notices: Vec::new() };
        for (_, entry, notices) in parts {
            let (name, may_repeat) = (&entry.rule.config.name, |ms| self.leadership.may_repeat(ms));
            body.notices
                .extend(notices.iter().map(|it| it.document(name, self.partitions, may_repeat(it.earliest_ms))));
        }
        serde_json::to_vec(&body).expect("plain data")
    }

    pub fn delivered(
        &mut self,
        now_ms: i64,
        delivery: &WebhookRequest,
        refusal: Option<&WebhookRefusal>,
    ) -> NoticeFate {
        let fate = self.turns.ended((&delivery.webhook, delivery.format), now_ms, &delivery.notices, refusal);
        for (id, notices) in &delivery.notices {
            self.board.change(*id, |entry| match fate {
                NoticeFate::GivenUp => entry.record.give_up(notices),
                _ => entry.record.sent(notices, fate == NoticeFate::Taken),
            });
        }
        if let Some(feed) = self.feeds.get_mut(&delivery.webhook).filter(|_| fate != NoticeFate::Kept) {
            feed.settled();
        }
        if self.turns.failures(&delivery.webhook) >= OWN_ATTEMPTS {
            self.leadership.step_aside(now_ms);
        }
        fate
    }

    /// `has_notices`: some of the rule's are waiting.
    pub fn webhook_error(&self, now_ms: i64, rule: &AlertRule, has_notices: bool) -> Option<&str> {
        self.turns.error((rule.config.webhook.as_deref()?, rule.config.format), now_ms, rule.fingerprint, has_notices)
    }

    pub fn is_failing(&self, webhook: &str) -> bool {
        self.turns.is_failing(webhook)
    }
}

fn events(parts: &[Outgoing<'_>]) -> Vec<WebhookEvent> {
    let mut events = Vec::new();
    for (_, entry, notices) in parts {
        events.extend(notices.iter().map(|notice| notice.event(&entry.rule.config.name)));
    }
    events
}
