//! Makes what the active master publishes: the directory for nodes, and the cluster's state for people.
//!
//! Invariant: a directory is complete and follows from the catalog alone. Reports of nodes are part of the state only.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::cluster_record::era;
use holdfast_model::mode::Tier;
use holdfast_model::task::{Assignment, NodeName, Task};
use holdfast_net::control::{ClusterState, Directory, DirectoryDefinitions, MasterStatus, NodeStatus};

use super::events::GroupView;
use super::node_sessions::NodeSessions;
use crate::alerts::history::History;
use crate::catalog::PushedRows;

/// The part of a directory's version that is the index in the log.
const INDEX_BITS: u32 = 40;

pub fn directory(group: &GroupView<'_>) -> Directory {
    Directory {
        version: era(group.catalog.last_epoch()) << INDEX_BITS | group.index,
        cluster_version: group.catalog.cluster_version(),
        cluster_id: group.catalog.cluster_id(),
        term: group.term,
        nodes: group.catalog.nodes().map(|node| (node.profile.clone(), node.state)).collect(),
        tasks: group.catalog.tasks().map(|(task, assignment)| (task.clone(), assignment.clone())).collect(),
        modes: Tier::ALL.iter().map(|tier| (*tier, group.catalog.tier(*tier).mode)).collect(),
        holds: Tier::ALL.iter().filter_map(|tier| group.catalog.tier(*tier).hold(*tier)).collect(),
        masters: group.masters.addresses.values().cloned().collect(),
        deleted_keys: group.catalog.deleted_keys().clone(),
        push_history: group.catalog.push_history().clone(),
        tables_since: group.catalog.tables_since().iter().filter(|it| *it.1 > 0).map(|it| (*it.0, *it.1)).collect(),
        definitions: group.catalog.definition_text().map(|known| DirectoryDefinitions {
            version: group.catalog.definitions().version,
            since: known.since,
            text: known.text.clone(),
        }),
        adding_tables: {
            let known = Some(group.catalog.pushed_rows()).filter(|tables| !tables.is_empty());
            known.map(|tables| tables.iter().filter(|it| *it.1 == PushedRows::Add).map(|it| it.0.clone()).collect())
        },
    }
}

/// `me` is the node of this master. `required` tasks are listed even if they have never had an owner.
pub fn state(
    now_ms: i64,
    me: &NodeName,
    group: &GroupView<'_>,
    sessions: &NodeSessions,
    history: &History,
    required: &BTreeSet<Task>,
    history_after_ms: i64,
) -> ClusterState {
    let node = |node: &crate::catalog::NodeRecord| {
        let heard = sessions.last_heard(&node.profile.name).filter(|heard| heard.boot == node.profile.boot);
        NodeStatus {
            profile: node.profile.clone(),
            state: node.state,
            since_ms: node.since_ms,
            heard_ms: heard.map(|heard| heard.at_ms),
            report: heard.and_then(|heard| heard.report.clone()),
        }
    };
    let incidents = group.catalog.incidents();
    let past: Vec<_> = incidents.past().collect();
    let unassigned = Assignment { owner: None, standby: None, epoch: 0 };
    let mut tasks: BTreeMap<_, _> = required.iter().map(|task| (task.clone(), unassigned.clone())).collect();
    tasks.extend(group.catalog.tasks().map(|(task, assignment)| (task.clone(), assignment.clone())));
    ClusterState {
        at_ms: now_ms,
        active: Some(me.clone()),
        term: group.term,
        version: group.index,
        nodes: group.catalog.nodes().map(node).collect(),
        tasks: tasks.into_iter().collect(),
        tiers: Tier::ALL.iter().map(|tier| (*tier, group.catalog.tier(*tier).clone())).collect(),
        masters: masters(me, group),
        incidents: incidents.open().chain(past.into_iter().rev()).cloned().collect(),
        history: history.after(history_after_ms),
    }
}

pub(super) fn masters(me: &NodeName, group: &GroupView<'_>) -> Vec<MasterStatus> {
    let node_at = |address: &str| {
        let is_it = |node: &&crate::catalog::NodeRecord| node.profile.listen.as_deref() == Some(address);
        group.catalog.nodes().find(is_it).map(|node| node.profile.name.clone())
    };
    let status = |(id, address): (&u64, &String)| MasterStatus {
        id: *id,
        address: address.clone(),
        node: if *id == group.me { Some(me.clone()) } else { node_at(address) },
        is_active: *id == group.me,
        votes: group.masters.voters.contains(id),
        reachable: group.is_reachable(*id),
    };
    group.masters.addresses.iter().map(status).collect()
}
