//! Alerts whose queries have joins, subqueries and windows.

use holdfast_model::view::View;

use super::*;
use crate::fixture::catalog;
use crate::settings::Settings;
use crate::sql::plan_cache::PlanCache;

/// Less than half the orders of the hour before.
const HALVED: &str = "select orders, merchant_id as shop from (
    select *, lag(orders) over (partition by merchant_id order by window_start) as earlier from gmv_hour
) where window_start = now() - interval '1 hour' and orders * 2 < earlier";

#[actix_web::test]
async fn a_window_function_waits_for_complete_results_and_fires_for_each_owner() {
    let mut shop = Shop::new(alert(HALVED, HOUR_MS)).await;
    let rows = [(9, 1, 9), (10, 1, 2), (11, 1, 2), (9, 2, 9), (10, 2, 9), (11, 2, 1)];
    let rows = rows.map(|(hour, merchant, orders)| row(hour, merchant, "web", orders, 1));
    shop.publish(&rows, NOW_MS + HOUR_MS - 2, &[]).await;
    shop.go_to(11);
    assert_eq!(shop.pass(5_000).await, ["unknown null 11"]);
    let now_ms = shop.go_to(12);
    shop.publish(&rows, now_ms, &[]).await;
    assert_eq!(shop.pass(2_000).await, ["clear 1 12", "firing 1 11", "firing 2 12", "known null 12"]);
}

#[actix_web::test]
async fn a_gap_in_any_table_keeps_only_its_checks_undecided() {
    let visits = "select 1 from visits_hour where window_start = now() - interval '1 hour'";
    let mut shop = Shop::new(alert(&format!("{QUIET_HOUR} and not exists ({visits})"), HOUR_MS)).await;
    let gap = |hours| Doubt::new(DoubtCode::Shed, "visits").during((NOW_MS, NOW_MS + hours * HOUR_MS)).lacking(3);
    let (now_ms, rows) = (shop.go_to(13), [1, 2, 3].map(|merchant| row(9 + merchant, merchant, "web", 1, 1)));
    shop.publish(&rows, now_ms, &[gap(2)]).await;
    assert_eq!(shop.pass(5_000).await, ["firing 3 13", "unknown null 11"]);
    assert!(shop.shown().1.contains("holdfast doubts shed"));
    shop.publish(&rows, now_ms, &[gap(1)]).await;
    assert_eq!(shop.pass(3_000).await, ["fired 2 12"]);
    shop.publish(&rows, now_ms, &[]).await;
    assert_eq!(shop.pass(1_000).await, ["fired 1 11", "known null 13"]);
}

#[actix_web::test]
async fn a_late_check_sees_no_later_window_and_midnight_is_of_the_day_that_has_ended() {
    let mut shop = Shop::new(alert(&format!("select * from ({BIG_DAY})"), HOUR_MS)).await;
    let now_ms = shop.go_to(24);
    shop.publish(&[row(10, 1, "web", 3, 1), row(14, 1, "web", 3, 1), row(23, 2, "web", 9, 1)], now_ms, &[]).await;
    assert_eq!(shop.pass(4_000).await, ["firing 1 15", "firing 2 00"]);
}

#[actix_web::test]
async fn a_row_without_an_owner_fires_the_alert_as_a_whole() {
    let query = "select merchant_id from gmv_hour group by rollup (merchant_id) having sum(orders) > 5";
    let mut shop = Shop::new(alert(query, HOUR_MS)).await;
    let now_ms = shop.go_to(11);
    shop.publish(&[row(10, 1, "web", 3, 1), row(10, 2, "web", 6, 1)], now_ms, &[]).await;
    assert_eq!(shop.pass(2_000).await, ["firing 2 11", "firing null 11"]);
}

#[actix_web::test]
async fn rows_that_cannot_be_read_decide_nothing() {
    let query = "select merchant_id from gmv_hour except select merchant_id from orders";
    let mut shop = Shop::new(alert(query, HOUR_MS)).await;
    shop.go_to(11);
    assert_eq!(shop.pass_with(&[row(10, 1, "web", 3, 1)], 5_000).await, ["unknown null 10"]);
    // The reason goes to chats, so it does not quote the call's error.
    assert!(
        shop.shown()
            .1
            .ends_with("the partition's owner cannot give these results now (see `holdfast doubts unreadable`)"),
        "{:?}",
        shop.shown()
    );
}

#[test]
fn the_owner_is_found_by_its_name_before_its_origin() {
    let (mut catalog, sql) =
        (Arc::unwrap_or_clone(catalog()), "select merchant_id, channel as seller from orders".into());
    catalog.add_view(View { name: "sales".into(), sql, owner: Some("seller".into()), ..View::default() }).unwrap();
    let plans = Arc::new(PlanCache::new(catalog.into(), &Settings::for_tests()));
    for (query, column) in [
        ("select * from sales", Some(1)),
        ("select b.merchant_id as rival, a.merchant_id from gmv_day a, gmv_day b", Some(1)),
        ("select merchant_id from gmv_day full join orders using (merchant_id)", Some(0)),
        ("select order_id, merchant_id as shop from orders", Some(1)),
        ("select channel, count(merchant_id) from orders group by 1", None),
        ("select amount as merchant_id from orders", None),
    ] {
        assert_eq!(AlertRule::new(&alert(query, HOUR_MS), &plans, PARTITIONS).unwrap().key_column, column, "{query}");
    }
}
