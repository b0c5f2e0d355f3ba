//! Tables without a time or an owner, and the views by which merchants reach them.
//!
//! Invariant: a merchant's key never means a product or an order that has the same number.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{CSV, NDJSON, Reply, now_ms};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

const TABLES: &str = r#"
cluster.partitions = 2
gate.mq_keep = "1s"

[slave]
heartbeat = "50ms"
cold_interval = "200ms"
archive_memory = "1KiB"
archive_grace = "1s"
snapshot_interval = "500ms"
kv_keep = "1s"

[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant"
time = "day"
columns = { id = "int", merchant = "int", day = "date" }

[[table]]
name = "items"
key = ["id"]
parent = { table = "orders", column = "order_id" }
columns = { id = "int", order_id = "int", price = "int" }

[[table]]
name = "rates"
key = ["day", "currency"]
time = "day"
columns = { day = "date", currency = "text", rate = "int" }
"#;

const METRIC: &str =
    "[[metric]]\nname = 'highest'\ntable = 'rates'\nselect = ['max(rate) as rate']\nwindows = ['day']\n";
const VIEW: &str = "[[view]]\nname = 'sold'\nowner = 'merchant'\n\
    sql = 'select o.merchant, i.price from orders o join items i on i.order_id = o.id'\n";

fn run(sandbox: &Sandbox, command: &str, succeeds: bool) -> String {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{command}: {said}");
    said
}

fn apply(sandbox: &Sandbox, config: &str, succeeds: bool) -> String {
    fs::write(sandbox.path("next.toml"), config).expect("writing the file");
    run(sandbox, "definitions apply --config next.toml", succeeds)
}

/// Order 42 is of merchant 7, and order 7 of merchant 42.
fn loaded(sandbox: &Sandbox) -> Running {
    let running = sandbox.start();
    running.client.ingest("orders", CSV, None, "id,merchant,day\n42,7,2020-01-01\n7,42,2020-01-01\n").receipt();
    running.client.ingest("rates", CSV, None, "day,currency,rate\n2020-01-01,42,3\n").receipt();
    fs::write(sandbox.path("items.csv"), "id,order_id,price\n1,42,10\n2,7,20\n").expect("writing the file");
    let said = run(sandbox, "ingest items items.csv", true);
    assert!(!said.contains("time"), "{said}");
    running
}

fn rows(running: &Running, sql: &str) -> Value {
    json!(running.client.settled(sql, now_ms()).rows)
}

fn as_merchant(running: &Running, sql: &str) -> Reply {
    let body = json!({ "sql": sql, "keys": [42] }).to_string();
    running.client.block_on(running.client.http.post_query(body)).expect("the server answers")
}

#[test]
fn a_deleted_merchant_takes_no_row_of_a_table_without_an_owner_along() {
    let sandbox = Sandbox::new(&format!("{TABLES}{METRIC}"));
    let running = loaded(&sandbox);
    let has_states = || files(&sandbox.path("data/cold")).iter().any(|it| it.to_string_lossy().contains(".states"));
    eventually("old days have left memory", Duration::from_secs(60), has_states);
    assert!(run(&sandbox, "delete-key 42 --yes", true).contains("at their source: items, rates"));
    let is_erased = || sandbox.run(&["delete-key", "42", "--status"]).status.success();
    eventually("all files are written again", Duration::from_secs(90), is_erased);
    apply(
        &sandbox,
        &(TABLES.replace(r#"price = "int""#, r#"price = "int", tax = { type = "int", added = true }"#) + METRIC),
        true,
    );
    running.client.ingest("items", NDJSON, None, r#"{"id": 1, "order_id": 42, "price": 11, "tax": 1}"#).receipt();
    running.client.ingest("rates", CSV, None, "day,currency,rate\n2020-01-01,42,2\n").receipt();
    running.kill();
    let running = sandbox.start();
    assert_eq!(rows(&running, "select id from orders"), json!([[42]]));
    assert_eq!(rows(&running, "select * from items order by id"), json!([[1, 42, 11, 1], [2, 7, 20, null]]));
    assert_eq!(rows(&running, "select currency, rate from highest_day"), json!([["42", 2]]));
}

#[test]
fn a_merchants_token_sees_nothing_that_has_no_owner() {
    const TOKEN: &str = "a-merchants-token-of-enough-letters";
    let token = format!("[[http.tokens]]\nname = 'm'\ntoken = '{TOKEN}'\nscopes = ['query', 'rows']\nkey = 42\n");
    let hidden = "[[view]]\nname = 'prices'\nsql = 'select price from items'\n";
    let sandbox = Sandbox::new(&[TABLES, METRIC, VIEW, hidden, &token].concat());
    let (running, bearer) = (sandbox.start(), format!("Bearer {TOKEN}"));
    let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
    let post = |path: &str, body: Value| running.client.send(reqwest::Method::POST, path, &headers, body.to_string());
    let status = |table: &str| post("/api/v1/query", json!({ "sql": format!("select * from {table}") })).status;
    eventually("its own rows are answered", Duration::from_secs(60), || status("orders") == 200);
    for table in ["items", "rates", "highest_day", "prices", "orders, items"] {
        assert!((400..500).contains(&status(table)), "{table}");
    }
    assert_eq!(post("/api/v1/ingest/items", json!({ "id": 1, "order_id": 42 })).status, 403);
    let catalog = running.client.send(reqwest::Method::GET, "/api/v1/metrics-catalog", &headers, "").body.to_string();
    let shown = ["orders", "sold", "items", "rates", "highest", "prices"].map(|name| catalog.contains(name));
    assert_eq!(shown, [true, true, false, false, false, false], "{catalog}");
}

#[test]
fn a_view_comes_while_all_goes_on_and_outlives_a_restart_and_a_restore() {
    let (sandbox, all) = (Sandbox::new(TABLES), "select * from sold order by 1");
    let running = loaded(&sandbox);
    assert!(apply(&sandbox, &format!("{TABLES}{VIEW}"), true).contains("view 'sold' is new"));
    assert_eq!(rows(&running, all), json!([[7, 10], [42, 20]]));
    assert_eq!(as_merchant(&running, all).body["rows"], json!([[42, 20]]));
    as_merchant(&running, "select * from items").assert_problem(400, "keys for a table without an owner");
    assert!(apply(&sandbox, &format!("{TABLES}{}", VIEW.replace("i.price", "i.id")), true).contains("has changed"));
    assert_eq!(rows(&running, all), json!([[7, 1], [42, 2]]));
    assert!(apply(&sandbox, TABLES, false).contains("view 'sold' is dropped"));
    running.kill();
    let running = sandbox.start();
    assert_eq!(rows(&running, all), json!([[7, 1], [42, 2]]));
    run(&sandbox, "backup safe", true);
    running.kill();
    fs::remove_dir_all(sandbox.path("data")).expect("it is ours");
    run(&sandbox, "restore safe --data data --config holdfast.toml", true);
    assert_eq!(rows(&sandbox.start(), all), json!([[7, 1], [42, 2]]));
}

#[test]
fn definitions_that_cannot_work_are_refused_with_the_reason() {
    let sandbox = Sandbox::new("");
    for (right, wrong, reason) in [
        ("parent =", "keep_days = 9\nparent =", "goes by the rows' time"),
        ("table = 'rates'", "table = 'items'", "has no `time`"),
        (r#"["day", "currency"]"#, r#"["day"]"#, "needs an int or text column"),
        (r#"table = "orders""#, r#"table = "order""#, "there is no table 'order'"),
        (r#"table = "orders""#, r#"table = "items""#, "its own parent"),
        (r#"order_id = "int""#, r#"order_id = "text""#, "has no such column"),
        ("'sold'", "'highest_day'", "has this name"),
        ("i.price", "i.prize", "prize"),
        ("owner = 'merchant'", "owner = 'shop'", "shop"),
        ("join items", "join sold", "view 'sold'"),
    ] {
        sandbox.configure(&[TABLES, METRIC, VIEW].concat().replace(right, wrong));
        let said = run(&sandbox, "config check --config holdfast.toml", false);
        assert!(said.contains(reason), "{wrong}: {said}");
    }
}
