//! Bad input to ingest: each case gets the right status and an error with its position, and counts nothing.
//!
//! Invariant: each case also has good rows, of its own merchant. If a bad request is partly counted, the merchant shows
//! which one.

use crate::client::{CSV, Client, NDJSON, now_ms, number};
use crate::sandbox::Sandbox;
use crate::shop;

const FIRST_MERCHANT: usize = 10_000;

struct Case {
    name: &'static str,
    content_type: &'static str,
    /// Replaces the usual CSV header.
    header: &'static str,
    /// The text after two good rows; `@` stands for the case's merchant.
    bad: &'static str,
    /// The line of the mistake in the body, and its column if there is one.
    line: u64,
    column: Option<&'static str>,
}

const fn csv(name: &'static str, bad: &'static str, column: Option<&'static str>) -> Case {
    Case { name, content_type: CSV, header: shop::ORDERS_HEADER, bad, line: 4, column }
}

const fn ndjson(name: &'static str, bad: &'static str, column: Option<&'static str>) -> Case {
    Case { name, content_type: NDJSON, header: "", bad, line: 3, column }
}

const fn header(name: &'static str, header: &'static str) -> Case {
    Case { name, content_type: CSV, header, bad: "", line: 1, column: None }
}

const CASES: &[Case] = &[
    csv("a field too few", "3,@,paid,web,1.00,7\n", None),
    csv("a field too many", "3,@,paid,web,1.00,7,2026-03-27T10:00:00Z,extra\n", None),
    csv("a quote that never ends", "3,@,paid,\"web,1.00,7,2026-03-27T10:00:00Z\n", None),
    csv("text for an int", "three,@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    csv("an int too large", "9223372036854775808,@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    csv("a fraction for an int", "3.5,@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    csv("text for a decimal", "3,@,paid,web,cheap,7,2026-03-27T10:00:00Z\n", Some("amount")),
    csv("a decimal too large", "3,@,paid,web,10000000000.00,7,2026-03-27T10:00:00Z\n", Some("amount")),
    csv("a decimal far too large", "3,@,paid,web,1e300,7,2026-03-27T10:00:00Z\n", Some("amount")),
    csv("a decimal too fine", "3,@,paid,web,1.001,7,2026-03-27T10:00:00Z\n", Some("amount")),
    csv("not a number", "3,@,paid,web,NaN,7,2026-03-27T10:00:00Z\n", Some("amount")),
    csv("February 30", "3,@,paid,web,1.00,7,2026-02-30T10:00:00Z\n", Some("paid_at")),
    csv("month 13", "3,@,paid,web,1.00,7,2026-13-01T10:00:00Z\n", Some("paid_at")),
    csv("hour 24", "3,@,paid,web,1.00,7,2026-03-27T24:00:00Z\n", Some("paid_at")),
    csv("February 29 of a common year", "3,@,paid,web,1.00,7,2025-02-29T10:00:00Z\n", Some("paid_at")),
    csv("the year 12026", "3,@,paid,web,1.00,7,12026-03-27T10:00:00Z\n", Some("paid_at")),
    csv("a number for a timestamp", "3,@,paid,web,1.00,7,1774\n", Some("paid_at")),
    csv("an id that a spreadsheet rounded", "1.23457E+17,@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    csv("day or month first", "3,@,paid,web,1.00,7,03/04/2026 10:00\n", Some("paid_at")),
    csv("null in the key", ",@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    csv("null in the partition key", "3,,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("merchant_id")),
    csv("good rows after the bad one", "x,@,,,,,\n5,@,paid,web,1.00,7,2026-03-27T10:00:00Z\n", Some("order_id")),
    header("a column twice", "order_id,merchant_id,status,channel,amount,amount,paid_at\n"),
    header("a key column left out", "status,merchant_id,channel,amount,buyer_id,paid_at\n"),
    ndjson("JSON cut short", r#"{"order_id":3,"merchant_id":@,"status":"pa"#, None),
    ndjson("not JSON at all", "order 3 of merchant @\n", None),
    ndjson("a list for a row", "[3,@]\n", None),
    ndjson("a row and more behind it", "{\"order_id\":3,\"merchant_id\":@} {}\n", None),
    ndjson("text for an int", "{\"order_id\":\"three\",\"merchant_id\":@}\n", Some("order_id")),
    ndjson("an object for a text", "{\"order_id\":3,\"merchant_id\":@,\"status\":{\"a\":1}}\n", Some("status")),
    ndjson("a bool for a decimal", "{\"order_id\":3,\"merchant_id\":@,\"amount\":true}\n", Some("amount")),
    ndjson("a decimal too large", "{\"order_id\":3,\"merchant_id\":@,\"amount\":99999999999}\n", Some("amount")),
    ndjson("a decimal too fine", "{\"order_id\":3,\"merchant_id\":@,\"amount\":0.1234}\n", Some("amount")),
    ndjson(
        "an impossible date",
        "{\"order_id\":3,\"merchant_id\":@,\"paid_at\":\"2026-04-31T00:00:00Z\"}\n",
        Some("paid_at"),
    ),
    ndjson("null in the key", "{\"order_id\":null,\"merchant_id\":@}\n", Some("order_id")),
    ndjson("no key", "{\"merchant_id\":@,\"status\":\"paid\"}\n", Some("order_id")),
    ndjson("no partition key", "{\"order_id\":3,\"status\":\"paid\"}\n", Some("merchant_id")),
    ndjson("an unknown operation", "{\"_op\":\"upsert\",\"order_id\":3,\"merchant_id\":@}\n", None),
    ndjson(
        "a row before that is no row",
        "{\"_op\":\"update\",\"_before\":7,\"order_id\":3,\"merchant_id\":@}\n",
        None,
    ),
    ndjson(
        "a fault in the row before",
        "{\"_op\":\"update\",\"_before\":{\"order_id\":3,\"merchant_id\":@,\"amount\":\"x\"},\"order_id\":3,\"merchant_id\":@}\n",
        Some("amount"),
    ),
];

/// Two good rows, then the bad text.
fn body(case: &Case, merchant: usize) -> String {
    let good = if case.content_type == CSV {
        format!(
            "1,{merchant},paid,web,1.00,7,2026-03-27T10:00:00Z\n2,{merchant},paid,web,2.00,7,2026-03-27T10:00:00Z\n"
        )
    } else {
        (1..=2)
            .map(|id| {
                format!(
                    "{{\"order_id\":{id},\"merchant_id\":{merchant},\"status\":\"paid\",\"channel\":\"web\",\
                     \"amount\":1.00,\"buyer_id\":7,\"paid_at\":\"2026-03-27T10:00:00Z\"}}\n"
                )
            })
            .collect()
    };
    format!("{}{good}{}", case.header, case.bad.replace('@', &merchant.to_string()))
}

/// Merchants with their number of orders.
fn counted(client: &Client) -> Vec<(i64, i64)> {
    let sql = "select merchant_id, sum(orders) as orders from placed_day group by merchant_id order by merchant_id";
    let answer = client.settled(sql, now_ms());
    answer.rows.iter().map(|row| (number(&row[0]), number(&row[1]))).collect()
}

#[test]
fn a_bad_row_is_reported_with_its_position_and_its_request_is_not_counted() {
    let sandbox = Sandbox::new(&shop::config());
    let mut running = sandbox.start();
    let client = &running.client;
    for (index, case) in CASES.iter().enumerate() {
        let merchant = FIRST_MERCHANT + index;
        let what = format!("{} ({})", case.name, case.content_type);
        // With and without a key: the key of a refused request must not count as used.
        let key = format!("bad-{index}");
        for key in [None, Some(key.as_str())] {
            let reply = client.ingest("orders", case.content_type, key, body(case, merchant));
            reply.assert_problem(422, &what);
            assert_eq!(reply.body["line"], case.line, "{what}: {}", reply.body);
            let detail = reply.body["detail"].as_str().unwrap_or_default();
            assert!(detail.contains(&case.line.to_string()), "{what}: {detail}");
            if let Some(column) = case.column {
                let named = reply.body["column"].as_str().unwrap_or_default();
                let in_before = named.strip_prefix("_before.");
                assert_eq!(in_before.unwrap_or(named), column, "{what}: {}", reply.body);
                assert!(detail.contains(column), "{what}: {detail}");
            }
        }
    }
    assert_eq!(counted(client), [], "half-counted: {FIRST_MERCHANT} is the first case");
    // The same keys work with good rows, so the refused requests left nothing behind.
    for (index, case) in CASES.iter().enumerate().filter(|(_, case)| case.content_type == NDJSON) {
        let good = Case { bad: "", ..ndjson(case.name, "", None) };
        let reply = client.ingest("orders", NDJSON, Some(&format!("bad-{index}")), body(&good, FIRST_MERCHANT + index));
        assert_eq!(reply.receipt().accepted, 2, "{}", case.name);
    }
    let corrected = CASES.iter().filter(|case| case.content_type == NDJSON).count();
    assert_eq!(counted(client).len(), corrected);
    assert!(counted(client).iter().all(|(_, orders)| *orders == 2));
    assert!(running.is_alive());
}

#[test]
fn text_that_is_not_utf8_is_refused_with_its_line() {
    let sandbox = Sandbox::new(&shop::config());
    let running = sandbox.start();
    let mut csv = shop::ORDERS_HEADER.as_bytes().to_vec();
    csv.extend(b"1,1,paid,web,1.00,7,2026-03-27T10:00:00Z\n2,1,paid,w\xff\xfeb,1.00,7,2026-03-27T10:00:00Z\n");
    let reply = running.client.ingest("orders", CSV, None, csv);
    reply.assert_problem(422, "CSV");
    assert_eq!((&reply.body["line"], &reply.body["column"]), (&3.into(), &"channel".into()), "{}", reply.body);
    let ndjson = b"{\"order_id\":1,\"merchant_id\":1,\"channel\":\"\xc3\x28\"}\n".to_vec();
    let reply = running.client.ingest("orders", NDJSON, None, ndjson);
    reply.assert_problem(422, "NDJSON");
    assert_eq!(reply.body["line"], 1, "{}", reply.body);
    assert_eq!(counted(&running.client), []);
}

#[test]
fn deeply_nested_json_is_refused_and_the_process_goes_on() {
    let sandbox = Sandbox::new(&shop::config());
    let mut running = sandbox.start();
    for depth in [200, 20_000, 200_000] {
        for (open, close) in [("[", "]"), ("{\"a\":", "}")] {
            let nested = format!("{}1{}", open.repeat(depth), close.repeat(depth));
            let body = format!("{{\"order_id\":1,\"merchant_id\":1,\"status\":{nested}}}\n");
            let reply = running.client.ingest("orders", NDJSON, None, body);
            assert!(reply.status == 422 || reply.status == 413, "{depth} × {open}: {reply:?}");
            reply.assert_problem(reply.status, "nested");
            let before = format!("{{\"_op\":\"update\",\"_before\":{nested},\"order_id\":1,\"merchant_id\":1}}\n");
            let reply = running.client.ingest("orders", NDJSON, None, before);
            assert!(reply.status == 422 || reply.status == 413, "{depth} × {open} in _before: {reply:?}");
        }
    }
    assert!(running.is_alive());
    assert_eq!(counted(&running.client), []);
}

#[test]
fn requests_for_unknown_tables_or_formats_are_refused() {
    let sandbox = Sandbox::new(&shop::config());
    let mut running = sandbox.start();
    let client = &running.client;
    let good = format!("{}1,1,paid,web,1.00,7,2026-03-27T10:00:00Z\n", shop::ORDERS_HEADER);
    let unknown = client.ingest("nowhere", CSV, None, good.clone());
    unknown.assert_problem(404, "unknown table");
    assert!(unknown.body["detail"].as_str().is_some_and(|text| text.contains("nowhere")), "{}", unknown.body);
    client.ingest("orders", "application/xml", None, good.clone()).assert_problem(415, "unknown content type");
    client.ingest("orders", CSV, Some(&"k".repeat(10_000)), good.clone()).assert_problem(400, "a huge key");
    assert_eq!(client.ingest("orders", CSV, None, shop::ORDERS_HEADER).receipt().accepted, 0, "no rows are no fault");
    assert_eq!(client.ingest("orders", NDJSON, None, "").receipt().accepted, 0, "no rows are no fault");
    let reply = client.block_on(client.http.get("/api/v1/ingest/orders")).expect("the server answers");
    reply.assert_problem(400, "GET without a token");
    let reply = client.block_on(client.http.get("/api/v1/query")).expect("the server answers");
    reply.assert_problem(405, "GET");
    let reply = client.block_on(client.http.get("/api/v1/nothing-here")).expect("the server answers");
    reply.assert_problem(404, "no such page");
    assert_eq!(counted(client), []);
    assert!(running.is_alive());
}

#[test]
fn a_key_used_again_counts_once_and_says_duplicate() {
    let sandbox = Sandbox::new(&shop::config());
    let running = sandbox.start();
    let rows: String = (1..=30).map(|id| format!("{id},{},paid,web,1.00,7,2026-03-27T10:00:00Z\n", id % 5)).collect();
    let body = format!("{}{rows}", shop::ORDERS_HEADER);
    let send = |client: &Client| client.ingest("orders", CSV, Some("once"), body.clone()).receipt();
    let first = send(&running.client);
    assert_eq!((first.accepted, first.shed, first.duplicate), (30, 0, 0));
    for _ in 0..3 {
        let again = send(&running.client);
        assert_eq!((again.accepted, again.shed, again.duplicate), (0, 0, 30));
    }
    running.kill();
    let running = sandbox.start();
    let again = send(&running.client);
    assert_eq!((again.accepted, again.duplicate), (0, 30), "the key is remembered over kill -9");
    assert_eq!(counted(&running.client).iter().map(|(_, orders)| orders).sum::<i64>(), 30);
}

#[test]
fn a_row_that_a_metric_cannot_compute_is_stated_as_missing_and_blocks_no_other() {
    let metric = "\n[[metric]]\nname = \"twice\"\ntable = \"orders\"\nselect = [\"sum(buyer_id * 2) as twice\"]\nwindows = [\"day\"]\n";
    let sandbox = Sandbox::new(&format!("{}{metric}", shop::config()));
    let mut running = sandbox.start();
    let (header, overflow) = (shop::ORDERS_HEADER, i64::MAX);
    for rows in [
        format!("1,7,paid,web,1.00,{overflow},2026-03-27T10:00:00Z\n2,7,paid,web,1.00,7,2026-03-27T10:00:00Z\n"),
        "3,7,paid,web,1.00,7,2026-04-02T10:00:00Z\n".to_owned(),
    ] {
        running.client.ingest("orders", CSV, None, format!("{header}{rows}")).receipt();
    }
    for _ in 0..2 {
        let of_days = |condition: &str| {
            format!("select sum(twice) from twice_day where merchant_id = 7 and window_start {condition} '2026-04-01'")
        };
        assert_eq!(running.client.settled_number(&of_days(">=")), 14, "days without the row are exact");
        assert_eq!(running.client.settled_number("select sum(orders) from placed_day"), 3, "other metrics have it");
        let lacking = running.client.query(&of_days("<")).answer();
        assert_eq!((lacking.exact, number(&lacking.rows[0][0])), (false, 14), "{lacking:?}");
        let missing = &lacking.quality["missing"][0];
        assert!(missing["reason"].as_str().is_some_and(|reason| reason.contains("cannot be computed")), "{lacking:?}");
        assert_eq!(missing["changes"], 1, "{lacking:?}");
        running.kill();
        running = sandbox.start();
    }
}
