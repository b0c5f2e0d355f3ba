//! The cold tier in a bucket of S3, or of a store that speaks like it.
//!
//! Invariant: a store that ignores conditions on writes is refused, because nothing would fence an old owner there.

use std::net::Ipv4Addr;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::units::Millis;
use holdfast_runtime::clock::instant;
use holdfast_runtime::http_client::{HttpClient, HttpFailure, Trust};
use holdfast_runtime::secret::Secret;
use http_body_util::BodyExt;
use hyper::{Request, Uri};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, S3ConditionalPut};
use object_store::client::{
    ClientOptions, HttpClient as StoreClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpService,
};
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, RetryConfig};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::file_store::FileStore;
use super::parquet_folder::ObjectFolder;
use super::s3_check::{self, ABSENCE};
use super::s3_errors::ShortErrors;
use super::s3_expiry::ExpiryNotices;
use super::s3_role::RoleSource;

/// Longer than any file.
const ANSWER_BYTES: usize = 1 << 30;

/// The `[tiers.cold.s3]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// `s3://bucket/folder`. Filled in from `[tiers.cold]`.
    #[serde(skip)]
    pub url: String,
    /// Empty: Amazon's, by region.
    pub endpoint: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: Option<Secret>,
    /// Of temporary keys.
    pub session_token: Option<Secret>,
    /// The role of the pod, task or machine gives the keys.
    pub instance_role: bool,
    /// The bucket's name is a part of the host, and not of the path.
    pub virtual_hosted: bool,
    /// PEM file with the authority that signed the endpoint's certificate. Without it: the system's.
    pub authority: Option<PathBuf>,
    /// For one request.
    pub deadline: Millis,
}

/// Why a bucket cannot be used.
#[derive(Debug, Error)]
pub enum S3Error {
    #[error("[tiers.cold] {key}: {reason}")]
    Setting { key: &'static str, reason: String },
    #[error("[tiers.cold] the bucket cannot be used: {0}")]
    Store(String),
    /// It may work later.
    #[error("[tiers.cold] cannot reach the bucket: {0}")]
    Away(String),
    #[error(
        "[tiers.cold] cold storage ignores conditions on writes (If-None-Match: *) or refuses them, so two writers \
         could destroy each other's files; use a service or a version that honours them"
    )]
    Unconditional,
    #[error(
        "[tiers.cold] cold storage {0}, so files could be taken for lost; use a service with the consistency of Amazon S3"
    )]
    Unfit(&'static str),
}

fn wrong(key: &'static str, reason: impl Into<String>) -> S3Error {
    S3Error::Setting { key, reason: reason.into() }
}

pub fn is_url(url: &str) -> bool {
    parts(url).is_ok()
}

/// The bucket and the folder in it.
fn parts(url: &str) -> Result<(String, String), S3Error> {
    let bad = || wrong("url", "an address like s3://bucket/folder is needed");
    let rest = url.strip_prefix("s3://").ok_or_else(bad)?;
    let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || bucket.contains(['@', ':', '?']) {
        return Err(bad());
    }
    Ok((bucket.to_owned(), folder.trim_matches('/').to_owned()))
}

/// `None`: Amazon's.
fn endpoint(settings: &Settings, bucket: &str) -> Result<Option<String>, S3Error> {
    if settings.endpoint.is_empty() {
        return Ok(None);
    }
    let bad = || wrong("s3.endpoint", "an address like https://host:9000 is needed");
    let address: Uri = settings.endpoint.parse().map_err(|_| bad())?;
    let (Some(scheme @ ("http" | "https")), Some(host)) = (address.scheme_str(), address.host()) else {
        return Err(bad());
    };
    let text = settings.endpoint.trim_end_matches('/');
    if !settings.virtual_hosted {
        return Ok(Some(text.to_owned()));
    }
    if host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok() {
        return Err(wrong("s3.virtual_hosted", "needs an endpoint with a host's name, not an IP address"));
    }
    Ok(Some(format!("{scheme}://{bucket}.{}", &text[scheme.len() + "://".len()..])))
}

fn with_role(builder: AmazonS3Builder, source: RoleSource) -> AmazonS3Builder {
    let given = match source {
        RoleSource::WebIdentity { token_file, role, session, sts } => vec![
            (Key::WebIdentityTokenFile, Some(token_file)),
            (Key::RoleArn, Some(role)),
            (Key::RoleSessionName, Some(session)),
            (Key::StsEndpoint, sts),
        ],
        RoleSource::Task { path } => vec![(Key::ContainerCredentialsRelativeUri, Some(path))],
        RoleSource::Pod { url, token_file } => vec![
            (Key::ContainerCredentialsFullUri, Some(url)),
            (Key::ContainerAuthorizationTokenFile, Some(token_file)),
        ],
        RoleSource::Machine { metadata } => vec![(Key::MetadataEndpoint, metadata)],
    };
    let given = given.into_iter().filter_map(|(key, value)| Some((key, value?)));
    given.fold(builder, |builder, (key, value)| builder.with_config(key, value))
}

/// Connections to a bucket.
pub struct S3Bucket {
    /// With the folder.
    recipe: Box<(AmazonS3Builder, String)>,
    store: Arc<PrefixStore<AmazonS3>>,
    deadline: Millis,
    expiry: Arc<ExpiryNotices>,
}

impl S3Error {
    /// Does the configuration have to change?
    pub fn is_config(&self) -> bool {
        matches!(self, Self::Setting { .. })
    }

    /// Can a retry succeed without any change by an operator?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Away(_))
    }
}

impl S3Bucket {
    /// Opens no connection. `secrets`: the folder that relative file names start from.
    pub fn new(settings: &Settings, secrets: &FilePath) -> Result<Self, S3Error> {
        let role = settings.instance_role.then(|| RoleSource::of(&|name| std::env::var(name).ok()));
        let role = role.transpose().map_err(|reason| wrong("s3.instance_role", reason))?;
        let client = |trust: Trust<'_>| {
            let tls = trust.tls().map_err(|error| wrong("s3.authority", error.to_string()))?;
            Ok(HttpClient::new(tls, settings.deadline.duration(), ANSWER_BYTES))
        };
        let uses_tls = !settings.endpoint.starts_with("http://");
        let authority = settings.authority.as_ref().map(|file| secrets.join(file));
        let bucket = client(match &authority {
            Some(file) if uses_tls => Trust::Authority(file),
            _ if uses_tls => Trust::System,
            _ => Trust::Nobody,
        })?;
        let tokens = match &role {
            Some(RoleSource::WebIdentity { sts, .. }) if sts.as_ref().is_none_or(|sts| sts.starts_with("https://")) => {
                client(Trust::System)?
            }
            _ => bucket.clone(),
        };
        let expiry = Arc::<ExpiryNotices>::default();
        let connector = Connector { bucket, tokens, expiry: expiry.clone() };
        Ok(Self { expiry, ..Self::through(settings, secrets, role, connector)? })
    }

    /// With the role that the environment names, and something that carries all requests.
    pub fn through(
        settings: &Settings,
        secrets: &FilePath,
        role: Option<RoleSource>,
        connector: impl HttpConnector,
    ) -> Result<Self, S3Error> {
        let reveal = |key, secret: &Option<Secret>| {
            let text = secret.as_ref().map(|secret| secret.reveal(secrets)).transpose();
            text.map_err(|error| wrong(key, error.to_string()))
        };
        let secret_key = reveal("s3.secret_key", &settings.secret_key)?;
        let session_token = reveal("s3.session_token", &settings.session_token)?;
        let (bucket, folder) = parts(&settings.url)?;
        let endpoint = endpoint(settings, &bucket)?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(&settings.region)
            .with_allow_http(true)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            // The tier's guard decides how often to try.
            .with_retry(RetryConfig {
                max_retries: 1,
                retry_timeout: settings.deadline.duration(),
                ..RetryConfig::default()
            })
            .with_virtual_hosted_style_request(settings.virtual_hosted)
            .with_http_connector(ShortErrors(connector));
        if let Some(endpoint) = endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        builder = match (settings.access_key.as_str(), secret_key, role) {
            (key, Some(secret), None) if !key.is_empty() => {
                let builder = builder.with_access_key_id(key).with_secret_access_key(secret);
                session_token.into_iter().fold(builder, AmazonS3Builder::with_token)
            }
            ("", None, Some(role)) if session_token.is_none() => with_role(builder, role),
            _ => return Err(wrong("s3.access_key", "access_key and secret_key are needed, or instance_role = true")),
        };
        let store = builder.clone().build().map_err(|error| S3Error::Store(error.to_string()))?;
        Ok(Self {
            store: Arc::new(PrefixStore::new(store, folder.clone())),
            deadline: settings.deadline,
            expiry: Arc::default(),
            recipe: Box::new((builder, folder)),
        })
    }

    pub fn files(&self) -> Arc<dyn FileStore> {
        Arc::new(ObjectFolder::new(self.store.clone(), Some(self.deadline.duration())).absent_by(ABSENCE))
    }

    /// For commands, which have no guard that retries. Each request still has the deadline.
    pub fn patient_files(self) -> Result<Arc<dyn FileStore>, S3Error> {
        let (builder, folder) = *self.recipe;
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(500), max_backoff: Duration::from_secs(5), base: 2.0 };
        let retry = RetryConfig { backoff, max_retries: 10, retry_timeout: self.deadline.duration() * 6 };
        let store = builder.with_retry(retry).build().map_err(|error| S3Error::Store(error.to_string()))?;
        Ok(Arc::new(ObjectFolder::new(PrefixStore::new(store, folder), None).absent_by(ABSENCE).in_parts_of(8 << 20)))
    }

    /// Refuses a store that lacks what the tier relies on. Gives advice.
    pub async fn check(&self) -> Result<Vec<String>, S3Error> {
        Ok(s3_check::check(&*self.store).await?.into_iter().chain(self.expiry()).collect())
    }

    /// Says that a lifecycle rule removes objects, if recent answers have shown one.
    pub fn expiry(&self) -> Option<String> {
        self.expiry.advice(instant())
    }
}

/// Brings the store's requests to our clients.
#[derive(Debug, Clone)]
struct Connector {
    bucket: HttpClient,
    /// For the token service, whose certificate is not of the endpoint's authority.
    tokens: HttpClient,
    expiry: Arc<ExpiryNotices>,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<StoreClient> {
        Ok(StoreClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let is_for_token = head.uri.query().is_some_and(|query| query.contains("Action=AssumeRoleWithWebIdentity"));
        let client = if is_for_token { &self.tokens } else { &self.bucket };
        let answer = client.request(Request::from_parts(head, body)).await.map_err(|failure| {
            let kind = match failure {
                HttpFailure::Late(_) => HttpErrorKind::Timeout,
                HttpFailure::TooLong(_) => HttpErrorKind::Decode,
                HttpFailure::Failed(_) => HttpErrorKind::Request,
            };
            HttpError::new(kind, failure)
        })?;
        self.expiry.note(instant(), answer.headers());
        Ok(answer.map(Into::into))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_bucket_and_folder() {
        let found = |url| parts(url).ok();
        assert_eq!(found("s3://shop/cold/"), Some(("shop".into(), "cold".into())));
        assert_eq!(found("s3://shop"), Some(("shop".into(), String::new())));
        for bad in ["", "shop/cold", "https://shop", "s3://", "s3://key:secret@shop"] {
            assert_eq!(found(bad), None, "{bad}");
        }
    }
}
