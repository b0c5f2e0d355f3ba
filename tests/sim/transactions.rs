//! Runs in which all rows come from a database with transactions, and owners are asked for earlier commits.
//!
//! Invariant: whatever is called consistent is compared with the database at the commit that it names (I18).

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast::model::commit::{Commit, ShownCommits};
use holdfast::model::id::{Key, PartitionId};
use holdfast::model::quality::Record;
use holdfast::model::rows::decode_rows;
use holdfast::model::window::{Calendar, WindowKind};
use holdfast::query::consistency::Consistency;
use holdfast::query::quality::{PartitionEvidence, Quality};
use holdfast::query::read::cold_reading::{ColdReading, ColdStep};
use holdfast::slave::fold::Fold;
use holdfast::slave::partition::Partition;
use holdfast::slave::partition::events::Input;
use holdfast::tiers::SinkQuery;
use holdfast::tiers::cold::block_rows::find_runs;
use holdfast::tiers::cold::{Cold, Columns};

use crate::assigner::{Kind, Task};
use crate::bugs::Bug;
use crate::checkers::{Found, Violation, ensure};
use crate::plan::Plan;
use crate::shop::{self, BlockName, DAYS, SOURCE};
use crate::tiers::now;
use crate::world::{NEVER_MS, Role, World};

const WINDOW: WindowKind = WindowKind::Hour;
/// Owners are asked for one of the last so many commits that any of them has reached.
const ASKED_COMMITS: usize = 12;

#[derive(Debug, Default)]
pub struct Transactions {
    reached: Vec<Commit>,
    /// Reads that went back to an earlier commit: of memory, of cold, of rows.
    undone: [u64; 3],
    consistent: u64,
    /// Answers from one partition's sink that had a part of a transaction.
    torn: u64,
}

type Read = Option<(Arc<Record>, Vec<RecordBatch>)>;

fn everything() -> SinkQuery {
    SinkQuery { table: shop::metric_table(WINDOW).id, keys: None, days: DAYS[0]..=DAYS[1] }
}

fn decoded(rows: &bytes::Bytes) -> RecordBatch {
    decode_rows(&shop::metric_table(WINDOW).schema, rows).expect("whole rows")
}

impl World {
    fn some_owner(&mut self, partition: PartitionId) -> Option<&mut Partition> {
        let owner = self.believed_owner(0, Task { kind: Kind::Slave, partition })?;
        if let Role::Slave { core, .. } = &mut self.actors.get_mut(&owner)?.role { Some(core) } else { None }
    }

    /// The commit that an answer claims to show.
    pub fn claimed_commit(&mut self, quality: &Quality, evidence: &[PartitionEvidence]) -> Option<Commit> {
        let consistency = match self.bug {
            Some(Bug::CommitsNotCompared) => Consistency::of(&evidence[0], Some(SOURCE), "orders"),
            _ => quality.consistency,
        };
        let Consistency::Known { commits, partition, .. } = consistency else { return None };
        let is_cached = quality.served_by.iter().all(|by| ["cache", "hot"].contains(&by.as_str()));
        self.transactions.torn += u64::from(partition.is_some() && is_cached && commits.whole_from.is_none());
        let exact = quality.exact || self.bug == Some(Bug::ConsistentWithGap);
        let is_consistent = Quality { exact, consistency, ..quality.clone() }.is_consistent();
        self.transactions.consistent += u64::from(is_consistent);
        is_consistent.then_some(commits.reached)
    }

    pub fn check_commit(&mut self, commit: Commit, rows: &[RecordBatch], names: &[BlockName]) {
        let found: Found = rows.iter().map(|rows| shop::block_digest(names[0].0, rows)).collect();
        let differs = |name: &&BlockName| {
            let changes = self.capture.committed(commit.position).filter(|change| change.order.merchant == name.2);
            found.get(*name).copied().unwrap_or(0) != shop::true_digest((name.0, name.1), changes)
        };
        let wrong = names.iter().find(differs);
        self.check(ensure(wrong.is_none(), "I18", || format!("{wrong:?} is not as it was at {commit:?}")));
    }

    /// Asks for a commit that the owner may not have reached, or that its undo log may not have any more.
    pub fn ask_at_commit(&mut self, partition: PartitionId) -> Option<()> {
        let present = self.some_owner(partition)?.read_state(&SinkQuery::record_only(everything().table), None);
        let present = ShownCommits::of(&*present.ok()?.record?, SOURCE)?;
        let reached = &mut self.transactions.reached;
        reached.push(present.reached);
        let commit = *self.random.pick(&reached[reached.len().saturating_sub(ASKED_COMMITS)..]);
        let way = self.random.below(3);
        let (record, rows) = [Self::state_at, Self::cold_at, Self::rows_at][way](self, partition, commit)?;
        let shown = ShownCommits::of(&record, SOURCE).filter(|_| record.is_complete())?;
        let claimed = match self.bug {
            Some(Bug::UndoBeyondLog) if commit.position < shown.reached.position => commit,
            Some(Bug::UnreachedCommitShown) if commit.position > shown.reached.position => commit,
            _ => shown.whole_from.map(|_| shown.reached)?,
        };
        self.transactions.undone[way] += u64::from(present.whole_from.is_none_or(|from| claimed.position < from));
        let names = shop::merchants(partition).iter().flat_map(|merchant| DAYS.map(|day| (WINDOW, day, *merchant)));
        self.check_commit(claimed, &rows, &names.collect::<Vec<_>>());
        Some(())
    }

    fn state_at(&mut self, partition: PartitionId, commit: Commit) -> Read {
        let read = self.some_owner(partition)?.read_state_at(&everything(), None, Some(commit)).ok()?;
        Some((read.record?, read.blocks.iter().map(|(_, block)| decoded(&block.rows)).collect()))
    }

    fn cold_at(&mut self, partition: PartitionId, commit: Commit) -> Read {
        let (bug, owner) = (self.bug, self.some_owner(partition)?);
        let mut changes = owner.changes_since_cold_at(&everything(), Some(commit)).ok()?;
        if bug == Some(Bug::ColdNotRolledBack) {
            changes.newer = owner.changes_since_cold(&everything()).ok()?.newer;
            changes.state.blocks.retain(|(name, _)| changes.newer.places.contains(&(name.day, name.key.clone())));
        }
        let mut reading = ColdReading::new(everything(), Columns::ALL);
        let ColdStep::Read(query) = reading.on_changes(Ok(changes)) else { return None };
        let read = now(self.tiers.cold.read(partition, query.clone()));
        let ColdStep::Done(Ok(answer)) = reading.on_read(&query, read) else { return None };
        let mut blocks: Vec<_> = answer.newer.iter().map(|(_, block)| decoded(&block.rows)).collect();
        for rows in &answer.rows {
            let runs = find_runs(rows, &Calendar::utc()).expect("rows of a metric");
            blocks.extend(runs.into_iter().map(|run| rows.slice(run.rows.start, run.rows.len())));
        }
        Some((answer.record, blocks))
    }

    /// Gives the metric over the rows.
    fn rows_at(&mut self, partition: PartitionId, commit: Commit) -> Read {
        let (bug, owner, table) = (self.bug, self.some_owner(partition)?, shop::table());
        let mut archived = owner.archived_rows_at(&table.name, commit).ok()?;
        if bug == Some(Bug::RowsNotRolledBack) {
            archived.waiting = owner.archived_rows(&table.name).ok()?.waiting;
        }
        let mut fold = Fold::new(&shop::catalog());
        let files = archived.files.iter().map(|name| self.tiers.archived(partition, &table.name, name).ok());
        for rows in files.chain(archived.waiting.iter().map(|rows| rows.decode(&table).ok())) {
            fold.apply_weighted(&table, &rows?, None).expect("they were counted before");
        }
        fold.settle();
        let names = fold.find(&everything());
        Some((archived.record, fold.encode(&names).iter().flatten().map(decoded).collect()))
    }
}

fn world(seed: u64, plan: Plan) -> World {
    let plan =
        Plan { has_transactions: true, push_every_ms: NEVER_MS, capture_every_ms: 200, ask_every_ms: 200, ..plan };
    World::with_plan(seed, plan)
}

fn run(seed: u64, plan: Plan, bug: Option<Bug>) -> Result<Transactions, Violation> {
    let mut world = world(seed, plan);
    world.bug = bug;
    world.run().map(|_| world.transactions)
}

/// Masters would change the definitions.
fn plans() -> impl Iterator<Item = (u64, Plan)> {
    (0..400).map(|seed| (seed, Plan::of_seed(seed))).filter(|(_, plan)| plan.masters.is_none())
}

#[test]
fn i18_a_consistent_answer_is_the_database_at_a_commit_whatever_fails() {
    let runs = plans().map(|(seed, plan)| run(seed, plan, None).unwrap_or_else(|it| panic!("seed {seed}: {it:?}")));
    let counts: Vec<_> = runs.map(|it| [it.consistent, it.undone[0], it.undone[1], it.undone[2]]).collect();
    let sums = [0, 1, 2, 3].map(|kind| counts.iter().map(|it| it[kind]).sum::<u64>());
    println!("consistent answers; reads of memory, cold and rows that were rolled back: {sums:?}");
    assert!(sums.iter().all(|sum| *sum > counts.len() as u64), "{sums:?}");
}

#[test]
fn i18_without_faults_no_sink_shows_a_part_of_a_transaction() {
    for seed in 0..6 {
        let outcome = run(seed, Plan::calm(), None).expect("no rule is broken");
        assert!(outcome.torn == 0 && outcome.consistent > 0, "seed {seed}: {} are torn", outcome.torn);
    }
}

#[test]
fn i18_every_planted_bug_is_noticed() {
    for bug in [
        Bug::MarkerWithinTransaction,
        Bug::OpenTransactionUnstated,
        Bug::ConsistentWithGap,
        Bug::CommitsNotCompared,
        Bug::UndoBeyondLog,
        Bug::UnreachedCommitShown,
        Bug::ColdNotRolledBack,
        Bug::RowsNotRolledBack,
    ] {
        let noticed = plans().find_map(|(seed, plan)| run(seed, plan, Some(bug)).err());
        assert_eq!(noticed.as_ref().map(|it| it.rule), Some("I18"), "{bug:?}: {noticed:?}");
    }
}

#[test]
fn i18_an_erasure_ends_the_undo_log() {
    let (mut world, here) = (world(0, Plan::calm()), PartitionId(0));
    world.run_for(3_000).expect("no rule is broken");
    let (now_ms, owner) = (world.now_ms, world.some_owner(here).expect("it has one"));
    let shown = |owner: &mut Partition| ShownCommits::of(&owner.archived_rows("orders").expect("rows").record, SOURCE);
    assert!(shown(owner).is_some());
    owner.set_deleted_keys(&[Key::int(shop::merchants(here)[0])].into(), shop::PARTITIONS);
    owner.step(now_ms, Input::Tick);
    assert_eq!(shown(owner), None);
}
