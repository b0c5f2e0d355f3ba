//! The cold tier in a bucket: of S3 or a store that speaks like it, of Google, Azure or Alibaba.
//!
//! Invariant: a store that ignores conditions on writes is refused, because nothing would fence an old owner there.

use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::units::Millis;
use holdfast_runtime::clock::instant;
use holdfast_runtime::http_client::{HttpClient, HttpFailure, Trust};
use holdfast_runtime::secret::Secret;
use http_body_util::BodyExt;
use hyper::Request;
use object_store::client::{
    ClientOptions, HttpClient as StoreClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpService,
};
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::file_store::FileStore;
use super::parquet_folder::ObjectFolder;
use super::s3_address::{self, BucketAddress, BucketProvider};
use super::s3_check;
use super::s3_client::{BucketLogin, BucketRecipe};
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
    /// Empty: the provider's own.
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
         could destroy each other's files; use a service or a version that honours them. Google's and Alibaba's \
         need a url with gs:// or oss://, and Alibaba's a bucket that never had versioning"
    )]
    Unconditional,
    #[error(
        "[tiers.cold] cold storage {0}, so files could be taken for lost; use a service with the consistency of Amazon S3"
    )]
    Unfit(&'static str),
}

pub(super) fn wrong(key: &'static str, reason: impl Into<String>) -> S3Error {
    S3Error::Setting { key, reason: reason.into() }
}

fn address(settings: &Settings) -> Result<BucketAddress, S3Error> {
    let address = BucketAddress::parse(&settings.url).ok_or_else(|| wrong("url", s3_address::NEEDED))?;
    if settings.instance_role && address.provider != BucketProvider::Amazon {
        return Err(wrong("s3.instance_role", "is only for s3://; give secret_key instead"));
    }
    Ok(address)
}

/// Connections to a bucket.
pub struct S3Bucket {
    address: BucketAddress,
    recipe: Box<BucketRecipe>,
    store: Arc<dyn ObjectStore>,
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
        let address = address(settings)?;
        let recipe = Box::new(BucketLogin::new(&address, settings, secrets)?.recipe(role, ShortErrors(connector))?);
        // The tier's guard decides how often to try.
        let retry =
            RetryConfig { max_retries: 1, retry_timeout: settings.deadline.duration(), ..RetryConfig::default() };
        let store = Arc::new(PrefixStore::new(recipe.build(retry)?, address.folder.as_str()));
        Ok(Self { address, recipe, store, deadline: settings.deadline, expiry: Arc::default() })
    }

    pub fn files(&self) -> Arc<dyn FileStore> {
        let files = ObjectFolder::new(self.store.clone(), Some(self.deadline.duration()));
        Arc::new(files.absent_by(self.address.provider.absence()))
    }

    /// For commands, which have no guard that retries. Each request still has the deadline.
    pub fn patient_files(self) -> Result<Arc<dyn FileStore>, S3Error> {
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(500), max_backoff: Duration::from_secs(5), base: 2.0 };
        let retry = RetryConfig { backoff, max_retries: 10, retry_timeout: self.deadline.duration() * 6 };
        let store: Arc<dyn ObjectStore> = Arc::new(PrefixStore::new(self.recipe.build(retry)?, self.address.folder));
        Ok(Arc::new(ObjectFolder::new(store, None).absent_by(self.address.provider.absence()).in_parts_of(8 << 20)))
    }

    /// Refuses a store that lacks what the tier relies on. Gives advice.
    pub async fn check(&self) -> Result<Vec<String>, S3Error> {
        Ok(s3_check::check(&*self.store, self.address.provider).await?.into_iter().chain(self.expiry()).collect())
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
