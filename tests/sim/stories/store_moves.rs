//! The store is a task, so kv, hot and the cache start empty after each move. Gates go on from the seed in cold storage, and owners
//! from a snapshot copy. Whichever of the two is newer, all that mq has is counted (I1, I4).

use std::sync::Arc;

use bytes::Bytes;
use holdfast::gate;
use holdfast::model::units::Millis;
use holdfast::tiers::{SinkName, SinkQuery};

use super::*;
use crate::bugs::Bug;
use crate::random::Random;
use crate::shop;

fn with_moving_store(plan: &mut Plan) {
    plan.gate = Arc::new(gate::settings::Settings { is_kv_volatile: true, ..(*plan.gate).clone() });
    (plan.slave.is_kv_volatile, plan.slave.snapshot_interval) = (true, Millis(1_000));
    plan.push_every_ms = 200;
}

fn with_pushed_rows_only(plan: &mut Plan) {
    with_moving_store(plan);
    plan.capture_every_ms = NEVER_MS;
}

fn move_store(world: &mut World) {
    world.tiers.kv.clear(HERE);
    world.tiers.hot.clear(HERE);
    world.tiers.cache.clear(HERE);
    for tier in [Tier::Kv, Tier::Hot, Tier::Cache] {
        // Calls to the old store never reach the new one.
        world.tiers.lives[tier as usize] += 1;
        world.lost(tier);
    }
}

fn copy(world: &World) -> Vec<(Arc<str>, Bytes)> {
    let cold = &world.tiers.cold;
    let names = now(cold.files(HERE, "saved-state".into())).expect("it is in memory");
    let read = |name: Arc<str>| (name.clone(), now(cold.file(HERE, name)).expect("it is in memory").expect("listed"));
    names.into_iter().map(read).collect()
}

/// As when a new owner's first copy hides the later one that its predecessor made meanwhile.
fn seed_is_ahead_of_the_copy(world: &mut World, is_idle: bool) {
    world.advance(4_000);
    let earlier = copy(world);
    assert!(!earlier.is_empty());
    world.advance(1_500);
    if is_idle {
        world.plan.push_every_ms = NEVER_MS;
    }
    world.advance(3_000);
    world.lose_state();
    move_store(world);
    world.lose_copy();
    for (name, bytes) in earlier {
        now(world.tiers.cold.put_file(HERE, name, bytes)).expect("it is in memory");
    }
    world.assign_both_again();
    world.advance(9_000);
}

#[test]
fn i4_what_the_seed_covers_and_the_owner_lacks_is_replayed() {
    run_story(|world| seed_is_ahead_of_the_copy(world, false), with_moving_store);
    run_story(|world| seed_is_ahead_of_the_copy(world, true), with_pushed_rows_only);
}

#[test]
fn i1_without_that_replay_the_gap_stays_and_no_answer_is_wrong() {
    let story = |world: &mut World| {
        world.bug = Some(Bug::SeedIsFinal);
        seed_is_ahead_of_the_copy(world, true);
    };
    run_story_until(story, with_pushed_rows_only, |world| {
        world.advance(20_000);
        let asked = SinkQuery::record_only(shop::metric_table(shop::WINDOWS[0]).id);
        let record = world.tiers.read_sink(SinkName::Hot, HERE, asked).record.expect("its owner says what it knows");
        assert!(!record.is_complete(), "{record:?}");
    });
}

#[test]
fn i1_i4_the_store_owners_and_gates_move_in_any_order() {
    let story = |world: &mut World| {
        let mut random = Random::new(world.random.next());
        for _ in 0..20 {
            world.advance(*random.pick(&[3, 30, 300, 1_500]));
            let task = *random.pick(&[OWNER, OWNER, GATE]);
            match random.below(4) {
                0 | 1 => move_store(world),
                // The old one goes on until it is fenced.
                2 => _ = world.assign_to(task, 1 + random.below(3)),
                _ => {
                    world.kill(task);
                    world.assign_to(task, 1 + random.below(3));
                }
            }
        }
    };
    run_story(story, |plan| {
        with_moving_store(plan);
        plan.unsteady_permille = 20;
    });
}
