//! Sends incidents to the operator's webhook: a POST with JSON when one opens and when it closes.
//!
//! Invariant: the master does not wait for it. The queue, the attempts and their time are limited. An incident that
//! could not be sent is still on the status page and in the log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::incident::Incident;
use holdfast_model::units::Millis;
use holdfast_model::webhook::alertmanager::AlertmanagerFeed;
use holdfast_model::webhook::chat::ChatMessage;
use holdfast_model::webhook::refusal::RefusalKind;
use holdfast_model::webhook::signature::WebhookPost;
use holdfast_model::webhook::{EventState, WebhookEvent, WebhookFormat};
use holdfast_net::webhook_service::{WebhookClients, WebhookSigning};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use hyper::Uri;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::plain_incident::PlainIncident;

/// Between two looks for what Alertmanager has to hear again.
const LOOK: Duration = Duration::from_secs(5);

/// The `[alerts]` section. `tuning.toml` explains each value beside its default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertSettings {
    /// Empty: none.
    pub webhook: String,
    #[serde(default)]
    pub format: WebhookFormat,
    pub timeout: Millis,
    pub attempts: u32,
    pub retry: Backoff,
    pub waiting: usize,
    /// Also for the webhooks of `[[alert]]`s.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signing: Vec<WebhookSigning>,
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
        for (index, WebhookSigning { webhook, .. }) in self.signing.iter().enumerate() {
            if address(webhook).is_none() || self.signing[..index].iter().any(|other| other.webhook == *webhook) {
                return Err(("signing", "each needs its own `webhook`: an address as in [alerts] or an [[alert]]"));
            }
            if *webhook == self.webhook && !matches!(self.format, WebhookFormat::Dingtalk | WebhookFormat::Feishu) {
                return Err(("signing", "only \"dingtalk\" and \"feishu\" are signed; set `format` in [alerts]"));
            }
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
    shared: Arc<SharedIncidents>,
    /// It is an Alertmanager.
    has_repeats: bool,
}

#[derive(Default)]
struct SharedIncidents {
    /// By id, if they are repeated.
    open: Mutex<BTreeMap<u64, Incident>>,
    /// For lack of room in the queue, since the last message.
    dropped: AtomicUsize,
}

impl Webhook {
    pub fn start(settings: &AlertSettings, cluster: &str) -> Self {
        let signing = settings.signing.iter().filter(|signing| signing.webhook == settings.webhook);
        Self::start_with(settings, cluster, WebhookClients::new(settings.timeout).signing(signing))
    }

    fn start_with(settings: &AlertSettings, cluster: &str, clients: WebhookClients) -> Self {
        let shared = Arc::<SharedIncidents>::default();
        if address(&settings.webhook).is_none() {
            return Self { queue: None, task: None, shared, has_repeats: false };
        }
        let (queue, incidents) = mpsc::channel(settings.waiting.max(1));
        let has_repeats = settings.format == WebhookFormat::Alertmanager;
        let (settings, cluster, feed) = (settings.clone(), cluster.to_owned(), AlertmanagerFeed::default());
        let sender = IncidentSender { clients, settings, cluster, shared: shared.clone(), feed };
        Self { queue: Some(queue), task: Some(tokio::spawn(sender.run(incidents))), shared, has_repeats }
    }

    pub fn notify(&self, incident: PlainIncident) {
        let incident = incident.into_incident();
        if self.has_repeats {
            let mut open = lock(&self.shared.open);
            match incident.closed_ms {
                None => open.insert(incident.id, incident.clone()),
                Some(_) => open.remove(&incident.id),
            };
        }
        if self.queue.as_ref().is_some_and(|queue| queue.try_send(incident.clone()).is_err()) {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
            warn!(id = incident.id, subject = incident.subject, "the webhook is too slow; dropping an incident");
        }
    }

    /// The incidents that this sender keeps firing in Alertmanager, whichever master opened them.
    pub fn set_open(&self, open: impl IntoIterator<Item = PlainIncident>) {
        if self.has_repeats {
            *lock(&self.shared.open) =
                open.into_iter().map(PlainIncident::into_incident).map(|it| (it.id, it)).collect();
        }
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

struct IncidentSender {
    clients: WebhookClients,
    settings: AlertSettings,
    cluster: String,
    shared: Arc<SharedIncidents>,
    feed: AlertmanagerFeed,
}

impl IncidentSender {
    async fn run(mut self, mut queue: mpsc::Receiver<Incident>) {
        // The services limit requests, so they get all that waits in one.
        let most = if self.settings.format.is_default() { 1 } else { self.settings.waiting.max(1) };
        loop {
            let (now_ms, mut incidents) = (Clock::System.now_ms(), Vec::new());
            if self.feed.needs_refresh(now_ms) {
                self.feed.refresh(now_ms, lock(&self.shared.open).values().map(event));
            }
            let patience = if self.feed.has_repeats() { Duration::ZERO } else { LOOK };
            if timeout(patience, queue.recv_many(&mut incidents, most)).await == Ok(0) {
                return;
            }
            if !incidents.is_empty() || self.feed.has_repeats() {
                self.deliver(&incidents).await;
                self.feed.settled();
                sleep(Duration::from_millis(self.settings.format.spacing_ms().unsigned_abs())).await;
            }
        }
    }

    async fn deliver(&mut self, incidents: &[Incident]) {
        let (format, dropped) = (self.settings.format, self.shared.dropped.swap(0, Ordering::Relaxed));
        let mut is_counts_only = false;
        for attempt in 1..=self.settings.attempts {
            let now_ms = Clock::System.now_ms();
            let body = self.body(now_ms, incidents, dropped, is_counts_only);
            let post = WebhookPost { address: self.settings.webhook.clone(), format, body };
            let Some(refusal) = self.clients.post(post, now_ms).await else { return };
            let backoff_ms = self.settings.retry.delay(attempt).as_i64();
            let pause_ms = match refusal.kind {
                _ if format.is_default() => Some(backoff_ms),
                RefusalKind::Passing => Some(backoff_ms),
                RefusalKind::RateLimit(pause_ms) => Some(pause_ms),
                RefusalKind::Body | RefusalKind::TooLarge if format.is_chat() && !is_counts_only => {
                    is_counts_only = true;
                    Some(0)
                }
                RefusalKind::Body | RefusalKind::TooLarge | RefusalKind::Setup => None,
            };
            let Some(pause_ms) = pause_ms.filter(|_| attempt < self.settings.attempts) else {
                let (id, count, reason) = (incidents.first().map(|it| it.id), incidents.len(), refusal.reason);
                return warn!(id, count, reason, attempt, "cannot send an incident to the webhook; giving up");
            };
            sleep(Duration::from_millis(pause_ms.max(format.spacing_ms()).unsigned_abs())).await;
        }
    }

    fn body(&mut self, now_ms: i64, incidents: &[Incident], dropped: usize, is_counts_only: bool) -> Vec<u8> {
        let (cluster, events) = (&*self.cluster, &incidents.iter().map(event).collect::<Vec<_>>());
        match (self.settings.format, incidents) {
            (WebhookFormat::Holdfast, [incident]) => {
                let event = if incident.closed_ms.is_some() { "closed" } else { "opened" };
                serde_json::to_vec(&Notification { cluster, event, incident }).expect("plain data")
            }
            (WebhookFormat::Alertmanager, _) => self.feed.body(now_ms, cluster, events),
            (format, _) => ChatMessage { cluster, events, dropped, is_counts_only }.body(format),
        }
    }
}

fn event(incident: &Incident) -> WebhookEvent {
    let kind = serde_json::json!(incident.kind).as_str().unwrap_or_default().to_owned();
    let (state, detail) = match incident.closed_ms {
        None => (EventState::Opened, incident.text.clone()),
        Some(_) => (EventState::Closed, String::new()),
    };
    let labels = vec![("kind", kind), ("subject", incident.subject.clone())];
    let at_ms = incident.closed_ms.unwrap_or(incident.opened_ms);
    WebhookEvent { name: "incident".into(), state, labels, detail, at_ms }
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
    use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

    use super::*;
    use holdfast_model::incident::IncidentKind;

    fn settings(webhook: String) -> AlertSettings {
        let retry = Backoff { first: Millis(5), most: Millis(10) };
        let (format, signing) = Default::default();
        AlertSettings { webhook, format, timeout: Millis(2_000), attempts: 3, retry, waiting: 2, signing }
    }

    fn incident(closed_ms: Option<i64>) -> PlainIncident {
        let (kind, subject, text) = (IncidentKind::NodeLost, "n1".into(), "it was silent".into());
        PlainIncident::of(&Incident { id: 7, kind, subject, text, opened_ms: 5, closed_ms }, None)
    }

    /// Takes one notice; gives what was sent.
    async fn answer(mut socket: impl AsyncRead + AsyncWrite + Unpin, status: &str) -> String {
        let mut request = vec![0; 4_096];
        let mut have = 0;
        while !request[..have].ends_with(b"}") && !request[..have].ends_with(b"]") {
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
        webhook.notify(incident(None));
        webhook.notify(incident(Some(9)));
        for (status, event) in [("503 Not now", "opened"), ("200 OK", "opened"), ("204 No Content", "closed")] {
            let told = answer(listener.accept().await.expect("it calls").0, status).await;
            assert!(told.starts_with("POST /hook ") && told.contains("content-type: application/json"), "{told}");
            assert!(told.contains(&format!(r#""event":"{event}""#)) && told.contains(r#""subject":"n1""#), "{told}");
        }
    }

    async fn start_as(format: WebhookFormat) -> (Webhook, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("http://{}/", listener.local_addr().expect("it listens"));
        (Webhook::start(&AlertSettings { format, ..settings(address) }, "shop"), listener)
    }

    #[tokio::test]
    async fn a_chat_gets_all_that_waits_in_one_message_and_again_after_its_rate_limit() {
        let (webhook, listener) = start_as(WebhookFormat::Slack).await;
        [None, Some(9), None].into_iter().for_each(|closed_ms| webhook.notify(incident(closed_ms)));
        let (socket, _) = listener.accept().await.expect("it calls");
        let refused = holdfast_runtime::clock::instant();
        let first = answer(socket, "429 Wait\r\nretry-after: 3").await;
        for part in ["incident opened", "subject n1: it was silent", "incident closed", "were waiting: 1"] {
            assert!(first.contains(part), "{first}");
        }
        assert_eq!(answer(listener.accept().await.expect("it calls").0, "200 OK").await, first);
        assert!(refused.elapsed() > Duration::from_millis(2_500));
    }

    #[tokio::test]
    async fn alertmanager_hears_of_an_incident_that_another_master_opened_and_of_its_end() {
        let (webhook, listener) = start_as(WebhookFormat::Alertmanager).await;
        webhook.set_open([incident(None)]);
        let labels = r#""condition":"incident","kind":"node_lost","subject":"n1""#;
        let told = answer(listener.accept().await.expect("it calls").0, "200 OK").await;
        assert!(told.contains(labels) && !told.contains(r#""endsAt":"1970"#), "{told}");
        webhook.notify(incident(Some(9)));
        let told = answer(listener.accept().await.expect("it calls").0, "200 OK").await;
        assert!(told.contains(labels) && told.contains(r#""endsAt":"1970-01-01T00:00:00.009Z""#), "{told}");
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
        let clients = WebhookClients::new(Millis(2_000)).trusting(trusting);
        let webhook = Webhook::start_with(&settings(format!("https://{address}/")), "shop", clients);
        webhook.notify(incident(None));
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
