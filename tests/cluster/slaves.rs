//! Slaves are killed, paused, continued, added and removed.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, TIME_LIMIT, config, free_port};
use crate::worst_days::gauge;

const GATES: [&str; 2] = ["gate-0", "gate-1"];
const QUERIES: [&str; 2] = ["query-0", "query-1"];

#[test]
fn after_a_slave_was_killed_its_partitions_are_exact_elsewhere() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 20);
    let flow = cluster.flow(&GATES, &QUERIES);
    for victim in ["slave-0", "slave-1"] {
        let other = if victim == "slave-0" { "slave-1" } else { "slave-0" };
        cluster.wait("warm standbys", |cluster| {
            let warm = gauge(cluster, other, "warm_standbys");
            if warm == 4.0 { Ok(()) } else { Err(warm.to_string()) }
        });
        cluster.node(victim).kill();
        cluster.wait_state("gate-0", victim, "lost");
        cluster.wait_share("gate-0", other, 8);
        cluster.node(victim).start();
        cluster.wait_ready(victim);
        cluster.wait_share("gate-0", victim, 4);
    }
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    assert!(report.oldest < Duration::from_secs(30), "{report:?}");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
}

#[test]
fn a_paused_slave_that_was_replaced_changes_nothing_later() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 20);
    let flow = cluster.flow(&GATES, &QUERIES);
    cluster.node("slave-0").signal("STOP");
    cluster.wait_state("gate-0", "slave-0", "lost");
    cluster.wait_share("gate-0", "slave-1", 8);
    cluster.next = flow.end().next;
    cluster.assert_truth(&QUERIES);
    // It now tries to write everything that it still has, while a reader checks every answer.
    let flow = cluster.flow(&GATES, &QUERIES);
    cluster.node("slave-0").signal("CONT");
    cluster.wait_state("gate-0", "slave-0", "alive");
    cluster.wait_share("gate-0", "slave-0", 4);
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
}

#[test]
fn a_slave_can_join_a_single_process_and_leave_it() {
    let mut cluster = Cluster::empty();
    let listen = format!("127.0.0.1:{}", crate::cluster::free_port());
    cluster.add_process("up", &["up", "--listen", &listen, "--data", "data", "--config", "holdfast.toml"]);
    cluster.wait_ready("up");
    cluster.ingest("up", 10);
    let flow = cluster.flow(&["up"], &["up"]);
    cluster.add("slave-0", &["--join", &listen]);
    cluster.wait_ready("slave-0");
    cluster.wait_share("slave-0", "slave-0", 4);
    let begun = Instant::now();
    cluster.node("slave-0").signal("TERM");
    let status = cluster.node("slave-0").wait(TIME_LIMIT);
    assert!(status.success(), "{status}");
    assert!(begun.elapsed() < Duration::from_secs(10), "it took {:?} to leave", begun.elapsed());
    cluster.wait_share("up", "local", 16);
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    assert!(report.oldest < Duration::from_secs(30), "{report:?}");
    cluster.next = report.next;
    cluster.assert_truth(&["up"]);
}

#[test]
fn a_killed_slave_is_lost_without_waiting_for_its_grace() {
    let mut cluster = Cluster::empty();
    let patient = "[master]\nnode_grace = \"1h\"\nnode_silence = \"1h\"\n[slave]";
    cluster.write("holdfast.toml", &config(2, "secret").replace("[slave]", patient));
    cluster.masters = vec![free_port()];
    cluster.add_master(0, &[]);
    for name in ["store", "slave-0"] {
        cluster.add(name, &[]);
    }
    cluster.wait_state("master-0", "slave-0", "alive");
    cluster.node("slave-0").kill();
    cluster.wait_state("master-0", "slave-0", "lost");
}
