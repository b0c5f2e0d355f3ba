//! Another program changes hot's tables in MariaDB.
//!
//! Invariant: no exact answer has what it wrote.

use std::time::Duration;

use crate::client::{CSV, now_ms};
use crate::sandbox::Sandbox;
use crate::services::eventually;
use crate::services::mariadb::MariaDb;
use crate::shop::ORDERS_HEADER;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn i1_rows_that_another_program_changes_in_hot_are_not_believed_and_are_written_again() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let url = server.url_of("root", "holdfast");
    let sandbox = Sandbox::new(&format!("cluster.partitions = 1\n[tiers.hot]\nkind = 'mysql'\nurl = '{url}'\n"));
    let running = sandbox.start();
    assert!(sandbox.run(&["tier", "cache", "degraded"]).status.success());
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive();
    let orders = |merchant: i64| {
        format!("select sum(orders) from gmv_day where merchant_id = {merchant} and window_start >= '{today}'")
    };
    eventually("the cache is not in use", TIMEOUT, || {
        running.client.query(&orders(9)).body["quality"]["modes"]["cache"] == "degraded"
    });
    let rows: String =
        (0..6).map(|id| format!("{id},{},paid,{},1.00,1,{today}\n", id / 2, ["web", "app"][id % 2])).collect();
    running.client.ingest("orders", CSV, None, format!("{ORDERS_HEADER}{rows}")).receipt();
    let is_whole = || {
        let stored = "select sum(orders) from holdfast.gmv_day join holdfast.holdfast_place where record is not null";
        server.try_sql(stored).is_ok_and(|sum| sum.trim() == "6")
    };
    let changes = [
        "update holdfast.gmv_day set orders = 50 where merchant_id = 0",
        "delete from holdfast.gmv_day where merchant_id = 1 and channel = 'web'",
        "delete from holdfast.gmv_day where merchant_id = 2",
    ];
    eventually("hot has the results", TIMEOUT, is_whole);
    for (merchant, change) in (0..).zip(changes) {
        server.sql(change);
        eventually("hot has them again", TIMEOUT, || {
            assert_eq!(running.client.settled_number(&orders(merchant)), 2, "after: {change}");
            is_whole()
        });
    }
    let log = std::fs::read_to_string(sandbox.path("holdfast.log")).expect("a log");
    assert!(log.contains("another program has changed hot's table"), "{log}");
}
