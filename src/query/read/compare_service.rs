//! Compares a share of the cache's answers with what hot or the partitions' owners would answer, so that the fallbacks
//! are tested every day (design I8).
//!
//! Invariant: queries never wait for a comparison. One runs at a time, and comparisons use the same share of the time
//! as of the answers, to spare sinks and owners. Every difference is counted and reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_model::id::Epoch;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::{SinkQuery, SinkRead};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, error};

use super::blocks::{BlockOrigin, ReadKey};
use super::comparison::{ComparisonOutcome, compare, written_since};
use super::differences::Differences;
use super::reader_service::BlockReader;
use super::reading::PartitionRead;
use crate::quality::ServedBy;
use crate::text;

/// Larger reads would cost more than they prove.
const MAX_BLOCKS: usize = 256;
/// How often to retry until the cache has caught up with the fallback: allows several times the usual delay.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// The comparisons of a process.
pub struct Comparer {
    reader: Arc<BlockReader>,
    catalog: PresentCatalog,
    differences: Arc<Differences>,
    /// Hundredths of a comparison that the answers so far have earned.
    credit: AtomicU64,
    /// When the next comparison may start (Unix milliseconds).
    not_before_ms: AtomicI64,
    running: Arc<Semaphore>,
    compared: Counter,
    different: Counter,
}

impl Comparer {
    pub fn new(
        reader: Arc<BlockReader>,
        catalog: PresentCatalog,
        differences: Arc<Differences>,
        metrics: &Metrics,
    ) -> Self {
        let (compared, different) = (metrics.answers_compared.clone(), metrics.answer_differences.clone());
        let (credit, not_before_ms, running) =
            (AtomicU64::new(0), AtomicI64::new(i64::MIN), Arc::new(Semaphore::new(1)));
        Self { reader, catalog, differences, credit, not_before_ms, running, compared, different }
    }

    /// Decides whether to compare again, and picks one of the answer's reads for it.
    pub fn choose(&self, reads: &[PartitionRead]) -> Option<ReadKey> {
        let percent = u64::from(self.reader.settings.compare_percent);
        let before = self.credit.fetch_add(percent, Ordering::Relaxed);
        if before / 100 == (before + percent) / 100 || reads.is_empty() {
            return None;
        }
        let read = &reads[(before / 100) as usize % reads.len()];
        let is_cached = matches!(read.evidence.served_by, Some(ServedBy::Local | ServedBy::Cache));
        (is_cached && read.block_count() <= MAX_BLOCKS).then(|| read.key.clone())
    }

    /// Compares in the background, unless a comparison is running. `since`: as in `ReadRequirement`.
    pub fn start(self: &Arc<Self>, key: ReadKey, since: Epoch) {
        let started_ms = self.reader.clock.now_ms();
        if started_ms < self.not_before_ms.load(Ordering::Relaxed) {
            return;
        }
        let Ok(permit) = self.running.clone().try_acquire_owned() else { return };
        let comparer = self.clone();
        tokio::spawn(async move {
            comparer.compare(key, since).await;
            let (ended_ms, percent) = (comparer.reader.clock.now_ms(), comparer.reader.settings.compare_percent.max(1));
            let rest_ms = (ended_ms - started_ms).max(0) * 100 / i64::from(percent);
            comparer.not_before_ms.store(ended_ms + rest_ms, Ordering::Relaxed);
            drop(permit);
        });
    }

    async fn compare(&self, key: ReadKey, since: Epoch) {
        // Alternate between the fallbacks.
        let origin = if self.compared.get().is_multiple_of(2) { BlockOrigin::Hot } else { BlockOrigin::State };
        self.compared.inc();
        let Some(fallback_read) = self.read(origin, &key, since).await else { return };
        for _ in 0..TRIES {
            let Some(cache) = self.read(BlockOrigin::Cache, &key, since).await else { return };
            let catalog = self.catalog.now();
            let Some(table) = catalog.metric_tables().iter().find(|table| table.id == key.table) else { return };
            match compare(&cache, &fallback_read, &table.schema) {
                Ok(ComparisonOutcome::Behind) => sleep(PAUSE).await,
                Ok(ComparisonOutcome::Different(block)) => {
                    let (partition, day) = (key.partition, text::day(block.day));
                    let of = format!("{} {day} of {}, partition {partition}", table.name, block.key);
                    return self.report(&table.name, origin, of);
                }
                Ok(outcome) => return debug!(partition = %key.partition, ?origin, ?outcome, "compared"),
                Err(error) => {
                    return self.report(&table.name, origin, format!("{} cannot be read: {error}", table.name));
                }
            }
        }
    }

    /// `None`: the origin is down, which is reported elsewhere, or does not have the metric yet.
    async fn read(&self, origin: BlockOrigin, key: &ReadKey, since: Epoch) -> Option<SinkRead> {
        let query = SinkQuery { table: key.table, keys: key.keys.clone(), days: key.days.clone() };
        let limit = self.reader.settings.deadline.duration();
        let mut read = timeout(limit, self.reader.read_origin(origin, key.partition, query)).await.ok()?.ok()?;
        read.drop_superseded();
        read.drop_omitted(key.table, &key.days);
        // An owner's blocks have no versions, and none is left from earlier.
        if origin == BlockOrigin::State { Some(read) } else { written_since(read, since) }
    }

    fn report(&self, table: &str, origin: BlockOrigin, what: String) {
        self.different.inc();
        let fallback = if origin == BlockOrigin::Hot { "hot" } else { "the owner's state" };
        error!(fallback, what, "the cache differs from its fallback");
        let text = format!("the cache and {fallback} have different rows in {what}");
        self.differences.add(self.reader.clock.now_ms(), table, fallback, text);
    }
}

#[cfg(test)]
#[path = "compare_service_tests.rs"]
mod tests;
