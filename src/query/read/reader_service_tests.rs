//! Reads in every state that two sinks can be in (design §7).

use bytes::Bytes;
use holdfast_model::block::StoredBlock;
use holdfast_model::id::PartitionId;
use holdfast_model::token::RowPlace;
use holdfast_tiers::cold::{ChangesSinceCold, ColdQuery, ColdRead, PartitionFiles};
use holdfast_tiers::{SinkHead, SinkWrite, TierFuture};

use super::*;
use crate::admission::{AdmissionLimits, ClientId};
use crate::fixture::{NOW_MS, PARTITIONS, World, record, row};
use crate::quality::ServedBy;
use crate::read::blocks::{LocalBlocks, runs};
use crate::read::permit::QuerySlots;
use crate::read::reading::ReadBlocks;

const ANY: ReadRequirement = ReadRequirement {
    max_age_ms: None,
    must_be_complete: false,
    skip_cache: false,
    shows: None,
    since: 0,
    is_broad: false,
    accepts_old_cold: false,
    columns: Columns::ALL,
};
const MERCHANT: i64 = 42;

fn partition() -> PartitionId {
    holdfast_model::id::partition_of_int(MERCHANT, PARTITIONS)
}

fn reader(world: &World, local_max_age_ms: u64) -> BlockReader {
    let mut settings = Settings::for_tests();
    settings.local_max_age.0 = local_max_age_ms;
    BlockReader {
        deletions: Default::default(),
        cache: world.cache.clone(),
        hot: world.hot.clone(),
        cold: world.cold.clone(),
        owners: Arc::new(()),
        blocks: LocalBlocks::new(&settings),
        rows: RowsCache::new(settings.rows_memory.bytes()),
        single_flight: SingleFlight::default(),
        cache_failed: AtomicBool::new(false),
        cold_failed: AtomicBool::new(false),
        clock: world.clock.clone(),
        settings,
    }
}

/// Reads as a query does that may read from hot.
async fn ask(reader: &BlockReader, key: ReadKey, requirement: ReadRequirement) -> PartitionRead {
    let places = QuerySlots::new(AdmissionLimits::for_hot(&reader.settings));
    reader.read(key, requirement, &places.lazy_permit(ClientId(1))).await.expect("there is room")
}

fn key(world: &World) -> ReadKey {
    ReadKey { table: world.table().id, partition: partition(), keys: None, days: i32::MIN..=i32::MAX }
}

/// Where the read came from, the number of blocks, and whether there is a caveat.
fn shown(read: &PartitionRead) -> (Option<ServedBy>, usize, bool) {
    (read.evidence.served_by, read.block_count(), read.evidence.caveat.is_some())
}

#[actix_web::test]
async fn the_cache_answers_or_else_hot_does() {
    let world = World::started().await;
    let rows = [row(1, MERCHANT, "a", 1, 100)];
    world.emit(&*world.hot, partition(), 1, &rows, Some(record(2, NOW_MS))).await;
    let (reader, key) = (reader(&world, 0), key(&world));
    // The cache's own record covers what the cache has: exact, as of a moment ago.
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await), (Some(ServedBy::Cache), 0, false));
    world.emit(&*world.cache, partition(), 1, &rows, Some(record(2, NOW_MS))).await;
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await), (Some(ServedBy::Cache), 1, false));
    world.cache.set_up(false);
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await), (Some(ServedBy::Hot), 1, false));
    world.hot.set_up(false);
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await), (None, 0, true));
    world.cache.set_up(true);
    assert_eq!(shown(&ask(&reader, key, ANY).await), (Some(ServedBy::Cache), 1, false));
}

#[actix_web::test]
async fn i1_blocks_of_an_unfinished_emission_are_never_taken_for_complete() {
    let world = World::started().await;
    let rows = [row(1, MERCHANT, "a", 1, 100)];
    // The cache has the blocks of emission 2, but not its record.
    world.emit(&*world.cache, partition(), 1, &rows, None).await;
    let (reader, key) = (reader(&world, 0), key(&world));
    // Hot is complete at emission 1. Its blocks are paired with its own record.
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await), (Some(ServedBy::Hot), 0, false));
    world.emit(&*world.hot, partition(), 1, &rows, None).await;
    let read = ask(&reader, key.clone(), ANY).await;
    assert_eq!(shown(&read), (Some(ServedBy::Hot), 1, true));
    assert!(read.evidence.caveat.is_some_and(|caveat| caveat.reason.shown().contains("under way")));
    world.hot.set_up(false);
    assert_eq!(shown(&ask(&reader, key, ANY).await), (Some(ServedBy::Cache), 1, true));
}

/// Owners that never answer.
struct Silent;

impl OwnerReads for Silent {
    fn changes_since_cold(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        Box::pin(std::future::pending())
    }

    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, holdfast_tiers::SinkRead> {
        Box::pin(std::future::pending())
    }
}

#[actix_web::test]
async fn a_query_with_an_incomplete_answer_waits_only_briefly_for_the_owner() {
    let world = World::started().await;
    // The owner was stopped in the middle of an emission.
    world.emit(&*world.cache, partition(), 1, &[row(1, MERCHANT, "a", 1, 100)], None).await;
    world.hot.set_up(false);
    let reader = BlockReader { owners: Arc::new(Silent), ..reader(&world, 0) };
    let read = ask(&reader, key(&world), ANY).await;
    assert_eq!(shown(&read), (Some(ServedBy::Cache), 1, true));
    let whole = ask(&reader, key(&world), ReadRequirement { must_be_complete: true, ..ANY });
    let patience = reader.settings.state_patience.duration() * 3;
    assert!(tokio::time::timeout(patience, whole).await.is_err(), "who can use nothing less waits for it");
}

/// A cold tier that never answers.
struct Hanging;

impl Cold for Hanging {
    fn head(&self, _: PartitionId) -> TierFuture<'_, SinkHead> {
        Box::pin(std::future::pending())
    }

    fn write(&self, _: PartitionId, _: SinkWrite) -> TierFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn read(&self, _: PartitionId, _: ColdQuery) -> TierFuture<'_, ColdRead> {
        Box::pin(std::future::pending())
    }
}

impl PartitionFiles for Hanging {
    fn put_file(&self, _: PartitionId, _: Arc<str>, _: Bytes) -> TierFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn file(&self, _: PartitionId, _: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        Box::pin(std::future::pending())
    }

    fn file_part(&self, _: PartitionId, _: Arc<str>, _: std::ops::Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        Box::pin(std::future::pending())
    }

    fn remove_files(&self, _: PartitionId, _: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn files(&self, _: PartitionId, _: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        Box::pin(std::future::pending())
    }
}

#[actix_web::test]
async fn a_broad_question_is_answered_while_cold_and_the_owner_hang() {
    let world = World::started().await;
    world.emit(&*world.cache, partition(), 1, &[row(1, MERCHANT, "a", 1, 100)], Some(record(2, NOW_MS))).await;
    let broad = ReadRequirement { is_broad: true, ..ANY };
    let reader = BlockReader { owners: Arc::new(Silent), cold: Arc::new(Hanging), ..reader(&world, 0) };
    assert_eq!(shown(&ask(&reader, key(&world), broad).await), (Some(ServedBy::Cache), 1, false));
}

#[actix_web::test]
async fn a_partition_without_a_record_has_an_unknown_state() {
    let world = World::new(|_| {});
    let read = ask(&reader(&world, 0), key(&world), ANY).await;
    assert_eq!(shown(&read), (None, 0, true));
    assert!(read.evidence.caveat.is_some_and(|caveat| caveat.reason.shown().contains("no record")));
}

#[actix_web::test]
async fn i1_an_old_block_is_never_paired_with_a_new_record() {
    let world = World::started().await;
    let (reader, key) = (reader(&world, 100), key(&world));
    let emit = async |number, orders| {
        let rows = [row(1, MERCHANT, "a", orders, 100)];
        let as_of_ms = world.clock.now_ms();
        world.emit(&*world.cache, partition(), number, &rows, Some(record(number + 1, as_of_ms))).await;
    };
    let schema = world.table().schema.clone();
    let batches =
        |blocks: &[Arc<DecodedBlock>]| blocks.iter().map(|block| block.block.rows.clone()).collect::<Vec<_>>();
    let rows_of = |read: &PartitionRead| match &read.blocks {
        ReadBlocks::Recent(recent) => batches(&recent.blocks),
        ReadBlocks::Stored { origin, blocks, .. } => {
            let rows: Vec<_> =
                runs(blocks, 1 << 20).map(|run| reader.blocks.decode(*origin, run, &schema).expect("rows")).collect();
            reader.remember(read, &rows);
            batches(&rows)
        }
        ReadBlocks::Cold { .. } => panic!("cold is empty"),
    };
    emit(1, 1).await;
    let first = ask(&reader, key.clone(), ANY).await;
    let first_rows = rows_of(&first);
    emit(2, 2).await;
    let again = ask(&reader, key.clone(), ANY).await;
    assert_eq!(again.evidence.served_by, Some(ServedBy::Local));
    assert_eq!((again.evidence.record.clone(), rows_of(&again)), (first.evidence.record.clone(), first_rows.clone()));
    // A caller who needs a fresher answer than the one in memory causes a new read, which others use later.
    world.clock.advance(50);
    let fresh = ReadRequirement { max_age_ms: Some(20), ..ANY };
    assert_eq!(ask(&reader, key.clone(), fresh).await.evidence.served_by, Some(ServedBy::Cache));
    world.clock.advance(51);
    let later = ask(&reader, key.clone(), ANY).await;
    assert_eq!(later.evidence.served_by, Some(ServedBy::Cache));
    assert_eq!(later.evidence.record.as_ref().map(|record| record.version.number), Some(3));
    assert_ne!(rows_of(&later), first_rows);
}

#[actix_web::test]
async fn without_the_cache_equal_queries_share_reads_of_hot_for_some_time() {
    let world = World::started().await;
    let (mut reader, key) = (reader(&world, 0), key(&world));
    reader.settings.uncached_max_age.0 = 1_000;
    world.emit(&*world.hot, partition(), 1, &[], Some(record(2, NOW_MS))).await;
    let ask_after = async |by_ms, requirement| {
        world.clock.advance(by_ms);
        let read = ask(&reader, key.clone(), requirement).await;
        reader.remember(&read, &[]);
        read.evidence.served_by
    };
    assert_eq!(ask_after(0, ANY).await, Some(ServedBy::Cache));
    assert_eq!(ask_after(1, ANY).await, Some(ServedBy::Cache), "nothing is any older while it answers");
    world.cache.set_up(false);
    assert_eq!(ask_after(1, ANY).await, Some(ServedBy::Hot));
    assert_eq!(ask_after(1_000, ANY).await, Some(ServedBy::Local));
    let fresh = ReadRequirement { max_age_ms: Some(100), ..ANY };
    assert_eq!(ask_after(0, fresh).await, Some(ServedBy::Hot), "whoever wants it younger gets what there is");
    world.cache.set_up(true);
    assert_eq!(ask_after(1_001, ANY).await, Some(ServedBy::Cache));
    assert_eq!(ask_after(1, ANY).await, Some(ServedBy::Cache));
}

#[actix_web::test]
async fn a_stale_cache_is_compared_with_hot_and_the_newer_record_counts() {
    let world = World::started().await;
    world.clock.advance(5_000);
    let (reader, key) = (reader(&world, 0), key(&world));
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await).0, Some(ServedBy::Cache));
    world.emit(&*world.hot, partition(), 1, &[], Some(record(2, NOW_MS + 4_000))).await;
    assert_eq!(shown(&ask(&reader, key.clone(), ANY).await).0, Some(ServedBy::Hot));
    world.hot.set_up(false);
    let read = ask(&reader, key, ANY).await;
    assert_eq!(shown(&read), (Some(ServedBy::Cache), 0, false), "old is not wrong");
}

#[actix_web::test]
async fn a_version_seen_twice_with_other_rows_is_decoded_again() {
    let world = World::started().await;
    let (reader, table) = (reader(&world, 0), world.table());
    let block = |orders| {
        let rows = crate::fixture::blocks(&table, &[row(1, MERCHANT, "a", orders, 100)]);
        let (key, rows) = rows.into_iter().next().expect("one block");
        let bytes = holdfast_model::rows::encode_rows(&rows, holdfast_model::rows::Compression::Plain);
        let version = SinkWrite::default().tip;
        (key, StoredBlock { version, rows: bytes.into() }, rows)
    };
    for orders in [1, 2, 2, 1] {
        let (key, stored, rows) = block(orders);
        let decoded = reader.blocks.decode(BlockOrigin::Hot, &[(key, stored)], &table.schema).expect("rows");
        assert_eq!(decoded.block.rows, rows);
    }
}
