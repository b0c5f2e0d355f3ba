use bytes::Bytes;
use holdfast_model::definition_set::RENEWAL_PAUSES;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::{LOG_BUCKET, TaskReport, TaskState, TierReport};
use holdfast_model::task::SourceOrder;
use holdfast_net::control::MasterRequest;
use proptest::prelude::*;

use super::*;
use crate::catalog::checkpoints;
use crate::scheduler::controller_world::{PARTITIONS, World, name};

const ALL: usize = 2 * PARTITIONS as usize;

fn cluster(count: u8) -> World {
    let mut world = World::new(1);
    (0..count).for_each(|number| world.start(number));
    world.pass(2_000);
    world
}

fn running(task: Task, epoch: Epoch) -> TaskReport {
    TaskReport {
        task,
        epoch,
        state: TaskState::Running,
        since_ms: 0,
        detail: String::new(),
        lag: None,
        as_of_ms: None,
        gaps: 0,
        inexact: None,
        is_withheld: false,
        failing_tier: None,
        kept_in: None,
        rows: 0,
        building: Default::default(),
        new_metric_blocks: 0,
    }
}

fn send_report(world: &mut World, number: u8, report: NodeReport) {
    let process = &world.nodes[&number];
    let (session, boot) = (process.session.expect("it is connected"), process.profile.boot);
    world.hear(session, FromNode::Heartbeat { node: name(number), boot, directory: 0, report: Some(Box::new(report)) });
}

#[test]
fn nodes_that_join_get_their_share_and_then_nothing_moves() {
    let mut world = cluster(3);
    assert_eq!([0, 1, 2].map(|number| world.owned(number)), [ALL / 3; 3]);
    let moves = world.moves;
    world.start(3);
    world.pass(500);
    assert_eq!((world.owned(3), world.moves - moves), (ALL / 4, ALL / 4));
    world.assert_settled();
}

#[test]
fn a_killed_node_is_replaced_in_half_a_second_and_a_new_process_takes_part_again() {
    let mut world = cluster(3);
    world.stop(1);
    world.pass(500);
    assert_eq!((world.state(1), world.owned(1)), (Some(NodeStanding::Lost), 0));
    assert_eq!(world.owned(0) + world.owned(2), ALL);
    assert!(world.notified.contains(&("n1".to_owned(), true)));
    world.start(1);
    world.pass(1_000);
    assert!(world.notified.contains(&("n1".to_owned(), false)));
    world.assert_settled();
}

#[test]
fn a_restart_that_is_quicker_than_the_grace_gives_new_epochs_at_once() {
    let mut world = cluster(2);
    let before: Vec<_> = world.catalog.tasks().map(|(task, it)| (task.clone(), it.epoch)).collect();
    world.start(1);
    world.pass(150);
    assert_eq!(world.boot(1), Some(world.nodes[&1].profile.boot));
    assert!(world.catalog.tasks().all(|(_, it)| it.owner.is_some()));
    for (task, epoch) in before {
        let now = world.catalog.task(&task).expect("it stays");
        assert!(now.owner != Some(name(1)) || now.epoch > epoch, "{task}");
    }
    world.pass(1_000);
    world.assert_settled();
}

#[test]
fn a_paused_node_loses_its_tasks_and_comes_back_by_itself() {
    let mut world = cluster(3);
    world.nodes.get_mut(&0).expect("runs").paused_until = world.now_ms + 6_000;
    world.pass(2_000);
    assert_eq!((world.state(0), world.owned(0)), (Some(NodeStanding::Lost), 0));
    world.pass(5_000);
    assert_eq!(world.state(0), Some(NodeStanding::Alive));
    world.assert_settled();
}

#[test]
fn a_drained_node_hands_over_and_gets_nothing_until_it_is_given_back() {
    let mut world = cluster(3);
    let ask = world.drain(1, true);
    world.pass(1_000);
    assert_eq!((world.answers.get(&ask), world.owned(1)), (Some(&MasterReply::Done), 0));
    world.assert_settled();
    let moves = world.moves;
    world.drain(1, false);
    world.pass(1_000);
    assert_eq!((world.owned(1), world.moves - moves), (ALL / 3, ALL / 3));
    world.assert_settled();
}

#[test]
fn a_drained_node_that_was_away_for_a_moment_is_still_drained() {
    let mut world = cluster(3);
    world.drain(1, true);
    world.pass(1_000);
    let moves = world.moves;
    let paused_until = world.now_ms + 3_000;
    world.nodes.get_mut(&1).expect("runs").paused_until = paused_until;
    world.break_off(1);
    world.pass(1_000);
    assert_eq!(world.state(1), None, "it was to go, and has");
    world.pass(3_000);
    assert_eq!((world.state(1), world.moves), (Some(NodeStanding::Draining), moves));
    world.assert_settled();
    world.start(1);
    world.pass(1_000);
    assert_eq!((world.state(1), world.owned(1)), (Some(NodeStanding::Alive), ALL / 3), "another process is not meant");
}

#[test]
fn whoever_does_not_let_go_in_time_is_passed_over() {
    let mut world = cluster(2);
    world.nodes.get_mut(&0).expect("runs").is_obedient = false;
    world.drain(0, true);
    world.pass(1_500);
    assert!(world.owned(0) > 0, "it has its time");
    world.pass(5_500);
    assert_eq!(world.owned(0), 0);
}

#[test]
fn a_node_that_leaves_is_not_missed() {
    let mut world = cluster(3);
    world.nodes.get_mut(&2).expect("runs").leaves = true;
    world.pass(1_000);
    assert_eq!(world.owned(2), 0);
    world.stop(2);
    world.pass(2_000);
    assert_eq!((world.state(2), world.notified.len()), (None, 0));
    world.assert_settled();
}

#[test]
fn a_lost_node_without_a_name_of_its_own_is_forgotten_in_time_and_one_with_a_name_is_not() {
    let mut world = cluster(2);
    let (unnamed, host) = (NodeName::new("slave-7@here"), Some("here".to_owned()));
    let profile = NodeProfile { name: unnamed.clone(), boot: 777, host, ..world.nodes[&0].profile.clone() };
    world.hear(888, FromNode::Hello { profile });
    world.stop(1);
    world.pass(10_000);
    let states = |world: &World| [&unnamed, &name(1)].map(|it| world.catalog.node(it).map(|node| node.state));
    assert_eq!(states(&world), [Some(NodeStanding::Lost); 2]);
    world.now_ms += 290_000;
    world.pass(1_000);
    assert_eq!(states(&world), [Some(NodeStanding::Lost); 2]);
    world.now_ms += 10_000;
    world.pass(1_000);
    assert_eq!(states(&world), [None, Some(NodeStanding::Lost)]);
}

#[test]
fn a_new_active_master_moves_nothing_and_loses_nobody() {
    let mut world = cluster(4);
    let (tasks, moves) = (world.catalog.clone(), world.moves);
    for _ in 0..5 {
        world.elect();
        world.pass(5_000);
    }
    assert_eq!(world.moves, moves);
    assert!(world.catalog.tasks().eq(tasks.tasks()));
    assert!((0..4).all(|number| world.state(number) == Some(NodeStanding::Alive)));
}

#[test]
fn a_task_that_was_let_go_for_a_deposed_master_is_given_out_again() {
    let mut world = cluster(2);
    // All that the first one decides from now on is lost, and then it is deposed.
    world.loss = 100;
    world.start(2);
    world.drain(0, true);
    world.pass(500);
    world.loss = 0;
    world.elect();
    let owned: Vec<Task> =
        world.catalog.tasks().filter(|(_, it)| it.owner == Some(name(0))).map(|it| it.0.clone()).collect();
    let (task, now) = (owned[0].clone(), world.catalog.task(&owned[0]).cloned().expect("there"));
    let node = world.nodes.get_mut(&0).expect("runs");
    node.released.insert((task.clone(), now.epoch));
    let message = FromNode::Released { node: name(0), boot: node.profile.boot, task: task.clone(), epoch: now.epoch };
    let session = node.session.expect("connected");
    world.hear(session, message);
    world.pass(3_000);
    assert!(world.catalog.task(&task).is_some_and(|it| it.epoch > now.epoch));
    world.assert_settled();
}

#[test]
fn two_processes_of_one_name_do_not_take_turns() {
    let mut world = cluster(2);
    let (boot, session) = (world.boot(0), world.nodes[&0].session);
    let impostor = NodeProfile { boot: 999_999, ..world.nodes[&0].profile.clone() };
    for _ in 0..20 {
        world.hear(888, FromNode::Hello { profile: impostor.clone() });
        world.pass(200);
    }
    assert_eq!((world.boot(0), world.nodes[&0].session), (boot, session));
    world.stop(0);
    world.hear(888, FromNode::Hello { profile: impostor });
    world.pass(200);
    assert_eq!(world.boot(0), Some(999_999));
}

#[test]
fn a_drill_begins_and_ends_and_bad_requests_are_refused_with_a_reason() {
    let mut world = cluster(1);
    let hold =
        MasterRequest::HoldTier { tier: Tier::Kv, mode: Some(Mode::Degraded), for_ms: Some(1_000), by: "me".into() };
    let ask = world.ask(hold);
    world.pass(200);
    assert_eq!(world.answers.get(&ask), Some(&MasterReply::Done));
    assert_eq!(world.catalog.tier(Tier::Kv).mode, Mode::Degraded);
    world.pass(1_500);
    assert_eq!(world.catalog.tier(Tier::Kv).mode, Mode::Recovering);
    let forget = world.ask(MasterRequest::Forget { node: name(0) });
    let unknown = world.drain(77, true);
    for ask in [forget, unknown] {
        assert!(matches!(world.answers.get(&ask), Some(MasterReply::Refused { .. })));
    }
}

#[test]
fn what_the_catalog_refuses_is_not_said_to_be_done() {
    let mut world = cluster(1);
    world.sources = vec!["shop".into()];
    world.elect();
    world.pass(5_000);
    let epoch = world.catalog.task(&Task::Capture("shop".into())).expect("it has an owner").epoch;
    let state = |bytes| Bytes::from(vec![0; bytes]);
    let saved = [1, checkpoints::BYTES_MAX + 1].map(|bytes| {
        let ask = world.ask(MasterRequest::SaveCheckpoint { source: "shop".into(), epoch, state: state(bytes) });
        world.pass(200);
        world.answers[&ask].clone()
    });
    assert!(
        matches!(&saved, [MasterReply::Done, MasterReply::Refused { reason }] if reason.contains("too large")),
        "{saved:?}"
    );
    let twice = [(); 2].map(|()| world.drain(0, true));
    world.pass(200);
    assert_eq!(twice.map(|ask| world.answers.get(&ask)), [Some(&MasterReply::Done); 2], "it is as both want it");
}

#[test]
fn tasks_without_anybody_are_an_incident_until_somebody_comes() {
    let mut world = World::new(1);
    world.pass(4_000);
    assert_eq!(world.catalog.incidents().open().count(), 2, "gates and computations");
    let ask = world.ask(MasterRequest::State { history_after_ms: 0 });
    let Some(MasterReply::State(state)) = world.answers.get(&ask) else { panic!("a state") };
    assert_eq!(
        state.tasks.iter().filter(|(_, it)| it.owner.is_none()).count(),
        ALL,
        "they show though nobody ever had them"
    );
    world.start(0);
    world.pass(3_000);
    assert_eq!(world.catalog.incidents().open().count(), 0);
    let ask = world.ask(MasterRequest::State { history_after_ms: 0 });
    let Some(MasterReply::State(state)) = world.answers.get(&ask) else { panic!("a state") };
    assert!(state.history.len() >= 5 && state.incidents.len() == 2 && state.tasks.len() == ALL);
}

#[test]
fn slaves_are_wanted_for_kv_until_they_have_come_though_one_is_away_for_a_moment() {
    let mut world = cluster(2);
    world.slave_factor = 2;
    world.elect();
    world.pass(1_000);
    world.ask(MasterRequest::HoldTier { tier: Tier::Kv, mode: Some(Mode::Degraded), for_ms: None, by: "me".into() });
    world.pass(1_000);
    let wanted = |world: &World| {
        let open = world.catalog.incidents().open().find(|it| it.subject == "slaves for kv").map(|it| it.text.clone());
        open.and_then(|text| text.split(' ').next()?.parse::<usize>().ok())
    };
    assert_eq!(wanted(&world), Some(4));
    let since_ms = world.catalog.node(&name(1)).map(|it| it.since_ms);
    world.break_off(1);
    world.pass(1_000);
    assert_ne!(world.catalog.node(&name(1)).map(|it| it.since_ms), since_ms, "it was away, and is back");
    world.start(2);
    world.pass(1_000);
    assert_eq!(wanted(&world), Some(4));
    world.start(3);
    world.pass(1_000);
    assert_eq!(wanted(&world), None);
}

#[test]
fn what_owners_say_of_their_tasks_and_answers_becomes_incidents() {
    type Says = fn(&mut NodeReport);
    let told: [(IncidentKind, &str, Says); 8] = [
        (IncidentKind::Other, "gate 0 by n0", |_| {}),
        (IncidentKind::Other, "another cluster", |it| it.tasks[0].state = TaskState::Fenced),
        (IncidentKind::Other, "it broke", |it| it.tasks[0].state = TaskState::Failing),
        (IncidentKind::Unavailable, "answers leave out compute 0: it broke", |it| {
            (it.tasks[0].state, it.tasks[0].is_withheld) = (TaskState::Failing, true);
        }),
        (IncidentKind::Other, "15 s old in partitions 0: it broke", |it| {
            it.tasks[0].as_of_ms = Some(it.at_ms - 16_000)
        }),
        (IncidentKind::Other, "15 s old in partitions 0", |it| it.tasks[0].since_ms = it.at_ms - 16_000),
        (IncidentKind::Gap, "changes are missing in 0", |it| it.tasks[0].gaps = 2),
        (IncidentKind::Other, "drain the node", |it| it.differences = vec!["cache and hot differ".to_owned()]),
    ];
    for (kind, words, says) in told {
        let mut world = cluster(1);
        let task = Task::Compute(PartitionId(0));
        let epoch = world.catalog.task(&task).expect("it has an owner").epoch;
        let said = TaskReport { detail: "it broke".into(), ..running(task, epoch) };
        for _ in 0..8 {
            let mut report = NodeReport { at_ms: world.now_ms, tasks: vec![said.clone()], ..NodeReport::default() };
            says(&mut report);
            send_report(&mut world, 0, report);
            world.pass(1_000);
        }
        let open: Vec<(IncidentKind, &str)> =
            world.catalog.incidents().open().map(|it| (it.kind, it.text.as_str())).collect();
        let is_told = |(found, text): &(IncidentKind, &str)| *found == kind && text.contains(words);
        assert!(open.iter().any(is_told), "{words}: {open:?}");
    }
}

#[test]
fn a_task_that_is_not_taken_up_is_one_incident_however_often_masters_are_elected() {
    let mut world = cluster(1);
    for second in 1..=36 {
        if second % 12 == 0 {
            world.elect();
        }
        let (session, profile) = (world.nodes[&0].session.expect("it is connected"), world.nodes[&0].profile.clone());
        let report = Some(Box::new(NodeReport { at_ms: world.now_ms, ..NodeReport::default() }));
        world.hear(session, FromNode::Heartbeat { node: profile.name, boot: profile.boot, directory: 0, report });
        world.pass(1_000);
    }
    let told: Vec<bool> =
        world.notified.iter().filter(|it| it.0 == "tasks not taken up").map(|(_, is_open)| *is_open).collect();
    assert_eq!(told, [true]);
}

#[test]
fn who_captures_nothing_can_ask_for_a_checkpoint_and_save_none() {
    let mut world = cluster(1);
    let asked = world.ask(MasterRequest::Checkpoint { source: "shop".into(), epoch: 1 });
    assert!(matches!(world.answers.get(&asked), Some(MasterReply::Refused { .. })));
    let saved =
        world.ask(MasterRequest::SaveCheckpoint { source: "shop".into(), epoch: 1, state: Bytes::from_static(b"x") });
    assert!(matches!(world.answers.get(&saved), Some(MasterReply::Refused { .. })));
}

#[test]
fn a_source_that_is_configured_no_more_is_let_go_once_nobody_captures_it() {
    let mut world = cluster(2);
    let task = Task::Capture("shop".into());
    world.sources = vec!["shop".into()];
    world.elect();
    world.pass(5_000);
    world.sources.clear();
    world.elect();
    world.pass(5_000);
    assert!(world.catalog.task(&task).is_some(), "its owner may know it still");
    (0..2).for_each(|number| world.stop(number));
    world.pass(5_000);
    (0..2).for_each(|number| world.start(number));
    world.pass(5_000);
    assert!(world.catalog.task(&task).is_none());
    assert_eq!(world.catalog.incidents().open().count(), 0);
    world.assert_settled();
}

#[test]
fn nobody_is_told_of_an_order_to_a_source_that_there_is_not() {
    let mut world = cluster(1);
    let asked = world.ask(MasterRequest::OrderSource { source: "shop".into(), order: SourceOrder::Retry });
    let Some(MasterReply::Refused { reason }) = world.answers.get(&asked) else { panic!("it is done") };
    assert!(reason.contains("there is no source 'shop'"), "{reason}");
}

#[test]
fn a_source_is_not_ordered_to_go_on_before_it_is_known_to_stand_still() {
    let mut world = cluster(1);
    world.sources = vec!["shop".into()];
    world.elect();
    world.pass(5_000);
    let asked = world.ask(MasterRequest::OrderSource { source: "shop".into(), order: SourceOrder::Pass });
    let Some(MasterReply::Refused { reason }) = world.answers.get(&asked) else { panic!("it is done") };
    assert!(reason.contains("has not reported the state of shop"), "{reason}");
}

#[test]
fn owners_begin_anew_with_new_definitions_and_no_task_moves() {
    let mut world = cluster(3);
    let before: Vec<_> = world.catalog.tasks().map(|(task, it)| (task.clone(), it.clone())).collect();
    let moves = world.moves;
    let asked = [world.define(), world.define()];
    world.pass(200);
    assert_eq!(world.answers[&asked[0]], MasterReply::Done);
    // These nodes send no reports, so their partitions take turns.
    world.pass(RENEWAL_PAUSES.as_i64());
    for (task, before) in before {
        let now = world.catalog.task(&task).expect("it stays");
        let is_new = now.epoch > before.epoch;
        assert_eq!((&now.owner, is_new), (&before.owner, matches!(task, Task::Compute(_))), "{task}");
    }
    assert_eq!(world.moves, moves);
    world.assert_settled();
}

/// How long a change of definitions takes to reach all partitions, if each then has so many blocks of new metrics.
fn renewal_ms(new_metric_blocks: u64) -> i64 {
    renewal_ms_with(|report| TaskReport { new_metric_blocks, ..report })
}

fn renewal_ms_with(change: impl Fn(TaskReport) -> TaskReport) -> i64 {
    renewal_ms_beside(&[], change)
}

/// `tiers`: what each node says of them meanwhile.
fn renewal_ms_beside(tiers: &[TierReport], change: impl Fn(TaskReport) -> TaskReport) -> i64 {
    let mut world = cluster(3);
    let began_ms = world.now_ms;
    world.define();
    world.pass(200);
    let since = world.catalog.definition_text().expect("they are in force").since;
    while world.catalog.tasks().any(|(task, now)| matches!(task, Task::Compute(_)) && now.epoch < since) {
        assert!(world.now_ms - began_ms < 60_000, "the change never arrives");
        for number in 0..3 {
            let own = world.catalog.tasks().filter(|(_, now)| now.owner == Some(name(number)));
            let tasks = own.map(|(task, now)| change(running(task.clone(), now.epoch)));
            let report = NodeReport { tasks: tasks.collect(), tiers: tiers.to_vec(), ..NodeReport::default() };
            send_report(&mut world, number, report);
        }
        world.pass(100);
    }
    world.now_ms - began_ms
}

#[test]
fn partitions_take_turns_with_new_definitions_only_if_those_give_them_much_to_write() {
    let pauses = i64::from(PARTITIONS) - 1;
    assert!(renewal_ms(100) < 1_000);
    assert!((pauses * 500..pauses * 700).contains(&renewal_ms(12_500)));
    assert!((15_000..=RENEWAL_PAUSES.as_i64()).contains(&renewal_ms(u64::MAX)));
    let is_slow = |report| TaskReport { building: [("new_day".to_owned(), (0, 9))].into(), ..report };
    assert!(renewal_ms_with(is_slow) >= pauses * 900, "nobody knows yet how much it is");
}

#[test]
fn partitions_put_off_their_restarts_while_the_bucket_is_slow_but_not_for_ever() {
    let bucket = |trouble: Option<&str>| [TierReport::further(Tier::Cold, LOG_BUCKET, trouble.map(String::from))];
    assert!(renewal_ms_beside(&bucket(None), |report| report) < 1_000);
    assert!((30_000..32_000).contains(&renewal_ms_beside(&bucket(Some("it is slow")), |report| report)));
}

#[test]
fn definitions_wait_for_kv_and_for_those_before() {
    let mut world = cluster(2);
    let hold = |mode| MasterRequest::HoldTier { tier: Tier::Kv, mode, for_ms: None, by: "me".into() };
    world.ask(hold(Some(Mode::Degraded)));
    world.pass(500);
    let first = world.define();
    world.pass(2_000);
    let since = world.catalog.definition_text().expect("they are in force").since;
    let has_none = |world: &World| world.catalog.tasks().all(|(_, now)| now.epoch < since);
    assert!(world.answers[&first] == MasterReply::Done && has_none(&world), "slaves stand in for kv");
    let second = world.define();
    assert!(matches!(&world.answers[&second], MasterReply::Refused { reason } if reason.contains("still on its way")));
    world.ask(hold(Some(Mode::Normal)));
    world.pass(RENEWAL_PAUSES.as_i64());
    assert!(!has_none(&world));
    world.assert_settled();
}

#[derive(Debug, Clone)]
enum Fault {
    Start(u8),
    Stop(u8),
    BreakOff(u8),
    Pause(u8, i64),
    Drain(u8, bool),
    Stubborn(u8),
    Elect,
    Loss(u64),
    Define,
    Wait,
}

fn faults() -> impl Strategy<Value = Vec<(Fault, i64)>> {
    let node = || 0_u8..6;
    let fault = prop_oneof![
        4 => node().prop_map(Fault::Start),
        2 => node().prop_map(Fault::Stop),
        2 => node().prop_map(Fault::BreakOff),
        2 => (node(), 0_i64..5_000).prop_map(|(node, for_ms)| Fault::Pause(node, for_ms)),
        2 => (node(), any::<bool>()).prop_map(|(node, draining)| Fault::Drain(node, draining)),
        1 => node().prop_map(Fault::Stubborn),
        2 => Just(Fault::Elect),
        1 => (0_u64..60).prop_map(Fault::Loss),
        2 => Just(Fault::Define),
        2 => Just(Fault::Wait),
    ];
    prop::collection::vec((fault, 0_i64..1_500), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]
    #[test]
    fn whatever_happens_tasks_find_one_owner_each_and_stay(seed in any::<u64>(), faults in faults()) {
        let mut world = World::new(seed);
        for (fault, then_ms) in faults {
            match fault {
                Fault::Start(node) => world.start(node),
                Fault::Stop(node) => world.stop(node),
                Fault::BreakOff(node) => world.break_off(node),
                Fault::Pause(node, for_ms) => {
                    let until = world.now_ms + for_ms;
                    world.nodes.get_mut(&node).into_iter().for_each(|it| it.paused_until = until);
                }
                Fault::Drain(node, draining) => drop(world.drain(node, draining)),
                Fault::Stubborn(node) => world.nodes.get_mut(&node).into_iter().for_each(|it| it.is_obedient = false),
                Fault::Elect => world.elect(),
                Fault::Loss(loss) => world.loss = loss,
                Fault::Define => drop(world.define()),
                Fault::Wait => {}
            }
            world.pass(then_ms);
        }
        world.loss = 0;
        world.pass(20_000 + RENEWAL_PAUSES.as_i64());
        world.assert_settled();
    }
}
