//! Upgrades, in the controller's virtual time.

use holdfast_model::format::version::VersionOffer;
use holdfast_model::task::NodeStanding;
use holdfast_net::control::{MasterReply, MasterRequest};

use super::*;
use crate::catalog::command::{CatalogChange, Command};
use crate::scheduler::controller_world::{World, name};

const FORMER: ClusterVersion = ClusterVersion::POSITIONAL;
const NEWEST: ClusterVersion = ClusterVersion::NEWEST;
const UPGRADED: Option<VersionOffer> = Some(VersionOffer { reads: NEWEST, configured: None });

fn configured(version: ClusterVersion) -> Option<VersionOffer> {
    Some(VersionOffer { reads: NEWEST, configured: Some(version) })
}

/// The nodes 1 to 3 are the masters, and 4 is none.
fn cluster(offer: Option<VersionOffer>) -> World {
    let mut world = World::new(1);
    world.masters.addresses = (1..=3).map(|id| (id, format!("n{id}:1"))).collect();
    world.me = name(1);
    world.elect();
    restart(&mut world, 1..=4, offer);
    world
}

fn restart(world: &mut World, numbers: impl IntoIterator<Item = u8>, offer: Option<VersionOffer>) {
    world.offer = offer;
    for number in numbers {
        world.start(number);
        world.pass(3_000);
    }
}

fn wait(world: &mut World) -> Option<UpgradeWait> {
    let asked = world.ask(MasterRequest::Upgrade);
    let MasterReply::Upgrade(wait) = world.answers[&asked].clone() else { panic!("{:?}", world.answers) };
    wait
}

#[test]
fn a_new_cluster_has_the_newest_version_at_once_and_its_nodes_learn_it() {
    let mut world = cluster(UPGRADED);
    assert_eq!(wait(&mut world), None);
    assert!(world.nodes.values().all(|node| node.directory.as_ref().is_some_and(|it| it.cluster_version == NEWEST)));
}

/// The masters 1 to 3 have just begun, and only the first one's node runs.
fn founded(offer: Option<VersionOffer>) -> World {
    let mut world = World::new(1);
    world.masters.addresses = (1..=3).map(|id| (id, format!("n{id}:1"))).collect();
    world.me = name(1);
    world.elect();
    world.offer = offer;
    world.start(1);
    world
}

fn has_owners(world: &World) -> bool {
    world.catalog.tasks().any(|(_, now)| now.owner.is_some())
}

#[test]
fn i1_no_task_of_a_new_cluster_begins_with_the_former_version() {
    let mut world = founded(UPGRADED);
    for step in 0..60 {
        if step == 20 {
            world.start(2);
            world.start(3);
        }
        world.pass(50);
        assert!(!has_owners(&world) || world.catalog.cluster_version() == NEWEST, "{step}");
    }
    assert!(has_owners(&world));
    assert_eq!(world.catalog.incidents().open().chain(world.catalog.incidents().past()).count(), 0);
}

#[test]
fn a_new_cluster_begins_with_the_former_version_if_a_node_needs_that_or_a_master_stays_away() {
    for (offer, wait_ms) in [(None, 1_000), (configured(FORMER), 1_000), (UPGRADED, 6_000)] {
        let mut world = founded(offer);
        world.pass(wait_ms);
        assert!(has_owners(&world), "{offer:?}");
        assert_eq!(world.catalog.cluster_version(), FORMER);
    }
}

#[test]
fn the_version_rises_ten_minutes_after_the_last_upgrade_and_a_node_can_go_back_until_then() {
    let mut world = cluster(None);
    restart(&mut world, [4, 1, 3], UPGRADED);
    assert_eq!(wait(&mut world), Some(UpgradeWait::Behind(vec!["n2".into()])));
    restart(&mut world, [2], UPGRADED);
    world.pass(60_000);
    restart(&mut world, [3], None);
    assert_eq!(world.catalog.node(&name(3)).map(|node| &node.profile), Some(&world.nodes[&3].profile));
    restart(&mut world, [3], UPGRADED);
    world.pass(GRACE_MS - 10_000);
    assert_eq!(world.catalog.cluster_version(), FORMER);
    world.pass(10_000);
    assert_eq!(world.catalog.cluster_version(), NEWEST);
}

#[test]
fn one_node_that_holds_the_version_outweighs_all_that_ask_for_it() {
    let mut world = cluster(None);
    restart(&mut world, [4], configured(FORMER));
    restart(&mut world, 1..=3, configured(NEWEST));
    assert_eq!(wait(&mut world), Some(UpgradeWait::Held(vec!["n4".into()])));
    restart(&mut world, [4], UPGRADED);
    assert_eq!(world.catalog.cluster_version(), NEWEST);
}

#[test]
fn a_lost_node_holds_the_version_until_it_is_forgotten_and_a_master_even_then() {
    let mut world = cluster(None);
    world.stop(3);
    world.stop(4);
    restart(&mut world, [1, 2], configured(NEWEST));
    assert_eq!(wait(&mut world), Some(UpgradeWait::Absent(vec!["n3".into(), "n4".into()])));
    for number in [3, 4] {
        world.ask(MasterRequest::Forget { node: name(number) });
    }
    world.pass(3_000);
    assert_eq!(wait(&mut world), Some(UpgradeWait::Absent(vec!["n3:1".into()])));
}

#[test]
fn a_node_of_the_former_release_may_not_join_afterwards_and_an_incident_names_it() {
    let mut world = cluster(UPGRADED);
    restart(&mut world, [5], None);
    assert_eq!(world.catalog.node(&name(5)), None);
    let incident = world.catalog.incidents().find(IncidentKind::Other, OUTDATED_NODES).expect("it is open");
    assert!(incident.text.starts_with("n5 "), "{incident:?}");
    restart(&mut world, [5], UPGRADED);
    assert_eq!(world.catalog.node(&name(5)).map(|node| node.state), Some(NodeStanding::Alive));
}

#[test]
fn the_version_survives_a_restart_and_the_loss_of_the_log() {
    let catalog = cluster(UPGRADED).catalog;
    assert_eq!(ClusterCatalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));
    let recovery = Command { at_ms: 0, change: CatalogChange::Recover(Box::new(catalog.decisions())) };
    let mut empty = ClusterCatalog::default();
    empty.apply(Command::decode(&recovery.encode()).expect("it is whole"));
    assert_eq!(empty.cluster_version(), NEWEST);
}
