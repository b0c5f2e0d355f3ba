//! One part fails at a time: queries are answered all the time, and most of them exactly (I7).

use std::collections::BTreeSet;

use super::*;
use crate::calls::TIERS;
use crate::control::trouble::CONTROL_FAULTS;
use crate::faults::{FAULTS, Fault};
use crate::plan::Plan;

/// The numbers of all answers, exact ones, and ones without results, during `span_ms`.
fn answers(world: &mut World, span_ms: i64) -> (u64, u64, u64) {
    let before = world.tally.clone();
    world.advance(span_ms);
    let now = &world.tally;
    (now.answers - before.answers, now.exact - before.exact, now.unknown - before.unknown)
}

fn with_many_queries(plan: &mut Plan) {
    // Queries use the cache if they can. No capture, which would need time to fill the gaps of an outage of mq.
    (plan.ask_every_ms, plan.skip_cache_percent, plan.capture_every_ms) = (20, 0, NEVER_MS);
}

#[test]
fn i7_queries_are_answered_without_any_one_tier() {
    run_story(
        |world| {
            world.advance(2_000);
            for tier in TIERS {
                world.tiers.set_up(tier, false);
                world.break_waits();
                let (asked, exact, unknown) = answers(world, 2_500);
                assert!(asked > 50 && unknown == 0, "{tier:?}: {unknown} of {asked}");
                assert!(exact * 2 > asked, "{tier:?}: {exact} of {asked}");
                world.tiers.set_up(tier, true);
                world.advance(6_000);
            }
        },
        |plan| {
            with_many_queries(plan);
            // Without cold, updates of older rows wait and answers say so: that has a story of its own.
            plan.replaces_percent = 0;
        },
    );
}

#[test]
fn i7_without_gates_or_owners_the_last_results_stay() {
    for task in [OWNER, GATE] {
        run_story(
            |world| {
                world.advance(2_000);
                world.kill(task);
                let (asked, exact, unknown) = answers(world, 3_000);
                assert!(asked > 50 && unknown == 0 && exact * 2 > asked, "{task:?}: {exact}, {unknown} of {asked}");
                world.assign(task);
            },
            with_many_queries,
        );
    }
}

#[test]
fn i7_queries_are_answered_during_any_single_fault() {
    for (faults, has_masters) in [(FAULTS, false), (CONTROL_FAULTS, true)] {
        let faults: BTreeSet<Fault> = faults.iter().copied().filter(|fault| *fault != Fault::SeveralDown).collect();
        for fault in faults {
            run_story(
                |world| {
                    world.advance(3_000);
                    world.make(fault);
                    let (asked, exact, unknown) = answers(world, 10_000);
                    assert!(asked > 200 && unknown == 0, "{fault:?}: {unknown} of {asked}");
                    assert!(exact * 2 > asked, "{fault:?}: {exact} of {asked}");
                },
                |plan| {
                    with_many_queries(plan);
                    if fault == Fault::ColdEmptied {
                        // The latest rows of keys are in cold, and nowhere else.
                        plan.replaces_percent = 0;
                    }
                    if has_masters {
                        plan.give_masters();
                    }
                },
            );
        }
    }
}
