//! 400 days of orders and visits, asked of cold in each store that can hold it. DuckDB confirms every value.
//!
//! Invariant: `tests/checks/cold_years.py` makes rows, questions and the comparison; it can be run against any server.

use std::fmt::Write;
use std::ops::Range;
use std::time::Duration;

use crate::client::{CSV, now_ms};
use crate::flights::prepared;
use crate::history;
use crate::sandbox::{Sandbox, run_bounded};
use crate::services::eventually;
use crate::services::python;
use crate::services::scripted::Scripted;

const CONFIG: &str = r#"
[cluster]
name = "years"
partitions = 16
timezone = "Europe/Berlin"

[slave]
cold_interval = "1s"            # Some answers then join cold's rows with newer ones, and others need none.

[query]
state_patience = "30s"          # Otherwise the owner answers while a store is slow, as one is that has just started.

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", channel = "text", amount = "decimal(12,2)", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
where = "status = 'paid'"
group_by = ["channel"]
select = ["count(*) as orders", "count(amount) as priced", "sum(amount) as gmv", "min(amount) as smallest", "max(amount) as largest"]
windows = ["hour", "day"]

[[table]]
name = "visits"
key = ["visit_id"]
partition_by = "shop"
time = "seen"
columns = { visit_id = "int", shop = "text", page = "text", seconds = "int", seen = "timestamp" }

[[metric]]
name = "traffic"
table = "visits"
group_by = ["page"]
select = ["count(*) as visits", "sum(seconds) as seconds", "max(seconds) as longest"]
windows = ["day"]
"#;

/// `tier`: the section of cold, once the service runs; `None`: it is not installed.
fn assert_equal_answers(tier: impl FnOnce() -> Option<(Vec<Scripted>, String)>) {
    // First, since only one sandbox at a time may use the machine.
    let sandbox = Sandbox::new(CONFIG);
    let Some((_services, tier)) = tier() else { return };
    std::fs::write(sandbox.path("holdfast.toml"), format!("{tier}\n{CONFIG}")).expect("the config can be written");
    let folder = prepared();
    let _running = sandbox.start();
    let mut compare = python::check_with(format!("{folder}/python/bin/python"), "cold_years");
    compare.args(["--server", &sandbox.url()]);
    let finished = run_bounded(compare, Duration::from_secs(300));
    let stdout = String::from_utf8_lossy(&finished.output.stdout).into_owned();
    assert!(finished.output.status.success(), "{stdout}\n{}", finished.stderr());
    print!("{stdout}");
}

#[test]
fn rows_that_cold_does_not_have_yet_are_in_answers_over_all_days() {
    // The owner may give less than it has counted since it wrote to cold, which it does again in five minutes.
    let slave = "[slave]\ncold_interval = \"5m\"\nstate_bytes = \"1KiB\"";
    let config = CONFIG.replace("[slave]\ncold_interval = \"1s\"", slave).replace("partitions = 16", "partitions = 1");
    let sandbox = Sandbox::new(&config);
    let running = sandbox.start();
    let load = |numbers: Range<i64>| {
        let mut body = "order_id,merchant_id,status,channel,amount,paid_at\n".to_owned();
        for number in numbers {
            let at = history::rfc3339(1_750_000_000 + number * 8_640);
            writeln!(body, "{number},{},paid,app,1.00,{at}", number % 50).expect("strings can be written");
        }
        running.client.ingest("orders", CSV, None, body).receipt()
    };
    let total = "select sum(orders) from sales_day";
    load(0..1);
    eventually("cold has the first row", Duration::from_secs(60), || {
        let answer = running.client.settled(total, now_ms());
        answer.quality["served_by"] == serde_json::json!(["cold"])
    });
    load(1..3_000);
    assert_eq!(running.client.settled_number(total), 3_000);
}

fn service(name: &'static str, lines: impl FnOnce(&str) -> String) -> Option<(Vec<Scripted>, String)> {
    let service = Scripted::start_if_installed(name)?;
    let lines = lines(&service.url);
    Some((vec![service], lines))
}

#[test]
fn answers_from_cold_over_400_days_equal_duckdbs_with_its_files_in_a_folder() {
    assert_equal_answers(|| Some((Vec::new(), String::new())));
}

#[test]
fn answers_from_cold_over_400_days_equal_duckdbs_with_its_files_in_s3() {
    let lines = |url: &str| {
        format!(
            r#"[tiers.cold]
kind = "s3"
url = "s3://holdfast/years"
s3 = {{ endpoint = "{url}", access_key = "holdfast", secret_key = "holdfast-secret" }}"#
        )
    };
    assert_equal_answers(|| service("s3", lines));
}

#[test]
fn answers_from_cold_over_400_days_equal_duckdbs_with_its_files_in_opensearch() {
    let lines = |url: &str| format!("[tiers.cold]\nkind = \"elasticsearch\"\nurl = \"{url}\"");
    assert_equal_answers(|| service("opensearch", lines));
}

#[test]
fn answers_from_cold_over_400_days_equal_duckdbs_with_its_files_in_hbase_and_an_index() {
    assert_equal_answers(|| {
        let (hbase, index) = (Scripted::start_if_installed("hbase")?, Scripted::start_if_installed("opensearch")?);
        let (url, documents) = (&hbase.url, &index.url);
        let lines = format!("[tiers.cold]\nkind = \"hbase\"\nurl = \"{url}\"\nindex = \"{documents}\"");
        Some((vec![hbase, index], lines))
    });
}
