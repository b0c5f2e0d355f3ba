//! A sender uses an `Idempotency-Key` again for other rows, at a new gate and while the partition's owner is down.

use serde_json::json;

use crate::client::now_ms;
use crate::cluster::{Cluster, config, free_port};
use crate::truth::{Batch, ROWS};

/// It has counted the first batch. Then its only slave was killed.
fn without_slave() -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.write("holdfast.toml", &config(1, "secret"));
    cluster.masters = vec![free_port()];
    cluster.add_master(0, &[]);
    ["store", "gate", "slave", "query"].into_iter().for_each(|name| cluster.add(name, &[]));
    cluster.wait_ready_all();
    cluster.ingest("gate", 1);
    cluster.assert_truth(&["query"]);
    cluster.node("slave").kill();
    cluster
}

/// A new key needs no slave.
fn restart_gate(cluster: &mut Cluster) {
    cluster.node("gate").kill();
    cluster.node("gate").start();
    cluster.wait("rows are accepted", |cluster| cluster.client.ingest(cluster.http("gate"), &Batch(cluster.next)));
    cluster.next += 1;
}

fn reuse_first_key(cluster: &Cluster) -> Result<(u64, u64), String> {
    cluster.client.ingest_with_key(cluster.http("gate"), &Batch(cluster.next), &Batch(0).key())
}

#[test]
fn i2_a_new_gate_calls_no_request_a_duplicate_before_the_owner_has_compared_it() {
    let mut cluster = without_slave();
    restart_gate(&mut cluster);
    let unchecked = reuse_first_key(&cluster);
    assert!(unchecked.as_ref().is_err_and(|error| error.starts_with("503")), "{unchecked:?}");
    cluster.node("slave").start();
    cluster.assert_truth(&["query"]);
    let checked = reuse_first_key(&cluster);
    assert!(checked.as_ref().is_err_and(|error| error.starts_with("422")), "{checked:?}");
    assert_eq!(cluster.client.ingest(cluster.http("gate"), &Batch(0)), Ok((0, ROWS)));
}

#[test]
fn i2_other_rows_that_a_gate_takes_without_kv_and_skips_later_are_reported() {
    let mut cluster = without_slave();
    let hold_kv = |cluster: &mut Cluster, mode: &str| {
        let body = json!({ "mode": mode });
        cluster.wait(mode, |cluster| cluster.client.put(cluster.http("query"), "/api/v1/tiers/kv", &body));
    };
    hold_kv(&mut cluster, "degraded");
    restart_gate(&mut cluster);
    assert_eq!(reuse_first_key(&cluster), Ok((ROWS, 0)));
    let since_ms = now_ms();
    hold_kv(&mut cluster, "auto");
    cluster.node("slave").start();
    cluster.wait("the gap", |cluster| {
        let answer = cluster.client.query(cluster.http("query"))?;
        assert!(!answer.exact || answer.as_of_ms < since_ms, "{} orders are called exact", answer.orders());
        let answer = cluster.client.ask(cluster.http("query"), "select sum(orders) from gmv_hour")?;
        let gap = &answer["quality"]["missing"][0];
        if gap["code"] == "key-reused" && gap["changes"] == ROWS { Ok(()) } else { Err(answer.to_string()) }
    });
    cluster.ingest("gate", 1);
    cluster.assert_truth(&["query"]);
}
