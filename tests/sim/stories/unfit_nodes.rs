//! A node that lives and cannot do its work loses it, until the cause is gone.

use super::*;
use crate::bugs::Bug;
use crate::world::{Link, Node};

/// With the bug, the task stays where it is.
fn assert_moves(task: Task, bug: Bug, words: &str, set_fault: impl Fn(&mut Node, bool)) {
    for bug in [None, Some(bug)] {
        let story = |world: &mut World| {
            world.bug = bug;
            world.advance(8_000);
            let node = world.actors[&world.owner_now(task)].node;
            set_fault(&mut world.nodes[node], true);
            world.advance(9_000);
            let is_named = world.control().members[&node].trouble.as_ref().is_some_and(|it| it.contains(words));
            let has_moved = world.actors[&world.owner_now(task)].node != node;
            assert_eq!([is_named, has_moved], [bug.is_none(); 2]);
            set_fault(&mut world.nodes[node], false);
            world.advance(12_000);
            assert_eq!(world.control().members[&node].trouble, None);
        };
        run_story(story, |plan| {
            plan.give_masters();
            plan.reports_fitness = true;
        });
    }
}

#[test]
fn i15_a_node_whose_clock_is_off_is_named_and_loses_its_tasks() {
    assert_moves(OWNER, Bug::ClockTrusted, "3 s ahead", |node, is_on| {
        node.clock_off_ms = if is_on { 3_000 } else { 0 }
    });
}

#[test]
fn i16_a_node_that_cannot_reach_kv_is_named_and_loses_its_tasks() {
    assert_moves(GATE, Bug::CutOffUnreported, "cannot reach kv", |node, is_on| {
        node.links[Tier::Kv as usize] = if is_on { Link::Cut } else { Link::Good };
    });
}
