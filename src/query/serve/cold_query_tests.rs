//! Whole queries that cold answers: from totals, from kept columns, and with a busy owner. And what is said if it cannot.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::{pending, ready};
use holdfast_model::format::former::BUSY_OWNER;
use holdfast_model::id::{PartitionId, Tip, partition_of_int};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::Record;
use holdfast_model::token::RowPlace;
use holdfast_model::units::ByteSize;
use holdfast_tiers::cold::{ChangesSinceCold, NewerBlocks};
use holdfast_tiers::{OwnerReads, STATE, SinkQuery, SinkRead, TierError, TierFuture};

use crate::QueryError;
use crate::fixture::{NOW_MS, PARTITIONS, Row, World, record, request, row};
use crate::quality::ServedBy;
use crate::read::document_reads_service::DocumentReads;
use crate::serve::query_service::QueryRequest;

/// Twenty days of nine merchants.
fn rows() -> Vec<Row> {
    let one = |n: i64| Row {
        channel: [Some("app"), Some("web"), None][(n % 7 % 3) as usize].map(str::to_owned),
        gmv: (n % 9 > 0 && n % 5 > 0).then_some(i128::from(n % 11) - 3),
        ..row(-n / 4, n % 9, "", n % 4, 0)
    };
    (0..1_900).rev().map(one).collect()
}

#[actix_web::test]
async fn totals_and_kept_columns_give_the_answers_that_blocks_give() {
    let (of_blocks, of_files) = (World::started().await, World::new(|_| {}));
    let queries = [
        "select merchant_id, sum(gmv), sum(orders) from gmv_hour group by 1",
        "select merchant_id, sum(gmv), max(orders) from gmv_hour group by 1",
        "select sum(gmv) from gmv_hour",
        "select count(*) from gmv_hour",
        "select sum(gmv), count(*) from gmv_hour",
        "select sum(gmv), avg(orders) from gmv_hour",
        "select sum(gmv), max(gmv) from gmv_hour",
        "select sum(gmv), sum(orders + 1) from gmv_hour",
        "select sum(gmv) from gmv_hour where gmv > 0",
        "select sum(gmv) filter (where orders > 1), sum(orders) from gmv_hour",
        "select orders, sum(orders) from gmv_hour group by 1",
        "select upper(channel), sum(gmv), count(distinct merchant_id) from gmv_hour where orders > 0 group by 1",
        "select channel, sum(gmv) from gmv_hour where window_start >= '2026-01-01' group by 1",
        "select channel, sum(gmv) from gmv_hour where window_start >= '2026-11-10' group by 1",
        "select channel, sum(gmv) from gmv_hour where window_start < '2026-11-21 10:00:00' group by 1",
        "select window_start, sum(gmv) from gmv_hour where merchant_id = 3 group by 1",
        "select * from gmv_hour where merchant_id in (1, 4, 99) and window_start >= '2026-11-10'",
    ];
    for emission in 0..2 {
        let rows: Vec<Row> = rows().into_iter().map(|row| Row { orders: row.orders + emission, ..row }).collect();
        of_blocks.emit_all(emission as u64 + 1, &rows).await;
        of_files.emit_to_cold(emission as u64, &rows).await;
        for sql in queries.repeat(2) {
            let expected = of_blocks.service.answer(request(sql)).await.expect(sql);
            let found = of_files.service.answer(request(sql)).await.expect(sql);
            assert_eq!((found.rows, found.quality.served_by), (expected.rows, vec![ServedBy::Cold]), "{sql}");
        }
    }
}

#[actix_web::test]
async fn sums_over_all_keys_read_far_less_than_the_rows() {
    let world = World::new(|settings| settings.scan_limit = ByteSize(8_000));
    world.emit_to_cold(0, &rows()).await;
    let sql = "select merchant_id, sum(gmv) from gmv_hour where window_start >= '2026-01-01' group by 1";
    assert_eq!(world.service.answer(request(sql)).await.expect(sql).rows.num_rows(), 9);
    let of_rows = world.service.answer(request(&sql.replace("sum", "avg"))).await;
    assert_eq!(of_rows.err(), Some(QueryError::ScanLimit(8_000)));
}

/// Gives its changes only when it is asked again.
struct SlowOwner {
    /// `None`: at first it does not answer.
    refusal: Option<&'static str>,
    asked: AtomicUsize,
}

impl OwnerReads for SlowOwner {
    fn read(&self, partition: PartitionId, query: SinkQuery, after: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        OwnerReads::read(&(), partition, query, after)
    }

    fn changes_since_cold(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        let state = SinkRead { record: Some(record(9, NOW_MS + 9).into()), ..SinkRead::default() };
        let newer = NewerBlocks { than: Tip::new(1, 1), places: Vec::new() };
        match (self.asked.fetch_add(1, Ordering::Relaxed), self.refusal) {
            (0, None) => pending().boxed(),
            (0, Some(reason)) => ready(Err(TierError::Unavailable { tier: STATE, reason: reason.into() })).boxed(),
            _ => ready(Ok(ChangesSinceCold { state, newer })).boxed(),
        }
    }
}

#[actix_web::test]
async fn an_owner_that_is_busy_or_was_just_there_is_awaited_before_cold_answers_alone_but_one_that_is_gone_is_not() {
    for (refusal, silent_ms, is_of_document, as_of_ms) in [
        (None, 10_000, true, NOW_MS + 9),
        (Some(BUSY_OWNER), 10_000, true, NOW_MS + 9),
        (Some("gone"), 0, false, NOW_MS + 9),
        (Some("gone"), 0, true, NOW_MS),
        (Some("gone"), 10_000, false, NOW_MS),
    ] {
        let world = World::with_owners(Arc::new(SlowOwner { refusal, asked: 0.into() }), |it| it.deadline.0 = 60_000);
        let (partition, rows) = (partition_of_int(3, PARTITIONS), [row(1, 3, "app", 1, 100)]);
        world.emit_to_cold(0, &rows).await;
        // Newer than cold, but not whole.
        world.emit(&*world.cache, partition, 0, &[], Some(record(1, NOW_MS + 5))).await;
        world.emit(&*world.cache, partition, 1, &rows, None).await;
        world.clock.advance(silent_ms);
        let (sql, document) = ("select sum(gmv) from gmv_hour where merchant_id = 3", DocumentReads::default());
        let asked = QueryRequest { document: is_of_document.then_some(&document), ..request(sql) };
        let answer = world.service.answer(asked).await.expect("an answer");
        assert_eq!(answer.quality.as_of_ms, Some(as_of_ms), "{refusal:?} after {silent_ms} ms");
    }
}

#[actix_web::test]
async fn the_queries_of_a_document_share_one_read_for_a_merchant_and_a_span() {
    let owner = Arc::new(SlowOwner { refusal: None, asked: 1.into() });
    let world = World::with_owners(owner.clone(), |_| {});
    world.emit_to_cold(0, &rows()).await;
    let document = DocumentReads::default();
    for (item, condition, reads) in [
        ("sum(gmv)", "merchant_id = 3", 1),
        ("max(orders)", "merchant_id = 3 and channel = 'app'", 0),
        ("sum(gmv)", "merchant_id = 4", 1),
        ("sum(gmv)", "merchant_id = 3 and window_start >= '2026-11-10'", 1),
    ] {
        let sql = format!("select {item} from gmv_hour where {condition}");
        let alone = world.service.answer(request(&sql)).await.expect(&sql);
        let before = owner.asked.load(Ordering::Relaxed);
        let shared =
            world.service.answer(QueryRequest { document: Some(&document), ..request(&sql) }).await.expect(&sql);
        assert_eq!(owner.asked.load(Ordering::Relaxed) - before, reads, "{sql}");
        assert_eq!((shared.rows, shared.quality), (alone.rows, alone.quality), "{sql}");
    }
}

/// Cold has nothing. In hot, the first partition begins five days ago, and each of the others a day later.
async fn without_cold(scan_limit: u64) -> World {
    let world = World::new(|settings| settings.scan_limit = ByteSize(scan_limit));
    let today = world.catalog.calendar().day_of(NOW_MS * 1_000);
    for partition in 0..PARTITIONS {
        let omitted = OmittedDays::before(&world.catalog, today - 5 + i32::from(partition));
        let record = Record { omitted: omitted.entries(&world.catalog).collect(), ..record(1, NOW_MS) };
        world.emit(&*world.hot, PartitionId(partition), 0, &rows(), Some(record)).await;
    }
    world
}

async fn first_day(world: &World, condition: &str) -> String {
    match world.service.answer(request(&format!("select sum(gmv) from gmv_hour where {condition}"))).await {
        Err(QueryError::ColdUnavailable { from, .. }) => from,
        other => panic!("{condition}: {other:?}"),
    }
}

#[actix_web::test]
async fn without_cold_the_first_day_is_the_one_from_which_all_partitions_answer_whatever_was_asked() {
    let world = without_cold(1 << 30).await;
    for condition in ["true", "window_start < '2026-11-10'", "date(window_start) = '2026-11-18'"] {
        assert_eq!(first_day(&world, condition).await, "2026-11-20", "{condition}");
    }
    let since = request("select sum(gmv) from gmv_hour where window_start >= '2026-11-20'");
    assert!(world.service.answer(since).await.expect("hot has them").quality.exact);
}

#[actix_web::test]
async fn without_cold_a_query_that_reads_too_much_gets_no_first_day_that_hot_lacks() {
    let found = first_day(&without_cold(1).await, "true").await;
    assert!(found.as_str() >= "2026-11-17", "{found}");
}
