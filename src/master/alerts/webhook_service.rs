//! Sends incidents to the operator's webhook: a POST with JSON when one opens and when it closes.
//!
//! Invariant: the master does not wait for it. The queue, the attempts and their time are limited. An incident that
//! could not be sent is still on the status page and in the log.

use std::io;

use bytes::Bytes;
use holdfast_model::incident::Incident;
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::http_client::{HttpClient, Trust};
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Uri};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::rustls::ClientConfig;
use tracing::warn;

/// The `[alerts]` section. `tuning.toml` explains each value beside its default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertSettings {
    /// Empty: none.
    pub webhook: String,
    pub timeout: Millis,
    pub attempts: u32,
    pub retry: Backoff,
    pub waiting: usize,
}

impl AlertSettings {
    /// An error names the key that is wrong, and the reason.
    pub fn check(&self) -> Result<(), (&'static str, &'static str)> {
        if !self.webhook.is_empty() && address(&self.webhook).is_none() {
            return Err((
                "webhook",
                "must be an https:// or http:// address without user and password, or empty for none",
            ));
        }
        if self.attempts == 0 || self.waiting == 0 {
            return Err(("attempts", "`attempts` and `waiting` must be at least 1"));
        }
        Ok(())
    }
}

/// `None`: it cannot be used.
pub fn address(text: &str) -> Option<Uri> {
    let is_known = |scheme: &str| scheme == "https" || scheme == "http";
    // The client would not send credentials from the address.
    let has_credentials = |uri: &Uri| uri.authority().is_some_and(|authority| authority.as_str().contains('@'));
    text.parse().ok().filter(|uri: &Uri| uri.scheme_str().is_some_and(is_known) && !has_credentials(uri))
}

/// Of the answer only the status matters.
const ANSWER_BYTES: usize = 1 << 20;

/// The body of the request.
#[derive(Debug, Clone, Serialize)]
struct Notification<'a> {
    cluster: &'a str,
    event: &'static str,
    incident: &'a Incident,
}

/// Sends in the order of the incidents.
pub struct Webhook {
    queue: Option<mpsc::Sender<Incident>>,
    task: Option<JoinHandle<()>>,
}

impl Webhook {
    pub fn start(settings: &AlertSettings, cluster: &str) -> Self {
        Self::start_with(settings, cluster, None)
    }

    /// `tls`: in place of the system's authorities.
    fn start_with(settings: &AlertSettings, cluster: &str, tls: Option<ClientConfig>) -> Self {
        let Some(address) = address(&settings.webhook) else { return Self { queue: None, task: None } };
        let tls: io::Result<_> = tls.map_or_else(|| Trust::in_system(address.scheme_str()).tls(), Ok);
        let tls = match tls {
            Ok(tls) => tls,
            Err(error) => {
                warn!(%error, "cannot use the webhook: the system has no CA certificates (on Debian install ca-certificates)");
                return Self { queue: None, task: None };
            }
        };
        let (queue, incidents) = mpsc::channel(settings.waiting.max(1));
        let client = HttpClient::new(tls, settings.timeout.duration(), ANSWER_BYTES);
        let task = tokio::spawn(run(client, address, settings.clone(), cluster.to_owned(), incidents));
        Self { queue: Some(queue), task: Some(task) }
    }

    pub fn notify(&self, incident: &Incident) {
        if self.queue.as_ref().is_some_and(|queue| queue.try_send(incident.clone()).is_err()) {
            warn!(id = incident.id, subject = incident.subject, "the webhook is too slow; dropping an incident");
        }
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

async fn run(
    client: HttpClient,
    address: Uri,
    settings: AlertSettings,
    cluster: String,
    mut incidents: mpsc::Receiver<Incident>,
) {
    while let Some(incident) = incidents.recv().await {
        let event = if incident.closed_ms.is_some() { "closed" } else { "opened" };
        let notification = Notification { cluster: &cluster, event, incident: &incident };
        let body = Bytes::from(serde_json::to_vec(&notification).expect("plain data"));
        for attempt in 1..=settings.attempts {
            let Err(reason) = post(&client, &address, body.clone()).await else { break };
            if attempt == settings.attempts {
                warn!(id = incident.id, reason, attempt, "cannot send an incident to the webhook; giving up");
            } else {
                tokio::time::sleep(settings.retry.delay(attempt).duration()).await;
            }
        }
    }
}

async fn post(client: &HttpClient, address: &Uri, body: Bytes) -> Result<(), String> {
    let request = Request::post(address).header(CONTENT_TYPE, "application/json").body(body);
    let answer = client.request(request.expect("a sound address")).await;
    let status = answer.map_err(|error| error.to_string())?.status();
    if status.is_success() { Ok(()) } else { Err(format!("it answers {status}")) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rcgen::generate_simple_self_signed;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
    use tokio_rustls::rustls::{RootCertStore, ServerConfig};

    use super::*;
    use holdfast_model::incident::IncidentKind;

    fn settings(webhook: String) -> AlertSettings {
        let retry = Backoff { first: Millis(5), most: Millis(10) };
        AlertSettings { webhook, timeout: Millis(2_000), attempts: 3, retry, waiting: 2 }
    }

    fn incident(closed_ms: Option<i64>) -> Incident {
        let (kind, subject, text) = (IncidentKind::NodeLost, "n1".into(), "it was silent".into());
        Incident { id: 7, kind, subject, text, opened_ms: 5, closed_ms }
    }

    /// Takes one notice; gives what was sent.
    async fn answer(mut socket: impl AsyncRead + AsyncWrite + Unpin, status: &str) -> String {
        let mut request = vec![0; 4_096];
        let mut have = 0;
        while !request[..have].ends_with(b"}") {
            have += socket.read(&mut request[have..]).await.expect("a request");
        }
        let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        socket.write_all(answer.as_bytes()).await.expect("it listens");
        socket.shutdown().await.expect("it listens");
        String::from_utf8_lossy(&request[..have]).into_owned()
    }

    #[tokio::test]
    async fn an_incident_is_told_again_until_it_is_taken_and_once_more_when_it_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let webhook = Webhook::start(&settings(format!("http://{address}/hook")), "shop");
        webhook.notify(&incident(None));
        webhook.notify(&incident(Some(9)));
        for (status, event) in [("503 Not now", "opened"), ("200 OK", "opened"), ("204 No Content", "closed")] {
            let told = answer(listener.accept().await.expect("it calls").0, status).await;
            assert!(told.starts_with("POST /hook ") && told.contains("content-type: application/json"), "{told}");
            assert!(told.contains(&format!(r#""event":"{event}""#)) && told.contains(r#""subject":"n1""#), "{told}");
        }
    }

    /// What whoever trusts the certificate needs, and what shows it.
    fn certified() -> (ClientConfig, TlsAcceptor) {
        let signed = generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("an address");
        let (certificate, key) =
            (CertificateDer::from(signed.cert), PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der()));
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).expect("it is sound");
        let provider = Arc::new(ring::default_provider());
        let trusting = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let showing = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let showing = showing.expect("ring has them").with_no_client_auth();
        let showing = showing.with_single_cert(vec![certificate], key.into()).expect("they fit");
        let trusting = trusting.expect("ring has them").with_root_certificates(roots).with_no_client_auth();
        (trusting, Arc::new(showing).into())
    }

    #[tokio::test]
    async fn over_tls_only_who_shows_a_trusted_certificate_is_told() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let ((trusting, showing), (_, stranger)) = (certified(), certified());
        let webhook = Webhook::start_with(&settings(format!("https://{address}/")), "shop", Some(trusting));
        webhook.notify(&incident(None));
        let (socket, _) = listener.accept().await.expect("it calls");
        assert!(stranger.accept(socket).await.is_err());
        let (socket, _) = listener.accept().await.expect("it tries again");
        let socket = showing.accept(socket).await.expect("it trusts this one");
        assert!(answer(socket, "200 OK").await.contains(r#""cluster":"shop""#));
    }

    #[test]
    fn addresses_that_cannot_be_told_are_refused() {
        for (webhook, is_sound) in [
            ("", true),
            ("http://a:1/x", true),
            ("https://a", true),
            ("a:1", false),
            ("ftp://a", false),
            ("http://me:pass@a", false),
        ] {
            assert_eq!(settings(webhook.into()).check().is_ok(), is_sound, "{webhook}");
        }
    }
}
