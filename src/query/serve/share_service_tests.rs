//! Whole queries that are costly: where they run, what they wait for, and that they end.

use std::pin::pin;
use std::time::Duration;

use futures::poll;
use tokio::time::timeout;

use super::*;
use crate::QueryError;
use crate::fixture::{World, row};
use crate::serve::query_service::{QueryRequest, QueryResult};

const ENDLESS: &str =
    "select count(*) from generate_series(1, 200000) a(x), generate_series(1, 200000) b(y) where x * y % 7 = 3";
const LARGE: &str = "select length(concat(repeat('x', 1000000), repeat('y', 1000000), repeat('z', 1000000)))";
const POINT: &str = "select gmv from gmv_hour where merchant_id = 42";

async fn world() -> World {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 42, "web", 2, 8_800)]).await;
    world
}

fn tenant(number: u64) -> Arc<Caller> {
    Arc::new(Caller::for_tests(number, None))
}

fn share(world: &World, number: u64) -> Arc<QueryShare> {
    world.service.pools.share(ClientId(number), &tenant(number))
}

async fn ask(world: &World, number: u64, sql: &str) -> Result<QueryResult, QueryError> {
    world.service.answer_for(QueryRequest::plain(sql, ClientId(number)), &tenant(number)).await
}

#[tokio::test]
async fn what_is_costly_in_any_part_of_a_query_is_not_computed_on_the_worker() {
    let world = world().await;
    let long_list = format!("gmv in ({})", ["1"; 3_000].join(","));
    for costly in [
        r"regexp_like('a', '(?i)\p{Any}')",
        "length(repeat('x', 1000000)) > 0",
        "length(lpad(channel, 1000000)) > 0",
        "channel ilike concat(repeat('%a_', 100), channel)",
        &long_list,
    ] {
        for sql in [
            format!("select {costly} from gmv_hour where merchant_id = 42"),
            format!("{POINT} and {costly}"),
            format!("select gmv from gmv_hour where merchant_id = if({costly}, 42, 41)"),
            format!("select {costly}, misspelt from gmv_hour"),
        ] {
            // A thread needs a turn of either kind. With both taken, only the worker could answer.
            let other = share(&world, 1);
            let quick_turn = other.quick_turn().await;
            other.take_turn().await;
            let mut query = pin!(ask(&world, 1, &sql));
            for _ in 0..10 {
                assert!(poll!(&mut query).is_pending(), "{sql:.200}");
                tokio::task::yield_now().await;
            }
            drop(quick_turn);
            drop(other);
            assert_eq!(query.await.is_err(), sql.contains("misspelt"), "{sql:.200}");
        }
    }
}

#[tokio::test]
async fn small_queries_wait_neither_for_large_ones_of_others_nor_for_their_clients_turn() {
    let world = world().await;
    let others = [1, 2, 3].map(|number| share(&world, number));
    for other in &others {
        other.take(ShareNeed::Room).await.expect("it claims no memory");
    }
    let joined = "select count(*) from gmv_hour a join gmv_hour b on a.gmv = b.gmv where a.merchant_id = 42";
    for (number, sql) in [(4, joined), (4, POINT), (1, "select 1"), (1, POINT)] {
        assert_eq!(ask(&world, number, sql).await.expect(sql).rows.num_rows(), 1);
    }
}

#[tokio::test]
async fn i6_a_query_without_a_table_takes_its_turn_and_its_place_by_what_it_holds() {
    let world = world().await;
    for (sql, expected) in [("select 1", false), (LARGE, true)] {
        let share = ask(&world, 1, sql).await.expect(sql).share.expect("it was computed");
        assert_eq!([ShareNeed::Turn, ShareNeed::Room].map(|need| share.has(need)), [expected; 2], "{sql}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn i6_a_node_whose_budget_is_used_up_refuses_large_queries_and_answers_small_ones() {
    let limits = crate::memory_pool::PoolLimits { shared_bytes: 1, most_bytes: Some(1) };
    let world = World::new(|settings| {
        settings.deadline.0 = 60_000;
        settings.pool = Some(limits);
    });
    assert_eq!(ask(&world, 1, LARGE).await.unwrap_err(), QueryError::NodeMemory);
    assert_eq!(ask(&world, 1, "select 1").await.expect("it is small").rows.num_rows(), 1);
}

#[tokio::test]
async fn work_that_meets_its_deadline_stops_and_frees_its_turn() {
    let world = World::new(|settings| settings.deadline.0 = 200);
    // Each is minutes of work, the last while it is planned.
    let hashes = ["md5(repeat(md5(repeat('x', 1000000)), 30000))"; 100].join(", ");
    let patterns = (0..100).map(|n| format!(r"regexp_like('a', repeat('(?i)\p{{Any}}', {}))", 20 + n));
    let folded = format!("select {}, misspelt from gmv_hour", patterns.collect::<Vec<_>>().join(", "));
    for sql in [ENDLESS, &format!("select concat({hashes}) from generate_series(1, 9000)"), &folded] {
        assert_eq!(ask(&world, 1, sql).await.unwrap_err(), QueryError::Deadline(200), "{sql:.200}");
        let next = share(&world, 1);
        assert!(timeout(Duration::from_secs(60), next.take(ShareNeed::Room)).await.is_ok(), "{sql:.200}");
    }
}
