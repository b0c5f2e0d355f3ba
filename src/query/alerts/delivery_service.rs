//! Sends notices to webhooks: a POST with JSON.
//!
//! Invariant: a request ends within its timeout, and no error names the address.

use std::sync::OnceLock;

use bytes::Bytes;
use holdfast_model::units::Millis;
use holdfast_runtime::http_client::{HttpClient, Trust};
use hyper::Request;
use hyper::header::CONTENT_TYPE;

use super::webhook_turns::TOO_LARGE;

const ANSWER_BYTES: usize = 1 << 20;

pub struct WebhookClients {
    timeout: Millis,
    /// For http and for https. Made when first needed: a system may have no certificates.
    clients: [OnceLock<Result<HttpClient, String>>; 2],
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
        let answer = client.clone()?.request(request).await.map_err(|error| error.to_string())?;
        match (answer.status(), chat_error(address, answer.body())) {
            (status, _) if status == 413 => Err(TOO_LARGE.to_owned()),
            (status, _) if !status.is_success() => Err(format!("it answers {status}")),
            (_, Some(code)) => Err(format!("it answers with the error code {code}; chat services need a relay")),
            (_, None) => Ok(()),
        }
    }
}

/// DingTalk, WeCom and Feishu refuse a body with status 200. Other receivers use the same members for success.
fn chat_error(address: &str, answer: &[u8]) -> Option<i64> {
    let members = [("/robot/send", "errcode"), ("/cgi-bin/webhook/send", "errcode"), ("/open-apis/bot/", "code")];
    let (_, member) = members.into_iter().find(|(path, _)| address.contains(path))?;
    serde_json::from_slice::<serde_json::Value>(answer).ok()?[member].as_i64().filter(|code| *code != 0)
}
