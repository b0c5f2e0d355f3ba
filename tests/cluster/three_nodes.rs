//! Three equal nodes and a bucket.

use std::process::Command;

use crate::cluster::{Cluster, PARTITIONS, addresses, config, free_port};
use crate::services::scripted::Scripted;
use crate::truth::Batch;

const NODES: [&str; 3] = ["a", "b", "c"];

fn start(bucket: &Scripted) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.write("holdfast.toml", &(config(PARTITIONS, "secret") + &bucket.as_mq_and_cold("shop")));
    let ports = NODES.map(|_| free_port());
    for (name, port) in NODES.into_iter().zip(ports) {
        let (listen, masters) = (addresses(&[port]), addresses(&ports));
        let command = format!(
            "node --role all --config holdfast.toml --name {name} --data {name} --listen {listen} --join {masters}"
        );
        cluster.add_process(name, &command.split(' ').collect::<Vec<_>>());
    }
    wait_whole(&mut cluster);
    cluster
}

/// Gives the store.
fn wait_whole(cluster: &mut Cluster) -> String {
    cluster.wait_ready_all();
    cluster.wait("three masters vote, and a store runs", |cluster| {
        let view = cluster.view("a")?;
        let all = |list: &str| view[list].as_array().into_iter().flatten();
        let voters = all("masters").filter(|it| it["votes"] == true && it["reachable"] == true).count();
        let store = all("tasks").find(|it| it["kind"] == "store" && it["state"] == "running" && voters == 3);
        store.and_then(|it| it["owner"].as_str()).map(str::to_owned).ok_or_else(|| view["masters"].to_string())
    })
}

fn wipe(cluster: &mut Cluster, name: &str) {
    cluster.node(name).kill();
    std::fs::remove_dir_all(cluster.path(name)).expect("it is there");
}

/// Rows are accepted and answers are right without this node, and the masters have noticed.
fn assert_goes_on_without(cluster: &mut Cluster, lost: &str) {
    let others: Vec<_> = NODES.into_iter().filter(|it| *it != lost).collect();
    // The first is a retry.
    for batch in [0, cluster.next] {
        cluster.wait("rows are accepted", |cluster| cluster.client.ingest(cluster.http(others[0]), &Batch(batch)));
    }
    cluster.next += 1;
    cluster.assert_truth(&others);
    cluster.wait("its master is missed", |cluster| {
        let masters = cluster.view(others[0])?["masters"].to_string();
        if masters.contains(r#""reachable":false"#) { Ok(()) } else { Err(masters) }
    });
}

#[test]
fn i2_each_of_three_nodes_loses_its_disk_and_heals_by_being_started() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let mut cluster = start(&bucket);
    // The active master goes last, so that it returns to masters whose ids it has never heard of.
    let (active, mut order) = (cluster.wait_active("a", "nobody"), NODES);
    order.sort_by_key(|name| *name == active);
    for name in order {
        cluster.wait("rows are accepted", |cluster| cluster.client.ingest(cluster.http(name), &Batch(cluster.next)));
        cluster.next += 1;
        wipe(&mut cluster, name);
        assert_goes_on_without(&mut cluster, name);
        cluster.node(name).start();
        wait_whole(&mut cluster);
    }
    let store = wait_whole(&mut cluster);
    cluster.node(&store).signal("STOP");
    assert_goes_on_without(&mut cluster, &store);
    cluster.node(&store).signal("CONT");
    cluster.assert_truth(&[&store]);
}

#[test]
fn i2_after_the_loss_of_two_masters_the_bucket_alone_has_every_acknowledged_row() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let mut cluster = start(&bucket);
    let flow = cluster.flow(&NODES, &NODES);
    cluster.wait("rows flow", |_| if flow.counts().0 > 5 { Ok(()) } else { Err("too few".into()) });
    cluster.next = flow.end().next;
    NODES.into_iter().for_each(|name| wipe(&mut cluster, name));
    let mut restore = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    restore.args(["restore", "--from-cold", "--config", "holdfast.toml"]).current_dir(cluster.path(""));
    assert!(restore.output().expect("holdfast runs").status.success());
    NODES.into_iter().for_each(|name| cluster.node(name).start());
    cluster.assert_truth(&NODES);
}

#[test]
fn i4_owners_that_start_behind_the_seed_get_the_rest_from_the_log() {
    let Some(bucket) = Scripted::start_if_installed("s3") else { return };
    let mut cluster = start(&bucket);
    cluster.wait("rows are accepted", |cluster| cluster.client.ingest(cluster.http("a"), &Batch(0)));
    cluster.next = 1;
    // A backup waits for snapshot copies, and each leaves a seed.
    let mut backup = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    backup.args(["backup", "backups", "--config", "holdfast.toml", "--server"]);
    let backup = backup.arg(format!("http://{}", addresses(&[cluster.http("a")]))).current_dir(cluster.path(""));
    let done = backup.output().expect("holdfast runs");
    assert!(done.status.success(), "{done:?}");
    NODES.into_iter().for_each(|name| cluster.node(name).kill());
    (0..PARTITIONS).for_each(|it| bucket.remove_folder(&format!("shop/archive/partition={it}/saved-state")));
    NODES.into_iter().for_each(|name| cluster.node(name).start());
    cluster.assert_truth(&NODES);
    assert!(NODES.into_iter().any(|name| cluster.node(name).log().contains("replayed from mq")));
}
