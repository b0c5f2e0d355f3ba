//! Compares each step exactly.

use holdfast_model::block::MetricTableId;
use holdfast_model::days::Days;
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_tiers::cold::Columns;

use super::*;

fn key() -> ReadKey {
    ReadKey { table: MetricTableId(1), partition: PartitionId(0), keys: None, days: 0..=9 }
}

/// A read with the record of emission `record` and a block of emission `block`.
fn read(record: u64, block: u64, as_of_ms: i64) -> SinkRead {
    let tip = |number| Tip::new(1, number);
    let name = BlockKey { table: MetricTableId(1), day: 1, key: Key::int(1) };
    let record = Record { as_of_ms, ..crate::fixture::record(record, as_of_ms) };
    SinkRead {
        record: Some(Arc::new(record)),
        blocks: vec![(name, StoredBlock { version: tip(block), rows: Default::default() })],
        absent: Days::default(),
    }
}

fn down() -> TierError {
    TierError::Unavailable { tier: "cache", reason: "away".into() }
}

fn origin(step: &ReadStep) -> BlockOrigin {
    match step {
        ReadStep::Read(origin, _) => *origin,
        other => panic!("{other:?}"),
    }
}

/// Cold is asked before the owner, and is unavailable.
fn without_cold(reading: &mut PartitionReading, step: ReadStep) -> ReadStep {
    assert!(matches!(step, ReadStep::Read(BlockOrigin::Cold, _)), "{step:?}");
    reading.on_cold(Err(down()))
}

fn done(step: ReadStep) -> (Option<ServedBy>, bool) {
    match step {
        ReadStep::Done(read) => (read.evidence.served_by, read.evidence.caveat.is_none()),
        other => panic!("{other:?}"),
    }
}

const ANY: ReadRequirement = ReadRequirement {
    max_age_ms: None,
    must_be_complete: false,
    skip_cache: false,
    shows: None,
    since: 0,
    is_broad: false,
    accepts_old_cold: false,
    columns: Columns::ALL,
};

#[test]
fn a_fresh_cache_suffices_and_a_stale_one_is_compared_with_hot() {
    let settings = Settings::for_tests();
    let mut reading = PartitionReading::new(1_000, key(), ANY);
    assert_eq!(origin(&reading.start()), BlockOrigin::Cache);
    assert_eq!(done(reading.on_answer(Ok(read(2, 2, 900)), &settings)), (Some(ServedBy::Cache), true));
    for (hot_ms, served_by) in [(5_000, ServedBy::Hot), (900, ServedBy::Cache), (800, ServedBy::Cache)] {
        let mut reading = PartitionReading::new(5_000, key(), ANY);
        assert_eq!(origin(&reading.on_answer(Ok(read(2, 2, 900)), &settings)), BlockOrigin::Hot);
        assert_eq!(done(reading.on_answer(Ok(read(2, 2, hot_ms)), &settings)), (Some(served_by), true));
    }
}

#[test]
fn the_owner_is_asked_if_both_sinks_are_too_old() {
    let settings = Settings::for_tests();
    let young = ReadRequirement { max_age_ms: Some(1_000), ..ANY };
    let mut reading = PartitionReading::new(5_000, key(), young);
    assert_eq!(origin(&reading.on_answer(Ok(read(2, 2, 900)), &settings)), BlockOrigin::Hot);
    let step = reading.on_answer(Ok(read(2, 2, 900)), &settings);
    assert_eq!(origin(&without_cold(&mut reading, step)), BlockOrigin::State);
    assert_eq!(done(reading.on_answer(Err(down()), &settings)), (Some(ServedBy::Cache), true), "the best there is");
}

#[test]
fn i1_a_read_retries_during_an_emission_and_never_takes_it_for_complete() {
    let settings = Settings { settle_tries: 1, ..Settings::for_tests() };
    let mut reading = PartitionReading::new(1_000, key(), ANY);
    let pause = reading.on_answer(Ok(read(2, 3, 900)), &settings);
    assert!(matches!(pause, ReadStep::Pause { .. }), "{pause:?}");
    assert_eq!(origin(&reading.after_pause()), BlockOrigin::Cache);
    assert_eq!(origin(&reading.on_answer(Ok(read(2, 3, 900)), &settings)), BlockOrigin::Hot);
    let step = reading.on_answer(Err(down()), &settings);
    assert_eq!(origin(&without_cold(&mut reading, step)), BlockOrigin::State);
    assert_eq!(done(reading.on_answer(Err(down()), &settings)), (Some(ServedBy::Cache), false));
}

#[test]
fn blocks_missing_in_the_cache_are_read_from_hot_and_then_from_the_owner() {
    let settings = Settings::for_tests();
    let partial = || SinkRead { absent: (3..=4).into(), ..read(2, 2, 900) };
    let mut reading = PartitionReading::new(1_000, key(), ANY);
    assert_eq!(origin(&reading.on_answer(Ok(partial()), &settings)), BlockOrigin::Hot);
    assert_eq!(
        done(reading.on_answer(Ok(read(2, 2, 1)), &settings)),
        (Some(ServedBy::Hot), true),
        "whole, though older"
    );
    let mut reading = PartitionReading::new(1_000, key(), ANY);
    reading.on_answer(Ok(partial()), &settings);
    let step = reading.on_answer(Err(down()), &settings);
    assert_eq!(origin(&without_cold(&mut reading, step)), BlockOrigin::State);
    match reading.on_answer(Err(down()), &settings) {
        ReadStep::Done(PartitionRead { evidence: PartitionEvidence { caveat: Some(caveat), .. }, .. }) => {
            assert!(caveat.days == (3..=4).into() && caveat.reason.for_operators().contains("away"), "{caveat:?}");
        }
        other => panic!("{other:?}"),
    }
    let mut reading = PartitionReading::new(1_000, key(), ANY);
    reading.on_answer(Err(down()), &settings);
    let step = reading.on_answer(Ok(SinkRead::default()), &settings);
    assert_eq!(origin(&without_cold(&mut reading, step)), BlockOrigin::State);
    assert_eq!(done(reading.on_answer(Err(down()), &settings)), (None, false));
    for (cache, hot) in [(Err(down()), Err(down())), (Ok(partial()), Err(down())), (Ok(read(2, 3, 900)), Ok(partial()))]
    {
        let mut reading = PartitionReading::new(1_000, key(), ANY);
        reading.on_answer(cache, &Settings { settle_tries: 0, ..Settings::for_tests() });
        let step = reading.on_answer(hot, &settings);
        assert_eq!(origin(&without_cold(&mut reading, step)), BlockOrigin::State);
        assert_eq!(done(reading.on_answer(Ok(read(1, 0, 950)), &settings)), (Some(ServedBy::State), true));
    }
    let only_hot = ReadRequirement { skip_cache: true, ..ANY };
    assert_eq!(origin(&PartitionReading::new(1_000, key(), only_hot).start()), BlockOrigin::Hot);
}

#[test]
fn with_hot_at_its_limit_a_complete_cache_suffices_and_other_reads_are_refused() {
    let settings = Settings::for_tests();
    let refusal = QueryRefusal { reason: "full", retry_after_ms: 100 };
    let mut stale = PartitionReading::new(9_000, key(), ANY);
    assert_eq!(origin(&stale.on_answer(Ok(read(2, 2, 900)), &settings)), BlockOrigin::Hot);
    assert_eq!(done(stale.on_refusal(refusal)), (Some(ServedBy::Cache), true));
    for answer in [Err(down()), Ok(SinkRead::default()), Ok(SinkRead { absent: (3..=4).into(), ..read(2, 2, 900) })] {
        let mut reading = PartitionReading::new(1_000, key(), ANY);
        assert_eq!(origin(&reading.on_answer(answer, &settings)), BlockOrigin::Hot);
        assert!(matches!(reading.on_refusal(refusal), ReadStep::Refused(found) if found == refusal));
    }
}

/// With the owner's changes.
fn cold(as_of_ms: i64) -> ColdAnswer {
    let record = crate::fixture::record(7, as_of_ms).into();
    ColdAnswer {
        record,
        rows: Vec::new(),
        written_by: 1,
        newer: Vec::new(),
        is_current: true,
        is_owner_busy: false,
        is_staged_copy: false,
    }
}

fn cold_alone(as_of_ms: i64) -> ColdAnswer {
    ColdAnswer { is_current: false, ..cold(as_of_ms) }
}

#[test]
fn what_hot_no_longer_keeps_is_read_from_cold() {
    let settings = Settings::for_tests();
    let partial = || SinkRead { absent: (3..=4).into(), ..read(2, 2, 900) };
    let ask = |requirement| {
        let mut reading = PartitionReading::new(1_000, key(), requirement);
        reading.on_answer(Ok(partial()), &settings);
        let step = reading.on_answer(Ok(partial()), &settings);
        assert!(matches!(step, ReadStep::Read(BlockOrigin::Cold, _)), "{step:?}");
        reading
    };
    assert_eq!(done(ask(ANY).on_cold(Ok(cold(950)))), (Some(ServedBy::Cold), true));
    let mut reading = ask(ReadRequirement { max_age_ms: Some(10), ..ANY });
    assert_eq!(origin(&reading.on_cold(Ok(cold(950)))), BlockOrigin::State, "it is too old");
    assert_eq!(done(reading.on_answer(Err(down()), &settings)), (Some(ServedBy::Cold), true), "the best there is");
    let mut reading = ask(ANY);
    assert_eq!(origin(&reading.on_cold(Err(down()))), BlockOrigin::State);
    let ReadStep::Done(PartitionRead { evidence, .. }) = reading.on_answer(Err(down()), &settings) else { panic!() };
    assert!(evidence.caveat.is_some_and(|caveat| {
        caveat.cold_trouble.is_some_and(|trouble| trouble.reason.for_operators().contains("away"))
    }));
}

#[test]
fn a_broad_question_begins_with_cold_and_goes_on_with_the_others() {
    let (broad, settings) = (ReadRequirement { is_broad: true, ..ANY }, Settings::for_tests());
    let mut reading = PartitionReading::new(1_000, key(), broad);
    assert!(matches!(reading.start(), ReadStep::Read(BlockOrigin::Cold, _)));
    assert_eq!(done(reading.on_cold(Ok(cold(950)))), (Some(ServedBy::Cold), true));
    let mut reading = PartitionReading::new(1_000, key(), broad);
    assert_eq!(origin(&reading.on_cold(Err(down()))), BlockOrigin::Cache);
    assert_eq!(origin(&reading.on_answer(Err(down()), &settings)), BlockOrigin::Hot);
    assert_eq!(origin(&reading.on_answer(Err(down()), &settings)), BlockOrigin::State, "cold is not asked twice");
}

#[test]
fn a_question_asks_the_others_if_cold_takes_long_and_goes_back_to_it_if_they_lack_something() {
    let (broad, settings) = (ReadRequirement { is_broad: true, ..ANY }, Settings::for_tests());
    for requirement in [broad, ANY] {
        let mut reading = PartitionReading::new(1_000, key(), requirement);
        if requirement.is_broad {
            assert_eq!(reading.timeout(&settings), Some(settings.state_patience));
            assert_eq!(origin(&reading.on_timeout(settings.state_patience)), BlockOrigin::Cache);
        }
        assert_eq!(origin(&reading.on_answer(Err(down()), &settings)), BlockOrigin::Hot);
        let mut step = reading.on_answer(Err(down()), &settings);
        if !requirement.is_broad {
            assert!(matches!(step, ReadStep::Read(BlockOrigin::Cold, _)));
            assert_eq!(reading.timeout(&settings), Some(settings.state_patience));
            step = reading.on_timeout(settings.state_patience);
        }
        assert_eq!(origin(&step), BlockOrigin::State);
        assert!(matches!(reading.on_answer(Err(down()), &settings), ReadStep::Read(BlockOrigin::Cold, _)));
        assert_eq!(reading.timeout(&settings), None, "nobody else can answer");
        assert_eq!(done(reading.on_cold(Ok(cold(950)))), (Some(ServedBy::Cold), true));
    }
    let only_cold = ReadRequirement { accepts_old_cold: true, ..broad };
    assert_eq!(PartitionReading::new(1_000, key(), only_cold).timeout(&settings), None);
}

#[test]
fn cold_that_is_behind_without_the_owners_changes_answers_only_if_no_tier_has_newer_results() {
    let (broad, settings) = (ReadRequirement { is_broad: true, ..ANY }, Settings::for_tests());
    let ask = |requirement, cold| {
        let mut reading = PartitionReading::new(90_000, key(), requirement);
        let step = reading.on_cold(Ok(cold));
        (reading, step)
    };
    let (_, step) = ask(broad, cold(5_000));
    assert_eq!(done(step), (Some(ServedBy::Cold), true), "nobody has anything newer than the owner");
    let (_, step) = ask(broad, cold_alone(89_000));
    assert_eq!(origin(&step), BlockOrigin::Cache, "a second is much while a partition changes its owner");
    let (_, step) = ask(ReadRequirement { accepts_old_cold: true, ..broad }, cold_alone(5_000));
    assert_eq!(done(step), (Some(ServedBy::Cold), true), "the others have too much to read");
    let (mut reading, step) = ask(broad, cold_alone(5_000));
    assert_eq!(origin(&step), BlockOrigin::Cache);
    assert_eq!(done(reading.on_answer(Ok(read(2, 2, 89_900)), &settings)), (Some(ServedBy::Cache), true));
    let (mut reading, _) = ask(broad, cold_alone(5_000));
    assert_eq!(origin(&reading.on_answer(Err(down()), &settings)), BlockOrigin::Hot);
    let refusal = QueryRefusal { reason: "full", retry_after_ms: 100 };
    assert_eq!(done(reading.on_refusal(refusal)), (Some(ServedBy::Cold), true), "rather than no answer");
    let (mut reading, _) = ask(broad, cold_alone(5_000));
    reading.on_answer(Err(down()), &settings);
    assert_eq!(origin(&reading.on_answer(Err(down()), &settings)), BlockOrigin::State);
    assert_eq!(reading.timeout(&settings), Some(settings.state_patience), "there is an answer already");
    assert_eq!(done(reading.on_answer(Err(down()), &settings)), (Some(ServedBy::Cold), true));
}

#[test]
fn days_that_the_cache_omits_are_asked_of_cold_before_hot() {
    let (settings, catalog) = (Settings::for_tests(), crate::fixture::catalog());
    let omitted = OmittedDays::before(&catalog, 5).entries(&catalog).collect();
    let record = Some(Record { omitted, ..crate::fixture::record(2, 900) }.into());
    let evicted = SinkRead { record, blocks: Vec::new(), absent: (7..=7).into() };
    let ask = |days| {
        let mut reading =
            PartitionReading::new(1_000, ReadKey { table: catalog.metric_tables()[0].id, days, ..key() }, ANY);
        (origin(&reading.on_answer(Ok(evicted.clone()), &settings)), reading)
    };
    assert_eq!(ask(5..=9).0, BlockOrigin::Hot);
    let (next, mut reading) = ask(4..=9);
    assert_eq!((next, reading.timeout(&settings)), (BlockOrigin::Cold, Some(settings.state_deadline)));
    assert_eq!(origin(&reading.on_cold(Err(down()))), BlockOrigin::Hot, "it may have them after all");
    let (_, mut reading) = ask(4..=9);
    assert_eq!(origin(&reading.on_timeout(settings.state_deadline)), BlockOrigin::Hot);
    let refusal = QueryRefusal { reason: "full", retry_after_ms: 100 };
    assert_eq!(origin(&reading.on_refusal(refusal)), BlockOrigin::Cold, "it is only slow");
    assert_eq!(done(reading.on_cold(Ok(cold(950)))), (Some(ServedBy::Cold), true));
}

#[test]
fn a_read_that_finds_nothing_is_repeated_only_if_the_metric_is_newer_than_the_records() {
    let settings = Settings::for_tests();
    for (of_sinks, is_repeated) in [(Ok(read(2, 2, 900)), true), (Err(down()), false)] {
        let mut reading = PartitionReading::new(1_000, key(), ReadRequirement { since: 2, ..ANY });
        reading.on_answer(of_sinks.clone(), &settings);
        let step = reading.on_answer(of_sinks, &settings);
        without_cold(&mut reading, step);
        assert_eq!(done(reading.on_answer(Err(down()), &settings)), (None, false));
        assert_eq!(reading.repetition() == Repetition::AwaitsOwner, is_repeated);
    }
}

/// Both sinks lack old days, and the owner does not answer.
fn repetition_without_owner(requirement: ReadRequirement, of_sinks: SinkRead, of_cold: ColdAnswer) -> Repetition {
    let (settings, partial) = (Settings::for_tests(), SinkRead { absent: (3..=4).into(), ..of_sinks });
    let mut reading = PartitionReading::new(1_000, key(), requirement);
    reading.on_answer(Ok(partial.clone()), &settings);
    reading.on_answer(Ok(partial), &settings);
    assert_eq!(origin(&reading.on_cold(Ok(ColdAnswer { is_current: false, ..of_cold }))), BlockOrigin::State);
    done(reading.on_answer(Err(down()), &settings));
    reading.repetition()
}

#[test]
fn an_answer_of_cold_alone_may_get_newer_only_if_it_is_behind_the_sinks() {
    let newer = |is_too_old| Repetition::MayBeNewer { sinks_as_of_ms: 900, is_too_old };
    let young = ReadRequirement { max_age_ms: Some(500), ..ANY };
    assert_eq!(repetition_without_owner(ANY, read(2, 2, 900), cold(100)), newer(false));
    assert_eq!(repetition_without_owner(young, read(2, 2, 900), cold(100)), newer(true));
    assert_eq!(repetition_without_owner(ANY, read(2, 2, 900), cold(900)), Repetition::Useless);
}

#[test]
fn old_days_of_a_new_metric_that_cold_lacks_wait_for_the_restarting_owner() {
    let record = Record { version: Tip::new(2, 1), ..crate::fixture::record(2, 900) };
    let of_sinks = SinkRead { record: Some(record.into()), ..SinkRead::default() };
    let repetition = repetition_without_owner(ReadRequirement { since: 2, ..ANY }, of_sinks, cold(100));
    assert_eq!(repetition, Repetition::AwaitsOwner);
}

#[test]
fn i7_of_a_record_from_before_a_metric_only_the_copy_that_it_names_is_used() {
    let settings = Settings::for_tests();
    for is_staged_copy in [true, false] {
        let mut reading = PartitionReading::new(1_000, key(), ReadRequirement { since: 2, ..ANY });
        reading.on_answer(Err(down()), &settings);
        reading.on_answer(Err(down()), &settings);
        assert_eq!(origin(&reading.on_cold(Ok(ColdAnswer { is_staged_copy, ..cold_alone(100) }))), BlockOrigin::State);
        let served_by = done(reading.on_answer(Err(down()), &settings)).0;
        assert_eq!(served_by, is_staged_copy.then_some(ServedBy::Cold));
        assert_eq!(matches!(reading.repetition(), Repetition::MayBeNewer { .. }), is_staged_copy);
    }
}
