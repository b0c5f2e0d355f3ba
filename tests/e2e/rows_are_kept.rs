//! Rows are the truth: no outage, no damaged file and no metric costs one, and only an operator gives a file up.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::client::{Answer, CSV, now_ms, number};
use crate::sandbox::{Running, Sandbox};

const CONFIG: &str = r#"
[cluster]
partitions = 1

[slave]
archive_memory = "32KiB"
cold_interval = "300ms"
retry = { first = "50ms", most = "300ms" }

[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", amount = "int", units = "text", paid_at = "timestamp" }

[[metric]]
name = "sales"
table = "orders"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const TIMEOUT: Duration = Duration::from_secs(60);

fn with_metric(name: &str, rest: &str) -> String {
    format!("{CONFIG}\n[[metric]]\nname = \"{name}\"\ntable = \"orders\"\nwindows = [\"day\"]\n{rest}\n")
}

/// Even orders are of merchant 0, odd ones of merchant 1. Gives the token.
fn send(running: &Running, ids: Range<i64>, amount: i64, units: &str) -> String {
    let today = chrono::DateTime::from_timestamp_millis(now_ms()).expect("a time").date_naive();
    let rows: String = ids.map(|id| format!("{id},{},{amount},{units},{today}T00:00:00Z\n", id % 2)).collect();
    let reply =
        running.client.ingest("orders", CSV, None, format!("order_id,merchant_id,amount,units,paid_at\n{rows}"));
    reply.receipt();
    reply.body["token"].as_str().expect("a token").to_owned()
}

fn sales(merchant: i64) -> String {
    format!(
        "select sum(amount) from sales_day where merchant_id = {merchant} and window_start >= current_date - interval '1 day'"
    )
}

fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(begun.elapsed() < TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The first answer that has all rows so far, and says that it is not exact for this reason.
fn not_exact(running: &Running, sql: &str, reason: &str) -> Answer {
    let since_ms = now_ms();
    wait_for(reason, || {
        let answer = Some(running.client.query(sql)).filter(|reply| reply.status == 200)?.answer();
        let is_it = !answer.exact && answer.as_of_ms >= Some(since_ms) && answer.quality.to_string().contains(reason);
        is_it.then_some(answer)
    })
}

fn run(sandbox: &Sandbox, arguments: &[&str]) {
    let output = sandbox.run(arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

fn apply(sandbox: &Sandbox, config: &str) {
    let file = sandbox.path("wanted.toml");
    fs::write(&file, config).expect("it can be written");
    run(sandbox, &["definitions", "apply", "--yes", "--config", file.to_str().expect("UTF-8")]);
}

fn wait_for_status(sandbox: &Sandbox, text: &str) {
    wait_for(text, || String::from_utf8_lossy(&sandbox.run(&["status"]).stdout).contains(text).then_some(()));
}

fn files(folder: &Path, end: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    all.filter(|path| path.to_string_lossy().ends_with(end)).collect()
}

/// A stopped server that has 4,000 orders, of which the first ones are in files alone. Gives the folder of these.
fn with_files(sandbox: &Sandbox) -> PathBuf {
    let (running, folder) = (sandbox.start(), sandbox.path("data/cold/archive/partition=0/orders"));
    send(&running, 0..4_000, 1, "1");
    wait_for("files", || {
        (!files(&folder, ".latest").is_empty() && !files(&folder, ".parquet").is_empty()).then_some(())
    });
    assert_eq!(running.client.settled_number(&sales(0)), 2_000);
    assert!(running.terminate(TIMEOUT).success());
    folder
}

#[test]
fn i12_while_cold_is_held_an_update_waits_alone_and_no_row_is_given_up() {
    let sandbox = Sandbox::new(CONFIG);
    with_files(&sandbox);
    let running = sandbox.start();
    run(&sandbox, &["tier", "cold", "degraded"]);
    wait_for("the hold", || running.client.query(&sales(0)).body.to_string().contains("degraded").then_some(()));
    let token = send(&running, 1..2, 5, "1");
    (1..6).for_each(|turn| drop(send(&running, turn * 4_000..(turn + 1) * 4_000, 1, "1")));
    assert_eq!(running.client.settled_number(&sales(0)), 12_000, "many times what memory holds");
    assert_eq!(number(&not_exact(&running, &sales(1), "updates wait").rows[0][0]), 12_000);
    let after = |merchant| json!({"sql": sales(merchant), "after": token}).to_string();
    let [other, own] = [0, 1].map(|merchant| running.client.block_on(running.client.http.post_query(after(merchant))));
    assert!(other.expect("an answer").answer().exact);
    assert_eq!(own.expect("an answer").body["code"], "rows-not-visible-yet");
    let visible = format!("/api/v1/ingest/orders?after={token}&wait=300ms");
    assert_eq!(running.client.block_on(running.client.http.get(&visible)).expect("an answer").body["visible"], false);
    assert!(!files(&sandbox.path("data/spool/partition=0/orders"), ".parquet").is_empty());
    running.kill();
    let running = sandbox.start();
    run(&sandbox, &["tier", "cold", "auto"]);
    assert_eq!(running.client.settled_number(&sales(1)), 12_004);
    assert_eq!(running.client.settled_number("select sum(amount) from orders"), 24_004);
    apply(&sandbox, &with_metric("later", "select = ['count(*) as n']"));
    wait_for("the new metric", || (running.client.query("select sum(n) from later_day").status == 200).then_some(()));
    assert_eq!(running.client.settled_number("select sum(n) from later_day"), 24_000);
}

#[test]
fn i9_a_metric_that_cannot_compute_a_row_lacks_it_alone_until_it_is_mended() {
    let sandbox = Sandbox::new(&with_metric("usage", "select = ['sum(cast(units as int)) as units']"));
    let running = sandbox.start();
    send(&running, 0..4, 10, "3");
    send(&running, 1..2, 20, "n/a");
    assert_eq!(running.client.settled_number(&sales(1)), 30);
    assert_eq!(running.client.settled_number("select count(*) from orders"), 4);
    assert_eq!(running.client.settled_number("select sum(units) from usage_day where merchant_id = 0"), 6);
    not_exact(&running, "select sum(units) from usage_day where merchant_id = 1", "cannot be computed");
    send(&running, 1..2, 20, "4");
    assert_eq!(running.client.settled_number("select sum(units) from usage_day"), 13);
    assert_eq!(running.client.settled_number(&sales(1)), 30);
}

#[test]
fn i9_a_changed_metric_that_lacks_a_row_does_not_replace_the_one_that_has_it() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send(&running, 0..2, 10, "n/a");
    apply(&sandbox, &CONFIG.replace("as amount\"]", "as amount\", \"sum(cast(units as int)) as units\"]"));
    wait_for_status(&sandbox, "earlier definition");
    assert_eq!(running.client.settled_number(&sales(1)), 10);
    send(&running, 0..2, 10, "4");
    wait_for("the change", || (running.client.query("select sum(units) from sales_day").status == 200).then_some(()));
    assert_eq!(running.client.settled_number("select sum(units) from sales_day"), 8);
}

#[test]
fn i10_a_damaged_key_file_is_named_and_waited_for_until_it_is_back_or_declared_lost() {
    let sandbox = Sandbox::new(CONFIG);
    let keys: Vec<_> =
        files(&with_files(&sandbox), ".latest").into_iter().map(|it| (fs::read(&it).expect("a file"), it)).collect();
    let running = sandbox.start();
    keys.iter().for_each(|(whole, path)| fs::write(path, &whole[..9]).expect("it can be written"));
    send(&running, 1..2, 5, "1");
    send(&running, 4_000..4_001, 1, "1");
    assert_eq!(running.client.settled_number(&sales(0)), 2_001, "new rows go on");
    wait_for_status(&sandbox, ".latest");
    keys.iter().for_each(|(whole, path)| fs::write(path, whole).expect("it can be written"));
    assert_eq!(running.client.settled_number(&sales(1)), 2_004);

    fs::remove_dir_all(sandbox.path("data/cold/archive/partition=0/orders")).expect("it is there");
    send(&running, 3..4, 5, "1");
    assert_eq!(number(&not_exact(&running, &sales(1), "updates wait").rows[0][0]), 2_004);
    for refused in [&["declare-lost", "archive"][..], &["declare-lost", "archive/partition=9", "--yes"]] {
        assert!(!sandbox.run(refused).status.success(), "{refused:?}");
    }
    run(&sandbox, &["declare-lost", "archive/partition=0", "--yes"]);
    wait_for("the update", || {
        (number(&not_exact(&running, &sales(1), "count twice").rows[0][0]) == 2_009).then_some(())
    });
}

#[test]
fn i11_no_row_is_summed_from_a_damaged_file() {
    // The cache would answer with the sound rows that it has read before.
    let sandbox = Sandbox::new(&format!("{CONFIG}\n[query]\nrows_memory = \"1KiB\"\n"));
    let rows = files(&with_files(&sandbox), ".parquet").remove(0);
    let (running, whole, sql) = (sandbox.start(), fs::read(&rows).expect("a file"), "select sum(amount) from orders");
    assert_eq!(running.client.settled_number(sql), 4_000);
    let flipped = (0..whole.len())
        .step_by(whole.len() / 20)
        .map(|at| [&whole[..at], &[whole[at] ^ 4], &whole[at + 1..]].concat());
    for damaged in flipped.chain([whole[..whole.len() / 2].to_vec(), vec![0; whole.len()], Vec::new()]) {
        fs::write(&rows, damaged).expect("it can be written");
        let answer = running.client.query(sql).answer();
        assert!(!answer.exact && answer.quality.to_string().contains(".parquet"), "{answer:?}");
    }
    fs::write(&rows, whole).expect("it can be written");
    assert_eq!(running.client.settled_number(sql), 4_000);
}

#[test]
fn i6_a_metric_whose_groups_explode_is_stopped_and_named_and_the_others_go_on() {
    let config = with_metric("each", "group_by = ['order_id']\nselect = ['max(amount) as most']");
    let sandbox = Sandbox::new(&config.replace("[slave]", "[slave]\nresults_memory = \"1MiB\""));
    let running = sandbox.start();
    send(&running, 0..20_000, 1, "1");
    wait_for_status(&sandbox, "metric 'each' is stopped");
    not_exact(&running, "select count(*) from each_day where merchant_id = 0", "stopped");
    send(&running, 20_000..20_002, 1, "1");
    assert_eq!(running.client.settled_number(&sales(0)), 10_001);
    assert!(running.terminate(TIMEOUT).success());
    sandbox.configure(&config);
    assert_eq!(sandbox.start().client.settled_number("select sum(most) from each_day"), 20_002);
}
