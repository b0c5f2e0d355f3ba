//! The tiers that this node's roles use. Each is a service, embedded in this process, or embedded in the node with the
//! role store.
//!
//! Invariant: roles cannot tell the difference. The process with the embedded tiers serves them to other nodes and
//! flushes them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_model::block::MetricTableId;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Tier;
use holdfast_model::report::{Endpoint, Reachability, TierReport};
use holdfast_model::task::Role;
use holdfast_runtime::watchdog_service;
use holdfast_tiers::cache::AnswerCache;
use holdfast_tiers::cold::Cold;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::guard::guarded_service;
use holdfast_tiers::hot::sharded;
use holdfast_tiers::kv::Kv;
use holdfast_tiers::mq::s3::LogBucket;
use holdfast_tiers::mq::{Mq, Offset};
use holdfast_tiers::remote::client::RemoteStore;
use holdfast_tiers::remote::cold::RemoteCold;
use holdfast_tiers::remote::kv::RemoteKv;
use holdfast_tiers::remote::mq::RemoteMq;
use holdfast_tiers::remote::server::server_service::LocalTiers;
use holdfast_tiers::remote::sink::RemoteSink;
use holdfast_tiers::{Sink, TierError};

use super::NodeError;
use super::embedded_tiers::EmbeddedTiers;
use super::external::{AdapterDeps, Externals};
use super::leader_probe::LeaderProbe;
use super::server_probes::ServerProbes;
use super::service_stamps::ServiceStamps;
use super::store_task::StoreTask;
use super::tier_guards::{TierGuards, probe_scope};

/// Each tier behind its circuit breaker.
#[derive(Clone)]
pub struct Tiers {
    pub mq: Arc<dyn Mq>,
    /// A query node does not probe mq, so a circuit breaker would stay open there.
    pub mq_for_views: Arc<dyn Mq>,
    pub kv: Arc<dyn Kv>,
    pub hot: Arc<dyn Sink>,
    pub cache: Arc<dyn Sink>,
    /// In the cache tier.
    pub answers: Arc<dyn AnswerCache>,
    pub cold: Arc<dyn Cold>,
    pub guards: TierGuards,
    pub stamps: ServiceStamps,
    /// For other nodes, without circuit breakers: each node has its own.
    local: LocalTiers,
    /// Those that stay in this process.
    embedded: EmbeddedTiers,
    /// If the masters may make this node the store. Its own roles then reach it as other nodes do.
    pub store: Option<Arc<StoreTask>>,
    services: Externals,
    leaders: Option<Arc<LeaderProbe>>,
    primaries: Arc<ServerProbes>,
}

impl Tiers {
    /// For a node with these roles and this data folder. Fails if a service can be reached and cannot be used as it is.
    pub async fn open(
        remote: &Arc<RemoteStore>,
        folder: &Path,
        deps: AdapterDeps<'_>,
        roles: &BTreeSet<Role>,
    ) -> Result<Self, NodeError> {
        let services = Externals::open(&deps)?;
        services.check().await?;
        let stamps = ServiceStamps::new(&services);
        stamps.read_at_start().await;
        let mut local = elsewhere(&services, remote, &deps);
        let (embedded, store) = match services.log.clone().zip(services.all.iter().find(|it| it.tier == Tier::Mq)) {
            _ if !roles.contains(&Role::Store) => Default::default(),
            Some((log, bucket)) => {
                (EmbeddedTiers::default(), Some(StoreTask::start(log, bucket.clone(), local.clone(), folder, &deps)))
            }
            None => (EmbeddedTiers::open(folder, &deps, &mut local)?, None),
        };
        let guards = TierGuards::new(deps.config, deps.clock);
        stamps.inform(&guards);
        let probes = |tier| probe_scope(roles, tier, local.partitions);
        let table = deps.catalog.metric_tables().first().map_or(MetricTableId(0), |table| table.id);
        let guard_hot = |hot, guard| guarded_service::sink(hot, guard, probes(Tier::Hot), table);
        let shards = services.hot_shards.iter().zip(guards.of(Tier::Hot));
        let hot =
            sharded::join(shards.map(|((address, hot), guard)| (address.clone(), guard_hot(hot, guard))).collect());
        let used = services.all.iter().filter(|service| roles.iter().any(|role| role.uses(service.tier)));
        let mq = guarded_service::mq(&local.mq, guards.first(Tier::Mq), probes(Tier::Mq));
        Ok(Self {
            mq_for_views: if probes(Tier::Mq).is_some() { mq.clone() } else { local.mq.clone() },
            mq,
            kv: guarded_service::kv(&local.kv, guards.first(Tier::Kv), probes(Tier::Kv)),
            hot: hot.unwrap_or_else(|| guard_hot(&local.hot, guards.first(Tier::Hot))),
            cache: guarded_service::sink(&local.cache, guards.first(Tier::Cache), probes(Tier::Cache), table),
            answers: guarded_service::answers(&local.answers, guards.first(Tier::Cache)),
            cold: guarded_service::cold(&local.cold, guards.first(Tier::Cold), probes(Tier::Cold)),
            leaders: probes(Tier::Mq).and(services.mq_leaders.clone()).map(LeaderProbe::new),
            primaries: ServerProbes::new(used.cloned().collect()),
            local,
            guards,
            stamps,
            embedded,
            store,
            services,
        })
    }

    /// The tiers as this process serves them to other nodes.
    pub fn local(&self) -> LocalTiers {
        self.local.clone()
    }

    pub fn services(&self) -> Externals {
        self.services.clone()
    }

    pub fn log(&self) -> Option<LogBucket> {
        self.services.log.clone()
    }

    /// Those that this process has now.
    pub fn embedded(&self) -> EmbeddedTiers {
        self.store.as_ref().map_or_else(|| self.embedded.clone(), |store| store.embedded())
    }

    /// Does any tier stop with this process?
    pub fn holds_any(&self) -> bool {
        self.embedded.has_any()
    }

    pub fn holds_cold(&self) -> bool {
        self.embedded.cold.is_some()
    }

    /// Otherwise only a node with the role store has it.
    pub fn is_cold_a_service(&self) -> bool {
        self.services.cold.is_some()
    }

    pub fn reports(&self) -> Vec<TierReport> {
        let service = |report: TierReport| {
            let report = self.services.report(report.tier).unwrap_or(report);
            TierReport { trouble: self.guards.trouble(report.tier).or(report.trouble), ..report }
        };
        let further = self
            .services
            .documents_report()
            .into_iter()
            .chain(self.store.iter().filter_map(|store| store.report()))
            .chain(self.services.expiry_report());
        let further = further.chain(self.leaders.as_ref().and_then(|leaders| leaders.report()));
        self.embedded().reports().into_iter().map(service).chain(further).collect()
    }

    /// Of the tiers that have several servers.
    pub fn reaches(&self) -> Reachability {
        let mut reaches = self.primaries.results();
        let shards = &self.services.hot_shards;
        for ((address, _), guard) in shards.iter().zip(self.guards.of(Tier::Hot)).filter(|_| shards.len() > 1) {
            let server = Endpoint::Server { tier: Tier::Hot, address: address.clone() };
            reaches.insert(server, guard.condition().borrow().trouble.is_none());
        }
        reaches
    }

    /// Keeps the reports of the services up to date, and shows the watchdog that the embedded stores work, for as long as the node
    /// runs. A store that fails does not hang.
    pub async fn watch(self) {
        let stores = async {
            if self.holds_any() || self.store.is_some() {
                watchdog_service::watch("the flush of the embedded stores".to_owned(), || async {
                    self.embedded().flush().await
                })
                .await;
            }
        };
        let leaders = futures::future::OptionFuture::from(self.leaders.as_ref().map(|leaders| leaders.run()));
        futures::join!(
            self.services.clone().watch(),
            self.stamps.watch(),
            self.primaries.run(),
            leaders,
            stores,
            self.embedded.compact_hot()
        );
    }

    /// The first offset that mq has of a partition, and its end. `None`: this node is no store of mq, and will not be.
    pub async fn stored_offsets(&self, partition: PartitionId) -> Option<Result<(Offset, Offset), TierError>> {
        if self.embedded.mq.is_none() && self.store.is_none() {
            return None;
        }
        // From an offset beyond any end, so that nothing is read but the offsets.
        Some(self.local.mq.read(partition, Offset::MAX, 0).await.map(|read| (read.low, read.end)))
    }

    /// The cold tier, if this node looks after its files: the store does if it is embedded, slaves do if it is a service.
    pub fn own_cold(&self, is_slave: bool) -> Option<&Arc<ParquetStore>> {
        self.embedded.cold.as_ref().or(self
            .services
            .cold
            .as_ref()
            .filter(|_| is_slave && !self.stamps.is_foreign(Tier::Cold)))
    }

    /// Clears this node's files of what was removed from the tiers.
    pub async fn purge(&self, partitions: &BTreeSet<PartitionId>, is_slave: bool) -> Result<(), TierError> {
        if let Some(cold) = self.own_cold(is_slave) {
            try_join_all(partitions.iter().map(|partition| cold.purge(*partition))).await?;
        }
        try_join_all(self.embedded.cold.iter().chain(&self.services.cold).map(|cold| cold.forget_files())).await?;
        self.store.iter().try_for_each(|store| store.check_removed())?;
        self.embedded().purge().await
    }
}

/// Each tier's service, or else the store.
fn elsewhere(services: &Externals, store: &Arc<RemoteStore>, deps: &AdapterDeps<'_>) -> LocalTiers {
    let Externals { mq, log, kv, cache, answers, cold, .. } = services.clone();
    LocalTiers {
        mq: match (mq, log) {
            (Some(kafka), _) => kafka,
            (None, Some(_)) => Arc::new(RemoteMq::of_moving_store(store, deps.clock.clone())),
            (None, None) => Arc::new(RemoteMq::start(store)),
        },
        kv: kv.unwrap_or_else(|| Arc::new(RemoteKv::new(store))),
        hot: services.hot().unwrap_or_else(|| Arc::new(RemoteSink::hot(store))),
        cache: cache.unwrap_or_else(|| Arc::new(RemoteSink::cache(store))),
        answers: answers.unwrap_or_else(|| Arc::new(RemoteSink::cache(store))),
        cold: if let Some(service) = cold { service } else { Arc::new(RemoteCold::new(store, deps.catalog)) },
        partitions: deps.config.cluster.partitions,
    }
}
