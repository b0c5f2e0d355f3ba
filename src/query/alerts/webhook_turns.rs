//! Which webhooks may get a request now. Pure.
//!
//! Invariant: each webhook has one request at a time, so it gets a record's notices in order, and holds up no other webhook.

use std::collections::BTreeMap;

use holdfast_runtime::backoff::Backoff;

#[derive(Debug)]
pub struct WebhookTurns {
    retry: Backoff,
    busy: BTreeMap<String, WebhookTurn>,
}

#[derive(Debug, Default)]
struct WebhookTurn {
    not_before_ms: i64,
    failures: u32,
    error: Option<String>,
}

impl WebhookTurns {
    pub fn new(retry: Backoff) -> Self {
        Self { retry, busy: BTreeMap::new() }
    }

    pub fn is_free(&self, webhook: &str, now_ms: i64) -> bool {
        self.busy.get(webhook).is_none_or(|turn| turn.not_before_ms <= now_ms)
    }

    pub fn began(&mut self, webhook: &str) {
        self.busy.entry(webhook.to_owned()).or_default().not_before_ms = i64::MAX;
    }

    pub fn ended(&mut self, webhook: &str, now_ms: i64, error: Option<String>) {
        let failures = self.busy.remove(webhook).map_or(0, |turn| turn.failures) + 1;
        if error.is_some() {
            let not_before_ms = now_ms + self.retry.delay(failures).as_i64();
            self.busy.insert(webhook.to_owned(), WebhookTurn { not_before_ms, failures, error });
        }
    }

    /// Attempts in a row.
    pub fn failures(&self, webhook: &str) -> u32 {
        self.busy.get(webhook).map_or(0, |turn| turn.failures)
    }

    /// Of the last attempt.
    pub fn error(&self, webhook: &str) -> Option<&str> {
        self.busy.get(webhook)?.error.as_deref()
    }

    /// Forgets the failures of webhooks that may be gone.
    pub fn forget_failures(&mut self) {
        self.busy.retain(|_, turn| turn.not_before_ms == i64::MAX);
    }
}
