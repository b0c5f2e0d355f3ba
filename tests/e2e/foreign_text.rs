//! What a service answers is for operators: merchants, senders and chats get holdfast's own words, and nobody gets a credential.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::lying_store::{DENIAL, LyingStore, names_archive_file};
use crate::merchants::{ask, claims, jwt_config, load, signed};
use crate::mysql::eventually;
use crate::sandbox::Sandbox;
use crate::services::scripted::Scripted;
use crate::services::webhook::listen;

const FOLDER: &str = "private-folder";
const ROWS: &str = "select sum(amount) from orders";
const TABLE: &str = r#"
[cluster]
partitions = 1
[slave]
archive_memory = "64KiB"
cold_interval = "500ms"
snapshot_interval = "500ms"
[tiers.mq]
kind = "s3"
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

fn orders(count: u32) -> String {
    let rows: String = (0..count).map(|id| format!("{id},7,1,2020-02-02T00:00:00Z\n")).collect();
    format!("order_id,merchant_id,amount,paid_at\n{rows}")
}

#[test]
fn a_buckets_refusal_reaches_only_operators_and_without_credentials() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let proxy = LyingStore::before(&bucket.url);
    let chat = Arc::new(Mutex::new(String::new()));
    let heard = chat.clone();
    let webhook = listen(move |posted| {
        heard.lock().expect("nobody panics with it").push_str(&posted.body.to_string());
        ("200 OK", String::new())
    });
    let sandbox =
        Sandbox::new(&jwt_config(&format!("{TABLE}{}[alerts]\nwebhook = '{webhook}/'", proxy.as_cold_tier(FOLDER))));
    let running = sandbox.start();
    load(&running, orders(3_000));
    eventually("the rows are in the bucket", || {
        proxy.puts.lock().expect("no panic").iter().any(|put| names_archive_file(put)).then_some(())
    });
    // It saves its state, so the next process has the rows only there.
    assert!(running.terminate(Duration::from_secs(120)).success());
    // Otherwise it may have copied them to its disk by the time that it is ready.
    proxy.is_denying_archive.store(true, Ordering::Relaxed);
    let running = sandbox.start();
    proxy.is_denying.store(true, Ordering::Relaxed);

    let token = |scope: &str, keys: Value| signed(&claims("somebody", scope, keys));
    let admin = token("admin", json!("*"));
    let merchant = token("rows", json!([7]));
    let request = |token: &str, method: Method, path: &str, body: String| {
        let headers = [("authorization", &*format!("Bearer {token}")), ("content-type", "text/csv")];
        running.client.send(method, path, &headers, body).body.to_string()
    };
    let get = |token: &str, path: &str| request(token, Method::GET, path, String::new());
    let for_operator = ask(&running, &admin, &json!({ "sql": ROWS })).body.to_string();
    assert!(for_operator.contains(DENIAL) && for_operator.contains(FOLDER), "{for_operator}");
    let for_merchant = ask(&running, &merchant, &json!({ "sql": ROWS })).body;
    assert_eq!(for_merchant["quality"]["unavailable"][0]["reason"], "cold is unavailable", "{for_merchant}");
    let for_sender = request(&token("ingest", Value::Null), Method::POST, "/api/v1/ingest/orders", orders(1));
    assert!(for_sender.contains(r#""status":503"#), "{for_sender}");
    let mut told = vec![for_merchant.to_string(), for_sender];
    told.extend([
        ask(&running, &merchant, &json!({ "sql": ROWS, "require": "exact" })).body.to_string(),
        ask(&running, &admin, &json!({ "sql": ROWS, "keys": [7] })).body.to_string(),
        ask(&running, &token("rows", json!("*")), &json!({ "sql": ROWS })).body.to_string(),
    ]);
    told.extend(["/api/v1/dashboards/sales", "/api/v1/queries", "/readyz"].map(|path| get(&merchant, path)));
    let status = eventually("an incident", || Some(get(&admin, "/api/v1/incidents")).filter(|it| it.contains(DENIAL)));
    let is_told = |chat: &String| chat.contains("`holdfast status` says more");
    told.push(eventually("a notice", || Some(chat.lock().expect("no panic").clone()).filter(is_told)));
    let address = proxy.url.trim_start_matches("http://");
    for text in told {
        assert!([DENIAL, FOLDER, address].iter().all(|foreign| !text.contains(foreign)), "{text}");
    }

    let cluster = get(&admin, "/api/v1/cluster");
    proxy.is_denying.store(false, Ordering::Relaxed);
    proxy.is_denying_archive.store(false, Ordering::Relaxed);
    running.terminate(Duration::from_secs(120));
    let log = std::fs::read_to_string(sandbox.path("holdfast.log")).expect("the log is there");
    for text in [for_operator, status, cluster, log] {
        assert!(text.contains(DENIAL) && !text.contains("Signature=") && !text.contains("Credential="), "{text}");
    }
}
