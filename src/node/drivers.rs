//! The tiers on Kafka, Redis and MySQL, whose drivers the demo's build leaves out (`drivers_missing`).
//!
//! Invariant: no other part of a node names their adapters.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use holdfast_config::{SecretError, TierKind};
use holdfast_model::mode::Tier;
use holdfast_tiers::TierError;
use holdfast_tiers::cache::redis::RedisCache;
use holdfast_tiers::hot::mysql::MysqlHot;
use holdfast_tiers::kv::redis::RedisKv;
use holdfast_tiers::mq::kafka::{KafkaMq, KafkaMqError};
use holdfast_tiers::mq::kafka_settings::Settings as KafkaSettings;
use holdfast_tiers::mysql_connector::MysqlPassword;
use holdfast_tiers::mysql_pool::MysqlError;
use holdfast_tiers::ownership::Ownership;
use holdfast_tiers::redis::dialer::RedisError;
use holdfast_tiers::redis::settings::RedisUrl;
use holdfast_tiers::redis::store::RedisStore;
use holdfast_tiers::replicas::Replicas;
use thiserror::Error;
use tokio::time::sleep;

use super::external::{Adapter, AdapterDeps, External, Externals, ServiceUsage};
use super::service_agreement::NO_ID;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Why one of these services cannot be used.
#[derive(Debug, Error)]
pub enum DriverError {
    #[error(transparent)]
    Kafka(#[from] KafkaMqError),
    #[error(transparent)]
    Redis(#[from] RedisError),
    #[error("[tiers.hot] {0}")]
    Mysql(#[from] MysqlError),
    #[error("[tiers.hot] password: {0}")]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Tier(#[from] TierError),
}

impl DriverError {
    pub fn is_config(&self) -> bool {
        match self {
            Self::Kafka(error) => matches!(error, KafkaMqError::Setting { .. } | KafkaMqError::Security(_)),
            Self::Redis(error) => matches!(error, RedisError::Setting { .. }),
            Self::Mysql(error) => matches!(error, MysqlError::Url(_)),
            Self::Secret(_) => true,
            Self::Tier(_) => false,
        }
    }

    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Kafka(error) => error.is_retryable(),
            Self::Redis(error) => error.is_retryable(),
            Self::Mysql(error) => error.is_retryable(),
            Self::Tier(error) => error.is_retryable(),
            Self::Secret(_) => false,
        }
    }
}

/// What checks and measures one service.
pub enum Driver {
    Kafka { mq: Arc<KafkaMq>, settings: Box<KafkaSettings>, folder: PathBuf, partitions: u16 },
    RedisKv { kv: Arc<RedisKv>, partitions: u16 },
    RedisCache { cache: Arc<RedisCache>, partitions: u16 },
    Mysql { hot: Arc<MysqlHot>, capture_ids: Vec<u32> },
}

/// Adds the adapters that the configuration names, without any connection.
pub fn open(deps: &AdapterDeps<'_>, services: &mut Externals) -> Result<(), DriverError> {
    let AdapterDeps { config, catalog, secrets, clock } = *deps;
    let tiers = &config.tiers;
    let partitions = config.cluster.partitions;
    let mut add =
        |tier, kind, address, driver| services.all.push(External::new(tier, kind, address, Adapter::Driver(driver)));
    let urls = |urls: &[RedisUrl]| urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if tiers.mq.kind == TierKind::Kafka {
        let settings = Box::new(tiers.mq.for_kafka());
        let mq = Arc::new(KafkaMq::open((*settings).clone(), partitions, secrets)?);
        services.mq = Some(mq.clone());
        let probed = mq.clone();
        services.mq_leaders = Some(Arc::new(move |timeout| {
            let mq = probed.clone();
            async move { mq.reach_leaders(timeout).await }.boxed()
        }));
        let address = settings.brokers.join(", ");
        add(
            Tier::Mq,
            TierKind::Kafka,
            address,
            Driver::Kafka { mq, settings, folder: secrets.to_path_buf(), partitions },
        );
    }
    if tiers.kv.kind == TierKind::Redis {
        let kv = Arc::new(RedisKv::new(&tiers.kv.for_redis(), secrets)?);
        services.kv = Some(kv.clone());
        add(Tier::Kv, TierKind::Redis, urls(&tiers.kv.urls), Driver::RedisKv { kv, partitions });
    }
    for mut settings in tiers.hot.for_mysql() {
        let password = tiers.hot.password.as_ref().map(|it| MysqlPassword::read(it, secrets)).transpose()?;
        let url = settings.url.clone();
        settings.tls_roots = settings.tls_roots.map(|file| secrets.join(file));
        let hot = Arc::new(MysqlHot::open(settings, password, partitions, catalog, clock.clone())?);
        services.hot_shards.push((url.clone(), hot.clone()));
        let capture_ids = config.sources.iter().map(|source| source.server_id()).collect();
        add(Tier::Hot, TierKind::Mysql, url, Driver::Mysql { hot, capture_ids });
    }
    if tiers.cache.kind == TierKind::Redis {
        let cache = Arc::new(RedisCache::new(&tiers.cache.for_redis(), tiers.cache.keep_days, secrets, clock.clone())?);
        services.cache = Some(cache.clone());
        services.answers = Some(cache.clone());
        add(Tier::Cache, TierKind::Redis, urls(&tiers.cache.urls), Driver::RedisCache { cache, partitions });
    }
    Ok(())
}

impl Driver {
    /// Creates missing topics and tables. Returns advice on settings that could be better.
    pub async fn check(&self) -> Result<Vec<String>, DriverError> {
        Ok(match self {
            Self::Kafka { settings, folder, partitions, .. } => KafkaMq::check(settings, *partitions, folder).await?,
            Self::RedisKv { kv, partitions } => kv.check(*partitions).await?,
            Self::RedisCache { cache, partitions } => cache.check(*partitions).await?,
            Self::Mysql { hot, .. } => hot.check().await.map(|()| Vec::new())?,
        })
    }

    /// `None`: the service does not answer, or has no id.
    pub async fn id(&self) -> Option<String> {
        match self {
            Self::Kafka { settings, folder, .. } => KafkaMq::id(settings, folder).await,
            Self::RedisKv { kv, .. } if self.ownership().may_change() => kv.id().await,
            Self::RedisKv { kv, .. } => kv.stored_id().await.map(|id| if id.is_empty() { NO_ID.into() } else { id }),
            Self::RedisCache { .. } | Self::Mysql { .. } => None,
        }
    }

    /// 0: the service has no topic, or that has no id. `None`: it does not answer.
    pub async fn topic_id(&self) -> Option<u64> {
        if let Self::Kafka { mq, .. } = self { mq.topic_id().await } else { Some(0) }
    }

    pub fn ownership(&self) -> &Arc<Ownership> {
        match self {
            Self::Kafka { mq, .. } => mq.ownership(),
            Self::RedisKv { kv, .. } => kv.store().ownership(),
            Self::RedisCache { cache, .. } => cache.store().ownership(),
            Self::Mysql { hot, .. } => hot.ownership(),
        }
    }

    /// Reads the stamp, and makes one if there is none.
    pub async fn stamp(&self) -> Result<(), DriverError> {
        match self {
            Self::Kafka { mq, .. } => mq.stamp().await?,
            Self::RedisKv { kv, .. } => kv.store().stamp().await?,
            Self::RedisCache { cache, .. } => cache.store().stamp().await?,
            Self::Mysql { hot, .. } => hot.stamp().await?,
        }
        Ok(())
    }

    pub async fn replicas(&self) -> Replicas {
        match self {
            Self::Kafka { settings, folder, .. } => KafkaMq::replicas(settings, folder).await,
            Self::RedisKv { kv, .. } => kv.store().replicas().await,
            Self::RedisCache { cache, .. } => cache.store().replicas().await,
            Self::Mysql { hot, capture_ids } => hot.replicas(capture_ids.clone()).await,
        }
    }

    /// Whether each primary answers, again and again. `None`: it is no Redis Cluster.
    pub fn probe_primaries(&self) -> Option<BoxStream<'static, Vec<(String, bool)>>> {
        let probe = match self {
            Self::RedisKv { kv, .. } => kv.store().primary_probe()?,
            Self::RedisCache { cache, .. } => cache.store().primary_probe()?,
            Self::Kafka { .. } | Self::Mysql { .. } => return None,
        };
        let rounds = stream::unfold(probe, |mut probe| async move {
            sleep(PROBE_INTERVAL).await;
            Some((probe.run().await, probe))
        });
        Some(rounds.boxed())
    }

    pub(super) async fn measure(&self) -> Result<ServiceUsage, DriverError> {
        match self {
            // Kafka has no request for the size that all versions support. The check shows at least that it answers.
            Self::Kafka { .. } => self.check().await.map(|_| ServiceUsage::default()),
            Self::RedisKv { kv, .. } => usage_of(kv.store()).await,
            Self::RedisCache { cache, .. } => usage_of(cache.store()).await,
            Self::Mysql { hot, .. } => {
                Ok(ServiceUsage { used_bytes: Some(hot.usage().await?.disk_bytes), limit_bytes: None })
            }
        }
    }
}

async fn usage_of(store: &RedisStore) -> Result<ServiceUsage, DriverError> {
    let servers = store.servers().await?;
    let limit = servers.iter().map(|server| server.limit_bytes).sum();
    Ok(ServiceUsage {
        used_bytes: Some(servers.iter().map(|server| server.used_bytes).sum()),
        limit_bytes: Some(limit).filter(|limit| *limit > 0),
    })
}
