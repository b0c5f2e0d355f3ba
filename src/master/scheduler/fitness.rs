//! Decides which nodes should not work in which roles: their clock is off, their disk is full or hangs, or they are cut off from a tier or one
//! of its servers. A node that is cut off from a source is unfit for that source alone. Pure.
//!
//! Invariant: tasks and clients are sent away from a node only if a fit one can take them. The exception is a clock that is far off
//! (design I15, I16).

use std::collections::BTreeMap;

use holdfast_model::clock_standing::ClockVote;
use holdfast_model::incident::{IncidentKind, UNFIT_NODES};
use holdfast_model::mode::Tier;
use holdfast_model::report::{CLOCK_OFF_MAX_MS, Endpoint};
use holdfast_model::task::{BootId, NodeName, NodeStanding, Role, Task};
use holdfast_net::control::{ClockReading, FromMaster};

use super::clocks::{self, NodeClocks};
use super::events::GroupView;
use super::node_sessions::{FRESH_MS, NodeSessions};
use super::plan::{BarredOwner, Unfit};
use super::tier_access::{EndpointAccess, TierAccess};
use crate::alerts::alarms::{Condition, listed};
use crate::catalog::ClusterCatalog;

/// Between two attempts of an unfit master to hand over.
const STEP_ASIDE_MS: i64 = 10_000;

#[derive(Debug, Default)]
pub struct Fitness {
    /// Since when this master is active.
    since_ms: i64,
    next_step_aside_ms: i64,
    clocks: NodeClocks,
    tiers: TierAccess,
    endpoints: EndpointAccess,
    unfit: Vec<Unfit>,
    barred: Vec<BarredOwner>,
    /// `unfit` or `barred` is other than at the last call for a plan.
    has_changed: bool,
    reasons: BTreeMap<NodeName, String>,
}

impl Fitness {
    pub fn new(now_ms: i64) -> Self {
        Self { since_ms: now_ms, ..Self::default() }
    }

    pub fn unfit(&self) -> &[Unfit] {
        &self.unfit
    }

    pub fn barred(&self) -> &[BarredOwner] {
        &self.barred
    }

    pub fn read_clock(&mut self, now_ms: i64, process: (NodeName, BootId), reading: ClockReading) {
        self.clocks.read(now_ms, process, reading);
    }

    /// Returns whether tasks may have to move.
    pub fn update(&mut self, now_ms: i64, catalog: &ClusterCatalog, sessions: &NodeSessions) -> bool {
        self.clocks.compare(catalog, |node, boot| sessions.session(node, boot).is_some());
        self.tiers.update(now_ms, catalog, sessions);
        let before = std::mem::take(&mut self.unfit);
        self.reasons.clear();
        for (node, tier) in self.tiers.cut_off() {
            // Gates read their seeds from the bucket.
            let is_bucket = *tier == Tier::Cold;
            let roles = Role::ALL
                .into_iter()
                .filter(|role| role.uses(*tier) || is_bucket && matches!(role, Role::Store | Role::Gate));
            self.unfit.extend(roles.map(|role| Unfit { node: node.clone(), role, is_last_resort: true }));
            let reason = match is_bucket {
                true => format!("{node} cannot use the bucket, and others can: check its network, keys and disk"),
                false => format!("{node} cannot reach {}, and others can: check its network", tier.name()),
            };
            self.reasons.entry(node.clone()).or_insert(reason);
        }
        self.judge_endpoints(now_ms, catalog, sessions);
        for (node, error) in self.clocks.wrong() {
            let is_last_resort = error.process_ms.saturating_abs() <= CLOCK_OFF_MAX_MS;
            self.unfit.extend(Role::ALL.map(|role| Unfit { node: node.clone(), role, is_last_resort }));
            self.reasons.insert(node.clone(), clocks::describe(node, error));
        }
        self.has_changed |= self.unfit != before;
        self.has_heard_all(now_ms, catalog) && std::mem::take(&mut self.has_changed)
    }

    fn judge_endpoints(&mut self, now_ms: i64, catalog: &ClusterCatalog, sessions: &NodeSessions) {
        self.endpoints.update(now_ms, catalog, sessions);
        let before = std::mem::take(&mut self.barred);
        for (node, endpoint) in self.endpoints.cut_off() {
            let roles: Vec<Role> = match endpoint {
                Endpoint::Source(source) => {
                    self.barred.push(BarredOwner { node: node.clone(), task: Task::Capture(source.clone()) });
                    continue;
                }
                Endpoint::Server { tier, .. } => Role::ALL.into_iter().filter(|role| role.uses(*tier)).collect(),
                Endpoint::Disk => vec![Role::Store, Role::Capture, Role::Slave],
            };
            self.unfit.extend(roles.into_iter().map(|role| Unfit { node: node.clone(), role, is_last_resort: true }));
            self.reasons.entry(node.clone()).or_insert_with(|| describe(node, endpoint));
        }
        self.has_changed |= self.barred != before;
    }

    /// The answer to a node's reading of its clock.
    pub fn verdict(&self, now_ms: i64, catalog: &ClusterCatalog, node: &NodeName, reading: ClockReading) -> FromMaster {
        let is_right = self.has_heard_all(now_ms, catalog) && self.clocks.agrees(now_ms, reading);
        let roles = catalog.node(node).into_iter().flat_map(|it| &it.profile.roles);
        let has_substitutes = roles
            .filter(|role| matches!(role, Role::Gate | Role::Query))
            .all(|role| self.are_fit(catalog, *role).any(|is_fit| is_fit));
        let trouble = self.reasons.get(node).filter(|_| has_substitutes).cloned();
        FromMaster::Fitness { confirmed_ms: is_right.then_some(reading.machine_ms), trouble }
    }

    /// Goes ahead of the verdict. A clock confirms itself only if the cluster has no other node, running or not.
    pub fn clock_vote(
        &self,
        now_ms: i64,
        group: &GroupView<'_>,
        me: &NodeName,
        node: &NodeName,
        reading: ClockReading,
    ) -> FromMaster {
        let is_only_node =
            node == me && group.masters.addresses.len() <= 1 && group.catalog.nodes().all(|it| it.profile.name == *me);
        let vote = match is_only_node {
            true => ClockVote::Agreed { cluster_ms: reading.process_ms },
            false => self.clocks.vote(now_ms, node, self.has_heard_all(now_ms, group.catalog)),
        };
        FromMaster::ClockVote { read_ms: reading.process_ms, vote }
    }

    /// Is this master the only unfit one of several? Otherwise the next might be no better.
    pub fn should_step_aside(&mut self, now_ms: i64, catalog: &ClusterCatalog, me: &NodeName) -> bool {
        let masters = || self.are_fit(catalog, Role::Master);
        let is_due = self.reasons.contains_key(me)
            && now_ms >= self.next_step_aside_ms
            && masters().count() > 1
            && masters().filter(|is_fit| !is_fit).count() == 1;
        if is_due {
            self.next_step_aside_ms = now_ms + STEP_ASIDE_MS;
        }
        is_due
    }

    pub fn condition(&self) -> Condition {
        let sources = self.endpoints.cut_off().filter(|(_, endpoint)| matches!(endpoint, Endpoint::Source(_)));
        let sources: Vec<String> = sources.map(|(node, endpoint)| describe(node, endpoint)).collect();
        let reasons: Vec<&String> = self.reasons.values().chain(&sources).collect();
        let text = (!reasons.is_empty()).then(|| format!("{}. Tasks go to other nodes meanwhile", listed(&reasons)));
        let (kind, subject) = (IncidentKind::Other, UNFIT_NODES.to_owned());
        Condition { kind, subject, text, opens_after_ms: 1_500, closes_after_ms: FRESH_MS }
    }

    /// The first clock that a new active master hears of would be a majority.
    fn has_heard_all(&self, now_ms: i64, catalog: &ClusterCatalog) -> bool {
        let mut living = catalog.nodes().filter(|node| node.state != NodeStanding::Lost);
        now_ms - self.since_ms >= FRESH_MS
            || living.all(|node| self.clocks.knows(&node.profile.name, node.profile.boot))
    }

    /// For each living node with this role.
    fn are_fit(&self, catalog: &ClusterCatalog, role: Role) -> impl Iterator<Item = bool> {
        let nodes =
            catalog.nodes().filter(move |it| it.state == NodeStanding::Alive && it.profile.roles.contains(&role));
        nodes.map(|node| !self.reasons.contains_key(&node.profile.name))
    }
}

/// Webhooks get this text, so it has no address.
fn describe(node: &NodeName, endpoint: &Endpoint) -> String {
    let what = match endpoint {
        Endpoint::Server { tier, .. } => format!("a server of {} (`holdfast status -o json` names it)", tier.name()),
        Endpoint::Source(source) => format!("the source {source}"),
        Endpoint::Disk => {
            return format!(
                "{node} cannot write to its data folder, or only slowly: free space there, or replace the disk"
            );
        }
    };
    format!("{node} cannot reach {what}, and others can: check its network and its login")
}

#[cfg(test)]
#[path = "fitness_tests.rs"]
mod tests;
