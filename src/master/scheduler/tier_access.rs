//! Finds nodes that are cut off from a tier that others use. Pure.
//!
//! Invariant: an outage of the tier itself cuts nobody off, although nodes notice its beginning and its end at different times.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::LOG_BUCKET;
use holdfast_model::task::NodeName;

use super::node_sessions::NodeSessions;
use crate::catalog::ClusterCatalog;

/// By then the others would have noticed an outage, too.
const FAILING_MS: i64 = 2_000;
/// By then the others would have reconnected, too.
const STEADY_MS: i64 = 5_000;
/// Not cold: a slave's spool stands in for it, and the next owner could not read those files. Below, cold stands for the
/// bucket of the log.
const TIERS: [Tier; 4] = [Tier::Mq, Tier::Kv, Tier::Hot, Tier::Cache];

#[derive(Debug, Clone, Copy)]
struct Access {
    fails: bool,
    since_ms: i64,
    is_cut_off: bool,
}

#[derive(Debug, Default)]
pub struct TierAccess(BTreeMap<(NodeName, Tier), Access>);

impl TierAccess {
    pub fn update(&mut self, now_ms: i64, catalog: &ClusterCatalog, sessions: &NodeSessions) {
        let before = std::mem::take(&mut self.0);
        for (node, report, _) in sessions.reports(now_ms, catalog) {
            let uses = |tier| catalog.node(node).is_some_and(|it| it.profile.roles.iter().any(|role| role.uses(tier)));
            for said in
                report.tiers.iter().filter(|it| TIERS.contains(&it.tier) && uses(it.tier) || it.kind == LOG_BUCKET)
            {
                let (key, fails) = ((node.clone(), said.tier), said.trouble.is_some());
                let last = before.get(&key);
                let since_ms = last.filter(|last| last.fails == fails).map_or(now_ms, |last| last.since_ms);
                self.0.insert(key, Access { fails, since_ms, is_cut_off: last.is_some_and(|last| last.is_cut_off) });
            }
        }
        let is_steady = |access: &Access| !access.fails && now_ms - access.since_ms >= STEADY_MS;
        let working: BTreeSet<Tier> =
            self.0.iter().filter(|(_, it)| is_steady(it)).map(|((_, tier), _)| *tier).collect();
        for ((_, tier), access) in &mut self.0 {
            let works_for_others = working.contains(tier) && catalog.tier(*tier).mode == Mode::Normal;
            access.is_cut_off |= access.fails && now_ms - access.since_ms >= FAILING_MS && works_for_others;
            access.is_cut_off &= !is_steady(access);
        }
    }

    pub fn cut_off(&self) -> impl Iterator<Item = &(NodeName, Tier)> {
        self.0.iter().filter(|(_, access)| access.is_cut_off).map(|(key, _)| key)
    }
}
