//! Each step gives the exact effects.

use bytes::Bytes;
use holdfast_model::applied::Progress;
use holdfast_model::position::{Position, Span};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;

use super::super::direct_queue::AckTarget;
use super::*;

#[path = "committer_world_tests.rs"]
mod world;

const LIMITS: CommitterLimits = CommitterLimits {
    chunk_rows: 10,
    chunk_bytes: 1 << 20,
    skipped_offsets: 3,
    read_again: 2,
    keys_remembered: 4,
    keys_remembered_for_ms: 1_000,
    retry: Backoff { first: Millis(10), most: Millis(100) },
    head_check_ms: 1_000,
    direct_memory: 10_000,
};

fn batch(source: SourceId, from: u128, to: u128) -> Batch {
    let header = BatchHeader {
        source,
        span: Span::new(Position(from), Position(to)),
        table: "orders".into(),
        schema: 1,
        rows: (to - from) as u32,
        weighted: false,
        positioned: false,
        time: BatchTime::Unknown,
        hours: None,
    };
    Batch { header, body: Bytes::new() }
}

fn push(from: u128, to: u128) -> Batch {
    batch(SourceId::push("orders", 1), from, to)
}

/// Requests of one row each.
fn keyed(ids: std::ops::Range<u128>) -> Vec<Batch> {
    ids.map(|id| batch(SourceId::Request(id), 0, 1)).collect()
}

fn read(from: Offset, batches: Vec<Batch>) -> Input {
    let end = from + batches.len() as u64;
    Input::Mq(Ok(MqRead { batches: (from..).zip(batches).collect(), low: 0, end }))
}

fn unavailable() -> TierError {
    TierError::Unavailable { tier: "kv", reason: "away".into() }
}

/// A committer that follows an empty kv.
fn following(limits: CommitterLimits) -> ChunkCommitter {
    let mut committer = ChunkCommitter::new(7, limits);
    assert_eq!(committer.step(0, Input::Start), [Effect::ReadHead]);
    let effects = committer.step(0, Input::Head(Ok(Head::default())));
    let note = Effect::Note(OperatorNote::TookOver { tip: Tip::default(), offset: 0 });
    assert_eq!(effects, [note, Effect::ReadMq { from: 0 }]);
    committer
}

/// Beside the batches of a chunk: the offsets that it stands for.
fn with_offsets(mut batches: Vec<Batch>, from: Offset, to: Offset) -> Vec<Batch> {
    batches.push(mq_offsets(from, to, BatchTime::Unknown));
    batches
}

/// What an append says of the stream of pushes.
fn pushed(append: &Append) -> &Progress {
    let stream = SourceId::push("orders", 1);
    &append.applied.iter().find(|(source, _)| *source == stream).expect("it is in the chunk").1
}

fn appended(effects: &[Effect]) -> &Append {
    effects
        .iter()
        .find_map(|effect| if let Effect::Append(append) = effect { Some(append) } else { None })
        .expect("an append")
}

#[test]
fn batches_become_chained_chunks_up_to_the_limits() {
    let mut committer = following(LIMITS);
    let effects = committer.step(5, read(0, vec![push(0, 6), push(6, 9), push(9, 12), push(12, 40)]));
    let first = appended(&effects).clone();
    assert_eq!((first.chunk.id, first.chunk.previous, first.chunk.at_ms), (Tip::new(7, 1), Tip::default(), 5));
    assert_eq!((first.chunk.rows(), first.offset, first.applied.len()), (9, 2, 2));
    assert_eq!(pushed(&first).high(), Position(9));
    let effects = committer.step(6, Input::Appended(Ok(())));
    assert_eq!(effects[0], Effect::Committed(first.chunk));
    let second = appended(&effects).clone();
    assert_eq!((second.chunk.id, second.chunk.previous, second.offset), (Tip::new(7, 2), Tip::new(7, 1), 3));
    let effects = committer.step(7, Input::Appended(Ok(())));
    assert_eq!(appended(&effects).chunk.rows(), 28, "a batch larger than the limit is a chunk of its own");
    let effects = committer.step(8, Input::Appended(Ok(())));
    assert_eq!(effects[1..], [Effect::ReadMq { from: 4 }]);
    assert_eq!(committer.step(9, read(4, vec![])), [Effect::AwaitMq { from: 4 }]);
    assert_eq!(committer.step(9, Input::Arrived(Ok(()))), [Effect::ReadMq { from: 4 }]);
}

#[test]
fn chunks_carry_a_watermark_of_mq_though_more_rows_come_all_the_time() {
    let mut committer = following(LIMITS);
    let said = |effects: &[Effect]| {
        let batches = &appended(effects).chunk.batches;
        batches.last().filter(|batch| batch.header.source.is_mq()).map(|batch| i64::from(batch.header.time))
    };
    let ends_at = |end, batches: Vec<Batch>, from| {
        let batches = (from..).zip(batches).collect();
        Input::Mq(Ok(MqRead { batches, low: 0, end }))
    };
    assert_eq!(said(&committer.step(5, ends_at(2, vec![push(0, 6)], 0))), Some(0), "there is one more");
    committer.step(7, Input::Appended(Ok(())));
    assert_eq!(
        said(&committer.step(8, ends_at(9, vec![push(6, 9)], 1))),
        Some(0),
        "it was asked at 0, which says nothing"
    );
    committer.step(11, Input::Appended(Ok(())));
    assert_eq!(said(&committer.step(12, ends_at(9, vec![push(9, 12)], 2))), Some(0));
    committer.step(13, Input::Appended(Ok(())));
    let rest = (3..9).map(|from| push(from * 10, from * 10 + 1)).collect();
    assert_eq!(said(&committer.step(14, ends_at(900, rest, 3))), Some(11), "what there was when it was asked then");
}

#[test]
fn i3_counted_batches_are_skipped_and_their_offset_is_written_now_and_then() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 5)]));
    committer.step(0, Input::Appended(Ok(())));
    assert_eq!(committer.step(0, read(1, vec![push(0, 5), push(2, 4)])), [Effect::ReadMq { from: 3 }]);
    assert_eq!((committer.next_offset(), committer.committed_offset()), (3, 1));
    let effects = committer.step(0, read(3, vec![push(1, 5)]));
    let empty = appended(&effects);
    assert_eq!((&empty.chunk.batches, empty.offset), (&with_offsets(vec![], 1, 4), 4));
}

#[test]
fn a_partly_counted_batch_is_passed_on_as_it_is() {
    let mut committer = following(LIMITS);
    let effects = committer.step(0, read(0, vec![push(0, 5), push(3, 8)]));
    let append = appended(&effects);
    assert_eq!(append.chunk.batches, with_offsets(vec![push(0, 5), push(3, 8)], 0, 2));
    assert_eq!(pushed(append).high(), Position(8));
}

#[test]
fn i5_after_a_failed_append_the_head_is_the_truth_and_the_id_is_never_given_again() {
    let mut committer = following(LIMITS);
    let effects = committer.step(0, read(0, vec![push(0, 5)]));
    let lost = appended(&effects).chunk.clone();
    let effects = committer.step(0, Input::Appended(Err(unavailable())));
    assert_eq!(effects, [Effect::Note(OperatorNote::Failed(unavailable())), Effect::RetryAfter { after_ms: 10 }]);
    assert_eq!(committer.step(0, Input::Retry), [Effect::ReadHead]);
    let effects = committer.step(0, Input::Head(Err(unavailable())));
    assert_eq!(effects[1], Effect::RetryAfter { after_ms: 20 });
    committer.step(0, Input::Retry);
    let effects = committer.step(0, Input::Head(Ok(Head::default())));
    assert_eq!(effects[1], Effect::ReadMq { from: 0 }, "it did not happen: again");
    let effects = committer.step(0, read(0, vec![push(0, 5)]));
    assert_eq!(appended(&effects).chunk.id, Tip::new(7, 2));
    assert_ne!(appended(&effects).chunk.id, lost.id);
    // kv went back, or someone else wrote: look at once.
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(1, vec![push(5, 6)]));
    let moved = TierError::Moved { tier: "kv", found: Tip::new(3, 9) };
    assert_eq!(committer.step(0, Input::Appended(Err(moved))), [Effect::ReadHead]);
    committer.step(0, Input::Head(Ok(Head { tip: Tip::new(3, 9), ..Head::default() })));
    let effects = committer.step(0, read(0, vec![push(0, 5)]));
    assert_eq!((appended(&effects).chunk.id, appended(&effects).chunk.previous), (Tip::new(7, 10), Tip::new(3, 9)));
    // Again without success in between: not at once any more.
    let moved = TierError::Moved { tier: "kv", found: Tip::new(3, 8) };
    let effects = committer.step(0, Input::Appended(Err(moved)));
    assert_eq!(effects[1], Effect::RetryAfter { after_ms: 20 });
}

#[test]
fn i5_a_fenced_gate_stops_for_good() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 5)]));
    let found = Tip::new(8, 1);
    let effects = committer.step(0, Input::Appended(Err(TierError::Fenced { tier: "kv", found })));
    assert_eq!(effects, [Effect::Note(OperatorNote::Fenced { found })]);
    for input in [Input::Heartbeat, Input::Arrived(Ok(())), Input::Retry] {
        assert_eq!(committer.step(0, input), []);
    }
    for found in [Tip::new(7, 1), Tip::new(8, 0)] {
        let mut late = ChunkCommitter::new(7, LIMITS);
        late.step(0, Input::Start);
        let head = Head { tip: found, ..Head::default() };
        assert_eq!(late.step(0, Input::Head(Ok(head))), [Effect::Note(OperatorNote::Fenced { found })]);
    }
}

#[test]
fn caught_up_is_reported_only_if_a_probe_after_that_time_found_nothing() {
    let mut committer = following(LIMITS);
    assert_eq!(committer.step(0, Input::Heartbeat), [], "it is reading");
    committer.step(0, read(0, vec![push(0, 5)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(1, vec![]));
    assert_eq!(committer.step(90, Input::Heartbeat), [Effect::Probe { at_ms: 90, from: 1 }]);
    let empty = MqRead { batches: vec![], low: 0, end: 1 };
    let effects = committer.step(95, Input::Probed { at_ms: 90, read: Ok(empty) });
    assert_eq!(effects, [Effect::CaughtUp { tip: Tip::new(7, 1), at_ms: 90 }]);
    let more = MqRead { batches: vec![(1, push(5, 6))], low: 0, end: 2 };
    assert_eq!(committer.step(99, Input::Probed { at_ms: 98, read: Ok(more) }), []);
    assert_eq!(committer.step(99, Input::Probed { at_ms: 98, read: Err(unavailable()) }), []);
}

#[test]
fn i4_a_kv_that_went_back_while_the_gate_was_idle_is_filled_again() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 5)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(1, vec![]));
    assert_eq!(committer.step(1_000, Input::Heartbeat), [Effect::ReadTip]);
    assert_eq!(committer.step(1_000, Input::Arrived(Ok(()))), [], "it reads anyway");
    assert_eq!(committer.step(1_000, Input::Tip(Ok(Tip::new(7, 1)))), [Effect::ReadMq { from: 1 }]);
    committer.step(1_000, read(1, vec![]));
    assert!(matches!(committer.step(1_500, Input::Heartbeat)[..], [Effect::Probe { .. }]));
    committer.step(1_500, Input::Probed { at_ms: 1_500, read: Ok(MqRead { batches: vec![], low: 0, end: 1 }) });
    assert_eq!(committer.step(2_000, Input::Heartbeat), [Effect::ReadTip]);
    assert_eq!(committer.step(2_000, Input::Tip(Ok(Tip::default()))), [Effect::ReadHead]);
    let effects = committer.step(2_000, Input::Head(Ok(Head::default())));
    assert_eq!(effects[1], Effect::ReadMq { from: 0 });
}

#[test]
fn slow_tiers_still_move_the_watermark_but_only_to_the_last_check_of_the_head() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 5)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(1, vec![]));
    let (tip, at_ms) = (Tip::new(7, 1), 995);
    assert_eq!(committer.step(at_ms, Input::Heartbeat), [Effect::ReadTip]);
    committer.step(1_700, Input::Tip(Ok(tip)));
    committer.step(2_400, read(1, vec![]));
    assert_eq!(committer.step(2_500, Input::Heartbeat), [Effect::Probe { at_ms, from: 1 }]);
    committer.step(3_000, Input::Heartbeat);
    let probed = Input::Probed { at_ms, read: Ok(MqRead { batches: vec![], low: 0, end: 1 }) };
    assert_eq!(committer.step(3_200, probed), [Effect::CaughtUp { tip, at_ms }]);
    assert_eq!(committer.step(3_500, Input::Heartbeat), [Effect::ReadTip]);
}

#[test]
fn an_mq_that_lost_or_trimmed_batches_is_noticed_and_read_where_it_can_be() {
    let mut committer = following(LIMITS);
    let trimmed = Input::Mq(Ok(MqRead { batches: vec![(4, push(9, 12))], low: 4, end: 5 }));
    let effects = committer.step(0, trimmed);
    assert_eq!(effects, [Effect::Note(OperatorNote::MqTrimmed { from: 0, to: 4 }), Effect::ReadMq { from: 4 }]);
    let effects = committer.step(0, Input::Mq(Ok(MqRead { batches: vec![(4, push(9, 12))], low: 4, end: 5 })));
    assert!(!pushed(appended(&effects)).beyond().is_empty(), "the gap shows by itself");
    assert_eq!(appended(&effects).chunk.batches, with_offsets(vec![push(9, 12)], 4, 5), "and so does what mq forgot");
    assert!(!committer.applied().get(&SourceId::mq()).expect("it is counted").beyond().is_empty());
    committer.step(0, Input::Appended(Ok(())));
    let effects = committer.step(0, Input::Mq(Ok(MqRead { batches: vec![], low: 2, end: 3 })));
    assert_eq!(effects, [Effect::Note(OperatorNote::MqWentBack { offset: 5, end: 3 }), Effect::ReadMq { from: 2 }]);
    // Also while it waits.
    assert_eq!(appended(&committer.step(0, read(2, vec![push(9, 10)]))).offset, 3);
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(3, vec![]));
    committer.step(0, Input::Heartbeat);
    let effects = committer.step(0, Input::Probed { at_ms: 0, read: Ok(MqRead { batches: vec![], low: 0, end: 1 }) });
    assert_eq!(effects, [Effect::ReadMq { from: 3 }]);
}

#[test]
fn skipped_offsets_are_committed_when_idle_before_mq_forgets_them() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 5)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(1, vec![push(0, 5), push(2, 4)]));
    committer.step(0, read(3, vec![]));
    let effects = committer.step(90, Input::Heartbeat);
    assert_eq!((appended(&effects).offset, appended(&effects).chunk.rows()), (3, 0));
    committer.step(90, Input::Appended(Ok(())));
    committer.step(90, read(3, vec![]));
    assert!(matches!(committer.step(91, Input::Heartbeat)[..], [Effect::Probe { .. }]));
}

#[test]
fn i2_an_mq_that_comes_back_with_others_in_the_place_of_its_last_writes_is_read_anew() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 1), push(1, 2), push(2, 3)]));
    committer.step(0, Input::Appended(Ok(())));
    let head = Head { tip: committer.tip(), offset: 3, applied: committer.applied().clone(), ..Head::default() };
    let effects = committer.step(0, Input::Mq(Err(unavailable())));
    assert_eq!((&effects[1], committer.state()), (&Effect::RetryAfter { after_ms: 10 }, &CommitterState::MqDown));
    assert_eq!(committer.step(0, Input::Retry), [Effect::ReadHead]);
    committer.step(0, Input::Head(Ok(head)));
    assert_eq!(committer.step(0, read(3, vec![push(4, 5)])), [Effect::ReadMq { from: 1 }], "two of the last again");
    let effects = committer.step(0, read(1, vec![push(1, 2), push(3, 4), push(4, 5)]));
    assert_eq!(effects[0], Effect::Note(OperatorNote::MqWentBack { offset: 3, end: 2 }));
    assert_eq!((appended(&effects).chunk.rows(), appended(&effects).offset), (2, 4));
}

#[test]
fn i2_an_earlier_end_of_mq_is_committed_at_once_so_that_the_next_gate_begins_there() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 1), push(1, 2), push(2, 3)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(3, vec![]));
    committer.step(0, Input::Arrived(Ok(())));
    let effects = committer.step(0, read(0, vec![push(0, 1), push(1, 2)]));
    assert_eq!(effects, [Effect::Note(OperatorNote::MqWentBack { offset: 3, end: 2 }), Effect::ReadMq { from: 0 }]);
    let effects = committer.step(0, read(0, vec![push(0, 1), push(1, 2)]));
    assert_eq!((appended(&effects).offset, appended(&effects).chunk.rows()), (2, 0));
}

#[test]
fn i2_a_new_gate_finds_what_took_the_place_of_batches_that_mq_lost_while_nobody_read() {
    let mut applied = Applied::default();
    applied.add(&SourceId::push("orders", 1), Span::new(Position(0), Position(40)), 0);
    let head = Head { tip: Tip::new(3, 9), offset: 40, applied, ..Head::default() };
    // Of 40 batches the last 20 were lost, and others came.
    let batch_at = |offset: u128| match offset {
        // Among them one that is a copy.
        0..20 | 24 => push(offset, offset + 1),
        _ => push(offset + 20, offset + 21),
    };
    let of_mq = |from: Offset| read(from, (from..45).map(|offset| batch_at(offset.into())).collect());
    let mut committer = ChunkCommitter::new(7, LIMITS);
    committer.step(0, Input::Start);
    let effects = committer.step(0, Input::Head(Ok(head)));
    assert_eq!(effects[1], Effect::ReadMq { from: 24 }, "the last ones that were read");
    assert_eq!(committer.step(0, of_mq(24)), [Effect::ReadMq { from: 0 }], "others before them may be new, too");
    let effects = committer.step(0, of_mq(0));
    assert_eq!(effects[0], Effect::Note(OperatorNote::MqWentBack { offset: 40, end: 20 }));
    assert_eq!((appended(&effects).chunk.rows(), appended(&effects).offset), (10, 31));
}

#[test]
fn i3_a_request_whose_key_may_be_pruned_is_not_taken_for_a_new_one() {
    let head = Head { tip: Tip::new(3, 9), offset: 5, ..Head::default() };
    for (now_ms, is_new) in [(400, true), (600, false)] {
        let mut committer = ChunkCommitter::new(7, LIMITS);
        committer.step(now_ms, Input::Start);
        committer.step(now_ms, Input::Head(Ok(head.clone())));
        let effects = committer.step(now_ms, read(4, vec![batch(SourceId::Request(1), 0, 1)]));
        assert_eq!(effects == [Effect::AwaitMq { from: 5 }], !is_new, "{effects:?}");
    }
}

#[test]
fn i3_an_mq_that_lost_its_last_batch_gives_no_request_with_a_pruned_key_again() {
    let mut committer = following(LIMITS);
    let mut effects = committer.step(0, read(0, keyed(0..8)));
    while let Some(Effect::Append(_)) = effects.last() {
        effects = committer.step(0, Input::Appended(Ok(())));
    }
    let effects = committer.step(0, read(0, keyed(0..7)));
    assert_eq!(effects[1..], [Effect::ReadMq { from: 5 }], "the last ones, whose keys are remembered");
    let effects = committer.step(0, read(5, keyed(5..7)));
    assert_eq!((appended(&effects).offset, appended(&effects).chunk.rows()), (7, 0));
}

#[test]
fn i2_what_took_the_place_of_lost_batches_while_kv_was_away_is_found() {
    let mut committer = following(LIMITS);
    committer.step(0, read(0, vec![push(0, 1), push(1, 2), push(2, 3)]));
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(3, vec![]));
    let head = Head { tip: committer.tip(), offset: 3, applied: committer.applied().clone(), ..Head::default() };
    committer.step(1_000, Input::Heartbeat);
    committer.step(1_000, Input::Head(Err(unavailable())));
    committer.step(1_000, Input::Arrived(Err(unavailable())));
    committer.step(1_010, Input::Retry);
    committer.step(1_010, Input::Head(Ok(head)));
    let mut other = batch(SourceId::Request(9), 0, 1);
    other.header.time = BatchTime::watermark(1_000);
    let now = vec![push(0, 1), push(1, 2), other.clone(), push(3, 4)];
    let mut effects = committer.step(1_010, read(0, now.clone()));
    while let Some(Effect::ReadMq { from }) = effects.last() {
        effects = committer.step(1_010, read(*from, now[*from as usize..].to_vec()));
    }
    assert!(appended(&effects).chunk.batches.contains(&other), "{effects:?}");
}

#[test]
fn i6_keys_are_pruned_by_age_when_mq_is_read_to_its_end_and_by_number_always() {
    let mut committer = following(CommitterLimits { chunk_rows: 1, ..LIMITS });
    let mut forgotten = Vec::new();
    let mut effects = committer.step(0, read(0, keyed(0..8)));
    while let Some(Effect::Append(append)) = effects.last() {
        forgotten.extend(append.forget.clone());
        effects = committer.step(0, Input::Appended(Ok(())));
    }
    assert_eq!(forgotten, (0..4).map(SourceId::Request).collect::<Vec<_>>());
    let effects = committer.step(5_000, read(8, keyed(8..9)));
    assert_eq!(appended(&effects).forget, (4..8).map(SourceId::Request).collect::<Vec<_>>());
    assert_eq!(committer.applied().len(), 2, "of requests the newest; and the offsets");
}

#[test]
fn i2_a_chunk_shows_its_direct_batches_though_it_skips_as_many_offsets_of_mq() {
    let mut committer = following(LIMITS);
    let effects = committer.step(0, read(0, vec![push(0, 6)]));
    assert!(!appended(&effects).chunk.has_direct_batches());
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, Input::Direct(AckTarget::Capture(1), batch(SourceId::Request(1), 0, 1)));
    let effects = committer.step(0, read(1, vec![push(0, 6), push(6, 7)]));
    let chunk = &appended(&effects).chunk;
    assert_eq!((chunk.rows(), chunk.offset(), chunk.has_direct_batches()), (2, Some(3), true));
}

/// mq cannot be read, and requests are appended directly.
fn append_direct(committer: &mut ChunkCommitter, now_ms: i64, requests: Vec<Batch>) {
    for request in requests {
        committer.step(now_ms, Input::Direct(AckTarget::Capture(1), request));
        committer.step(now_ms, Input::Appended(Ok(())));
    }
}

/// mq can be read again: the last batches that were read come first.
fn return_to_mq(committer: &mut ChunkCommitter, now_ms: i64) -> Vec<Effect> {
    committer.step(now_ms, Input::Retry);
    let (tip, offset, applied) = (committer.tip(), committer.committed_offset(), committer.applied().clone());
    committer.step(now_ms, Input::Head(Ok(Head { tip, offset, applied, ..Head::default() })));
    committer.step(now_ms, read(offset, vec![]))
}

const LONG_REMEMBERED: CommitterLimits = CommitterLimits { keys_remembered_for_ms: 1_000_000, ..LIMITS };

#[test]
fn i4_requests_whose_keys_were_pruned_for_direct_appends_do_not_pass_for_new_ones() {
    let made = |at_ms: i64, id: u128| {
        let mut request = batch(SourceId::Request(id), 0, 1);
        request.header.time = BatchTime::watermark(at_ms);
        request
    };
    for (last, is_new) in [(made(10, 7), false), (made(5_500, 200), true)] {
        let mut committer = following(LONG_REMEMBERED);
        let mut effects = committer.step(20, read(0, (0..8).map(|id| made(10, id)).collect()));
        while let Some(Effect::Append(_)) = effects.last() {
            effects = committer.step(20, Input::Appended(Ok(())));
        }
        committer.step(5_000, Input::Mq(Err(unavailable())));
        append_direct(&mut committer, 5_000, keyed(100..110));
        assert_eq!(return_to_mq(&mut committer, 6_000), [Effect::ReadMq { from: 6 }]);
        let effects = committer.step(6_000, read(6, vec![made(10, 6), last]));
        let went_back = Effect::Note(OperatorNote::MqWentBack { offset: 8, end: 7 });
        assert_eq!(effects[0], if is_new { went_back } else { Effect::AwaitMq { from: 8 } });
    }
}

#[test]
fn i3_a_direct_append_that_mq_may_have_too_is_remembered_until_mq_was_read() {
    let mut committer = following(LONG_REMEMBERED);
    committer.step(0, read(0, vec![]));
    committer.step(0, Input::Heartbeat);
    committer.step(0, Input::Appended(Ok(())));
    committer.step(0, read(0, vec![]));
    committer.step(5_000, Input::Arrived(Err(unavailable())));
    committer.note_possible_duplicate(5_000, &SourceId::Request(99));
    append_direct(&mut committer, 5_000, keyed(99..110));
    assert_eq!(return_to_mq(&mut committer, 6_000), [Effect::ReadMq { from: 0 }]);
    assert_eq!(committer.step(6_000, read(0, keyed(99..100))), [Effect::ReadMq { from: 1 }], "it is counted");
    committer.step(6_000, read(1, vec![]));
    committer.step(6_100, Input::Heartbeat);
    committer.step(6_100, Input::Appended(Ok(())));
    committer.step(6_100, read(1, vec![]));
    committer.mq_read_to_end(6_200, 6_200);
    committer.step(6_300, Input::Arrived(Err(unavailable())));
    append_direct(&mut committer, 6_300, keyed(110..120));
    assert_eq!(committer.applied().get(&SourceId::Request(99)), None, "mq has nothing more that it had then");
}
