//! What goes on while the cold tier's bucket is away, and what waits for it: with a real S3 server.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::client::{Answer, CSV, now_ms, number};
use crate::lying_store::LyingStore;
use crate::sandbox::{Running, Sandbox};
use crate::services::scripted::Scripted;

const CONFIG: &str = r#"
[cluster]
partitions = 1

[slave]
archive_memory = "64KiB"
cold_interval = "500ms"
snapshot_interval = "500ms"
snapshot_pause_most = "500ms"

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "int", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const CLOSED_DAY: &str = "2020-02-02";
const PATIENCE: Duration = Duration::from_secs(60);

/// Of merchant 7, who has each hundredth order.
fn sales(day: &str) -> String {
    format!("select sum(amount) from sales_day where merchant_id = 7 and window_start = '{day}'")
}

fn send(running: &Running, ids: Range<i64>, day: &str) {
    let rows: String = ids.map(|id| format!("{id},{},1,{day}T00:00:00Z\n", id % 100)).collect();
    running.client.ingest("orders", CSV, None, format!("order_id,merchant_id,amount,paid_at\n{rows}")).receipt();
}

fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn i7_without_the_bucket_open_days_and_new_keys_go_on_and_all_else_waits_honestly() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let proxy = LyingStore::before(&bucket.url);
    let sandbox = Sandbox::new(&format!("{CONFIG}{}", proxy.as_cold_tier("away")));
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive().to_string();
    let running = sandbox.start();
    send(&running, 0..3_000, CLOSED_DAY);
    wait_for("keys and results leave memory, and a snapshot says so", || {
        let puts = proxy.puts.lock().expect("nobody panics with it");
        let first = |kind: &str| puts.iter().position(|put| put.contains(kind));
        let copies = puts[first(".latest")?.max(first(".states")?)..].iter().filter(|put| put.contains("saved-state"));
        (copies.count() > 0).then_some(())
    });
    // It saves once more, whatever the copy had.
    assert!(running.terminate(PATIENCE).success());
    let running = sandbox.start();
    assert_eq!(running.client.settled_number(&sales(CLOSED_DAY)), 30);

    bucket.signal("KILL");
    send(&running, 3_000..3_200, &today);
    assert_eq!(running.client.settled_number(&sales(&today)), 2, "new keys of an open day");
    // No kill: that may take hot's last writes, and then only cold can refill it (docs/outages.md).
    running.terminate(PATIENCE);
    let running = sandbox.start();
    send(&running, 3_200..3_300, &today);
    assert_eq!(running.client.settled_number(&sales(&today)), 3, "with an owner that began without the bucket");

    send(&running, 3_307..3_308, CLOSED_DAY);
    assert_eq!(running.client.settled_number(&sales(&today)), 3, "a late change holds no other day up");
    let late = running.client.query(&sales(CLOSED_DAY)).answer();
    assert!(!late.exact && late.quality.to_string().contains("cold tier's store"), "{late:?}");

    send(&running, 7..8, &today);
    let moved_ms = now_ms();
    let waiting: Answer = wait_for("answers go on", || {
        Some(running.client.query(&sales(&today)).answer()).filter(|it| it.as_of_ms > Some(moved_ms))
    });
    assert!(!waiting.exact && waiting.quality.to_string().contains("updates wait"), "{waiting:?}");
    assert_eq!(number(&waiting.rows[0][0]), 3, "a row that may replace another is not counted beside it");

    bucket.start();
    assert_eq!([today.as_str(), CLOSED_DAY].map(|day| running.client.settled_number(&sales(day))), [4, 30]);
}
