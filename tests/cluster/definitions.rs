//! A metric changes while rows come and nodes are killed.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::truth::ROWS;

const QUERIES: [&str; 2] = ["query-0", "query-1"];

/// Gives the metric another column, which is this number in each row.
fn change(port: u16, number: u64) -> std::thread::JoinHandle<Result<Value, String>> {
    std::thread::spawn(move || {
        let client = crate::client::Client::new();
        let mut wanted = client.get(port, "/api/v1/definitions")?;
        let mark = format!("max(merchant_id * 0 + {number}) as mark");
        wanted["metric"][0]["select"] = json!(["count(*) as orders", "sum(amount) as gmv", mark]);
        client.put(port, "/api/v1/definitions", &wanted)
    })
}

fn wait_mark(cluster: &mut Cluster, number: u64) {
    cluster.wait("the new definition answers", |cluster| {
        let answer = cluster.client.ask(cluster.http("query-1"), "select distinct mark from gmv_hour")?;
        if answer["rows"] == json!([[number]]) { Ok(()) } else { Err(answer.to_string()) }
    });
}

#[test]
fn a_changed_metric_is_exact_all_along_and_changes_over_though_nodes_are_killed() {
    let mut cluster = Cluster::full_with("archive_memory = \"4KiB\"", None);
    cluster.ingest("gate-0", 100);
    cluster.assert_truth(&QUERIES);
    let changing = change(cluster.http("query-0"), 1);
    while !changing.is_finished() {
        let answer = cluster.client.query(cluster.http("query-1")).expect("an answer");
        assert!(answer.exact && answer.orders() == 100 * ROWS, "{answer:?}");
    }
    let said = changing.join().expect("no panic").expect("metrics may change");
    assert!(said.to_string().contains("answers by its earlier definition"), "{said}");
    wait_mark(&mut cluster, 1);

    let flow = cluster.flow(&["gate-0", "gate-1"], &QUERIES);
    let active = cluster.wait_active("gate-0", "");
    let changing = change(cluster.http("query-0"), 2);
    cluster.wait("the change has begun", |cluster| {
        let found = cluster.client.get(cluster.http("query-1"), "/api/v1/definitions")?.to_string();
        if found.contains("+ 2") { Ok(()) } else { Err(found) }
    });
    let victims = ["slave-0", "store", &active];
    victims.iter().for_each(|name| cluster.node(name).kill());
    victims.iter().for_each(|name| cluster.node(name).start());
    // Its answer may have gone with the master.
    let _ = changing.join().expect("no panic");
    wait_mark(&mut cluster, 2);
    cluster.next = flow.end().next;
    cluster.assert_truth(&QUERIES);
}
