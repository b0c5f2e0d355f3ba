//! `holdfast token`: signs a token with the configuration's secret, or with a private key.
//!
//! Invariant: it prints no token whose claims a node would refuse.

use std::path::PathBuf;

use clap::Args;
use holdfast_admin::access::read_lists::ListClaim;
use holdfast_admin::access::scopes::TokenScope;
use holdfast_admin::access::signed_tokens::ClaimedScopes;
use holdfast_admin::access::signed_tokens::{ALL_KEYS, ClaimedKeys, Claims, LISTED_SCOPE, MONITOR_SCOPE, VerifyingKey};
use holdfast_config::Loaded;
use holdfast_model::units::Millis;
use holdfast_rpc::caller::KeySetting;
use holdfast_runtime::clock::Clock;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde::Serialize;

use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::{Outcome, output};

/// Sign a token, e.g. `holdfast token --sub merchant-42 --key 42 --config holdfast.toml`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Who it is for. Tokens of one subject share their query limits.
    #[arg(long, value_name = "NAME")]
    sub: String,
    /// A partition key that it may see, such as a merchant's number. Repeat it for a chain of shops.
    #[arg(long = "key", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<String>,
    /// It may see all partition keys.
    #[arg(long, conflicts_with = "keys")]
    all_keys: bool,
    /// query, rows, ingest, monitor, operate or admin. Repeat it for several.
    #[arg(long = "scope", value_name = "SCOPE", default_value = "query", value_delimiter = ' ', value_parser = scope)]
    scopes: Vec<TokenScope>,
    /// It may read only what this role of [http.roles] lists.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["dashboards", "metrics", "views", "measures", "columns"])]
    role: Option<String>,
    /// It may read only the dashboards, metrics, views and measures that are named. Repeat it for several.
    #[arg(long = "dashboard", value_name = "NAME")]
    dashboards: Option<Vec<String>>,
    /// As --dashboard, for a metric.
    #[arg(long = "metric", value_name = "NAME")]
    metrics: Option<Vec<String>>,
    /// As --dashboard, for a view. It needs no scope rows.
    #[arg(long = "view", value_name = "NAME")]
    views: Option<Vec<String>>,
    /// As --dashboard, for a measure that it may ask for by a request.
    #[arg(long = "measure", value_name = "NAME")]
    measures: Option<Vec<String>>,
    /// A column by which it may group and filter those measures.
    #[arg(long = "column", value_name = "NAME")]
    columns: Option<Vec<String>>,
    /// It expires after this time.
    #[arg(long, default_value = "1h", value_name = "DURATION")]
    expires_in: Millis,
    /// The zone of the merchant's clocks, e.g. Asia/Shanghai.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Sign with this RSA or P-256 key (PEM), not with [http.jwt] secret.
    #[arg(long, value_name = "FILE")]
    private_key: Option<PathBuf>,
    /// The key's name in a JSON Web Key Set.
    #[arg(long, value_name = "NAME", requires = "private_key")]
    kid: Option<String>,
    #[command(flatten)]
    file: File,
}

#[derive(Serialize)]
struct Payload<'a> {
    #[serde(flatten)]
    claims: Claims,
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    aud: Option<&'a str>,
}

fn scope(name: &str) -> Result<TokenScope, &'static str> {
    TokenScope::named(name).ok_or("known are query, rows, ingest, monitor, operate and admin")
}

impl TokenArgs {
    pub fn run(self) -> Outcome {
        let (loaded, claims) = (self.file.load()?, self.claims());
        claims.grant(&loaded.config.http.roles).map_err(|reason| {
            let way_out = if claims.keys.is_none() { "; give --key KEY or --all-keys" } else { "" };
            CommandFailure::new(Exit::Usage, format!("such a token would be refused: {reason}{way_out}"))
        })?;
        let (algorithm, key) = self.signing_key(&loaded)?;
        let jwt = &loaded.config.http.jwt;
        let payload = Payload { claims, iss: jwt.issuer.as_deref(), aud: jwt.audience.as_deref() };
        let mut header = Header::new(algorithm);
        header.kid = self.kid;
        let token = jsonwebtoken::encode(&header, &payload, &key);
        output::print(
            token.map_err(|error| CommandFailure::failed(format!("cannot sign with this key: {error}")))? + "\n",
        )
    }

    fn claims(&self) -> Claims {
        let keys = match self.keys.as_slice() {
            [] => self.all_keys.then(|| ClaimedKeys::All(ALL_KEYS.into())),
            keys => Some(ClaimedKeys::Listed(keys.iter().cloned().map(KeySetting::Text).collect())),
        };
        let list = ListClaim {
            role: self.role.clone(),
            dashboards: self.dashboards.clone(),
            metrics: self.metrics.clone(),
            views: self.views.clone(),
            measures: self.measures.clone(),
            columns: self.columns.clone(),
        };
        let list = list.if_any();
        let name = |scope: &TokenScope| match scope {
            TokenScope::Monitor => MONITOR_SCOPE,
            _ if list.is_some() && scope.is_for_queries() => LISTED_SCOPE,
            _ => scope.name(),
        };
        Claims {
            sub: KeySetting::Text(self.sub.clone()),
            exp: (Clock::System.now_ms().saturating_add(self.expires_in.as_i64()) / 1_000).into(),
            nbf: None,
            scope: ClaimedScopes::Spaced(self.scopes.iter().map(name).collect::<Vec<_>>().join(" ")),
            keys,
            timezone: self.timezone.clone(),
            list,
        }
    }

    fn signing_key(&self, loaded: &Loaded) -> Result<(Algorithm, EncodingKey), CommandFailure> {
        if let Some(file) = &self.private_key {
            let unusable = |reason: String| CommandFailure::failed(format!("cannot use {}: {reason}", file.display()));
            let pem = std::fs::read(file).map_err(|error| unusable(error.to_string()))?;
            let rsa = EncodingKey::from_rsa_pem(&pem).map(|key| (Algorithm::RS256, key));
            let key = rsa.or_else(|_| EncodingKey::from_ec_pem(&pem).map(|key| (Algorithm::ES256, key)));
            return key.map_err(|_| {
                unusable("a private key of RSA or P-256 is needed, as `openssl genpkey` writes it".into())
            });
        }
        let unusable =
            |reason: String| CommandFailure::new(Exit::InvalidConfig, format!("[http.jwt] secret: {reason}"));
        let secret = loaded.config.http.jwt.secret.as_ref();
        let secret = secret
            .ok_or_else(|| unusable("there is none; give the cluster's --config FILE, or --private-key FILE".into()))?;
        let secret = secret.reveal(&loaded.folder).map_err(|error| unusable(error.to_string()))?;
        VerifyingKey::of_secret(&secret).map_err(unusable)?;
        Ok((
            Algorithm::HS256,
            EncodingKey::from_secret(secret.as_bytes()).map_err(|error| unusable(error.to_string()))?,
        ))
    }
}
