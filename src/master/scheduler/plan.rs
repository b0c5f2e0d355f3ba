//! Compares the catalog's assignments with the best placement, and returns the moves between the two. Pure.
//!
//! Invariant: after a plan was applied, the next one is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::id::PartitionId;
use holdfast_model::task::{NodeName, NodeStanding, Role, Task};

use super::placement::{Candidate, Placement, PlacementTask, place};
use crate::catalog::command::{Move, NodeProfile};
use crate::catalog::{ClusterCatalog, NodeRecord};

/// What a plan has to consider beside the catalog.
#[derive(Debug, Clone, Copy, Default)]
pub struct Situation<'a> {
    /// Nodes that this command or the next ones will declare lost.
    pub lost: &'a [NodeName],
    /// The node that joins with the same command.
    pub joining: Option<&'a NodeProfile>,
    /// Loads within this share of the average are left alone.
    pub slack_percent: u32,
    pub unfit: &'a [Unfit],
    pub barred: &'a [BarredOwner],
}

/// A node that should not have one task, unless no other node can.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BarredOwner {
    pub node: NodeName,
    pub task: Task,
}

/// A node that should not work in a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfit {
    pub node: NodeName,
    pub role: Role,
    /// It is better than no node.
    pub is_last_resort: bool,
}

impl Unfit {
    pub fn is(&self, node: &NodeName, role: Role) -> bool {
        self.node == *node && self.role == role
    }
}

/// The tasks that a cluster always has.
pub fn standing_tasks(partitions: u16, sources: &[Arc<str>]) -> BTreeSet<Task> {
    let both = |partition| [Task::Gate(PartitionId(partition)), Task::Compute(PartitionId(partition))];
    let captures = sources.iter().cloned().map(Task::Capture);
    (0..partitions).flat_map(both).chain(captures).collect()
}

/// The moves that place all `required` tasks and all tasks of the catalog. `weight` is a task's load in any unit; 1 for
/// all if it is unknown.
pub fn plan(
    catalog: &ClusterCatalog,
    required: &BTreeSet<Task>,
    weight: impl Fn(&Task) -> u64,
    situation: Situation<'_>,
) -> Vec<Move> {
    // Tasks are balanced among those that have the same candidates.
    let mut groups: BTreeMap<(Role, Vec<&NodeName>), Vec<&Task>> = BTreeMap::new();
    // A cluster without query nodes does not miss it, so it is not required.
    let analysis = [Task::ANALYSIS];
    let tasks: BTreeSet<&Task> =
        required.iter().chain(&analysis).chain(catalog.tasks().map(|(task, _)| task)).collect();
    for task in tasks {
        let barred = situation.barred.iter().filter(|it| it.task == *task).map(|it| &it.node).collect();
        groups.entry((task.role(), barred)).or_default().push(task);
    }
    let mut moves = Vec::new();
    for ((role, barred), tasks) in groups {
        let mut profiles = candidates(catalog, role, situation);
        if profiles.iter().any(|it| !barred.contains(&&it.name)) {
            profiles.retain(|it| !barred.contains(&&it.name));
        }
        moves.extend(plan_group(catalog, &profiles, &tasks, &weight, situation));
    }
    moves
}

fn candidates<'a>(catalog: &'a ClusterCatalog, role: Role, situation: Situation<'a>) -> Vec<&'a NodeProfile> {
    let is_joining = |name: &NodeName| situation.joining.is_some_and(|joining| joining.name == *name);
    let stays = |node: &&NodeRecord| {
        matches!(node.state, NodeStanding::Alive | NodeStanding::Suspect)
            && !situation.lost.contains(&node.profile.name)
            && !is_joining(&node.profile.name)
    };
    let mut profiles: Vec<&NodeProfile> = catalog.nodes().filter(stays).map(|node| &node.profile).collect();
    let is_draining = |profile: &&NodeProfile| {
        let node = catalog.node(&profile.name);
        node.is_some_and(|node| node.state == NodeStanding::Draining && node.profile.boot == profile.boot)
    };
    profiles.extend(situation.joining.filter(|joining| !is_draining(joining)));
    profiles.retain(|profile| profile.roles.contains(&role));
    let faults = |profile: &'a NodeProfile| situation.unfit.iter().filter(move |it| it.is(&profile.name, role));
    let is_any_fit = profiles.iter().any(|profile| faults(profile).next().is_none());
    profiles.retain(|profile| faults(profile).all(|fault| fault.is_last_resort && !is_any_fit));
    profiles.sort_by(|a, b| a.name.cmp(&b.name));
    profiles
}

fn plan_group(
    catalog: &ClusterCatalog,
    profiles: &[&NodeProfile],
    tasks: &[&Task],
    weight: &impl Fn(&Task) -> u64,
    situation: Situation<'_>,
) -> Vec<Move> {
    let index: BTreeMap<&NodeName, usize> = profiles.iter().enumerate().map(|(at, it)| (&it.name, at)).collect();
    // A restarted node has another boot id, and none of the tasks that its name still owns in the catalog.
    let is_new = |name: &NodeName| {
        let joining = situation.joining.filter(|joining| joining.name == *name);
        let before = catalog.node(name).map(|node| node.profile.boot);
        joining.is_some_and(|joining| Some(joining.boot) != before)
    };
    let held_by = |name: Option<&NodeName>| name.filter(|name| !is_new(name)).and_then(|name| index.get(name).copied());
    let placement_task = |task: &&Task| {
        let now = catalog.task(task);
        PlacementTask {
            weight: weight(task),
            owner: held_by(now.and_then(|now| now.owner.as_ref())),
            standby: held_by(now.and_then(|now| now.standby.as_ref())),
            wants_standby: task.has_standby(),
        }
    };
    let before: Vec<PlacementTask> = tasks.iter().map(placement_task).collect();
    let nodes: Vec<Candidate<'_>> =
        profiles.iter().map(|it| Candidate { host: it.host.as_deref(), weight: it.weight }).collect();
    let placed = place(&nodes, &before, situation.slack_percent);
    let name = |at: Option<usize>| at.map(|at| profiles[at].name.clone());
    let mut moves = Vec::new();
    for ((task, placed), before) in tasks.iter().zip(placed).zip(before) {
        let Placement { owner: Some(_), .. } = placed else { continue };
        let now = catalog.task(task);
        // A standby that is gone must be replaced in the catalog, too, even by none.
        let stays = now.is_some_and(|now| now.standby.is_none() || before.standby.is_some())
            && (placed.owner, placed.standby) == (before.owner, before.standby);

        if !stays {
            let expect = now.map_or(0, |now| now.epoch);
            let (owner, standby) = (name(placed.owner), name(placed.standby));
            moves.push(Move { task: (*task).clone(), expect, owner, standby });
        }
    }
    moves
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
