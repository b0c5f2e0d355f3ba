//! The tiers that are embedded in this process.
//!
//! Invariant: they are those that the configuration calls embedded, or none.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::TierKind;
use holdfast_model::mode::Tier;
use holdfast_model::report::TierReport;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cache::memory_answers::MemoryAnswers;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::embedded::EmbeddedHot;
use holdfast_tiers::hot::embedded_retention::{HotRetention, SMALL_STORE_BYTES};
use holdfast_tiers::kv::embedded::EmbeddedKv;
use holdfast_tiers::mq::embedded::EmbeddedMq;
use holdfast_tiers::remote::server::server_service::LocalTiers;
use holdfast_tiers::sled::reopening_service::Reopening;
use holdfast_tiers::{TierError, cold};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::external::AdapterDeps;

const COMPACTION_POLL: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub struct EmbeddedTiers {
    pub mq: Option<Arc<Reopening<EmbeddedMq>>>,
    kv: Option<Arc<Reopening<EmbeddedKv>>>,
    hot: Option<Arc<Reopening<EmbeddedHot>>>,
    cache: Option<Arc<MemoryCache>>,
    pub cold: Option<Arc<ParquetStore>>,
}

impl EmbeddedTiers {
    /// Opens them in `folder`, and puts them into their places in `all`.
    pub fn open(folder: &Path, deps: &AdapterDeps<'_>, all: &mut LocalTiers) -> Result<Self, TierError> {
        let (partitions, tiers, mut embedded) = (deps.config.cluster.partitions, &deps.config.tiers, Self::default());
        if tiers.mq.kind == TierKind::Embedded {
            let cache_bytes = tiers.mq.page_cache.bytes();
            let open = move |dir: &Path| EmbeddedMq::open(dir, partitions, cache_bytes);
            all.mq = embedded.mq.insert(Reopening::open("mq", folder.join("mq"), open)?).clone();
        }
        if tiers.kv.kind == TierKind::Embedded {
            let cache_bytes = tiers.kv.page_cache.bytes();
            let open = move |dir: &Path| EmbeddedKv::open(dir, partitions, cache_bytes);
            all.kv = embedded.kv.insert(Reopening::open("kv", folder.join("kv"), open)?).clone();
        }
        if tiers.hot.kind == TierKind::Embedded {
            all.hot = embedded.hot.insert(open_hot(folder, deps)?).clone();
        }
        if tiers.cache.kind == TierKind::Embedded {
            all.cache =
                embedded.cache.insert(Arc::new(MemoryCache::new(partitions, tiers.cache.memory_limit.bytes()))).clone();
            // Twice: while answers are replaced, old and new ones may be there together.
            all.answers = Arc::new(MemoryAnswers::new(deps.config.query.ahead_memory.bytes().saturating_mul(2)));
        }
        if tiers.cold.kind == TierKind::Embedded {
            let files = (tiers.cold.memory.bytes(), super::cores());
            all.cold = embedded
                .cold
                .insert(Arc::new(cold::embedded::open_in(folder, partitions, deps.catalog, files)?))
                .clone();
        }
        Ok(embedded)
    }

    pub fn has_any(&self) -> bool {
        let Self { mq, kv, hot, cache, cold } = self;
        mq.is_some() || kv.is_some() || hot.is_some() || cache.is_some() || cold.is_some()
    }

    /// Why kv or hot is closed now.
    pub fn disk_failure(&self) -> Option<TierError> {
        self.kv.as_ref().and_then(|kv| kv.now().err()).or_else(|| self.hot.as_ref()?.now().err())
    }

    /// In the order of `Tier::ALL`.
    pub fn reports(&self) -> Vec<TierReport> {
        let Self { mq, kv, hot, cache, cold } = self;
        let disk = |tier, used: Option<u64>| embedded_report(tier, used.is_some(), used, None);
        let cached = cache.as_ref().map(|cache| cache.usage());
        vec![
            disk(Tier::Mq, mq.as_ref().map(|mq| mq.now().map_or(0, |mq| mq.usage().disk_bytes))),
            disk(Tier::Kv, kv.as_ref().map(|kv| kv.now().map_or(0, |kv| kv.usage().disk_bytes))),
            disk(Tier::Hot, hot.as_ref().map(|hot| hot.now().map_or(0, |hot| hot.usage().disk_bytes))),
            embedded_report(Tier::Cache, cached.is_some(), cached.map(|it| it.bytes), cached.map(|it| it.limit_bytes)),
            disk(Tier::Cold, cold.as_ref().map(|cold| cold.usage().disk_bytes)),
        ]
    }

    /// Clears the files of mq, kv and hot of what was removed.
    pub async fn purge(&self) -> Result<(), TierError> {
        let Self { mq, kv, hot, .. } = self;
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

    /// Once: later days only take the room of those that expire.
    pub async fn compact_hot(&self) {
        let Some(hot) = &self.hot else { return };
        while !hot.now().is_ok_and(|hot| hot.has_dropped_history()) {
            sleep(COMPACTION_POLL).await;
        }
        if let Err(error) = hot.purge().await {
            warn!(%error, "cannot compact hot; its files stay larger than they need to be");
        }
    }

    /// Do the disks of the embedded tiers work, and have room?
    pub async fn can_write(&self) -> bool {
        let Self { mq, kv, hot, .. } = self.clone();
        let can_write = move || {
            mq.is_none_or(|mq| mq.can_write())
                && kv.is_none_or(|kv| kv.can_write())
                && hot.is_none_or(|hot| hot.can_write())
        };
        spawn_blocking(can_write).await.unwrap_or(false)
    }

    /// Makes the embedded tiers durable.
    pub async fn flush(&self) -> Result<(), TierError> {
        let Self { mq, kv, hot, .. } = self;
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
