//! An incident as webhooks are told it: without what services and other nodes have said, and without their addresses. Pure.
//!
//! Invariant: an incident's own text leaves the cluster only if its kind, or its subject, is listed here as one that quotes nothing.
//! The status and the log have the whole text.

use holdfast_model::incident::{Incident, IncidentKind, NO_MASTER, NO_STORE, OLD_ANSWERS, OUTDATED_NODES, UNFIT_NODES};
use holdfast_model::mode::{Policy, Tier};
use holdfast_model::report::{DOCUMENTS, EXPIRY, OLD_MS};
use holdfast_model::task::Task;

use super::alarms::{ALERTS, ANSWERS, FAILING_TASKS, MASTERS, SLAVES_FOR_KV, TASKS_NOT_STARTED, VERIFICATION};
use crate::catalog::ClusterCatalog;

const SEE_STATUS: &str = "`holdfast status` says more";

#[derive(Debug, Clone)]
pub struct PlainIncident(Incident);

impl PlainIncident {
    /// `catalog`: `None` on a node that is not the active master.
    pub fn of(incident: &Incident, catalog: Option<&ClusterCatalog>) -> Self {
        let subject = incident.subject.as_str();
        let summary = match incident.kind {
            IncidentKind::TierHeld | IncidentKind::NodeLost | IncidentKind::Unowned | IncidentKind::Gap => None,
            IncidentKind::TierDegraded => Some(of_degraded_tier(incident, catalog)),
            IncidentKind::TierFails => Some(format!(
                "most nodes cannot use it, and its policy is manual: bring it back, or run `holdfast tier {subject} degraded`."
            )),
            IncidentKind::Unavailable => Some("answers leave out some partitions.".into()),
            IncidentKind::Other => of_subject(subject),
        };
        let text = summary.map_or_else(|| incident.text.clone(), |summary| format!("{summary} {SEE_STATUS}"));
        Self(Incident { text, ..incident.clone() })
    }

    pub fn into_incident(self) -> Incident {
        self.0
    }
}

fn of_degraded_tier(incident: &Incident, catalog: Option<&ClusterCatalog>) -> String {
    let tier = Tier::named(&incident.subject);
    let Some((tier, catalog)) = tier.zip(catalog).filter(|_| incident.closed_ms.is_none()) else {
        return "it was not in normal use.".into();
    };
    let standing = catalog.tier(tier);
    // While an operator holds a tier, no node's report becomes its reason.
    let cause = if standing.policy == Policy::Auto { "most nodes cannot use it" } else { &standing.reason };
    format!("{cause}. {}", tier.without(catalog.task(&Task::Store).is_some()))
}

fn of_subject(subject: &str) -> Option<String> {
    Some(match subject {
        NO_MASTER | NO_STORE | UNFIT_NODES | OUTDATED_NODES | SLAVES_FOR_KV | TASKS_NOT_STARTED => return None,
        OLD_ANSWERS => format!("answers of some partitions are more than {} s old.", OLD_MS / 1_000),
        FAILING_TASKS => "a source or another task fails.".into(),
        MASTERS => "not all masters can be reached.".into(),
        ALERTS => "notices of alerts cannot be delivered.".into(),
        ANSWERS => "the cache has differed from its fallback.".into(),
        VERIFICATION => "a table has differed from its database.".into(),
        DOCUMENTS => "documents in Elasticsearch are behind; answers are not affected.".into(),
        EXPIRY => "a lifecycle rule of the bucket removes objects that are needed.".into(),
        _ => "it needs an operator.".into(),
    })
}

#[cfg(test)]
mod tests {
    use holdfast_model::mode::Mode;

    use super::*;
    use crate::catalog::command::{CatalogChange, Command};

    const FOREIGN: &str = "db-7:3306 says no";

    fn told_after(change: CatalogChange) -> String {
        let mut catalog = ClusterCatalog::default();
        catalog.apply(Command { at_ms: 1, change });
        let incident = catalog.incidents().open().next().expect("the change opens one");
        PlainIncident::of(incident, Some(&catalog)).into_incident().text
    }

    #[test]
    fn only_incidents_that_are_known_to_quote_nothing_keep_their_text() {
        let told = |kind, subject: &str| {
            told_after(CatalogChange::OpenIncident { kind, subject: subject.into(), text: FOREIGN.into() })
        };
        for subject in [FAILING_TASKS, OLD_ANSWERS, MASTERS, ALERTS, DOCUMENTS, "one of a later release"] {
            assert!(!told(IncidentKind::Other, subject).contains(FOREIGN), "{subject}");
        }
        for kind in [IncidentKind::TierFails, IncidentKind::Unavailable] {
            assert!(!told(kind, "kv").contains(FOREIGN), "{kind:?}");
        }
        assert_eq!(told(IncidentKind::Other, UNFIT_NODES), FOREIGN);
    }

    #[test]
    fn an_outage_is_told_without_its_error_and_a_drill_with_its_operator() {
        let tier = Tier::Hot;
        let outage = told_after(CatalogChange::SetMode { tier, mode: Mode::Degraded, reason: FOREIGN.into() });
        assert!(outage.starts_with("most nodes cannot use it. Queries are") && !outage.contains(FOREIGN), "{outage}");
        let policy = Policy::DrillUntil(9);
        let reason = "drill by ann".into();
        assert!(told_after(CatalogChange::SetPolicy { tier, policy, reason }).starts_with("drill by ann. Queries"));
    }
}
