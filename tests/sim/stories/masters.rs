//! Failures of masters and nodes: who owns which task afterwards, under which epoch, and whether answers stay exact.

use holdfast::model::id::Epoch;

use super::*;
use crate::control::members::to_model;
use crate::control::wires::Wires;
use crate::control::{Event, MASTERS};
use crate::world::NodeId;

fn with_masters(plan: &mut Plan) {
    plan.give_masters();
    plan.push_every_ms = 150;
}

/// Runs a story that begins with a settled cluster, and ends with everything exact.
fn run_masters_story(story: impl Fn(&mut World)) {
    run_story(
        |world| {
            world.advance(4_000);
            assert_eq!(world.unsettled(), None);
            story(world);
        },
        with_masters,
    );
}

fn all_tasks() -> Vec<Task> {
    let both = |partition| [Kind::Gate, Kind::Slave].map(|kind| Task { kind, partition });
    crate::shop::partitions().flat_map(both).collect()
}

impl World {
    fn active(&self) -> NodeId {
        self.active_master().expect("one is active")
    }

    fn epoch_of(&self, task: Task) -> Epoch {
        let control = self.control.as_ref().expect("it has masters");
        control.watch.catalog.task(&to_model(task)).expect("it is given out").epoch
    }

    fn epochs(&self) -> Vec<Epoch> {
        all_tasks().into_iter().map(|task| self.epoch_of(task)).collect()
    }

    fn node_that_owns(&self, task: Task) -> NodeId {
        self.actors[&self.owner_now(task)].node
    }

    fn wires(&mut self) -> &mut Wires {
        &mut self.control().wires
    }

    /// Cuts a node off from others, in both directions.
    fn cut_off_from(&mut self, node: NodeId, others: &[NodeId], for_ms: i64) {
        for other in others.iter().filter(|other| **other != node) {
            self.cut(node, *other, for_ms);
            self.cut(*other, node, for_ms);
        }
    }

    /// Checks that rows are accepted and answers are exact, while no task moves.
    fn assert_unaffected(&mut self, span_ms: i64) {
        let (epochs, before) = (self.epochs(), self.tally.clone());
        self.advance(span_ms);
        let (asked, exact) = (self.tally.answers - before.answers, self.tally.exact - before.exact);
        assert_eq!(self.epochs(), epochs, "a task has moved");
        assert!(asked > 0 && exact * 4 > asked * 3, "{exact} of {asked} are exact");
        assert!(self.tally.accepted > before.accepted, "rows are taken in");
    }
}

#[test]
fn a_task_has_one_owner_after_the_active_master_crashed_during_its_handover() {
    run_masters_story(|world| {
        let (owner, epoch) = (world.node_that_owns(OWNER), world.epoch_of(OWNER));
        let asked = world.tally.handovers;
        world.control_after(0, Event::Drain { node: owner, draining: true });
        while world.tally.handovers == asked {
            world.advance(1);
        }
        // The request to release may or may not reach the owner.
        let more_ms = world.random.between(0, 4);
        world.advance(more_ms);
        let active = world.active();
        world.crash(active);
        world.advance(8_000);
        assert_ne!(world.node_that_owns(OWNER), owner);
        assert!(world.epoch_of(OWNER) > epoch);
        assert!(!world.actors_on(owner).iter().any(|id| matches!(world.actors[id].role, Role::Slave { .. })));
    });
}

#[test]
fn two_masters_decide_without_the_third_and_the_third_cannot() {
    for is_active in [true, false] {
        run_masters_story(|world| {
            let active = world.active();
            let alone = if is_active { active } else { *MASTERS.iter().find(|it| **it != active).expect("three") };
            world.cut_off_from(alone, &MASTERS, 6_000);
            world.advance(3_000);
            let now = world.active();
            assert_ne!(now, alone);
            assert_eq!(now == active, !is_active, "who leads two of three goes on, who leads himself does not");
            let owner = world.node_that_owns(OWNER);
            world.control_after(0, Event::Drain { node: owner, draining: true });
            world.advance(2_500);
            assert_ne!(world.node_that_owns(OWNER), owner, "the two decide");
            world.advance(3_000);
        });
    }
}

#[test]
fn i5_a_paused_slave_that_was_replaced_changes_nothing_later() {
    run_masters_story(|world| {
        let (zombie, node) = (world.owner_now(OWNER), world.node_that_owns(OWNER));
        world.stop_for(node, 4_000);
        world.advance(3_500);
        assert_ne!(world.node_that_owns(OWNER), node, "it was silent for too long");
        assert!(world.actors.contains_key(&zombie), "it does not know");
        let heir = world.owner_now(OWNER);
        assert!(*world.slave(heir).phase() == PartitionPhase::Counting);
        world.advance(4_000);
        assert!(!world.actors.contains_key(&zombie), "it has learned of its successor, and ended");
        assert_eq!(world.unsettled(), None);
    });
}

#[test]
fn a_replaced_master_that_does_not_know_it_moves_nothing() {
    run_masters_story(|world| {
        let deposed = world.active();
        // It is paused. Nodes keep their connections to it, and another master is elected.
        world.stop_for(deposed, 2_000);
        world.advance(1_990);
        assert_ne!(world.active(), deposed);
        // When it goes on, all waiting messages arrive at once, and its own have an old term.
        world.assert_unaffected(3_000);
        assert_ne!(world.active(), deposed);
    });
}

#[test]
fn i7_without_any_master_data_flow_and_no_task_moves() {
    run_masters_story(|world| {
        let first = *world.random.pick(&MASTERS);
        MASTERS.iter().for_each(|node| world.stop_until_revived(*node));
        world.assert_unaffected(5_000);
        // The first master that returns has no majority, so nothing moves.
        world.revive(first);
        world.assert_unaffected(3_000);
        MASTERS.iter().for_each(|node| world.revive(*node));
        world.assert_unaffected(6_000);
        assert_eq!(world.unsettled(), None, "nothing was lost, and nothing moved");
    });
}

#[test]
fn i4_rows_wait_while_the_gate_cannot_reach_the_stand_in_for_kv() {
    run_masters_story(|world| {
        world.tiers.set_up(Tier::Kv, false);
        world.bypass(true);
        world.advance(1_500);
        let [gate, node] = [GATE, OWNER].map(|task| world.node_that_owns(task));
        world.cut_off_from(gate, &[node], 3_000);
        // What is there already may wait for the archive.
        world.advance(600);
        let counted = |world: &World| world.slave(world.owner_now(OWNER)).rows_applied();
        let (before, epochs) = (counted(world), world.epochs());
        world.advance(2_300);
        assert_eq!(counted(world), before, "nothing gets there");
        world.advance(3_000);
        assert!(counted(world) > before + 5, "all that waited is there");
        assert_eq!(world.epochs(), epochs, "masters reach both, and move nothing");
        world.tiers.set_up(Tier::Kv, true);
        world.bypass(false);
    });
}

#[test]
fn a_restarted_node_gets_new_epochs() {
    run_masters_story(|world| {
        let (node, epoch) = (world.node_that_owns(OWNER), world.epoch_of(OWNER));
        let boot = world.life_of(node);
        world.stop_until_revived(node);
        let down_ms = world.random.between(0, 600);
        world.advance(down_ms);
        world.revive(node);
        world.advance(6_000);
        assert!(world.epoch_of(OWNER) > epoch, "a new process gets new epochs");
        assert_ne!(world.life_of(node), boot);
        assert_eq!(world.unsettled(), None);
    });
}

#[test]
fn a_drained_node_has_no_tasks_and_gets_its_share_again_later() {
    run_masters_story(|world| {
        let node = world.node_that_owns(OWNER);
        world.control_after(0, Event::Drain { node, draining: true });
        let epochs = world.epochs();
        world.advance(3_000);
        assert!(world.control().members[&node].task_runs.is_empty());
        assert_ne!(world.epochs(), epochs);
        assert_eq!(world.unsettled(), None);
        world.control_after(0, Event::Drain { node, draining: false });
        world.advance(2_000);
        assert!(world.wires().cut.is_empty());
    });
}

impl World {
    fn stop_for(&mut self, node: NodeId, for_ms: i64) {
        self.nodes[node].stopped_until_ms = self.now_ms + for_ms;
        self.close_all_if_silent(node);
    }

    /// Crashes a node, which stays down until `revive`.
    pub fn stop_until_revived(&mut self, node: NodeId) {
        self.nodes[node].is_up = false;
        for id in self.actors_on(node) {
            self.end_actor(id);
        }
        self.end_process(node);
    }

    pub fn revive(&mut self, node: NodeId) {
        self.repair(crate::faults::Repair::Start(node));
    }
}
