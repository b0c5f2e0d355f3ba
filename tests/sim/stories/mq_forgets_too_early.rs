//! kv returns empty after mq has trimmed its oldest batches, and the slave crashes, too: no part has these changes any
//! more. The next owner starts with what is left and states that something is missing, whether results were published
//! before or not (I1, I2, I4). Unless cold has a copy of its snapshot: then nothing is missing.

use std::sync::Arc;

use holdfast::model::doubt::DoubtCode;
use holdfast::model::id::Tip;
use holdfast::model::quality::Record;
use holdfast::tiers::SINKS;
use holdfast::tiers::SinkQuery;

use super::*;
use crate::bugs::Bug;
use crate::shop;

#[test]
fn i1_i2_changes_that_no_tier_has_any_more_are_stated_as_missing() {
    let story = |world: &mut World| {
        world.advance(12_000);
        assert!(world.tiers.mq_end(HERE).low > 0, "mq forgot something");
        world.lose_state();
        world.lose_copy();
        world.tiers.cache.clear(HERE);
        world.lost(Tier::Cache);
        world.assign_both_again();
        world.advance(9_000);
    };
    // Requests with a key have no sequence in which a gap could show.
    let change = |plan: &mut Plan| {
        plan.trim_early();
        (plan.keyed_percent, plan.push_every_ms, plan.capture_every_ms) = (100, 200, NEVER_MS);
    };
    run_story_until(story, change, |world| {
        for record in records(world) {
            assert!(!record.is_complete() && record.missing[0].code == DoubtCode::LostByMq, "{record:?}");
            assert_ne!(record.unavailable, [], "what was published is better than what is left");
        }
        // An operator who empties all tiers starts again with what is left.
        world.kill(OWNER);
        world.advance(10);
        world.tiers.kv.clear(HERE);
        world.tiers.hot.clear(HERE);
        world.tiers.cache.clear(HERE);
        world.tiers.empty_cold();
        for tier in [Tier::Kv, Tier::Hot, Tier::Cache, Tier::Cold] {
            world.lost(tier);
        }
        world.assign_to(OWNER, 3);
        world.advance(3_000);
        for record in records(world) {
            assert!(record.missing[0].code == DoubtCode::LostByMq && record.unavailable.is_empty(), "{record:?}");
            assert_ne!(record.base, Tip::default(), "its blocks are there");
        }
    });
}

#[test]
fn i4_the_copy_in_cold_is_enough_if_kv_and_its_slave_lose_everything() {
    run_story(
        |world| {
            world.advance(12_000);
            assert!(world.tiers.mq_end(HERE).low > 0, "mq forgot something");
            world.lose_state();
            world.assign_both_again();
            world.advance(9_000);
        },
        |plan| plan.trim_early(),
    );
}

fn records(world: &World) -> [Arc<Record>; SINKS.len()] {
    let asked = SinkQuery { table: shop::metric_table(shop::WINDOWS[0]).id, keys: None, days: 0..=0 };
    let read = |name| world.tiers.read_sink(name, HERE, asked.clone()).record;
    SINKS.map(|name| read(name).expect("its owner says what it knows"))
}

/// The slave has counted everything, so nothing is missing.
#[test]
fn i1_changes_that_the_owner_has_counted_are_not_missing() {
    run_story(
        |world| {
            world.advance(12_000);
            world.kill(GATE);
            world.advance(10);
            world.tiers.kv.clear(HERE);
            world.lost(Tier::Kv);
            world.assign_to(GATE, 1);
            world.advance(3_000);
        },
        |plan| plan.trim_early(),
    );
}

/// Rows come while no copy can be made, and none for longer than mq keeps them. Then kv, hot and the cache are lost.
fn idle_partition_loses_kv(world: &mut World) {
    world.advance(4_000);
    world.tiers.set_up(Tier::Cold, false);
    world.advance(3_000);
    super::without_changes(&mut world.plan);
    world.advance(20_000);
    world.lose_state();
    world.tiers.hot.clear(HERE);
    world.tiers.cache.clear(HERE);
    world.lost(Tier::Hot);
    world.lost(Tier::Cache);
    world.tiers.set_up(Tier::Cold, true);
    world.assign_both_again();
    world.advance(9_000);
}

fn only_pushed_rows(plan: &mut Plan) {
    plan.trim_early();
    (plan.push_every_ms, plan.capture_every_ms) = (100, NEVER_MS);
}

#[test]
fn i14_mq_keeps_what_cold_lacks() {
    run_story(idle_partition_loses_kv, only_pushed_rows);
}

/// Kafka's own retention does the same as this bug.
#[test]
fn i2_what_mq_trims_beyond_the_copy_is_stated_as_missing() {
    let story = |world: &mut World| {
        world.bug = Some(Bug::TrimmedBeyondCopy);
        idle_partition_loses_kv(world);
    };
    run_story_until(story, only_pushed_rows, |world| {
        // Cold may keep its earlier record, which is old and right.
        let [hot, cache, _] = records(world);
        for record in [hot, cache] {
            assert!(record.missing.iter().any(|gap| gap.code == DoubtCode::LostByMq), "{record:?}");
        }
    });
}

/// Only the masters are left.
fn every_tier_is_emptied(world: &mut World) {
    world.advance(4_000);
    super::without_changes(&mut world.plan);
    world.advance(3_000);
    world.lose_state();
    world.tiers.mq.clear(HERE);
    world.tiers.hot.clear(HERE);
    world.tiers.cache.clear(HERE);
    world.tiers.empty_cold();
    for tier in [Tier::Hot, Tier::Cache, Tier::Cold] {
        world.lost(tier);
    }
    world.assign_both_again();
}

fn pushed_rows_alone(plan: &mut Plan) {
    (plan.push_every_ms, plan.capture_every_ms) = (100, NEVER_MS);
}

#[test]
fn i14_a_partition_that_had_rows_is_not_new_when_every_tier_is_empty() {
    run_story_until(every_tier_is_emptied, pushed_rows_alone, |world| {
        // The second owner starts from the first one's snapshot.
        for node in [2, 3] {
            world.advance(9_000);
            let [hot, cache, _] = records(world);
            for record in [hot, cache] {
                assert!(record.missing.iter().any(|gap| gap.code == DoubtCode::TiersEmptied), "{record:?}");
            }
            world.kill(OWNER);
            world.assign_to(OWNER, node);
        }
    });
}

#[test]
fn masters_that_forget_which_partitions_had_rows_are_noticed() {
    let story = |world: &mut World| {
        world.bug = Some(Bug::EmptyIsNew);
        every_tier_is_emptied(world);
    };
    run_story_until(story, pushed_rows_alone, |world| assert!(world.run_for(9_000).is_err()));
}
