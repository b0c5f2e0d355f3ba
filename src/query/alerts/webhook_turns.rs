//! Which webhooks may get a request now, and with which notices. Pure.
//!
//! Invariant: each webhook has one request at a time, so it gets a record's notices in order. An alert whose request has failed is sent
//! alone, and holds up no other.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_runtime::backoff::Backoff;

use super::board::Outgoing;
use super::exchange::RecordId;
use super::notice::Notice;

const REQUEST_NOTICES: usize = 500;
pub const TOO_LARGE: &str = "it answers 413 Payload Too Large";

#[derive(Debug)]
pub struct WebhookTurns {
    retry: Backoff,
    webhooks: BTreeMap<String, WebhookTurn>,
}

#[derive(Debug, Default)]
struct WebhookTurn {
    is_busy: bool,
    /// Once it has refused more.
    most_notices: Option<usize>,
    /// Of all alerts together, so that retries do not multiply.
    failed: FailedRequests,
    /// By the alert's fingerprint.
    failed_alerts: BTreeMap<u64, FailedRequests>,
}

/// In a row.
#[derive(Debug, Default)]
struct FailedRequests {
    count: u32,
    not_before_ms: i64,
    error: Option<String>,
}

impl FailedRequests {
    fn add(&mut self, now_ms: i64, retry: Backoff, error: &str) {
        self.count += 1;
        (self.not_before_ms, self.error) = (now_ms + retry.delay(self.count).as_i64(), Some(error.to_owned()));
    }
}

impl WebhookTurns {
    pub fn new(retry: Backoff) -> Self {
        Self { retry, webhooks: BTreeMap::new() }
    }

    /// Chooses the notices of the webhook's next request. If there are some, it is busy until `ended`.
    pub fn begin<'a>(&mut self, webhook: &str, now_ms: i64, mut waiting: Vec<Outgoing<'a>>) -> Vec<Outgoing<'a>> {
        let turn = self.webhooks.entry(webhook.to_owned()).or_default();
        let failed =
            waiting.iter().filter_map(|((alert, _), ..)| Some((turn.failed_alerts.get(alert)?.not_before_ms, *alert)));
        let retried = failed.min().filter(|(at_ms, _)| turn.failed.not_before_ms.max(*at_ms) <= now_ms);
        let mut room = if turn.is_busy { 0 } else { turn.most_notices.unwrap_or(REQUEST_NOTICES) };
        waiting.retain_mut(|((alert, _), _, notices)| {
            let is_meant = retried.map_or(!turn.failed_alerts.contains_key(alert), |(_, retried)| retried == *alert);
            *notices = &notices[..if is_meant { notices.len().min(room) } else { 0 }];
            room -= notices.len();
            !notices.is_empty()
        });
        turn.is_busy |= !waiting.is_empty();
        waiting
    }

    pub fn ended(&mut self, webhook: &str, now_ms: i64, sent: &[(RecordId, Vec<Notice>)], error: Option<&str>) {
        let turn = self.webhooks.entry(webhook.to_owned()).or_default();
        let alerts: BTreeSet<u64> = sent.iter().map(|((alert, _), _)| *alert).collect();
        turn.is_busy = false;
        match (error, sent.iter().map(|(_, notices)| notices.len()).sum::<usize>()) {
            (None, _) => {
                turn.failed = FailedRequests::default();
                turn.failed_alerts.retain(|alert, _| !alerts.contains(alert));
            }
            (Some(TOO_LARGE), count @ 2..) => turn.most_notices = Some(count / 2),
            (Some(error), _) => {
                turn.failed.add(now_ms, self.retry, error);
                alerts
                    .into_iter()
                    .for_each(|alert| turn.failed_alerts.entry(alert).or_default().add(now_ms, self.retry, error));
            }
        }
    }

    /// Attempts in a row.
    pub fn failures(&self, webhook: &str) -> u32 {
        self.webhooks.get(webhook).map_or(0, |turn| turn.failed.count)
    }

    /// Of the alert's last attempt.
    pub fn error(&self, webhook: &str, alert: u64) -> Option<&str> {
        self.webhooks.get(webhook)?.failed_alerts.get(&alert)?.error.as_deref()
    }

    /// Forgets the failures of webhooks that may be gone.
    pub fn forget_failures(&mut self) {
        self.webhooks.retain(|_, turn| turn.is_busy);
    }
}
