//! Each step gives the exact effects.

use bytes::Bytes;
use holdfast_model::batch::{Batch, BatchHeader};
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::{Position, Span};
use holdfast_model::token::RowPlace;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::Head;
use holdfast_tiers::mq::MqRead;

use super::super::parse::row_reader::tests::table;
use super::committer::OperatorNote;
use super::load_shedder::LoadShedder;
use super::*;

const HERE: PartitionId = PartitionId(3);

fn offer(key: Option<&str>, rows: u32) -> IngestRequest {
    IngestRequest {
        table: table(),
        key: key.map(Into::into),
        body: Bytes::from_static(b"rows"),
        rows,
        weighted: false,
        replaces: false,
        hours: Some((1, 2)),
    }
}

fn batch(source: SourceId, span: (u128, u128), offer: Option<&IngestRequest>, at_ms: i64) -> Batch {
    let header = BatchHeader {
        source,
        span: Span::new(Position(span.0), Position(span.1)),
        table: table().name.clone(),
        schema: table().fingerprint,
        rows: offer.map_or(0, |offer| offer.rows),
        weighted: false,
        positioned: false,
        time: at_ms.into(),
        hours: offer.and_then(|offer| offer.hours),
    };
    Batch { header, body: offer.map_or(Bytes::new(), |offer| offer.body.clone()) }
}

fn gate(settings: Settings) -> PartitionGate {
    let shedding = LoadShedder::shared(settings.shedding_limits());
    PartitionGate::new(HERE, 7, Arc::new(settings), shedding)
}

/// A gate that follows an empty kv and an empty mq.
fn drained(settings: Settings) -> PartitionGate {
    drained_at(0, settings)
}

fn drained_at(now_ms: i64, settings: Settings) -> PartitionGate {
    let mut gate = gate(settings);
    assert_eq!(gate.step(now_ms, Input::Start), [Effect::ReadHead]);
    gate.step(now_ms, Input::Committer(committer::Input::Head(Ok(Head::default()))));
    let await_mq = gate.step(now_ms, Input::Committer(committer::Input::Mq(Ok(MqRead::default()))));
    assert_eq!(await_mq, [Effect::AwaitMq { from: 0 }]);
    gate
}

/// The same, running for so long that every earlier gate has noticed that it is fenced.
fn known(settings: Settings) -> PartitionGate {
    let mut gate = drained_at(-1_000, settings);
    assert!(matches!(gate.step(-1_000, Input::Heartbeat).as_slice(), [Effect::Append(_)]));
    gate.step(-1_000, Input::Committer(committer::Input::Appended(Ok(()))));
    gate.step(-1_000, Input::Committer(committer::Input::Mq(Ok(MqRead::default()))));
    gate
}

fn down() -> TierError {
    TierError::Unavailable { tier: "mq", reason: "away".into() }
}

/// The place of a row without a key.
fn nth_push(position: u128) -> RowPlace {
    RowPlace { source: SourceId::push("orders", 7), position: Position(position) }
}

fn ticket(effects: &[Effect]) -> PublicationId {
    effects
        .iter()
        .find_map(|effect| match effect {
            Effect::Publish(ticket, _) => Some(*ticket),
            _ => None,
        })
        .expect("something is published")
}

#[test]
fn a_request_is_published_in_its_step_and_answered_when_mq_has_it() {
    let mut gate = drained(Settings::for_tests());
    let rows = offer(None, 4);
    let effects = gate.step(5, Input::Ingest(1, rows.clone()));
    let first = ticket(&effects);
    assert_eq!(effects, [Effect::Publish(first, batch(SourceId::push("orders", 7), (0, 4), Some(&rows), 5))]);
    let accepted = IngestAck { rows: 4, duplicate: false, durability: Durability::Mq, last: nth_push(4) };
    assert_eq!(gate.step(6, Input::Published(first, Ok(0))), [Effect::Answer(1, Ok(accepted))]);
    assert_eq!((gate.report().counted.accepted_rows, gate.report().mq_lag_batches), (4, 1));
}

fn mq_ends_at(end: Offset) -> Input {
    Input::Committer(committer::Input::Mq(Ok(MqRead { batches: vec![], low: 0, end })))
}

fn appends(effects: &[Effect], source: &SourceId) -> bool {
    effects.iter().any(|effect| match effect {
        Effect::Append(append) => append.chunk.batches.iter().any(|batch| batch.header.source == *source),
        _ => false,
    })
}

#[test]
fn i2_what_mq_acknowledged_and_lost_goes_to_kv_whether_mq_ends_before_the_gates_offset_or_at_it() {
    for end in [3, 5] {
        let mut gate = gate(Settings::for_tests());
        gate.step(0, Input::Start);
        // There was no gate before: direct appends are acknowledged and counted at once.
        let mut head = Head { offset: 5, ..Head::default() };
        head.applied.add(&SourceId::mq(), Span::new(Position(0), Position(5)), 0);
        gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
        gate.step(0, mq_ends_at(5));
        let published = gate.step(0, Input::Ingest(1, offer(Some("a"), 2)));
        let request = published.iter().find_map(|effect| match effect {
            Effect::Publish(_, batch) => Some(batch.header.source.clone()),
            _ => None,
        });
        let request = request.expect("it is published");
        gate.step(0, Input::Published(ticket(&published), Ok(5)));
        let mut seen = gate.step(1, Input::Committer(committer::Input::Arrived(Ok(()))));
        for now_ms in 2..22 {
            let next = match seen.iter().rev().find(|effect| !matches!(effect, Effect::Push(_))) {
                _ if appends(&seen, &request) => break,
                Some(Effect::ReadMq { .. }) => mq_ends_at(end),
                Some(Effect::ReadTip) => Input::Committer(committer::Input::Tip(Ok(gate.committer.tip()))),
                Some(Effect::ReadHead) => {
                    let head = Head {
                        tip: gate.committer.tip(),
                        offset: gate.committer.committed_offset(),
                        ..Head::default()
                    };
                    Input::Committer(committer::Input::Head(Ok(head)))
                }
                Some(Effect::Append(_)) => Input::Committer(committer::Input::Appended(Ok(()))),
                Some(Effect::Probe { at_ms, .. }) => {
                    let read = Ok(MqRead { batches: vec![], low: 0, end });
                    Input::Committer(committer::Input::Probed { at_ms: *at_ms, read })
                }
                _ => Input::Heartbeat,
            };
            seen = gate.step(now_ms, next);
            assert!(!seen.iter().any(|effect| matches!(effect, Effect::CaughtUp { .. })), "{seen:?}");
        }
        assert!(appends(&seen, &request), "end {end}: {seen:?}");
    }
}

#[test]
fn i1_what_mq_lost_is_counted_with_what_took_its_place_and_mq_gets_it_again() {
    let mut gate = drained(Settings::for_tests());
    let published = gate.step(5, Input::Ingest(1, offer(Some("a"), 2)));
    gate.step(5, Input::Published(ticket(&published), Ok(0)));
    gate.step(6, Input::Committer(committer::Input::Arrived(Ok(()))));
    let [lost, other] = ["a", "b"].map(|key| SourceId::request("orders", key));
    let batches = vec![(0, batch(other.clone(), (0, 2), Some(&offer(Some("b"), 2)), 7))];
    let effects = gate.step(8, Input::Committer(committer::Input::Mq(Ok(MqRead { batches, low: 0, end: 1 }))));
    assert!(appends(&effects, &other) && appends(&effects, &lost), "{effects:?}");
    let effects = gate.step(9, Input::Heartbeat);
    let is_copy = |effect: &Effect| matches!(effect, Effect::Publish(_, batch) if batch.header.source == lost);
    assert!(effects.iter().any(is_copy), "{effects:?}");
}

#[test]
fn i1_while_kv_is_bypassed_there_is_no_watermark_before_what_mq_lost_is_counted() {
    let mut gate = known(Settings::for_tests());
    gate.step(0, Input::KvSwitched(true));
    let head = Head { tip: gate.committer.tip(), applied: gate.committer.applied().clone(), ..Head::default() };
    gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
    gate.step(0, mq_ends_at(0));
    let published = gate.step(5, Input::Ingest(1, offer(Some("a"), 2)));
    gate.step(5, Input::Published(ticket(&published), Ok(0)));
    // It is gone: mq ends where it began.
    let (mut copy, mut was_said) = (None, vec![]);
    for now_ms in [10, 20, 30] {
        let effects = gate.step(now_ms, Input::Heartbeat);
        copy = copy.or(effects.iter().find_map(|effect| match effect {
            Effect::Publish(_, batch) if batch.header.source == SourceId::request("orders", "a") => Some(batch.clone()),
            _ => None,
        }));
        let probed = committer::Input::Probed { at_ms: now_ms, read: Ok(MqRead::default()) };
        was_said.extend(gate.step(now_ms, Input::Committer(probed)));
    }
    assert!(!was_said.iter().any(|effect| matches!(effect, Effect::CaughtUp { .. })), "{was_said:?}");
    gate.step(31, Input::Committer(committer::Input::Arrived(Ok(()))));
    let batches = vec![(0, copy.expect("mq gets it again"))];
    gate.step(31, Input::Committer(committer::Input::Mq(Ok(MqRead { batches, low: 0, end: 1 }))));
    gate.step(32, Input::Committer(committer::Input::Appended(Ok(()))));
    gate.step(32, mq_ends_at(1));
    gate.step(33, Input::Heartbeat);
    let probed = committer::Input::Probed { at_ms: 33, read: Ok(MqRead { end: 1, ..MqRead::default() }) };
    let effects = gate.step(33, Input::Committer(probed));
    assert!(matches!(effects[..], [Effect::CaughtUp { .. }]), "{effects:?}");
}

#[test]
fn i4_an_mq_that_comes_back_empty_leaves_no_backlog_behind() {
    let mut gate = gate(Settings { backlog_batches: 3, ..Settings::for_tests() });
    gate.step(0, Input::Start);
    let head = Head { offset: 1_000, ..Head::default() };
    gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
    let full = MqRead { batches: vec![], low: 1_000, end: 1_000 };
    gate.step(0, Input::Committer(committer::Input::Mq(Ok(full))));
    gate.step(0, Input::Committer(committer::Input::Arrived(Ok(()))));
    for _ in 0..2 {
        gate.step(0, Input::Committer(committer::Input::Mq(Ok(MqRead::default()))));
    }
    gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))));
    assert_eq!(gate.report().mq_lag_batches, 0);
    ticket(&gate.step(0, Input::Ingest(1, offer(None, 1))));
}

#[test]
fn the_backlog_in_mq_is_reported_in_changes_too() {
    let mut gate = drained(Settings::for_tests());
    gate.step(1, Input::Committer(committer::Input::Arrived(Ok(()))));
    let batches = vec![(0, batch(SourceId::request("orders", "a"), (0, 40), Some(&offer(Some("a"), 40)), 1))];
    gate.step(1, Input::Committer(committer::Input::Mq(Ok(MqRead { batches, low: 0, end: 4 }))));
    gate.step(1, Input::Committer(committer::Input::Appended(Ok(()))));
    let report = gate.report();
    assert_eq!((report.mq_lag_batches, report.mq_lag_changes), (3, 120), "batches like the one that passed");
}

#[test]
fn i3_a_request_in_flight_is_not_published_again() {
    let mut gate = drained(Settings::for_tests());
    let first = ticket(&gate.step(0, Input::Ingest(1, offer(Some("a"), 2))));
    assert_eq!(gate.step(0, Input::Ingest(2, offer(Some("a"), 2))), []);
    assert_eq!(
        gate.step(0, Input::Ingest(3, offer(Some("a"), 3))),
        [Effect::Answer(3, Err(IngestError::KeyReused))],
        "another request"
    );
    let last = RowPlace::in_request("orders", "a", 2);
    let taken = |duplicate| IngestAck { rows: 2, duplicate, durability: Durability::Mq, last: last.clone() };
    let answers = [(1, false), (2, true)].map(|(id, duplicate)| Effect::Answer(id, Ok(taken(duplicate))));
    assert_eq!(gate.step(0, Input::Published(first, Ok(0))), answers);
    assert_eq!(gate.step(0, Input::Ingest(4, offer(Some("a"), 2))), [Effect::Answer(4, Ok(taken(true)))]);
}

#[test]
fn i2_what_mq_did_not_take_goes_to_kv_and_is_answered_when_that_has_it() {
    let mut gate = known(Settings::for_tests());
    let rows = [offer(None, 2), offer(Some("a"), 3), offer(None, 1)];
    let first = ticket(&gate.step(0, Input::Ingest(1, rows[0].clone())));
    let second = ticket(&gate.step(0, Input::Ingest(2, rows[1].clone())));
    assert_eq!(gate.step(0, Input::Published(second, Err(down()))), [], "mq may still acknowledge the first");
    let effects = gate.step(0, Input::Published(first, Err(down())));
    let [Effect::Append(append)] = effects.as_slice() else { panic!("{effects:?}") };
    let push = |span, offer, at_ms| batch(SourceId::push("orders", 7), span, Some(offer), at_ms);
    let [marker, pushed] = append.chunk.batches.as_slice() else { panic!("{append:?}") };
    assert_eq!((&marker.header.source, marker.header.rows), (&SourceId::loss_marker(7), 0));
    assert_eq!((pushed, append.offset), (&push((0, 2), &rows[0], 0), 0));
    assert_eq!(gate.step(1, Input::Ingest(3, rows[2].clone())), [], "mq is not asked");
    assert_eq!(gate.step(1, Input::Ingest(4, rows[1].clone())), [], "nobody has it yet");
    let effects = gate.step(2, Input::Committer(committer::Input::Appended(Ok(()))));
    let held = |rows, duplicate, last| Ok(IngestAck { rows, duplicate, durability: Durability::Kv, last });
    assert_eq!(
        effects,
        [
            Effect::Answer(1, held(2, false, nth_push(2))),
            Effect::Push(append.chunk.clone()),
            Effect::ReadMq { from: 0 }
        ]
    );
    let effects = gate.step(2, Input::Committer(committer::Input::Mq(Err(down()))));
    let Some(Effect::Append(append)) = effects.last() else { panic!("{effects:?}") };
    let request = batch(SourceId::request("orders", "a"), (0, 3), Some(&rows[1]), 0);
    let with_rows = append.chunk.batches.iter().filter(|batch| batch.header.rows > 0);
    assert!(with_rows.eq([&request, &push((2, 3), &rows[2], -1)]), "{append:?}");
    let effects = gate.step(3, Input::Committer(committer::Input::Appended(Ok(()))));
    let keyed = || RowPlace::in_request("orders", "a", 3);
    let answers = [(2, held(3, false, keyed())), (4, held(3, true, keyed())), (3, held(1, false, nth_push(3)))];
    let answers = answers.map(|(id, it)| Effect::Answer(id, it));
    assert_eq!(effects[..3], answers);
    assert_eq!((gate.report().state, gate.report().holes, gate.report().in_flight), ("away", 0, 0));
    // mq is asked now and then, and used again when it takes something.
    let probe = ticket(&gate.step(4, Input::Heartbeat));
    gate.step(4, Input::Published(probe, Ok(0)));
    ticket(&gate.step(5, Input::Ingest(5, offer(None, 1))));
}

#[test]
fn i7_rows_that_neither_took_go_to_whichever_is_back_first() {
    let mut gate = known(Settings::for_tests());
    let rows = offer(Some("a"), 3);
    let first = ticket(&gate.step(0, Input::Ingest(1, rows.clone())));
    gate.step(0, Input::Published(first, Err(down())));
    gate.step(0, Input::Committer(committer::Input::Appended(Err(down()))));
    let is_refused = |effect: &Effect| matches!(effect, Effect::Answer(1, Err(IngestError::Unavailable(_))));
    let effects = gate.step(1_000, Input::Heartbeat);
    assert!(effects.iter().any(is_refused), "{effects:?}");
    // mq is back, and kv is not.
    let effects = gate.step(1_001, Input::Published(ticket(&effects), Ok(0)));
    let is_request = |batch: &Batch| batch.header.source == SourceId::request("orders", "a") && batch.header.rows == 3;
    let copy = effects.iter().find_map(|effect| match effect {
        Effect::Publish(ticket, batch) if is_request(batch) => Some(*ticket),
        _ => None,
    });
    let copy = copy.unwrap_or_else(|| panic!("{effects:?}"));
    assert_eq!(gate.step(1_002, Input::Ingest(2, rows.clone())), [], "the retry waits for mq");
    let last = RowPlace::in_request("orders", "a", 3);
    let taken = IngestAck { rows: 3, duplicate: true, durability: Durability::Mq, last };
    let effects = gate.step(1_003, Input::Published(copy, Ok(1)));
    assert_eq!(effects[0], Effect::Answer(2, Ok(taken.clone())));
    assert_eq!(gate.step(1_004, Input::Ingest(3, rows)), [Effect::Answer(3, Ok(taken))]);
    assert!(!gate.step(1_005, Input::Heartbeat).iter().any(|effect| matches!(effect, Effect::Publish(..))), "once");
}

#[test]
fn i1_direct_appends_are_acknowledged_once_every_earlier_gate_has_noticed_that_it_is_fenced() {
    let mut gate = drained(Settings::for_tests());
    let first = ticket(&gate.step(0, Input::Ingest(1, offer(None, 2))));
    gate.step(0, Input::Published(first, Err(down())));
    let answers = |effects: Vec<Effect>| effects.iter().filter(|effect| matches!(effect, Effect::Answer(..))).count();
    assert_eq!(answers(gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))))), 0);
    gate.step(0, Input::Committer(committer::Input::Mq(Err(down()))));
    // Gates read kv's head every 50 ms.
    assert_eq!([99, 100, 101].map(|now_ms| answers(gate.step(now_ms, Input::Heartbeat))), [0, 1, 0]);
}

#[test]
fn i2_what_mq_had_no_room_for_is_refused_and_its_span_filled() {
    let mut gate = drained(Settings::for_tests());
    let lost = ticket(&gate.step(0, Input::Ingest(1, offer(None, 2))));
    let kept = ticket(&gate.step(0, Input::Ingest(2, offer(None, 3))));
    let full = TierError::Busy { tier: "mq", reason: "its queue is full".into() };
    assert_eq!(gate.step(0, Input::Published(lost, Err(full))), [Effect::Answer(1, Err(IngestError::Busy))]);
    assert_eq!(gate.report().holes, 1);
    let effects = gate.step(9, Input::Published(kept, Ok(0)));
    let void = batch(SourceId::push("orders", 7), (0, 2), None, 9);
    let accepted = IngestAck { rows: 3, duplicate: false, durability: Durability::Mq, last: nth_push(5) };
    assert_eq!(effects, [Effect::Answer(2, Ok(accepted)), Effect::Publish(ticket(&effects), void)]);
}

#[test]
fn i6_while_neither_mq_nor_kv_accepts_rows_they_are_refused_and_those_in_flight_are_answered() {
    let mut gate = drained(Settings::for_tests());
    let first = ticket(&gate.step(0, Input::Ingest(1, offer(None, 2))));
    gate.step(0, Input::Published(first, Err(down())));
    gate.step(0, Input::Committer(committer::Input::Appended(Err(down()))));
    assert_eq!(
        gate.step(0, Input::Ingest(2, offer(None, 2))),
        [Effect::Answer(2, Err(IngestError::NoTierAvailable { reason: down().to_string() }))]
    );
    assert!(!gate.step(999, Input::Heartbeat).iter().any(|effect| matches!(effect, Effect::Answer(..))));
    let effects = gate.step(1_000, Input::Heartbeat);
    assert!(
        matches!(effects.last(), Some(Effect::Answer(1, Err(IngestError::Unavailable(_))))),
        "its outcome is unknown: {effects:?}"
    );
    // It is in kv all the same once that is back.
    gate.step(1_001, Input::Committer(committer::Input::Retry));
    gate.step(1_001, Input::Committer(committer::Input::Head(Ok(Head::default()))));
    let effects = gate.step(1_001, Input::Committer(committer::Input::Mq(Err(down()))));
    assert!(matches!(effects.last(), Some(Effect::Append(append)) if append.chunk.rows() == 2), "{effects:?}");
}

#[test]
fn i6_what_neither_mq_nor_a_bypassed_kv_accepted_blocks_no_new_rows_once_mq_is_back() {
    let mut gate = known(Settings { in_flight: 1, ..Settings::for_tests() });
    gate.step(0, Input::KvSwitched(true));
    let head = Head { tip: gate.committer.tip(), applied: gate.committer.applied().clone(), ..Head::default() };
    gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
    gate.step(0, mq_ends_at(0));
    let first = ticket(&gate.step(5, Input::Ingest(1, offer(None, 2))));
    let effects = gate.step(5, Input::Published(first, Err(down())));
    assert!(
        !effects.iter().any(|effect| matches!(effect, Effect::Append(_))),
        "slaves' memory is not safe enough for it"
    );
    let refused = Err(IngestError::NoTierAvailable { reason: "kv is bypassed".into() });
    assert_eq!(gate.step(6, Input::Ingest(2, offer(None, 1))), [Effect::Answer(2, refused)]);
    let told = gate.step(1_005, Input::Heartbeat);
    assert!(
        told.iter().any(|effect| matches!(effect, Effect::Answer(1, Err(IngestError::Unavailable(_))))),
        "{told:?}"
    );
    gate.step(1_006, Input::Published(ticket(&told), Ok(0)));
    ticket(&gate.step(1_007, Input::Ingest(3, offer(None, 1))));
}

#[test]
fn what_mq_acknowledged_and_cannot_give_back_goes_to_kv() {
    let mut gate = drained(Settings::for_tests());
    let first = ticket(&gate.step(5, Input::Ingest(1, offer(None, 2))));
    gate.step(5, Input::Published(first, Ok(0)));
    let effects = gate.step(5, Input::Committer(committer::Input::Arrived(Err(down()))));
    let Some(Effect::Append(append)) = effects.last() else { panic!("{effects:?}") };
    assert_eq!(append.chunk.batches, [batch(SourceId::push("orders", 7), (0, 2), Some(&offer(None, 2)), -5)]);
}

#[test]
fn i5_the_outcome_of_direct_appends_is_unknown_once_another_gate_owns_the_partition() {
    let mut gate = drained(Settings::for_tests());
    let tickets = [1, 2].map(|id| ticket(&gate.step(0, Input::Ingest(id, offer(None, 2)))));
    gate.step(0, Input::Published(tickets[0], Err(down())));
    let found = Tip::new(8, 1);
    let fenced = committer::Input::Appended(Err(TierError::Fenced { tier: "kv", found }));
    let ended = |id| Effect::Answer(id, Err(IngestError::GateStopped));
    assert_eq!(gate.step(0, Input::Committer(fenced)), [ended(1), Effect::Note(OperatorNote::Fenced { found })]);
    assert_eq!(gate.step(0, Input::Published(tickets[1], Err(down()))), [ended(2)]);
}

#[test]
fn direct_appends_reach_kv_before_a_stopped_gate_is_finished() {
    let mut gate = known(Settings::for_tests());
    let tickets = [1, 2].map(|id| ticket(&gate.step(0, Input::Ingest(id, offer(None, 2)))));
    gate.step(0, Input::Published(tickets[0], Err(down())));
    gate.step(0, Input::Stop);
    let effects = gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))));
    assert!(!effects.contains(&Effect::ReadMq { from: 0 }) && !gate.is_finished());
    let effects = gate.step(0, Input::Published(tickets[1], Err(down())));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Append(_))), "{effects:?}");
    gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))));
    assert!(gate.is_finished());
}

#[test]
fn i1_a_gate_that_was_replaced_gives_kv_nothing_more_even_if_kv_lost_what_the_next_one_wrote() {
    let mut gate = known(Settings::for_tests());
    let waits = ticket(&gate.step(0, Input::Ingest(1, offer(None, 2))));
    gate.step(0, Input::Published(waits, Err(down())));
    assert_eq!(gate.step(0, Input::Replaced), [Effect::Answer(1, Err(IngestError::GateStopped))]);
    assert!(gate.is_finished());
    for input in [committer::Input::Appended(Ok(())), committer::Input::Retry, committer::Input::Heartbeat] {
        assert_eq!(gate.step(0, Input::Committer(input)), []);
    }
}

#[test]
fn i4_the_gap_of_a_gate_that_died_is_filled_when_all_of_mq_is_counted() {
    let head = |offsets: &[(u128, u128)]| {
        let mut head = Head { tip: Tip::new(3, 9), offset: 8, ..Head::default() };
        head.applied.add(&SourceId::push("orders", 3), Span::new(Position(4), Position(6)), 0);
        for (from, to) in offsets {
            head.applied.add(&SourceId::mq(), Span::new(Position(*from), Position(*to)), 0);
        }
        head
    };
    let publishes = |head: Head| {
        let mut gate = gate(Settings::for_tests());
        gate.step(0, Input::Start);
        gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
        let early = gate.step(0, Input::Heartbeat);
        assert!(!early.iter().any(|effect| matches!(effect, Effect::Publish(..))), "mq is not read yet");
        let empty = || Input::Committer(committer::Input::Mq(Ok(MqRead { end: 8, ..MqRead::default() })));
        gate.step(0, empty());
        let effects = gate.step(0, Input::Heartbeat);
        assert!(matches!(effects[..], [Effect::Append(_)]), "first it fences its predecessors: {effects:?}");
        gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))));
        gate.step(0, empty());
        let effects = gate.step(5, Input::Heartbeat);
        effects.into_iter().filter_map(|effect| match effect {
            Effect::Publish(_, batch) => Some(batch.header.span),
            _ => None,
        })
    };
    assert_eq!(publishes(head(&[(0, 8)])).collect::<Vec<_>>(), [Span::new(Position(0), Position(4))]);
    assert_eq!(publishes(head(&[(5, 8)])).count(), 0, "mq may have had it");
}

#[test]
fn i6_requests_beyond_the_limits_are_refused() {
    let mut gate = drained(Settings { in_flight: 2, backlog_batches: 3, ..Settings::for_tests() });
    let tickets = [1, 2].map(|id| ticket(&gate.step(0, Input::Ingest(id, offer(None, 1)))));
    assert_eq!(gate.step(0, Input::Ingest(3, offer(None, 1))), [Effect::Answer(3, Err(IngestError::Busy))]);
    for (offset, ticket) in tickets.into_iter().enumerate() {
        gate.step(0, Input::Published(ticket, Ok(offset as u64 + 1)));
    }
    let full = Err(IngestError::Backlog { batches: 3 });
    assert_eq!(gate.step(0, Input::Ingest(4, offer(None, 1))), [Effect::Answer(4, full)]);
}

#[test]
fn i6_until_it_has_kvs_head_a_new_gate_takes_only_its_own_batches_for_the_backlog() {
    let mut gate = gate(Settings { backlog_batches: 3, ..Settings::for_tests() });
    gate.step(0, Input::Start);
    for id in 1..=3 {
        let ticket = ticket(&gate.step(0, Input::Ingest(id, offer(None, 1))));
        gate.step(0, Input::Published(ticket, Ok(1_000 + id)));
    }
    let full = Err(IngestError::Backlog { batches: 3 });
    assert_eq!(gate.step(0, Input::Ingest(4, offer(None, 1))), [Effect::Answer(4, full)]);
    gate.step(0, Input::Committer(committer::Input::Head(Ok(Head { offset: 900, ..Head::default() }))));
    assert_eq!(gate.report().mq_lag_batches, 104);
}

#[test]
fn a_chunk_that_kv_has_is_pushed_and_reading_pauses_while_the_owner_takes_none() {
    let mut gate = drained(Settings::for_tests());
    let to_committer = |input| Input::Committer(input);
    gate.step(0, to_committer(committer::Input::Arrived(Ok(()))));
    let batches = vec![(0, batch(SourceId::push("orders", 7), (0, 2), Some(&offer(None, 2)), 0))];
    let effects = gate.step(0, to_committer(committer::Input::Mq(Ok(MqRead { batches, low: 0, end: 1 }))));
    let [Effect::Append(append)] = effects.as_slice() else { panic!("{effects:?}") };
    let effects = gate.step(0, to_committer(committer::Input::Appended(Ok(()))));
    assert_eq!(effects, [Effect::Push(append.chunk.clone()), Effect::ReadMq { from: 1 }]);
    assert_eq!((append.chunk.id, gate.pause_ms()), (Tip::new(7, 1), 0));
    gate.step(0, Input::Pushed { taken: false });
    assert!(gate.pause_ms() > 0);
    gate.step(0, Input::Pushed { taken: true });
    assert_eq!((gate.pause_ms(), gate.report().pushes_dropped), (0, 1));
}

#[test]
fn i6_what_kv_has_had_for_long_enough_is_trimmed() {
    let keep = holdfast_model::units::Millis(100);
    let mut gate = drained(Settings { mq_keep: keep, head_check: keep, ..Settings::for_tests() });
    gate.step(0, Input::Committer(committer::Input::Arrived(Ok(()))));
    let batches = vec![(0, batch(SourceId::push("orders", 7), (0, 2), Some(&offer(None, 2)), 0))];
    gate.step(0, Input::Committer(committer::Input::Mq(Ok(MqRead { batches, low: 0, end: 1 }))));
    gate.step(0, Input::Committer(committer::Input::Appended(Ok(()))));
    let drained = MqRead { low: 0, end: 1, ..MqRead::default() };
    gate.step(0, Input::Committer(committer::Input::Mq(Ok(drained))));
    let trims = |effects: Vec<Effect>| effects.contains(&Effect::Trim { before: 1 });
    assert!(!trims(gate.step(0, Input::Heartbeat)));
    assert!(gate.step(100, Input::Heartbeat).contains(&Effect::ReadTip));
    assert!(!trims(gate.step(100, Input::Heartbeat)), "kv may have lost it by now");
    gate.step(101, Input::Committer(committer::Input::Tip(Ok(Tip::new(7, 1)))));
    assert!(trims(gate.step(101, Input::Heartbeat)));
}

#[test]
fn i2_mq_forgets_nothing_while_kv_is_bypassed() {
    let keep = holdfast_model::units::Millis(100);
    let mut gate = drained(Settings { mq_keep: keep, head_check: keep, ..Settings::for_tests() });
    assert_eq!(gate.step(0, Input::KvSwitched(true)), [Effect::ReadHead], "the stand-in has a head of its own");
    let head = |offset| Ok(Head { tip: Tip::new(7, offset), offset, ..Head::default() });
    let drained = || Input::Committer(committer::Input::Mq(Ok(MqRead { low: 0, end: 5, ..MqRead::default() })));
    for now_ms in (0..1_000).step_by(100) {
        gate.step(now_ms, Input::Committer(committer::Input::Head(head(5))));
        gate.step(now_ms, drained());
        let read = Ok(MqRead { low: 0, end: 5, ..MqRead::default() });
        gate.step(now_ms, Input::Committer(committer::Input::Probed { at_ms: now_ms, read }));
        let effects = gate.step(now_ms + 100, Input::Heartbeat);
        assert!(!effects.iter().any(|effect| matches!(effect, Effect::Trim { .. })), "the stand-in drops old chunks");
    }
    gate.step(1_000, Input::Committer(committer::Input::Head(head(5))));
    gate.step(1_000, drained());
    assert_eq!(gate.step(1_000, Input::KvSwitched(false)), [Effect::ReadHead]);
    gate.step(1_001, Input::Committer(committer::Input::Head(head(2))));
    gate.step(1_001, drained());
    assert!(!gate.step(1_050, Input::Heartbeat).iter().any(|effect| matches!(effect, Effect::Trim { .. })));
}

#[test]
fn i2_an_idle_gate_behind_trimmed_offsets_publishes_a_batch_and_vouches_for_nothing() {
    let (mut gate, trimmed) = (gate(Settings::for_tests()), || Ok(MqRead { batches: vec![], low: 5, end: 5 }));
    gate.step(0, Input::Start);
    let head = Head { offset: 5, ..Head::default() };
    gate.step(0, Input::Committer(committer::Input::Head(Ok(head))));
    gate.step(0, Input::Committer(committer::Input::Mq(trimmed())));
    assert_eq!(*gate.committer.state(), CommitterState::CaughtUp);
    assert_eq!(gate.step(1, Input::Committer(committer::Input::Probed { at_ms: 1, read: trimmed() })), []);
    let publishes = |effects: Vec<Effect>| effects.iter().any(|effect| matches!(effect, Effect::Publish(..)));
    assert!(publishes(gate.step(2, Input::Heartbeat)));
    assert!(!publishes(gate.step(3, Input::Heartbeat)), "one is enough");
}

#[test]
fn i15_upserts_come_later_with_each_gate_after_one_whose_clock_was_ahead() {
    use holdfast_model::arrival;

    let (mut head, mut last) = (Head::default(), 300_000 * 1_000_000);
    head.applied.add(&SourceId::push("orders", 1), Span::new(Position(0), Position(1)), 300_000);
    for key in ["a", "b", "c"] {
        let mut gate = gate(Settings::for_tests());
        gate.step(0, Input::Start);
        let upsert = IngestRequest { replaces: true, body: arrival::with_arrival(vec![], None), ..offer(Some(key), 1) };
        assert_eq!(gate.step(0, Input::Ingest(1, upsert)), []);
        let mut effects = gate.step(0, Input::Committer(committer::Input::Head(Ok(head.clone()))));
        let Some(Effect::Publish(_, batch)) = effects.pop() else { panic!("{effects:?}") };
        let (_, arrival) = arrival::split(&batch.body).expect("it is an upsert");
        assert!(arrival > last, "{key}");
        let read = MqRead { batches: vec![(0, batch)], low: 0, end: 1 };
        gate.step(1, Input::Committer(committer::Input::Mq(Ok(read))));
        (head.applied, last) = (gate.committer.applied().clone(), arrival);
    }
}

#[test]
fn i2_rows_are_refused_during_a_failover_and_go_to_kv_only_in_a_longer_outage() {
    let mut gate = known(Settings { direct_delay: direct_delay::FAILOVER, ..Settings::for_tests() });
    let mut push = |seconds: i64, result| {
        let sent = gate.step(seconds * 1_000, Input::Ingest(1, offer(Some(&seconds.to_string()), 2)));
        gate.step(seconds * 1_000, Input::Published(ticket(&sent), result))
    };
    let refused = [Effect::Answer(1, Err(IngestError::Unavailable(down())))];
    // A long pause begins another outage, and so does a success.
    for seconds in [0, 19, 60, 79] {
        assert_eq!(push(seconds, Err(down())), refused);
    }
    push(80, Ok(0));
    assert_eq!([push(81, Err(down())), push(100, Err(down()))], [refused.clone(), refused]);
    assert!(matches!(push(101, Err(down()))[..], [Effect::Append(_)]));
}

#[test]
fn mq_is_read_again_within_a_second_however_often_it_has_failed() {
    let mut gate = drained(Settings { retry_most: holdfast_model::units::Millis(60_000), ..Settings::for_tests() });
    let mut step = |input| gate.step(0, Input::Committer(input));
    let mut effects = step(committer::Input::Arrived(Err(down())));
    for _ in 0..20 {
        step(committer::Input::Retry);
        step(committer::Input::Head(Ok(Head::default())));
        effects = step(committer::Input::Mq(Err(down())));
    }
    assert!(effects.contains(&Effect::RetryAfter { after_ms: 1_000 }), "{effects:?}");
}
