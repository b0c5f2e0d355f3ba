use holdfast_model::codec;
use std::collections::BTreeSet;

use holdfast_model::definition_set::ConfiguredTables;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::{Mode, Policy};
use holdfast_model::task::Role;
use proptest::prelude::*;

use super::*;

fn name(number: u8) -> NodeName {
    NodeName::new(&format!("n{number}"))
}

fn profile(number: u8, boot: BootId) -> NodeProfile {
    let mut roles = BTreeSet::from([Role::Slave]);
    if number.is_multiple_of(2) {
        roles.insert(Role::Gate);
    }
    NodeProfile { name: name(number), boot, roles, listen: None, http: None, host: None, weight: 100 }
}

fn task(number: u8) -> Task {
    let partition = PartitionId(u16::from(number % 4));
    match number % 3 {
        0 => Task::Gate(partition),
        1 => Task::Compute(partition),
        _ => Task::Archive(i32::from(number)),
    }
}

/// A command in which epochs are told relative to what the catalog has, so that some fit.
#[derive(Debug, Clone)]
enum Draft {
    Plain(CatalogChange),
    Assign(Vec<(u8, bool, Option<u8>, Option<u8>)>),
    Lose(u8, BootId, Vec<(u8, bool, Option<u8>, Option<u8>)>),
    Join(u8, BootId, Vec<(u8, bool, Option<u8>, Option<u8>)>),
    End(u8, bool),
    Restore,
}

fn drafts() -> impl Strategy<Value = Vec<(i64, Draft)>> {
    let step =
        || (any::<u8>(), prop::bool::weighted(0.9), prop::option::weighted(0.9, 0_u8..5), prop::option::of(0_u8..5));
    let steps = move || prop::collection::vec(step(), 0..6);
    let node = || 0_u8..5;
    let boot = || 0_u64..3;
    let state = prop_oneof![
        Just(NodeStanding::Alive),
        Just(NodeStanding::Suspect),
        Just(NodeStanding::Lost),
        Just(NodeStanding::Draining)
    ];
    let tier = prop::sample::select(Tier::ALL.to_vec());
    let mode = prop::sample::select(vec![Mode::Normal, Mode::Degraded, Mode::Recovering]);
    let policy = prop_oneof![
        Just(Policy::Auto),
        mode.clone().prop_map(Policy::Hold),
        (0_i64..200).prop_map(Policy::DrillUntil),
        (0_i64..200).prop_map(Policy::NormalUntil),
    ];
    let kind = prop::sample::select(vec![IncidentKind::Gap, IncidentKind::NodeLost, IncidentKind::TierHeld]);
    let subject = "[a-c]{1,2}";
    let draft = prop_oneof![
        4 => (node(), boot(), steps()).prop_map(|(node, boot, steps)| Draft::Join(node, boot, steps)),
        6 => steps().prop_map(Draft::Assign),
        2 => (node(), boot(), steps()).prop_map(|(node, boot, steps)| Draft::Lose(node, boot, steps)),
        1 => (any::<u8>(), prop::bool::weighted(0.8)).prop_map(|(task, fits)| Draft::End(task, fits)),
        1 => Just(Draft::Restore),
        1 => (node(), boot(), state)
            .prop_map(|(node, boot, state)| Draft::Plain(CatalogChange::NodeStates(vec![(name(node), boot, state)]))),
        1 => (node(), any::<bool>())
            .prop_map(|(node, draining)| Draft::Plain(CatalogChange::DrainNode { node: name(node), draining })),
        1 => node().prop_map(|node| Draft::Plain(CatalogChange::ForgetNode { node: name(node) })),
        1 => (tier.clone(), mode)
            .prop_map(|(tier, mode)| Draft::Plain(CatalogChange::SetMode { tier, mode, reason: "reported".into() })),
        1 => (tier, policy)
            .prop_map(|(tier, policy)| Draft::Plain(CatalogChange::SetPolicy { tier, policy, reason: "asked".into() })),
        1 => (0_u64..3).prop_map(|fingerprint| Draft::Plain(CatalogChange::Define { fingerprint })),
        1 => (kind.clone(), subject)
            .prop_map(|(kind, subject)| Draft::Plain(CatalogChange::OpenIncident { kind, subject, text: "x".into() })),
        1 => (kind, subject).prop_map(|(kind, subject)| Draft::Plain(CatalogChange::CloseIncident { kind, subject })),
        1 => Just(Draft::Plain(CatalogChange::PassTime)),
    ];
    prop::collection::vec((0_i64..200, draft), 0..60)
}

/// Checks that no epoch is ever given twice; shared by the test of the rule and the test that it can be noticed.
#[derive(Default)]
struct Epochs {
    given: BTreeMap<Epoch, (Task, Option<NodeName>)>,
    highest: BTreeMap<Task, Epoch>,
}

impl Epochs {
    fn check(&mut self, effects: &[Effect]) -> Result<(), String> {
        for effect in effects {
            let Effect::Assigned { task, now, .. } = effect else { continue };
            if now.owner.is_none() {
                continue;
            }
            let holder = (task.clone(), now.owner.clone());
            let before = self.given.entry(now.epoch).or_insert_with(|| holder.clone());
            if *before != holder {
                return Err(format!("epoch {} of {before:?} is given to {holder:?}", now.epoch));
            }
            let highest = self.highest.entry(task.clone()).or_default();
            if *highest > now.epoch {
                return Err(format!("{task}: epoch {} after {highest}", now.epoch));
            }
            *highest = now.epoch;
        }
        Ok(())
    }
}

fn moves(catalog: &ClusterCatalog, steps: Vec<(u8, bool, Option<u8>, Option<u8>)>) -> Vec<Move> {
    let step = |(number, fits, owner, standby): (u8, bool, Option<u8>, Option<u8>)| {
        let task = task(number);
        let epoch = catalog.task(&task).map_or(0, |now| now.epoch);
        Move { task, expect: if fits { epoch } else { epoch + 1 }, owner: owner.map(name), standby: standby.map(name) }
    };
    steps.into_iter().map(step).collect()
}

fn change(catalog: &ClusterCatalog, draft: Draft) -> Option<CatalogChange> {
    Some(match draft {
        Draft::Plain(change) => change,
        Draft::Assign(steps) => CatalogChange::Assign(moves(catalog, steps)),
        Draft::Lose(node, boot, steps) => {
            CatalogChange::NodeLost { node: name(node), boot, reason: "silent".into(), moves: moves(catalog, steps) }
        }
        Draft::Join(node, boot, steps) => {
            CatalogChange::JoinNode { node: profile(node, boot), moves: moves(catalog, steps) }
        }
        Draft::End(number, fits) => {
            let task = task(number);
            let epoch = catalog.task(&task).map_or(0, |now| now.epoch) + u64::from(!fits);
            CatalogChange::EndTask { task, epoch }
        }
        Draft::Restore => return None,
    })
}

/// Applies all, with `restore` in the place of a snapshot's way through bytes.
fn run(
    drafts: Vec<(i64, Draft)>,
    restore: impl Fn(ClusterCatalog) -> ClusterCatalog,
) -> Result<ClusterCatalog, String> {
    let (mut catalog, mut epochs) = (ClusterCatalog::default(), Epochs::default());
    for (at_ms, draft) in drafts {
        match change(&catalog, draft) {
            None => catalog = restore(catalog),
            Some(change) => {
                let mut twin = ClusterCatalog::decode(&catalog.encode()).map_err(|error| error.to_string())?;
                let command = Command { at_ms, change };
                let decoded = Command::decode(&command.encode()).map_err(|error| error.to_string())?;
                let effects = catalog.apply(command);
                if twin.apply(decoded) != effects || twin != catalog {
                    return Err("a master restored from a snapshot comes to another catalog".into());
                }
                epochs.check(&effects)?;
            }
        }
        catalog.assert_sound();
    }
    Ok(catalog)
}

proptest! {
    #[test]
    fn any_commands_leave_a_sound_catalog_and_never_give_an_epoch_twice(drafts in drafts()) {
        let result = run(drafts, |catalog| ClusterCatalog::decode(&catalog.encode()).expect("what was encoded"));
        prop_assert!(result.is_ok(), "{:?}", result);
    }
}

#[test]
fn an_epoch_given_twice_is_noticed() {
    // The last epoch worked out from the tasks that are there, instead of remembered.
    let forgetful = |mut catalog: ClusterCatalog| {
        catalog.last_epoch = catalog.tasks.values().map(|assignment| assignment.epoch).max().unwrap_or(0);
        catalog
    };
    let join = (1, Draft::Join(0, 1, vec![(0, true, Some(0), None)]));
    let drafts =
        vec![join, (2, Draft::End(0, true)), (3, Draft::Restore), (4, Draft::Assign(vec![(3, true, Some(0), None)]))];
    assert!(run(drafts.clone(), forgetful).is_err());
    assert!(run(drafts, |catalog| catalog).is_ok());
}

fn at(at_ms: i64, change: CatalogChange) -> Command {
    Command { at_ms, change }
}

fn hold(policy: Policy) -> CatalogChange {
    CatalogChange::SetPolicy { tier: Tier::Kv, policy, reason: "asked".into() }
}

fn report(mode: Mode) -> CatalogChange {
    CatalogChange::SetMode { tier: Tier::Kv, mode, reason: "three nodes cannot reach it".into() }
}

#[test]
fn a_drill_degrades_a_tier_for_its_time_and_reports_do_not_matter_meanwhile() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1_000, hold(Policy::DrillUntil(31_000))));
    assert_eq!((catalog.tier(Tier::Kv).mode, catalog.next_end_ms()), (Mode::Degraded, Some(31_000)));
    assert!(matches!(catalog.apply(at(2_000, report(Mode::Normal)))[..], [Effect::Nothing { .. }]));
    assert!(catalog.apply(at(30_999, CatalogChange::PassTime)).is_empty());
    let effects = catalog.apply(at(31_000, CatalogChange::PassTime));
    let policy = Policy::Auto;
    assert_eq!(effects[0], Effect::ModeIs { tier: Tier::Kv, mode: Mode::Recovering, policy });
    catalog.apply(at(32_000, report(Mode::Normal)));
    assert_eq!((catalog.tier(Tier::Kv).mode, catalog.incidents().open().count()), (Mode::Normal, 0));
    assert_eq!(catalog.incidents().past().count(), 1, "one drill, one notice");
}

#[test]
fn a_hold_lasts_until_it_is_given_back() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1, hold(Policy::Hold(Mode::Normal))));
    catalog.apply(at(2, report(Mode::Degraded)));
    assert_eq!(catalog.tier(Tier::Kv).mode, Mode::Normal);
    catalog.apply(at(3, hold(Policy::Auto)));
    catalog.apply(at(4, report(Mode::Degraded)));
    assert_eq!(catalog.tier(Tier::Kv).mode, Mode::Degraded);
}

#[test]
fn a_tier_that_is_held_normal_for_a_time_is_the_nodes_again_after_it() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1, hold(Policy::NormalUntil(1_000))));
    catalog.apply(at(2, report(Mode::Degraded)));
    assert_eq!((catalog.tier(Tier::Kv).mode, catalog.tier(Tier::Kv).hold(Tier::Kv)), (Mode::Normal, None));
    catalog.apply(at(1_000, report(Mode::Degraded)));
    assert_eq!((catalog.tier(Tier::Kv).mode, catalog.next_end_ms()), (Mode::Degraded, None));
}

#[test]
fn an_incident_of_a_tier_says_what_it_means_and_what_to_do() {
    let mut catalog = ClusterCatalog::default();
    let texts = |catalog: &ClusterCatalog| catalog.incidents().open().map(|it| it.text.clone()).collect::<Vec<_>>();
    catalog.apply(at(1, report(Mode::Degraded)));
    let told = texts(&catalog);
    assert!(told.len() == 1 && told[0].starts_with("three nodes cannot reach it. "), "{told:?}");
    assert!(told[0].contains(Tier::Kv.without(false)) && told[0].contains("Bring kv back"), "{told:?}");
    catalog.apply(at(2, report(Mode::Normal)));
    catalog.apply(at(3, hold(Policy::Hold(Mode::Degraded))));
    assert!(texts(&catalog).iter().all(|text| text.contains("`holdfast tier kv auto`")), "{:?}", texts(&catalog));
}

#[test]
fn time_does_not_go_back_with_a_new_active_masters_clock() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1_000, hold(Policy::DrillUntil(5_000))));
    catalog.apply(at(6_000, CatalogChange::PassTime));
    catalog.apply(at(500, report(Mode::Degraded)));
    assert_eq!(catalog.tier(Tier::Kv).since_ms, 6_000);
}

#[test]
fn a_plan_that_has_passed_changes_nothing() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1, CatalogChange::JoinNode { node: profile(0, 1), moves: vec![] }));
    catalog.apply(at(1, CatalogChange::JoinNode { node: profile(2, 1), moves: vec![] }));
    let step = |expect, owner| Move { task: task(0), expect, owner: Some(name(owner)), standby: None };
    catalog.apply(at(2, CatalogChange::Assign(vec![step(0, 0)])));
    assert!(matches!(catalog.apply(at(3, CatalogChange::Assign(vec![step(0, 2)])))[..], [Effect::Nothing { .. }]));
    let effects = catalog.apply(at(4, CatalogChange::Assign(vec![step(1, 2)])));
    let before = Some(Assignment { owner: Some(name(0)), standby: None, epoch: 1 });
    let now = Assignment { owner: Some(name(2)), standby: None, epoch: 2 };
    assert_eq!(effects, [Effect::Assigned { task: task(0), now, before }]);
}

#[test]
fn i4_a_draining_owner_that_let_go_for_nobody_has_the_task_again_under_a_new_epoch() {
    let mut catalog = ClusterCatalog::default();
    catalog.apply(at(1, CatalogChange::JoinNode { node: profile(0, 1), moves: vec![] }));
    let step = |expect, owner: Option<u8>| Move { task: task(0), expect, owner: owner.map(name), standby: None };
    catalog.apply(at(2, CatalogChange::Assign(vec![step(0, Some(0))])));
    catalog.apply(at(3, CatalogChange::DrainNode { node: name(0), draining: true }));
    catalog.apply(at(4, CatalogChange::Assign(vec![step(1, None), step(1, Some(0))])));
    let now = catalog.task(&task(0)).expect("it is there");
    assert_eq!((now.owner.clone(), now.epoch), (Some(name(0)), 2));
    // Not another time: it has no task any more that it could keep.
    catalog.apply(at(5, CatalogChange::Assign(vec![step(2, None)])));
    assert!(matches!(
        catalog.apply(at(6, CatalogChange::Assign(vec![step(2, Some(0))])))[..],
        [Effect::Nothing { .. }]
    ));
}

#[test]
fn i6_nodes_that_never_come_back_make_room_for_others() {
    let mut catalog = ClusterCatalog::default();
    for number in 0..NODES_MAX + 10 {
        let node = NodeName::new(&format!("node-{number}"));
        let profile = NodeProfile { name: node.clone(), ..profile(0, 1) };
        catalog.apply(at(number as i64, CatalogChange::JoinNode { node: profile, moves: vec![] }));
        let lost = CatalogChange::NodeLost { node, boot: 1, reason: String::new(), moves: vec![] };
        catalog.apply(at(number as i64, lost));
    }
    catalog.assert_sound();
    assert_eq!(catalog.nodes().count(), NODES_MAX);
    assert!(catalog.node(&NodeName::new("node-3")).is_none() && catalog.node(&NodeName::new("node-1030")).is_some());
}

#[test]
fn a_checkpoint_moves_by_the_assignment_in_force_and_survives_with_the_catalog() {
    let mut catalog = ClusterCatalog::default();
    let capture = |number| NodeProfile { roles: BTreeSet::from([Role::Capture]), ..profile(number, 1) };
    for number in [0, 2] {
        catalog.apply(at(1, CatalogChange::JoinNode { node: capture(number), moves: vec![] }));
    }
    let source: Arc<str> = "shop".into();
    let step =
        |expect, owner| Move { task: Task::Capture(source.clone()), expect, owner: Some(name(owner)), standby: None };
    let save = |epoch, state: &'static [u8]| CatalogChange::SaveCheckpoint {
        source: source.clone(),
        epoch,
        state: state.into(),
    };
    assert!(matches!(catalog.apply(at(2, save(1, b"early")))[..], [Effect::Nothing { .. }]), "nobody captures yet");
    catalog.apply(at(3, CatalogChange::Assign(vec![step(0, 0)])));
    assert_eq!(catalog.apply(at(4, save(1, b"first"))), []);
    catalog.apply(at(5, CatalogChange::Assign(vec![step(1, 2)])));
    assert!(matches!(catalog.apply(at(6, save(1, b"late")))[..], [Effect::Nothing { .. }]), "another captures now");
    let catalog = ClusterCatalog::decode(&catalog.encode()).expect("what was encoded");
    let kept = catalog.checkpoints().get("shop").expect("the first one's");
    assert_eq!((kept.epoch, &kept.state[..], kept.at_ms), (1, &b"first"[..], 4));
}

#[test]
fn a_catalog_without_deleted_keys_opens_and_deleted_ones_are_stored() {
    let mut catalog = ClusterCatalog::default();
    let apply = |catalog: &mut ClusterCatalog, change| catalog.apply(Command { at_ms: 5, change });
    apply(&mut catalog, CatalogChange::Define { fingerprint: 7 });
    // Older releases stored the catalog alone.
    assert_eq!(ClusterCatalog::decode(&codec::encode(&catalog)), Ok(catalog.clone()));
    let define = |catalog: &mut ClusterCatalog, fingerprint, tables: &[u64]| {
        let tables = tables.iter().map(|table| MetricTableId(*table)).collect();
        apply(catalog, CatalogChange::DefineTables { fingerprint, tables });
        catalog.tables_since().values().copied().collect::<Vec<_>>()
    };
    assert_eq!(define(&mut catalog, 7, &[1, 2]), [0, 0], "an earlier release had the same definitions");
    assert_eq!(define(&mut catalog, 8, &[2, 3]), [0, 1], "no owner had an epoch yet");
    assert_eq!(define(&mut catalog, 9, &[1, 3]), [1, 1], "it was dropped, and counts as new");
    assert_eq!(
        ClusterCatalog::decode(&codec::encode(&(&catalog, catalog.deleted_keys()))).map(|it| it.definitions()),
        Ok(catalog.definitions())
    );
    let keys = |numbers: std::ops::Range<i64>| CatalogChange::DeleteKeys(numbers.map(Key::int).collect());
    assert_eq!(apply(&mut catalog, keys(0..3)), [Effect::KeysDeleted]);
    assert_eq!(ClusterCatalog::decode(&catalog.encode()), Ok(catalog.clone()));
    assert_eq!(catalog.deleted_keys().len(), 3);
    assert!(matches!(apply(&mut catalog, keys(0..10_001))[..], [Effect::Nothing { .. }]), "there is a limit");
    assert_eq!(apply(&mut catalog, keys(0..10_000)), [Effect::KeysDeleted], "known ones count once");
}

#[test]
fn rows_replace_one_another_in_new_clusters_and_in_tables_that_come_later() {
    let define = |catalog: &mut ClusterCatalog, tables: &[&str], can_replace| {
        let keyed_tables = tables.iter().map(|table| Arc::from(*table)).collect();
        let tables = ConfiguredTables { fingerprint: 7, metric_tables: BTreeSet::new(), keyed_tables, can_replace };
        catalog.apply(Command { at_ms: 5, change: CatalogChange::DefineAll(tables) });
        assert_eq!(ClusterCatalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
        catalog.pushed_rows().values().copied().collect::<Vec<_>>()
    };
    let mut new = ClusterCatalog::default();
    assert_eq!(define(&mut new, &["orders"], true), [PushedRows::Replace]);
    let mut older = ClusterCatalog::default();
    older.apply(Command { at_ms: 4, change: CatalogChange::Define { fingerprint: 7 } });
    assert_eq!(define(&mut older, &["orders"], true), [PushedRows::Add], "what was counted cannot be told apart");
    assert_eq!(define(&mut older, &["orders", "seats"], true), [PushedRows::Add, PushedRows::Replace]);
    assert_eq!(define(&mut ClusterCatalog::default(), &["orders"], false), [PushedRows::Add], "there is no store");
}
