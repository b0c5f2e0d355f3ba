//! Tests of shared links and of routes to tasks.

use std::time::Duration;

use holdfast_model::id::PartitionId;
use holdfast_model::task::{Assignment, NodeProfile, NodeStanding, Role};

use super::super::fixture_tests::{identity, until_up};
use super::super::memory::MemoryNet;
use super::super::service::Services;
use super::super::settings::Settings;
use super::*;

fn node(name: &str, roles: &[Role], state: NodeStanding) -> (NodeProfile, NodeStanding) {
    let roles = roles.iter().copied().collect();
    let listen = Some(format!("{name}:1"));
    let name = NodeName::new(name);
    (NodeProfile { name, boot: 1, roles, listen, http: None, host: None, weight: 100 }, state)
}

fn directory(version: u64, nodes: Vec<(NodeProfile, NodeStanding)>, owner: Option<&str>) -> Arc<Directory> {
    let assignment = Assignment { owner: owner.map(NodeName::new), standby: None, epoch: 1 };
    let tasks = vec![(Task::Gate(PartitionId(0)), assignment)];
    Arc::new(Directory { version, nodes, tasks, ..Directory::default() })
}

fn peers(most: usize) -> Arc<Peers> {
    let services = Arc::new(Services::default());
    Peers::new(MemoryNet::default().node(identity("a"), Settings::for_tests(), services), most)
}

fn is_same(one: &Arc<dyn Link>, other: &Arc<dyn Link>) -> bool {
    Arc::ptr_eq(one, other)
}

#[tokio::test]
async fn an_address_has_one_link_until_no_directory_has_it() {
    let peers = peers(2);
    let (first, other) = (peers.link_to("b:1").expect("room"), peers.link_to("c:1").expect("room"));
    assert!(is_same(&first, &peers.link_to("b:1").expect("it is there")) && !is_same(&first, &other));
    assert!(peers.link_to("d:1").is_none(), "no more than the limit");
    let (sender, directories) = watch::channel(Arc::default());
    let following = tokio::spawn(peers.clone().follow_directories(directories));
    sender.send_replace(directory(
        1,
        vec![node("c", &[], NodeStanding::Alive), node("b", &[], NodeStanding::Lost)],
        None,
    ));
    while peers.link_to("d:1").is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(is_same(&other, &peers.link_to("c:1").expect("it is there")));
    drop(sender);
    following.await.expect("it ends with the directories");
}

#[tokio::test]
async fn a_link_outlives_the_thread_that_asked_for_it_first() {
    let net = MemoryNet::default();
    let services = || Arc::new(Services::default());
    let there = net.node(identity("b"), Settings::for_tests(), services());
    let _listening = there.listen("b:1").await.expect("free");
    let peers = Peers::new(net.node(identity("a"), Settings::for_tests(), services()), 8);
    let asked = peers.clone();
    let link = std::thread::spawn(move || asked.link_to("b:1")).join().expect("no panic").expect("room");
    until_up(&link).await;
}

#[tokio::test]
async fn the_store_is_the_first_living_node_that_lends_its_tiers() {
    let peers = peers(8);
    let (sender, directories) = watch::channel(Arc::default());
    let to_store = peers.find_store(directories);
    assert!(to_store().is_none());
    let (lost, lives) =
        (node("b", &[Role::Store], NodeStanding::Lost), node("c", &[Role::Store], NodeStanding::Suspect));
    sender.send_replace(directory(1, vec![node("a", &[Role::Gate], NodeStanding::Alive), lost, lives], None));
    assert!(is_same(&to_store().expect("c lives"), &peers.link_to("c:1").expect("room")));
}

#[tokio::test]
async fn a_task_is_where_the_newest_directory_says() {
    let peers = peers(8);
    let (sender, directories) = watch::channel(Arc::default());
    let router = TaskRouter { me: NodeName::new("a"), directories, peers: peers.clone() };
    let find = || router.route(&Task::Gate(PartitionId(0)));
    assert!(matches!(find(), TaskRoute::Local), "before there is a directory");
    let nodes = || vec![node("a", &[], NodeStanding::Alive), node("b", &[], NodeStanding::Alive)];
    sender.send_replace(directory(1, nodes(), Some("a")));
    assert!(matches!(find(), TaskRoute::Local));
    sender.send_replace(directory(2, nodes(), Some("b")));
    assert!(matches!(find(), TaskRoute::Remote(link) if is_same(&link, &peers.link_to("b:1").expect("room"))));
    for owner in [None, Some("nobody")] {
        sender.send_replace(directory(3, nodes(), owner));
        assert!(matches!(find(), TaskRoute::Unassigned));
    }
    assert!(matches!(router.route(&Task::Gate(PartitionId(9))), TaskRoute::Unassigned));
}

#[tokio::test]
async fn i16_a_store_that_the_active_master_has_lost_is_still_used() {
    let (peers, directory) = (peers(8), directory(1, vec![node("b", &[Role::Store], NodeStanding::Lost)], None));
    let link = peers.link_to("b:1").expect("room");
    peers.retain(&directory_lookup::addresses(&directory));
    assert!(is_same(&link, &peers.find_store(watch::channel(directory).1)().expect("there is no other")));
}
