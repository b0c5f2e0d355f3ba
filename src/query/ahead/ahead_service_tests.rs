//! Questions over all of history, while the cold tier is away.

use std::sync::atomic::Ordering;

use arrow::array::AsArray;
use arrow::datatypes::Decimal128Type;

use super::*;
use crate::model::units::ByteSize;
use crate::query::QueryError;
use crate::query::fixture::{NOW_MS, Row, World, request, row};
use crate::query::quality::QualityRequirement;

const DAY_MS: i64 = 86_400_000;

fn rows() -> Vec<Row> {
    (0..200).map(|n| row(n % 10 * 24 - 240, n, "app", 1, 100)).collect()
}

/// Cold has everything; what others have is too much to read for a question about all merchants.
async fn world() -> World {
    let world = World::new(|settings| settings.scan_limit = ByteSize(16 << 10));
    world.emit_all(0, &[]).await;
    world.emit_all(1, &rows()).await;
    world.emit_to_cold(0, &rows()).await;
    world
}

fn between(from: &str, to: &str) -> String {
    format!("select sum(orders) as orders from gmv_hour where window_start >= '{from}' and window_start < '{to}'")
}

fn orders(answer: &QueryResult) -> i128 {
    answer.rows.column(0).as_primitive::<Decimal128Type>().value(0)
}

#[actix_web::test]
async fn repeated_questions_are_answered_while_cold_is_away() {
    let world = world().await;
    let ask = async |sql: String| world.service.answer(request(&sql)).await;
    let answer = ask(between("2026-11-12", "2026-11-22")).await.expect("cold is there");
    assert_eq!((orders(&answer), &answer.quality.served_by[..]), (200, &[ServedBy::Cold][..]));
    world.clock.advance(DAY_MS);
    while world.service.run_next_ahead().await.is_some() {}
    world.cold.is_up.store(false, Ordering::SeqCst);
    world.clock.advance(60_000);
    for (from, to, expected) in
        [("2026-11-12", "2026-11-22", 200), ("2026-11-13", "2026-11-23", 180), ("2026-11-12", "2026-11-23", 200)]
    {
        let answer = ask(between(from, to)).await.expect("it was run ahead");
        assert_eq!(answer.quality.served_by, [ServedBy::Precomputed]);
        assert!(answer.quality.exact, "as of then");
        assert!(answer.quality.age_ms >= Some(60_000), "{:?}", answer.quality);
        assert_eq!(orders(&answer), expected, "{from} to {to}");
    }
    assert!(
        matches!(ask(between("2026-11-01", "2026-11-22")).await, Err(QueryError::ColdUnavailable { .. })),
        "nobody asks that"
    );
    let young = QualityRequirement { max_age_ms: Some(1_000), ..QualityRequirement::default() };
    let sql = between("2026-11-12", "2026-11-22");
    let refused = world.service.answer(QueryRequest { requirement: young, ..request(&sql) }).await;
    assert!(matches!(refused, Err(QueryError::ColdUnavailable { .. })), "the caller wants a newer answer");
}

#[actix_web::test]
async fn an_answer_that_covers_other_windows_than_it_did_is_not_exact() {
    let world = world().await;
    world.clock.advance(1_800_000);
    let sql = "select sum(orders) from gmv_hour where window_start >= now() - interval '30 days'";
    assert!(world.service.answer(request(sql)).await.expect("cold is there").quality.exact);
    world.cold.is_up.store(false, Ordering::SeqCst);
    for (later_ms, exact) in [(60_000, true), (3_600_000, false)] {
        world.clock.advance(later_ms);
        let quality = world.service.answer(request(sql)).await.expect("it was kept").quality;
        assert_eq!((quality.exact, quality.as_of_ms), (exact, Some(NOW_MS)), "{quality:?}");
    }
}
