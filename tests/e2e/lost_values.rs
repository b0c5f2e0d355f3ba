//! A value file of the queue or of kv has lost its end, as earlier releases could leave it after a loss of power.
//!
//! Invariant: the server goes on. It counts what any tier still has, and says if that is not all.

use std::fs;
use std::time::{Duration, Instant};

use crate::client::{CSV, now_ms, number};
use crate::sandbox::{Running, Sandbox};

const CONFIG: &str = r#"
[cluster]
partitions = 1

[slave]
snapshot_interval = "1h"
snapshot_pause_most = "1h"
cold_interval = "1h"

[[table]]
name = "orders"
key = []
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders"]
windows = ["day"]
"#;
const ORDERS: &str = "select sum(orders) from sales_day";

fn send(running: &Running, thousands: i64) {
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive();
    let rows: String = (0..1_000).map(|id| format!("{},7,{today}T00:00:00Z\n", id * 7_919_000_003i64)).collect();
    for _ in 0..thousands {
        running.client.ingest("orders", CSV, None, format!("order_id,merchant_id,paid_at\n{rows}")).receipt();
    }
}

/// Four requests were acknowledged. The last two are cut off in this tier, and the other folders are gone.
fn damaged(tier: &str, gone: &[&str]) -> Sandbox {
    let sandbox = Sandbox::new(CONFIG);
    let (running, data) = (sandbox.start(), sandbox.path("data"));
    let file = || fs::read_dir(data.join(tier).join("values")).unwrap().next().unwrap().unwrap().path();
    send(&running, 2);
    assert_eq!(running.client.settled_number(ORDERS), 2_000);
    let bytes = fs::metadata(file()).unwrap().len();
    send(&running, 2);
    assert_eq!(running.client.settled_number(ORDERS), 4_000);
    running.kill();
    fs::File::options().write(true).open(file()).unwrap().set_len(bytes + 100).unwrap();
    gone.iter().for_each(|folder| fs::remove_dir_all(data.join(folder)).unwrap());
    sandbox
}

#[test]
fn i2_rows_that_only_the_queue_had_are_stated_as_missing_and_later_ones_count() {
    let sandbox = damaged("mq", &["kv", "hot"]);
    let (started_ms, running) = (now_ms(), sandbox.start());
    let wait_for = |orders: i64| {
        let begun = Instant::now();
        loop {
            let reply = running.client.query(ORDERS);
            if let Some(answer) = (reply.status == 200).then(|| reply.answer()) {
                assert!(!answer.exact || answer.as_of_ms < Some(started_ms), "{}", answer.quality);
                let is_stated = answer.quality["missing"].as_array().is_some_and(|missing| !missing.is_empty());
                if is_stated && !answer.rows[0][0].is_null() && number(&answer.rows[0][0]) == orders {
                    return;
                }
            }
            assert!(begun.elapsed() < Duration::from_secs(60), "{}\n{}", reply.body, running.log_tail());
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    wait_for(2_000);
    send(&running, 1);
    wait_for(3_000);
}

#[test]
fn i4_chunks_that_kv_has_lost_are_read_again_from_the_queue() {
    let sandbox = damaged("kv", &["hot"]);
    let running = sandbox.start();
    send(&running, 1);
    assert_eq!(running.client.settled_number(ORDERS), 5_000);
}
