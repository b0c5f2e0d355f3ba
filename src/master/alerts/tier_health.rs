//! Decides the modes of tiers, from the reports of the nodes that use them. Pure.
//!
//! Each node's circuit breaker has acted by then. If most nodes report a tier as failing for more than a moment, it is
//! degraded for the whole cluster. It becomes normal again only after some time without failures.
//!
//! Invariant: a mode follows the majority of the tier's users, so the trouble of a single node does not count.
//! Operators' decisions are not changed. A tier with a manual policy is never degraded from here.

use std::collections::BTreeSet;

use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Mode, Policy, Tier};
use holdfast_model::task::Task;

use super::alarms::Condition;
use crate::catalog::command::CatalogChange;
use crate::scheduler::events::GroupView;
use crate::scheduler::node_sessions::NodeSessions;

/// A tier has to fail for so long before it is degraded: nodes can do without it for a moment.
const DEGRADE_AFTER_MS: i64 = 400;
/// And it has to work for so long before it is normal again.
const RECOVER_AFTER_MS: i64 = 2_000;

#[derive(Debug, Default)]
pub struct TierHealth {
    /// In the order of `Tier::ALL`.
    checks: [Option<Check>; 5],
    is_pressing: bool,
}

#[derive(Debug)]
struct Check {
    /// What is wrong, if most users report a failure.
    trouble: Option<String>,
    /// Since when there has been trouble, or none.
    since_ms: i64,
}

impl TierHealth {
    /// Is a tier about to be degraded? Then the next check is due at the next tick.
    pub fn is_pressing(&self) -> bool {
        self.is_pressing
    }

    /// The changes of modes that are due.
    pub fn changes(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        sessions: &NodeSessions,
        manual: &BTreeSet<Tier>,
    ) -> Vec<(Tier, CatalogChange)> {
        let mut changes = Vec::new();
        self.is_pressing = false;
        for tier in Tier::ALL {
            let (check, standing) = (&mut self.checks[tier as usize], group.catalog.tier(tier));
            if standing.policy != Policy::Auto {
                // A tier that an operator holds degraded is not used, so the lack of failures does not mean that it
                // works.
                *check = None;
                continue;
            }
            let Some(trouble) = trouble(now_ms, group, sessions, tier) else {
                // Without users the mode stays as it is.
                *check = None;
                continue;
            };
            let is_as_before = |last: &Check| last.trouble.is_some() == trouble.is_some() && last.since_ms <= now_ms;
            let since_ms = check.take().filter(is_as_before).map_or(now_ms, |last| last.since_ms);
            // A store that moves is back before a bypass would work, and mq is away with it.
            let is_replaced = tier == Tier::Kv && group.catalog.task(&Task::Store).is_some();
            let is_down = trouble.is_some() && !manual.contains(&tier) && !is_replaced;
            let reason = trouble.clone().unwrap_or_else(|| "the nodes that use it can reach it".to_owned());
            *check = Some(Check { trouble, since_ms });
            let mode = if is_down { Mode::Degraded } else { Mode::Normal };
            if standing.mode == mode {
                continue;
            }
            match now_ms - since_ms >= if is_down { DEGRADE_AFTER_MS } else { RECOVER_AFTER_MS } {
                true => changes.push((tier, CatalogChange::SetMode { tier, mode, reason })),
                false => self.is_pressing |= is_down,
            }
        }
        changes
    }

    /// Does an operator have to decide about this tier, whose policy is manual?
    pub fn alarm(&self, tier: Tier, group: &GroupView<'_>) -> Condition {
        let (name, standing) = (tier.name(), group.catalog.tier(tier));
        let is_undecided = standing.policy == Policy::Auto && standing.mode == Mode::Normal;
        let trouble = self.checks[tier as usize].as_ref().and_then(|check| check.trouble.as_ref());
        // Each node does without the other tiers by itself. But all slaves together have to stand in for kv.
        let meanwhile = match tier {
            Tier::Kv => "It is not bypassed",
            _ => "Nodes do without it where they can, and its mode stays normal",
        };
        let text = trouble.filter(|_| is_undecided).map(|trouble| {
            format!("{trouble}. {meanwhile}, since its policy is manual: bring it back, or run `holdfast tier {name} degraded`")
        });
        let (kind, subject) = (IncidentKind::TierFails, name.to_owned());
        Condition { kind, subject, text, opens_after_ms: DEGRADE_AFTER_MS, closes_after_ms: RECOVER_AFTER_MS }
    }
}

/// What is wrong with a tier, if most of its users report a failure. `None`: no node uses it.
fn trouble(now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions, tier: Tier) -> Option<Option<String>> {
    let (mut users, mut failing, mut first) = (0, 0, None);
    for (node, report, _) in sessions.reports(now_ms, group.catalog) {
        let uses = group.catalog.node(node).is_some_and(|it| it.profile.roles.iter().any(|role| role.uses(tier)));
        let Some(report) = report.tiers.iter().find(|report| report.tier == tier && uses) else { continue };
        users += 1;
        if let Some(trouble) = &report.trouble {
            failing += 1;
            first.get_or_insert_with(|| format!("{node} reports: {trouble}"));
        }
    }
    let is_majority = 2 * failing > users;
    let text = |first| format!("{failing} of {users} nodes cannot use it; {first}");
    (users > 0).then(|| first.filter(|_| is_majority).map(text))
}

#[cfg(test)]
#[path = "tier_health_tests.rs"]
mod tests;
