//! mq is down: rows go directly to kv, those above the limit are shed and stated as missing, and everything is exact
//! again when mq is back (I1, I2, I4, I7).

use std::sync::Arc;

use holdfast::gate::settings::Settings;
use holdfast::model::doubt::DoubtCode;
use holdfast::model::units::ByteSize;
use holdfast::tiers::SinkQuery;
use holdfast::tiers::{SINKS, SinkName};

use super::*;
use crate::event::Event;
use crate::shop;

impl World {
    fn stop_mq(&mut self) {
        self.tiers.set_up(Tier::Mq, false);
        self.break_waits();
    }

    /// Stops mq once everything in it is in kv.
    fn stop_mq_once_drained(&mut self) {
        self.trouble = false;
        self.advance(3_000);
        self.stop_mq();
        self.trouble = true;
        if self.plan.push_every_ms < NEVER_MS {
            self.after(1, Event::PushRows);
        }
    }

    /// The numbers of missing changes in the cache's quality record.
    fn missing(&self) -> Vec<Option<u64>> {
        let asked = SinkQuery { table: shop::metric_table(shop::WINDOWS[0]).id, keys: None, days: 0..=0 };
        let record = self.tiers.read_sink(SinkName::Cache, HERE, asked).record.expect("its owner says what it knows");
        record.missing.iter().map(|missing| missing.changes).collect()
    }
}

fn with_many_changes(plan: &mut Plan) {
    (plan.push_every_ms, plan.capture_every_ms) = (60, 60);
}

/// Limits the rows per second that go directly to kv.
fn with_direct_limit(plan: &mut Plan, rows: u64) {
    with_many_changes(plan);
    plan.gate = Arc::new(Settings { direct_rate: rows, direct_burst: rows, ..(*plan.gate).clone() });
}

#[test]
fn i7_rows_are_accepted_and_counted_without_mq() {
    run_story(
        |world| {
            world.advance(2_000);
            world.stop_mq_once_drained();
            world.advance(1_000);
            let (accepted, past) = (world.tally.accepted, world.tally.direct_appends);
            world.advance(4_000);
            assert!(
                world.tally.accepted > accepted + 10 && world.tally.direct_appends > past + 20,
                "{:?}",
                world.tally
            );
            assert!(world.missing().is_empty(), "{:?}", world.missing());
            world.tiers.set_up(Tier::Mq, true);
        },
        with_many_changes,
    );
}

#[test]
fn i1_i2_shed_rows_are_stated_with_their_number_until_they_arrive() {
    run_story(
        |world| {
            world.advance(3_000);
            world.stop_mq();
            world.advance(5_000);
            assert!(world.tally.shed > 0 && world.tally.shed_captured > 0, "{:?}", world.tally);
            world.tiers.set_up(Tier::Mq, true);
        },
        |plan| with_direct_limit(plan, 5),
    );
    // Without clients, only captured rows can be missing.
    let numbers = std::cell::Cell::new(0);
    let story = |world: &mut World| {
        world.advance(2_000);
        world.stop_mq_once_drained();
        world.advance(5_000);
        let missing = world.missing();
        assert!(!missing.is_empty());
        numbers.set(numbers.get() + missing.iter().flatten().count());
    };
    let change = |plan: &mut Plan| {
        with_direct_limit(plan, 1);
        (plan.push_every_ms, plan.slave.missing_most) = (NEVER_MS, 100);
    };
    run_story(story, change);
    assert!(numbers.get() > 12, "{numbers:?}");
}

#[test]
fn i2_i4_gates_and_owners_that_crash_without_mq_lose_nothing() {
    run_story(
        |world| {
            world.advance(2_000);
            world.stop_mq();
            for _ in 0..3 {
                world.advance(700);
                world.kill(GATE);
                world.advance(300);
                world.assign_to(GATE, 1);
                world.advance(500);
                world.kill(OWNER);
                world.assign_to(OWNER, 3);
            }
            world.tiers.set_up(Tier::Mq, true);
        },
        |plan| with_direct_limit(plan, 20),
    );
}

#[test]
fn i4_an_mq_that_returns_without_its_last_writes_is_read_on() {
    run_story(
        |world| {
            world.advance(3_000);
            world.stop_mq_once_drained();
            world.tiers.mq.lose_last_writes(HERE, 3);
            world.advance(3_000);
            world.tiers.set_up(Tier::Mq, true);
        },
        with_many_changes,
    );
}

#[test]
fn i2_direct_appends_are_copied_to_mq_so_that_kv_may_lose_them() {
    run_story(
        |world| {
            world.advance(2_000);
            world.stop_mq_once_drained();
            let past = world.tally.direct_appends;
            world.advance(4_000);
            assert!(world.tally.direct_appends > past + 8, "{:?}", world.tally);
            world.tiers.set_up(Tier::Mq, true);
            world.advance(5_000);
            world.tiers.kv.clear(HERE);
            world.lost(Tier::Kv);
            world.kill(OWNER);
            world.assign_to(OWNER, 3);
        },
        |plan| plan.push_every_ms = 200,
    );
}

/// The lost rows were in published answers. An owner that waited for them would never publish again.
#[test]
fn i4_a_partition_goes_on_after_kv_lost_rows_that_only_kv_had() {
    let story = |world: &mut World| {
        world.advance(10_000);
        world.stop_mq_once_drained();
        world.advance(2_000);
        world.trouble = false;
        world.advance(1_000);
        world.lose_state();
        world.lose_copy();
        world.tiers.set_up(Tier::Mq, true);
        world.assign_both_again();
        world.advance(15_000);
    };
    let change = |plan: &mut Plan| (plan.push_every_ms, plan.capture_every_ms) = (200, NEVER_MS);
    run_story_until(story, change, |world| {
        for name in SINKS {
            let asked = SinkQuery { table: shop::metric_table(shop::WINDOWS[0]).id, keys: None, days: 0..=0 };
            let record = world.tiers.read_sink(name, HERE, asked).record.expect("its owner says what it knows");
            assert!(
                record.missing.iter().any(|missing| missing.code == DoubtCode::TrimmedByKv),
                "{name:?}: {record:?}"
            );
            assert_eq!(record.unavailable, [], "{name:?}: the others are counted");
        }
    });
}

/// With later batches in mq, the lost rows look like rows that were never acknowledged.
#[test]
fn i1_rows_that_only_kv_had_are_stated_as_missing_with_later_batches_in_mq() {
    let known = |world: &mut World| {
        world.advance(10_000);
        world.stop_mq_once_drained();
        world.advance(1_500);
        world.kill(OWNER);
        world.advance(10);
        world.tiers.kv.clear(HERE);
        world.lost(Tier::Kv);
        world.lose_copy();
        world.tiers.set_up(Tier::Mq, true);
        // The gate learns everything that mq has.
        world.advance(1_000);
        world.kill(GATE);
        world.assign_both_again();
        world.advance(15_000);
    };
    let story = |world: &mut World, gate_dies: bool| {
        world.advance(10_000);
        world.stop_mq_once_drained();
        world.advance(1_500);
        world.tiers.set_up(Tier::Mq, true);
        if gate_dies {
            world.kill(GATE);
            world.assign_to(GATE, 3);
        }
        world.advance(6_000);
        world.lose_state();
        world.lose_copy();
        world.assign_both_again();
        world.advance(15_000);
    };
    for (keyed_percent, gate_dies) in [(0, false), (100, false), (0, true), (100, true)] {
        let change = |plan: &mut Plan| {
            (plan.push_every_ms, plan.capture_every_ms, plan.keyed_percent) = (200, NEVER_MS, keyed_percent);
            // No memory for copies of batches that went directly to kv.
            plan.gate = Arc::new(Settings { direct_memory: ByteSize(0), ..(*plan.gate).clone() });
        };
        let is_stated = |world: &mut World| assert!(world.checkers.is_stated(&world.tiers, HERE));
        run_story_until(|world| story(world, gate_dies), change, is_stated);
        run_story_until(known, change, is_stated);
    }
}
