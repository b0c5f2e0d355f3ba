//! Whole queries over tiers that still hold days which are not kept.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Decimal128Type;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::PartitionId;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::Record;

use crate::fixture::{DAY_START_US, DEFINITIONS, NOW_MS, PARTITIONS, World, record, request, row};

/// One order on each of the last 40 days, in all sinks. The owners state `missing`.
async fn world(keep_days: &str, missing: Vec<Doubt>) -> World {
    world_with(keep_days, Record { missing, ..record(1, NOW_MS) }).await
}

async fn world_with(keep_days: &str, record: Record) -> World {
    let definitions = DEFINITIONS.replace("name = \"gmv\"", &format!("name = \"gmv\"\n{keep_days}"));
    let world = World::defined(&definitions, Arc::new(()), |_| {});
    let rows: Vec<_> = (0..40).map(|ago| row(-24 * ago, 7, "web", 1, 100)).collect();
    for partition in (0..PARTITIONS).map(PartitionId) {
        world.emit(&*world.cache, partition, 0, &rows, Some(record.clone())).await;
        world.emit(&*world.hot, partition, 0, &rows, Some(record.clone())).await;
    }
    world
}

/// All orders of the answer, whether it is exact, and whether it has a note.
async fn ask(world: &World, select: &str, rest: &str) -> (i128, bool, bool) {
    let sql = format!("select {select} from gmv_hour where merchant_id = 7 {rest}");
    let answer = world.service.answer(request(&sql)).await.expect(&sql);
    let orders = answer.rows.column(0).as_primitive::<Decimal128Type>().iter().flatten().sum();
    (orders, answer.quality.exact, !answer.quality.notes.is_empty())
}

#[actix_web::test]
async fn i1_a_total_of_all_kept_days_says_that_it_lacks_the_rows_without_a_time() {
    let world = world("keep_days = 7", vec![Doubt::new(DoubtCode::ViewRowsWithoutTime, "orders")]).await;
    assert_eq!(ask(&world, "sum(orders)", "").await, (8, false, true));
    assert_eq!(ask(&world, "sum(orders)", "and window_start >= '2026-11-15'").await, (8, true, false));
}

#[actix_web::test]
async fn i1_an_answer_ends_at_the_first_kept_day_and_is_exact_only_if_earlier_ones_were_not_asked_for() {
    // Today is 2026-11-22, so 2026-11-15 is kept.
    let world = world("keep_days = 7", Vec::new()).await;
    for (rest, expected) in [
        ("", (8, true, true)),
        ("group by date(window_start)", (8, true, true)),
        ("and window_start >= '2026-11-15'", (8, true, false)),
        ("and date(window_start) >= current_date - 7", (8, true, false)),
        ("and window_start in ('2026-11-15', '2026-11-20')", (2, true, false)),
        ("and to_char(window_start, 'YYYY-MM-DD') = '2026-11-15'", (1, true, false)),
        ("and window_start >= '2026-11-14'", (8, false, false)),
        ("and date(window_start) = '2026-11-14'", (0, false, false)),
        ("and window_start in ('2026-11-01', '2026-11-20')", (1, false, false)),
        ("and window_start <= '2026-11-16'", (2, false, false)),
        ("and to_char(window_start, 'YYYY-MM') = '2026-11'", (8, false, false)),
        ("and (window_start >= '2026-11-20' or channel = 'app')", (3, false, false)),
        ("and dayname(window_start) = 'Sunday'", (2, false, false)),
        ("group by date_trunc('month', window_start)", (8, false, false)),
        ("group by window_start having window_start < '2026-11-16'", (1, false, false)),
    ] {
        assert_eq!(ask(&world, "sum(orders)", rest).await, expected, "{rest}");
    }
    for select in [
        "sum(orders) filter (where window_start < '2026-11-16')",
        "sum(case when window_start < '2026-11-16' then orders end)",
    ] {
        assert_eq!(ask(&world, select, "").await, (1, false, false), "{select}");
    }
}

#[actix_web::test]
async fn i1_days_that_an_owner_has_removed_are_missing_once_more_are_kept() {
    let before_ms = DAY_START_US / 1_000 - 8 * 86_400_000;
    let removed = || vec![Doubt::expired("gmv_hour", before_ms)];
    assert_eq!(ask(&world("keep_days = 7", removed()).await, "sum(orders)", "").await, (8, true, true));
    // The sinks still have the record of an owner that kept 7 days.
    for keep_days in ["keep_days = 30", ""] {
        let world = world(keep_days, removed()).await;
        for (rest, is_exact) in [
            ("", false),
            ("and date(window_start) = '2026-11-13'", false),
            ("and date(window_start) = '1965-11-13'", false),
            ("and date(window_start) >= '2026-11-14'", true),
        ] {
            assert_eq!(ask(&world, "sum(orders)", rest).await.1, is_exact, "{keep_days} {rest}");
        }
    }
}

#[actix_web::test]
async fn i13_a_gap_does_not_touch_the_windows_that_end_where_it_begins_or_begin_where_it_ends() {
    let today_ms = DAY_START_US / 1_000;
    let yesterday = Doubt::new(DoubtCode::Shed, "orders").during((today_ms - 86_400_000, today_ms));
    let world = world("", vec![yesterday]).await;
    for (rest, is_exact) in [
        ("and window_start < '2026-11-21'", true),
        ("and window_start = '2026-11-20 23:00:00'", true),
        ("and window_start <= '2026-11-21'", false),
        ("and window_start = '2026-11-21 23:00:00'", false),
        ("and window_start >= '2026-11-22'", true),
    ] {
        assert_eq!(ask(&world, "sum(orders)", rest).await.1, is_exact, "{rest}");
    }
}

#[actix_web::test]
async fn the_embedded_cache_frees_the_days_that_its_record_omits() {
    let all = world("", Vec::new()).await;
    let today = all.catalog.calendar().day_of(DAY_START_US);
    let omitted = OmittedDays::before(&all.catalog, today - 7).entries(&all.catalog).collect();
    let omitting = world_with("", Record { omitted, ..record(1, NOW_MS) }).await;
    assert_eq!([&all, &omitting].map(|world| world.cache.usage().blocks), [40, 8]);
    assert_eq!(ask(&omitting, "sum(orders)", "and window_start >= '2026-11-15'").await, (8, true, false));
}
