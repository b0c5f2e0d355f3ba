//! Named scenarios with a known end, each under several random schedules.
//!
//! Invariant: the checkers check stories as they check random runs.

mod answers_go_on;
mod cache_comes_back_empty;
mod dead_gate_leaves_a_gap;
mod every_tier_is_down;
mod extremes_run_short;
mod group_vanishes;
mod hot_is_away;
mod inherited_columns;
mod kv_is_away_for_long;
mod kv_is_bypassed;
mod kv_is_full;
mod kv_lost_writes;
mod masters;
mod mq_forgets_too_early;
mod mq_is_away;
mod neither_hot_nor_cache;
mod own_rows;
mod push_lost;
mod store_is_away;
mod store_moves;
mod torn_snapshot;
mod two_owners_emit;
mod unfit_nodes;
mod what_survives;
mod zombie_owner;

use holdfast::model::id::PartitionId;
use holdfast::slave::partition::Partition;
use holdfast::slave::partition::phase::PartitionPhase;
use holdfast::tiers::cold::PartitionFiles;

use crate::assigner::{Kind, Task};
use crate::calls::{ActorId, Tier};
use crate::plan::Plan;
use crate::tiers::now;
use crate::world::{NEVER_MS, Outcome, Role, World};

const HERE: PartitionId = PartitionId(0);
const OWNER: Task = Task { kind: Kind::Slave, partition: HERE };
const GATE: Task = Task { kind: Kind::Gate, partition: HERE };

/// Runs a story under several schedules. Each run must end with everything exact.
fn run_story(story: impl Fn(&mut World), change: impl Fn(&mut Plan)) {
    run_story_until(story, change, |world| {
        let outcome: Outcome = world.settle().unwrap_or_else(|broken| panic!("{broken:?}"));
        assert!(outcome.tally.exact > 0, "nobody got an exact answer");
    });
}

fn run_story_until(story: impl Fn(&mut World), change: impl Fn(&mut Plan), end: impl Fn(&mut World)) {
    for seed in 0..12 {
        let mut plan = Plan::calm();
        change(&mut plan);
        let mut world = World::with_plan(seed, plan);
        story(&mut world);
        end(&mut world);
    }
}

impl World {
    fn advance(&mut self, span_ms: i64) {
        self.run_for(span_ms).unwrap_or_else(|broken| panic!("{broken:?}"));
    }

    fn owner_now(&self, task: Task) -> ActorId {
        self.owner(task).expect("somebody owns it")
    }

    fn slave(&self, id: ActorId) -> &Partition {
        match self.actors.get(&id).map(|actor| &actor.role) {
            Some(Role::Slave { core, .. }) => core,
            _ => panic!("actor {id} is no living slave"),
        }
    }

    fn is_fenced(&self, id: ActorId) -> bool {
        matches!(self.slave(id).phase(), PartitionPhase::Fenced { .. })
    }

    /// Ends one actor, not its node.
    fn kill(&mut self, task: Task) {
        let id = self.owner_now(task);
        self.end_actor(id);
    }

    /// Ends slave and gate, and empties kv.
    fn lose_state(&mut self) {
        self.kill(OWNER);
        self.kill(GATE);
        // Until no call is on its way.
        self.advance(10);
        self.tiers.kv.clear(HERE);
        self.lost(Tier::Kv);
    }

    /// Removes the copy of the partition's snapshot.
    fn lose_copy(&mut self) {
        let copies = now(self.tiers.cold.files(HERE, "saved-state".into())).expect("it is in memory");
        now(self.tiers.cold.remove_files(HERE, copies)).expect("it is in memory");
    }

    /// Assigns gate and slave to other nodes.
    fn assign_both_again(&mut self) {
        self.assign_to(GATE, 1);
        self.assign_to(OWNER, 3);
    }

    fn lost(&mut self, tier: Tier) {
        // Cold loses its files of all partitions at once.
        for partition in crate::shop::partitions().filter(|partition| *partition == HERE || tier == Tier::Cold) {
            self.checkers.lost(&self.tiers, tier, partition);
        }
    }
}

/// No changes but the story's own.
fn without_changes(plan: &mut Plan) {
    (plan.push_every_ms, plan.capture_every_ms) = (NEVER_MS, NEVER_MS);
}
