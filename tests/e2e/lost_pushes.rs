//! Pushed rows that were acknowledged and are not counted: answers say so, until they are resent or an operator confirms.
//!
//! Invariant: each row has an amount of its own, so a total names the rows in it.

use std::fs;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::Value;

use crate::client::{CSV, Reply, now_ms, number};
use crate::sandbox::{Running, Sandbox, files};
use crate::services::eventually;

const CONFIG: &str = r#"
[cluster]
partitions = 1

[[table]]
name = "visits"
key = []
partition_by = "shop"
time = "day"
columns = { shop = "int", amount = "int", day = "date" }

[[metric]]
name = "sales"
table = "visits"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;
const TOTAL: &str = "select sum(amount) from sales_day";
const TIMEOUT: Duration = Duration::from_secs(60);

fn post(running: &Running, key: &str, amounts: &[i64]) -> Reply {
    let rows: String = amounts.iter().map(|amount| format!("1,{amount},2026-11-22\n")).collect();
    running.client.ingest("visits", CSV, Some(key), format!("shop,amount,day\n{rows}"))
}

/// Sends one row, with its amount as the key.
fn send(running: &Running, amount: i64) {
    post(running, &amount.to_string(), &[amount]).receipt();
}

fn run(sandbox: &Sandbox, command: &str) -> String {
    let output = sandbox.run(&command.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stop(running: Running) {
    assert!(running.terminate(TIMEOUT).success());
}

fn remove(sandbox: &Sandbox, folders: &[&str]) {
    for folder in folders {
        fs::remove_dir_all(sandbox.path(folder)).expect("it is ours");
    }
}

fn copy(sandbox: &Sandbox, from: &str, to: &str) {
    for file in files(&sandbox.path(from)) {
        let copy = sandbox.path(to).join(file.strip_prefix(sandbox.path(from)).expect("it is in there"));
        fs::create_dir_all(copy.parent().expect("a folder")).expect("it is ours");
        fs::copy(file, copy).expect("it is ours");
    }
}

/// The first answer that is as of now has this total, and a gap with this code.
#[track_caller]
fn assert_gap(running: &Running, total: i64, code: &str) -> Value {
    let since_ms = now_ms();
    loop {
        let reply = running.client.query(TOTAL);
        if reply.status == 200 && reply.answer().as_of_ms >= Some(since_ms) {
            let answer = reply.answer();
            assert!(!answer.exact, "{} is called exact", answer.rows[0][0]);
            let gaps = answer.quality["missing"].as_array().expect("a list");
            let gap = gaps.iter().find(|gap| gap["code"] == code).unwrap_or_else(|| panic!("{}", answer.quality));
            assert_eq!(number(&answer.rows[0][0]), total);
            return gap.clone();
        }
        assert!(now_ms() - since_ms < TIMEOUT.as_millis() as i64, "{reply:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Sends a row, and waits until the masters' record shows something new. If it never does, later checks fail.
fn send_and_tell_masters(running: &Running, amount: i64) {
    let record = || running.client.send(Method::GET, "/api/v1/backup", &[], "").body["record"].clone();
    running.client.settled_number(TOTAL);
    let before = record();
    send(running, amount);
    let begun = Instant::now();
    while record() == before && begun.elapsed() < TIMEOUT / 4 {
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn i14_rows_since_the_copy_are_missing_once_mq_and_kv_are_emptied() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send_and_tell_masters(&running, 1);
    stop(running);
    copy(&sandbox, "data/cold", "early");
    let running = sandbox.start();
    send_and_tell_masters(&running, 10);
    running.kill();
    remove(&sandbox, &["data/mq", "data/kv", "data/hot", "data/cold"]);
    copy(&sandbox, "early", "data/cold");

    let running = sandbox.start();
    assert_eq!(assert_gap(&running, 1, "pushed-rows-lost")["table"], "visits");
    send(&running, 100);
    assert_gap(&running, 101, "pushed-rows-lost");
    stop(running);
    let running = sandbox.start();
    send(&running, 10);
    assert_gap(&running, 111, "pushed-rows-lost");
    assert!(!sandbox.run(&["confirm-rows"]).status.success());
    run(&sandbox, "confirm-rows --yes");
    assert_eq!(running.client.settled_number(TOTAL), 111);
    running.kill();
    assert_eq!(sandbox.start().client.settled_number(TOTAL), 111);
}

#[test]
fn i14_resending_the_first_rows_does_not_end_the_gap_of_later_ones() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send_and_tell_masters(&running, 1);
    send_and_tell_masters(&running, 10);
    stop(running);
    let tiers = ["data/mq", "data/kv", "data/hot", "data/cold"];
    remove(&sandbox, &tiers);
    let running = sandbox.start();
    send(&running, 1);
    assert_gap(&running, 1, "pushed-rows-lost");
    run(&sandbox, "confirm-rows --yes");
    assert_eq!(running.client.settled_number(TOTAL), 1);

    // A confirmation says nothing of a later loss. The next one gives up the first rows, too.
    stop(running);
    remove(&sandbox, &tiers);
    let running = sandbox.start();
    assert_gap(&running, 0, "tiers-emptied");
    run(&sandbox, "confirm-rows --yes");
    assert_eq!(running.client.settled_number(TOTAL), 0);
}

#[test]
fn i2_other_rows_under_a_key_that_only_the_owner_knows_are_missing_until_they_are_resent() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send(&running, 0);
    send(&running, 1);
    assert_eq!(running.client.settled_number(TOTAL), 1);
    stop(running);
    remove(&sandbox, &["data/mq", "data/kv", "data/hot"]);
    let running = sandbox.start();
    assert_eq!(running.client.settled_number(TOTAL), 1);
    assert_eq!(post(&running, "1", &[10, 100]).receipt().accepted, 2);
    assert_eq!(assert_gap(&running, 1, "key-reused")["changes"], 2);
    assert_eq!(running.client.settled_number(&format!("{TOTAL} where window_start < '2026-11-01'")), 0);
    stop(running);
    let running = sandbox.start();
    assert_gap(&running, 1, "key-reused");
    post(&running, "new", &[10, 100]).receipt();
    assert_eq!(running.client.settled_number(TOTAL), 111);

    // A sender that waits is refused, and leaves no gap.
    let headers = [("content-type", CSV), ("idempotency-key", "0")];
    let body = "shop,amount,day\n1,5,2026-11-22\n";
    let waited = running.client.send(Method::POST, "/api/v1/ingest/visits?wait=30s", &headers, body);
    assert_eq!((waited.status, running.client.settled_number(TOTAL)), (422, 111));
}

#[test]
fn i2_other_rows_under_a_key_that_the_gate_has_forgotten_are_missing_until_an_operator_confirms() {
    let sandbox = Sandbox::new(&format!("{CONFIG}[gate]\nkeys_remembered = 2"));
    let running = sandbox.start();
    for amount in [1, 10, 100, 1_000, 10_000] {
        send(&running, amount);
        running.client.settled_number(TOTAL);
    }
    assert_eq!(post(&running, "1", &[5]).receipt().accepted, 1);
    assert_gap(&running, 11_111, "key-reused");
    run(&sandbox, "confirm-rows --yes");
    assert_eq!(running.client.settled_number(TOTAL), 11_111);
}

/// The total, and the field `restored_to` of an exact answer. The status has the same.
fn exact_total(running: &Running) -> (i64, Option<String>) {
    let answer = running.client.settled(TOTAL, now_ms());
    let status = running.client.send(Method::GET, "/api/v1/cluster", &[], "").body;
    assert_eq!(answer.quality["restored_to"], status["restored_to"]);
    (number(&answer.rows[0][0]), answer.quality["restored_to"].as_str().map(str::to_owned))
}

#[test]
fn i2_a_restore_reports_the_rows_of_a_later_backup_as_missing_and_otherwise_says_since_when_some_may_be() {
    let sandbox = Sandbox::new(CONFIG);
    let restore = |running: Running, flags: &str| {
        running.kill();
        remove(&sandbox, &["data"]);
        let said = run(&sandbox, &format!("restore safe --data data --config holdfast.toml{flags}"));
        (sandbox.start(), said)
    };
    let running = sandbox.start();
    send(&running, 1);
    let first = run(&sandbox, "backup safe").split(' ').nth(1).expect("its name").to_owned();
    send(&running, 10);
    run(&sandbox, "backup safe");

    let (running, _) = restore(running, &format!(" --backup {first}"));
    assert_gap(&running, 1, "pushed-rows-lost");
    send(&running, 10);
    run(&sandbox, "confirm-rows --yes");
    assert_eq!(exact_total(&running), (11, None));

    let (running, said) = restore(running, "");
    let (total, since) = exact_total(&running);
    assert!(total == 11 && said.contains(&since.expect("it was restored")), "{total}: {said}");
    let (running, _) = restore(running, " --gap always");
    assert_gap(&running, 11, "pushed-rows-lost");
}

#[test]
fn i2_cold_storage_alone_reports_the_rows_that_its_record_knows_and_otherwise_says_since_when_some_may_be_missing() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send_and_tell_masters(&running, 1);
    stop(running);
    copy(&sandbox, "data/cold", "early");
    remove(&sandbox, &["data"]);
    copy(&sandbox, "early", "data/cold");
    let running = sandbox.start();
    let (total, since) = exact_total(&running);
    send_and_tell_masters(&running, 10);
    // The record gets a deletion at once, and the marks with it.
    let record = || fs::read(sandbox.path("data/cold/archive/partition=0/cluster.record")).ok();
    let before = record();
    let deleted = running.client.send(Method::PUT, "/api/v1/deleted-keys/9", &[], "");
    assert_eq!(deleted.status, 200, "{deleted:?}");
    eventually("the record is written", TIMEOUT, || record().is_some_and(|now| Some(now) != before));
    running.kill();
    let latest = record().expect("it is there");

    remove(&sandbox, &["data"]);
    copy(&sandbox, "early", "data/cold");
    fs::write(sandbox.path("data/cold/archive/partition=0/cluster.record"), latest).expect("it is ours");
    assert_gap(&sandbox.start(), 1, "pushed-rows-lost");
    assert!(total == 1 && since.is_some(), "{total} since {since:?}");
}

#[test]
fn i2_other_rows_under_a_key_from_before_an_added_column_or_more_partitions_are_missing_and_retries_are_not() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    send(&running, 1);
    assert_eq!(running.client.settled_number(TOTAL), 1);
    let wider = CONFIG.replace(r#"day = "date""#, r#"day = "date", tip = { type = "int", added = true }"#);
    sandbox.configure(&wider);
    run(&sandbox, "definitions apply --yes --config holdfast.toml");
    eventually("rows have the column", TIMEOUT, || {
        let reply = post(&running, "1", &[1]);
        reply.status == 200 && reply.body["missing_columns"][0] == "tip"
    });
    assert_eq!(running.client.settled_number(TOTAL), 1);
    post(&running, "1", &[10]).receipt();
    assert_gap(&running, 1, "key-reused");
    send(&running, 10);
    assert_eq!(running.client.settled_number(TOTAL), 11);

    run(&sandbox, "backup safe");
    running.kill();
    remove(&sandbox, &["data"]);
    sandbox.configure(&wider.replace("partitions = 1", "partitions = 2"));
    run(&sandbox, "restore safe --data data --config holdfast.toml");
    let running = sandbox.start();
    send(&running, 10);
    assert_eq!(running.client.settled_number(TOTAL), 11);
    post(&running, "1", &[100]).receipt();
    assert_gap(&running, 11, "key-reused");
}
