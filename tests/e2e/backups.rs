//! Backups, restores, and masters that have lost their log.
//!
//! Invariant: totals follow from the number of requests that a merchant's partition has counted, never from holdfast.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use crate::client::{CSV, Client, now_ms, number};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::mariadb::MariaDb;
use crate::services::scripted::Scripted;

const CONFIG: &str = r#"
[cluster]
partitions = 2

[slave]
archive_memory = "64KiB"
cold_interval = "500ms"

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "int", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(amount) as amount"]
windows = ["day"]
"#;
const LATER_METRIC: &str = r#"
[[metric]]
name = "later"
table = "orders"
select = ["count(*) as orders"]
windows = ["day"]
"#;
const MERCHANTS: Range<i64> = 0..4;
/// Of each merchant in each step.
const ORDERS: i64 = 25;
const PATIENCE: Duration = Duration::from_secs(60);

/// Each step has new orders of amount 1, most of them of closed days, and changes one order of the step before to 10.
fn send(client: &Client, steps: Range<i64>) {
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive().to_string();
    let mut csv = "order_id,merchant_id,amount,paid_at\n".to_owned();
    let mut order = |step: i64, merchant: i64, order: i64, amount: i64| {
        let day = if order % 5 == 0 { today.clone() } else { format!("2020-{:02}-{order:02}", step % 12 + 1) };
        csv += &format!("{},{merchant},{amount},{day}T00:00:00Z\n", step * 1_000 + merchant * 100 + order);
    };
    for (step, merchant) in steps.clone().flat_map(|step| MERCHANTS.map(move |merchant| (step, merchant))) {
        (0..ORDERS).for_each(|id| order(step, merchant, id, 1));
        if step > 0 {
            order(step - 1, merchant, 1, 10);
        }
    }
    client.ingest("orders", CSV, Some(&format!("{steps:?}")), csv).receipt();
}

/// How many steps a merchant's results have. They and its rows must be those of exactly that many.
fn steps_of(running: &Running, merchant: i64) -> i64 {
    let totals = |what: &str| {
        let answer = running.client.settled(&format!("select {what} where merchant_id = {merchant}"), now_ms());
        (number(&answer.rows[0][0]), number(&answer.rows[0][1]))
    };
    let results = totals("sum(orders), sum(amount) from sales_day");
    let steps = results.0 / ORDERS;
    let wanted = (steps * ORDERS, steps * ORDERS + 9 * (steps - 1).max(0));
    assert_eq!((results, totals("count(*), sum(amount) from orders")), (wanted, wanted), "merchant {merchant}");
    steps
}

fn steps(running: &Running) -> Vec<i64> {
    MERCHANTS.map(|merchant| steps_of(running, merchant)).collect()
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn succeeds(sandbox: &Sandbox, command: &str) -> String {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{command}: {}", text(&output));
    text(&output)
}

fn fails(sandbox: &Sandbox, command: &str, reason: &str) {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    assert!(!output.status.success() && text(&output).contains(reason), "{command}: {}", text(&output));
}

fn file_with(folder: &Path, part: &str) -> Option<PathBuf> {
    files(folder).into_iter().find(|path| path.to_string_lossy().contains(part))
}

fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Has files of rows, of the key index and of closed days.
fn with_history(sandbox: &Sandbox, steps: i64) -> Running {
    let running = sandbox.start();
    send(&running.client, 0..steps);
    for kind in [".parquet", ".latest", ".states"] {
        wait_for(kind, || file_with(&sandbox.path("data/cold/archive"), kind).is_some());
    }
    running
}

/// What only the masters know.
fn define_and_delete(sandbox: &Sandbox) {
    fs::write(sandbox.path("later.toml"), format!("{CONFIG}{LATER_METRIC}")).expect("it is ours");
    succeeds(sandbox, "definitions apply --config later.toml");
    succeeds(sandbox, "delete-key 3 --yes");
}

fn assert_defined_and_deleted(running: &Running, before: i64) {
    send(&running.client, before..before + 1);
    assert_eq!(steps(running), [before + 1, before + 1, before + 1, 0]);
    assert_eq!(running.client.settled_number("select sum(orders) from later_day"), 3 * ORDERS * (before + 1));
}

const RESTORE: &str = "restore safe --data data --config holdfast.toml";
const UP: &str = "up --config holdfast.toml --http 127.0.0.1:0 --listen 127.0.0.1:0";

fn lose_data(sandbox: &Sandbox, running: Running) {
    running.kill();
    fs::remove_dir_all(sandbox.path("data")).expect("it is ours");
}

#[test]
fn a_backup_under_load_restores_to_the_totals_of_its_moment() {
    let sandbox = Sandbox::new(CONFIG);
    let running = with_history(&sandbox, 60);
    let (sent, is_over, url) = (AtomicI64::new(60), AtomicBool::new(false), sandbox.url());
    let (before, backup) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let (client, begun) = (Client::new(url), Instant::now());
            while !is_over.load(Ordering::SeqCst) && begun.elapsed() < PATIENCE {
                let step = sent.load(Ordering::SeqCst);
                send(&client, step..step + 1);
                sent.store(step + 1, Ordering::SeqCst);
            }
        });
        wait_for("rows come", || sent.load(Ordering::SeqCst) > 63);
        let found = (sent.load(Ordering::SeqCst), sandbox.run(&["backup", "safe"]));
        is_over.store(true, Ordering::SeqCst);
        found
    });
    assert!(backup.status.success(), "{}", text(&backup));
    let after = sent.load(Ordering::SeqCst);
    send(&running.client, after..after + 1);
    fails(&sandbox, RESTORE, "is not empty");
    lose_data(&sandbox, running);

    fs::write(sandbox.path("odd.toml"), "cluster.partitions = 3").expect("it is ours");
    fails(&sandbox, "restore safe --data data --config odd.toml", "partitions = 2 or a multiple");
    // The masters may have known of later rows when the backup ended.
    succeeds(&sandbox, &format!("{RESTORE} --gap never"));
    let running = sandbox.start();
    let restored = steps(&running);
    assert!(restored.iter().all(|steps| (before..=after).contains(steps)), "{restored:?} of {before} to {after}");
    // Rows that are there replace themselves, by the key index and the states of closed days.
    send(&running.client, 0..after + 2);
    assert_eq!(steps(&running), [after + 2; 4]);
}

#[test]
fn a_later_backup_copies_only_what_is_new_and_erases_for_earlier_ones() {
    let sandbox = Sandbox::new(CONFIG);
    let running = with_history(&sandbox, 60);
    let first = succeeds(&sandbox, "backup safe").split(' ').nth(1).expect("its name").to_owned();
    let written = |path: PathBuf| (fs::metadata(&path).and_then(|it| it.modified()).expect("it is there"), path);
    let before: BTreeSet<_> = files(&sandbox.path("safe")).into_iter().map(written).collect();
    send(&running.client, 60..61);
    let said = succeeds(&sandbox, "backup safe");
    let after: BTreeSet<_> = files(&sandbox.path("safe")).into_iter().map(written).collect();
    let numbers: Vec<usize> = said.split(' ').filter_map(|word| word.parse().ok()).collect();
    assert!(after.is_superset(&before), "no file is written again");
    assert!(numbers[1] < numbers[0] && numbers[1] + 1 == after.len() - before.len(), "{said}");

    define_and_delete(&sandbox);
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);
    assert!(succeeds(&sandbox, &format!("{RESTORE} --backup {first}")).contains("are reported as missing"));
    let running = sandbox.start();
    succeeds(&sandbox, "confirm-rows --yes");
    assert_eq!(steps(&running), [60, 60, 60, 0]);
    lose_data(&sandbox, running);
    succeeds(&sandbox, RESTORE);
    let running = sandbox.start();
    assert_defined_and_deleted(&running, 61);

    let shared = files(&sandbox.path("safe")).into_iter().filter(|path| path.to_string_lossy().contains(".states"));
    let shared: Vec<_> = shared.map(|path| (fs::read(&path).expect("it is ours"), path)).collect();
    shared.iter().for_each(|(_, path)| fs::write(path, "").expect("it is ours"));
    fails(&sandbox, "backup safe --keep 1", "no older one is removed");
    shared.iter().for_each(|(bytes, path)| fs::write(path, bytes).expect("it is ours"));
    assert!(succeeds(&sandbox, "backup safe --keep 1").contains("removed: 4"));
    assert_eq!(succeeds(&sandbox, "backup check safe").matches(": ok").count(), 1);
    let listed = succeeds(&sandbox, "backup list safe");
    let named: usize = listed.split_whitespace().last().and_then(|it| it.parse().ok()).expect("the number of files");
    assert_eq!(files(&sandbox.path("safe/files")).len(), named, "{listed}");
}

#[test]
fn a_damaged_backup_is_named_and_no_cluster_starts_on_half_of_it() {
    let sandbox = Sandbox::new(CONFIG);
    let running = with_history(&sandbox, 60);
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);
    fails(&sandbox, "backup safe", "cannot reach");
    for kind in [".parquet", "saved-state", ".json"] {
        let file = file_with(&sandbox.path("safe"), kind).expect("the backup has one");
        let (whole, name) = (fs::read(&file).expect("it is ours"), file.file_name().expect("a name").display());
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 4;
        fs::write(&file, flipped).expect("it is ours");
        fails(&sandbox, "backup check safe", &format!("{name} is damaged"));
        fails(&sandbox, RESTORE, &format!("{name} is damaged"));
        if kind != ".json" {
            fs::remove_file(&file).expect("it is ours");
            fails(&sandbox, "backup check safe", &format!("{name} is missing"));
        }
        fs::write(&file, whole).expect("it is ours");
    }
    fails(&sandbox, &format!("{UP} --data data"), "run `holdfast restore` again");
    succeeds(&sandbox, "backup check safe");
    succeeds(&sandbox, RESTORE);
    assert_eq!(steps(&sandbox.start()), [60; 4]);
}

#[test]
fn a_damaged_file_of_the_cluster_gets_into_no_backup() {
    let sandbox = Sandbox::new(CONFIG);
    let _running = with_history(&sandbox, 60);
    succeeds(&sandbox, "backup first");
    for (kind, target) in [(".parquet", "second"), (".latest", "third"), (".states", "fourth")] {
        let is_of_kind = |path: &PathBuf| path.to_string_lossy().ends_with(kind);
        let paths = files(&sandbox.path("data/cold/archive")).into_iter().filter(is_of_kind);
        let whole: Vec<_> = paths.map(|path| (fs::read(&path).expect("it is ours"), path)).collect();
        for (bytes, path) in &whole {
            let mut flipped = bytes.clone();
            flipped[bytes.len() / 2] ^= 4;
            fs::write(path, flipped).expect("it is ours");
        }
        fails(&sandbox, &format!("backup {target}"), &format!("{kind} is damaged"));
        fails(&sandbox, &format!("backup list {target}"), "no complete backup");
        whole.iter().for_each(|(bytes, path)| fs::write(path, bytes).expect("it is ours"));
    }
    // What a backup that failed has copied is of use to the next one.
    succeeds(&sandbox, "backup second");
    succeeds(&sandbox, "backup check second");
}

#[test]
fn i4_the_folder_cold_alone_starts_a_server_with_its_definitions_and_deleted_keys() {
    let sandbox = Sandbox::new(CONFIG);
    let running = with_history(&sandbox, 60);
    define_and_delete(&sandbox);
    assert!(running.terminate(PATIENCE).success());
    fs::rename(sandbox.path("data"), sandbox.path("lost")).expect("it is ours");
    fs::create_dir(sandbox.path("data")).expect("it is ours");
    fs::rename(sandbox.path("lost/cold"), sandbox.path("data/cold")).expect("it is ours");
    fs::write(sandbox.path("data/cold/archive/partition=0/cluster.record"), "damaged").expect("it has a spare");
    fails(&sandbox, "up --data data --http 127.0.0.1:0 --listen 127.0.0.1:0", "partitions = 2");
    assert_defined_and_deleted(&sandbox.start(), 60);
}

#[test]
fn i5_masters_whose_log_has_lost_its_end_or_is_gone_take_back_what_they_knew() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send(&running.client, 0..2);
    assert!(running.terminate(PATIENCE).success());
    let master = sandbox.path("data/master");
    let early: Vec<_> = files(&master).into_iter().map(|path| (fs::read(&path).expect("it is ours"), path)).collect();
    let mut running = sandbox.start();
    define_and_delete(&sandbox);
    for (before, log) in [(2, &early[..]), (3, &[])] {
        assert!(running.terminate(PATIENCE).success());
        fs::remove_dir_all(&master).expect("it is ours");
        for (bytes, path) in log {
            fs::create_dir_all(path.parent().expect("a folder"))
                .and_then(|()| fs::write(path, bytes))
                .expect("it is ours");
        }
        running = sandbox.start();
        assert_defined_and_deleted(&running, before);
    }
}

#[test]
fn a_bucket_keeps_backups_and_new_masters_take_a_bucket_over_only_when_they_are_told() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let store = crate::lying_store::LyingStore::before(&bucket.url);
    let sandbox = Sandbox::new(&format!("{CONFIG}{}", store.as_cold_tier("first")));
    let running = sandbox.start();
    send(&running.client, 0..60);
    define_and_delete(&sandbox);
    succeeds(&sandbox, "backup s3://holdfast/safe --config holdfast.toml");
    fails(&sandbox, "restore --from-cold --config holdfast.toml", "a running cluster uses s3://holdfast/first");
    assert!(running.terminate(PATIENCE).success());
    fs::remove_dir_all(sandbox.path("data")).expect("it is ours");

    fails(&sandbox, &format!("{UP} --data data"), "holdfast restore --from-cold");
    succeeds(&sandbox, "restore --from-cold --config holdfast.toml");
    let running = sandbox.start();
    assert_defined_and_deleted(&running, 60);
    lose_data(&sandbox, running);

    let restore = "restore s3://holdfast/safe --config holdfast.toml";
    fails(&sandbox, restore, "has a cluster's data");
    sandbox.configure(&format!("{CONFIG}{}", store.as_cold_tier("second")));
    succeeds(&sandbox, restore);
    assert_defined_and_deleted(&sandbox.start(), 60);
}

#[test]
fn a_captured_table_loses_nothing_by_a_restore_whether_or_not_it_may_be_read_again() {
    let Some(database) = MariaDb::start_if_installed() else { return };
    for snapshot in [true, false] {
        database.sql(
            "drop database if exists captured; create database captured; \
             create table captured.orders (order_id bigint primary key, merchant_id bigint, amount bigint, paid_at datetime)",
        );
        let url = database.url_of("root", "captured");
        let source = "[[source]]\nname = 'shop'\nkind = 'mysql'\ntables = ['captured.orders']";
        let sandbox = Sandbox::new(&format!("{CONFIG}{source}\nurl = '{url}'\nsnapshot = {snapshot}\n"));
        let total = |running: &Running| running.client.settled_number("select sum(amount) from sales_day");
        let running = sandbox.start();
        assert_eq!(total(&running), 0);
        database.sql("insert into captured.orders values (1, 1, 1, now()), (2, 2, 10, now()), (3, 3, 100, now())");
        succeeds(&sandbox, "backup safe");
        database.sql("delete from captured.orders where order_id = 2; update captured.orders set amount = 2 * amount");
        assert_eq!(total(&running), 202);
        lose_data(&sandbox, running);
        database.sql("insert into captured.orders values (4, 0, 1000, now())");
        succeeds(&sandbox, RESTORE);
        assert_eq!(total(&sandbox.start()), 1_202, "snapshot = {snapshot}");

        fs::remove_dir_all(sandbox.path("data")).expect("it is ours");
        let config = fs::read_to_string(sandbox.path("holdfast.toml")).expect("it is ours");
        sandbox.configure(&config.replace("partitions = 2", "partitions = 6"));
        if snapshot {
            succeeds(&sandbox, RESTORE);
            assert_eq!(total(&sandbox.start()), 1_202);
        } else {
            fails(&sandbox, RESTORE, "snapshot = false");
        }
    }
}

#[test]
fn a_data_folder_moves_into_a_bucket_by_a_backup() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let sandbox = Sandbox::new(CONFIG);
    let running = with_history(&sandbox, 60);
    define_and_delete(&sandbox);
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);
    sandbox.configure(&format!("{CONFIG}{}", bucket.as_mq_and_cold("shop")));
    succeeds(&sandbox, RESTORE);
    for before in [60, 61] {
        let running = sandbox.start();
        assert_defined_and_deleted(&running, before);
        running.kill();
    }
    fails(&sandbox, RESTORE, "has a cluster's log");
    sandbox.configure(&format!("{CONFIG}{}", bucket.as_mq_and_cold("mistyped")));
    fails(&sandbox, &format!("{UP} --data data"), "the tiers are empty");
    fails(&sandbox, "restore --from-cold --config holdfast.toml", "nothing to restore in s3://holdfast/mistyped");
    let other = format!("{CONFIG}{}", bucket.as_mq_and_cold("other"));
    sandbox.configure(&other);
    fs::rename(sandbox.path("data"), sandbox.path("first")).expect("it is ours");
    sandbox.start().kill();
    fails(&sandbox, &format!("{UP} --data first"), "belongs to another cluster");
}

#[test]
fn i14_a_partition_that_had_rows_is_exact_only_while_some_tier_has_them() {
    let sandbox = Sandbox::new(CONFIG);
    let restart_without = |running: Running, folders: &[&str]| {
        assert!(running.terminate(PATIENCE).success());
        for folder in folders {
            fs::remove_dir_all(sandbox.path("data").join(folder)).expect("it is ours");
        }
        sandbox.start()
    };
    let mut running = sandbox.start();
    send(&running.client, 0..2);
    assert_eq!(steps(&running), [2; 4]);
    running = restart_without(running, &["kv", "hot", "cold"]);
    assert_eq!(steps(&running), [2; 4]);
    succeeds(&sandbox, "backup safe");
    for folders in [&["mq", "kv", "hot", "cold"][..], &[]] {
        running = restart_without(running, folders);
        send(&running.client, 2..3);
        for sql in ["select sum(orders) from sales_day", "select count(*) from orders where merchant_id = 1"] {
            wait_for("the gap", || {
                let quality = &running.client.query(sql).body["quality"];
                assert_ne!(quality["exact"], true, "{sql}");
                quality.to_string().contains("the tiers lack all earlier rows")
            });
        }
    }
    assert!(succeeds(&sandbox, "backup safe --keep 1").contains("older backups removed: 0"));
    wait_for("the reason", || text(&sandbox.run(&["status"])).split_whitespace().any(|word| word == "[tiers],"));
}

const APPEND_ONLY: &str = r#"
[[table]]
name = "visits"
key = []
partition_by = "shop"
time = "seen_at"
columns = { shop = "text", buyer = "int", seen_at = "timestamp" }

[[metric]]
name = "traffic"
table = "visits"
select = ["count(*) as n", "count(distinct buyer) as buyers", "max(buyer) as highest"]
windows = ["day"]
"#;

#[test]
fn a_restore_from_16_to_64_partitions_has_equal_rows_and_metrics_and_counts_a_retry_once() {
    let config = |partitions| format!("{CONFIG}{APPEND_ONLY}").replace("partitions = 2", partitions);
    let sandbox = Sandbox::new(&config("partitions = 16"));
    let running = with_history(&sandbox, 60);
    let rows: String =
        (0..600).map(|it| format!("shop-{},{it},2020-01-0{}T00:00:00Z\n", it % 199, it % 2 + 1)).collect();
    let visit = |running: &Running, key| {
        running.client.ingest("visits", CSV, Some(key), format!("shop,buyer,seen_at\n{rows}")).receipt()
    };
    let everything = |running: &Running| {
        [
            "orders",
            "sales_day",
            "visits",
            "traffic_day",
            "visits where shop = 'shop-7'",
            "traffic_day where shop = 'shop-8'",
        ]
        .map(|from| running.client.settled(&format!("select * from {from} order by 1, 2, 3"), now_ms()).rows)
    };
    visit(&running, "first");
    let before = everything(&running);
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);

    sandbox.configure(&config("partitions = 64"));
    succeeds(&sandbox, RESTORE);
    let running = sandbox.start();
    visit(&running, "first");
    assert!(everything(&running) == before);
    send(&running.client, 0..62);
    assert_eq!(steps(&running), [62; 4]);
    visit(&running, "second");
    assert_eq!(running.client.settled_number("select sum(n) - sum(buyers) from traffic_day"), 600);
}

#[test]
fn neither_another_cluster_nor_an_empty_server_replaces_the_last_backup() {
    let sandbox = Sandbox::new("[cluster]\nname = 'live'\npartitions = 1");
    let running = sandbox.start();
    fs::write(sandbox.path("one.csv"), "order_id,merchant_id,paid_at\n1,1,2026-11-22\n").expect("it is ours");
    succeeds(&sandbox, "ingest orders one.csv");
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);
    for (name, removed) in [("live", 0), ("live", 1), ("staging", 0)] {
        sandbox.configure(&format!("[cluster]\nname = '{name}'\npartitions = 1"));
        let running = sandbox.start();
        assert!(succeeds(&sandbox, "backup safe --keep 1").contains(&format!("removed: {removed}")), "{name}");
        lose_data(&sandbox, running);
    }
    assert_eq!(succeeds(&sandbox, "backup check safe").matches(": ok").count(), 3);
    assert!(succeeds(&sandbox, RESTORE).contains("--config"));
}

#[test]
fn a_copy_needs_its_own_name_and_slot_and_has_none_of_the_backups_webhooks() {
    let alert =
        "[[alert]]\nname = 'sold'\nquery = 'select merchant_id from sales_day where orders < 0'\ninterval = '1h'\n";
    let sandbox = Sandbox::new(&format!("{CONFIG}{alert}webhook = 'http://127.0.0.1:9/sellers'"));
    let running = sandbox.start();
    send(&running.client, 0..2);
    succeeds(&sandbox, "backup safe");
    lose_data(&sandbox, running);
    let restore = "restore safe --config holdfast.toml --copy --data data";
    fails(&sandbox, restore, "[cluster] name: choose another");
    let staging = CONFIG.replace("[cluster]", "[cluster]\nname = 'staging'");
    let source =
        "[[source]]\nname = 'db'\nkind = 'postgres'\nurl = 'postgres://a@127.0.0.1:9/b'\ntables = ['public.orders']";
    sandbox.configure(&format!("{staging}{source}"));
    fails(&sandbox, restore, "set slot = \"holdfast_staging_db\"");
    sandbox.configure(&staging);
    assert!(
        succeeds(&sandbox, "restore safe --config holdfast.toml --data other").contains("will call their webhooks")
    );
    succeeds(&sandbox, restore);
    let running = sandbox.start();
    assert_eq!(steps(&running), [2; 4]);
    let definitions = running.client.send(reqwest::Method::GET, "/api/v1/definitions", &[], "").body;
    let definitions = format!("{definitions:?}");
    assert!(definitions.contains("sold") && !definitions.contains("/sellers"), "{definitions}");
}
