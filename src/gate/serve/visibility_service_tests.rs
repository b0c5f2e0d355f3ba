//! When rows count as visible, over sinks that are behind, away or taken over.

use std::sync::Mutex;

use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::Position;
use holdfast_model::quality::{EMISSION_BITS, Record};
use holdfast_runtime::locks::lock;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::{STATE, SinkRead, SinkWrite, TierError, TierFuture};

use super::*;

const HERE: PartitionId = PartitionId(0);
const TABLE: MetricTableId = MetricTableId(1);

/// The version of its present state, if that has the rows.
#[derive(Default)]
struct Owner(Mutex<Option<Tip>>);

impl OwnerReads for Owner {
    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        let version = *lock(&self.0);
        let read = version.map(|version| SinkRead { record: Some(record(version).into()), ..SinkRead::default() });
        let error = TierError::Unavailable { tier: STATE, reason: "not counted yet".into() };
        Box::pin(std::future::ready(read.ok_or(error)))
    }
}

fn record(version: Tip) -> Record {
    Record { version, base: Tip::default(), as_of_ms: 1, ..Record::default() }
}

fn version(epoch: u64, state: u64) -> Tip {
    Tip::new(epoch, (state << EMISSION_BITS) + 1)
}

struct Stage {
    owner: Arc<Owner>,
    cache: Arc<MemoryCache>,
    hot: Arc<MemoryHot>,
    visibility: Visibility,
    token: IngestToken,
}

fn stage() -> Stage {
    let (owner, cache, hot) =
        (Arc::new(Owner::default()), Arc::new(MemoryCache::new(1, 1 << 20)), Arc::new(MemoryHot::new(1)));
    let visibility = Visibility {
        owners: owner.clone(),
        cache: cache.clone(),
        hot: hot.clone(),
        memory: Millis(0),
        uncached_memory: Millis(0),
    };
    let mut token = IngestToken::default();
    token.add(HERE, RowPlace { source: SourceId::push("orders", 1), position: Position(2) });
    Stage { owner, cache, hot, visibility, token }
}

impl Stage {
    async fn is_visible(&self) -> bool {
        self.visibility.wait(TABLE, &self.token, Duration::from_millis(60)).await
    }
}

async fn publish(sink: &dyn Sink, expect: Tip, tip: Tip) {
    let write = SinkWrite { expect, tip, record: Some(record(tip)), ..SinkWrite::default() };
    sink.write(HERE, write).await.expect("the chain is right");
}

#[actix::test]
async fn rows_are_visible_once_both_sinks_show_them() {
    let stage = stage();
    publish(&*stage.cache, Tip::default(), version(1, 1)).await;
    publish(&*stage.hot, Tip::default(), version(1, 1)).await;
    assert!(!stage.is_visible().await, "nobody has counted them");
    *lock(&stage.owner.0) = Some(version(1, 2));
    assert!(!stage.is_visible().await);
    publish(&*stage.cache, version(1, 1), version(1, 2)).await;
    assert!(!stage.is_visible().await, "a block that the cache has evicted is read from hot");
    publish(&*stage.hot, version(1, 1), version(1, 3)).await;
    assert!(stage.is_visible().await);
}

#[actix::test]
async fn a_sink_that_nobody_can_read_is_not_waited_for() {
    let stage = stage();
    publish(&*stage.cache, Tip::default(), version(1, 1)).await;
    *lock(&stage.owner.0) = Some(version(1, 2));
    stage.hot.set_up(false);
    assert!(!stage.is_visible().await);
    stage.cache.set_up(false);
    assert!(stage.is_visible().await, "the owner answers");
}

#[actix::test]
async fn after_a_change_of_owner_the_new_one_says_what_has_the_rows() {
    let stage = stage();
    publish(&*stage.cache, Tip::default(), version(2, 5)).await;
    *lock(&stage.owner.0) = Some(version(1, 2));
    let another_takes_over = async {
        sleep(Duration::from_millis(15)).await;
        *lock(&stage.owner.0) = Some(version(2, 4));
    };
    let (is_visible, ()) =
        futures::join!(stage.visibility.wait(TABLE, &stage.token, Duration::from_secs(5)), another_takes_over);
    assert!(is_visible);
}
