//! Wrong clocks and cut links, in the controller's virtual time.

use holdfast_model::report::{LEADERS, LOG_BUCKET, TierReport};

use super::*;
use crate::scheduler::controller_world::{PARTITIONS, Process, World};

const ALL: usize = 2 * PARTITIONS as usize;
const HOUR_MS: i64 = 3_600_000;

fn ahead(machine_ms: i64, process_ms: i64) -> Option<ClockReading> {
    Some(ClockReading { machine_ms, process_ms })
}

/// Nodes whose clocks are so far ahead of the active master's.
fn cluster(offsets_ms: &[i64]) -> World {
    let mut world = World::new(1);
    (0..).zip(offsets_ms).for_each(|(number, ms)| world.start_with(number, ahead(*ms, *ms)));
    world.pass(10_000);
    world
}

fn node(world: &mut World, number: u8) -> &mut Process {
    world.nodes.get_mut(&number).expect("it runs")
}

fn incident(world: &World) -> &str {
    world.catalog.incidents().find(IncidentKind::Other, UNFIT_NODES).map_or("", |incident| &incident.text)
}

#[test]
fn i15_a_node_that_starts_with_a_wrong_clock_is_named_and_never_gets_a_task() {
    for (ms, words) in [(5_000, "n2 is 5 s ahead"), (-300_000, "n2 is 300 s behind")] {
        let mut world = cluster(&[0, 900]);
        let moves = world.moves;
        world.start_with(2, ahead(ms + 450, ms + 450));
        world.pass(20_000);
        assert_eq!((world.owned(2), world.moves), (0, moves));
        assert!(incident(&world).contains(words), "{}", incident(&world));
    }
}

#[test]
fn i15_the_majority_is_right_even_against_the_active_master() {
    let world = cluster(&[0, HOUR_MS, HOUR_MS]);
    assert_eq!([0, 1, 2].map(|number| world.owned(number)), [0, ALL / 2, ALL / 2]);
}

#[test]
fn i15_a_jump_is_confirmed_only_if_most_clocks_make_it() {
    let mut world = cluster(&[0, 0, 0]);
    node(&mut world, 0).ahead = ahead(HOUR_MS, 0);
    // The new master hears of this clock first.
    world.elect();
    assert!(!node(&mut world, 0).verdict.0);
    world.pass(5_000);
    assert!(matches!(node(&mut world, 0).verdict, (false, Some(_))) && world.owned(0) == 0);
    node(&mut world, 1).ahead = ahead(HOUR_MS, 0);
    world.pass(1_000);
    assert!(node(&mut world, 0).verdict.0);
}

#[test]
fn i16_a_node_that_alone_lacks_kv_loses_its_tasks_until_it_has_kv_again() {
    let mut world = cluster(&[0, 0, 0]);
    (node(&mut world, 1).lacks_kv, node(&mut world, 1).is_obedient) = (true, false);
    world.pass(3_000);
    assert_eq!(world.owned(1), 0);
    world.pass(20_000);
    assert!(world.owned(1) == 0 && incident(&world).contains("n1 cannot reach kv"));
    assert!(node(&mut world, 1).verdict.1.is_some());
    node(&mut world, 1).lacks_kv = false;
    world.pass(10_000);
    assert_eq!((world.owned(1), incident(&world)), (ALL / 3, ""));
}

#[test]
fn i16_a_node_that_reaches_kv_only_now_and_then_loses_its_tasks() {
    let mut world = cluster(&[0, 0, 0]);
    for lacks_kv in [true, false, true] {
        node(&mut world, 1).lacks_kv = lacks_kv;
        world.pass(1_500);
    }
    assert_eq!(world.owned(1), 0);
}

#[test]
fn i16_a_new_active_master_notices_as_soon_that_a_node_is_cut_off() {
    let mut world = cluster(&[0, 0, 0]);
    node(&mut world, 1).lacks_kv = true;
    world.elect();
    world.pass(3_500);
    assert_eq!(world.owned(1), 0);
}

#[test]
fn i16_all_gates_go_to_the_one_node_that_reaches_every_broker() {
    let report = |kind, fails: bool| TierReport::further(Tier::Mq, kind, fails.then(|| "timeout".to_owned()));
    // With open breakers, mq is degraded for the whole cluster.
    for is_open in [false, true] {
        let mut world = cluster(&[0, 0, 0]);
        node(&mut world, 0).other_tiers = vec![report("kafka", false)];
        for number in [1, 2] {
            node(&mut world, number).other_tiers = vec![report("kafka", is_open), report(LEADERS, true)];
        }
        for ms in [3_000, 20_000] {
            world.pass(ms);
            assert_eq!([1, 2].map(|number| world.owned(number)), [ALL / 6; 2], "they only compute");
        }
    }
}

#[test]
fn i16_a_store_that_is_slow_for_all_others_gets_their_tasks_only_if_it_does_not_answer_at_all() {
    let mq = |fails: bool| TierReport::further(Tier::Mq, "s3", fails.then(|| "timeout".to_owned()));
    let mut world = World::new(1);
    world.is_store_a_task = true;
    world.elect();
    for number in 0..3 {
        world.start_with(number, ahead(0, 0));
        world.pass(10_000);
    }
    assert_eq!(world.catalog.task(&Task::Store).unwrap().owner, Some(NodeName::new("n0")));
    node(&mut world, 0).other_tiers = vec![mq(false)];
    let others_fail = |world: &mut World, fails, ms| {
        [1, 2].into_iter().for_each(|number| node(world, number).other_tiers = vec![mq(fails)]);
        world.pass(ms);
    };
    others_fail(&mut world, false, 5_000);
    let moves = world.moves;
    for _ in 0..5 {
        others_fail(&mut world, true, 4_000);
        others_fail(&mut world, false, 1_000);
    }
    assert_eq!((world.moves, incident(&world)), (moves, ""));
    others_fail(&mut world, true, 13_000);
    assert!(incident(&world).contains("n1 cannot reach mq"), "{}", incident(&world));
}

#[test]
fn i16_an_outage_of_the_tier_itself_moves_nothing() {
    let mut world = cluster(&[0, 0, 0]);
    let moves = world.moves;
    for (lacks_kv, apart_ms) in [(true, 700), (false, 2_200)] {
        for number in 0..3 {
            node(&mut world, number).lacks_kv = lacks_kv;
            world.pass(apart_ms);
        }
        world.pass(10_000);
    }
    assert_eq!(world.moves, moves);
}

#[test]
fn i16_a_store_loses_its_tasks_for_a_bucket_that_it_alone_lacks_and_not_for_one_that_fails_again() {
    let works = Some(None);
    let (fails, unknown) = (Some(Some("it is slow")), None);
    let mut world = cluster(&[0, 0, 0]);
    let mut report = |of_store: Option<Option<&str>>, of_others, ms| {
        for (number, said) in (0..).zip([of_store, of_others, of_others]) {
            let report = said.map(|trouble| TierReport::further(Tier::Cold, LOG_BUCKET, trouble.map(str::to_owned)));
            node(&mut world, number).other_tiers = Vec::from_iter(report);
        }
        world.pass(ms);
        node(&mut world, 0).verdict.1.is_some()
    };
    assert!(!report(fails, unknown, 5_000) && !report(works, works, 3_000));
    assert!(!report(fails, works, 1_500), "the others may notice it later");
    assert!(report(fails, works, 2_000));
}

#[test]
fn i16_a_server_that_is_down_moves_nothing_and_hides_no_other_that_one_node_lacks() {
    let server = |address: &str| Endpoint::Server { tier: Tier::Hot, address: address.to_owned() };
    let mut world = cluster(&[0, 0, 0]);
    let moves = world.moves;
    for number in 0..3 {
        node(&mut world, number).reaches = [(server("a"), false), (server("b"), true)].into();
        world.pass(700);
    }
    world.pass(10_000);
    assert_eq!(world.moves, moves);
    node(&mut world, 1).reaches.insert(server("b"), false);
    world.pass(5_000);
    assert_eq!(world.owned(1), ALL / 6, "it keeps its gates");
    assert!(incident(&world).contains("n1 cannot reach a server of hot"), "{}", incident(&world));
}

#[test]
fn i16_an_unfit_node_is_better_than_none_unless_its_clock_is_far_off() {
    for (ms, owned) in [(10_000, ALL), (HOUR_MS, 0)] {
        let mut world = cluster(&[0]);
        world.start_with(1, ahead(0, ms));
        world.pass(1_000);
        world.stop(0);
        world.pass(3_000);
        assert_eq!((world.owned(1), node(&mut world, 1).verdict.1.clone()), (owned, None));
    }
}

#[test]
fn i16_a_full_disk_moves_tasks_only_while_another_has_room() {
    let mut world = cluster(&[0, 0, 0]);
    let moves = world.moves;
    (0..3).for_each(|number| node(&mut world, number).reaches = [(Endpoint::Disk, false)].into());
    world.pass(10_000);
    assert_eq!(world.moves, moves);
    [0, 2].into_iter().for_each(|number| node(&mut world, number).reaches = [(Endpoint::Disk, true)].into());
    world.pass(15_000);
    assert_eq!(world.owned(1), ALL / 6, "it keeps its gates");
    assert!(incident(&world).contains("n1 cannot write to its data folder"), "{}", incident(&world));
}
