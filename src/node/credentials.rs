//! A node's tokens, keys and certificates: read at its start, read again on demand, and fetched from an address.
//!
//! Invariant: what cannot be read changes nothing. A node that needs tokens needs them until it stops.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use holdfast_admin::access::auth_http::{HttpPolicy, RequestAuthorizer};
use holdfast_admin::access::signed_tokens::{SignedTokens, VerifyingKey};
use holdfast_admin::access::tokens::{Access, KnownToken};
use holdfast_admin::readiness::Readiness;
use holdfast_config::{HttpSettings, JwtSettings, Loaded, TokenSettings};
use holdfast_net::tcp::TcpNet;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::http_client::{HttpClient, Trust};
use holdfast_runtime::locks::lock;
use hyper::{Request, Uri};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::NodeError;
use super::https::{ServerCertificate, read_certificate};

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const KEY_SET_BYTES: usize = 1 << 20;
/// Anybody can send tokens that name unknown keys.
const LEAST_FETCH_PAUSE: Duration = Duration::from_secs(5);

pub struct NodeCredentials {
    pub authorizer: Arc<RequestAuthorizer>,
    pub certificate: Option<Arc<ServerCertificate>>,
    /// Held while the policy is replaced.
    published: Mutex<PublishedKeys>,
}

/// The keys at `[http.jwt] jwks_url`.
struct PublishedKeys {
    settings: JwtSettings,
    /// The last key set that could be used.
    text: Option<String>,
}

impl PublishedKeys {
    /// `None`: they have not been fetched yet.
    fn keys(&self) -> Option<Vec<VerifyingKey>> {
        match &self.settings.jwks_url {
            Some(_) => VerifyingKey::published_in(self.text.as_ref()?).ok(),
            None => Some(Vec::new()),
        }
    }

    fn policy(&self, access: &Access, like: &HttpPolicy) -> HttpPolicy {
        HttpPolicy {
            access: access.with_fetched(self.keys()),
            origins: like.origins.clone(),
            proxies: like.proxies.clone(),
        }
    }
}

impl NodeCredentials {
    pub fn read(loaded: &Loaded, readiness: Readiness, clock: Clock) -> Result<Self, NodeError> {
        let (http, folder) = (&loaded.config.http, &loaded.folder);
        let (policy, published) =
            (read_policy(http, folder)?, PublishedKeys { settings: http.jwt.clone(), text: None });
        let certificate = http.tls.as_ref().map(|files| read_certificate(files, folder)).transpose()?;
        Ok(Self {
            authorizer: Arc::new(RequestAuthorizer::new(published.policy(&policy.access, &policy), readiness, clock)),
            certificate: certificate.map(|certificate| Arc::new(ServerCertificate::new(certificate))),
            published: Mutex::new(published),
        })
    }

    /// Open connections go on with the certificates that they began with.
    pub fn reload(&self, loaded: &Loaded, net: &TcpNet) -> Result<(), NodeError> {
        let (http, folder) = (&loaded.config.http, &loaded.folder);
        let policy = read_policy(http, folder)?;
        if policy.access.is_open() && !self.authorizer.policy().access.is_open() {
            return Err(NodeError::NeedsRestart("letting requests in without a token"));
        }
        if http.tls.is_some() != self.certificate.is_some() || loaded.config.net.tls.is_some() != net.has_tls() {
            return Err(NodeError::NeedsRestart("turning TLS on or off"));
        }
        let certificate = http.tls.as_ref().map(|files| read_certificate(files, folder)).transpose()?;
        // The last step that can fail.
        loaded.config.net.tls.as_ref().map(|files| net.reload_tls(files, folder)).transpose()?;
        if let Some((in_use, certificate)) = self.certificate.as_ref().zip(certificate) {
            in_use.replace(certificate);
        }
        let mut published = lock(&self.published);
        let text = published.text.take().filter(|_| published.settings.jwks_url == http.jwt.jwks_url);
        *published = PublishedKeys { settings: http.jwt.clone(), text };
        self.authorizer.replace(published.policy(&policy.access, &policy));
        self.authorizer.key_is_missed.notify_one();
        Ok(())
    }

    /// Fetches the published keys now and then, and when a token names an unknown one.
    pub async fn follow_published_keys(self: Arc<Self>) {
        loop {
            sleep(LEAST_FETCH_PAUSE).await;
            let (refresh, has_keys) = {
                let published = lock(&self.published);
                (published.settings.jwks_refresh.duration(), published.keys().is_some())
            };
            if has_keys {
                let _ =
                    timeout(refresh.saturating_sub(LEAST_FETCH_PAUSE), self.authorizer.key_is_missed.notified()).await;
            }
            self.fetch_published_keys().await;
        }
    }

    pub async fn fetch_published_keys(&self) {
        let Some(address) = lock(&self.published).settings.jwks_url.clone() else { return };
        let text = match fetch(&address).await {
            Ok(text) => text,
            Err(reason) => {
                return warn!(reason, "cannot fetch the keys at [http.jwt] jwks_url; those fetched before stay in use");
            }
        };
        let mut published = lock(&self.published);
        if published.settings.jwks_url == Some(address) && published.text.as_ref() != Some(&text) {
            published.text = Some(text);
            let policy = self.authorizer.policy();
            self.authorizer.replace(published.policy(&policy.access, &policy));
            info!("fetched new keys at [http.jwt] jwks_url");
        }
    }
}

async fn fetch(address: &str) -> Result<String, String> {
    let address: Uri = address.parse().map_err(|_| "it is not an address")?;
    let tls = Trust::in_system(address.scheme_str()).tls().map_err(|error| error.to_string())?;
    let request = Request::get(address).body(Bytes::new()).map_err(|error| error.to_string())?;
    let answer =
        HttpClient::new(tls, FETCH_TIMEOUT, KEY_SET_BYTES).request(request).await.map_err(|error| error.to_string())?;
    if !answer.status().is_success() {
        return Err(format!("it answered {}", answer.status()));
    }
    let text = String::from_utf8_lossy(answer.body()).into_owned();
    VerifyingKey::published_in(&text).map(|_| text)
}

fn read_policy(http: &HttpSettings, folder: &Path) -> Result<HttpPolicy, NodeError> {
    let reveal = |token: &TokenSettings| {
        let name = token.name.clone();
        let list =
            token.list(&http.roles).map_err(|reason| NodeError::Credential { key: "[[http.tokens]]", reason })?;
        match token.token.reveal(folder) {
            Ok(secret) => Ok(KnownToken { name, secret, scopes: token.scopes.clone(), key: token.key.clone(), list }),
            Err(source) => Err(NodeError::Token { name, source }),
        }
    };
    let tokens = http.tokens.iter().map(reveal).collect::<Result<_, _>>()?;
    let signed = http.jwt.has_keys().then(|| read_signed_tokens(http, folder)).transpose()?;
    let access = Access::new(tokens, signed, http.jwt.verified_memory.bytes());
    Ok(HttpPolicy { access, origins: http.cors_origins.clone(), proxies: http.trusted_proxies.clone() })
}

fn read_signed_tokens(http: &HttpSettings, folder: &Path) -> Result<SignedTokens, NodeError> {
    let (jwt, mut keys) = (&http.jwt, Vec::new());
    for (key, secret) in [("[http.jwt] secret", &jwt.secret), ("[http.jwt] accepted_secret", &jwt.accepted_secret)] {
        let Some(secret) = secret else { continue };
        let read = secret.reveal(folder).map_err(|error| error.to_string()).and_then(|it| VerifyingKey::of_secret(&it));
        keys.push(read.map_err(|reason| NodeError::Credential { key, reason })?);
    }
    if let Some(file) = jwt.public_keys.as_ref().map(|file| folder.join(file)) {
        let read =
            std::fs::read_to_string(&file).map_err(|error| error.to_string()).and_then(|it| VerifyingKey::all_in(&it));
        let unusable = |reason| NodeError::Credential {
            key: "[http.jwt] public_keys",
            reason: format!("{}: {reason}", file.display()),
        };
        keys.extend(read.map_err(unusable)?);
    }
    Ok(SignedTokens { keys, issuer: jwt.issuer.clone(), audience: jwt.audience.clone(), roles: http.roles.clone() })
}
