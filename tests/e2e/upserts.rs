//! Rows that come again, changed, late and in other cuts. The results are those of a database's `replace into`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::client::{CSV, NDJSON, number};
use crate::lying_store::LyingStore;
use crate::random::{Random, seeds};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;
use crate::services::scripted::Scripted;

/// Small files, so that there are many, and merges.
const CONFIG: &str = r#"
[cluster]
name = "shop"
partitions = 4

[slave]
archive_memory = "64KiB"
cold_interval = "500ms"

[[table]]
name = "orders"
key = ["order_id"]
version = "updated_at"
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", amount = "int", paid_at = "timestamp", updated_at = "timestamp" }

[[table]]
name = "seats"
key = ["row", "seat"]
partition_by = "house"
time = "day"
columns = { house = "text", row = "int", seat = "text", guest = "text", day = "date" }

[[table]]
name = "visits"
key = []
partition_by = "page"
time = "at"
columns = { page = "text", at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
where = "status = 'paid'"
select = ["count(*) as orders", "sum(amount) as amount", "max(amount) as largest"]
windows = ["day"]

[[metric]]
name = "taken"
table = "seats"
group_by = ["guest"]
select = ["count(*) as seats"]
windows = ["day"]

[[metric]]
name = "viewed"
table = "visits"
select = ["count(*) as visits"]
windows = ["day"]
"#;

#[derive(Debug, Clone, Copy)]
struct Order {
    merchant: i64,
    is_paid: bool,
    amount: i64,
    day: i64,
    version: i64,
}

const HEADER: &str = "order_id,merchant_id,status,amount,paid_at,updated_at\n";

fn line(id: i64, order: &Order) -> String {
    let Order { merchant, is_paid, amount, day, version } = order;
    let (minutes, status) = (version % 60, if *is_paid { "paid" } else { "open" });
    let hours = version / 60;
    format!("{id},{merchant},{status},{amount},2026-11-{day:02}T10:00:00Z,2026-11-22T{hours:02}:{minutes:02}:00Z\n")
}

/// Waits until answers have everything, and compares each merchant's sums with those of the table.
fn assert_sales(running: &Running, orders: &BTreeMap<i64, Order>, when: &str) {
    let mut expected: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
    for order in orders.values().filter(|order| order.is_paid) {
        let sums = expected.entry(order.merchant).or_default();
        *sums = (sums.0 + 1, sums.1 + order.amount);
    }
    let asked = "select merchant_id, sum(orders), sum(amount) from sales_day group by merchant_id order by merchant_id";
    let answer = running.client.settled(asked, crate::client::now_ms());
    let found: BTreeMap<i64, (i64, i64)> =
        answer.rows.iter().map(|row| (number(&row[0]), (number(&row[1]), number(&row[2])))).collect();
    assert_eq!(found, expected, "{when}");
}

#[test]
fn exports_that_overlap_and_webhooks_out_of_order_end_in_the_table_as_it_is() {
    for seed in seeds(&[1, 2]) {
        let mut random = Random::new(seed);
        let sandbox = Sandbox::new(CONFIG);
        let mut running = sandbox.start();
        let mut orders: BTreeMap<i64, Order> = BTreeMap::new();
        let mut webhooks: Vec<String> = Vec::new();
        for round in 0..12 {
            for _ in 0..3_000 {
                let known = random.chance(30) && !orders.is_empty();
                let id = if known { random.index(orders.len()) as i64 } else { orders.len() as i64 };
                let before = orders.get(&id).copied();
                let order = Order {
                    merchant: before.map_or(random.between(0, 19), |before| before.merchant),
                    is_paid: random.chance(70),
                    amount: random.between(0, 900),
                    day: random.between(1, 20),
                    version: before.map_or(0, |before| before.version + 1),
                };
                orders.insert(id, order);
                webhooks.push(line(id, &order));
            }
            // Webhooks come in any order, some twice.
            for _ in 0..3 {
                let mut body = HEADER.to_owned();
                (0..800).for_each(|_| body.push_str(&webhooks[random.index(webhooks.len())]));
                running.client.ingest("orders", CSV, None, body).receipt();
            }
            if round % 3 == 2 {
                let export: String = orders.iter().map(|(id, order)| line(*id, order)).collect();
                std::fs::write(sandbox.path("export.csv"), format!("{HEADER}{export}")).expect("it is ours");
                let rows = (random.between(500, 5_500)).to_string();
                let loaded = sandbox.run(&["ingest", "orders", "export.csv", "--batch-rows", &rows]);
                assert!(loaded.status.success(), "{loaded:?}");
                assert_sales(&running, &orders, &format!("seed {seed}, round {round}"));
            }
            if round == 6 {
                running.kill();
                running = sandbox.start();
            }
        }
        // Everything that was ever sent comes once more, oldest last.
        for part in webhooks.rchunks(5_000) {
            let body: String = part.iter().rev().map(String::as_str).collect();
            running.client.ingest("orders", CSV, None, format!("{HEADER}{body}")).receipt();
        }
        assert_sales(&running, &orders, &format!("seed {seed}, all again"));
        assert!(running.terminate(Duration::from_secs(20)).success());
        let running = sandbox.start();
        assert_sales(&running, &orders, &format!("seed {seed}, after a restart"));
    }
}

/// The latest rows and the results of older days are in a bucket, and nowhere else.
#[test]
fn i4_a_bucket_that_lies_hangs_and_dies_costs_nothing_and_is_enough_once_all_else_is_lost() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let liar = LyingStore::before(&bucket.url);
    let cold = liar.as_cold_tier("upserts");
    let slave = "[slave]\nopen_days = 0\nsnapshot_interval = \"1s\"\nsnapshot_pause_most = \"1s\"";
    let sandbox = Sandbox::new(&format!("{}{cold}", CONFIG.replace("[slave]", slave)));
    let running = sandbox.start();
    let (mut random, mut orders) = (Random::new(7), BTreeMap::new());
    let mut send = |running: &Running, orders: &mut BTreeMap<i64, Order>, rounds: usize| {
        for _ in 0..rounds {
            let mut body = HEADER.to_owned();
            for _ in 0..1_000 {
                let id = random.between(0, 20_000);
                let before = orders.get(&id).copied();
                let merchant = before.map_or(random.between(0, 19), |before: Order| before.merchant);
                let version = before.map_or(0, |before| before.version + 1);
                let (amount, day) = (random.between(0, 900), random.between(1, 20));
                orders.insert(id, Order { merchant, is_paid: random.chance(70), amount, day, version });
                body.push_str(&line(id, &orders[&id]));
            }
            running.client.ingest("orders", CSV, None, body).receipt();
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    send(&running, &mut orders, 20);
    assert_sales(&running, &orders, "before");
    liar.is_lying.store(true, Ordering::Relaxed);
    send(&running, &mut orders, 40);
    liar.is_lying.store(false, Ordering::Relaxed);
    assert!(liar.writes.load(Ordering::Relaxed) > 7, "each kind of lie was told");
    assert_sales(&running, &orders, "after it lied");
    bucket.signal("STOP");
    send(&running, &mut orders, 40);
    bucket.signal("CONT");
    assert_sales(&running, &orders, "after it hung");
    bucket.signal("KILL");
    send(&running, &mut orders, 20);
    bucket.start();
    send(&running, &mut orders, 20);
    assert_sales(&running, &orders, "after it was killed");
    // Answers are exact without the bucket, too. It gets the last copy only if it is in use again, and has all files.
    let is_back = || sandbox.run(&["status"]).status.success() && files(&sandbox.path("data/spool")).is_empty();
    eventually("the bucket is in use again", Duration::from_secs(60), is_back);
    assert!(running.terminate(Duration::from_secs(20)).success());
    for lost in ["mq", "kv", "hot"] {
        std::fs::remove_dir_all(sandbox.path("data").join(lost)).expect("it is there");
    }
    let running = sandbox.start();
    assert_sales(&running, &orders, "after all else was lost");
    send(&running, &mut orders, 20);
    assert_sales(&running, &orders, "and later");
    running.kill();
    let other = sandbox.run(&["up", "--data", "other", "--config", "holdfast.toml"]);
    let message = String::from_utf8_lossy(&other.stderr);
    assert!(message.contains("another cluster's state") && message.contains("[tiers.cold]"), "{message}");
}

#[test]
fn without_versions_the_last_row_counts_unless_it_is_said_to_be_older() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let send = |rows: &str| running.client.ingest("seats", NDJSON, None, rows.to_owned()).receipt();
    let guests = || {
        let asked = "select guest, sum(seats) from taken_day group by guest order by guest";
        let answer = running.client.settled(asked, crate::client::now_ms());
        let guest = |row: &Vec<serde_json::Value>| format!("{} {}", row[0].as_str().unwrap_or("-"), number(&row[1]));
        answer.rows.iter().map(guest).collect::<Vec<_>>()
    };
    let seat = |row: i64, guest: &str| {
        format!(r#"{{"house":"opera","row":{row},"seat":"a","guest":"{guest}","day":"2026-11-22"}}"#)
    };
    send(&[seat(1, "ann"), seat(2, "ann"), seat(3, "ben")].join("\n"));
    assert_eq!(guests(), ["ann 2", "ben 1"]);
    send(&seat(2, "eve"));
    send(r#"{"_op":"delete","house":"opera","row":3,"seat":"a"}"#);
    assert_eq!(guests(), ["ann 1", "eve 1"]);
    // Yesterday's file knows nothing of that.
    std::fs::write(sandbox.path("old.json"), [seat(1, "old"), seat(2, "old"), seat(4, "old")].join("\n"))
        .expect("ours");
    let loaded = sandbox.run(&["ingest", "seats", "old.json", "--as-of", "2026-01-01 10:00"]);
    assert!(loaded.status.success(), "{loaded:?}");
    assert_eq!(guests(), ["ann 1", "eve 1", "old 1"]);
    // Moved to another house.
    send(
        r#"{"_op":"update","_before":{"house":"opera","row":1,"seat":"a"},"house":"cinema","row":1,"seat":"a","guest":"ann","day":"2026-11-22"}"#,
    );
    let answer =
        running.client.settled("select sum(seats) from taken_day where house = 'opera'", crate::client::now_ms());
    assert_eq!(number(&answer.rows[0][0]), 2);
    let answer = running.client.query("select guest, seat from seats where house = 'cinema'").answer();
    assert_eq!((answer.exact, answer.rows.len()), (true, 1), "{answer:?}");
}

#[test]
fn rows_of_a_table_without_a_key_are_all_new() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let rows = "page,at\nhome,2026-11-22 10:00\nhome,2026-11-22 10:00\n";
    (0..3).for_each(|_| drop(running.client.ingest("visits", CSV, None, rows.to_owned()).receipt()));
    assert_eq!(running.client.settled_number("select sum(visits) from viewed_day"), 6);
}

#[test]
fn what_could_never_be_replaced_is_refused() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let refused = |body: &str, words: &str| {
        let answer = running.client.ingest("orders", CSV, None, body.to_owned());
        assert_eq!(answer.status, 422, "{}", answer.body);
        assert!(answer.body.to_string().contains(words), "{}", answer.body);
    };
    let ahead = format!("{HEADER}1,1,paid,5,2026-11-22T10:00:00Z,2099-11-22T10:00:00Z\n");
    refused(&ahead, "no later row could replace this one");
    refused("order_id,merchant_id,status,amount,paid_at\n1,1,paid,5,2026-11-22\n", "updated_at");
}
