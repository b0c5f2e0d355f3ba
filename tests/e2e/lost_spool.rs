//! A slave's disk is lost while files wait on it for cold storage.
//!
//! Invariant: no row is lost that mq still has, and none counts twice.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use crate::client::{CSV, now_ms};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

/// kv drops its chunks at once, so only mq has the rows.
const CONFIG: &str = r#"
[cluster]
partitions = 1
[slave]
archive_memory = "32KiB"
cold_interval = "300ms"
snapshot_interval = "300ms"
kv_keep = "1s"
retry = { first = "50ms", most = "300ms" }
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "int", paid_at = "timestamp" }
[[table]]
name = "visits"
key = []
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "int", paid_at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
select = ["sum(amount) as amount"]
windows = ["day"]
[[metric]]
name = "seen"
table = "visits"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

fn send(running: &Running, table: &str, ids: Range<i64>, amount: i64) {
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive();
    let key = format!("{table}-{}-{amount}", ids.start);
    let rows: String = ids.map(|id| format!("{id},1,{amount},{today}T00:00:00Z\n")).collect();
    running.client.ingest(table, CSV, Some(&key), format!("order_id,merchant_id,amount,paid_at\n{rows}")).receipt();
}

fn today(metric: &str) -> String {
    format!(
        "select sum(amount) from {metric} where merchant_id = 1 and window_start >= current_date - interval '1 day'"
    )
}

fn set_cold(sandbox: &Sandbox, mode: &str) {
    assert!(sandbox.run(&["tier", "cold", mode]).status.success());
}

/// Each table has 1,000 rows in cold's copy, and 3,000 more in kv's snapshot. Files of those are lost.
fn lose_spool(sandbox: &Sandbox) {
    let running = sandbox.start();
    ["orders", "visits"].into_iter().for_each(|table| send(&running, table, 0..1_000, 1));
    assert_eq!(running.client.settled_number(&today("seen_day")), 1_000);
    assert!(running.terminate(TIMEOUT).success());
    let running = sandbox.start();
    set_cold(sandbox, "degraded");
    eventually("cold is held", TIMEOUT, || {
        running.client.query(&today("seen_day")).body["quality"]["modes"]["cold"] == "degraded"
    });
    ["orders", "visits"].into_iter().for_each(|table| send(&running, table, 1_000..4_000, 1));
    assert_eq!(running.client.settled_number(&today("seen_day")), 4_000);
    let has_file = |table| !files(&sandbox.path("data/spool/partition=0").join(table)).is_empty();
    eventually("files wait on the disk", TIMEOUT, || has_file("orders") && has_file("visits"));
    assert!(running.terminate(TIMEOUT).success());
    fs::remove_dir_all(sandbox.path("data/spool")).expect("it is there");
}

#[test]
fn i9_rows_that_waited_on_a_lost_disk_are_counted_again_from_the_queue() {
    let sandbox = Sandbox::new(CONFIG);
    lose_spool(&sandbox);
    let running = sandbox.start();
    set_cold(&sandbox, "auto");
    send(&running, "orders", 1_000..1_010, 2);
    // A retry, whose key the owner forgets for a moment.
    send(&running, "visits", 1_000..4_000, 1);
    assert_eq!(running.client.settled_number("select sum(amount) from visits"), 4_000);
    assert_eq!(running.client.settled_number("select sum(amount) from orders"), 4_010);
    assert_eq!(running.client.settled_number(&today("seen_day")), 4_000);
    assert_eq!(running.client.settled_number(&today("sales_day")), 4_010);
}

#[test]
fn i10_if_the_queue_lacks_them_too_the_results_stay_and_the_files_are_named() {
    let sandbox = Sandbox::new(CONFIG);
    lose_spool(&sandbox);
    fs::remove_dir_all(sandbox.path("data/mq")).expect("it is there");
    let running = sandbox.start();
    set_cold(&sandbox, "auto");
    let log = || fs::read_to_string(sandbox.path("holdfast.log")).expect("a log");
    eventually("a replay begins", TIMEOUT, || log().contains("counted again from mq"));
    send(&running, "visits", 4_000..4_001, 1);
    assert_eq!(running.client.settled_number(&today("seen_day")), 4_001);
    let answer = running.client.query("select sum(amount) from visits").answer();
    assert!(!answer.exact && answer.quality.to_string().contains(".parquet"), "{answer:?}");
}
