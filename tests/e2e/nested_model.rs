//! Random histories of orders with their items, delivered late, twice and across kills.
//!
//! Invariant: the oracle replays the delivered changes by version, in plain maps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{NDJSON, number};
use crate::nested::{SHOP, rows, run};
use crate::random::{Random, seeds};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

/// So that earlier versions are in files, and snapshots matter.
const SMALL: &str = "[gate]\nmq_keep = '1s'\n[slave]\nheartbeat = '50ms'\ncold_interval = '300ms'\narchive_memory = '2KiB'\n\
    archive_grace = '1s'\nsnapshot_interval = '500ms'\nkv_keep = '1s'\n";
const ERASED: i64 = 3;

#[derive(Clone)]
struct Request {
    key: Option<String>,
    is_partial: bool,
    changes: Vec<Value>,
}

fn change(random: &mut Random, version: i64, is_partial: bool) -> Value {
    let mut order = json!({ "id": random.between(1, 12), "shop": random.between(1, 4), "version": version });
    if random.chance(12) {
        order["_op"] = "delete".into();
        return order;
    }
    let mut items: Vec<_> = (1..=5).map(|id| json!({ "id": id, "quantity": random.between(1, 9) })).collect();
    random.shuffle(&mut items);
    items.truncate(random.index(6));
    let values = [
        ("line_items", json!(items)),
        ("status", json!(random.pick(&["paid", "paid", "open"]))),
        ("day", json!(format!("2020-01-0{}", random.between(1, 4)))),
    ];
    for (name, value) in values {
        if !is_partial || random.chance(50) {
            order[name] = if random.chance(8) { Value::Null } else { value };
        }
    }
    order
}

fn request(random: &mut Random, number: i64) -> Request {
    let is_partial = random.chance(35);
    let changes = (0..random.between(1, 9)).map(|at| change(random, number * 10 + at, is_partial)).collect();
    Request { key: random.chance(50).then(|| format!("request-{number}")), is_partial, changes }
}

fn send(running: &Running, Request { key, is_partial, changes }: &Request) {
    let table = format!("orders?partial={is_partial}");
    running.client.ingest(&table, NDJSON, key.as_deref(), json!(changes).to_string()).receipt();
}

/// Shop, order, item, quantity, status and day.
fn oracle(sent: &[Request], erased: Option<i64>) -> Vec<Value> {
    let mut changes: Vec<_> = sent.iter().flat_map(|request| &request.changes).collect();
    changes.sort_by_key(|change| number(&change["version"]));
    let mut orders: BTreeMap<_, Value> = BTreeMap::new();
    for change in changes {
        let order = orders.entry((number(&change["shop"]), number(&change["id"]))).or_default();
        match change.get("_op") {
            Some(_) => *order = Value::Null,
            None => change.as_object().into_iter().flatten().for_each(|(name, value)| order[name] = value.clone()),
        }
    }
    let mut items = Vec::new();
    for ((shop, id), order) in orders.iter().filter(|((shop, _), _)| Some(*shop) != erased) {
        let row = |item: &Value| json!([shop, id, item["id"], item["quantity"], order["status"], order["day"]]);
        items.extend(order["line_items"].as_array().into_iter().flatten().map(row));
    }
    items.sort_by_key(|item| [0, 1, 2].map(|at| number(&item[at])));
    items
}

fn compare(running: &Running, items: &[Value], when: &str) {
    let all = "select shop, order_id, id, quantity, status, day from items order by 1, 2, 3";
    assert_eq!(rows(running, all), json!(items), "{when}");
    let mut days: BTreeMap<_, Vec<i64>> = BTreeMap::new();
    for item in items.iter().filter(|item| item[4] == "paid" && !item[5].is_null()) {
        days.entry((number(&item[0]), item[5].as_str())).or_default().push(number(&item[3]));
    }
    let days = days.iter().map(|((shop, day), all)| json!([shop, day, all.len(), all.iter().max()]));
    let by_day = "select shop, date(window_start), items, most from sold_day order by 1, 2";
    assert_eq!(rows(running, by_day), days.collect::<Value>(), "{when}");
}

#[test]
fn items_are_those_of_each_orders_latest_version_whatever_happens_on_the_way() {
    for seed in seeds(&[1]) {
        let (mut random, sandbox) = (Random::new(seed), Sandbox::new(&[SHOP, SMALL].concat()));
        let mut requests: Vec<_> = (0..96).map(|number| request(&mut random, number)).collect();
        (0..requests.len()).for_each(|at| requests.swap(at, at.saturating_sub(random.index(25))));
        let (mut running, mut erased) = (sandbox.start(), None);
        for sent in 1..=requests.len() {
            send(&running, &requests[sent - 1]);
            if random.chance(30) {
                send(&running, random.pick(&requests[..sent]));
            }
            if sent % 40 == 0 {
                running.kill();
                running = sandbox.start();
            }
            if sent == 65 {
                run(&sandbox, &format!("delete-key {ERASED} --yes"), true);
                let is_erased = || sandbox.run(&["delete-key", &ERASED.to_string(), "--status"]).status.success();
                eventually("the shop is erased", Duration::from_secs(90), is_erased);
                erased = Some(ERASED);
            }
            if sent % 12 == 0 {
                compare(&running, &oracle(&requests[..sent], erased), &format!("seed {seed}, request {sent}"));
            }
        }
    }
}

#[test]
fn items_are_not_exact_while_their_orders_wait_for_a_file() {
    let (mut random, sandbox) = (Random::new(1), Sandbox::new(&[SHOP, SMALL].concat()));
    let mut whole = |versions: std::ops::Range<i64>| {
        let changes = versions.map(|version| change(&mut random, version, false)).collect();
        Request { key: None, is_partial: false, changes }
    };
    let (requests, running) = ([whole(0..300), whole(300..330)], sandbox.start());
    send(&running, &requests[0]);
    compare(&running, &oracle(&requests[..1], None), "at first");
    let indexes = || -> BTreeSet<_> {
        files(&sandbox.path("data/cold"))
            .into_iter()
            .filter(|it| it.extension().is_some_and(|it| it == "latest"))
            .collect()
    };
    eventually("the key index has a file", Duration::from_secs(60), || !indexes().is_empty());
    assert!(running.terminate(Duration::from_secs(30)).success());
    let hidden: Vec<_> =
        indexes().into_iter().zip(0..).map(|(file, at)| (file, sandbox.path(&format!("hidden-{at}")))).collect();
    hidden.iter().for_each(|(file, away)| fs::rename(file, away).expect("it is ours"));
    let running = sandbox.start();
    send(&running, &requests[1]);
    for sql in ["select * from sold_day", "select * from items"] {
        let says_so = || running.client.query(sql).body["quality"]["missing"].to_string().contains("updates wait");
        eventually("the answer names its gap", Duration::from_secs(30), says_so);
    }
    hidden.iter().for_each(|(file, away)| fs::rename(away, file).expect("it is ours"));
    compare(&running, &oracle(&requests, None), "with the files back");
}
