//! Whole queries over memory sinks: answers, quality, limits.

use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::AsArray;
use arrow::datatypes::{Decimal128Type, Int64Type};
use futures::FutureExt;
use futures::future::{join_all, pending};
use holdfast_model::block::StoredBlock;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{PartitionId, Tip, partition_of_int};
use holdfast_model::quality::{Record, Unavailable};
use holdfast_model::work_limit::Unlimited;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::{SinkHead, SinkQuery, SinkRead, SinkWrite, TierFuture};
use proptest::prelude::*;

use super::*;
use crate::fixture::{NOW_MS, PARTITIONS, Row, World, record, request, row};
use crate::read::blocks::runs;
use crate::serve::shared_scan_service::ScanPlan;

const ALL: &str = "select channel, sum(gmv) as s, sum(orders) from gmv_hour group by channel order by channel";

fn rows() -> Vec<Row> {
    (0..20).map(|n| row(n % 24, n, if n % 2 == 0 { "app" } else { "web" }, 1, i128::from(n) * 100)).collect()
}

fn sums(answer: &QueryResult) -> Vec<(String, i128)> {
    let sums = answer.rows.column(1).as_primitive::<Decimal128Type>().values();
    answer.rows.column(0).as_string::<i32>().iter().flatten().map(str::to_owned).zip(sums.iter().copied()).collect()
}

#[actix_web::test]
async fn a_query_over_all_partitions_merges_rows_and_records() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    world.clock.advance(830);
    let answer = world.service.answer(request(ALL)).await.expect("an answer");
    assert_eq!(sums(&answer), [("app".into(), 9_000), ("web".into(), 10_000)]);
    assert!(answer.quality.exact);
    assert_eq!((answer.quality.age_ms, answer.quality.served_by), (Some(830), vec![ServedBy::Cache]));
    assert_eq!(world.metrics.inexact_answers.get(), 0);
}

#[actix_web::test]
async fn an_answer_says_if_its_number_is_easily_misread() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    let notes = async |sql: &str| world.service.answer(request(sql)).await.expect(sql).quality.notes;
    let noted = notes("select count(distinct orders) as n from gmv_hour").await;
    assert!(noted.len() == 1 && noted[0].contains("use sum(orders)"), "{noted:?}");
    for sql in [ALL, "select count(*), count(distinct merchant_id) from gmv_hour", "select orders from gmv_hour"] {
        assert_eq!(notes(sql).await, Vec::<&str>::new(), "{sql}");
    }
}

#[actix_web::test]
async fn small_blocks_are_decoded_together_and_large_ones_alone() {
    let world = World::started().await;
    let text = "x".repeat(20_000);
    let mut rows = rows();
    rows.push(row(3, 100, &text, 1, 1));
    world.emit_all(1, &rows).await;
    let table = world.table();
    let stored = |rows: &[Row]| {
        let blocks = crate::fixture::blocks(&table, rows).into_iter();
        let encode = |rows| holdfast_model::rows::encode_rows(&rows, holdfast_model::rows::Compression::Plain).into();
        blocks.map(|(key, rows)| (key, StoredBlock { version: Tip::default(), rows: encode(rows) })).collect::<Vec<_>>()
    };
    let lengths = |rows: &[Row], most| runs(&stored(rows), most).map(<[_]>::len).collect::<Vec<_>>();
    assert_eq!(lengths(&rows, 1 << 20), [20, 1]);
    assert_eq!(lengths(&rows[..4], 1), [1; 4]);
    assert_eq!(lengths(&[], 1 << 20), [0; 0]);
    let answer = world.service.answer(request(ALL)).await.expect("an answer");
    assert_eq!(sums(&answer), [("app".into(), 9_000), ("web".into(), 10_000), (text, 1)]);
}

#[actix_web::test]
async fn the_catalog_answers_like_a_table() {
    let world = World::started().await;
    let answer = world.service.answer(request("describe gmv_hour")).await.expect("its columns");
    assert_eq!((answer.rows.num_rows(), answer.quality.exact, answer.quality.as_of_ms), (5, true, Some(NOW_MS)));
    assert!(world.service.answer(request("show tables")).await.is_ok());
}

#[actix_web::test]
async fn a_merchants_query_reads_its_partition_only() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    let home = holdfast_model::id::partition_of_int(7, PARTITIONS);
    for partition in (0..PARTITIONS).map(PartitionId).filter(|partition| *partition != home) {
        world.cache.clear(partition);
        world.hot.clear(partition);
    }
    let one = "select gmv from gmv_hour where merchant_id = 7 and window_start >= '2026-11-22'";
    let answer = world.service.answer(request(one)).await.expect("an answer");
    assert!(answer.quality.exact);
    assert_eq!(answer.rows.column(0).as_primitive::<Decimal128Type>().values(), &[700]);
    let all = world.service.answer(request(ALL)).await.expect("an answer");
    assert!(!all.quality.exact && all.quality.as_of_ms.is_none());
    let [unavailable] = all.quality.unavailable.as_slice() else { panic!("{:?}", all.quality.unavailable) };
    assert!(unavailable.what.contains("3 partitions"), "{}", unavailable.what);
    assert_eq!(world.metrics.inexact_answers.get(), 1);
    let nobody = world.service.answer(request("select * from gmv_hour where merchant_id = 1 and merchant_id = 2"));
    let nobody = nobody.await.expect("an answer");
    assert_eq!((nobody.rows.num_rows(), nobody.quality.exact), (0, true));
}

#[actix_web::test]
async fn an_answer_meets_the_callers_requirement_or_is_refused() {
    let world = World::started().await;
    let unavailable = vec![Unavailable { what: "gmv_day".into(), reason: "kv bypass: last hour only".into() }];
    let home = holdfast_model::id::partition_of_int(7, PARTITIONS);
    let flawed = Record { unavailable, ..record(2, NOW_MS) };
    world.emit(&*world.cache, home, 1, &[row(1, 7, "app", 1, 1)], Some(flawed)).await;
    let ask = async |merchant: i64, requirement| {
        let sql = format!("select orders from gmv_hour where merchant_id = {merchant}");
        world.service.answer(QueryRequest { requirement, ..request(&sql) }).await.map(|answer| answer.rows.num_rows())
    };
    let exact = QualityRequirement { exact: true, ..QualityRequirement::default() };
    assert_eq!(ask(7, QualityRequirement::default()).await, Ok(1));
    assert!(matches!(ask(7, exact).await, Err(QueryError::QualityNotMet(reason)) if reason.contains("bypass")));
    let other = (0..100).find(|key| holdfast_model::id::partition_of_int(*key, PARTITIONS) != home).expect("one");
    assert_eq!(ask(other, exact).await, Ok(0));
    world.clock.advance(1_001);
    let young = QualityRequirement { max_age_ms: Some(1_000), ..QualityRequirement::default() };
    assert!(
        matches!(ask(other, young).await, Err(QueryError::QualityNotMet(reason)) if reason.contains("1001 ms old"))
    );
}

#[actix_web::test]
async fn now_is_evaluated_anew_for_each_query() {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 7, "app", 1, 1), row(9, 7, "app", 1, 1)]).await;
    // Asked at 10:00: both hours match, then only the later one, then none.
    for (moment, wait_hours, expected) in [("now()", 5, [2, 1, 0]), ("'2026-11-22T10:00'", 0, [2, 2, 2])] {
        let within = format!("window_start > {moment} - interval '10 hours' and window_start <= {moment}");
        let sql = format!("select orders from gmv_hour where merchant_id = 7 and {within}");
        for rows in expected {
            let answer = world.service.answer(request(&sql)).await.expect("an answer");
            assert_eq!(answer.rows.num_rows(), rows, "{sql}");
            world.clock.advance(wait_hours * 3_600_000);
        }
    }
}

#[actix_web::test]
async fn a_wrong_value_is_an_error_with_its_position() {
    let world = World::started().await;
    let sql = "select orders from gmv_hour where window_start >= '2026-02-30'";
    match world.service.answer(request(sql)).await {
        Err(QueryError::Sql(error)) => assert!(error.column > 34, "{error}"),
        Err(QueryError::Value(reason)) => assert!(reason.contains("2026-02-30"), "{reason}"),
        other => panic!("{other:?}"),
    }
}

#[actix_web::test]
async fn an_older_answer_of_cold_is_better_than_none_if_other_tiers_have_too_much_to_read() {
    let world = World::new(|settings| settings.scan_limit.0 = 20_000);
    world.emit_to_cold(0, &[row(1, 1, "app", 1, 1)]).await;
    world.clock.advance(60_000);
    let many: Vec<Row> = (0..24).flat_map(|hour| (0..20).map(move |n| row(hour, n, "app", 1, 1))).collect();
    for partition in (0..PARTITIONS).map(PartitionId) {
        world.emit(&*world.cache, partition, 0, &many, Some(record(1, NOW_MS + 60_000))).await;
    }
    let answer = world.service.answer(request("select sum(orders) from gmv_hour")).await.unwrap();
    assert_eq!((answer.quality.served_by, answer.quality.as_of_ms), (vec![ServedBy::Cold], Some(NOW_MS)));
}

#[actix_web::test]
async fn limits_on_rows_bytes_and_rate_refuse_and_count() {
    let world = World::new(|settings| {
        settings.rows_limit = 5;
        settings.scan_limit.0 = 20_000;
        (settings.rate, settings.burst) = (1, 4);
    });
    let many: Vec<Row> = (0..24).flat_map(|hour| (0..20).map(move |n| row(hour, n, "app", 1, 1))).collect();
    for partition in (0..PARTITIONS).map(PartitionId) {
        world.emit(&*world.cache, partition, 0, &many, Some(record(1, NOW_MS))).await;
    }
    let ask = async |sql: &str| world.service.answer(request(sql)).await.map(|answer| answer.rows.num_rows());
    assert_eq!(ask("select orders from gmv_hour where merchant_id = 3").await, Err(QueryError::RowsLimit(5)));
    assert_eq!(ask("select orders from gmv_hour where merchant_id = 3 limit 5").await, Ok(5));
    let one_day = "select orders from gmv_hour where window_start between '2026-11-22' and '2026-11-23'";
    assert_eq!(ask(one_day).await, Err(QueryError::ScanLimit(20_000)));
    assert_eq!(ask("select").await.map_err(|error| matches!(error, QueryError::Sql(_))), Err(true));
    assert!(matches!(ask(ALL).await, Err(QueryError::Refused(refusal)) if refusal.retry_after_ms == 1_000));
    assert_eq!(world.metrics.query_rejected.get(), 1);
    world.clock.advance(1_000);
    assert_eq!(ask("select orders from gmv_hour where merchant_id = 4 limit 1").await, Ok(1));
}

/// A sink that never answers, and counts its calls.
#[derive(Default)]
struct Silent(AtomicUsize);

impl Sink for Silent {
    fn head(&self, _: PartitionId) -> TierFuture<'_, SinkHead> {
        Box::pin(pending())
    }

    fn write(&self, _: PartitionId, _: SinkWrite) -> TierFuture<'_, ()> {
        Box::pin(pending())
    }

    fn read(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(pending())
    }
}

#[actix_web::test]
async fn a_query_ends_at_the_deadline_and_releases_its_slot() {
    let mut settings = Settings::for_tests();
    settings.deadline.0 = 20;
    settings.client_in_flight = 2;
    let silent = Arc::new(Silent::default());
    let service = QueryService::new(QueryDeps {
        catalog: crate::fixture::catalog().into(),
        partitions: PARTITIONS,
        cache: silent.clone(),
        hot: silent,
        cold: Arc::new(ParquetStore::in_memory(PARTITIONS, &crate::fixture::catalog())),
        owners: Arc::new(()),
        clock: Clock::manual(0),
        metrics: Metrics::default(),
        modes: Arc::new(Modes::default),
        table_since: Arc::new(|_| 0),
        newest_epoch: Arc::new(|| u64::MAX),
        differences: Arc::default(),
        settings,
    });
    for _ in 0..2 {
        let found = join_all((0..3).map(|_| service.answer(request(ALL)))).await;
        let late = found.iter().filter(|found| matches!(found, Err(QueryError::Deadline(20)))).count();
        let refused = found.iter().filter(|found| matches!(found, Err(QueryError::Refused(_)))).count();
        assert_eq!((late, refused), (2, 1));
    }
}

#[actix_web::test]
async fn answers_are_logged_with_the_days_that_they_read_and_failures_are_not() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    for from in ["'2026-11-15'", "now() - interval '7 days'", "'2026-11-12'"] {
        let sql = format!("select gmv from gmv_hour where merchant_id = 7 and window_start >= {from}");
        world.service.answer(request(&sql)).await.expect("an answer");
    }
    world.service.answer(request("select nothing from gmv_hour")).await.expect_err("no such column");
    let form = |from: &str| format!("select gmv from gmv_hour where merchant_id = ? and window_start >= {from}");
    let mut found: Vec<_> = (world.service.log().list(&Caller::local()).into_iter())
        .map(|query| (query.form.to_string(), query.days, query.recent.map(|recent| recent.to_string())))
        .collect();
    found.sort();
    let week = Some("today and 7 days before".to_owned());
    let now = form("now() - interval '7 days'");
    assert_eq!(found, [(form("?"), Some(8), week.clone()), (form("?"), Some(11), None), (now, Some(8), week)]);
}

/// A sink that answers when told to, and counts its calls.
struct Slow {
    sink: Arc<dyn Sink>,
    asked: AtomicUsize,
    go: tokio::sync::Semaphore,
}

impl Sink for Slow {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.sink.head(partition)
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.sink.write(partition, write)
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            let _one = self.go.acquire().await.expect("nobody closes it");
            self.sink.read(partition, query).await
        })
    }
}

#[actix_web::test]
async fn while_the_cache_is_down_few_queries_reach_hot_and_equal_ones_share_reads() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    let hot =
        Arc::new(Slow { sink: world.hot.clone(), asked: AtomicUsize::new(0), go: tokio::sync::Semaphore::new(0) });
    let mut settings = Settings::for_tests();
    settings.hot_in_flight = 2;
    let service = &QueryService::new(QueryDeps {
        catalog: world.catalog.clone().into(),
        partitions: PARTITIONS,
        cache: world.cache.clone(),
        hot: hot.clone(),
        cold: world.cold.clone(),
        owners: Arc::new(()),
        clock: world.clock.clone(),
        metrics: world.metrics.clone(),
        modes: Arc::new(Modes::default),
        table_since: Arc::new(|_| 0),
        newest_epoch: Arc::new(|| u64::MAX),
        differences: Arc::default(),
        settings,
    });
    let sql: Vec<String> =
        (0..9).map(|merchant| format!("select gmv from gmv_hour where merchant_id = {merchant}")).collect();
    let all = async || join_all(sql.iter().flat_map(|sql| [(); 3].map(move |()| service.answer(request(sql))))).await;
    assert!(all().await.iter().all(Result::is_ok), "the cache answers all");
    world.cache.set_up(false);
    let (found, ()) = futures::future::join(all(), async { hot.go.add_permits(1) }).await;
    // Two merchants' queries read from hot, and equal queries joined them. The others were told when to retry.
    assert_eq!(hot.asked.load(Ordering::SeqCst), 2);
    assert_eq!(found.iter().filter(|answer| answer.as_ref().is_ok_and(|answer| answer.quality.exact)).count(), 6);
    assert_eq!(found.iter().filter(|answer| matches!(answer, Err(QueryError::Refused(_)))).count(), 21);
    assert_eq!(world.metrics.query_rejected.get(), 21);
    world.cache.set_up(true);
    assert!(all().await.iter().all(Result::is_ok), "it is back");
}

#[actix_web::test]
async fn offloaded_queries_give_the_same_answer() {
    let world = World::new(|settings| settings.offload_blocks = 1);
    for partition in (0..PARTITIONS).map(PartitionId) {
        world.emit(&*world.cache, partition, 0, &rows(), Some(record(1, NOW_MS))).await;
    }
    let answer = world.service.answer(request(ALL)).await.expect("an answer");
    assert_eq!(sums(&answer), [("app".into(), 9_000), ("web".into(), 10_000)]);
}

#[actix_web::test]
async fn damaged_blocks_in_the_cache_are_read_from_hot() {
    let world = World::started().await;
    world.emit_all(1, &rows()).await;
    let home = holdfast_model::id::partition_of_int(7, PARTITIONS);
    let table = world.table();
    let key = crate::fixture::blocks(&table, &[row(7, 7, "web", 1, 700)]).into_keys().next().expect("a key");
    let tip = holdfast_model::id::Tip::new(1, 3);
    let damaged = holdfast_model::block::StoredBlock { version: tip, rows: bytes::Bytes::from_static(b"damaged") };
    let write = SinkWrite {
        expect: holdfast_model::id::Tip::new(1, 2),
        tip,
        blocks: vec![(key, damaged)],
        record: Some(record(3, NOW_MS)),
        ..SinkWrite::default()
    };
    world.cache.write(home, write).await.expect("the chain is right");
    let answer =
        world.service.answer(request("select gmv from gmv_hour where merchant_id = 7")).await.expect("an answer");
    assert_eq!((answer.quality.served_by, answer.quality.exact), (vec![ServedBy::Hot], true));
    assert_eq!(answer.rows.column(0).as_primitive::<Decimal128Type>().values(), &[700]);
}

/// What can happen to the partition's sinks between queries.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// An emission to the cache or to hot, with or without its record.
    Emit {
        cache: bool,
        record: bool,
    },
    Up {
        cache: bool,
        up: bool,
    },
    Forget {
        cache: bool,
    },
    Wait(i64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (any::<bool>(), prop::bool::weighted(0.7)).prop_map(|(cache, record)| Event::Emit { cache, record }),
        2 => (any::<bool>(), any::<bool>()).prop_map(|(cache, up)| Event::Up { cache, up }),
        1 => any::<bool>().prop_map(|cache| Event::Forget { cache }),
        1 => (1..4_000i64).prop_map(Event::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    /// Emission n writes the row with `orders = n`, and its record says "as of the time of n". So an exact answer for
    /// some time must contain exactly that emission's row.
    #[test]
    fn i1_an_exact_answer_equals_the_truth_at_its_time(events in prop::collection::vec(event(), 1..25)) {
        let system = actix_web::rt::System::new();
        system.block_on(async move {
            let world = World::new(|settings| {
                settings.local_max_age.0 = 100;
                settings.settle_tries = 0;
                // Nothing comes while a query waits.
                settings.state_deadline.0 = 0;
            });
            let home = holdfast_model::id::partition_of_int(7, PARTITIONS);
            // For each sink: its emissions so far, and whether the last one has its record.
            let mut truth: std::collections::BTreeMap<i64, i64> = std::collections::BTreeMap::new();
            let (mut cached, mut stored) = (0u64, 0u64);
            for event in events {
                match event {
                    Event::Emit { cache, record: whole } => {
                        world.clock.advance(10);
                        let now_ms = world.clock.now_ms();
                        // The true value at this time; different for each emission of either sink.
                        let orders = now_ms - NOW_MS;
                        let rows = [row(1, 7, "app", orders, 1)];
                        let (sink, number): (&dyn Sink, _) =
                            if cache { (&*world.cache, &mut cached) } else { (&*world.hot, &mut stored) };
                        let full = whole.then(|| record(*number + 1, now_ms));
                        let tip = holdfast_model::id::Tip::new(1, *number + 1);
                        let expect = if *number == 0 { Default::default() } else { holdfast_model::id::Tip::new(1, *number) };
                        let blocks = crate::fixture::blocks(&world.table(), &rows).into_iter().map(|(key, rows)| {
                            let rows = holdfast_model::rows::encode_rows(&rows, holdfast_model::rows::Compression::Plain);
                            (key, holdfast_model::block::StoredBlock { version: tip, rows: rows.into() })
                        }).collect();
                        let write = SinkWrite { expect, tip, blocks, record: full, ..SinkWrite::default() };
                        if sink.write(home, write).await.is_ok() {
                            *number += 1;
                            truth.insert(now_ms, orders);
                        }
                    }
                    Event::Up { cache: true, up } => world.cache.set_up(up),
                    Event::Up { cache: false, up } => world.hot.set_up(up),
                    Event::Forget { cache: true } => { world.cache.clear(home); cached = 0; }
                    Event::Forget { cache: false } => { world.hot.clear(home); stored = 0; }
                    Event::Wait(ms) => world.clock.advance(ms),
                }
                let sql = "select orders from gmv_hour where merchant_id = 7";
                let answer = world.service.answer(request(sql)).await.expect("an answer, however bad");
                if answer.quality.exact {
                    let as_of_ms = answer.quality.as_of_ms.expect("an exact answer has a time");
                    let found: Vec<i64> = answer.rows.column(0).as_primitive::<Int64Type>().values().to_vec();
                    assert_eq!(found, [truth[&as_of_ms]], "as of {as_of_ms}");
                }
            }
        });
    }
}

#[tokio::test]
async fn a_tenants_expensive_query_waits_for_its_own_answer_and_for_nobody_elses() {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 42, "web", 2, 8_800)]).await;
    let ask = async |tenant: u64, sql: &'static str| {
        let caller = Arc::new(Caller::for_tests(tenant, None));
        world.service.answer_for(QueryRequest::plain(sql, ClientId(tenant)), &caller).await.expect("an answer")
    };
    let (all, point) = ("select * from gmv_hour", "select * from gmv_hour where merchant_id = 42");
    let unwritten = ask(1, all).await;
    let mut second = std::pin::pin!(ask(1, all));
    assert!(second.as_mut().now_or_never().is_none());
    let has_turn = |answer: QueryResult| answer.share.is_some_and(|share| share.has(ShareNeed::Turn));
    assert!(!has_turn(ask(1, point).await) && has_turn(ask(2, all).await));
    let next = world.service.pools.share(ClientId(1), &Caller::for_tests(1, None));
    assert!(next.take_turn().now_or_never().is_none());
    drop(unwritten);
    assert_eq!(second.await.rows.num_rows(), 1);
}

#[actix_web::test]
async fn every_executor_hides_counts_from_tenants_and_gives_the_time_of_verification() {
    let world = World::started().await;
    let mut captured = Catalog::clone(&world.catalog);
    captured.capture("orders".into(), "db/shop.orders".into());
    let service = QueryService { present: Arc::new(captured).into(), ..world.another_service() };
    service.agreed("orders", NOW_MS - 9);
    let gap = Doubt::new(DoubtCode::Shed, "orders").lacking(7);
    let (home, with_gap) = (partition_of_int(1, PARTITIONS), Record { missing: vec![gap], ..record(2, NOW_MS) });
    world.emit(&*world.cache, home, 1, &[], Some(with_gap.clone())).await;
    world.emit(&*world.hot, home, 1, &[], Some(with_gap)).await;
    let (sql, catalog) = ("select gmv from gmv_hour where merchant_id = 1", service.catalog());
    for (keys, told) in [(None, 7), (Some(&[1][..]), 0)] {
        let caller = Arc::new(Caller::for_tests(1, keys));
        let query =
            BoundQuery::at(service.plans().prepare(sql).unwrap(), &catalog, &caller, NOW_MS, &Unlimited).unwrap();
        let mut plan = ScanPlan::new(catalog.clone(), world.table(), PARTITIONS, None);
        plan.add(&query);
        let shared = service.scan(plan).await.unwrap().decode().unwrap().answer(&query, &caller);
        let relational = service.answer_for(request(&format!("{sql} union {sql}")), &caller).await.map(|it| it.quality);
        let single = service.answer_for(request(sql), &caller).await.unwrap();
        for quality in [&single.quality, &relational.unwrap(), &shared.unwrap().quality] {
            assert_eq!((quality.exact, quality.missing_changes, quality.verified_ms), (false, told, Some(NOW_MS - 9)));
        }
        for (as_of_ms, verified_ms) in [(NOW_MS - 9, Some(NOW_MS - 9)), (NOW_MS - 10, None)] {
            let kept =
                Quality { served_by: vec![ServedBy::Precomputed], ..Quality::current(Modes::default(), as_of_ms) };
            let draft = DraftAnswer::new(single.rows.clone(), kept, query.tables());
            assert_eq!(draft.for_caller(&caller, &catalog, &service.agreements).quality.verified_ms, verified_ms);
        }
    }
}
