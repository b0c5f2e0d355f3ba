//! Generated maintained views over a database, a topic and pushes, with real gates, owners and maintainers (rules V1 to V10).
//!
//! `HOLDFAST_SIM_VIEWS=1000 cargo test --release --test sim views -- --nocapture` runs more seeds.
//!
//! Invariant: each exact answer equals the plain query, each consistent one equals it at a commit, and the view converges.

mod checks;
mod cluster;
mod feed;
mod generator;
mod market;
mod memory_store;
mod plain;
mod run;
mod task;

use holdfast::model::commit::ShownCommits;
use holdfast::model::id::{Key, PartitionId};

use self::generator::SqlGenerator;
use self::market::{Market, SELLERS, VIEW};
use self::run::ViewRun;
use crate::random::Random;
use crate::seeds::from_environment;
use crate::shop;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ViewBug {
    /// V2: a listing lacks rows.
    RowsUnlisted,
    /// V3: an index loses the rows of a key.
    IndexForgets,
    /// V4: the task does not read what the view's table has got.
    OwnRowsUnread,
    /// V5: a batch counts in any state of the table.
    AnyStartCounts,
    /// V6: doubts about an input are not passed on.
    DoubtsDropped,
    /// V7: a listing names a commit, and has later rows.
    LaterRowsKept,
    /// V8: a checkpoint's indexes are later than its listings.
    CheckpointOfTwoMoments,
    /// V9: rows of a deleted key are still owed.
    DeletedKeysOwed,
    /// V10: the view's `as_of` is the task's clock.
    AsOfIsNow,
}

#[test]
fn v2_to_v10_a_generated_view_equals_its_plain_query_whatever_fails() {
    let first = from_environment("HOLDFAST_SIM_FIRST").unwrap_or(0);
    let seeds = first..first + from_environment("HOLDFAST_SIM_VIEWS").unwrap_or(40);
    let run = |seed| ViewRun::new(seed, None).run().unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
    let counts: Vec<_> = seeds.map(run).map(|it| [it.exact, it.consistent, it.earlier, it.partly_exact]).collect();
    let sums = [0, 1, 2, 3].map(|kind| counts.iter().map(|it| it[kind]).sum::<u64>());
    println!("answers that were exact, consistent, of an earlier commit, exact for some sellers only: {sums:?}");
    assert!(sums.iter().all(|sum| *sum > 0), "{sums:?}");
}

#[test]
fn v9_a_deleted_sellers_rows_are_not_published_again_from_a_table_without_an_owner_unless_the_bug_is_planted() {
    let broken_rule = |bug| {
        let mut run = ViewRun::new(0, bug);
        // Deleting the seller takes no row from this input.
        run.use_sql("select buyer as seller, paid_at as sold_at, id as k, paid as amount from orders");
        run.converge().unwrap();
        (1..SELLERS).for_each(|seller| run.cluster.delete_key(Key::int(seller)));
        run.change_unchecked(20);
        run.converge().err().map(|violation| violation.rule)
    };
    assert_eq!([None, Some(ViewBug::DeletedKeysOwed)].map(broken_rule), [None, Some("deleted")]);
}

#[test]
fn v2_to_v10_every_other_planted_bug_is_noticed() {
    for (bug, rules) in [
        (ViewBug::RowsUnlisted, &["exact"][..]),
        (ViewBug::IndexForgets, &["exact"]),
        (ViewBug::OwnRowsUnread, &["exact"]),
        (ViewBug::AnyStartCounts, &["exact"]),
        (ViewBug::DoubtsDropped, &["as of"]),
        (ViewBug::LaterRowsKept, &["exact", "consistent"]),
        (ViewBug::CheckpointOfTwoMoments, &["exact"]),
        (ViewBug::AsOfIsNow, &["as of"]),
    ] {
        // Some need a race, which few seeds have.
        let noticed = (0..400).find_map(|seed| ViewRun::new(seed, Some(bug)).run().err());
        assert!(noticed.as_ref().is_some_and(|it| rules.contains(&it.rule)), "{bug:?}: {noticed:?}");
    }
}

#[test]
fn v10_a_verification_corrects_what_a_damaged_index_has_caused() {
    let mut corrected = 0;
    for seed in 0..5 {
        let mut run = ViewRun::new(seed, None);
        run.converge().unwrap();
        (0..4).for_each(|_| run.task.maintainer.store().forget_a_key());
        run.change_unchecked(20);
        run.verify();
        (0..5).for_each(|_| run.change_unchecked(0));
        run.converge().unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        corrected += run.task.corrected;
    }
    assert!(corrected > 0, "no damage has had an effect");
}

#[test]
fn v2_a_view_goes_back_with_a_new_owner_only_once_that_has_had_20_seconds_to_catch_up() {
    let (mut run, partition) = (ViewRun::new(0, None), PartitionId(0));
    run.converge().unwrap();
    // As from an owner that has begun with an old snapshot.
    let old = checks::whole_listing(&mut run.cluster, partition).unwrap();
    run.cluster.restart(partition);
    run.change_unchecked(20);
    run.converge().unwrap();
    let maintainer = &mut run.task.maintainer;
    let before = maintainer.progress();
    maintainer.on_listing(run.now_ms + 19_000, partition, old.clone()).unwrap();
    assert_eq!(maintainer.progress(), before);
    maintainer.on_listing(run.now_ms + 20_000, partition, old.clone()).unwrap();
    assert_eq!(maintainer.progress().as_of_ms, Some(old.as_of_ms));
    assert!(Some(old.as_of_ms) < before.as_of_ms);
}

fn has_shared_input(run: &ViewRun) -> bool {
    run.cluster.catalog.maintained_view(VIEW).unwrap().inputs.iter().any(|input| !input.has_owner())
}

#[test]
fn v2_a_new_task_publishes_nothing_for_20_seconds_while_one_owner_is_far_behind() {
    let mut run = (0..).map(|seed| ViewRun::new(seed, None)).find(has_shared_input).unwrap();
    run.converge().unwrap();
    run.replace_task();
    for partition in shop::partitions() {
        let mut listing = checks::whole_listing(&mut run.cluster, partition).unwrap();
        listing.as_of_ms -= if partition == PartitionId(0) { 120_000 } else { 0 };
        run.task.maintainer.on_listing(run.now_ms, partition, listing).unwrap();
    }
    let mut random = Random::new(0);
    let mut publishes = |after_ms| {
        (0..100).any(|_| !run.task.work(&run.cluster, &mut random, run.now_ms + after_ms).unwrap().is_empty())
    };
    assert_eq!([0, 19_000, 20_000].map(&mut publishes), [false, false, true]);
}

/// Its view is at a commit, and has an input without an owner.
fn run_at_commit() -> ViewRun {
    let mut runs = (0..100).map(|seed| ViewRun::new(seed, None));
    let fits = |run: &ViewRun| has_shared_input(run) && run.cluster.catalog.only_source(VIEW).is_some();
    let mut run = runs.find(fits).unwrap();
    run.converge().unwrap();
    run
}

#[test]
fn v7_a_new_owner_can_go_back_to_the_commit_of_a_view_whose_task_is_away() {
    let mut run = run_at_commit();
    let partition = PartitionId(0);
    let input = run.cluster.catalog.maintained_view(VIEW).unwrap().inputs[0].name.clone();
    // Long enough for a snapshot.
    run.change_without_task(9_000);
    let commit = checks::answer(&mut run.cluster, partition, None).unwrap().commit.unwrap();
    let assert_goes_back = |run: &mut ViewRun| {
        let read = run.cluster.owner(partition).archived_rows_at(&input, commit).unwrap();
        assert_eq!(ShownCommits::of(&read.record, "db"), Some(ShownCommits::only(commit)));
    };
    assert_goes_back(&mut run);
    run.cluster.restart(partition);
    run.change_without_task(1_000);
    assert_goes_back(&mut run);
}

#[test]
fn v7_a_view_with_a_shared_input_stays_at_its_commit_for_8_seconds_while_owners_are_silent() {
    let run = run_at_commit();
    let is_at_commit = |after_ms| run.task.maintainer.queries(run.now_ms + after_ms)[0].1.commit.is_some();
    assert_eq!([0, 7_900, 8_000].map(is_at_commit), [true, true, false]);
}

/// Do the rows of one seller in tables with an owner change what the plain query gives for another?
fn mixes_sellers(sql: &str, market: &Market) -> bool {
    let catalog = market::catalog(sql, false).unwrap();
    let view = catalog.view(VIEW).unwrap();
    let all = checks::inputs(market, &task::witness(market, |_, _, _| true), |_| true).unwrap();
    let of_all = plain::query(view, &catalog, &all, "0").rows;
    (1..=SELLERS).any(|seller| {
        let mut own = all.clone();
        own.values_mut().for_each(|rows| rows.retain(|row| row.get("seller").is_none_or(|owner| *owner == seller)));
        plain::query(view, &catalog, &own, "0").rows.of(seller) != of_all.of(seller)
    })
}

#[test]
fn v1_a_view_that_shows_a_seller_the_values_of_another_is_refused() {
    let (mut accepted, mut leaking) = (0, 0);
    for seed in 0..100 {
        let (mut random, mut market) = (Random::new(seed), Market::default());
        (0..80).for_each(|_| market.transact(&mut random, 0));
        let sql = SqlGenerator { random: &mut random, has_one_source: false, may_mix_sellers: true }.view();
        let (refusal, mixes) = (market::catalog(&sql, true).err(), mixes_sellers(&sql, &market));
        assert!(refusal.as_ref().map_or(!mixes, |it| it.contains("several owners")), "{sql}: {refusal:?}");
        accepted += u32::from(refusal.is_none());
        leaking += u32::from(mixes);
    }
    assert!(accepted > 20 && leaking > 10, "{accepted} accepted, {leaking} leak");
}

#[test]
fn what_cannot_be_maintained_is_refused_with_its_reason_and_stays_possible_as_a_plain_view() {
    let select = "select r.seller, r.refunded_at as sold_at, r.amount from refunds r";
    for (rest, reason) in [
        ("where refunded_at > now() - interval '1 day'", "the present time"),
        ("full join products p on p.seller = r.seller", "a full join"),
        ("join buyers b on b.id < r.id", "a join without ="),
        ("order by amount limit 3", "a limit"),
        ("where r.order_id not in (select id from orders)", "a subquery outside of from"),
        ("qualify rank() over (order by amount) = 1", "a window without partition by"),
        ("join products p on p.id = r.id", "several owners"),
        ("join (select max(id) as id from orders) o on o.id = r.id", "an aggregate without group by"),
        ("join (values (1)) v (id) on v.id = r.id", "rows that are in no table"),
    ] {
        let sql = format!("{select} {rest}");
        let refusal = market::catalog(&sql, true).err().unwrap_or_default();
        assert!(refusal.contains(reason), "{sql}: {refusal}");
        assert_eq!(market::catalog(&sql, false).err(), None);
    }
}
