//! What the status says of the cluster version. Pure.
//!
//! Invariant: while the version waits, the note names the nodes that it waits for.

use holdfast_model::format::version::{ClusterVersion, UpgradeWait};

use super::view::{Complaint, Level};

#[derive(Debug, Clone, Default)]
pub struct UpgradeState {
    pub version: ClusterVersion,
    /// `[cluster] version` of the answering node.
    pub configured: Option<ClusterVersion>,
    pub wait: Option<UpgradeWait>,
}

impl UpgradeState {
    pub fn note(&self) -> Option<Complaint> {
        let newest = ClusterVersion::NEWEST;
        let (what, advice) = match &self.wait {
            Some(UpgradeWait::Behind(nodes)) => (
                format!("cluster version {newest} waits for an upgrade of {}", nodes.join(", ")),
                "restart the nodes with the new release, one at a time",
            ),
            Some(UpgradeWait::Held(nodes)) => (
                format!("the cluster version is held at {} by {}", self.version, nodes.join(", ")),
                "to end the upgrade, restart these nodes without [cluster] version",
            ),
            Some(UpgradeWait::Absent(nodes)) => (
                format!("cluster version {newest} waits to hear from {}", nodes.join(", ")),
                "start these nodes, or remove them with `holdfast node-forget` or `holdfast master remove`",
            ),
            Some(UpgradeWait::Grace { left_ms: 0 }) => return None,
            Some(UpgradeWait::Grace { left_ms }) => (
                format!("cluster version {newest} begins in {} min", left_ms.unsigned_abs().div_ceil(60_000)),
                "then no node can go back to the former release; [cluster] version holds it",
            ),
            None => {
                let ignored = self.configured.filter(|configured| *configured < self.version)?;
                (
                    format!("[cluster] version = {ignored} has no effect: the cluster has version {}", self.version),
                    "the version never decreases; remove the key",
                )
            }
        };
        Some(Complaint { level: Level::Good, what, since: None, advice: advice.into(), follows_from: None })
    }
}
