//! Decides when the cluster version rises. Pure.
//!
//! Invariant: it rises only while every node of the catalog and every master is connected and reads the new version, and none holds it.
//! A new cluster's tasks wait for it.

use holdfast_model::format::version::{ClusterVersion, UpgradeWait};
use holdfast_model::incident::{IncidentKind, OUTDATED_NODES};
use holdfast_model::task::NodeName;

use super::events::GroupView;
use super::node_sessions::{NodeSession, NodeSessions};
use super::overview;
use crate::alerts::alarms::{Condition, condition, listed};
use crate::catalog::ClusterCatalog;

/// The catalog forgets a node that has shut down. It may come back with the earlier release, or an operator may take it back there.
pub const GRACE_MS: i64 = 600_000;
/// An offer that was lost is repeated sooner.
const REFUSED_MS: i64 = 2_000;
/// A majority of a new cluster's masters waits so long for the others. Then it works without them, in the former version.
const FOUNDING_MS: i64 = 5_000;

#[derive(Debug, Default)]
pub struct Upgrade {
    /// For so long all nodes have been ready.
    ready_for_ms: i64,
    checked_ms: Option<i64>,
    /// It has no earlier release to go back to.
    is_new_cluster: bool,
    /// For so long this master has looked at the nodes.
    watched_for_ms: i64,
}

impl Upgrade {
    /// `catalog`: it was compared with the tiers.
    pub fn notice_new_cluster(&mut self, catalog: &ClusterCatalog) {
        self.is_new_cluster |= catalog.last_epoch() == 0;
    }

    /// To be called several times a second.
    pub fn is_due(&mut self, now_ms: i64, me: &NodeName, group: &GroupView<'_>, sessions: &NodeSessions) -> bool {
        // A clock that jumps must not end the grace period.
        let passed_ms = self.checked_ms.replace(now_ms).map_or(0, |before_ms| (now_ms - before_ms).clamp(0, 1_000));
        self.watched_for_ms += passed_ms;
        match self.wait(me, group, sessions) {
            Some(UpgradeWait::Grace { left_ms }) => {
                self.ready_for_ms += passed_ms;
                return left_ms == 0;
            }
            Some(UpgradeWait::Behind(_) | UpgradeWait::Held(_)) => self.is_new_cluster = false,
            Some(UpgradeWait::Absent(_)) | None => {}
        }
        self.ready_for_ms = 0;
        false
    }

    /// Must the first tasks wait for the version? Records of the former one lack checks, and outlast an owner that fails.
    pub fn is_awaited(&self, me: &NodeName, group: &GroupView<'_>, sessions: &NodeSessions) -> bool {
        group.catalog.last_epoch() == 0
            && match self.wait(me, group, sessions) {
                Some(UpgradeWait::Grace { .. }) => true,
                Some(UpgradeWait::Absent(_)) => self.watched_for_ms < FOUNDING_MS,
                Some(UpgradeWait::Behind(_) | UpgradeWait::Held(_)) | None => false,
            }
    }

    /// For a feature that needs the newest version.
    pub fn refusal(&self, me: &NodeName, group: &GroupView<'_>, sessions: &NodeSessions) -> String {
        let why = match self.wait(me, group, sessions) {
            Some(UpgradeWait::Behind(nodes)) => format!("waits for an upgrade of {}", listed(&nodes)),
            Some(UpgradeWait::Held(nodes)) => format!("is held back by [cluster] version of {}", listed(&nodes)),
            Some(UpgradeWait::Absent(nodes)) => format!("waits to hear from {}", listed(&nodes)),
            Some(UpgradeWait::Grace { .. }) | None => "has not begun yet".to_owned(),
        };
        format!("this needs cluster version {}, which {why}; see `holdfast status`", ClusterVersion::NEWEST)
    }

    /// `None`: the cluster has the newest version.
    pub fn wait(&self, me: &NodeName, group: &GroupView<'_>, sessions: &NodeSessions) -> Option<UpgradeWait> {
        let newest = ClusterVersion::NEWEST;
        if group.catalog.cluster_version() >= newest {
            return None;
        }
        let behind = names(sessions, |it| it.offer.reads < newest);
        let holding = names(sessions, |it| it.offer.configured.is_some_and(|version| version < newest));
        let absent = absent(me, group, sessions);
        let is_asked_for = sessions.processes().any(|it| it.offer.configured.is_some());
        Some(match () {
            () if !behind.is_empty() => UpgradeWait::Behind(behind),
            () if !holding.is_empty() => UpgradeWait::Held(holding),
            () if !absent.is_empty() => UpgradeWait::Absent(absent),
            () if is_asked_for || self.is_new_cluster => UpgradeWait::Grace { left_ms: 0 },
            () => UpgradeWait::Grace { left_ms: (GRACE_MS - self.ready_for_ms).max(0) },
        })
    }
}

fn names(sessions: &NodeSessions, is_meant: impl Fn(&NodeSession) -> bool) -> Vec<String> {
    sorted(sessions.processes().filter(|it| is_meant(it)).map(|it| it.node.to_string()).collect())
}

fn sorted(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}

fn absent(me: &NodeName, group: &GroupView<'_>, sessions: &NodeSessions) -> Vec<String> {
    let nodes = group.catalog.nodes().map(|node| &node.profile.name).chain([me]);
    let nodes = nodes.filter(|node| sessions.session_of(group.catalog, node).is_none()).map(NodeName::to_string);
    let masters = overview::masters(me, group).into_iter().filter(|master| master.node.is_none());
    sorted(nodes.chain(masters.map(|master| master.address)).collect())
}

/// Processes that may not join, since they cannot read what the others write.
pub fn outdated_nodes(catalog: &ClusterCatalog, sessions: &NodeSessions) -> Condition {
    let version = catalog.cluster_version();
    let has_joined = |it: &NodeSession| catalog.node(&it.node).is_some_and(|node| node.profile.boot == it.boot);
    let refused = names(sessions, |it| it.offer.reads < version && !has_joined(it));
    let text =
        || format!("{} cannot read cluster version {version}, and may not join before an upgrade", listed(&refused));
    condition(IncidentKind::Other, OUTDATED_NODES, REFUSED_MS, (!refused.is_empty()).then(text))
}

#[cfg(test)]
#[path = "upgrade_tests.rs"]
mod tests;
