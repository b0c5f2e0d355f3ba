//! Comparisons beside real queries, over memory sinks.

use std::time::Duration;

use holdfast_runtime::clock::instant;

use super::*;
use crate::fixture::{PARTITIONS, World, record, request, row};

/// Sends queries until that many answers were compared.
async fn ask_until_compared(world: &World, times: u64) {
    let begun = instant();
    while world.metrics.answers_compared.get() < times {
        assert!(begun.elapsed() < Duration::from_secs(10), "nothing is compared");
        let answer = world.service.answer(request("select orders from gmv_hour where merchant_id = 7")).await;
        assert!(answer.expect("an answer").quality.exact);
        sleep(Duration::from_millis(1)).await;
    }
}

async fn world() -> World {
    let world = World::new(|settings| settings.compare_percent = 50);
    world.emit_all(0, &[row(1, 7, "app", 1, 100)]).await;
    world
}

#[actix_web::test]
async fn a_share_of_answers_is_compared_and_equal_ones_are_not_reported() {
    let world = world().await;
    ask_until_compared(&world, 6).await;
    assert_eq!(world.metrics.answer_differences.get(), 0);
    assert!(world.differences.recent(world.clock.now_ms()).is_empty());
}

#[actix_web::test]
async fn i8_a_fallback_that_has_other_rows_is_counted_and_reported() {
    let world = world().await;
    let home = holdfast_model::id::partition_of_int(7, PARTITIONS);
    // The same emission, but different rows.
    world.hot.clear(home);
    let now_ms = world.clock.now_ms();
    world.emit(&*world.hot, home, 0, &[row(1, 7, "app", 2, 100)], Some(record(1, now_ms))).await;
    ask_until_compared(&world, 4).await;
    let begun = instant();
    while world.metrics.answer_differences.get() == 0 {
        assert!(begun.elapsed() < Duration::from_secs(10), "it goes unnoticed");
        sleep(Duration::from_millis(1)).await;
    }
    let told = world.differences.recent(now_ms);
    assert!(told.len() == 1 && told[0].contains("gmv_hour 2026-11-22 of 7"), "{told:?}");
}
