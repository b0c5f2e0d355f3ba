//! Sends notices to webhooks: a POST with JSON.
//!
//! Invariant: each webhook has one request at a time, so it gets a record's notices in order, and holds up no other webhook.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde::Serialize;

use super::notice::NoticeDocument;
use crate::model::units::Millis;
use crate::runtime::backoff::Backoff;
use crate::runtime::http_client::{HttpClient, Trust};

/// Of the answer only the status matters.
const ANSWER_BYTES: usize = 1 << 20;

#[derive(Serialize)]
pub struct WebhookBody<'a> {
    pub cluster: &'a str,
    pub notices: Vec<NoticeDocument<'a>>,
}

pub struct WebhookClients {
    timeout: Millis,
    /// For http and for https. Made when first needed: a system may have no certificates.
    clients: [OnceLock<Result<HttpClient, String>>; 2],
}

/// Which webhooks may get a request now.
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

impl WebhookClients {
    pub fn new(timeout: Millis) -> Self {
        Self { timeout, clients: Default::default() }
    }

    /// The error does not name the address, which may hold a secret.
    pub async fn post(&self, address: &str, body: Bytes) -> Result<(), String> {
        let request = Request::post(address).header(CONTENT_TYPE, "application/json").body(body);
        let request = request.map_err(|error| error.to_string())?;
        let scheme = request.uri().scheme_str();
        let client = self.clients[usize::from(scheme == Some("https"))].get_or_init(|| {
            let tls = Trust::in_system(scheme)
                .tls()
                .map_err(|error| format!("{error}; install the system's CA certificates"))?;
            Ok(HttpClient::new(tls, self.timeout.duration(), ANSWER_BYTES))
        });
        let status = client.clone()?.request(request).await.map_err(|error| error.to_string())?.status();
        if status.is_success() { Ok(()) } else { Err(format!("it answers {status}")) }
    }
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

    /// Of the last attempt.
    pub fn error(&self, webhook: &str) -> Option<&str> {
        self.busy.get(webhook)?.error.as_deref()
    }

    /// Forgets the failures of webhooks that may be gone.
    pub fn forget_failures(&mut self) {
        self.busy.retain(|_, turn| turn.not_before_ms == i64::MAX);
    }
}
