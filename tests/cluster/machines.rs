//! Machines that return with an empty disk, at another address, or with a wrong clock.

use crate::cluster::{Cluster, TIME_LIMIT, addresses, free_port};
use crate::wrong_clocks::{set_clock, with_own_clock};

const QUERIES: [&str; 2] = ["query-0", "query-1"];

fn wait_refused(cluster: &mut Cluster, name: &str) {
    assert!(!cluster.node(name).wait(TIME_LIMIT).success());
    assert!(cluster.node(name).log().contains("another data folder, last used by node 'store'"));
}

#[test]
fn i14_a_second_store_and_an_empty_one_are_refused_and_the_first_may_return() {
    let mut cluster = Cluster::full();
    cluster.ingest("gate-0", 10);
    cluster.add("store-2", &[]);
    wait_refused(&mut cluster, "store-2");
    let (data, kept) = (cluster.path("data-store"), cluster.path("kept"));
    cluster.node("store").kill();
    std::fs::rename(&data, &kept).expect("it is there");
    // A supervisor starts it again, and then its folder is not empty.
    for _ in 0..2 {
        cluster.node("store").start();
        wait_refused(&mut cluster, "store");
    }
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&kept, &data)).expect("both are there");
    cluster.node("store").start();
    cluster.assert_truth(&QUERIES);
}

/// Gives the id of the master with this index.
fn wait_all_vote(cluster: &mut Cluster, index: usize, former_id: u64) -> u64 {
    cluster.wait("three masters vote", |cluster| {
        let (view, address) = (cluster.view("gate-0")?, addresses(&cluster.masters[index..=index]));
        let masters = view["masters"].as_array().ok_or("no masters")?;
        let is_whole = masters.len() == 3 && masters.iter().all(|it| it["votes"] == true && it["reachable"] == true);
        let id = masters.iter().find(|it| it["address"] == address).and_then(|it| it["id"].as_u64());
        id.filter(|id| is_whole && *id != former_id).ok_or_else(|| format!("{masters:?}"))
    })
}

#[test]
fn masters_rejoin_with_empty_disks_and_at_other_addresses_and_nodes_remember_them() {
    let mut cluster = Cluster::full();
    let flow = cluster.flow(&["gate-0", "gate-1"], &QUERIES);
    let standby = usize::from(cluster.wait_active("gate-0", "nobody") == "master-0");
    for (index, is_wiped, is_moved) in
        [(standby, true, false), (0, false, true), (1, false, true), (2, true, true), (2, true, false)]
    {
        let (name, id) = (format!("master-{index}"), wait_all_vote(&mut cluster, index, 0));
        cluster.remove(&name);
        if is_wiped {
            std::fs::remove_dir_all(cluster.path(&format!("data-{name}"))).expect("it is there");
        }
        if is_moved {
            cluster.masters[index] = free_port();
        }
        cluster.add_master(index, &[]);
        let new_id = wait_all_vote(&mut cluster, index, if is_wiped { id } else { 0 });
        assert_eq!(new_id != id, is_wiped);
    }
    cluster.next = flow.end().next;
    // Its `--join` names none of them.
    cluster.node("slave-0").kill();
    cluster.node("slave-0").start();
    cluster.wait_balanced();
    cluster.assert_truth(&QUERIES);
}

#[test]
fn i15_a_node_whose_clock_jumps_keeps_its_time_and_loses_its_tasks_until_the_clock_is_right() {
    let mut cluster = Cluster::full();
    set_clock(&cluster, "+0");
    cluster.node("gate-1").kill();
    cluster.node("gate-1").environment = with_own_clock(&cluster);
    cluster.node("gate-1").start();
    cluster.wait_balanced();
    for (offset, words) in [("+1h", "gate-1 is 3600 s ahead"), ("-1h", "gate-1 is 3600 s behind")] {
        set_clock(&cluster, offset);
        cluster.wait("/readyz names the clock", |cluster| {
            match cluster.client.get(cluster.http("gate-1"), "/readyz") {
                Err(said) if said.contains(words) => Ok(()),
                said => Err(format!("{said:?}")),
            }
        });
        cluster.wait_share("gate-0", "gate-1", 0);
        cluster.ingest("gate-0", 5);
        set_clock(&cluster, "+0");
        cluster.wait_balanced();
        cluster.assert_truth(&QUERIES);
    }
    // One that starts ahead cannot go back, so it restarts itself.
    cluster.node("gate-1").kill();
    set_clock(&cluster, "+1h");
    cluster.node("gate-1").start();
    cluster.wait("the status names the clock", |cluster| {
        let said = cluster.view("gate-0")?["complaints"].to_string();
        if said.contains("gate-1 is 3600 s ahead") { Ok(()) } else { Err(said) }
    });
    set_clock(&cluster, "+0");
    cluster.wait_balanced();
    cluster.assert_truth(&QUERIES);
}
