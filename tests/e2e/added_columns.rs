//! Changes with old rows come out of order, and a column is added between them.
//!
//! Invariant: no answer is exact whose row depends on an order that only the added column could have told.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{NDJSON, now_ms};
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

fn config(added: &str) -> String {
    format!(
        "metric = []\n[cluster]\npartitions = 1\n[[table]]\nname = 'orders'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\n\
         columns = {{ id = 'int', shop = 'int', at = 'timestamp'{added} }}\n"
    )
}

fn order(shop: i64, stage: i64) -> Value {
    json!({"id": 1, "shop": shop, "at": "2026-11-01T10:00:00Z", "stage": stage})
}

fn send(running: &Running, row: &Value) {
    running.client.ingest("orders", NDJSON, None, row.to_string()).receipt();
}

fn update(running: &Running, shop: i64, from: i64, to: i64) {
    let mut change = order(shop, to);
    change["_op"] = "update".into();
    change["_before"] = order(shop, from);
    send(running, &change);
}

#[test]
fn i1_updates_that_differ_only_in_a_column_that_was_added_between_them_are_ambiguous() {
    let sandbox = Sandbox::new(&config(""));
    let running = sandbox.start();
    send(&running, &order(1, 1));
    send(&running, &order(2, 1));
    update(&running, 1, 2, 3);
    assert_eq!(running.client.settled_number("select count(*) from orders"), 2);
    assert!(running.terminate(TIMEOUT).success());

    sandbox.configure(&config(", stage = { type = 'int', added = true }"));
    let running = sandbox.start();
    update(&running, 1, 1, 2);
    update(&running, 2, 1, 2);
    let stage = |shop: i64| format!("select max(stage) from orders where shop = {shop}");
    assert_eq!(running.client.settled_number(&stage(2)), 2);
    let since_ms = now_ms();
    eventually("the ambiguity is named", TIMEOUT, || {
        let answer = running.client.query(&stage(1)).answer();
        assert!(!answer.exact, "the last stage is 3: {answer:?}");
        answer.as_of_ms >= Some(since_ms) && answer.quality.to_string().contains("ambiguous-changes")
    });
    send(&running, &order(1, 3));
    assert_eq!(running.client.settled_number(&stage(1)), 3);
    update(&running, 1, 3, 4);
    assert_eq!(running.client.settled_number(&stage(1)), 4);
}
