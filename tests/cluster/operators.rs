//! Operators hold tiers in a mode, drill them and replace a master while rows flow and nodes fail.

use std::process::Command;
use std::time::Duration;

use crate::cluster::{Cluster, addresses, free_port};

const GATES: [&str; 2] = ["gate-0", "gate-1"];
const QUERIES: [&str; 2] = ["query-0", "query-1"];

/// Runs `holdfast ARGUMENTS` against a gate until it succeeds.
fn order(cluster: &mut Cluster, arguments: &[&str]) {
    let server = format!("http://127.0.0.1:{}", cluster.http("gate-1"));
    cluster.wait(&format!("{arguments:?} is done"), |_| {
        let done = Command::new(env!("CARGO_BIN_EXE_holdfast")).args(arguments).args(["--server", &server]).output();
        let done = done.expect("holdfast runs");
        let said = String::from_utf8_lossy(&done.stderr).into_owned();
        // An earlier attempt without an answer may have removed the master already.
        if done.status.success() || said.contains("there is no master at") { Ok(()) } else { Err(said) }
    });
}

fn wait_mode(cluster: &mut Cluster, tier: &str, mode: &str) {
    cluster.wait(&format!("{tier} is {mode}"), |cluster| {
        let view = cluster.view("query-0")?;
        let tiers = view["tiers"].as_array().ok_or("no tiers")?;
        let found = tiers.iter().find(|it| it["tier"] == tier).map(|it| it["mode"].clone());
        if found.as_ref().is_some_and(|found| found == mode) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

/// `holdfast status` must exit with 10 and show this complaint.
fn assert_status_says(cluster: &Cluster, complaint: &str) {
    let server = format!("http://127.0.0.1:{}", cluster.http("gate-1"));
    let status = Command::new(env!("CARGO_BIN_EXE_holdfast")).args(["status", "--server", &server]).output();
    let status = status.expect("holdfast runs");
    let said = [&status.stdout, &status.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(said.iter().all(|text| text.contains(complaint)), "{said:?}");
    assert_eq!(status.status.code(), Some(10));
}

/// Waits until every partition's owner stands in for kv, and has saved its state with its standby.
fn wait_stand_in(cluster: &mut Cluster) {
    cluster.wait("slaves stand for kv", |cluster| {
        let view = cluster.view("query-0")?;
        let tasks = view["tasks"].as_array().ok_or("no tasks")?;
        let others: Vec<_> =
            tasks.iter().filter(|it| it["kind"] == "compute" && it["detail"] != "bypasses kv").collect();
        if others.is_empty() { Ok(()) } else { Err(format!("{others:?}")) }
    });
}

#[test]
fn slaves_stand_in_for_a_degraded_kv_even_if_one_of_them_fails() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 20);
    cluster.assert_truth(&QUERIES);
    let flow = cluster.flow(&GATES, &QUERIES);
    order(&mut cluster, &["tier", "kv", "degraded"]);
    wait_mode(&mut cluster, "kv", "degraded");
    assert_status_says(&cluster, "kv is degraded");
    wait_stand_in(&mut cluster);
    cluster.node("slave-0").kill();
    cluster.wait_share("gate-0", "slave-1", 8);
    wait_stand_in(&mut cluster);
    cluster.node("slave-0").start();
    cluster.wait_ready("slave-0");
    cluster.wait_share("gate-0", "slave-0", 4);
    wait_stand_in(&mut cluster);
    order(&mut cluster, &["tier", "kv", "auto"]);
    wait_mode(&mut cluster, "kv", "normal");
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    assert!(report.oldest < Duration::from_secs(30), "{report:?}");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
}

#[test]
fn drills_end_by_themselves_and_every_answer_stays_exact() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 20);
    let flow = cluster.flow(&GATES, &QUERIES);
    for tier in ["mq", "hot", "cache"] {
        order(&mut cluster, &["drill", tier, "--for", "5s"]);
        wait_mode(&mut cluster, tier, "degraded");
        wait_mode(&mut cluster, tier, "normal");
    }
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    assert!(report.oldest < Duration::from_secs(30), "{report:?}");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
}

#[test]
fn an_operator_replaces_a_lost_master_while_rows_flow() {
    let mut cluster = Cluster::full();
    let flow = cluster.flow(&GATES, &QUERIES);
    cluster.node("master-2").kill();
    cluster.remove("master-2");
    let (lost, left) = (addresses(&cluster.masters[2..]), addresses(&cluster.masters[..2]));
    order(&mut cluster, &["master", "remove", &lost]);
    let new = addresses(&[free_port()]);
    cluster.add("master-3", &["--listen", &new, "--join", &left]);
    order(&mut cluster, &["master", "add", &new]);
    // Two of the three masters are a majority, and one of these two is the new one.
    cluster.node("master-0").kill();
    let active = cluster.wait_active("gate-0", "master-0");
    assert!(active == "master-1" || active == "master-3", "{active}");
    cluster.add("slave-2", &[]);
    cluster.wait_state("gate-0", "slave-2", "alive");
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
}
