//! The tiers' modes in the replicated state: what nodes' reports and operators make of them. Pure.
//!
//! Invariant: an operator's decision holds until it ends or is taken back, whatever nodes report.

use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Mode, Policy, Tier, TierStanding};
use holdfast_model::task::Task;

use super::command::Effect;
use super::incidents::bounded;
use super::{ClusterCatalog, nothing};

impl ClusterCatalog {
    pub(super) fn set_mode(&mut self, tier: Tier, mode: Mode, reason: String, effects: &mut Vec<Effect>) {
        if self.tier(tier).policy != Policy::Auto {
            return nothing("an operator holds the tier", effects);
        }
        if self.tier(tier).mode == mode {
            return nothing("the tier is in this mode already", effects);
        }
        self.change_tier(tier, mode, Policy::Auto, reason, effects);
    }

    pub(super) fn set_policy(&mut self, tier: Tier, policy: Policy, reason: String, effects: &mut Vec<Effect>) {
        let standing = self.tier(tier);
        let mode = match policy {
            Policy::Hold(mode) => mode,
            _ if policy.until_ms().is_some_and(|until_ms| until_ms <= self.now_ms) => {
                return nothing("its time is over", effects);
            }
            Policy::DrillUntil(_) => Mode::Degraded,
            Policy::NormalUntil(_) => Mode::Normal,
            // The nodes' reports will show the tier's true state. Until then it counts as recovering.
            Policy::Auto if standing.policy == Policy::Auto || standing.mode == Mode::Normal => standing.mode,
            Policy::Auto => Mode::Recovering,
        };
        if standing.policy == policy {
            return;
        }
        self.change_tier(tier, mode, policy, reason, effects);
    }

    pub(super) fn end_policies(&mut self, effects: &mut Vec<Effect>) {
        for tier in Tier::ALL {
            let TierStanding { mode, policy, .. } = *self.tier(tier);
            if policy.until_ms().is_some_and(|until_ms| until_ms <= self.now_ms) {
                let mode = if mode == Mode::Normal { mode } else { Mode::Recovering };
                self.change_tier(tier, mode, Policy::Auto, "its time is over".to_owned(), effects);
            }
        }
    }

    fn change_tier(&mut self, tier: Tier, mode: Mode, policy: Policy, reason: String, effects: &mut Vec<Effect>) {
        let since_ms = if self.tier(tier).mode == mode { self.tier(tier).since_ms } else { self.now_ms };
        let reason = bounded(reason);
        effects.push(Effect::ModeIs { tier, mode, policy });
        let name = tier.name();
        // These texts are part of the replicated state: masters of all versions must make the same ones.
        let back = match policy {
            Policy::Auto => format!("Bring {name} back: it is used again by itself"),
            _ if policy.until_ms().is_some() => "It ends by itself".to_owned(),
            _ => format!("`holdfast tier {name} auto` ends the hold"),
        };
        let meanwhile = tier.without(self.task(&Task::Store).is_some());
        let incidents = [
            (IncidentKind::TierDegraded, mode != Mode::Normal, format!("{reason}. {meanwhile} {back}")),
            // A tier that is held degraded has the first incident already.
            (IncidentKind::TierHeld, policy != Policy::Auto && mode == Mode::Normal, format!("{reason}. {back}")),
        ];
        for (kind, is_so, text) in incidents {
            match is_so {
                true => self.incidents.raise(self.now_ms, kind, name.to_owned(), text, effects),
                false => drop(self.incidents.settle(self.now_ms, kind, name, effects)),
            }
        }
        self.tiers[tier as usize] = TierStanding { mode, policy, since_ms, reason };
    }
}
