use std::time::Duration;

use actix::Addr;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::applied::Applied;
use holdfast_model::batch::{BatchTime, Chunk};
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::{Position, Span};
use holdfast_model::units::ByteSize;
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_tiers::SinkQuery;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::kv::{Append, Kv};

use super::*;
use crate::sample::{self, Change};
use crate::serve::partitions_service::{ComputeTask, LocalPartitions, SlaveParts};

const PARTITION: PartitionId = PartitionId(0);

fn epoch(number: Epoch) -> ActorEpoch {
    ActorEpoch::from_number(number)
}

struct Tiers {
    kv: Arc<MemoryKv>,
    hot: Arc<MemoryHot>,
    cache: Arc<MemoryCache>,
    cold: Arc<ParquetStore>,
    catalog: Arc<Catalog>,
    applied: Applied,
    changes: Vec<Change>,
}

impl Tiers {
    fn new() -> Self {
        Self {
            kv: Arc::new(MemoryKv::new(1)),
            hot: Arc::new(MemoryHot::new(1)),
            cache: Arc::new(MemoryCache::new(1, 1 << 20)),
            cold: Arc::new(ParquetStore::in_memory(1, &sample::catalog())),
            catalog: sample::catalog(),
            applied: Applied::default(),
            changes: Vec::new(),
        }
    }

    fn parts(&self) -> SlaveParts {
        SlaveParts {
            standbys: Arc::default(),
            idle: Arc::default(),
            first_rows: sample::masters_without_rows(),
            kv: self.kv.clone(),
            hot: self.hot.clone(),
            cache: self.cache.clone(),
            files: sample::file_places(self.cold.clone()),
            partitions: 1,
            catalog: self.catalog.clone().into(),
            settings: Settings::for_tests(),
            clock: Clock::System,
            metrics: Metrics::default(),
            directories: tokio::sync::watch::channel(Arc::default()).1,
        }
    }

    /// Appends a chunk as a gate would.
    async fn append(&mut self, changes: &[Change]) -> Chunk {
        let source = SourceId::push("orders", 1);
        let (from, head) = (self.changes.len() as u64, self.kv.head(PARTITION).await.expect("kv is up"));
        let mut batch = sample::batch(&self.catalog, &source, from, changes);
        let at_ms = Clock::System.now_ms();
        batch.header.time = BatchTime::watermark(at_ms);
        self.changes.extend_from_slice(changes);
        let span = Span::new(Position(from.into()), Position(self.changes.len() as u128));
        self.applied.add(&source, span, at_ms);
        let id = Tip::new(1, head.tip.number + 1);
        let chunk = Chunk { id, previous: head.tip, at_ms, batches: vec![batch] };
        let applied = self.applied.delta([&source]);
        let append = Append { chunk: chunk.clone(), offset: id.number, applied, forget: Vec::new() };
        self.kv.append(PARTITION, append).await.expect("kv is up");
        chunk
    }

    /// Has the sink the right rows for all changes, covered by a complete record?
    async fn is_exact(&self, sink: &dyn Sink) -> bool {
        let mut blocks = Vec::new();
        for table in self.catalog.metric_tables() {
            let query = SinkQuery { table: table.id, keys: None, days: i32::MIN..=i32::MAX };
            let Ok(mut read) = sink.read(PARTITION, query).await else { return false };
            read.drop_superseded();
            if !read.is_covered() || !read.record.as_ref().is_some_and(|record| record.is_complete()) {
                return false;
            }
            blocks.extend(read.blocks);
        }
        let found = sample::read(&self.catalog, blocks.iter().map(|(key, block)| (key, &block.rows)));
        found == sample::truth(&self.catalog, &self.changes)
    }

    async fn wait_until_exact(&self) {
        for _ in 0..2_000 {
            if self.is_exact(self.hot.as_ref()).await && self.is_exact(self.cache.as_ref()).await {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        panic!("not exact in time");
    }
}

fn pushed(chunk: Chunk) -> PushChunk {
    let hold = Arc::new(ByteBudget::new(1).try_reserve(1).expect("nobody else has it"));
    PushChunk { partition: PARTITION, chunk, hold }
}

fn changes(seed: u64) -> Vec<Change> {
    (0..20).map(|n| Change::arbitrary(xxhash_rust::xxh3::xxh3_64(&[seed as u8, n]))).collect()
}

#[actix_rt::test]
async fn pushed_chunks_reach_both_sinks_and_chunks_never_pushed_do_too() {
    let mut tiers = Tiers::new();
    let local = LocalPartitions::default();
    let slave = ComputeTask::supervise(tiers.parts(), local.clone());
    slave.assign(PARTITION, epoch(1));
    for seed in 0..5 {
        let chunk = tiers.append(&changes(seed)).await;
        if seed != 2 {
            let route = local.find(PARTITION).expect("it lives");
            route.send(pushed(chunk)).await.expect("it lives");
        }
    }
    tiers.wait_until_exact().await;
    tiers.append(&changes(9)).await;
    tiers.wait_until_exact().await;
    let report = slave.observe().await;
    let partition = &report.running[0];
    assert_eq!((partition.rows_applied, partition.gaps, report.restarting.len()), (120, 0, 0));
    assert_eq!(partition.hot.dirty_blocks, 0);
    serde_json::to_string(&report).expect("reports are shown as JSON");
}

#[actix_rt::test]
async fn a_sink_that_was_away_or_came_back_empty_gets_everything() {
    let mut tiers = Tiers::new();
    let local = LocalPartitions::default();
    let slave = ComputeTask::supervise(tiers.parts(), local.clone());
    slave.assign(PARTITION, epoch(1));
    tiers.append(&changes(0)).await;
    tiers.wait_until_exact().await;
    tiers.hot.set_up(false);
    tiers.cache.clear(PARTITION);
    for seed in 1..4 {
        tiers.append(&changes(seed)).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    tiers.hot.set_up(true);
    tiers.wait_until_exact().await;
    tiers.hot.lose_last_writes(PARTITION, 2);
    tiers.append(&changes(4)).await;
    tiers.wait_until_exact().await;
}

#[actix_rt::test]
async fn a_stopped_partition_has_emitted_and_saved_everything_and_the_next_owner_goes_on_from_there() {
    let mut tiers = Tiers::new();
    let local = LocalPartitions::default();
    // A stop does not wait for files. So no day leaves memory here, and no row: the next owner would have to finish the last chunk.
    let settings = Settings { open_days: u16::MAX, archive_memory: ByteSize(1 << 20), ..Settings::for_tests() };
    let slave = ComputeTask::supervise(SlaveParts { settings, ..tiers.parts() }, local.clone());
    slave.assign(PARTITION, epoch(1));
    let chunk = tiers.append(&changes(0)).await;
    tiers.wait_until_exact().await;
    let next = tiers.append(&changes(1)).await;
    let route = local.find(PARTITION).expect("it lives");
    route.send(pushed(next.clone())).await.expect("it lives");
    slave.unassign(PARTITION, epoch(1), false).await;
    assert!(tiers.is_exact(tiers.hot.as_ref()).await && tiers.is_exact(tiers.cache.as_ref()).await);
    assert!(local.find(PARTITION).is_none());
    // Once the chunks are trimmed, the next owner has only the snapshot.
    tiers.kv.trim(PARTITION, next.id, i64::MAX).await.expect("kv is up");
    assert_eq!(tiers.kv.head(PARTITION).await.map(|head| head.oldest_previous), Ok(next.id));
    assert!(chunk.id < next.id);
    slave.assign(PARTITION, epoch(2));
    tiers.append(&changes(2)).await;
    tiers.wait_until_exact().await;
    slave.stop().await;
}

#[actix_rt::test]
async fn an_older_owner_is_fenced_and_the_newer_one_is_right() {
    let mut tiers = Tiers::new();
    let start = |epoch| -> Addr<PartitionActor> {
        let SlaveParts { kv, hot, cache, files, partitions, catalog, settings, clock, metrics, directories, .. } =
            tiers.parts();
        let (cold, files) = (files.cold.clone(), FileWorker::start(files, directories.clone(), 1));
        let copies = SnapshotCopies::new(cold.clone());
        let parts = PartitionParts {
            rest: Arc::default(),
            partition: PARTITION,
            epoch,
            kv,
            hot,
            cache,
            cold,
            catalog: catalog.now(),
            settings,
            clock,
            metrics,
            directories,
            thread: Arc::default(),
            reads: Arc::new(Semaphore::new(1)),
            partitions,
            files,
            memory: Arc::new(Mutex::new(ResultMemory::new(usize::MAX))),
            copies,
            load: Arc::default(),
            load_turns: Arc::new(Semaphore::new(1)),
            rewrite_turns: Arc::new(Semaphore::new(1)),
            first_rows: sample::masters_without_rows(),
        };
        PartitionActor::new(parts, None).start()
    };
    let (old, new) = (start(1), start(2));
    for seed in 0..20 {
        let chunk = tiers.append(&changes(seed)).await;
        old.do_send(pushed(chunk.clone()));
        new.do_send(pushed(chunk));
        tokio::time::sleep(Duration::from_millis(7)).await;
    }
    tiers.wait_until_exact().await;
    // The old one learns of it only when it next writes.
    for tries in 0.. {
        let phases = [old.send(ObservePartition).await, new.send(ObservePartition).await]
            .map(|report| report.expect("it lives").standing);
        if matches!(phases, [PartitionPhase::Fenced { .. }, PartitionPhase::Counting]) {
            break;
        }
        assert!(tries < 2_000, "{phases:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    old.send(StopPartition).await.expect("a fenced owner stops at once");
    new.send(StopPartition).await.expect("it lives");
}
