//! Finds out whether the cluster would go on after the loss of any one machine. Pure.
//!
//! Invariant: only what works now counts as a substitute. Nodes that name no host may all be on one machine (design I17).

use std::collections::BTreeSet;

use holdfast_model::incident::UNFIT_NODES;
use holdfast_model::report::EMBEDDED;
use holdfast_model::task::Role;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::service_redundancy::{self, ServiceRedundancy};
use super::view::{ClusterView, MasterView, NodeState, NodeView, TaskKind};

/// What the loss of a machine would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RedundancyView {
    /// Whether any one machine may be lost now. Null while there is no active master, a node is unfit, or the replicas of
    /// a needed service are not known.
    pub survives: Option<bool>,
    /// The machines that must not be lost.
    pub needed: Vec<NeededMachine>,
    #[serde(default)]
    pub services: Vec<ServiceRedundancy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NeededMachine {
    pub host: String,
    /// What the other machines lack.
    pub needed_for: Vec<String>,
}

fn host(node: &NodeView) -> &str {
    node.host.as_deref().unwrap_or("a machine without a name")
}

fn working(view: &ClusterView) -> impl Iterator<Item = &NodeView> {
    view.nodes.iter().filter(|node| matches!(node.state, NodeState::Alive | NodeState::Starting))
}

fn hosts(view: &ClusterView) -> BTreeSet<&str> {
    working(view).map(host).collect()
}

fn needed_for(view: &ClusterView, lost: &str) -> Vec<String> {
    let has = |node: &NodeView, role: Role| node.roles.iter().any(|it| it == role.name());
    let others = || working(view).filter(|node| host(node) != lost);
    let is_only_here = |role| working(view).any(|it| has(it, role)) && !others().any(|it| has(it, role));
    let voters = || view.masters.iter().filter(|master| master.votes);
    let stays = |master: &&MasterView| master.reachable && others().any(|it| master.node.as_ref() == Some(&it.name));
    let has_sources = view.tasks.iter().any(|task| task.kind == TaskKind::Capture);
    let needs = [
        (is_only_here(Role::Store) && view.tiers.iter().any(|tier| tier.kind == EMBEDDED), "the store"),
        (2 * voters().filter(stays).count() <= voters().count(), "a majority of masters"),
        (is_only_here(Role::Capture) && has_sources, "capture"),
        (is_only_here(Role::Gate), "gates"),
        (is_only_here(Role::Slave), "slaves"),
        (is_only_here(Role::Query), "queries"),
    ];
    needs.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, what)| what.to_owned()).collect()
}

/// A store or an owner that is missing already is on no machine.
fn lacks_any(view: &ClusterView) -> bool {
    !view.is_store_a_task() && view.tiers.iter().any(|it| it.kind == EMBEDDED)
        || view.tasks.iter().any(|it| it.owner.is_none())
}

impl RedundancyView {
    pub fn of(view: &ClusterView) -> Self {
        if view.active_master.is_none() {
            return Self::default();
        }
        let machine = |host: &str| NeededMachine { host: host.to_owned(), needed_for: needed_for(view, host) };
        let needed: Vec<_> = hosts(view).into_iter().map(machine).filter(|it| !it.needed_for.is_empty()).collect();
        let has_unfit = view.incidents.iter().any(|it| it.closed.is_none() && it.subject == UNFIT_NODES);
        let survives = if needed.is_empty() && !lacks_any(view) { (!has_unfit).then_some(true) } else { Some(false) };
        Self { survives, needed, services: Vec::new() }
    }

    pub fn add_services(&mut self, services: Vec<ServiceRedundancy>) {
        if self.survives == Some(true) {
            self.survives = service_redundancy::survive(&services);
        }
        self.services = services;
    }

    pub fn words(&self, view: &ClusterView) -> String {
        let machines = std::iter::once(self.words_on_machines(view));
        machines.chain(service_redundancy::clauses(&self.services)).collect::<Vec<_>>().join("; ")
    }

    fn words_on_machines(&self, view: &ClusterView) -> String {
        let said =
            |machine: &NeededMachine| format!("{} is needed for {}", machine.host, machine.needed_for.join(", "));
        match self.survives {
            None => "not known now".to_owned(),
            Some(true) => "any one machine may be lost".to_owned(),
            Some(false) if self.needed.is_empty() && !lacks_any(view) => "a service's machine is needed".to_owned(),
            Some(false) if self.needed.is_empty() => "none: a part is missing already".to_owned(),
            Some(false) if hosts(view).len() == 1 => "none: all runs on one machine".to_owned(),
            Some(false) => self.needed.iter().map(said).collect::<Vec<_>>().join("; "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fixture_tests::{NOW_MS, about, healthy};

    /// Three machines with a master each and all other roles, on services.
    fn three_machines() -> ClusterView {
        let mut view = ClusterView::of(&healthy(4, 8, NOW_MS), about(8, NOW_MS));
        view.nodes.retain(|node| node.name.starts_with("master"));
        for (node, host) in view.nodes.iter_mut().zip(["a", "b", "c"]) {
            (node.host, node.roles) =
                (Some(host.into()), ["master", "gate", "slave", "query"].map(String::from).into());
        }
        view.tiers.iter_mut().for_each(|tier| tier.kind = "redis".into());
        view
    }

    fn words(change: impl FnOnce(&mut ClusterView)) -> String {
        let mut view = three_machines();
        change(&mut view);
        RedundancyView::of(&view).words(&view)
    }

    #[test]
    fn i17_each_machine_that_must_not_be_lost_is_named_with_the_reason() {
        assert!(words(|_| ()).starts_with("any one machine"));
        let with_store = |view: &mut ClusterView| {
            view.tiers[0].kind = EMBEDDED.into();
            view.nodes[1].roles.push("store".into());
        };
        assert_eq!(words(with_store), "b is needed for the store");
        assert_eq!(words(|view| view.nodes[1].host = Some("a".into())), "a is needed for a majority of masters");
        assert_eq!(
            words(|view| view.nodes[1..].iter_mut().for_each(|it| it.roles.truncate(3))),
            "a is needed for queries"
        );
    }

    #[test]
    fn i17_a_service_with_rows_needs_a_spare_replica() {
        let view = three_machines();
        let service = |tier: &str, spare_replicas| ServiceRedundancy {
            tier: tier.into(),
            kind: "redis".into(),
            address: String::new(),
            needed: tier == "kv",
            spare_replicas,
            unknown_because: None,
        };
        for (kv, survives, words) in [
            (Some(1), Some(true), "any one machine may be lost; no spare replica: cache"),
            (Some(0), Some(false), "a service's machine is needed; no spare replica: kv, cache"),
            (None, None, "not known now; no spare replica: cache; replicas not known: kv"),
        ] {
            let mut redundancy = RedundancyView::of(&view);
            redundancy.add_services(vec![service("kv", kv), service("cache", Some(0))]);
            assert_eq!((redundancy.survives, redundancy.words(&view).as_str()), (survives, words));
        }
    }

    #[test]
    fn i17_a_master_that_cannot_vote_is_no_standby() {
        let both = "b is needed for a majority of masters; c is needed for a majority of masters";
        assert_eq!(words(|view| view.masters[0].reachable = false), both);
        assert_eq!(words(|view| view.masters[0].votes = false), both);
    }
}
