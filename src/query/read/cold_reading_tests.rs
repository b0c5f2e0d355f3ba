//! Joins the owner's changes with cold's rows, in every order in which emissions may end.

use holdfast_model::block::MetricTableId;
use holdfast_model::doubt::Doubt;
use holdfast_model::id::{Key, Tip};
use holdfast_model::staged_copy::StagedCopy;
use holdfast_tiers::SinkRead;
use holdfast_tiers::cold::NewerBlocks;

use super::*;
use crate::fixture::record;

fn reading() -> ColdReading {
    ColdReading::new(SinkQuery { table: MetricTableId(1), keys: None, days: 0..=99 }, Columns::ALL)
}

/// The owner's state 9, with one block that cold's record `than` lacks.
fn changes(than: u64) -> ChangesSinceCold {
    let name = BlockKey { table: MetricTableId(1), day: 1, key: Key::int(1) };
    let block = StoredBlock { version: Tip::default(), rows: Default::default() };
    let state = SinkRead { record: Some(record(9, 900).into()), blocks: vec![(name, block)], ..SinkRead::default() };
    ChangesSinceCold { state, newer: NewerBlocks { than: Tip::new(1, than), places: vec![(1, Key::int(1))] } }
}

fn cold(version: u64) -> ColdRead {
    ColdRead { record: Some(record(version, 500).into()), rows: Vec::new() }
}

fn asked(step: ColdStep) -> ColdQuery {
    if let ColdStep::Read(query) = step { query } else { panic!("{step:?}") }
}

/// As of when, and how many blocks of the owner.
fn done(step: ColdStep) -> (i64, usize) {
    let ColdStep::Done(Ok(answer)) = step else { panic!("{step:?}") };
    assert_eq!(answer.is_current, answer.record.as_of_ms == 900, "{answer:?}");
    (answer.record.as_of_ms, answer.newer.len())
}

#[test]
fn changes_since_colds_record_make_its_rows_current() {
    let mut reading = reading();
    let query = asked(reading.on_changes(Ok(changes(5))));
    assert_eq!(query.newer, Some(changes(5).newer));
    assert_eq!(done(reading.on_read(&query, Ok(cold(5)))), (900, 1));
}

#[test]
fn i1_changes_since_another_record_are_not_joined() {
    let mut reading = reading();
    for _ in 1..ATTEMPTS {
        let query = asked(reading.on_changes(Ok(changes(5))));
        assert!(matches!(reading.on_read(&query, Ok(cold(6))), ColdStep::AskOwner(_)), "an emission has ended");
    }
    let query = asked(reading.on_changes(Ok(changes(6))));
    let alone = asked(reading.on_read(&query, Ok(cold(7))));
    assert_eq!(alone.newer, None);
    assert_eq!(done(reading.on_read(&alone, Ok(cold(8)))), (500, 0), "as of cold's own record");
}

#[test]
fn without_an_owner_cold_answers_alone_and_without_cold_nobody_does() {
    let away = || TierError::Unavailable { tier: TIER, reason: "away".into() };
    let mut reading = reading();
    let query = asked(reading.on_changes(Err(away())));
    assert_eq!(query.newer, None);
    assert_eq!(done(reading.on_read(&query, Ok(cold(5)))), (500, 0));
    for nothing in [Err(away()), Ok(ColdRead::default())] {
        let query = asked(reading.on_changes(Ok(changes(5))));
        assert!(matches!(reading.on_read(&query, nothing), ColdStep::Done(Err(_))));
    }
}

/// Of the owner before the switch.
fn with_copy(version: u64) -> ColdRead {
    let copy = StagedCopy { table: MetricTableId(1), missing: vec![Doubt::expired("gmv_day", 7)] };
    ColdRead { record: Some(Record { staged_copies: vec![copy], ..record(version, 500) }.into()), rows: Vec::new() }
}

#[test]
fn i7_without_an_owner_a_changed_metric_is_read_from_its_copy_and_has_its_doubts() {
    let mut reading = reading();
    let query = asked(reading.on_timeout());
    let of_copy = asked(reading.on_read(&query, Ok(with_copy(5))));
    assert_eq!(of_copy.blocks.table, staged_copy::id_of(MetricTableId(1)));
    let ColdStep::Done(Ok(answer)) = reading.on_read(&of_copy, Ok(with_copy(6))) else { panic!("it has ended") };
    assert!(answer.is_staged_copy && !answer.is_current);
    assert_eq!((answer.record.version.number, &answer.record.missing[..]), (6, &[Doubt::expired("gmv_day", 7)][..]));
}

#[test]
fn i1_a_copy_that_has_just_gone_is_not_taken_for_an_empty_one() {
    let mut reading = reading();
    let query = asked(reading.on_timeout());
    let of_copy = asked(reading.on_read(&query, Ok(with_copy(5))));
    assert!(matches!(reading.on_read(&of_copy, Ok(cold(6))), ColdStep::AskOwner(_)));
}
