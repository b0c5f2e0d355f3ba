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
}

#[test]
fn i1_a_table_that_is_read_beside_its_log_equals_the_database_whatever_fails() {
    let first = from_environment("HOLDFAST_SIM_FIRST").unwrap_or(0);
    let (mut checks, mut restored) = (0, 0);
    for seed in first..first + from_environment("HOLDFAST_SIM_READINGS").unwrap_or(30) {
        let outcome = ReadingRun::run(seed, &ReadingFault::ALL, None);
        let outcome = outcome.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        checks += outcome.exact_partitions;
        restored += outcome.restored_rows;
    }
    println!("partitions without a gap that were compared: {checks}; changes of kept rows: {restored}");
    assert!(checks > 0 && restored > 0);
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
fn every_bug_that_is_planted_in_a_reading_is_noticed() {
    for bug in
        [ReadingBug::SeesAll, ReadingBug::EndsEarly, ReadingBug::InvisibleCommitsPass, ReadingBug::FormerOwnerSaves]
    {
        let is_noticed =
            |seed| ReadingRun::run(seed, &ReadingFault::ALL, Some(bug)).is_err_and(|it| it.contains("differ"));
        assert!((0..200).any(is_noticed), "{bug:?}");
    }
}
