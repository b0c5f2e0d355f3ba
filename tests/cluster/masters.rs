//! Masters are killed and paused while rows flow.

use std::time::Duration;

use crate::cluster::{Cluster, addresses};

const GATES: [&str; 2] = ["gate-0", "gate-1"];
const QUERIES: [&str; 2] = ["query-0", "query-1"];

#[test]
fn every_node_shows_the_same_cluster_and_both_query_nodes_the_truth() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 5);
    cluster.ingest("gate-1", 5);
    cluster.assert_truth(&QUERIES);
    for node in ["slave-0", "slave-1", "gate-0", "gate-1"] {
        cluster.wait_share("store", node, 4);
    }
    for name in cluster.names() {
        cluster.wait(&format!("{name} shows what the others do"), |cluster| {
            let shown = ["gate-0", &name].map(|name| (cluster.owners(name), cluster.active(name)));
            let is_whole = matches!(&shown[0], (Ok(owners), Ok(_)) if owners.len() == 16);
            if is_whole && shown[0] == shown[1] { Ok(()) } else { Err(format!("{shown:?}")) }
        });
        cluster.wait(&format!("{name} sees ten nodes and nothing wrong"), |cluster| {
            let view = cluster.view(&name)?;
            let nodes = view["nodes"].as_array().map_or(0, Vec::len);
            let is_well = nodes == 10 && view["complaints"].as_array().is_some_and(Vec::is_empty);
            if is_well { Ok(()) } else { Err(format!("{nodes} nodes, {}", view["complaints"])) }
        });
    }
}

#[test]
fn killing_the_active_master_does_not_disturb_the_data_path() {
    let mut cluster = Cluster::full();
    let owners = cluster.owners("gate-0").expect("a gate answers");
    let flow = cluster.flow(&GATES, &QUERIES);
    for how in ["KILL", "STOP", "KILL"] {
        let active = cluster.active("gate-0").expect("there is an active master");
        match how {
            "KILL" => cluster.node(&active).kill(),
            how => cluster.node(&active).signal(how),
        }
        cluster.wait_active("gate-0", &active);
        assert_eq!(cluster.owners("gate-0").as_ref(), Ok(&owners), "tasks moved because of a master");
        match how {
            "KILL" => cluster.node(&active).start(),
            _ => cluster.node(&active).signal("CONT"),
        }
        cluster.wait_ready(&active);
        // A master that returns catches up and agrees.
        cluster.wait("all name the same active master", |cluster| {
            let names = cluster.names();
            let actives: Vec<_> = names.iter().map(|name| cluster.active(name)).collect();
            let same = actives[0].is_ok() && actives.iter().all(|it| *it == actives[0]);
            if same { Ok(()) } else { Err(format!("{actives:?}")) }
        });
    }
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    assert!(report.exact > 0 && report.oldest < Duration::from_secs(30), "{report:?}");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
    assert_eq!(cluster.owners("gate-0"), Ok(owners));
}

#[test]
fn without_a_majority_of_masters_data_flow_and_no_task_moves() {
    let mut cluster = Cluster::full();
    let flow = cluster.flow(&GATES, &QUERIES);
    // Right after the start tasks still move to nodes that came last. Nobody could end such a move without masters.
    cluster.wait("rows come in through both gates", |_| match flow.counts() {
        (rows, _) if rows > 10 => Ok(()),
        few => Err(format!("{few:?}")),
    });
    let owners = cluster.owners("gate-0").expect("a gate answers");
    cluster.node("master-0").kill();
    cluster.node("master-1").kill();
    cluster.wait("the last master knows that it is alone", |cluster| match cluster.active("master-2") {
        Err(_) => Ok(()),
        Ok(active) => Err(active),
    });
    cluster.next = flow.end().next;
    let flow = cluster.flow(&GATES, &QUERIES);
    cluster.wait("rows and answers go on", |_| match flow.counts() {
        (rows, answers) if rows > 10 && answers > 10 => Ok(()),
        few => Err(format!("{few:?}")),
    });
    let report = flow.end();
    assert_eq!(report.errors, [] as [&str; 0], "writers noticed it");
    cluster.next = report.next;
    cluster.assert_truth(&QUERIES);
    for name in ["gate-0", "slave-1", "master-2"] {
        assert_eq!(cluster.owners(name).as_ref(), Ok(&owners), "{name}");
    }
    cluster.node("master-0").start();
    cluster.node("master-1").start();
    cluster.wait_ready_all();
    cluster.wait_active("gate-0", "nobody");
    cluster.ingest("gate-0", 2);
    cluster.assert_truth(&QUERIES);
    assert_eq!(cluster.owners("gate-0"), Ok(owners));
}

#[test]
fn i5_new_masters_go_on_behind_the_lost_ones_while_all_other_nodes_run_on() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 5);
    cluster.assert_truth(&QUERIES);
    let before = cluster.owners("gate-0").expect("a gate answers");
    let highest = before.values().map(|(_, epoch)| *epoch).max().expect("there are tasks");
    (0..3).for_each(|index| cluster.remove(&format!("master-{index}")));
    for index in 0..3 {
        let (name, listen) = (format!("master-new-{index}"), addresses(&[cluster.masters[index]]));
        cluster.add(&name, &["--listen", &listen]);
    }
    cluster.wait("all tasks have later epochs", |cluster| {
        let owners = cluster.owners("gate-0")?;
        let is_later = owners.values().all(|(owner, epoch)| owner.is_some() && *epoch > highest);
        if is_later { Ok(()) } else { Err(format!("{owners:?}")) }
    });
    cluster.wait_balanced();
    cluster.ingest("gate-1", 5);
    cluster.assert_truth(&QUERIES);
}
