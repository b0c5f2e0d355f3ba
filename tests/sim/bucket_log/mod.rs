//! The production log in a bucket, in virtual time: stores replace each other while they run, pause or die, and the bucket's requests
//! are slow, fail, lose their replies or arrive late.
//!
//! Invariant: the same seed gives the same run. `HOLDFAST_SIM_SEED=… cargo test --test sim bucket_log` runs only that one.

mod bucket;
mod ledger;
mod run;

use std::ops::Range;

use crate::seeds::from_environment;

/// Planted between the log and its bucket or its callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogBug {
    /// An object is written although its number is taken.
    NoCondition,
    /// A taken number counts as written.
    ConflictIsSuccess,
    /// A write that has failed counts as done.
    FailedWriteIsDone,
    /// Fences are removed like other objects.
    FencesAreRemoved,
    /// A store confirms without looking for its successor's fence.
    SuccessorOverlooked,
    /// The log is trimmed further than a partition allows.
    TrimmedTooFar,
    /// Trimmed objects stay.
    NothingIsRemoved,
}

fn seeds() -> Range<u64> {
    match from_environment("HOLDFAST_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..from_environment("HOLDFAST_SIM_SEEDS").unwrap_or(200),
    }
}

#[test]
fn i2_i5_the_log_keeps_what_it_acknowledged_and_only_its_last_store_is_heard() {
    let mut sum = ledger::LogTally::default();
    for seed in seeds() {
        sum.add(&run::run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    }
    println!("{sum:?}");
    let counts = [sum.acknowledged, sum.refused, sum.confirmed, sum.read, sum.stores, sum.calls_to_replaced];
    assert!(counts.iter().all(|count| *count >= seeds().count()), "{sum:?}");
}

#[test]
fn the_same_seed_gives_the_same_run_of_the_log_twice() {
    assert_eq!(run::run(7, None), run::run(7, None));
}

#[test]
fn every_bug_that_is_planted_in_the_log_is_noticed() {
    use LogBug::*;
    for bug in [
        NoCondition,
        ConflictIsSuccess,
        FailedWriteIsDone,
        FencesAreRemoved,
        SuccessorOverlooked,
        TrimmedTooFar,
        NothingIsRemoved,
    ] {
        let noticed = (0..200).find_map(|seed| Some((seed, run::run(seed, Some(bug)).err()?)));
        let (seed, violation) = noticed.unwrap_or_else(|| panic!("{bug:?} went unnoticed"));
        println!("{bug:?}: seed {seed}: {violation}");
    }
}
