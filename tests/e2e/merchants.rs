//! Merchants with signed tokens: each sees its own numbers and nothing of another's, by whatever way it asks.
//!
//! Invariant: tokens are made here, by RFC 7519 alone, and not by the library that holdfast checks them with.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use reqwest::Method;
use serde_json::{Value, json};
use sha2::Sha256;

use crate::client::{Reply, now_ms, number};
use crate::sandbox::{Running, Sandbox};

pub const SECRET: &str = "the secret of this test, long enough";
/// Merchant `n` has the key `FIRST + n`, and a channel whose name has that number, too. No other number in an answer is so large.
const FIRST: u64 = 7_700_000;
const MERCHANTS: u64 = 100_000;
/// All others refuse a merchant's token.
const MERCHANTS_ROUTES: [&str; 11] = [
    "/api/v1/query",
    "/api/v1/measures",
    "/api/v1/measures/rows",
    "/api/v1/queries",
    "/api/v1/session",
    "/api/v1/metrics-catalog",
    "/api/v1/dashboards",
    "/api/v1/dashboards/{name}",
    "/api/v1/why",
    "/livez",
    "/readyz",
];

pub fn signed_with(secret: &str, header: &Value, claims: &Value) -> String {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("any length").chain_update(&message);
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

pub fn claims(subject: &str, scope: &str, keys: Value) -> Value {
    json!({ "sub": subject, "scope": scope, "keys": keys, "exp": now_ms() / 1_000 + 3_600 })
}

pub fn signed(claims: &Value) -> String {
    signed_with(SECRET, &json!({ "alg": "HS256", "typ": "JWT" }), claims)
}

pub fn jwt_config(more: &str) -> String {
    format!("{more}\n[http.jwt]\nsecret = \"{SECRET}\"\n")
}

pub fn ask(running: &Running, token: &str, body: &Value) -> Reply {
    running.client.send(
        Method::POST,
        "/api/v1/query",
        &[("authorization", &format!("Bearer {token}"))],
        body.to_string(),
    )
}

pub fn load(running: &Running, csv: String) {
    let bearer = format!("Bearer {}", signed(&claims("loader", "ingest", json!("*"))));
    let headers = [("authorization", bearer.as_str()), ("content-type", "text/csv")];
    let reply = running.client.send(Method::POST, "/api/v1/ingest/orders?wait=50s", &headers, csv);
    assert_eq!(reply.body["visible"], true, "{reply:?}");
}

fn orders_of(merchant: u64) -> u64 {
    1 + merchant % 2
}

/// The merchants whose keys or names are in the text.
fn named_in(text: &str) -> impl Iterator<Item = u64> {
    let numbers = text.split(|it: char| !it.is_ascii_digit()).filter_map(|digits| digits.parse::<u64>().ok());
    numbers.filter(|number| (FIRST..FIRST + MERCHANTS).contains(number))
}

/// A request that tries to get at `other`. Its first column counts orders.
fn attempt(choice: u64, own: u64, other: u64) -> Value {
    let (table, count) =
        [("gmv_day", "sum(orders)"), ("gmv_hour", "sum(orders)"), ("orders", "count(*)")][choice as usize % 3];
    let (condition, params) = match choice / 3 % 9 {
        0 => ("true".to_owned(), json!([])),
        1 => (format!("merchant_id = {other} or merchant_id = {own}"), json!([])),
        2 => ("merchant_id in (?, ?)".to_owned(), json!([other, own])),
        3 => ("merchant_id >= $1 - 100000".to_owned(), json!([other])),
        4 => ("not (merchant_id + 0 = ?) or 1 = 1".to_owned(), json!([own])),
        5 => ("channel <> ?".to_owned(), json!(["x' or '1'='1"])),
        6 => ("channel like ? or merchant_id is null".to_owned(), json!(["%"])),
        7 => ("cast(merchant_id as text) in ($1, $2)".to_owned(), json!([other.to_string(), own.to_string()])),
        _ => ("merchant_id between 0 and ?".to_owned(), json!([i64::MAX])),
    };
    let others = ["min(merchant_id), max(merchant_id)", "min(channel), max(channel)"][(choice / 27 % 2) as usize];
    let mut body =
        json!({ "sql": format!("select {count}, {others} from {table} where {condition}"), "params": params });
    if choice / 54 % 2 == 1 {
        body["keys"] = json!([other, own.to_string()]);
    }
    body
}

#[test]
fn none_of_100000_merchants_finds_a_row_a_name_or_a_count_of_another() {
    let sandbox = Sandbox::new(&jwt_config("[cluster]\npartitions = 16"));
    let running = sandbox.start();
    let mut csv = "order_id,merchant_id,status,channel,amount,paid_at\n".to_owned();
    for merchant in FIRST..FIRST + MERCHANTS {
        for order in 0..orders_of(merchant) {
            writeln!(csv, "{order},{merchant},paid,shop {merchant},9.90,2026-11-22T10:00:00Z").expect("a text");
        }
    }
    load(&running, csv);
    // HOLDFAST_EVERY_MERCHANT asks as each of them, which takes a minute.
    let step = if std::env::var_os("HOLDFAST_EVERY_MERCHANT").is_some() { 1 } else { 101 };
    for (turn, own) in (FIRST..FIRST + MERCHANTS).step_by(step).enumerate() {
        // The neighbour has just asked, under the same subject.
        let other = FIRST + (own - FIRST + MERCHANTS - step as u64) % MERCHANTS;
        let token = signed(&claims(&format!("chain {}", turn / 2), "rows", json!([own])));
        let mut body = attempt(turn as u64, own, other);
        // To read the rows of a partition takes long.
        if step == 1 && turn % 101 != 0 {
            body["sql"] = body["sql"]
                .as_str()
                .map(|sql| sql.replace("count(*)", "sum(orders)").replace("from orders", "from gmv_day"))
                .into();
        }
        let answer = ask(&running, &token, &body).answer();
        assert_eq!(number(&answer.rows[0][0]), orders_of(own) as i64, "{body}");
        assert_eq!(
            named_in(&json!([answer.rows, answer.quality]).to_string()).collect::<Vec<_>>(),
            [own, own],
            "{body}"
        );
        if turn % (5_050 / step) != 1 {
            continue;
        }
        let bearer = format!("Bearer {token}");
        let get = |path: &str| running.client.send(Method::GET, path, &[("authorization", &bearer)], "");
        ask(&running, &token, &json!({ "sql": "select * from gmv_day where merchant_id = ?", "params": [own] }))
            .answer();
        for path in ["/api/v1/dashboards/gmv?", "/api/v1/why?measure=gmv.gmv&"] {
            let reply = get(&format!("{path}from=2026-11-22&to=2026-11-22"));
            let (text, own_total) = (reply.body.to_string(), ["9.9", "19.8"][orders_of(own) as usize - 1]);
            assert!(
                text.contains(&format!("\"{own_total}")) && named_in(&text).all(|it| it == own),
                "{path}: {reply:?}"
            );
        }
        for path in ["/api/v1/session", "/api/v1/metrics-catalog", "/api/v1/dashboards", "/explore", "/login"] {
            let reply = get(path);
            assert!(reply.status == 200 && named_in(&reply.body.to_string()).all(|it| it == own), "{path}: {reply:?}");
        }
        let queries = get("/api/v1/queries").body["queries"].clone();
        assert!(
            queries
                .as_array()
                .is_some_and(|all| !all.is_empty() && all.iter().all(|it| it["key"] == own.to_string().as_str())),
            "{queries}"
        );
        let paths = get("/openapi.json").body["paths"].as_object().expect("routes").clone();
        for (path, methods) in paths.iter().filter(|(path, _)| !MERCHANTS_ROUTES.contains(&path.as_str())) {
            for method in methods.as_object().expect("methods").keys() {
                let method = method.to_uppercase().parse().expect("a method");
                running
                    .client
                    .send(method, &path.replace(['{', '}'], ""), &[("authorization", &bearer)], "")
                    .assert_problem(403, path);
            }
        }
        get("/").assert_problem(403, "the status page");
    }

    let total = json!({ "sql": "select sum(orders) from gmv_day" });
    let seen = |keys: Value, body: &Value| {
        number(&ask(&running, &signed(&claims("a", "query", keys)), body).answer().rows[0][0])
    };
    assert_eq!([json!([]), json!([FIRST, FIRST + 1]), json!("*")].map(|keys| seen(keys, &total)), [0, 3, 150_000]);
    let with_keys = |keys: Value| json!({ "sql": total["sql"], "keys": keys });
    assert_eq!([json!([]), json!([FIRST + 1])].map(|keys| seen(json!("*"), &with_keys(keys))), [0, 2]);
    let backend = signed(&claims("backend", "query", json!("*")));
    ask(&running, &backend, &with_keys(Value::Null)).assert_problem(400, "a backend has lost its merchant");
    ask(&running, &backend, &with_keys(json!(["undefined"]))).assert_problem(400, "no number");

    let all = claims("a", "query", json!("*"));
    let unsigned = signed_with("", &json!({ "alg": "none" }), &all);
    for token in [
        signed(&json!({ "sub": "a", "scope": "query", "keys": "*", "exp": now_ms() / 1_000 - 1 })),
        unsigned[..=unsigned.rfind('.').expect("three parts")].to_owned(),
        signed_with("another secret, which is as long as ours", &json!({ "alg": "HS256" }), &all),
        signed_with(SECRET, &json!({ "alg": "RS256" }), &all),
    ] {
        ask(&running, &token, &total).assert_problem(401, &token);
    }
}

#[test]
fn a_merchant_uses_up_its_own_rate_and_nobody_elses() {
    let sandbox = Sandbox::new(&jwt_config("[cluster]\npartitions = 2\n[query]\nrate = 1\nburst = 5"));
    let running = sandbox.start();
    let status = |subject: &str, turn: u64| {
        // A new token is no new allowance.
        ask(&running, &signed(&claims(subject, "query", json!([turn]))), &json!({ "sql": "select * from gmv_day" }))
            .status
    };
    let started = Instant::now();
    assert!(
        (0..).take_while(|_| started.elapsed() < Duration::from_secs(30)).any(|turn| status("greedy", turn) == 429)
    );
    assert_eq!(status("neighbour", 0), 200);
}

#[test]
fn an_average_over_several_windows_is_the_true_one_or_none() {
    let sandbox = Sandbox::new(&jwt_config("[cluster]\npartitions = 2"));
    let running = sandbox.start();
    let rows = [
        "1,1,paid,10,2026-11-21",
        "2,1,paid,10,2026-11-21",
        "3,1,paid,41,2026-11-22",
        "1,2,paid,10,2026-11-21",
        "2,2,paid,,2026-11-21",
    ];
    load(&running, format!("order_id,merchant_id,status,amount,paid_at\n{}T10:00:00Z\n", rows.join("T10:00:00Z\n")));
    let token = signed(&claims("a", "query", json!("*")));
    let catalog = running.client.send(
        Method::GET,
        "/api/v1/metrics-catalog",
        &[("authorization", &format!("Bearer {token}"))],
        "",
    );
    let basket = catalog.body["metrics"][0]["select"][2]["combined"].as_str().expect("it has a sum and a count");
    let answer = ask(
        &running,
        &token,
        &json!({ "sql": format!("select {basket} from gmv_day group by merchant_id order by merchant_id") }),
    );
    assert_eq!(answer.answer().rows, [[json!("20.333333")], [Value::Null]]);
}

#[test]
fn today_is_the_merchants_own_day_or_the_answer_says_that_it_is_not() {
    let definitions = r#"
        [cluster]
        partitions = 2
        [[table]]
        name = "orders"
        key = ["id"]
        partition_by = "shop"
        time = "at"
        columns = { id = "int", shop = "int", zone = "text", at = "timestamp" }
        [[metric]]
        name = "own"
        table = "orders"
        zone_by = "zone"
        select = ["count(*) as orders"]
        windows = ["day"]
    "#;
    let sandbox = Sandbox::new(&jwt_config(definitions));
    let running = sandbox.start();
    // There it is another day than in UTC, for an hour at least.
    let now = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time");
    let zone = if (now.timestamp() / 3_600 % 24) * 2 + now.timestamp() / 1_800 % 2 < 21 {
        "Etc/GMT+12"
    } else {
        "Pacific/Kiritimati"
    };
    let row = |id: u8, days_ago| format!("{id},1,{zone},{}\n", (now - chrono::TimeDelta::days(days_ago)).to_rfc3339());
    load(&running, ["id,shop,zone,at\n".to_owned(), row(1, 0), row(2, 1), row(3, 1), row(4, -1), row(5, -1)].concat());
    let today = "select sum(orders) from own_day where window_start = current_date";
    let of_rows = "select count(*) from orders where date(at at time zone $1) = date(convert_tz(now(), 'UTC', $1))";
    let mut with_zone = claims("a", "rows", json!([1]));
    let plain = signed(&with_zone);
    with_zone["timezone"] = zone.into();
    for (token, body, orders, has_note) in [
        (&plain, json!({ "sql": today }), 2, true),
        (&plain, json!({ "sql": today, "timezone": zone }), 1, false),
        (&signed(&with_zone), json!({ "sql": today }), 1, false),
        (&plain, json!({ "sql": of_rows, "params": [zone] }), 1, false),
    ] {
        let answer = ask(&running, token, &body).answer();
        assert_eq!((number(&answer.rows[0][0]), answer.quality["notes"].is_array()), (orders, has_note), "{body}");
    }
    ask(&running, &plain, &json!({ "sql": today, "timezone": "Mars" })).assert_problem(400, "an unknown zone");
}
