//! The tiers that this node's roles use. Each is a service, embedded in this process, or embedded in the node with the
//! role store.
//!
//! Invariant: roles cannot tell the difference. The process with the embedded tiers serves them to other nodes and
//! flushes them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use holdfast_model::block::MetricTableId;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Tier;
use holdfast_model::report::TierReport;
use holdfast_model::task::Role;
use holdfast_runtime::watchdog_service;
use holdfast_tiers::cache::AnswerCache;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cache::memory_answers::MemoryAnswers;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::cold::{self, Cold};
use holdfast_tiers::guard::guarded_service;
use holdfast_tiers::hot::embedded::EmbeddedHot;
use holdfast_tiers::hot::embedded_retention::{HotRetention, SMALL_STORE_BYTES};
use holdfast_tiers::kv::Kv;
use holdfast_tiers::kv::embedded::EmbeddedKv;
use holdfast_tiers::mq::embedded::EmbeddedMq;
use holdfast_tiers::mq::{Mq, Offset};
use holdfast_tiers::remote::client::RemoteStore;
use holdfast_tiers::remote::cold::RemoteCold;
use holdfast_tiers::remote::kv::RemoteKv;
use holdfast_tiers::remote::mq::RemoteMq;
use holdfast_tiers::remote::server::server_service::LocalTiers;
use holdfast_tiers::remote::sink::RemoteSink;
use holdfast_tiers::sled::reopening_service::Reopening;
use holdfast_tiers::{Sink, TierError};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::NodeError;
use super::external::{AdapterDeps, Externals};
use super::tier_guards::{TierGuards, probe_scope};

const COMPACTION_POLL: Duration = Duration::from_secs(5);

/// Each tier behind its circuit breaker.
#[derive(Clone)]
pub struct Tiers {
    pub mq: Arc<dyn Mq>,
    pub kv: Arc<dyn Kv>,
    pub hot: Arc<dyn Sink>,
    pub cache: Arc<dyn Sink>,
    /// In the cache tier.
    pub answers: Arc<dyn AnswerCache>,
    pub cold: Arc<dyn Cold>,
    pub guards: TierGuards,
    /// For other nodes, without circuit breakers: each node has its own.
    local: LocalTiers,
    embedded: EmbeddedTiers,
    services: Externals,
}

/// The tiers that are embedded in this process.
#[derive(Clone, Default)]
struct EmbeddedTiers {
    mq: Option<Arc<Reopening<EmbeddedMq>>>,
    kv: Option<Arc<Reopening<EmbeddedKv>>>,
    hot: Option<Arc<Reopening<EmbeddedHot>>>,
    cache: Option<Arc<MemoryCache>>,
    cold: Option<Arc<ParquetStore>>,
}

/// Where embedded tiers are.
pub enum Store<'a> {
    /// In this folder.
    Here(&'a Path),
    /// On another node.
    At(Arc<RemoteStore>),
}

impl Tiers {
    /// For a node with these roles. Fails if a service can be reached and cannot be used as it is.
    pub async fn open(store: Store<'_>, deps: AdapterDeps<'_>, roles: &BTreeSet<Role>) -> Result<Self, NodeError> {
        let services = Externals::open(&deps)?;
        services.check().await?;
        let (partitions, tiers) = (deps.config.cluster.partitions, &deps.config.tiers);
        let mut embedded = EmbeddedTiers::default();
        let mq: Arc<dyn Mq> = match (&services.mq, &store) {
            (Some(kafka), _) => kafka.clone(),
            (None, Store::At(store)) => Arc::new(RemoteMq::start(store)),
            (None, Store::Here(folder)) => {
                let cache_bytes = tiers.mq.page_cache.bytes();
                let open = move |dir: &Path| EmbeddedMq::open(dir, partitions, cache_bytes);
                embedded.mq.insert(Reopening::open("mq", folder.join("mq"), open)?).clone()
            }
        };
        let kv: Arc<dyn Kv> = match (&services.kv, &store) {
            (Some(redis), _) => redis.clone(),
            (None, Store::At(store)) => Arc::new(RemoteKv::new(store)),
            (None, Store::Here(folder)) => {
                let cache_bytes = tiers.kv.page_cache.bytes();
                let open = move |dir: &Path| EmbeddedKv::open(dir, partitions, cache_bytes);
                embedded.kv.insert(Reopening::open("kv", folder.join("kv"), open)?).clone()
            }
        };
        let hot: Arc<dyn Sink> = match (&services.hot, &store) {
            (Some(mysql), _) => mysql.clone(),
            (None, Store::At(store)) => Arc::new(RemoteSink::hot(store)),
            (None, Store::Here(folder)) => embedded.hot.insert(open_hot(folder, &deps)?).clone(),
        };
        let cache: Arc<dyn Sink> = match (&services.cache, &store) {
            (Some(redis), _) => redis.clone(),
            (None, Store::At(store)) => Arc::new(RemoteSink::cache(store)),
            (None, Store::Here(_)) => {
                let cache = MemoryCache::new(partitions, tiers.cache.memory_limit.bytes());
                embedded.cache.insert(Arc::new(cache)).clone()
            }
        };
        let answers: Arc<dyn AnswerCache> = match (&services.cache, &store) {
            (Some(redis), _) => redis.clone(),
            (None, Store::At(store)) => Arc::new(RemoteSink::cache(store)),
            // Twice: while answers are replaced, old and new ones may be there together.
            (None, Store::Here(_)) => {
                Arc::new(MemoryAnswers::new(deps.config.query.ahead_memory.bytes().saturating_mul(2)))
            }
        };
        let cold: Arc<dyn Cold> = match (&services.cold, &store) {
            (Some(service), _) => service.clone(),
            (None, Store::At(store)) => Arc::new(RemoteCold::new(store, deps.catalog)),
            (None, Store::Here(folder)) => {
                let files = (tiers.cold.memory.bytes(), super::cores());
                let cold = cold::embedded::open_in(folder, partitions, deps.catalog, files)?;
                embedded.cold.insert(Arc::new(cold)).clone()
            }
        };
        let guards = TierGuards::new(deps.config.breaker, deps.clock);
        let [of_mq, of_kv, of_hot, of_cache, of_cold] = guards.all();
        let probes = |tier| probe_scope(roles, tier, partitions);
        let table = deps.catalog.metric_tables().first().map_or(MetricTableId(0), |table| table.id);
        Ok(Self {
            mq: guarded_service::mq(&mq, of_mq, probes(Tier::Mq)),
            kv: guarded_service::kv(&kv, of_kv, probes(Tier::Kv)),
            hot: guarded_service::sink(&hot, of_hot, probes(Tier::Hot), table),
            cache: guarded_service::sink(&cache, of_cache, probes(Tier::Cache), table),
            answers: guarded_service::answers(&answers, of_cache),
            cold: guarded_service::cold(&cold, of_cold, probes(Tier::Cold), table),
            local: LocalTiers { mq, kv, hot, cache, answers, cold, partitions },
            guards,
            embedded,
            services,
        })
    }

    /// The tiers as this process serves them to other nodes.
    pub fn local(&self) -> LocalTiers {
        self.local.clone()
    }

    /// Is any tier embedded in this process?
    pub fn holds_any(&self) -> bool {
        let EmbeddedTiers { mq, kv, hot, cache, cold } = &self.embedded;
        mq.is_some() || kv.is_some() || hot.is_some() || cache.is_some() || cold.is_some()
    }

    pub fn holds_cold(&self) -> bool {
        self.embedded.cold.is_some()
    }

    /// Otherwise only a node with the role store has it.
    pub fn is_cold_a_service(&self) -> bool {
        self.services.cold.is_some()
    }

    pub fn reports(&self) -> Vec<TierReport> {
        let EmbeddedTiers { mq, kv, hot, cache, cold } = &self.embedded;
        let disk = |tier, used: Option<u64>| embedded_report(tier, used.is_some(), used, None);
        let cached = cache.as_ref().map(|cache| cache.usage());
        let embedded = vec![
            disk(Tier::Mq, mq.as_ref().map(|mq| mq.now().map_or(0, |mq| mq.usage().disk_bytes))),
            disk(Tier::Kv, kv.as_ref().map(|kv| kv.now().map_or(0, |kv| kv.usage().disk_bytes))),
            disk(Tier::Hot, hot.as_ref().map(|hot| hot.now().map_or(0, |hot| hot.usage().disk_bytes))),
            embedded_report(Tier::Cache, cached.is_some(), cached.map(|it| it.bytes), cached.map(|it| it.limit_bytes)),
            disk(Tier::Cold, cold.as_ref().map(|cold| cold.usage().disk_bytes)),
        ];
        let service = |report: TierReport| {
            let service = self.services.all.iter().find(|service| service.tier == report.tier);
            let report = service.map_or(report, |service| service.report());
            let trouble = self.guards.trouble(report.tier).or(report.trouble);
            TierReport { trouble, ..report }
        };
        embedded.into_iter().map(service).chain(self.services.documents_report()).collect()
    }

    /// Keeps the reports of the services up to date, and shows the watchdog that the embedded stores work, for as long as the node
    /// runs. A store that fails does not hang.
    pub async fn watch(self) {
        let stores = async {
            if self.holds_any() {
                watchdog_service::watch("the flush of the embedded stores".to_owned(), || self.flush()).await;
            }
        };
        futures::join!(self.services.clone().watch(), stores, self.compact_hot());
    }

    /// Once: later days only take the room of those that expire.
    async fn compact_hot(&self) {
        let Some(hot) = &self.embedded.hot else { return };
        while !hot.now().is_ok_and(|hot| hot.has_dropped_history()) {
            sleep(COMPACTION_POLL).await;
        }
        if let Err(error) = hot.purge().await {
            warn!(%error, "cannot compact hot; its files stay larger than they need to be");
        }
    }

    /// Do the disks of the embedded tiers work, and have room?
    pub async fn can_write(&self) -> bool {
        let EmbeddedTiers { mq, kv, hot, .. } = self.embedded.clone();
        let can_write = move || {
            mq.is_none_or(|mq| mq.can_write())
                && kv.is_none_or(|kv| kv.can_write())
                && hot.is_none_or(|hot| hot.can_write())
        };
        spawn_blocking(can_write).await.unwrap_or(false)
    }

    /// The first offset that mq has of a partition, and its end; `None`: mq is not embedded in this process.
    pub async fn embedded_offsets(&self, partition: PartitionId) -> Option<Result<(Offset, Offset), TierError>> {
        // From an offset beyond any end, so that nothing is read but the offsets.
        Some(self.embedded.mq.as_ref()?.read(partition, Offset::MAX, 0).await.map(|read| (read.low, read.end)))
    }

    /// The cold tier, if this node looks after its files: the store does if it is embedded, slaves do if it is a service.
    pub fn own_cold(&self, is_slave: bool) -> Option<&Arc<ParquetStore>> {
        self.embedded.cold.as_ref().or(self.services.cold.as_ref().filter(|_| is_slave))
    }

    /// Clears this node's files of what was removed from the tiers.
    pub async fn purge(&self, partitions: &BTreeSet<PartitionId>, is_slave: bool) -> Result<(), TierError> {
        if let Some(cold) = self.own_cold(is_slave) {
            try_join_all(partitions.iter().map(|partition| cold.purge(*partition))).await?;
        }
        let EmbeddedTiers { mq, kv, hot, .. } = &self.embedded;
        if let Some(mq) = mq {
            mq.purge().await?;
        }
        if let Some(kv) = kv {
            kv.purge().await?;
        }
        match hot {
            Some(hot) => hot.purge().await,
            None => Ok(()),
        }
    }

    /// Makes the embedded tiers durable.
    pub async fn flush(&self) -> Result<(), TierError> {
        let EmbeddedTiers { mq, kv, hot, .. } = &self.embedded;
        if let Some(mq) = mq {
            mq.now()?.flush().await?;
        }
        if let Some(kv) = kv {
            kv.now()?.flush().await?;
        }
        match hot {
            Some(hot) => hot.now()?.flush().await,
            None => Ok(()),
        }
    }
}

fn open_hot(folder: &Path, deps: &AdapterDeps<'_>) -> Result<Arc<Reopening<EmbeddedHot>>, TierError> {
    let (partitions, tiers) = (deps.config.cluster.partitions, &deps.config.tiers);
    let cache_bytes = tiers.hot.page_cache.bytes();
    let (calendar, clock) = (deps.catalog.calendar().clone(), deps.clock.clone());
    let retention = HotRetention::new(tiers.hot.keep_days, SMALL_STORE_BYTES, calendar, clock);
    let open =
        move |dir: &Path| EmbeddedHot::open(dir, partitions, cache_bytes).map(|hot| hot.keeping(retention.clone()));
    Reopening::open("hot", folder.join("hot"), open)
}

fn embedded_report(tier: Tier, holds: bool, used_bytes: Option<u64>, limit_bytes: Option<u64>) -> TierReport {
    TierReport { tier, kind: "embedded".to_owned(), holds, used_bytes, limit_bytes, calls: 0.0, trouble: None }
}
