//! Finds nodes that are cut off from a tier, one of its servers, or a source, while others use it. Pure.
//!
//! Invariant: an outage of that service itself cuts nobody off, although nodes notice its beginning and its end at different times.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::{Endpoint, LOG_BUCKET};
use holdfast_model::task::{NodeName, Task};

use super::node_sessions::NodeSessions;
use crate::catalog::ClusterCatalog;

/// By then the others would have noticed an outage, too.
const FAILING_MS: i64 = 2_000;
/// By then the others would have reconnected, too.
const STEADY_MS: i64 = 5_000;
/// A store that is only overloaded has answered by then, if late.
const SILENT_STORE_MS: i64 = 10_000;
/// Not cold: a slave's spool stands in for it, and the next owner could not read those files. Below, cold stands for the
/// bucket of the log.
const TIERS: [Tier; 4] = [Tier::Mq, Tier::Kv, Tier::Hot, Tier::Cache];

#[derive(Debug, Clone, Copy)]
struct Access {
    /// Since when the node reports on the tier.
    since_ms: i64,
    /// The first and the last failure since the tier last worked steadily. A node that reaches only some of its servers succeeds in
    /// between.
    failures_ms: Option<(i64, i64)>,
    /// Since when every report has been a failure.
    unbroken_ms: Option<i64>,
    is_cut_off: bool,
}

impl Access {
    fn new(since_ms: i64) -> Self {
        Self { since_ms, failures_ms: None, unbroken_ms: None, is_cut_off: false }
    }

    fn works(&self, now_ms: i64) -> bool {
        self.failures_ms.is_none() && now_ms - self.since_ms >= FAILING_MS
    }

    fn observed(self, now_ms: i64, fails: bool) -> Self {
        match self.failures_ms {
            before if fails => Self {
                failures_ms: Some((before.map_or(now_ms, |(first, _)| first), now_ms)),
                unbroken_ms: self.unbroken_ms.or(Some(now_ms)),
                ..self
            },
            Some((_, last_ms)) if now_ms - last_ms < STEADY_MS => Self { unbroken_ms: None, ..self },
            _ => Self::new(self.since_ms),
        }
    }

    fn keeps_failing(&self, now_ms: i64) -> bool {
        self.failures_ms.is_some_and(|(first_ms, last_ms)| last_ms == now_ms && now_ms - first_ms >= FAILING_MS)
    }

    fn fails_without_break(&self, now_ms: i64, least_ms: i64) -> bool {
        self.unbroken_ms.is_some_and(|first_ms| now_ms - first_ms >= least_ms)
    }
}

#[derive(Debug, Default)]
pub struct TierAccess(BTreeMap<(NodeName, Tier), Access>);

impl TierAccess {
    pub fn update(&mut self, now_ms: i64, catalog: &ClusterCatalog, sessions: &NodeSessions) {
        let before = std::mem::take(&mut self.0);
        let mut holders = BTreeSet::new();
        let store = catalog.task(&Task::Store).and_then(|it| it.owner.as_ref());
        for (node, report, _) in sessions.reports(now_ms, catalog) {
            let uses = |tier| catalog.node(node).is_some_and(|it| it.profile.roles.iter().any(|role| role.uses(tier)));
            for said in
                report.tiers.iter().filter(|it| TIERS.contains(&it.tier) && uses(it.tier) || it.kind == LOG_BUCKET)
            {
                let key = (node.clone(), said.tier);
                let writes_log = said.tier == Tier::Mq && store == Some(node);
                holders.extend((said.holds || writes_log).then(|| key.clone()));
                // A tier may have further reports.
                let access = self.0.get(&key).or(before.get(&key)).copied().unwrap_or(Access::new(now_ms));
                self.0.insert(key, access.observed(now_ms, said.trouble.is_some()));
            }
        }
        let working: BTreeSet<Tier> =
            self.0.iter().filter(|(_, it)| it.works(now_ms)).map(|((_, tier), _)| *tier).collect();
        // A node reaches its own tiers without a network. If all others fail, it may be overloaded, and their tasks would add to that.
        let is_only_local = |tier: &Tier| {
            let others = || self.0.iter().filter(|(key, _)| key.1 == *tier && !holders.contains(*key));
            others().count() > 1 && !others().any(|(_, access)| access.works(now_ms))
        };
        let only_local: BTreeSet<Tier> = working.iter().copied().filter(is_only_local).collect();
        for ((_, tier), access) in &mut self.0 {
            // mq counts even while it is degraded: one broken link leaves two of three machines without a broker each.
            let is_in_use = *tier == Tier::Mq || catalog.tier(*tier).mode == Mode::Normal;
            let works_for_others = working.contains(tier) && is_in_use;
            let fails = match tier {
                // Only the store reports a slow bucket. So the others have no earlier failure that would count against them, too.
                Tier::Cold => access.fails_without_break(now_ms, FAILING_MS),
                _ if only_local.contains(tier) => access.fails_without_break(now_ms, SILENT_STORE_MS),
                _ => access.keeps_failing(now_ms),
            };
            access.is_cut_off |= fails && works_for_others;
        }
    }

    pub fn cut_off(&self) -> impl Iterator<Item = &(NodeName, Tier)> {
        self.0.iter().filter(|(_, access)| access.is_cut_off).map(|(key, _)| key)
    }
}

#[derive(Debug, Default)]
pub struct EndpointAccess(BTreeMap<(NodeName, Endpoint), Access>);

impl EndpointAccess {
    pub fn update(&mut self, now_ms: i64, catalog: &ClusterCatalog, sessions: &NodeSessions) {
        let before = std::mem::take(&mut self.0);
        for (node, report, _) in sessions.reports(now_ms, catalog) {
            let uses = |tier| catalog.node(node).is_some_and(|it| it.profile.roles.iter().any(|role| role.uses(tier)));
            for (endpoint, is_reached) in &report.reaches {
                if matches!(endpoint, Endpoint::Server { tier, .. } if !uses(*tier)) {
                    continue;
                }
                let key = (node.clone(), endpoint.clone());
                let access = before.get(&key).copied().unwrap_or(Access::new(now_ms));
                self.0.insert(key, access.observed(now_ms, !is_reached));
            }
        }
        let working: BTreeSet<Endpoint> =
            self.0.iter().filter(|(_, it)| it.works(now_ms)).map(|((_, endpoint), _)| endpoint.clone()).collect();
        for ((_, endpoint), access) in &mut self.0 {
            let is_in_use = match endpoint {
                Endpoint::Server { tier, .. } => catalog.tier(*tier).mode == Mode::Normal,
                Endpoint::Source(_) | Endpoint::Disk => true,
            };
            access.is_cut_off |= access.keeps_failing(now_ms) && working.contains(endpoint) && is_in_use;
        }
    }

    pub fn cut_off(&self) -> impl Iterator<Item = &(NodeName, Endpoint)> {
        self.0.iter().filter(|(_, access)| access.is_cut_off).map(|(key, _)| key)
    }
}
