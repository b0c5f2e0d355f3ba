//! The document for clusters in different states.

use holdfast_model::id::PartitionId;

use super::*;
use crate::status::fixture_tests::{NOW_MS, about, broken, change_report, change_task, healthy};
use crate::status::user_view::headline;
use crate::status::view::{ClusterView, Level};

fn of(state: &ClusterState) -> ClusterView {
    ClusterView::of(state, about(64, NOW_MS))
}

fn complaints_of(view: &ClusterView) -> Vec<String> {
    view.complaints.iter().map(|complaint| complaint.what.clone()).collect()
}

#[test]
fn a_healthy_cluster_has_no_complaints_and_its_figures_are_sums() {
    let view = of(&healthy(4, 64, NOW_MS));
    assert_eq!(complaints_of(&view), Vec::<String>::new());
    assert_eq!((view.rates.changes_ingested, view.rates.changes_applied), (42_800.0, 42_800.0));
    assert_eq!((view.active_master.as_deref(), view.term, view.tasks.len()), (Some("master-2"), 17, 128));
    let slave = view.nodes.iter().find(|node| node.name == "slave-1").expect("it is known");
    assert_eq!((slave.tasks, slave.standby_tasks, slave.http.as_str()), (16, 16, "http://127.0.0.1:7070"));
    assert_eq!(view.tiers.iter().map(|tier| tier.tier.as_str()).collect::<Vec<_>>(), ["mq", "kv", "hot", "cache"]);
    assert_eq!(view.tiers[0].used_bytes, Some(734_003_200), "the node that stores it reports its size");
}

#[test]
fn a_new_metric_is_a_note_with_its_progress_and_no_complaint() {
    let mut state = healthy(4, 64, NOW_MS);
    for (partition, counted) in [(0, 30), (1, 50)] {
        change_task(&mut state, &Task::Compute(PartitionId(partition)), |task| {
            task.building.insert("visits_day".into(), (counted, 100));
        });
    }
    let view = of(&state);
    let notes: Vec<&str> = view.notes.iter().map(|note| &*note.what).collect();
    assert_eq!(notes, ["visits_day is new: 40 % of the rows from before are counted"]);
    assert!(view.complaints.is_empty() && view.answers.exact == Some(true));
}

#[test]
fn the_document_reads_back_as_it_was_written() {
    let view = of(&broken(4, 64, NOW_MS));
    let text = serde_json::to_string(&view).expect("plain data");
    assert_eq!(serde_json::from_str::<ClusterView>(&text).expect("readable"), view);
    let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let task = json["tasks"].as_array().and_then(|tasks| tasks.last()).expect("tasks");
    let fields = ["kind", "partition", "owner", "standby", "epoch", "state", "as_of"];
    assert!(fields.iter().all(|field| !task[*field].is_null()), "{task}");
}

#[test]
fn a_node_without_heartbeats_is_shown_as_silent() {
    let mut state = healthy(4, 64, NOW_MS);
    let node = state.nodes.iter_mut().find(|node| &*node.profile.name.0 == "slave-1").expect("it exists");
    node.heard_ms = Some(NOW_MS - STALE_MS - 1);
    let view = of(&state);
    let silent = view.tasks.iter().filter(|task| task.state == TaskState::Silent).count();
    assert_eq!((view.tasks.len(), silent), (128, 16));
    assert!(view.rates.changes_applied < 42_800.0, "old rates do not count");
    let node = view.nodes.iter().find(|node| node.name == "slave-1").expect("it is shown");
    assert!(!node.reports);
    assert!(complaints_of(&view).iter().any(|what| what.starts_with("Compute is silent in 16 partitions (0, 4, 8")));
    let mut state = healthy(4, 64, NOW_MS);
    state.nodes.iter_mut().for_each(|node| node.report = None);
    let view = of(&state);
    assert!(view.tasks.iter().all(|task| task.state == TaskState::Silent));
    assert_eq!(view.tiers.len(), 5, "without reports, all tiers are shown");
}

#[test]
fn a_new_node_is_no_cause_for_a_complaint() {
    let mut state = healthy(4, 64, NOW_MS);
    let slave = state.nodes.iter_mut().find(|node| &*node.profile.name.0 == "slave-1").expect("it exists");
    (slave.report, slave.since_ms) = (None, NOW_MS - 900);
    assert_eq!(complaints_of(&of(&state)), Vec::<String>::new());
    let later = ClusterView::of(&ClusterState { at_ms: NOW_MS + 9_000, ..state }, about(64, NOW_MS + 9_000));
    assert!(complaints_of(&later).iter().any(|what| what.starts_with("No report from")), "{:?}", complaints_of(&later));
}

#[test]
fn a_report_for_another_epoch_is_ignored() {
    let mut state = healthy(4, 64, NOW_MS);
    change_task(&mut state, &Task::Compute(PartitionId(7)), |task| (task.epoch, task.gaps) = (3, 9));
    let view = of(&state);
    let task = view.tasks.iter().find(|task| task.kind == TaskKind::Compute && task.partition == Some(7));
    let task = task.expect("it is shown");
    assert_eq!((task.state, task.gaps, task.as_of.as_ref()), (TaskState::Catching, 0, None));
}

#[test]
fn without_an_active_master_the_document_says_since_when_and_what_goes_on() {
    let mut state = healthy(4, 64, NOW_MS);
    state.active = None;
    state.masters.iter_mut().for_each(|master| (master.is_active, master.reachable) = (false, false));
    let about = ViewContext { no_master_since_ms: Some(NOW_MS - 9_000), ..about(64, NOW_MS) };
    let view = ClusterView::of(&state, about);
    assert_eq!(view.active_master, None);
    let first = &view.complaints[0];
    assert_eq!((first.level, first.what.as_str()), (Level::Bad, "No active master"));
    assert_eq!(first.since.as_deref(), Some("2026-11-22T10:02:58.000Z"));
    state.nodes.iter_mut().for_each(|node| node.report = None);
    let alone = ClusterView::of(&state, self::about(64, NOW_MS));
    assert_eq!(complaints_of(&alone), ["No active master"], "silent nodes follow from it");
    assert!(
        first.advice.contains("Queries are answered") && first.advice.contains("127.0.0.1:7071"),
        "{}",
        first.advice
    );
}

#[test]
fn every_problem_has_a_complaint_and_the_worst_comes_first() {
    let view = of(&broken(4, 64, NOW_MS));
    let all = complaints_of(&view);
    for expected in [
        "kv is degraded",
        "Node slave-3 is lost",
        "1 of 3 masters not reachable",
        "Nobody computes partition 6",
        "Compute is failing in partitions 0, 1, 4, 5",
        "Compute is catching in partition 8",
        "Changes are missing in partition 9",
        "Gates are behind: 1.8 M changes wait in mq",
    ] {
        assert!(all.iter().any(|what| what == expected), "{expected} is missing in {all:#?}");
    }
    assert!(view.notes.iter().any(|note| note.what == "query-2 is not connected"));
    let causes = view.complaints.iter().filter(|complaint| complaint.follows_from.is_none());
    assert!(causes.is_sorted_by(|a, b| a.level >= b.level));
    for (what, since) in [
        ("Compute is failing", "2026-11-22T10:01:00.400Z"),
        ("Changes are missing", "2026-11-22T10:01:05.400Z"),
        ("Gates are behind", "2026-11-22T10:01:08.000Z"),
    ] {
        let found = view.complaints.iter().find(|complaint| complaint.what.starts_with(what)).expect("just seen");
        assert_eq!(found.since.as_deref(), Some(since), "{what}");
    }
    let kv = view.complaints.iter().find(|complaint| complaint.what.starts_with("kv")).expect("just seen");
    assert_eq!(kv.since.as_deref(), Some("2026-11-22T10:01:00.000Z"));
    assert!(
        kv.advice.starts_with("Reason: connection refused by 127.0.0.1:6379, reported by 4 of 4 slaves. Bring kv back")
    );
}

/// hot is degraded by an operator.
fn without_hot(policy: Policy) -> ClusterState {
    let mut state = healthy(4, 64, NOW_MS);
    state.tiers[2].1 = TierStanding { mode: Mode::Degraded, policy, since_ms: NOW_MS, reason: String::new() };
    state
}

#[test]
fn a_drill_that_costs_no_answer_its_exactness_is_no_complaint() {
    let mut state = without_hot(Policy::DrillUntil(NOW_MS + 30_000));
    let view = of(&state);
    assert_eq!((complaints_of(&view), view.notes[0].what.as_str()), (vec![], "hot is degraded"));
    assert!(view.notes[0].advice.contains("ends by itself at 10:03:37 UTC"), "{:?}", view.notes);
    change_task(&mut state, &Task::Compute(PartitionId(3)), |task| task.inexact = Some("it lacks hot".to_owned()));
    let view = of(&state);
    assert_eq!(view.answers.exact, Some(false));
    assert!(complaints_of(&view).contains(&"hot is degraded".to_owned()), "{:?}", view.complaints);
}

#[test]
fn a_tier_that_is_held_degraded_says_how_to_end_it() {
    let view = of(&without_hot(Policy::Hold(Mode::Degraded)));
    assert!(view.complaints[0].advice.contains("holdfast tier hot auto"), "{:?}", view.complaints);
    assert_eq!(view.level(), Level::Warn, "answers are exact");
}

/// Changes the node's state, as the masters know it.
fn lose(state: &mut ClusterState, name: &str, is_missed: bool) {
    let node = state.nodes.iter_mut().find(|node| &*node.profile.name.0 == name).expect("it exists");
    (node.state, node.since_ms) = (task::NodeStanding::Lost, NOW_MS - 9_000);
    if is_missed {
        let (kind, subject, text) = (IncidentKind::NodeLost, name.to_owned(), "it was silent".to_owned());
        state.incidents.push(Incident { id: 9, kind, subject, text, opened_ms: NOW_MS - 9_000, closed_ms: None });
    }
}

#[test]
fn a_lost_slave_whose_work_others_do_is_no_outage_and_a_stopped_one_is_no_complaint() {
    let mut state = healthy(4, 64, NOW_MS);
    for (_, who) in &mut state.tasks {
        who.standby = None;
    }
    let idle = state.nodes.iter().position(|node| &*node.profile.name.0 == "gate-1").expect("it exists");
    let mut spare = state.nodes[idle].clone();
    (spare.profile.name, spare.profile.roles) = (NodeName::new("slave-9"), [Role::Slave].into());
    state.nodes.push(spare);
    let mut stopped = state.clone();
    lose(&mut state, "slave-9", true);
    let view = of(&state);
    assert_eq!((complaints_of(&view), view.level()), (vec!["Node slave-9 is lost".to_owned()], Level::Warn));
    assert_eq!((view.answers.exact, view.intake.taken), (Some(true), Some(true)));
    lose(&mut stopped, "slave-9", false);
    let view = of(&stopped);
    assert_eq!((complaints_of(&view), view.notes[0].what.as_str()), (vec![], "slave-9 was stopped"));
}

#[test]
fn a_lost_store_is_the_cause_of_everything_that_it_takes_away() {
    let mut state = healthy(4, 64, NOW_MS);
    lose(&mut state, "store-1", true);
    for (_, standing) in &mut state.tiers[..4] {
        (standing.mode, standing.since_ms) = (Mode::Degraded, NOW_MS - 8_500);
    }
    for partition in 0..64 {
        change_task(&mut state, &Task::Gate(PartitionId(partition)), |task| {
            (task.state, task.detail, task.kept_in) = (TaskState::Failing, "kv: not connected".to_owned(), None);
            task.failing_tier = Some(Tier::Kv);
        });
    }
    let view = of(&state);
    let first = &view.complaints[0];
    assert_eq!((first.what.as_str(), first.level), ("Node store-1 is lost", Level::Bad));
    assert!(first.advice.contains("Start it again with its data folder"), "{}", first.advice);
    let others = &view.complaints[1..];
    assert!(others.iter().all(|it| it.follows_from.as_deref() == Some("Node store-1 is lost")), "{others:#?}");
    assert!(others.iter().any(|it| it.what == "Rows are refused") && others.len() == 5, "{others:#?}");
    assert_eq!((view.answers.exact, view.intake.taken), (Some(true), Some(false)));
}

#[test]
fn a_tier_held_in_normal_mode_is_a_complaint() {
    for (policy, words) in [
        (Policy::Hold(Mode::Normal), "holdfast tier hot auto"),
        (Policy::NormalUntil(NOW_MS + 30_000), "ends by itself at 10:03:37 UTC"),
    ] {
        let mut state = healthy(4, 64, NOW_MS);
        let reason = "held by an operator".to_owned();
        state.tiers[2].1 = TierStanding { mode: Mode::Normal, policy, since_ms: NOW_MS, reason };
        let view = of(&state);
        assert_eq!(complaints_of(&view), ["hot is held normal"]);
        let advice = &view.complaints[0].advice;
        assert!(advice.starts_with("Reason: held by an operator. ") && advice.contains(words), "{advice}");
    }
}

#[test]
fn a_stopping_node_says_so_before_the_masters_know() {
    let view = ClusterView::of(&healthy(4, 64, NOW_MS), ViewContext { phase: Phase::Stopping, ..about(64, NOW_MS) });
    let own = view.nodes.iter().find(|node| node.name == "query-1").expect("it is shown");
    assert_eq!((own.state, view.ready), (NodeState::Stopping, false));
    assert_eq!(complaints_of(&view), ["Not ready: node query-1 is stopping"]);
}

#[test]
fn a_tier_that_fails_for_some_nodes_is_named_before_it_is_degraded() {
    let mut state = healthy(4, 64, NOW_MS);
    for node in state.nodes.iter_mut().filter(|node| node.profile.roles.contains(&Role::Slave)) {
        change_report(node, |report| report.tiers[2].trouble = Some("timed out".to_owned()));
    }
    let all = complaints_of(&of(&state));
    assert_eq!(all, ["hot fails for slave-1, slave-2, slave-3, slave-4"]);
}

#[test]
fn an_empty_state_makes_a_document() {
    let view = ClusterView::of(&ClusterState::default(), about(64, NOW_MS));
    assert_eq!(complaints_of(&view), ["No active master"]);
    assert!(view.freshness.oldest_ms.is_none() && view.tasks.is_empty());
}

/// All slaves were killed `ago_ms` ago. `is_remembered`: the active master has their last reports.
fn without_slaves(ago_ms: i64, is_remembered: bool) -> ClusterState {
    let mut state = healthy(2, 64, NOW_MS);
    for partition in 0..64 {
        change_task(&mut state, &Task::Compute(PartitionId(partition)), |task| task.as_of_ms = Some(NOW_MS - ago_ms));
    }
    ["slave-1", "slave-2"].into_iter().for_each(|name| lose(&mut state, name, true));
    let lost = state.nodes.iter_mut().filter(|node| node.state == task::NodeStanding::Lost && !is_remembered);
    lost.for_each(|node| node.report = None);
    state.tasks.iter_mut().filter(|(task, _)| matches!(task, Task::Compute(_))).for_each(|(_, who)| who.owner = None);
    state
}

/// The lines of `/metrics` that tell of the whole cluster.
fn gauges(view: &ClusterView) -> Vec<String> {
    let metrics = holdfast_runtime::metrics::Metrics::default();
    crate::status::gauges_http::set(&metrics, view);
    let names = ["status_level", "answers_age", "source_lag"];
    let is_wanted = |line: &&str| names.iter().any(|name| line.starts_with(name));
    let text = metrics.encode();
    text.lines().filter_map(|line| line.strip_prefix("holdfast_")).filter(is_wanted).map(str::to_owned).collect()
}

#[test]
fn without_slaves_the_headline_follows_the_age_of_the_answers() {
    for (state, said, words, level, age) in [
        (without_slaves(5_000, true), "Answers get old", "exact, 5.0 s old", 1, "5.0"),
        (without_slaves(36_000, true), "Answers are old", "exact, as of 10:02:31 UTC; later rows", 2, "36.0"),
        (without_slaves(36_000, false), "Answers may be old", "of unknown age; each answer", 2, "inf"),
    ] {
        let view = of(&state);
        assert_eq!(headline(&view).as_title(), said);
        assert!(view.answers.words_now(&view).starts_with(words), "{}", view.answers.words_now(&view));
        assert_eq!(gauges(&view), [format!("status_level {level}"), format!("answers_age_seconds {age}")]);
        let cause = &view.complaints[0];
        assert!(cause.what.starts_with("2 nodes are lost") && !cause.advice.contains("Other nodes do"), "{cause:?}");
    }
}

#[test]
fn the_death_of_its_owner_does_not_make_a_partition_exact() {
    let mut state = without_slaves(1_000, true);
    change_task(&mut state, &Task::Compute(PartitionId(3)), |task| task.gaps = 1);
    assert_eq!(headline(&of(&state)).as_title(), "Answers are not exact");
}

#[test]
fn a_stopped_source_is_in_the_headline_and_its_lag_in_a_gauge() {
    let mut state = healthy(4, 64, NOW_MS);
    let (task, owner) = (Task::Capture("shop".into()), state.nodes[0].profile.name.clone());
    state.tasks.push((task.clone(), Assignment { owner: Some(owner), standby: None, epoch: 999 }));
    change_report(&mut state.nodes[0], |report| {
        let (state, as_of_ms) = (TaskState::Failing, Some(NOW_MS - 2_000));
        report.tasks.push(TaskReport { task, epoch: 999, state, as_of_ms, ..report.tasks[0].clone() });
    });
    let view = of(&state);
    assert_eq!(headline(&view).as_title(), "Answers get old, changes of shop are not read");
    assert!(gauges(&view).contains(&r#"source_lag_seconds{source="shop"} 2.0"#.to_owned()), "{:?}", gauges(&view));
    // A table was added, of which nothing was ever read.
    change_task(&mut state, &Task::Compute(PartitionId(3)), |task| task.as_of_ms = None);
    let view = of(&state);
    assert_eq!(
        (headline(&view).as_title().as_str(), view.level()),
        ("Answers may be old, changes of shop are not read", Level::Bad)
    );
    assert_eq!(view.answers.as_of, None);
}

#[test]
fn cold_is_missed_whether_it_is_held_or_on_no_node_and_its_drill_is_a_note() {
    let mut state = healthy(4, 64, NOW_MS);
    for node in &mut state.nodes {
        change_report(node, |report| {
            report.tiers.push(TierReport { tier: Tier::Cold, ..report.tiers[0].clone() });
            report.tiers[..4].iter_mut().for_each(|tier| tier.kind = "a service".to_owned());
        });
    }
    assert_eq!(headline(&of(&state)).as_title(), "All is well");
    let mut drilled = state.clone();
    (drilled.tiers[4].1.mode, drilled.tiers[4].1.policy) = (Mode::Degraded, Policy::DrillUntil(NOW_MS + 1));
    let view = of(&drilled);
    assert_eq!(headline(&view).as_title(), "All is well");
    assert!(view.answers.words(&view).ends_with("queries that need cold fail"));
    let mut held = drilled;
    held.tiers[4].1.policy = Policy::Hold(Mode::Degraded);
    state.nodes.retain(|node| !node.profile.roles.contains(&Role::Store));
    for (state, cause) in [(held, "cold is degraded"), (state, "No node has cold")] {
        let view = of(&state);
        assert_eq!(
            (headline(&view).as_title(), complaints_of(&view)),
            ("Queries that need cold fail".into(), vec![cause.into()])
        );
    }
}

#[test]
fn every_reason_of_failing_tasks_is_a_cause_of_its_own_even_beside_a_lost_node() {
    let mut state = healthy(4, 64, NOW_MS);
    lose(&mut state, "query-2", true);
    let reasons = ["orders/4-17.parquet is missing", "the metric buyers needs too much memory"];
    for (partition, reason) in (0..).zip(reasons) {
        change_task(&mut state, &Task::Compute(PartitionId(partition)), |task| {
            (task.state, task.detail) = (TaskState::Failing, reason.to_owned());
        });
    }
    let view = of(&state);
    let failing = view.complaints.iter().find(|it| it.what.starts_with("Compute is failing")).expect("a complaint");
    assert!(failing.follows_from.is_none() && reasons.iter().all(|it| failing.advice.contains(it)), "{failing:?}");
}
