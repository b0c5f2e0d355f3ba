//! The services behind tiers that are not embedded: checks their setup, and measures how full they are.
//!
//! Invariant: a node starts without a service that cannot be reached, and logs that. It does not start with a service
//! whose setup is wrong; the error says what to change.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, try_join_all};
use holdfast_admin::status::service_redundancy::ServiceRedundancy;
use holdfast_config::{Config, TierKind};
use holdfast_model::catalog::Catalog;
use holdfast_model::mode::Tier;
use holdfast_model::report::{DOCUMENTS, EXPIRY, TierReport};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::Sink;
use holdfast_tiers::TierError;
use holdfast_tiers::cache::AnswerCache;
use holdfast_tiers::cold::cut_files::CutFiles;
use holdfast_tiers::cold::elasticsearch::{Elasticsearch, ElasticsearchError};
use holdfast_tiers::cold::elasticsearch_documents::ElasticsearchDocuments;
use holdfast_tiers::cold::file_store::FileStore;
use holdfast_tiers::cold::hbase::{Hbase, HbaseError};
use holdfast_tiers::cold::parquet_documents::DOCUMENTS_WAIT;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::cold::s3::{S3Bucket, S3Error};
use holdfast_tiers::hot::sharded::{self, Shard};
use holdfast_tiers::kv::Kv;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::mq::s3::LogBucket;
use holdfast_tiers::replicas::Replicas;
use thiserror::Error;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::drivers::{self, Driver, DriverError};
use super::leader_probe::ReachLeaders;
use super::record_store;
use super::service_agreement::NO_ID;

/// Long, since it costs a service something to tell its size.
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);
/// For a service that cannot be reached.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A start waits so long for a service that hangs. The node's tasks have to wait, too.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Used bytes and their limit, where known.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ServiceUsage {
    pub used_bytes: Option<u64>,
    pub limit_bytes: Option<u64>,
}

/// Why a service cannot be used.
#[derive(Debug, Error)]
pub enum ExternalError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    S3(#[from] S3Error),
    #[error(transparent)]
    Elasticsearch(#[from] ElasticsearchError),
    #[error(transparent)]
    Hbase(#[from] HbaseError),
    #[error(transparent)]
    Tier(#[from] TierError),
}

impl ExternalError {
    /// Does the configuration have to change?
    pub fn is_config(&self) -> bool {
        match self {
            Self::Driver(error) => error.is_config(),
            Self::S3(error) => error.is_config(),
            Self::Elasticsearch(error) => error.is_config(),
            Self::Hbase(error) => error.is_config(),
            Self::Tier(_) => false,
        }
    }

    /// Can a retry succeed without any change by an operator?
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Driver(error) => error.is_retryable(),
            Self::S3(error) => error.is_retryable(),
            Self::Elasticsearch(error) => error.is_retryable(),
            Self::Hbase(error) => error.is_retryable(),
            Self::Tier(error) => error.is_retryable(),
        }
    }
}

/// What adapters are made from.
pub struct AdapterDeps<'a> {
    pub config: &'a Config,
    pub catalog: &'a Catalog,
    /// The folder that relative file names in the configuration start from.
    pub secrets: &'a Path,
    pub clock: &'a Clock,
}

/// The services that the configuration names.
#[derive(Clone, Default)]
pub struct Externals {
    pub mq: Option<Arc<dyn Mq>>,
    pub(super) mq_leaders: Option<ReachLeaders>,
    /// mq in a bucket. Roles use it through the store.
    pub log: Option<LogBucket>,
    pub kv: Option<Arc<dyn Kv>>,
    pub hot_shards: Vec<Shard>,
    pub cache: Option<Arc<dyn Sink>>,
    /// In the cache's service.
    pub answers: Option<Arc<dyn AnswerCache>>,
    pub cold: Option<Arc<ParquetStore>>,
    /// Cold's rows as documents, and their server's address. No tier needs them, so they keep no node from starting.
    pub documents: Option<(ElasticsearchDocuments, String)>,
    pub all: Vec<Arc<External>>,
}

pub struct External {
    pub tier: Tier,
    pub kind: TierKind,
    pub address: String,
    pub(super) adapter: Adapter,
    state: Mutex<ServiceState>,
}

pub(super) enum Adapter {
    #[cfg_attr(not(feature = "drivers"), expect(dead_code))]
    Driver(Driver),
    S3(S3Bucket),
    Elasticsearch(Elasticsearch),
    Hbase(Hbase),
}

/// As of the last check.
#[derive(Debug, Clone, Default)]
struct ServiceState {
    usage: ServiceUsage,
    replicas: Option<Replicas>,
    is_lost: bool,
    /// What an operator has to change. The circuit breaker reports whether the service can be reached.
    setup_error: Option<String>,
}

impl ServiceState {
    fn failed(&mut self, error: &ExternalError) {
        self.is_lost = true;
        self.replicas = None;
        self.setup_error = Some(error).filter(|error| !error.is_retryable()).map(ToString::to_string);
    }
}

impl Externals {
    /// Makes the adapters, without any connection.
    pub fn open(deps: &AdapterDeps<'_>) -> Result<Self, ExternalError> {
        let tiers = &deps.config.tiers;
        let partitions = deps.config.cluster.partitions;
        let mut services = Self::default();
        if tiers.mq.kind == TierKind::S3 {
            let settings = tiers.for_log();
            let bucket = S3Bucket::new(&settings, deps.secrets)?;
            services.log = Some(LogBucket::new(bucket.files(), partitions));
            services.all.push(External::new(Tier::Mq, TierKind::S3, settings.url, Adapter::S3(bucket)));
        }
        drivers::open(deps, &mut services)?;
        services.open_cold(deps)?;
        Ok(services)
    }

    pub fn hot(&self) -> Option<Arc<dyn Sink>> {
        sharded::join(self.hot_shards.clone())
    }

    fn open_cold(&mut self, deps: &AdapterDeps<'_>) -> Result<(), ExternalError> {
        let AdapterDeps { config, catalog, secrets, clock } = deps;
        let (tiers, partitions) = (&config.tiers, config.cluster.partitions);
        let cold = |files: Arc<dyn FileStore>, documents: Option<&ElasticsearchDocuments>| {
            let limits = (tiers.cold.memory.bytes(), super::cores());
            let store = ParquetStore::shared(files, partitions, catalog, limits);
            Arc::new(match documents {
                Some(documents) => store.with_documents(Arc::new(documents.clone()), DOCUMENTS_WAIT),
                None => store,
            })
        };
        if tiers.cold.kind == TierKind::S3 {
            let bucket = S3Bucket::new(&tiers.cold.for_s3(), secrets)?;
            self.cold = Some(cold(bucket.files(), None));
            self.all.push(External::new(Tier::Cold, TierKind::S3, tiers.cold.url.clone(), Adapter::S3(bucket)));
        }
        if tiers.cold.kind == TierKind::Elasticsearch {
            let engine = Elasticsearch::new(&tiers.cold.for_elasticsearch(), secrets, (*clock).clone())?;
            let documents = ElasticsearchDocuments::new(engine.clone(), catalog);
            let files = CutFiles::new(engine.clone(), tiers.cold.elasticsearch.cut_above.bytes());
            self.cold = Some(cold(Arc::new(files), Some(&documents)));
            self.documents = Some((documents, tiers.cold.url.clone()));
            let (address, adapter) = (tiers.cold.url.clone(), Adapter::Elasticsearch(engine));
            self.all.push(External::new(Tier::Cold, TierKind::Elasticsearch, address, adapter));
        }
        if tiers.cold.kind == TierKind::Hbase {
            let hbase = Hbase::new(&tiers.cold.for_hbase(), secrets)?;
            let index = tiers.cold.for_index().map(|index| Elasticsearch::new(&index, secrets, (*clock).clone()));
            let index = index.transpose().map_err(|error| error.at("url", "index"))?;
            let documents = index.map(|index| ElasticsearchDocuments::new(index, catalog));
            let files = CutFiles::new(hbase.clone(), tiers.cold.hbase.cut_above.bytes());
            self.cold = Some(cold(Arc::new(files), documents.as_ref()));
            self.documents = documents.map(|documents| (documents, tiers.cold.index.clone()));
            let (address, adapter) = (tiers.cold.url.clone(), Adapter::Hbase(hbase));
            self.all.push(External::new(Tier::Cold, TierKind::Hbase, address, adapter));
        }
        Ok(())
    }

    /// Fails if the setup of a service is wrong. A service that cannot be reached is no error: it may come back.
    pub async fn check(&self) -> Result<(), ExternalError> {
        try_join_all(self.all.iter().map(|service| service.check_at_start())).await.map(drop)
    }

    /// Equal for all nodes that use the same data. `None`: the service does not answer, or has no id yet.
    pub async fn id(&self, tier: Tier) -> Option<String> {
        match (tier, &self.all.iter().find(|service| service.tier == tier)?.adapter) {
            (_, Adapter::Driver(driver)) => driver.id().await,
            (Tier::Mq, _) => Some(self.log.as_ref()?.id(None).await.ok()?.to_string()),
            // A store without the record differs from one that has it.
            (Tier::Cold, _) => Some(
                record_store::read(&**self.cold.as_ref()?).await.ok()?.map_or(NO_ID.into(), |it| it.id.to_string()),
            ),
            _ => None,
        }
    }

    /// Of mq. 0: it has no topic, or that has no id. `None`: the service does not answer.
    pub async fn topic_id(&self) -> Option<u64> {
        match self.all.iter().find(|service| service.tier == Tier::Mq).map(|service| &service.adapter) {
            Some(Adapter::Driver(driver)) => driver.topic_id().await,
            _ => Some(0),
        }
    }

    /// Of all servers of a tier. `None`: it is embedded.
    pub fn report(&self, tier: Tier) -> Option<TierReport> {
        let reports = self.all.iter().filter(|service| service.tier == tier).map(|service| service.report());
        reports.reduce(|all, one| TierReport {
            used_bytes: all.used_bytes.zip(one.used_bytes).map(|(all, one)| all + one),
            trouble: one.trouble.and(all.trouble),
            ..all
        })
    }

    /// `None`: documents are written, or there are none.
    pub fn documents_report(&self) -> Option<TierReport> {
        Some(TierReport::further(Tier::Cold, DOCUMENTS, Some(self.cold.as_ref()?.documents_trouble()?)))
    }

    /// `None`: no bucket has announced a lifecycle rule.
    pub fn expiry_report(&self) -> Option<TierReport> {
        let expiry = |it: &Arc<External>| if let Adapter::S3(bucket) = &it.adapter { bucket.expiry() } else { None };
        Some(TierReport::further(Tier::Cold, EXPIRY, Some(self.all.iter().find_map(expiry)?)))
    }

    /// Keeps the state of the services up to date, for as long as the node runs.
    pub async fn watch(self) {
        futures::future::join_all(self.all.iter().map(|service| service.watch())).await;
    }
}

impl External {
    pub(super) fn new(tier: Tier, kind: TierKind, address: String, adapter: Adapter) -> Arc<Self> {
        Arc::new(Self { tier, kind, address, adapter, state: Mutex::default() })
    }

    /// Has its last check failed?
    pub(super) fn is_lost(&self) -> bool {
        lock(&self.state).is_lost
    }

    async fn check_at_start(&self) -> Result<(), ExternalError> {
        let (tier, kind, address) = (self.tier.name(), self.kind.name(), &self.address);
        match timeout(START_TIMEOUT, self.check()).await {
            Ok(Ok(advice)) => {
                info!(tier, kind, address, "service is reachable and its setup is right");
                advice.iter().for_each(|advice| warn!(tier, "{advice}"));
            }
            Ok(Err(error)) if error.is_retryable() => {
                warn!(tier, kind, %error, "cannot reach a service; starting without it and retrying");
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => {
                lock(&self.state).is_lost = true;
                warn!(tier, kind, address, "a service does not answer; starting without it and retrying");
            }
        }
        Ok(())
    }

    /// Checks the service's setup, and creates missing topics and tables. Returns advice on settings that could be
    /// better.
    pub async fn check(&self) -> Result<Vec<String>, ExternalError> {
        let checked = match &self.adapter {
            Adapter::Driver(driver) => driver.check().await.map_err(ExternalError::from),
            Adapter::S3(bucket) => bucket.check().await.map_err(ExternalError::from),
            Adapter::Elasticsearch(engine) => engine.check().await.map_err(ExternalError::from),
            Adapter::Hbase(hbase) => hbase.check().await.map_err(ExternalError::from),
        };
        let mut state = lock(&self.state);
        match &checked {
            Ok(_) => (state.is_lost, state.setup_error) = (false, None),
            Err(error) => state.failed(error),
        }
        drop(state);
        checked
    }

    /// `None`: its kind has no request for that.
    pub async fn replicas(&self) -> Option<Replicas> {
        if let Adapter::Driver(driver) = &self.adapter { Some(driver.replicas().await) } else { None }
    }

    /// As of the last check.
    pub fn redundancy(&self) -> ServiceRedundancy {
        let is_counted = matches!(self.adapter, Adapter::Driver(_));
        let replicas = lock(&self.state).replicas;
        ServiceRedundancy {
            tier: self.tier.name().to_owned(),
            kind: self.kind.name().to_owned(),
            address: self.address.clone(),
            needed: is_counted && matches!(self.tier, Tier::Mq | Tier::Kv),
            spare_replicas: if let Some(Replicas::Spare(count)) = replicas { Some(count) } else { None },
            unknown_because: match replicas {
                Some(Replicas::Spare(_)) => None,
                Some(Replicas::Hidden(reason)) => Some(reason.to_owned()),
                _ if is_counted => Some("it has not answered this node".to_owned()),
                _ => Some("replicas of this kind of service are not counted".to_owned()),
            },
        }
    }

    pub fn report(&self) -> TierReport {
        let ServiceState { usage: ServiceUsage { used_bytes, limit_bytes }, setup_error, .. } =
            lock(&self.state).clone();
        TierReport {
            tier: self.tier,
            kind: self.kind.name().to_owned(),
            holds: false,
            used_bytes,
            limit_bytes,
            calls: 0.0,
            trouble: setup_error,
        }
    }

    async fn watch(&self) {
        loop {
            let was_lost = lock(&self.state).is_lost;
            let measured = if was_lost { self.check().await.map(drop) } else { Ok(()) };
            let measured = match measured {
                Ok(()) => self.measure().await,
                Err(error) => Err(error),
            };
            let (tier, kind) = (self.tier.name(), self.kind.name());
            match &measured {
                Ok(usage) => {
                    let replicas = self.replicas().await;
                    *lock(&self.state) = ServiceState { usage: *usage, replicas, ..ServiceState::default() };
                    if was_lost {
                        info!(tier, kind, "service is back");
                    }
                }
                Err(error) => {
                    lock(&self.state).failed(error);
                    if !was_lost {
                        warn!(tier, kind, %error, "service failed");
                    }
                }
            }
            sleep(if measured.is_ok() { MEASURE_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    fn measure(&self) -> BoxFuture<'_, Result<ServiceUsage, ExternalError>> {
        async move {
            match &self.adapter {
                Adapter::Driver(driver) => Ok(driver.measure().await?),
                // To list all files only for their size would cost money.
                Adapter::S3(_) => Ok(ServiceUsage::default()),
                Adapter::Elasticsearch(engine) => {
                    Ok(ServiceUsage { used_bytes: Some(engine.used_bytes().await?), limit_bytes: None })
                }
                Adapter::Hbase(hbase) => {
                    hbase.check().await?;
                    Ok(ServiceUsage::default())
                }
            }
        }
        .boxed()
    }
}
