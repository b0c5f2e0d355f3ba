//! kv is down, and slaves' memory stands in for it. Counting goes on even if nodes fail meanwhile, and kv gets what it
//! missed (I3, I4, I7).

use super::*;

fn bypass_kv(world: &mut World) {
    world.advance(3_000);
    world.tiers.set_up(Tier::Kv, false);
    world.advance(700);
    world.bypass(true);
    // Until every owner has saved its state with its standby.
    world.advance(1_500);
}

/// Without new changes and without kv, everything must become exact.
fn assert_exact_without_kv(world: &mut World) {
    world.trouble = false;
    world.advance(4_000);
    assert!(!world.tiers.is_up(Tier::Kv) && world.is_restored(), "{:?}", world.not_restored());
}

fn restore_kv(world: &mut World) {
    world.tiers.set_up(Tier::Kv, true);
    world.advance(500);
    world.bypass(false);
    world.advance(2_000);
}

/// A slave that has neither the task nor its state.
fn other_slave(world: &World, not: &[usize]) -> usize {
    (2..5).find(|node| !not.contains(node)).unwrap_or_else(|| panic!("all of {} are taken", world.nodes.len()))
}

#[test]
fn i7_counting_goes_on_while_slaves_stand_in_for_kv() {
    run_story(
        |world| {
            bypass_kv(world);
            let owner = world.owner_now(OWNER);
            let (rows, chunks) = (world.slave(owner).rows_applied(), world.tiers.chunks(HERE).len());
            world.advance(3_000);
            assert!(world.slave(owner).report().stands_in && world.slave(owner).rows_applied() > rows);
            assert_exact_without_kv(world);
            assert_eq!(world.tiers.chunks(HERE).len(), chunks);
            restore_kv(world);
            assert!(world.tiers.chunks(HERE).len() > chunks, "kv has what it missed");
        },
        |plan| plan.push_every_ms = 100,
    );
}

#[test]
fn i4_the_standby_has_the_state_of_an_owner_that_crashes_during_the_bypass() {
    run_story(
        |world| {
            bypass_kv(world);
            let node = world.actors[&world.owner_now(OWNER)].node;
            world.crash(node);
            let heir = world.assign_to(OWNER, other_slave(world, &[node]));
            world.advance(2_000);
            assert!(world.slave(heir).report().stands_in);
            assert_exact_without_kv(world);
            restore_kv(world);
        },
        |plan| plan.push_every_ms = 100,
    );
}

#[test]
fn i1_a_partition_that_lost_its_state_with_all_slaves_waits_for_kv() {
    run_story(
        |world| {
            bypass_kv(world);
            (2..5).for_each(|node| world.crash(node));
            world.advance(5_000);
            let owner = world.owner_now(OWNER);
            assert!(!world.slave(owner).report().stands_in);
            restore_kv(world);
        },
        |plan| plan.push_every_ms = 100,
    );
}

#[test]
fn i3_a_new_gate_goes_on_from_what_the_owner_has_counted() {
    run_story(
        |world| {
            bypass_kv(world);
            for _ in 0..3 {
                world.kill(GATE);
                world.assign(GATE);
                world.advance(700);
            }
            // A request that the last killed gate had is sent again up to 4 s later. That is a new change.
            world.trouble = false;
            world.advance(3_300);
            assert_exact_without_kv(world);
            restore_kv(world);
        },
        |plan| plan.push_every_ms = 100,
    );
}

#[test]
fn i4_a_kv_that_returns_empty_gets_snapshots_and_chunks_again() {
    run_story(
        |world| {
            bypass_kv(world);
            world.tiers.kv.clear(HERE);
            world.lost(Tier::Kv);
            world.advance(2_000);
            restore_kv(world);
            world.kill(OWNER);
            world.assign(OWNER);
        },
        |plan| plan.push_every_ms = 100,
    );
}

#[test]
fn i7_databases_are_counted_without_kv_and_mq() {
    for is_mq_first in [true, false] {
        run_story(
            |world| {
                bypass_kv(world);
                world.tiers.set_up(Tier::Mq, false);
                world.break_waits();
                world.advance(2_000);
                let owner = world.owner_now(OWNER);
                let rows = world.slave(owner).rows_applied();
                world.advance(4_000);
                assert!(world.slave(owner).rows_applied() > rows + 5, "{:?}", world.slave(owner).report());
                if is_mq_first {
                    world.tiers.set_up(Tier::Mq, true);
                    world.advance(2_000);
                }
                restore_kv(world);
                world.kill(OWNER);
                world.assign(OWNER);
                world.advance(2_000);
                if !is_mq_first {
                    world.tiers.set_up(Tier::Mq, true);
                }
            },
            |plan| (plan.push_every_ms, plan.capture_every_ms) = (NEVER_MS, 60),
        );
    }
}

#[test]
fn i7_masters_may_fail_while_kv_is_bypassed() {
    run_story(
        |world| {
            bypass_kv(world);
            let active = world.active_master().expect("one leads");
            world.crash(active);
            let node = world.actors[&world.owner_now(OWNER)].node;
            world.crash(node);
            world.advance(8_000);
            restore_kv(world);
        },
        Plan::give_masters,
    );
}
