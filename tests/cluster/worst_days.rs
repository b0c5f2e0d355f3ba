//! What status, metrics and the webhook say when all slaves are dead, and when the masters have no majority.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::cluster::{Cluster, PARTITIONS, config, free_port};

const QUERY: &str = "select sum(orders) from gmv_hour where merchant_id = 1";

/// What the webhook was told: event and subject.
type Told = Arc<Mutex<Vec<(String, String)>>>;

fn webhook() -> (String, Told) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (url, told) = (format!("http://{}/", listener.local_addr().expect("it listens")), Told::default());
    let all = told.clone();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let (mut request, mut piece) = (String::new(), [0; 4_096]);
            while let Ok(length @ 1..) = socket.read(&mut piece) {
                request.push_str(&String::from_utf8_lossy(&piece[..length]));
                let body =
                    request.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Value>(body).ok());
                if let Some(body) = body {
                    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                    all.lock()
                        .expect("nobody panics with it")
                        .push((text(&body["event"]), text(&body["incident"]["subject"])));
                    let _ = socket.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
                    break;
                }
            }
        }
    });
    (url, told)
}

fn wait_told(cluster: &mut Cluster, told: &Told, event: &str, subject: &str) {
    cluster.wait(&format!("the webhook is told: {subject} {event}"), |_| {
        let told = told.lock().expect("nobody panics with it");
        if told.contains(&(event.into(), subject.into())) { Ok(()) } else { Err(format!("{told:?}")) }
    });
}

pub fn gauge(cluster: &Cluster, node: &str, name: &str) -> f64 {
    let text = cluster.client.get(cluster.http(node), "/metrics").expect("it answers");
    let value =
        text.as_str().and_then(|it| it.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} "))));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("there is no {name}"))
}

/// Everything that a command prints.
fn said(cluster: &Cluster, arguments: &[&str]) -> String {
    let server = format!("http://127.0.0.1:{}", cluster.http("query-0"));
    let done = Command::new(env!("CARGO_BIN_EXE_holdfast")).args(arguments).args(["--server", &server]).output();
    let done = done.expect("holdfast runs");
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}

#[test]
fn status_gauges_and_webhook_tell_of_dead_slaves_and_of_a_lost_majority() {
    let (mut cluster, (url, told)) = (Cluster::empty(), webhook());
    cluster.write("holdfast.toml", &format!("[alerts]\nwebhook = \"{url}\"\n{}", config(PARTITIONS, "secret")));
    cluster.masters = (0..3).map(|_| free_port()).collect();
    (0..3).for_each(|index| cluster.add_master(index, &[]));
    ["store", "gate-0", "slave-0", "query-0"].into_iter().for_each(|name| cluster.add(name, &[]));
    cluster.wait_ready_all();
    cluster.ingest("gate-0", 1);
    cluster.assert_truth(&["query-0"]);
    cluster.wait("all is well", |cluster| {
        match ["status_level", "answers_age_seconds"].map(|it| gauge(cluster, "gate-0", it)) {
            [0.0, ..15.0] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    cluster.node("slave-0").kill();
    wait_told(&mut cluster, &told, "opened", "computations");
    cluster.wait("status and query say that answers are old", |cluster| {
        let [status, query] = [&["status"][..], &["query", QUERY]].map(|arguments| said(cluster, arguments));
        let is_said = status.starts_with("shop: answers are old") && query.contains("old: exact, as of ");
        if is_said { Ok(()) } else { Err(status + &query) }
    });
    assert!(
        gauge(&cluster, "gate-0", "answers_age_seconds") > 15.0 && gauge(&cluster, "gate-0", "status_level") == 2.0
    );

    ["master-1", "master-2"].into_iter().for_each(|name| cluster.node(name).kill());
    wait_told(&mut cluster, &told, "opened", "no active master");
    cluster.wait("the gauges of another node show it", |cluster| {
        let gauges = ["has_active_master", "incidents_open", "status_level"].map(|it| gauge(cluster, "gate-0", it));
        if gauges == [0.0, 1.0, 2.0] { Ok(()) } else { Err(format!("{gauges:?}")) }
    });
    cluster.node("master-1").start();
    wait_told(&mut cluster, &told, "closed", "no active master");
}
