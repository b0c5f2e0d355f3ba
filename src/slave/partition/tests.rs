use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use holdfast_model::block::BlockKey;
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::{Position, Span};
use holdfast_model::quality::Record;
use holdfast_model::units::Millis;
use holdfast_tiers::kv::{ChunkRead, Head, Snapshot};
use holdfast_tiers::{SinkHead, SinkName, SinkQuery, TierError};

use super::snapshot::{self, ChunkPosition, SinkCheckpoints};
use super::*;
use crate::sample::{self, Change};

fn partition(epoch: Epoch) -> Partition {
    Partition::new(PartitionId(3), epoch, sample::catalog(), Settings::for_tests())
}

fn tip(number: u64) -> Tip {
    Tip::new(1, number)
}

/// Chunk `number` holds one change, at position `number`.
fn chunk(number: u64) -> Chunk {
    let changes = [Change::simple(number as i64, 100)];
    let batch = sample::batch(&sample::catalog(), &SourceId::push("orders", 1), number - 1, &changes);
    let previous = if number == 1 { Tip::default() } else { tip(number - 1) };
    Chunk { id: tip(number), previous, at_ms: 900, batches: vec![batch] }
}

fn head(number: u64) -> Input {
    let tip = if number == 0 { Tip::default() } else { tip(number) };
    Input::HeadRead(Ok(Head { tip, ..Head::default() }))
}

fn chunks(numbers: std::ops::RangeInclusive<u64>) -> Input {
    Input::ChunksRead(Ok(ChunkRead::Next(numbers.map(chunk).collect())))
}

/// The sinks that queries wait for. Cold is written to much later.
const PROMPT: [SinkName; 2] = [SinkName::Hot, SinkName::Cache];

/// A partition that has counted chunks up to `number` and owns its sinks, which were empty.
fn counting(number: u64) -> Partition {
    let mut partition = partition(5);
    partition.step(0, Input::Tick);
    partition.step(0, Input::SnapshotRead(Ok(None)));
    partition.step(0, head(number));
    if number > 0 {
        partition.step(0, chunks(1..=number));
        partition.step(0, at_end());
    }
    for sink in SINKS {
        partition.step(0, Input::SinkHead(sink, Ok(SinkHead::default())));
    }
    assert_eq!(*partition.phase(), PartitionPhase::Counting);
    partition
}

fn at_end() -> Input {
    Input::ChunksRead(Ok(ChunkRead::Next(Vec::new())))
}

fn chunk_reads(effects: &[Effect]) -> Vec<Tip> {
    effects.iter().filter_map(|e| if let Effect::ReadChunks { after } = e { Some(*after) } else { None }).collect()
}

#[test]
fn recovery_reads_snapshot_head_and_chunks_and_is_silent_until_it_has_caught_up() {
    let mut partition = partition(5);
    assert_eq!(partition.step(0, Input::Tick), [Effect::ReadSnapshot]);
    assert_eq!(partition.step(0, Input::SnapshotRead(Ok(None))), [Effect::ReadHead]);
    assert_eq!(partition.step(0, head(3)), [Effect::ReadChunks { after: Tip::default() }]);
    assert_eq!(partition.step(0, chunks(1..=2)), [Effect::ReadChunks { after: tip(2) }]);
    assert_eq!(partition.step(0, Input::Push(chunk(4))), []);
    let effects = partition.step(0, chunks(3..=3));
    assert_eq!(*partition.phase(), PartitionPhase::Counting);
    let asks = SINKS.map(Effect::ReadSinkHead);
    assert_eq!(effects, [vec![Effect::ReadChunks { after: tip(3) }], asks.into()].concat());
    assert_eq!(partition.rows_applied(), 3);
}

#[test]
fn a_pushed_chunk_that_fits_is_counted_and_any_other_is_read_from_kv() {
    let mut partition = counting(1);
    assert_eq!(chunk_reads(&partition.step(0, Input::Push(chunk(2)))), []);
    assert_eq!(chunk_reads(&partition.step(0, Input::Push(chunk(1)))), [], "an old one is ignored");
    assert_eq!(partition.rows_applied(), 2);
    assert_eq!(chunk_reads(&partition.step(0, Input::Push(chunk(5)))), [tip(2)]);
    assert_eq!(chunk_reads(&partition.step(0, Input::Push(chunk(6)))), [], "one read at a time");
    assert_eq!(chunk_reads(&partition.step(0, chunks(3..=6))), [tip(6)]);
    assert_eq!(partition.rows_applied(), 6);
}

#[test]
fn i4_an_owner_that_reads_beyond_what_it_was_to_catch_up_with_has_caught_up() {
    let mut partition = partition(5);
    partition.step(0, Input::Tick);
    partition.step(0, Input::SnapshotRead(Ok(None)));
    partition.step(0, head(3));
    partition.step(0, chunks(1..=4));
    assert_eq!(*partition.phase(), PartitionPhase::Counting);
}

#[test]
fn i3_a_forgotten_request_that_kv_gets_again_is_not_counted_twice_nor_uncertain_if_mq_had_it() {
    let catalog = sample::catalog();
    let mut partition = counting(0);
    let request = |number: u64| {
        let source = SourceId::request("orders", &number.to_string());
        let mut batch = sample::batch(&catalog, &source, 0, &[Change::simple(1, 100)]);
        // The first one was appended directly to kv.
        batch.header.time = if number == 1 { BatchTime::Created(1) } else { BatchTime::watermark(number as i64) };
        let span = Span::new(Position(u128::from(number) - 1), Position(number.into()));
        let header =
            BatchHeader { source: SourceId::mq(), span, rows: 0, time: BatchTime::Unknown, ..batch.header.clone() };
        vec![batch, Batch { header, body: Bytes::new() }]
    };
    for number in 1..=3 {
        partition.step(0, Input::Push(Chunk { at_ms: number as i64, batches: request(number), ..chunk(number) }));
    }
    assert_eq!(partition.state.forget_requests(i64::MIN, 1).len(), 2);
    // kv came back empty, and has the same from mq again.
    partition.step(0, Input::CaughtUp { tip: tip(1), at_ms: 5_000 });
    partition.step(0, Input::ChunksRead(Ok(ChunkRead::Broken)));
    let mut applied = Applied::default();
    let sources = (1..=3).map(|number| SourceId::request("orders", &number.to_string()));
    sources.for_each(|source| applied.add(&source, Span::new(Position::ZERO, Position(1)), 9_000));
    partition.step(0, Input::HeadRead(Ok(Head { tip: tip(4), applied: applied.clone(), ..Head::default() })));
    let again =
        Chunk { id: tip(4), previous: Tip::default(), at_ms: 9_000, batches: (1..=3).flat_map(request).collect() };
    partition.step(0, Input::ChunksRead(Ok(ChunkRead::Next(vec![again]))));
    assert_eq!((partition.rows_applied(), partition.state.uncertain_requests), (3, 1));
    assert_eq!(partition.state.missing_from(&applied), []);
}

#[test]
fn a_broken_chain_is_read_again_from_the_start_and_counts_nothing_twice() {
    let mut partition = counting(3);
    let effects = partition.step(0, Input::CaughtUp { tip: tip(1), at_ms: 5_000 });
    assert_eq!(chunk_reads(&effects), [tip(3)], "kv's tip is below the last chunk counted");
    let effects = partition.step(0, Input::ChunksRead(Ok(ChunkRead::Broken)));
    assert!(effects.contains(&Effect::ReadHead));
    assert_eq!(chunk_reads(&partition.step(0, head(1))), [Tip::default()]);
    partition.step(0, chunks(1..=1));
    partition.step(0, at_end());
    assert_eq!(partition.rows_applied(), 3);
    // The gate goes on from kv's tip.
    let again = Chunk { id: Tip::new(2, 2), ..chunk(2) };
    partition.step(0, Input::Push(again));
    assert_eq!((partition.rows_applied(), partition.cursor.last()), (3, Tip::new(2, 2)));
}

#[test]
fn the_time_of_an_answer_moves_with_batches_and_with_an_idle_gate() {
    let mut partition = counting(1);
    assert_eq!(partition.watermarks.as_of_ms(), 999);
    partition.step(0, Input::CaughtUp { tip: tip(1), at_ms: 2_000 });
    assert_eq!(partition.watermarks.as_of_ms(), 1_999);
    partition.step(0, Input::CaughtUp { tip: tip(2), at_ms: 3_000 });
    assert_eq!(partition.watermarks.as_of_ms(), 1_999, "there is more than was counted");
}

/// Acknowledges each write. Gives the last record that the cache got.
fn write_all(partition: &mut Partition, now_ms: i64, input: Input) -> Option<Record> {
    let (mut effects, mut record) = (partition.step(now_ms, input), None);
    while let Some(effect) = effects.pop() {
        if let Effect::Write(sink, write) = effect {
            record = write.record.filter(|_| sink == SinkName::Cache).or(record);
            effects.extend(partition.step(now_ms, Input::Written(sink, Ok(()))));
        }
    }
    record
}

#[test]
fn hot_gets_the_end_of_a_load_without_its_pause_although_heartbeats_go_on() {
    let mut partition = counting(0);
    write_all(&mut partition, 2_000, Input::Push(chunk(1)));
    write_all(&mut partition, 2_000, Input::CaughtUp { tip: tip(1), at_ms: 2_000 });
    partition.sinks[SinkName::Hot as usize].pacer().give_way(Millis(10_000));
    write_all(&mut partition, 2_020, Input::Push(chunk(2)));
    let lacks_rows = |partition: &Partition| !partition.sinks[SinkName::Hot as usize].dirty().is_empty();
    assert!(lacks_rows(&partition));
    for number in 3..10 {
        let mut heartbeat = sample::batch(&sample::catalog(), &SourceId::push("orders", 1), number - 1, &[]);
        heartbeat.header.span.to = Position(number.into());
        let chunk = Chunk { batches: vec![heartbeat], ..chunk(number) };
        write_all(&mut partition, 2_010 + 5 * number as i64, Input::Push(chunk));
    }
    assert!(!lacks_rows(&partition));
}

#[test]
fn i1_a_renewed_record_says_what_the_idle_owner_would_have_written() {
    let [mut resting, mut woken] = [(); 2].map(|()| {
        let mut partition = counting(0);
        write_all(&mut partition, 2_000, Input::Push(chunk(1)));
        write_all(&mut partition, 2_100, Input::CaughtUp { tip: tip(1), at_ms: 2_100 });
        partition
    });
    let rest = resting.rest().expect("the cache has everything");
    let written = write_all(&mut woken, 2_130, Input::CaughtUp { tip: tip(1), at_ms: 2_130 });
    assert_eq!(rest.as_of_ms(tip(1), 2_130), Some(written.expect("a heartbeat").as_of_ms));
    assert_eq!(rest.as_of_ms(tip(2), 2_130), None, "there is more than was counted");
    assert_eq!(rest.as_of_ms(tip(1), 2_150), None, "hot is due");
    resting.on_renewed(2_130);
    assert_eq!(resting.watermarks, woken.watermarks);
    assert_eq!(write_all(&mut resting, 2_140, Input::Tick), None, "the cache has that already");
    resting.step(2_140, Input::Push(chunk(2)));
    assert_eq!(resting.rest(), None, "the cache lacks a row");
    write_all(&mut woken, 2_200, Input::Push(Chunk { batches: chunk(3).batches, ..chunk(2) }));
    assert_eq!(woken.rest(), None, "it has a gap");
}

#[test]
fn i1_an_idle_gate_moves_no_time_until_the_head_has_shown_what_its_seed_covers() {
    let mut partition = counting(0);
    partition.settings.is_kv_volatile = true;
    let effects = partition.step(0, Input::Push(Chunk { batches: Vec::new(), ..chunk(1) }));
    assert!(effects.contains(&Effect::ReadHead));
    let as_of_ms = |partition: &mut Partition| {
        partition.step(0, Input::CaughtUp { tip: tip(1), at_ms: 2_000 });
        partition.watermarks.as_of_ms()
    };
    assert_eq!(as_of_ms(&mut partition), 0);
    partition.step(0, head(1));
    assert_eq!(as_of_ms(&mut partition), 1_999);
}

#[test]
fn i4_an_owner_behind_the_seed_rewinds_without_waiting_for_a_chunk() {
    let mut partition = counting(0);
    partition.settings.is_kv_volatile = true;
    partition.step(0, Input::Push(Chunk { batches: Vec::new(), ..chunk(1) }));
    let (source, span) = (SourceId::push("orders", 1), Span::new(Position::ZERO, Position(5)));
    let mut applied = Applied::default();
    applied.add(&source, span, 0);
    let effects = partition.step(0, Input::HeadRead(Ok(Head { tip: tip(1), applied, ..Head::default() })));
    assert!(effects.contains(&Effect::ReadSnapshot), "{effects:?}");
    let effects = partition.step(0, Input::SnapshotRead(Ok(None)));
    assert!(effects.contains(&Effect::Rewind(vec![(source, span)])), "{effects:?}");
}

#[test]
fn a_chunk_that_cannot_be_counted_stalls_the_partition_and_earlier_results_stay() {
    let mut partition = counting(1);
    let mut bad = chunk(2);
    bad.batches[0].header.table = "refunds".into();
    let effects = partition.step(50, Input::Push(bad));
    let PartitionPhase::Stalled { reason } = partition.phase() else { panic!("{:?}", partition.phase()) };
    assert!(reason.contains("refunds"), "{reason}");
    assert_eq!(chunk_reads(&effects), []);
    assert_eq!(chunk_reads(&partition.step(10_000, Input::Push(chunk(3)))), []);
    assert_eq!(partition.report().as_of_ms, 999);
}

#[test]
fn a_state_without_its_first_chunks_is_unavailable_and_emits_no_block() {
    let new = |epoch| Partition::new(PartitionId(3), epoch, sample::other_catalog(), Settings::for_tests());
    let mut partition = new(5);
    partition.step(0, Input::Tick);
    // Of a release that kept no rows.
    let digits = include_str!("snapshot_samples.txt").lines().next().expect("a sample").as_bytes();
    let digit = |two: &[u8]| u8::from_str_radix(std::str::from_utf8(two).expect("digits"), 16).expect("digits");
    let foreign = digits.chunks(2).map(digit).collect();
    partition.step(0, Input::SnapshotRead(Ok(Some(Snapshot { epoch: 1, state: foreign }))));
    let head = Head { tip: tip(2), oldest_previous: tip(1), ..Head::default() };
    partition.step(0, Input::HeadRead(Ok(head)));
    partition.step(0, chunks(2..=2));
    partition.step(0, at_end());
    let effects = partition.step(0, Input::SinkHead(SinkName::Hot, Ok(SinkHead::default())));
    let [Effect::Write(SinkName::Hot, write)] = effects.as_slice() else { panic!("{effects:?}") };
    assert!(write.blocks.is_empty());
    let record = write.record.as_ref().expect("a record");
    assert!(!record.is_complete());
    assert!(record.unavailable[0].reason.contains("other definitions"), "{record:?}");
    // The old snapshot is kept for a while: an operator may restore its definitions. The new one says that the state is withheld.
    let save = |partition: &mut Partition, now_ms| {
        let saved = |effect| if let Effect::PutSnapshot(saved) = effect { Some(saved) } else { None };
        partition.step(now_ms, Input::Tick).into_iter().find_map(saved)
    };
    assert_eq!((save(&mut partition, 10_000), save(&mut partition, 59_999)), (None, None));
    let saved = save(&mut partition, 60_000).expect("a saved state");
    let mut next = new(6);
    next.step(60_001, Input::Tick);
    next.step(60_001, Input::SnapshotRead(Ok(Some(saved))));
    next.step(60_001, Input::HeadRead(Ok(Head { tip: tip(2), oldest_previous: tip(2), ..Head::default() })));
    assert!(next.report().lacks.is_some_and(|lacks| lacks.contains("other definitions")));
}

#[test]
fn gaps_are_named_up_to_a_limit() {
    let mut partition = counting(0);
    let source = SourceId::push("orders", 1);
    let batches =
        (1..=6).map(|n| sample::batch(&sample::catalog(), &source, n * 10, &[Change::simple(1, 1)])).collect();
    partition.step(0, Input::Push(Chunk { batches, ..chunk(1) }));
    let quality = partition.quality_statement();
    assert_eq!((quality.missing.len(), quality.missing_more), (4, 2));
    assert_eq!(quality.missing[0].table, "orders");
}

#[test]
fn a_stopping_partition_emits_and_saves_everything_and_then_ends() {
    let mut partition = counting(1);
    for sink in PROMPT {
        partition.step(0, Input::Written(sink, Ok(())));
    }
    partition.step(1, Input::Push(chunk(2)));
    let effects = partition.step(1, Input::Stop);
    let kinds: Vec<&str> = effects
        .iter()
        .map(|effect| match effect {
            Effect::Write(SinkName::Hot, _) => "hot",
            Effect::Write(SinkName::Cache, _) => "cache",
            Effect::PutSnapshot(_) => "snapshot",
            Effect::CopySnapshot(..) => "copy",
            _ => "other",
        })
        .collect();
    assert_eq!(kinds, ["hot", "cache", "copy", "snapshot"]);
    partition.step(2, Input::Written(SinkName::Hot, Ok(())));
    let unavailable = TierError::Unavailable { tier: "cache", reason: "it is down".into() };
    assert_eq!(partition.step(2, Input::Written(SinkName::Cache, Err(unavailable))), []);
    let effects = partition.step(2, Input::SnapshotPut(Ok(())));
    assert!(matches!(effects.as_slice(), [Effect::Trim { .. }, Effect::End]), "{effects:?}");
    assert_eq!((partition.phase(), partition.wake_ms()), (&PartitionPhase::Stopped, None));
}

#[test]
fn a_snapshot_gives_the_whole_state_back() {
    let mut before = counting(3);
    before.watermarks.pushed(7_000);
    let state = snapshot::encode(
        &before.catalog,
        (1, before.chunk_position()),
        Ok(SinkCheckpoints::default()),
        &before.watermarks,
        &before.state,
    );
    let mut after = partition(6);
    after.step(0, Input::Tick);
    after.step(0, Input::SnapshotRead(Ok(Some(Snapshot { epoch: 5, state }))));
    after.step(0, head(3));
    assert_eq!(*after.phase(), PartitionPhase::Counting, "there is nothing to read");
    assert_eq!((after.chunk_position(), &after.watermarks), (before.chunk_position(), &before.watermarks));
    assert_eq!(after.state.applied, before.state.applied);
    let mut names: Vec<BlockKey> = before.state.fold.blocks().collect();
    names.sort();
    assert_eq!(after.state.fold.encode(&names), before.state.fold.encode(&names));
}

#[test]
fn i4_an_owner_begins_with_what_the_one_before_it_saved_while_it_caught_up() {
    let saved = |number| {
        let before = counting(number);
        let state = snapshot::encode(
            &before.catalog,
            (1, before.chunk_position()),
            Ok(SinkCheckpoints::default()),
            &before.watermarks,
            &before.state,
        );
        Input::SnapshotRead(Ok(Some(Snapshot { epoch: 4, state })))
    };
    let trimmed = || Input::HeadRead(Ok(Head { tip: tip(6), oldest_previous: tip(4), ..Head::default() }));
    for (again, is_whole) in [(4, true), (2, false)] {
        let mut owner = partition(5);
        owner.step(0, Input::Tick);
        owner.step(0, saved(2));
        assert_eq!(owner.step(0, head(6)), [Effect::ReadChunks { after: tip(2) }]);
        assert_eq!(owner.step(0, Input::ChunksRead(Ok(ChunkRead::Broken))), [Effect::ReadHead]);
        assert_eq!(owner.step(0, trimmed()), [Effect::ReadSnapshot]);
        assert_eq!(owner.step(0, saved(again)), [Effect::ReadHead]);
        owner.step(0, trimmed());
        assert_eq!(owner.report().lacks.is_none(), is_whole);
        owner.step(0, chunks(5..=6));
        assert_eq!(owner.state.applied == counting(6).state.applied, is_whole);
    }
}

#[test]
fn i4_a_damaged_snapshot_is_not_asked_for_again_and_the_chunks_say_the_same() {
    let mut partition = partition(5);
    partition.step(0, Input::Tick);
    let source = holdfast_model::codec::CodecError::malformed("snapshot", "torn");
    let damaged = TierError::Damaged { tier: "kv", place: "snapshot".into(), source };
    assert_eq!(partition.step(0, Input::SnapshotRead(Err(damaged))), [Effect::ReadHead]);
    assert_eq!(partition.step(0, head(1)), [Effect::ReadChunks { after: Tip::default() }]);
    assert!(partition.report().kv_trouble.is_some_and(|trouble| trouble.contains("torn")));
}

fn saving() -> Partition {
    let mut partition = counting(1);
    let effects = partition.step(100, Input::Tick);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::PutSnapshot(_))), "{effects:?}");
    partition
}

#[test]
fn unsaved_chunks_do_not_wait_for_another_interval_with_each_owner() {
    let mut partition = partition(5);
    partition.step(10_000, Input::Tick);
    partition.step(10_000, Input::SnapshotRead(Ok(None)));
    partition.step(10_000, head(1));
    // The chunk was made long ago.
    partition.step(10_000, chunks(1..=1));
    let effects = partition.step(10_000 + partition.turn_ms(), at_end());
    assert!(effects.iter().any(|effect| matches!(effect, Effect::PutSnapshot(_))), "{effects:?}");
}

#[test]
fn a_newer_owner_fences_an_older_one_wherever_it_shows() {
    let fenced = || TierError::Fenced { tier: "kv", found: Tip::new(6, 1) };
    let by_snapshot = || Input::SnapshotRead(Ok(Some(Snapshot { epoch: 6, state: Bytes::new() })));
    let mut loading = partition(5);
    loading.step(0, Input::Tick);
    let head = SinkHead { tip: Tip::new(6, 1), ..SinkHead::default() };
    for (mut partition, input) in [
        (loading, by_snapshot()),
        (saving(), Input::SnapshotPut(Err(fenced()))),
        (counting(1), Input::Written(SinkName::Cache, Err(fenced()))),
        (counting(0), Input::SinkHead(SinkName::Hot, Ok(head))),
    ] {
        if let Input::SinkHead(name, _) = &input {
            partition.sinks[*name as usize] =
                SinkWriter::new(5, partition.settings.interval(*name), &partition.settings);
            partition.sinks[*name as usize].reading_head();
        }
        assert_eq!(partition.step(0, input), [Effect::End]);
        assert!(matches!(partition.phase(), PartitionPhase::Fenced { .. }));
        assert_eq!(partition.step(0, Input::Push(chunk(2))), []);
        assert_eq!((partition.report().metric_rows, partition.wake_ms()), (0, None));
    }
}

#[test]
fn without_work_a_partition_sleeps_until_it_polls_kv() {
    let mut partition = counting(0);
    assert_eq!(partition.wake_ms(), Some(50), "there is no watermark yet");
    partition.step(10, Input::CaughtUp { tip: Tip::default(), at_ms: 10 });
    for sink in PROMPT {
        partition.step(10, Input::Written(sink, Ok(())));
    }
    assert_eq!(partition.wake_ms(), Some(65), "the gate's next word may be a little late");
    assert_eq!(partition.step(65, Input::Tick), [Effect::ReadChunks { after: Tip::default() }]);
    assert_eq!(partition.wake_ms(), Some(450_000), "the answer wakes it, or cold's turn");
}

#[test]
fn i1_a_query_is_answered_from_the_state_once_it_has_caught_up_and_within_the_limit() {
    let table = sample::catalog().metric_tables()[0].id;
    let asked = |keys, days| SinkQuery { table, keys, days };
    let all = || asked(None, i32::MIN..=i32::MAX);
    let mut behind = partition(5);
    behind.step(0, Input::Tick);
    behind.step(0, Input::SnapshotRead(Ok(None)));
    behind.step(0, head(3));
    behind.step(0, chunks(1..=2));
    assert!(behind.read_state(&all(), None).is_err_and(|error| error.to_string().contains("not caught up")));

    let mut owner = counting(3);
    let answer = owner.read_state(&all(), None).expect("it has caught up");
    let names: Vec<BlockKey> = answer.blocks.iter().map(|(name, _)| name.clone()).collect();
    assert_eq!(names.len(), 3, "a merchant's day each");
    let record = answer.record.clone().expect("there is one");
    assert!(answer.is_covered() && record.is_complete() && record.as_of_ms == 999);
    let (day, one) = (names[1].day, names[1].key.clone());
    for (query, found) in [
        (asked(Some(vec![one.clone(), one.clone()]), i32::MIN..=i32::MAX), 1),
        (asked(Some(vec![one.clone()]), day..=day), 1),
        (asked(Some(vec![one]), day + 1..=day + 2), 0),
        (asked(None, day + 1..=i32::MAX), 0),
    ] {
        assert_eq!(owner.read_state(&query, None).expect("an answer").blocks.len(), found, "{query:?}");
    }
    let mut announced = Applied::default();
    announced.add(&SourceId::request("orders", "a"), Span::new(Position(0), Position(1)), 5_000);
    owner.sinks[0] = SinkWriter::new(5, Millis(10), &owner.settings);
    owner.sinks[0].reading_head();
    owner.step(0, Input::SinkHead(SINKS[0], Ok(SinkHead { tip: Tip::new(4, 1), announced, record: None })));
    assert!(owner.read_state(&all(), None).is_err_and(|error| error.to_string().contains("more was published")));
    owner = counting(3);
    owner.settings.state_bytes.0 = 100;
    assert!(owner.read_state(&all(), None).is_err_and(|error| error.to_string().contains("state_bytes")));
    owner.loss = Some(Loss::permanent("its beginning".into()));
    assert!(owner.read_state(&all(), None).is_err_and(|error| error.to_string().contains("its beginning")));
}

#[test]
fn i3_while_kv_is_bypassed_gates_go_on_from_what_is_counted() {
    let mut partition = counting(3);
    let effects = partition.step(0, Input::KvSwitched(true));
    assert_eq!(chunk_reads(&effects), [tip(3)]);
    assert!(!partition.report().stands_in, "its hour store may hold more");
    partition.step(0, Input::ChunksRead(Ok(ChunkRead::Broken)));
    assert_eq!(chunk_reads(&partition.step(0, head(0))), [Tip::default()]);
    let effects = partition.step(0, at_end());
    let stand_in = effects.iter().find_map(|effect| if let Effect::StandIn(head) = effect { Some(head) } else { None });
    assert_eq!(stand_in.map(|head| (head.tip, &head.applied)), Some((tip(3), partition.applied())));
    partition.step(0, Input::Push(chunk(4)));
    assert_eq!((partition.rows_applied(), partition.report().stands_in), (4, true));
    assert_eq!(partition.chunk_position(), ChunkPosition { last: tip(3), highest_counted: tip(4) }, "where kv has it");
    // The next owner finds the snapshot with other slaves, and later in kv again.
    let saves = |effects: &[Effect]| effects.iter().any(|effect| matches!(effect, Effect::PutSnapshot(_)));
    assert!(saves(&partition.step(7, Input::Tick)));
    partition.step(7, Input::SnapshotPut(Ok(())));
    partition.step(9, Input::KvSwitched(false));
    assert!(!saves(&partition.step(11, Input::Tick)), "kv's own may be the better one");
    assert_eq!(partition.step(11, at_end()), [Effect::ReadHead]);
    assert!(saves(&partition.step(11, head(3))));
}

fn anything() -> SinkQuery {
    SinkQuery { table: sample::catalog().metric_tables()[0].id, keys: None, days: 0..=0 }
}

/// This owner counted chunks 1 and 2 from kv, then 4 during a bypass. Another owner had counted 3, and kv has trimmed it. Gives the effects
/// after the bypass, when kv's chain was read to its end, chunk 5.
fn returned(saved: Option<Snapshot>) -> (Partition, Vec<Effect>) {
    let mut partition = counting(2);
    PROMPT.into_iter().for_each(|sink| drop(partition.step(0, Input::Written(sink, Ok(())))));
    partition.step(0, Input::KvSwitched(true));
    partition.step(0, at_end());
    let elsewhere = Tip::new(7, 9);
    partition.step(0, Input::Push(Chunk { id: elsewhere, previous: tip(2), ..chunk(4) }));
    PROMPT.into_iter().for_each(|sink| drop(partition.step(0, Input::Written(sink, Ok(())))));
    partition.step(0, Input::KvSwitched(false));
    partition.step(0, Input::ChunksRead(Ok(ChunkRead::Broken)));
    let mut applied = Applied::default();
    applied.add(&SourceId::push("orders", 1), Span::new(Position::ZERO, Position(5)), 0);
    let head = Head { tip: tip(5), oldest_previous: tip(3), applied, ..Head::default() };
    partition.step(0, Input::HeadRead(Ok(head)));
    assert!(partition.read_state(&anything(), None).is_err());
    assert_eq!(partition.step(100, chunks(4..=5)), [Effect::ReadSnapshot], "and nothing is emitted or saved");
    let effects = partition.step(100, Input::SnapshotRead(Ok(saved)));
    (partition, effects)
}

#[test]
fn i4_a_state_that_is_behind_kv_gives_way_to_kvs_snapshot() {
    let mut other = counting(3);
    let effects = other.step(101, Input::Tick);
    let saved =
        effects.into_iter().find_map(|effect| if let Effect::PutSnapshot(it) = effect { Some(it) } else { None });
    let (mut partition, effects) = returned(saved);
    assert_eq!((effects, partition.rows_applied()), (vec![Effect::ReadHead], 3));
    partition.step(101, head(5));
    partition.step(101, chunks(4..=5));
    assert_eq!((partition.rows_applied(), partition.report().inexact), (5, None));
    let asks = partition.step(101, at_end());
    assert!(asks.is_empty() && *partition.phase() == PartitionPhase::Counting);
}

#[test]
fn i1_trimmed_chunks_that_are_in_no_snapshot_are_missing() {
    let (mut partition, _) = returned(None);
    partition.step(100, at_end());
    assert!(partition.read_state(&anything(), None).is_err(), "it may come yet");
    partition.step(5_000, at_end());
    let report = partition.report();
    assert_eq!((partition.rows_applied(), report.lacks), (4, None));
    assert!(report.inexact.is_some_and(|reason| reason.contains("let go")));
}

#[test]
fn i4_the_heartbeats_of_an_idle_gate_end_the_wait_for_missing_changes() {
    let (mut partition, _) = returned(None);
    partition.step(100, at_end());
    for at_ms in (500..=5_000).step_by(500) {
        assert!(partition.is_comparing());
        assert_eq!(chunk_reads(&partition.step(at_ms, Input::CaughtUp { tip: tip(5), at_ms })), []);
    }
    assert!(partition.report().inexact.is_some_and(|reason| reason.contains("let go")));
}

#[test]
fn i4_a_state_that_lacks_more_than_can_be_named_is_withheld_until_that_arrives_or_for_good() {
    let lacking = || {
        let (mut partition, _) = returned(None);
        partition.settings.missing_most = 0;
        partition.step(5_000, at_end());
        assert!(partition.report().lacks.is_some_and(|lacks| lacks.contains("may still come")));
        assert!(partition.read_state(&anything(), None).is_err());
        partition
    };
    let mut partition = lacking();
    partition.step(6_000, Input::ChunksRead(Ok(ChunkRead::Broken)));
    partition.step(6_000, head(0));
    assert!(partition.report().lacks.is_some(), "that kv lost its chain makes nothing whole");
    partition.step(6_000, Input::Push(Chunk { id: tip(6), previous: Tip::default(), ..chunk(3) }));
    partition.step(6_000, at_end());
    assert_eq!((partition.rows_applied(), partition.report().lacks, partition.report().inexact), (5, None, None));

    let mut partition = lacking();
    partition.step(100 + partition.settings.kv_keep.as_i64(), at_end());
    assert!(partition.report().lacks.is_some_and(|lacks| lacks.contains("let go")));
}

/// The batch by which a chunk covers mq's offset `number`.
fn offsets(number: u64, at_ms: i64) -> Batch {
    let span = Span::new(Position(u128::from(number) - 1), Position(u128::from(number)));
    let header = chunk(number).batches.remove(0).header;
    let time = BatchTime::watermark(at_ms);
    Batch { header: BatchHeader { source: SourceId::mq(), span, rows: 0, time, ..header }, body: Bytes::new() }
}

#[test]
fn i4_published_changes_that_no_store_has_any_more_make_a_state_unavailable_until_they_arrive_or_for_good() {
    let losing = |rows_never_stop: bool| {
        let mut partition = partition(5);
        partition.step(0, Input::Tick);
        partition.step(0, Input::SnapshotRead(Ok(None)));
        partition.step(0, head(1));
        partition.step(0, chunks(1..=1));
        partition.step(0, at_end());
        let mut announced = Applied::default();
        announced.add(&SourceId::push("orders", 1), Span::new(Position::ZERO, Position(3)), 0);
        for sink in SINKS {
            partition.step(
                0,
                Input::SinkHead(sink, Ok(SinkHead { tip: Tip::new(4, 1), announced: announced.clone(), record: None })),
            );
        }
        // Everything that mq had at that time is counted.
        let counted = |number: u64, at_ms| match rows_never_stop {
            true => Input::Push(Chunk { batches: vec![offsets(number, at_ms)], ..chunk(number) }),
            false => Input::CaughtUp { tip: tip(1), at_ms },
        };
        partition.step(5_000, counted(2, 5_000));
        assert_eq!(partition.report().lacks, None, "direct appends may still be copied to mq");
        partition.step(5_100, counted(3, 5_100));
        assert!(partition.report().lacks.is_some_and(|lacks| lacks.contains("were published")));
        partition
    };
    losing(true);
    let mut partition = losing(false);
    partition.step(5_200, chunks(2..=3));
    partition.step(5_200, at_end());
    partition.step(5_300, Input::CaughtUp { tip: tip(3), at_ms: 5_300 });
    assert_eq!((partition.rows_applied(), partition.report().lacks, partition.report().inexact), (3, None, None));

    let mut partition = losing(false);
    partition.step(5_100 + partition.settings.kv_keep.as_i64(), Input::CaughtUp { tip: tip(1), at_ms: 65_100 });
    assert!(partition.has_permanent_loss(), "the keys that would reveal the loss may be pruned");
}

#[test]
fn emissions_pause_by_what_making_them_took() {
    let written_at = |cost_us: i64, now_ms: i64| {
        let mut partition = counting(1);
        let all_written = |partition: &mut Partition, now_ms| {
            PROMPT.into_iter().for_each(|sink| drop(partition.step(now_ms, Input::Written(sink, Ok(())))));
        };
        all_written(&mut partition, 0);
        let thread_us = std::cell::Cell::new(0);
        partition.step_timed(100, Input::Push(chunk(2)), || thread_us.replace(thread_us.get() + cost_us));
        all_written(&mut partition, 100);
        let effects = partition.step(now_ms, Input::Push(chunk(3)));
        effects.iter().any(|effect| matches!(effect, Effect::Write(..)))
    };
    assert!(written_at(0, 111));
    // The average takes half of the cost at first, each sink has half of that, and emissions may take half of the time.
    assert!(!written_at(200_000, 111) && !written_at(200_000, 199) && written_at(200_000, 200));
}

#[test]
fn kv_is_told_what_it_may_trim_though_nothing_new_is_counted() {
    let mut partition = counting(3);
    let trims = |effects: Vec<Effect>| {
        let through = |effect: &Effect| if let Effect::Trim { through, .. } = effect { Some(*through) } else { None };
        effects.iter().find_map(through)
    };
    assert!(partition.step(101, Input::Tick).iter().any(|effect| matches!(effect, Effect::PutSnapshot(_))));
    assert_eq!(trims(partition.step(101, Input::SnapshotPut(Ok(())))), Some(tip(3)));
    partition.step(102, Input::Push(chunk(4)));
    assert_eq!(trims(partition.step(110, Input::Tick)), None, "not all the time");
    assert!(partition.wake_ms().is_some_and(|wake_ms| wake_ms <= 126));
    assert_eq!(trims(partition.step(126, Input::Tick)), Some(tip(3)), "up to the last snapshot, and no further");
    partition.step(130, Input::ChunksRead(Ok(ChunkRead::Broken)));
    assert_eq!(trims(partition.step(160, Input::Tick)), None, "kv may have lost the snapshot");
}

#[test]
fn a_query_of_cold_gets_only_the_blocks_that_cold_lacks() {
    let settings = Settings { cold_interval: Millis(1_000), ..Settings::for_tests() };
    let mut partition = Partition::new(PartitionId(0), 5, sample::catalog(), settings);
    partition.step(0, Input::Tick);
    partition.step(0, Input::SnapshotRead(Ok(None)));
    partition.step(0, head(1));
    partition.step(0, chunks(1..=1));
    partition.step(0, at_end());
    partition.step(0, Input::SinkHead(SinkName::Cold, Ok(SinkHead::default())));
    let asked = SinkQuery { days: i32::MIN..=i32::MAX, ..anything() };
    assert!(partition.changes_since_cold(&asked).is_err(), "cold has nothing yet");
    let effects = partition.step(1_000, Input::Tick);
    let write = effects.iter().find_map(|effect| match effect {
        Effect::Write(SinkName::Cold, write) => Some(write.clone()),
        _ => None,
    });
    let record = write.expect("its turn has come").record.expect("it is small");
    assert!(partition.changes_since_cold(&asked).is_err(), "it is on its way");
    partition.step(1_001, Input::Written(SinkName::Cold, Ok(())));
    let changes = partition.changes_since_cold(&asked).expect("cold has everything");
    assert_eq!((changes.newer.than, changes.newer.places, changes.state.blocks), (record.version, vec![], vec![]));
    partition.step(1_002, Input::Push(chunk(2)));
    let changes = partition.changes_since_cold(&asked).expect("cold lacks a block");
    let names: Vec<_> = changes.state.blocks.iter().map(|(name, _)| (name.day, name.key.clone())).collect();
    assert!(names.len() == 1 && names == changes.newer.places && changes.newer.than == record.version);
    let everything = partition.read_state(&asked, None).expect("it has caught up");
    assert!(changes.state.blocks.iter().all(|block| everything.blocks.contains(block)));
    let batch = sample::batch(&sample::catalog(), &SourceId::push("orders", 1), 2, &[Change::simple(2, 100)]);
    partition.step(1_003, Input::Push(Chunk { batches: vec![batch], ..chunk(3) }));
    let later = partition.changes_since_cold(&asked).expect("cold lacks the same block");
    assert!(later.newer == changes.newer && later.state.blocks != changes.state.blocks, "not the kept bytes");
    partition.step(1_004, Input::Push(chunk(4)));
    let joined = partition.changes_since_cold(&asked).expect("cold lacks two blocks");
    assert_eq!((joined.newer.places.len(), joined.state.blocks.len()), (2, 1));
}

/// A standby that has counted chunks up to 3, and the owner that gets it. `from`: the standby's snapshot.
fn promoted(from: Option<&Snapshot>, change: impl FnOnce(&mut Partition)) -> Partition {
    let mut owner = partition(9);
    let new = Partition::new(owner.id, 0, owner.catalog.clone(), Settings::for_tests());
    let mut standby = WarmStandby::new(0, new, from).unwrap();
    assert_eq!(standby.follow(0, &[1, 2, 3, 5].map(chunk)), None);
    change(&mut owner);
    let mut owner = owner.with_standby(Some(standby));
    assert_eq!(owner.step(0, Input::Tick), [Effect::ReadSnapshot]);
    owner
}

fn saved_after(chunks: u64) -> Snapshot {
    let effects = counting(chunks).step(0, Input::Stop);
    effects.into_iter().find_map(|it| if let Effect::PutSnapshot(saved) = it { Some(saved) } else { None }).unwrap()
}

fn first_read(mut owner: Partition, found: Option<Snapshot>) -> (Vec<Tip>, u64) {
    owner.step(0, Input::SnapshotRead(Ok(found)));
    (chunk_reads(&owner.step(0, head(5))), owner.rows_applied())
}

#[test]
fn a_new_owner_reads_only_the_chunks_that_its_standby_has_not_counted() {
    for snapshot in [None, Some(saved_after(1))] {
        assert_eq!(first_read(promoted(snapshot.as_ref(), |_| ()), snapshot), (vec![tip(3)], 3));
    }
}

#[test]
fn a_standby_of_another_snapshot_or_of_other_deleted_keys_is_not_used() {
    let earlier = saved_after(1);
    assert_eq!(first_read(promoted(Some(&earlier), |_| ()), Some(saved_after(2))), (vec![tip(2)], 2));
    let delete = |owner: &mut Partition| owner.deleted_keys = Arc::new([Key::int(2)].into());
    assert_eq!(first_read(promoted(Some(&earlier), delete), Some(earlier)), (vec![tip(1)], 1));
}

#[test]
fn i1_an_owner_corrects_the_blocks_that_the_one_before_made_of_batches_in_another_order() {
    use crate::emission::SinkCheckpoint;
    use holdfast_model::rows::PARTIAL_ROW;

    let catalog = sample::catalog();
    let new = || Partition::new(PartitionId(3), 6, catalog.clone(), Settings::for_tests());
    let on_day =
        |day: i64| Change { at_us: Some(1_700_000_000_000_000 + day * 86_400_000_000), ..Change::simple(1, 5) };
    let (removal, unpaid) = (Change { weight: -1, ..on_day(0) }, Change { paid: false, ..on_day(0) });
    let pays = Change { weight: PARTIAL_ROW, at_us: None, ..on_day(0) };
    let moves = Change { weight: PARTIAL_ROW, paid: false, ..on_day(2) };
    // Versions of one order. The snapshot has the first, the earlier owner has shown the second, and the next gets the third before it.
    let cases = [
        ([on_day(0), on_day(1), on_day(2)], 1),
        ([on_day(0), on_day(1), removal.clone()], 1),
        ([on_day(0), on_day(1), on_day(0)], 0),
        ([on_day(0), removal, on_day(0)], 0),
        ([unpaid.clone(), pays.clone(), moves], 0),
        ([unpaid, pays, on_day(2)], 0),
    ];
    for (case, (versions, stale_day)) in cases.into_iter().enumerate() {
        let version = |number: u64, at: usize| {
            let mut batch = sample::batch(&catalog, &SourceId::push("orders", 1), at as u64, &versions[at..=at]);
            batch.header.schema = sample::table(&catalog).upsert_fingerprint.expect("it has a key");
            batch.body = holdfast_model::arrival::with_arrival(batch.body.to_vec(), Some(100 * at as i64 + 100));
            Chunk { batches: vec![batch], ..chunk(number) }
        };
        let mut before = counting(0);
        before.step(0, Input::Push(version(1, 0)));
        let checkpoint = SinkCheckpoint {
            tip: tip(1),
            base: tip(1),
            dirty: BTreeSet::new(),
            anew: Vec::new(),
            omitted: Default::default(),
        };
        let checkpoints = Ok(SINKS.map(|_| Some(checkpoint.clone())));
        let state =
            snapshot::encode(&catalog, (1, before.chunk_position()), checkpoints, &before.watermarks, &before.state);
        let (saved, later) = (Snapshot { epoch: 5, state }, vec![version(2, 2), version(3, 1)]);
        let mut standby = WarmStandby::new(0, new(), Some(&saved)).expect("it can be read");
        standby.follow(0, &later);
        let mut warm = new().with_standby(Some(standby));
        for next in [&mut new(), &mut warm] {
            next.step(0, Input::Tick);
            next.step(0, Input::SnapshotRead(Ok(Some(saved.clone()))));
            if !chunk_reads(&next.step(0, head(3))).is_empty() {
                next.step(0, Input::ChunksRead(Ok(ChunkRead::Next(later.clone()))));
            }
            next.collect();
            let day = catalog.calendar().day_of(on_day(stale_day).at_us.expect("a time"));
            assert_eq!(next.sinks[0].dirty().iter().filter(|name| name.day == day).count(), 2, "case {case}");
        }
    }
}
