//! Nothing that is accepted silently does nothing, or something else: it counts, or its sender is told, with a way out that works.
//!
//! Invariant: expected numbers are written by hand.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{CSV, NDJSON, Reply, now_ms};
use crate::sandbox::{Running, Sandbox};
use crate::services::eventually;

const CONFIG: &str = r#"
[cluster]
partitions = 4

[gate]
direct_rate = 1
direct_burst = 40

[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "paid_at"
columns = { id = { type = "int", from = "data.id" }, shop = "int", status = "text", amount = { type = "decimal(12,2)", from = "data.total" }, paid_at = "timestamp" }

[[table]]
name = "tickets"
key = ["id"]
version = "version"
partition_by = "shop"
time = "day"
columns = { id = "int", shop = "int", version = "int", day = "date" }

[[table]]
name = "visits"
key = []
partition_by = "shop"
time = "day"
columns = { shop = "int", day = "date" }

[[metric]]
name = "sales"
table = "orders"
where = "status = 'paid'"
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["day"]
"#;
const HEADER: &str = "id,shop,status,amount,paid_at\n";

struct Shop {
    running: Running,
    sandbox: Sandbox,
}

impl Shop {
    fn start() -> Self {
        let sandbox = Sandbox::new(CONFIG);
        Self { running: sandbox.start(), sandbox }
    }

    fn write(&self, text: &str) {
        std::fs::write(self.sandbox.path("rows.csv"), text).expect("it is ours");
    }

    /// The exit code, and all that was said.
    fn try_load(&self, table: &str, flags: &[&str]) -> (Option<i32>, String) {
        let output = self.sandbox.run(&[&["ingest", table, "rows.csv"], flags].concat());
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    #[track_caller]
    fn load(&self, flags: &[&str], words: &[&str]) {
        let (code, said) = self.try_load("orders", flags);
        assert!(code == Some(0) && words.iter().all(|words| said.contains(words)), "{words:?}: {said}");
    }

    fn try_post(&self, address: &str, key: Option<&str>, body: &str) -> Reply {
        let kind = ("content-type", if body.starts_with('{') { NDJSON } else { CSV });
        let headers: Vec<_> = [kind].into_iter().chain(key.map(|key| ("idempotency-key", key))).collect();
        self.running.client.send(Method::POST, &format!("/api/v1/ingest/{address}"), &headers, body.to_owned())
    }

    #[track_caller]
    fn post(&self, table: &str, more: &str, body: &str) -> Value {
        let reply = self.try_post(&format!("{table}?wait=30s{more}"), None, body);
        assert_eq!((reply.status, &reply.body["visible"]), (200, &json!(true)), "{reply:?}");
        reply.body
    }

    fn rows(&self, sql: &str) -> Value {
        json!(self.running.client.settled(sql, now_ms()).rows)
    }

    fn sales(&self, shop: i64) -> Value {
        self.rows(&format!("select sum(orders), sum(gmv) from sales_day where shop = {shop}"))[0].take()
    }
}

fn order(id: i64, shop: i64, status: &str) -> String {
    format!("{id},{shop},{status},10.00,2026-11-22T10:00:00Z\n")
}

/// New, replaced, removed, unchanged and outdated rows.
fn numbers(report: &Value) -> Value {
    json!(["new", "replaced", "removed", "unchanged", "outdated"].map(|name| &report["rows"][name]))
}

fn warns(report: &Value, words: &str) -> bool {
    report["warnings"].to_string().contains(words)
}

#[test]
fn a_request_says_what_became_of_its_rows_while_that_is_known() {
    let shop = Shop::start();
    let first =
        shop.post("orders", "", &format!("{HEADER}{}", String::from_iter((1..=8).map(|id| order(id, id, "paid")))));
    assert_eq!((numbers(&first), first.get("warnings")), (json!([8, 0, 0, 0, 0]), None));
    let rows =
        format!("_op,{HEADER},{},{}delete,3,3,,,\n,{}", order(1, 1, "open"), order(2, 2, "paid"), order(9, 1, "paid"));
    assert_eq!(numbers(&shop.post("orders", "", &rows)), json!([1, 1, 1, 1, 0]));
    let old = shop.post("orders", "&as_of=2020-01-01T00:00:00Z", &format!("{HEADER}{}", order(1, 1, "paid")));
    assert!(numbers(&old) == json!([0, 0, 0, 0, 1]) && warns(&old, "without as_of"), "{old}");
    assert_eq!(numbers(&shop.post("visits", "", "shop,day\n1,2026-11-22\n1,2026-11-22\n")), json!([2, 0, 0, 0, 0]));

    let ask = |running: &Running, route: &str| {
        let path = format!("/api/v1/ingest/{route}?wait=30s&after={}", first["token"].as_str().expect("a token"));
        running.client.send(Method::GET, &path, &[], "").body
    };
    for route in ["orders", "orders/outcome"] {
        assert_eq!(numbers(&ask(&shop.running, route)), json!([8, 0, 0, 0, 0]), "{route}");
    }
    assert!(shop.running.terminate(Duration::from_secs(20)).success());
    let later = ask(&shop.sandbox.start(), "orders");
    assert!(later["visible"] == true && later.get("rows").is_none() && warns(&later, "not known any more"), "{later}");
}

#[test]
fn rows_that_lose_by_their_version_are_told_and_count_with_a_higher_one() {
    let shop = Shop::start();
    let send = |rows: &str| shop.post("tickets", "", &format!("_op,id,shop,version,day\n{rows}"));
    send(",1,1,5,2026-11-22\n,2,1,5,2026-11-22\n");
    let empty = send("delete,1,1,,\n");
    assert!(numbers(&empty) == json!([0, 0, 0, 0, 1]) && warns(&empty, "an empty 'version'"), "{empty}");
    let again = send("delete,2,1,6,\n,2,1,6,2026-11-22\n");
    assert!(numbers(&again) == json!([0, 0, 1, 0, 1]) && warns(&again, "with a higher one"), "{again}");
    assert_eq!(numbers(&send("delete,1,1,7,\n,2,1,7,2026-11-22\n")), json!([1, 0, 1, 0, 0]));
    assert_eq!(shop.rows("select id from tickets where shop = 1"), json!([[2]]));
}

#[test]
fn repeated_keys_and_missing_columns_are_told_and_partial_updates_keep_the_rest() {
    let shop = Shop::start();
    // Only the first item of an order has its status and total.
    shop.write(&format!("{HEADER}{}1,1,,,2026-11-22T10:00:00Z\n{}", order(1, 1, "paid"), order(2, 1, "paid")));
    for rows in ["1", "9"] {
        shop.load(&["--batch-rows", rows], &["with other values: 1, such as id = 1, shop = 1", "--partial"]);
    }
    shop.load(&["--partial"], &["0 new, 1 replaced others, 2 changed nothing, 0 lost"]);
    assert_eq!(shop.sales(1), json!(["2", "20.00"]));

    let update = r#"{"_op":"update","id":1,"shop":1,"amount":"15.00"}"#;
    assert_eq!(numbers(&shop.post("orders", "&partial=true", update)), json!([0, 1, 0, 0, 0]));
    shop.post("orders", "&partial=true", r#"{"id":2,"shop":1,"amount":null}"#);
    assert_eq!(shop.sales(1), json!(["2", "15.00"]));
    let whole = shop.post("orders", "", update);
    assert!(whole["missing_columns"] == json!(["status", "paid_at"]) && warns(&whole, "?partial=true"), "{whole}");

    shop.write("id,shop,status,paid_at\n3,1,paid,2026-11-22T10:00:00Z\n");
    shop.load(&["--as-of", "now"], &["so empty: 'amount'", "--partial"]);
    shop.write("id,amount\n3,4.00\n");
    shop.load(&["--partial", "--set", "shop=1", "--as-of", "now"], &["1 replaced others"]);
    assert_eq!(shop.sales(1), json!(["2", "4.00"]));
}

#[test]
fn a_file_that_is_loaded_again_counts_as_of_its_time_and_the_later_load_wins_a_tie() {
    let shop = Shop::start();
    for status in ["paid", "disputed", "paid"] {
        shop.write(&format!("{HEADER}{}", order(1, 1, status)));
        shop.load(&[], &[", 1 accepted"]);
    }
    assert_eq!(shop.sales(1), json!(["1", "10.00"]));
    shop.post("orders", "", r#"{"_op":"delete","id":1,"shop":1}"#);
    shop.load(&[], &["1 lost against newer ones", "--as-of now"]);
    shop.load(&["--as-of", "now"], &["1 new"]);

    shop.write(&format!("{HEADER}1,2,paid,10.00,03/04/2026 10:00\n2,2,paid,20.00,05/02/2026 10:00\n"));
    for (order, days) in [("mdy", ["03-04", "05-02"]), ("dmy", ["04-03", "02-05"]), ("mdy", ["03-04", "05-02"])] {
        shop.load(&["--dates", order], &["0 changed nothing, 0 lost"]);
        let found = shop.rows("select to_char(window_start, 'MM-DD') from sales_day where shop = 2 order by gmv");
        assert_eq!(found, json!(days.map(|day| [day])), "{order}");
    }

    shop.write("shop,day\n1,2026-11-22\n");
    let said = [&[][..], &[], &["--id", "again"]].map(|flags| shop.try_load("visits", flags).1);
    assert_eq!(said.each_ref().map(|said| said.contains("that count once: 1")), [false, true, false], "{said:?}");
    assert_eq!(shop.rows("select count(*) from visits where shop = 1"), json!([[2]]));
}

#[test]
fn only_the_retry_of_an_unfinished_load_is_a_duplicate() {
    let shop = Shop::start();
    shop.write(&format!("{HEADER}{}", String::from_iter((1..=300).map(|id| order(id, 1, "paid")))));
    assert!(shop.sandbox.run(&["tier", "mq", "degraded"]).status.success());
    let is_in = |tier: &str| shop.try_post("visits", None, "shop,day\n1,\n").body["durability"] == tier;
    eventually("rows go past the queue", Duration::from_secs(30), || is_in("kv"));
    let flags = ["--batch-rows", "10", "--parallel", "1", "--retry-for", "1ms"];
    let (code, said) = shop.try_load("orders", &flags);
    assert!(code == Some(5) && said.contains("accepted"), "some rows are shed: {said}");
    assert!(shop.sandbox.run(&["tier", "mq", "auto"]).status.success());
    eventually("the queue is back", Duration::from_secs(60), || is_in("mq"));
    shop.load(&flags, &["0 duplicate", "300 new"]);
    shop.load(&flags, &["300 accepted", "300 changed nothing"]);
    assert_eq!(shop.sales(1), json!(["300", "3000.00"]));
}

#[test]
fn a_key_is_bound_to_its_rows_also_after_a_restart() {
    let mut shop = Shop::start();
    let requests = [
        ("orders", [order(1, 1, "paid"), order(1, 1, "open")].map(|row| format!("{HEADER}{row}"))),
        ("visits", [22, 23].map(|day| format!("shop,day\n1,2026-11-{day}\n"))),
    ];
    for (table, [first, _]) in &requests {
        assert_eq!(shop.try_post(&format!("{table}?wait=30s"), Some("1"), first).body["visible"], true);
    }
    assert!(shop.running.terminate(Duration::from_secs(20)).success());
    shop.running = shop.sandbox.start();
    assert_eq!(shop.sales(1), json!(["1", "10.00"]));
    for (table, [first, other]) in &requests {
        let reused = shop.try_post(table, Some("1"), other);
        assert_eq!((reused.status, &reused.body["code"]), (422, &json!("idempotency-key-reused")), "{reused:?}");
        assert_eq!(shop.try_post(table, Some("1"), first).receipt().duplicate, 1);
    }
}

#[test]
fn a_load_has_one_currency_however_it_is_cut() {
    let shop = Shop::start();
    shop.write(&format!(
        "{HEADER}1,1,paid,10.00 EUR,2026-11-22\n2,1,paid,110.00 SEK,2026-11-22\n3,1,paid,5 EUR,2026-11-22\n"
    ));
    for rows in ["1", "9"] {
        let (code, said) = shop.try_load("orders", &["--batch-rows", rows]);
        assert!(code == Some(1) && said.contains("line 3, column 'amount': another currency"), "{said}");
        shop.load(&["--batch-rows", rows, "--skip-bad", "bad.csv"], &["could not be read: 1;"]);
        assert_eq!(shop.sales(1), json!(["2", "15.00"]));
    }
    // Plain numbers, until the command has stopped looking for a currency.
    let plain = String::from_iter((0..20_000).map(|id| format!("{id},2,,1,\n")));
    shop.write(&format!(
        "{HEADER}{plain}1,2,,1 EUR,\n{}2,2,,1 SEK,\n",
        &plain[..plain.find("\n5000,").expect("it is there") + 1]
    ));
    let (code, said) = shop.try_load("orders", &["--batch-rows", "5000"]);
    assert!(code == Some(1) && said.contains("both are counted by now"), "{said}");
}

#[test]
fn a_webhook_counts_as_it_comes_with_its_shop_in_the_address() {
    let shop = Shop::start();
    for (event, status) in [(1, "open"), (2, "paid")] {
        let body = json!({"id": event, "status": status, "paid_at": 1_795_341_600, "data": {"id": 7, "total": 12.5}});
        let refused = shop.try_post("orders", None, &format!("{body:#}"));
        assert!(refused.status == 422 && refused.body.to_string().contains("?set.COLUMN=VALUE"), "{refused:?}");
        assert_eq!(shop.post("orders", "&set.shop=42", &format!("{body:#}")).get("warnings"), None);
    }
    assert_eq!(shop.rows("select id, status, amount from orders where shop = 42"), json!([[7, "paid", "12.50"]]));
}

#[test]
fn a_bad_line_can_be_taken_out_of_a_file_whose_rows_are_added_up() {
    let shop = Shop::start();
    let good = |rows: usize| "1,2026-11-22\n".repeat(rows);
    shop.write(&format!("shop,day\n{}1,soon\n{}", good(3), good(20)));
    assert_eq!(shop.try_load("visits", &["--batch-rows", "2", "--parallel", "16"]).0, Some(1));
    assert_eq!(shop.running.client.settled_number("select count(*) from visits"), 2, "no later request was sent");
    shop.write(&format!("shop,day\n{}", good(23)));
    assert_eq!(shop.try_load("visits", &["--batch-rows", "2"]).0, Some(0));
    assert_eq!(shop.running.client.settled_number("select count(*) from visits"), 23);
}

#[test]
fn mended_rows_undo_no_later_change_and_are_not_overwritten_by_their_own_load() {
    let shop = Shop::start();
    shop.write(&format!("{HEADER}1,1,paid,5,2026-11-22\n2,1,paid,x,2026-11-22\n"));
    let (_, said) = shop.try_load("orders", &["--skip-bad", "bad.csv"]);
    let as_of = said.split("--as-of ").nth(1).and_then(|rest| rest.split(' ').next()).expect(&said);
    shop.write(&format!("{HEADER}2,1,refunded,7,2026-11-22\n"));
    shop.load(&["--as-of", "now"], &["1 new"]);
    shop.write(&std::fs::read_to_string(shop.sandbox.path("bad.csv")).expect("it is there").replace(",x,", ",7,"));
    let (code, said) = shop.try_load("orders", &["--skip-bad", "./rows.csv"]);
    assert!(code == Some(1) && said.contains("would overwrite"), "{said}");
    shop.load(&["--as-of", as_of], &["1 lost against newer ones"]);
    assert_eq!(shop.sales(1), json!(["1", "5.00"]));
}
