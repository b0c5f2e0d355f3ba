//! Sends notices to webhooks: a POST with JSON.
//!
//! Invariant: a request ends within its timeout, and no error names the address.

use std::sync::OnceLock;

use bytes::Bytes;
use holdfast_model::units::Millis;
use holdfast_runtime::http_client::{HttpClient, Trust};
use hyper::Request;
use hyper::header::CONTENT_TYPE;

/// Of the answer only the status matters.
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
        let status = client.clone()?.request(request).await.map_err(|error| error.to_string())?.status();
        if status.is_success() { Ok(()) } else { Err(format!("it answers {status}")) }
    }
}
