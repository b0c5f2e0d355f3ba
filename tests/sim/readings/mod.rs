//! Production capture reads tables in chunks, beside the log of a database in memory, while writers, owners, mq and the masters misbehave.
//!
//! `HOLDFAST_SIM_READINGS=1000 cargo test --release --test sim readings -- --nocapture` runs more seeds.
//!
//! Invariant: a partition without a gap has exactly the database's rows at its position, and all gaps close.

mod connection;
mod counter;
mod database;
mod faulty_tiers;
mod run;

use self::run::{ReadingFault, ReadingRun};
use crate::seeds::from_environment;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadingBug {
    /// A chunk claims to have seen every commit.
    SeesAll,
    /// A chunk is used before the log has brought what it saw.
    EndsEarly,
    /// The log passes on commits that no query sees yet.
    InvisibleCommitsPass,
    /// The masters save a former owner's checkpoints.
    FormerOwnerSaves,
    /// Keys are compared by their bytes, and not by their collation.
    ComparesBytes,
    /// The log goes on past two dropped parts, and only the first is read.
    PartLacksADrop,
}

#[test]
fn i1_a_table_that_is_read_beside_its_log_equals_the_database_whatever_fails() {
    let first = from_environment("HOLDFAST_SIM_FIRST").unwrap_or(0);
    let (mut checks, mut restored, mut chunks_of_parts, mut texts) = (0, 0, 0, 0);
    for seed in first..first + from_environment("HOLDFAST_SIM_READINGS").unwrap_or(30) {
        let faults = if seed % 3 == 0 { &ReadingFault::AROUND_PARTS[..] } else { &ReadingFault::ALL };
        let outcome = ReadingRun::run(seed, faults, None);
        let outcome = outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        checks += outcome.exact_partitions;
        restored += outcome.restored_rows;
        chunks_of_parts += outcome.chunks_of_parts;
        texts += outcome.compared_texts;
    }
    println!("partitions without a gap that were compared: {checks}; changes of kept rows: {restored}");
    println!("chunks of parts: {chunks_of_parts}; texts that the database has compared: {texts}");
    assert!(checks > 0 && restored > 0 && chunks_of_parts > 0 && texts > 0);
}

#[test]
fn a_first_reading_goes_on_where_a_killed_owner_has_left_it() {
    let run =
        |seed| ReadingRun::run(seed, &[ReadingFault::Kill], None).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
    let mut most_owners = 0;
    for (seed, outcome) in (0..100).map(run).enumerate().filter(|(_, outcome)| outcome.has_key) {
        // Each owner may lose the chunk that it holds, and the one before.
        let most = outcome.most_rows + outcome.owners_of_first_reading * 2 * outcome.largest_chunk;
        assert!(outcome.rows_of_first_reading <= most * 11 / 10, "seed {seed}: {outcome:?}");
        most_owners = most_owners.max(outcome.owners_of_first_reading);
        if seed >= 11 && most_owners > 5 {
            return;
        }
    }
    panic!("no first reading had more than {most_owners} owners");
}

#[test]
fn a_first_reading_goes_on_while_parts_of_its_table_are_dropped() {
    let faults = [ReadingFault::DropPart];
    let mut chunks_of_parts = 0;
    for seed in 0..10 {
        let outcome = ReadingRun::run(seed, &faults, None).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
        assert!(!outcome.can_compare || outcome.snapshots == 1, "seed {seed}: {outcome:?}");
        chunks_of_parts += outcome.chunks_of_parts;
    }
    assert!(chunks_of_parts > 0);
}

#[test]
fn a_first_reading_waits_for_partitions_that_are_behind() {
    let run = |seed| ReadingRun::stall_counting(seed).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
    assert_eq!(Vec::from_iter((0..30).filter_map(run).take(3)), [0; 3]);
}

#[test]
fn i4_a_verification_and_a_new_reading_end_though_no_owner_lives_long_enough_to_compare_all_rows() {
    for fault in [ReadingFault::Verify, ReadingFault::Reread] {
        let run = |seed| ReadingRun::interrupt_comparison(seed, fault).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
        let times = Vec::from_iter((0..50).filter_map(run).take(4));
        assert!(times.len() == 4 && times.iter().all(|it| *it < 2.0), "{fault:?}: {times:?}");
    }
}

#[test]
fn every_bug_that_is_planted_in_a_reading_is_noticed() {
    for bug in [
        ReadingBug::SeesAll,
        ReadingBug::EndsEarly,
        ReadingBug::InvisibleCommitsPass,
        ReadingBug::FormerOwnerSaves,
        ReadingBug::ComparesBytes,
        ReadingBug::PartLacksADrop,
    ] {
        let faults =
            if bug == ReadingBug::PartLacksADrop { &ReadingFault::AROUND_PARTS[..] } else { &ReadingFault::ALL };
        let is_noticed = |seed| ReadingRun::run(seed, faults, Some(bug)).is_err_and(|it| it.contains("differ"));
        assert!((0..200).any(is_noticed), "{bug:?}");
    }
}
