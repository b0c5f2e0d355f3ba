//! Finds nodes and tasks in a directory. Pure.
//!
//! Invariant: never changes the directory. Nodes and tasks are sorted, so lookups are binary searches.

use std::collections::BTreeSet;

use holdfast_model::task::{Assignment, NodeName, NodeProfile, NodeStanding, Role, Task};

use super::control::Directory;

pub fn assignment<'a>(directory: &'a Directory, task: &Task) -> Option<&'a Assignment> {
    let at = directory.tasks.binary_search_by(|(candidate, _)| candidate.cmp(task)).ok()?;
    Some(&directory.tasks[at].1)
}

pub fn node<'a>(directory: &'a Directory, name: &NodeName) -> Option<&'a (NodeProfile, NodeStanding)> {
    let at = directory.nodes.binary_search_by(|(profile, _)| profile.name.cmp(name)).ok()?;
    Some(&directory.nodes[at])
}

/// Nodes with this role that are not lost.
pub fn not_lost(directory: &Directory, role: Role) -> impl Iterator<Item = &NodeProfile> {
    let may_answer = move |(profile, state): &&(NodeProfile, NodeStanding)| {
        *state != NodeStanding::Lost && profile.roles.contains(&role)
    };
    directory.nodes.iter().filter(may_answer).map(|(profile, _)| profile)
}

/// The owner of that task, if there is one. Otherwise the node with that role.
///
/// Also one that is lost: no other can replace it, and perhaps only the active master cannot reach it.
pub fn store(directory: &Directory) -> Option<&NodeProfile> {
    if let Some(task) = assignment(directory, &Task::Store) {
        return node(directory, task.owner.as_ref()?).map(|(profile, _)| profile);
    }
    let stores = directory.nodes.iter().filter(|(profile, _)| profile.roles.contains(&Role::Store));
    stores.min_by_key(|(_, state)| *state == NodeStanding::Lost).map(|(profile, _)| profile)
}

/// The addresses of the store, and of all nodes that are not lost.
pub fn addresses(directory: &Directory) -> BTreeSet<String> {
    let nodes = directory.nodes.iter().filter(|(_, state)| *state != NodeStanding::Lost);
    nodes.map(|(profile, _)| profile).chain(store(directory)).filter_map(|profile| profile.listen.clone()).collect()
}
