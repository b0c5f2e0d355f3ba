//! Makes the library's client for a bucket's provider out of `[tiers.cold.s3]`.
//!
//! Invariant: only the keys that the settings name are used. The library never looks for others on the machine.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use holdfast_runtime::secret::Secret;
use hyper::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, S3ConditionalPut};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{ClientOptions, HttpConnector};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ObjectStore, RetryConfig};

use super::s3::{S3Error, Settings, wrong};
use super::s3_address::{BucketAddress, BucketProvider};
use super::s3_alibaba::AlibabaConditions;
use super::s3_role::RoleSource;

/// A client, but for how often it retries.
pub enum BucketRecipe {
    Amazon(AmazonS3Builder),
    Google(GoogleCloudStorageBuilder),
    Azure(MicrosoftAzureBuilder),
}

/// The settings, with their secrets as text.
pub struct BucketLogin<'a> {
    address: &'a BucketAddress,
    settings: &'a Settings,
    endpoint: Option<String>,
    secret_key: Option<String>,
    session_token: Option<String>,
}

impl<'a> BucketLogin<'a> {
    /// `secrets`: the folder that relative file names start from.
    pub fn new(address: &'a BucketAddress, settings: &'a Settings, secrets: &Path) -> Result<Self, S3Error> {
        let reveal = |key, secret: &Option<Secret>| {
            let text = secret.as_ref().map(|secret| secret.reveal(secrets)).transpose();
            text.map_err(|error| wrong(key, error.to_string()))
        };
        Ok(Self {
            address,
            settings,
            secret_key: reveal("s3.secret_key", &settings.secret_key)?,
            session_token: reveal("s3.session_token", &settings.session_token)?,
            endpoint: endpoint(settings, &address.bucket)?,
        })
    }

    pub fn recipe(&self, role: Option<RoleSource>, connector: impl HttpConnector) -> Result<BucketRecipe, S3Error> {
        Ok(match self.address.provider {
            BucketProvider::Amazon => BucketRecipe::Amazon(self.amazon(role)?.with_http_connector(connector)),
            BucketProvider::Google => BucketRecipe::Google(self.google()?.with_http_connector(connector)),
            BucketProvider::Azure => BucketRecipe::Azure(self.azure()?.with_http_connector(connector)),
            BucketProvider::Alibaba => BucketRecipe::Amazon(self.alibaba(connector)?),
        })
    }

    fn amazon(&self, role: Option<RoleSource>) -> Result<AmazonS3Builder, S3Error> {
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&self.address.bucket)
            .with_region(&self.settings.region)
            .with_allow_http(true)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_virtual_hosted_style_request(self.settings.virtual_hosted);
        let builder = self.endpoint.iter().fold(builder, AmazonS3Builder::with_endpoint);
        match (self.settings.access_key.as_str(), &self.secret_key, role) {
            (key, Some(secret), None) if !key.is_empty() => {
                let builder = builder.with_access_key_id(key).with_secret_access_key(secret);
                Ok(self.session_token.iter().fold(builder, AmazonS3Builder::with_token))
            }
            ("", None, Some(role)) if self.session_token.is_none() => Ok(with_role(builder, role)),
            _ => Err(wrong("s3.access_key", "access_key and secret_key are needed, or instance_role = true")),
        }
    }

    fn alibaba(&self, connector: impl HttpConnector) -> Result<AmazonS3Builder, S3Error> {
        if self.endpoint.is_none() {
            return Err(wrong("s3.endpoint", "an address like https://s3.oss-cn-hangzhou.aliyuncs.com is needed"));
        }
        let key_id = self.settings.access_key.clone();
        let secret_key = self.secret_key.clone().filter(|_| !key_id.is_empty());
        let secret_key = secret_key.ok_or_else(|| wrong("s3.access_key", "access_key and secret_key are needed"))?;
        let keys = AwsCredential { key_id, secret_key, token: self.session_token.clone() };
        let connector = AlibabaConditions::new(connector, keys, &self.settings.region);
        Ok(self.amazon(None)?.with_disable_bulk_delete(true).with_http_connector(connector))
    }

    fn google(&self) -> Result<GoogleCloudStorageBuilder, S3Error> {
        if !self.settings.access_key.is_empty() {
            return Err(wrong("s3.access_key", "is not for gs://, where secret_key names the account; remove it"));
        }
        let needed = "the key of a service account is needed, such as { file = \"key.json\" }";
        let builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(&self.address.bucket)
            .with_service_account_key(self.only_secret_key(needed)?)
            .with_client_options(ClientOptions::new().with_allow_http(true));
        Ok(self.endpoint.iter().fold(builder, |builder, url| builder.with_base_url(url)))
    }

    fn azure(&self) -> Result<MicrosoftAzureBuilder, S3Error> {
        if self.settings.access_key.is_empty() {
            return Err(wrong("s3.access_key", "the name of the storage account is needed"));
        }
        let builder = MicrosoftAzureBuilder::new()
            .with_container_name(&self.address.bucket)
            .with_account(&self.settings.access_key)
            .with_access_key(self.only_secret_key("a key of the storage account is needed")?)
            .with_allow_http(true);
        Ok(self.endpoint.iter().cloned().fold(builder, MicrosoftAzureBuilder::with_endpoint))
    }

    /// Google's and Azure's clients would ignore the other settings.
    fn only_secret_key(&self, needed: &str) -> Result<&str, S3Error> {
        let unused = "is only for s3:// and oss://; remove it";
        if self.session_token.is_some() {
            return Err(wrong("s3.session_token", unused));
        }
        if self.settings.virtual_hosted {
            return Err(wrong("s3.virtual_hosted", unused));
        }
        self.secret_key.as_deref().ok_or_else(|| wrong("s3.secret_key", needed))
    }
}

impl BucketRecipe {
    pub fn build(&self, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, S3Error> {
        // The library's reason may quote the key.
        let no_key = |what: &str| wrong("s3.secret_key", format!("is not {what}"));
        Ok(match self {
            Self::Amazon(builder) => {
                Arc::new(builder.clone().with_retry(retry).build().map_err(|error| S3Error::Store(error.to_string()))?)
            }
            Self::Google(builder) => Arc::new(
                builder.clone().with_retry(retry).build().map_err(|_| no_key("the JSON key of a service account"))?,
            ),
            Self::Azure(builder) => Arc::new(
                builder.clone().with_retry(retry).build().map_err(|_| no_key("a storage account's key, in Base64"))?,
            ),
        })
    }
}

/// `None`: the provider's own.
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
