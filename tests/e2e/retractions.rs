//! Changes of an append-only table that take rows back.
//!
//! Invariant: no answer is exact that has subtracted a row which was not sent.

use std::time::Duration;

use crate::client::{Answer, NDJSON, now_ms};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

const CONFIG: &str = r#"
[cluster]
partitions = 1
[slave]
cold_interval = "200ms"
[[table]]
name = "sales"
key = []
partition_by = "shop"
time = "at"
columns = { shop = "int", amount = "int", at = "timestamp" }
[[metric]]
name = "sold"
table = "sales"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

fn send(running: &Running, operation: &str, shop: i64, day: i64, amount: i64) {
    let row = format!(r#"{{"_op":"{operation}","shop":{shop},"amount":{amount},"at":"2026-11-0{day}T10:00:00Z"}}"#);
    running.client.ingest("sales", NDJSON, None, row).receipt();
}

fn sold(shop: i64, day: i64) -> String {
    format!("select sum(amount) from sold_day where shop = {shop} and window_start = '2026-11-0{day}'")
}

/// Every answer that has all rows so far must be in doubt.
fn assert_unmatched(running: &Running, sql: &str) {
    let since_ms = now_ms();
    eventually("the retraction is named", TIMEOUT, || {
        let reply = running.client.query(sql);
        let is_fresh = |answer: &Answer| answer.as_of_ms >= Some(since_ms);
        let Some(answer) = (!reply.is_busy()).then(|| reply.answer()).filter(is_fresh) else { return false };
        assert!(!answer.exact, "{sql}: {answer:?}");
        answer.quality.to_string().contains("unmatched-retraction")
    });
}

#[test]
fn i1_a_retraction_of_a_row_that_was_not_sent_puts_its_merchant_and_day_in_doubt_until_the_row_comes() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    for (shop, day, amount) in [(1, 1, 10), (1, 1, 20), (1, 5, 30), (1, 5, 35), (2, 1, 40)] {
        send(&running, "insert", shop, day, amount);
    }
    eventually("a file has rows", TIMEOUT, || !files(&sandbox.path("data/cold/archive/partition=0/sales")).is_empty());
    send(&running, "delete", 1, 5, 35);
    // Count and sum stay above zero.
    send(&running, "delete", 1, 1, 7);
    assert_unmatched(&running, &sold(1, 1));
    assert_unmatched(&running, "select sum(amount) from sales where shop = 1");
    assert_eq!(running.client.settled_number(&sold(1, 5)), 30);
    assert_eq!(running.client.settled_number(&sold(2, 1)), 40);

    assert!(running.terminate(TIMEOUT).success());
    let running = sandbox.start();
    assert_unmatched(&running, &sold(1, 1));
    send(&running, "insert", 1, 1, 7);
    assert_eq!(running.client.settled_number(&sold(1, 1)), 30);
    send(&running, "delete", 1, 1, 10);
    assert_eq!(running.client.settled_number(&sold(1, 1)), 20);
    send(&running, "delete", 1, 1, 10);
    assert_unmatched(&running, &sold(1, 1));
}
