//! Asks the owners of the partitions that subscriptions depend on what has changed.
//!
//! Invariant: a partition has one call in flight, however many subscribe. One that hangs delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::id::PartitionId;
use holdfast_model::quality::{Record, state_of};
use holdfast_model::recent_changes::{OwnerStateId, RecentChanges};
use holdfast_tiers::{Sink, SinkQuery};
use tokio::time::{sleep, timeout};

use crate::serve::query_service::QueryService;

/// On average a change waits half of this. All partitions are asked together, so that idle threads wake rarely.
const POLL: Duration = Duration::from_millis(200);
/// While the cache lacks a state that its owner has.
const CACHE_POLL: Duration = Duration::from_millis(40);
/// As long as an owner under load pauses between writes.
const CACHE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// For as long as the node runs. Without subscriptions it sleeps.
pub async fn run(service: Arc<QueryService>) {
    let (mut polls, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let wanted = service.subscribers.wanted_partitions(&service).await;
        polls.extend(wanted.into_iter().filter(|it| in_flight.insert(*it)).map(|it| poll(&service, it)));
        let mut pause = std::pin::pin!(sleep(POLL));
        loop {
            tokio::select! {
                () = &mut pause => break,
                Some(partition) = polls.next() => {
                    in_flight.remove(&partition);
                }
            }
        }
    }
}

async fn poll(service: &QueryService, partition: PartitionId) -> PartitionId {
    let (subscribers, reader) = (&service.subscribers, &service.reader);
    let known = subscribers.known(partition);
    let asked = timeout(reader.settings.state_deadline.duration(), reader.owners.changed_keys(partition, known));
    let news = match asked.await {
        Ok(Ok(news)) => {
            let is_new = known != Some(news.changes.last());
            if is_new && subscribers.reads_sinks(partition) && !is_of_rows_only(service, &news.changes) {
                // Only spares work: an answer that is still behind is computed once more.
                let _ = timeout(CACHE_TIMEOUT, cache_shows(service, partition, news.changes.last())).await;
            }
            Some(news)
        }
        // The owner may be of an earlier release, or reach the sinks but not this node.
        _ => newest_record(service, partition).await.and_then(|record| subscribers.news_of_sink(partition, record)),
    };
    subscribers.update(partition, news, service.now_ms());
    partition
}

/// Then the cache has no reason to hurry, and no query waits for it.
fn is_of_rows_only(service: &QueryService, changes: &RecentChanges) -> bool {
    let catalog = service.catalog();
    changes.keys().next().is_some() && !changes.keys().any(|key| catalog.is_in_force(MetricTableId(key.table)))
}

/// Also ends if the cache cannot be read.
async fn cache_shows(service: &QueryService, partition: PartitionId, state: OwnerStateId) {
    while record_in(&*service.reader.cache, service, partition).await.is_some_and(|it| state_of(it.version) < state) {
        sleep(CACHE_POLL).await;
    }
}

/// As in a query, hot is asked only if the cache is not up to date.
async fn newest_record(service: &QueryService, partition: PartitionId) -> Option<Arc<Record>> {
    let cached = record_in(&*service.reader.cache, service, partition).await;
    let oldest_ms = service.now_ms() - service.settings().stale_after.as_i64();
    if cached.as_ref().is_some_and(|record| record.as_of_ms >= oldest_ms) {
        return cached;
    }
    let hot = record_in(&*service.reader.hot, service, partition).await;
    cached.into_iter().chain(hot).max_by_key(|record| (state_of(record.version), record.as_of_ms))
}

async fn record_in(sink: &dyn Sink, service: &QueryService, partition: PartitionId) -> Option<Arc<Record>> {
    let table = service.catalog().metric_tables().first()?.id;
    let query = SinkQuery::record_only(table);
    let mut read = sink.read(partition, query.clone()).await.ok()?;
    read.drop_omitted(table, &query.days);
    read.record
}
