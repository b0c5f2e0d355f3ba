//! The connected processes of nodes, and each node's last heartbeat and report. In the active master's memory, not
//! replicated.
//!
//! Invariant: a process's report is never taken for that of another one with the same name. Bounded by the connections
//! and by the nodes of the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::format::version::VersionOffer;
use holdfast_model::report::{NodeReport, TierReport};
use holdfast_model::task::{BootId, NodeName, NodeStanding};

use super::events::SessionId;
use crate::catalog::ClusterCatalog;

/// More than a cluster has nodes.
const SESSIONS_MAX: usize = 4_096;
/// After this time a directory that has not arrived is sent again.
const RESEND_MS: i64 = 400;
/// Older reports are not used.
pub const FRESH_MS: i64 = 3_000;

/// A connected process.
#[derive(Debug, Clone)]
pub struct NodeSession {
    pub node: NodeName,
    pub boot: BootId,
    /// Version of the newest directory that was sent to it or that it has reported.
    pub directory: u64,
    sent_ms: i64,
    /// Until it says more, that of a release without cluster versions.
    pub offer: VersionOffer,
}

/// A node's last heartbeat, and its last report.
#[derive(Debug, Clone)]
pub struct LastHeartbeat {
    pub boot: BootId,
    /// By this master's clock, Unix milliseconds.
    pub at_ms: i64,
    pub report: Option<Arc<NodeReport>>,
    report_ms: i64,
}

#[derive(Debug, Default)]
pub struct NodeSessions {
    sessions: BTreeMap<SessionId, NodeSession>,
    heard: BTreeMap<NodeName, LastHeartbeat>,
}

impl NodeSessions {
    /// A process has sent its name. Returns whether the session is new.
    pub fn connected(&mut self, session: SessionId, node: &NodeName, boot: BootId) -> bool {
        let is_known = self.sessions.get(&session).is_some_and(|it| it.node == *node && it.boot == boot);
        if is_known || self.sessions.len() >= SESSIONS_MAX {
            return false;
        }
        self.sessions.insert(
            session,
            NodeSession { node: node.clone(), boot, directory: 0, sent_ms: i64::MIN, offer: VersionOffer::default() },
        );
        true
    }

    /// The process of the session that has ended, unless it has another session.
    pub fn disconnected(&mut self, session: SessionId) -> Option<(NodeName, BootId)> {
        let NodeSession { node, boot, .. } = self.sessions.remove(&session)?;
        self.session(&node, boot).is_none().then_some((node, boot))
    }

    pub fn session(&self, node: &NodeName, boot: BootId) -> Option<SessionId> {
        let is_it = |it: &NodeSession| it.node == *node && it.boot == boot;
        self.sessions.iter().rev().find(|(_, it)| is_it(it)).map(|(session, _)| *session)
    }

    pub fn processes(&self) -> impl Iterator<Item = &NodeSession> {
        self.sessions.values()
    }

    pub fn offered(&mut self, session: SessionId, offer: VersionOffer) {
        if let Some(process) = self.sessions.get_mut(&session) {
            process.offer = offer;
        }
    }

    pub fn offer_of(&self, node: &NodeName, boot: BootId) -> VersionOffer {
        self.session(node, boot).map(|session| self.sessions[&session].offer).unwrap_or_default()
    }

    /// The session of the process that the catalog has under this name.
    pub fn session_of(&self, catalog: &ClusterCatalog, node: &NodeName) -> Option<SessionId> {
        self.session(node, catalog.node(node)?.profile.boot)
    }

    pub fn heard(&mut self, now_ms: i64, node: &NodeName, boot: BootId, report: Option<Box<NodeReport>>) {
        let fresh = || LastHeartbeat { boot, at_ms: now_ms, report: None, report_ms: now_ms };
        let heard = self.heard.entry(node.clone()).or_insert_with(fresh);
        if heard.boot != boot {
            *heard = fresh();
        }
        heard.at_ms = now_ms;
        if let Some(report) = report {
            (heard.report, heard.report_ms) = (Some(Arc::from(report)), now_ms);
        }
    }

    /// Newer states of the tiers than in the node's last report.
    pub fn tiers(&mut self, node: &NodeName, boot: BootId, tiers: Vec<TierReport>) {
        let heard = self.heard.get_mut(node).filter(|heard| heard.boot == boot);
        if let Some(report) = heard.and_then(|heard| heard.report.as_mut()) {
            Arc::make_mut(report).tiers = tiers;
        }
    }

    pub fn last_heard(&self, node: &NodeName) -> Option<&LastHeartbeat> {
        self.heard.get(node)
    }

    pub fn forget(&mut self, node: &NodeName) {
        self.heard.remove(node);
    }

    /// Fresh reports of living nodes, with their age in milliseconds.
    pub fn reports<'a>(
        &'a self,
        now_ms: i64,
        catalog: &'a ClusterCatalog,
    ) -> impl Iterator<Item = (&'a NodeName, &'a NodeReport, i64)> {
        let lives = move |node: &NodeName, boot: BootId| {
            catalog.node(node).is_some_and(|node| node.profile.boot == boot && node.state != NodeStanding::Lost)
        };
        self.heard.iter().filter_map(move |(node, heard)| {
            let age_ms = (now_ms - heard.report_ms).max(0);
            let report = heard.report.as_deref().filter(|_| age_ms <= FRESH_MS && lives(node, heard.boot))?;
            Some((node, report, age_ms))
        })
    }

    /// The process reports the version of its directory. An older one than was sent is believed only after some time:
    /// until then the newer one may be on its way.
    pub fn has_directory(&mut self, now_ms: i64, session: SessionId, version: u64) {
        if let Some(process) = self.sessions.get_mut(&session)
            && (version >= process.directory || now_ms.saturating_sub(process.sent_ms).abs() >= RESEND_MS)
        {
            process.directory = version;
        }
    }

    /// The sessions that lack the directory `version`. From now on they count as having it.
    pub fn behind(&mut self, now_ms: i64, version: u64) -> Vec<SessionId> {
        let behind = self.sessions.iter_mut().filter(|(_, process)| process.directory < version);
        let mark_sent = |(session, process): (&SessionId, &mut NodeSession)| {
            (process.directory, process.sent_ms) = (version, now_ms);
            *session
        };
        behind.map(mark_sent).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_connected_twice_is_gone_with_the_second_connection() {
        let (mut sessions, node) = (NodeSessions::default(), NodeName::new("a"));
        sessions.connected(1, &node, 7);
        sessions.connected(2, &node, 7);
        assert_eq!(sessions.disconnected(1), None);
        assert_eq!((sessions.session(&node, 7), sessions.session(&node, 8)), (Some(2), None));
        assert_eq!(sessions.disconnected(2), Some((node, 7)));
        assert_eq!(sessions.disconnected(2), None);
    }

    #[test]
    fn a_directory_is_sent_once_and_again_only_if_it_got_lost() {
        let mut sessions = NodeSessions::default();
        sessions.connected(1, &NodeName::new("a"), 7);
        assert_eq!((sessions.behind(0, 5), sessions.behind(1, 5)), (vec![1], vec![]));
        sessions.has_directory(10, 1, 4);
        assert!(sessions.behind(10, 5).is_empty(), "it is on its way");
        sessions.has_directory(RESEND_MS, 1, 4);
        assert_eq!(sessions.behind(RESEND_MS, 5), [1]);
        sessions.has_directory(RESEND_MS + 1, 1, 5);
        assert_eq!((sessions.behind(2_000, 5), sessions.behind(2_000, 6)), (vec![], vec![1]));
    }
}
