//! Files of the key index are declared lost, and the rows are all there.
//!
//! Invariant: no row counts twice.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::client::{CSV, now_ms, number};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

const CONFIG: &str = r#"
[cluster]
partitions = 1
[slave]
archive_memory = "32KiB"
retry = { first = "50ms", most = "300ms" }
[[table]]
name = "orders"
key = ["id"]
version = "version"
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", amount = "int", version = "int", at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Even orders are of shop 0, odd ones of shop 1.
fn send(running: &Running, operation: &str, ids: impl IntoIterator<Item = i64>, amount: i64, version: i64) {
    let row = |id: i64| format!("{operation},{id},{},{amount},{version},2026-11-01T10:00:00Z\n", id % 2);
    let rows: String = ids.into_iter().map(row).collect();
    running.client.ingest("orders", CSV, None, format!("_op,id,shop,amount,version,at\n{rows}")).receipt();
}

fn sales(shop: i64) -> String {
    format!("select sum(amount) from sales_day where shop = {shop}")
}

fn key_files(sandbox: &Sandbox) -> Vec<PathBuf> {
    let all = files(&sandbox.path("data/cold/archive/partition=0/orders"));
    all.into_iter().filter(|file| file.extension().is_some_and(|end| end == "latest")).collect()
}

/// The first answer that has all rows so far, and none that wait.
fn counted(running: &Running, shop: i64) -> (i64, String) {
    let since_ms = now_ms();
    let mut counted = (0, String::new());
    eventually("no update waits", TIMEOUT, || {
        let answer = running.client.query(&sales(shop)).answer();
        counted = (number(&answer.rows[0][0]), answer.quality.to_string());
        answer.as_of_ms >= Some(since_ms) && !counted.1.contains("updates wait")
    });
    counted
}

#[test]
fn i3_a_lost_key_file_is_rebuilt_from_the_rows_and_only_a_deleted_rows_version_stays_unknown() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send(&running, "insert", 0..1_000, 1, 1);
    eventually("a file has the keys", TIMEOUT, || !key_files(&sandbox).is_empty());
    assert_eq!(running.client.settled_number(&sales(0)), 500);
    let older = key_files(&sandbox);
    send(&running, "delete", [1], 1, 5);
    send(&running, "update", 2..1_000, 2, 2);
    eventually("another file has them", TIMEOUT, || key_files(&sandbox).len() > older.len());
    assert_eq!(running.client.settled_number(&sales(0)), 999);
    assert!(running.terminate(TIMEOUT).success());

    key_files(&sandbox)
        .iter()
        .filter(|file| !older.contains(file))
        .for_each(|file| fs::remove_file(file).expect("it is there"));
    let running = sandbox.start();
    assert!(sandbox.run(&["declare-lost", "archive/partition=0", "--yes"]).status.success());
    send(&running, "update", [2, 3], 10, 3);
    assert_eq!(counted(&running, 0).0, 1_007);
    assert_eq!(running.client.settled_number(&sales(1)), 1_006);
    assert!(running.terminate(TIMEOUT).success());

    // The older file still has this row. It must not be taken back again.
    let running = sandbox.start();
    send(&running, "update", [1], 100, 3);
    let (amount, quality) = counted(&running, 1);
    assert!(amount == 1_106 && quality.contains("row-order-lost"), "{amount}: {quality}");
    assert_eq!(running.client.settled_number(&sales(0)), 1_007);
    assert_eq!(running.client.settled_number("select sum(amount) from orders where shop = 0"), 1_007);
}
