//! `[http]`: the server, who may use it, and from where.
//!
//! Invariant: a server that other machines or every site can reach needs tokens.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_admin::access::clients::{ProxyNetwork, SiteOrigin};
use holdfast_admin::access::read_lists::{ListClaim, TokenRoles};
use holdfast_admin::access::scopes::TokenScope;
use holdfast_admin::access::signed_tokens::VerifyingKey;
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::ColumnType;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_rpc::caller::{KeySetting, ReadList};
use hyper::Uri;
use serde::{Deserialize, Serialize};

use super::error::{PathStep, path};
use super::{Mistake, Secret, address};

/// `[http]`: the HTTP server.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSettings {
    #[serde(deserialize_with = "address::deserialize_listening")]
    pub listen: SocketAddr,
    /// Threads; 0: one per core.
    pub workers: usize,
    pub max_connections: usize,
    pub keep_alive: Millis,
    /// For a request's headers to arrive.
    pub request_timeout: Millis,
    /// For a client to go on reading its answer.
    pub unread_timeout: Millis,
    /// For running requests to finish at shutdown.
    pub shutdown_timeout: Millis,
    /// Open status pages, and scripts that watch the cluster.
    pub event_streams: usize,
    /// Sites whose pages may send requests, and embed `/explore`.
    pub cors_origins: Vec<SiteOrigin>,
    /// Their `X-Forwarded-For` is believed.
    pub trusted_proxies: Vec<ProxyNetwork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<HttpTlsFiles>,
    pub tokens: Vec<TokenSettings>,
    #[serde(default, skip_serializing_if = "TokenRoles::is_empty")]
    pub roles: TokenRoles,
    pub jwt: JwtSettings,
    /// `/explore` has a button for each drill. No file has it.
    #[serde(skip)]
    pub is_demo: bool,
}

impl HttpSettings {
    pub fn needs_tokens(&self) -> bool {
        !self.tokens.is_empty() || self.jwt.has_keys()
    }
}

/// PEM files.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpTlsFiles {
    /// With the chain up to its authority.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// `[http.jwt]`: signed tokens.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JwtSettings {
    /// For HS256.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// Tokens may be signed with this one instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_secret: Option<Secret>,
    /// For RS256 and ES256: PEM, or a JSON Web Key Set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_keys: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwks_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
    pub jwks_refresh: Millis,
    /// For tokens whose signature was verified.
    pub verified_memory: ByteSize,
}

impl JwtSettings {
    pub fn has_keys(&self) -> bool {
        self.secret.is_some() || self.accepted_secret.is_some() || self.public_keys.is_some() || self.jwks_url.is_some()
    }

    /// The first invalid key, and why it is invalid.
    fn complaint(&self) -> Option<(&'static str, String)> {
        for (key, secret) in [("secret", &self.secret), ("accepted_secret", &self.accepted_secret)] {
            if let Some(Secret::Text(secret)) = secret
                && let Err(reason) = VerifyingKey::of_secret(secret.trim())
            {
                return Some((key, reason));
            }
        }
        if self.jwks_url.as_ref().is_some_and(|address| !is_authentic(address)) {
            return Some(("jwks_url", "an https:// address is needed, or an http:// one on loopback".into()));
        }
        let (key, _) =
            [("issuer", &self.issuer), ("audience", &self.audience)].into_iter().find(|(_, it)| it.is_some())?;
        (!self.has_keys()).then(|| (key, "signed tokens need secret, public_keys or jwks_url".into()))
    }
}

/// Whoever can change the keys on their way can sign any token.
fn is_authentic(address: &str) -> bool {
    let Ok(address) = address.parse::<Uri>() else { return false };
    let is_loopback = |host: &str| {
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|it: IpAddr| it.is_loopback())
    };
    match address.scheme_str() {
        Some("https") => true,
        Some("http") => address.host().is_some_and(is_loopback),
        _ => false,
    }
}

/// A bearer token and its scopes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenSettings {
    /// Shown in logs and errors.
    pub name: String,
    pub token: Secret,
    pub scopes: Vec<TokenScope>,
    /// Restricts a token that has only the scope `query` to one partition key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<KeySetting>,
    /// It may read only what this role lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// With any of these three, it may read only what they name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dashboards: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub views: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measures: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
}

impl TokenSettings {
    pub fn of_admin(name: String, token: Secret) -> Self {
        let scopes = vec![TokenScope::Admin];
        Self {
            name,
            token,
            scopes,
            key: None,
            role: None,
            dashboards: None,
            metrics: None,
            views: None,
            measures: None,
            columns: None,
        }
    }

    /// `None`: it may read all that its scopes allow.
    pub fn list(&self, roles: &TokenRoles) -> Result<Option<Arc<ReadList>>, String> {
        let Self { role, dashboards, metrics, views, measures, columns, .. } = self.clone();
        let claim = ListClaim { role, dashboards, metrics, views, measures, columns }.if_any();
        claim.map(|claim| claim.resolve(&self.scopes, roles)).transpose()
    }
}

pub(super) fn check_access(http: &HttpSettings) -> Result<(), Mistake> {
    for (index, token) in http.tokens.iter().enumerate() {
        let complain = |key: &str, reason: &str| Err(token_mistake(index, key, reason));
        if matches!(&token.token, Secret::Text(text) if text.trim().is_empty()) {
            return complain("token", "the token is empty");
        }
        if token.scopes.is_empty() {
            return complain("scopes", "a token needs at least one scope");
        }
        if token.key.is_some() && !token.scopes.iter().all(|scope| scope.is_for_queries()) {
            return complain("key", "only a token whose scopes are \"query\" or \"rows\" can be bound to a key");
        }
        if let Err(reason) = token.list(&http.roles) {
            return complain(if token.role.is_some() { "role" } else { "scopes" }, &reason);
        }
    }
    if let Some((key, reason)) = http.jwt.complaint() {
        return Err(Mistake::new(path(["http", "jwt", key]), reason));
    }
    if !http.needs_tokens() && http.cors_origins.iter().any(SiteOrigin::is_any) {
        let reason = "every site could read and change all data; name the sites, or add [[http.tokens]] or [http.jwt]";
        return Err(Mistake::new(path(["http", "cors_origins"]), reason));
    }
    if !http.needs_tokens() && !http.listen.ip().is_loopback() {
        let reason = format!(
            "{} can be reached from other machines, so every request needs a token, but none is configured; add \
             [[http.tokens]] or [http.jwt], or listen on 127.0.0.1",
            http.listen
        );
        return Err(Mistake::new(path(["http", "listen"]), reason));
    }
    Ok(())
}

/// A bound token sees the rows with its key in every table that has an owner, so those must be partitioned by the same column.
pub(super) fn check_bound_tokens(http: &HttpSettings, catalog: &Catalog) -> Result<(), Mistake> {
    let columns = || catalog.owner_columns();
    for (index, token) in http.tokens.iter().enumerate() {
        let Some(key) = &token.key else { continue };
        let wrong = columns().find_map(|column| {
            let fits = matches!(
                (key, &column.kind),
                (KeySetting::Int(_), ColumnType::Int) | (KeySetting::Text(_), ColumnType::Text)
            );
            let first = columns().next().filter(|first| first.name != column.name);
            match first {
                Some(first) => Some(format!(
                    "tables are partitioned by {} and by {}, so the key would mean two different things",
                    first.name, column.name
                )),
                None if !fits => Some(format!("{} has another type", column.name)),
                None => None,
            }
        });
        if let Some(reason) = wrong {
            return Err(token_mistake(index, "key", &reason));
        }
    }
    Ok(())
}

fn token_mistake(index: usize, key: &str, reason: &str) -> Mistake {
    let mut place = path(["http", "tokens"]);
    place.0.extend([PathStep::Index(index), PathStep::Key(key.to_owned())]);
    Mistake::new(place, reason)
}
