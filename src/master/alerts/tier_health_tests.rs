//! Tier modes, from the reports of the nodes.

use holdfast_model::report::{NodeReport, TierReport};
use holdfast_model::task::{NodeName, NodeProfile, Role};

use super::*;
use crate::catalog::ClusterCatalog;
use crate::catalog::command::Command;
use crate::raft::members::RaftMembers;

struct World {
    catalog: ClusterCatalog,
    sessions: NodeSessions,
    health: TierHealth,
    manual: BTreeSet<Tier>,
}

fn report(tier: Tier, trouble: Option<&str>) -> TierReport {
    let (kind, trouble) = ("redis".to_owned(), trouble.map(str::to_owned));
    TierReport { tier, kind, holds: false, used_bytes: None, limit_bytes: None, calls: 0.0, trouble }
}

impl World {
    /// Nodes with these roles, which reach all tiers.
    fn new(roles: &[Role]) -> Self {
        let (mut catalog, mut sessions) = (ClusterCatalog::default(), NodeSessions::default());
        for (boot, role) in (1..).zip(roles) {
            let name = NodeName::new(&format!("n{boot}"));
            let profile = NodeProfile {
                name: name.clone(),
                boot,
                roles: [*role].into(),
                listen: None,
                http: None,
                host: None,
                weight: 100,
            };
            catalog.apply(Command { at_ms: 0, change: CatalogChange::JoinNode { node: profile, moves: vec![] } });
            let report = NodeReport { tiers: Tier::ALL.map(|tier| report(tier, None)).into(), ..NodeReport::default() };
            // Reported in the future, so that it stays fresh during the test.
            sessions.heard(10_000, &name, boot, Some(Box::new(report)));
        }
        Self { catalog, sessions, health: TierHealth::default(), manual: BTreeSet::new() }
    }

    fn says(&mut self, number: u64, trouble: Option<&str>) {
        let tiers = vec![report(Tier::Kv, trouble)];
        self.sessions.tiers(&NodeName::new(&format!("n{number}")), number, tiers);
    }

    fn with_group<T>(
        &mut self,
        what: impl FnOnce(&mut TierHealth, &GroupView<'_>, &NodeSessions, &BTreeSet<Tier>) -> T,
    ) -> T {
        let (masters, reachable) = (RaftMembers::default(), BTreeSet::new());
        let Self { catalog, sessions, health, manual } = self;
        let group =
            GroupView { catalog, index: 1, applied: 1, term: 1, me: 1, masters: &masters, reachable: &reachable };
        what(health, &group, sessions, manual)
    }

    /// Applies the changes that are due, and returns kv's mode.
    fn mode(&mut self, now_ms: i64) -> Mode {
        let changes =
            self.with_group(|health, group, sessions, manual| health.changes(now_ms, group, sessions, manual));
        for (_, change) in changes {
            self.catalog.apply(Command { at_ms: now_ms, change });
        }
        self.catalog.tier(Tier::Kv).mode
    }

    fn alarm(&mut self) -> Option<String> {
        self.with_group(|health, group, _, _| health.alarm(Tier::Kv, group)).text
    }
}

#[test]
fn a_mode_follows_most_of_those_who_use_the_tier_in_a_moment_and_back_only_after_a_while() {
    let mut world = World::new(&[Role::Slave, Role::Gate, Role::Slave, Role::Query, Role::Master]);
    assert_eq!(world.mode(10), Mode::Normal);
    // Neither role uses kv.
    world.says(4, Some("no route"));
    world.says(5, Some("no route"));
    world.says(1, Some("no route"));
    assert_eq!([world.mode(20), world.mode(20 + DEGRADE_AFTER_MS)], [Mode::Normal; 2], "its own trouble");
    assert!(!world.health.is_pressing());
    world.says(2, Some("refused"));
    assert_eq!([world.mode(500), world.mode(499 + DEGRADE_AFTER_MS)], [Mode::Normal; 2]);
    assert!(world.health.is_pressing());
    assert_eq!(world.mode(500 + DEGRADE_AFTER_MS), Mode::Degraded);
    assert!(world.catalog.tier(Tier::Kv).reason.starts_with("2 of 3 nodes cannot use it; n1 reports: no route"));
    world.says(1, None);
    world.says(2, None);
    assert_eq!([world.mode(1_000), world.mode(999 + RECOVER_AFTER_MS)], [Mode::Degraded; 2]);
    world.says(1, Some("again"));
    world.says(2, Some("again"));
    world.mode(1_000 + RECOVER_AFTER_MS);
    world.says(1, None);
    assert_eq!([world.mode(4_000), world.mode(3_999 + RECOVER_AFTER_MS)], [Mode::Degraded; 2], "it came and went");
    assert_eq!(world.mode(4_000 + RECOVER_AFTER_MS), Mode::Normal);
}

#[test]
fn the_calm_of_a_tier_that_is_held_away_does_not_count_once_it_is_given_back() {
    let mut world = World::new(&[Role::Gate]);
    for (at_ms, policy) in [(1_000, Policy::Hold(Mode::Degraded)), (9_000, Policy::Auto)] {
        world.mode(at_ms - 1);
        let change = CatalogChange::SetPolicy { tier: Tier::Kv, policy, reason: "by me".into() };
        world.catalog.apply(Command { at_ms, change });
    }
    assert_eq!([world.mode(9_000), world.mode(8_999 + RECOVER_AFTER_MS)], [Mode::Recovering; 2]);
    assert_eq!(world.mode(9_000 + RECOVER_AFTER_MS), Mode::Normal);
}

#[test]
fn one_of_two_is_not_most_and_one_of_one_is() {
    for (roles, then) in [(&[Role::Gate, Role::Slave][..], Mode::Normal), (&[Role::Gate], Mode::Degraded)] {
        let mut world = World::new(roles);
        world.says(1, Some("down"));
        assert_eq!([world.mode(1), world.mode(1 + DEGRADE_AFTER_MS)], [Mode::Normal, then]);
    }
}

#[test]
fn a_tier_whose_policy_is_manual_is_an_alarm_until_an_operator_decides() {
    let mut world = World::new(&[Role::Gate]);
    world.manual.insert(Tier::Kv);
    world.says(1, Some("down"));
    assert_eq!([world.mode(1), world.mode(1 + DEGRADE_AFTER_MS)], [Mode::Normal; 2]);
    assert!(
        world
            .alarm()
            .is_some_and(|text| text.contains("n1 reports: down") && text.contains("holdfast tier kv degraded"))
    );
    let policy = Policy::Hold(Mode::Degraded);
    let change = CatalogChange::SetPolicy { tier: Tier::Kv, policy, reason: "held by me".into() };
    world.catalog.apply(Command { at_ms: 1_000, change });
    assert_eq!((world.mode(1_001), world.alarm()), (Mode::Degraded, None));
}
