//! Finds what is wrong with the tiers. The part of `health` that knows modes, drills and the store. Pure.
//!
//! Invariant: a tier that is out of use on purpose is a note only while users notice nothing.

use holdfast_model::incident::{IncidentKind, NO_STORE};
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::EMBEDDED;

use super::health::{Found, NAMES_MOST};
use super::root_cause::Subject;
use super::view::{Level, TierView};
use crate::format::{clock, list};

impl Found<'_> {
    pub fn store(&mut self) {
        let absent: Vec<String> = self.view.tiers.iter().filter(|it| it.absent).map(|it| it.tier.clone()).collect();
        if !absent.is_empty() {
            let advice = "Embedded tiers need a node with the role store. Start one (holdfast node --role store --name \
                          store --join …), or name a service in the tier's `kind`.";
            let since = self.opened(IncidentKind::Other, NO_STORE);
            self.add(Subject::Store, Level::Warn, format!("No node has {}", absent.join(", ")), since, advice);
        }
    }

    pub fn tier(&mut self, tier: &TierView) {
        let name = &tier.tier;
        let since = Some(tier.since.clone());
        let subject = if tier.kind == EMBEDDED { Subject::EmbeddedTier } else { Subject::Service };
        let reason = tier.reason.as_ref().or(tier.trouble.as_ref());
        let reason = reason.map(|why| format!("Reason: {why}. ")).unwrap_or_default();
        if tier.mode == Mode::Normal {
            if tier.policy == "hold" {
                let until = tier.until.as_deref().map(|until| clock(until, &self.view.now));
                let end = until.map_or_else(
                    || format!("To end this: holdfast tier {name} auto"),
                    |until| format!("It ends by itself at {until}."),
                );
                let risk = match name.as_str() {
                    "kv" => "If kv fails now, it is not bypassed.",
                    _ => "If it fails now, each node works without it, but this page does not show that.",
                };
                let advice = format!("{reason}{risk} {end}");
                let since = self.opened(IncidentKind::TierHeld, name);
                self.add(Subject::Apart, Level::Warn, format!("{name} is held normal"), since, advice);
            }
            if !tier.troubled_nodes.is_empty() {
                let nodes = list(&tier.troubled_nodes, NAMES_MOST);
                let why = tier.trouble.as_deref().unwrap_or("no reason given");
                let mut open = self.view.incidents.iter().filter(|incident| incident.closed.is_none());
                let incident = open.find(|it| it.kind == IncidentKind::TierFails && it.subject == *name);
                let advice = match incident {
                    // It says what operators have to decide.
                    Some(incident) => incident.text.clone(),
                    None => format!("Error: {why}. The nodes try again by themselves; check {name} if it continues."),
                };
                let since = incident.map(|incident| incident.opened.clone());
                self.add(subject, Level::Warn, format!("{name} fails for {nodes}"), since, advice);
            }
            return;
        }
        let end = match tier.policy.as_str() {
            "hold" => format!("An operator holds it in this mode. To end this: holdfast tier {name} auto."),
            "drill" => {
                let until = tier.until.as_deref().map(|until| clock(until, &self.view.now)).unwrap_or_default();
                format!("A drill: it ends by itself at {until}.")
            }
            _ if tier.mode == Mode::Recovering => "It is back and catching up; there is nothing to do.".to_owned(),
            _ => format!("Bring {name} back; the nodes notice it by themselves."),
        };
        let what = format!("{name} is {}", tier.mode.as_str());
        if is_expected(tier) && !self.is_noticed {
            return self.note(what, since, end);
        }
        let without = if tier.mode == Mode::Degraded { without(tier) } else { "" };
        self.add(subject, Level::Warn, what, since, format!("{reason}{end} {without}").trim_end().to_owned());
    }
}

/// An operator has taken the tier out of use for a while, or it is back and catching up.
pub fn is_expected(tier: &TierView) -> bool {
    tier.mode == Mode::Recovering || tier.mode == Mode::Degraded && tier.policy == "drill"
}

/// How the cluster works while a tier is unavailable.
fn without(tier: &TierView) -> &'static str {
    Tier::named(&tier.tier).map_or("", |it| it.without(tier.kind == "s3"))
}
