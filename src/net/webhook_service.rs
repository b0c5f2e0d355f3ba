//! Sends a request to a webhook, for alerts and for incidents: signs it, and reads the answer.
//!
//! Invariant: a request ends within its timeout. No error names the address or a secret. A secret signs only for its own address.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use hmac::{Hmac, KeyInit, Mac};
use holdfast_model::units::Millis;
use holdfast_model::webhook::refusal::{RefusalKind, WebhookAnswer, WebhookRefusal};
use holdfast_model::webhook::signature::WebhookPost;
use holdfast_runtime::http_client::{HttpClient, Trust};
use holdfast_runtime::secret::Secret;
use holdfast_runtime::sent_secrets::SentSecrets;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio_rustls::rustls::ClientConfig;
use tracing::warn;

const ANSWER_BYTES: usize = 1 << 20;

/// An `[[alerts.signing]]`. It is each node's own configuration, since definitions are replicated, shown and backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookSigning {
    pub webhook: String,
    pub secret: Secret,
}

pub struct WebhookClients {
    timeout: Millis,
    /// By address, or why it cannot be read.
    secrets: BTreeMap<String, Result<String, String>>,
    /// For http and for https. Made when first needed: a system may have no certificates.
    clients: [OnceLock<Result<HttpClient, String>>; 2],
}

impl WebhookClients {
    pub fn new(timeout: Millis) -> Self {
        Self { timeout, secrets: BTreeMap::new(), clients: Default::default() }
    }

    /// Reads the secrets. Relative file names start from the working directory.
    pub fn signing<'a>(mut self, signing: impl IntoIterator<Item = &'a WebhookSigning>) -> Self {
        for WebhookSigning { webhook, secret } in signing {
            let secret = secret.reveal(Path::new("")).map_err(|error| {
                warn!(%error, "cannot use an [[alerts.signing]]; its webhook gets nothing from this node");
                format!("[[alerts.signing]]: {error}; correct that and restart this node")
            });
            self.secrets.insert(webhook.clone(), secret);
        }
        self
    }

    /// In place of the system's authorities.
    pub fn trusting(mut self, tls: ClientConfig) -> Self {
        self.clients[1] = OnceLock::from(Ok(HttpClient::new(tls, self.timeout.duration(), ANSWER_BYTES)));
        self
    }

    /// `None`: it was taken.
    pub async fn post(&self, mut post: WebhookPost, now_ms: i64) -> Option<WebhookRefusal> {
        match self.secrets.get(&post.address) {
            Some(Ok(secret)) => post.sign(secret, now_ms, hmac_sha256),
            Some(Err(reason)) => return Some(WebhookRefusal { kind: RefusalKind::Setup, reason: reason.clone() }),
            None => {}
        }
        self.send(post).await.unwrap_or_else(|reason| Some(WebhookRefusal::passing(reason)))
    }

    /// An error: there is no answer.
    async fn send(&self, WebhookPost { address, format, body }: WebhookPost) -> Result<Option<WebhookRefusal>, String> {
        let is_https = address.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
        let client = self.clients[usize::from(is_https)].get_or_init(|| {
            let trust = if is_https { Trust::System } else { Trust::Nobody };
            let tls = trust.tls().map_err(|error| format!("{error}; install the system's CA certificates"))?;
            Ok(HttpClient::new(tls, self.timeout.duration(), ANSWER_BYTES))
        });
        let answer = client.clone()?.post_json(&address, body.into()).await.map_err(|error| error.to_string())?;
        let answer = WebhookAnswer {
            status: answer.status().as_u16(),
            status_text: answer.status().canonical_reason().unwrap_or(""),
            retry_after: answer.headers().get("retry-after").and_then(|value| value.to_str().ok()),
            body: answer.body(),
        };
        let hidden = |reason: &str| SentSecrets::in_address(&address).hide(reason);
        Ok(answer
            .refusal(format, &address)
            .map(|refusal| WebhookRefusal { reason: hidden(&refusal.reason), ..refusal }))
    }
}

fn hmac_sha256(key: &[u8], message: &[u8]) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length is allowed");
    mac.update(message);
    mac.finalize().into_bytes().to_vec()
}
