//! Compares what an owner shows of a view with the plain query.
//!
//! Invariant: an answer is exact for a seller unless one of its doubts concerns that seller.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use holdfast::model::commit::{Commit, ShownCommits};
use holdfast::model::doubt::{Doubt, DoubtCode};
use holdfast::model::id::{Key, PartitionId, Tip};
use holdfast::model::maintained_view::MaintainedView;
use holdfast::tiers::archive::ArchivedRows;
use holdfast::tiers::archive::listing::{ListingQuery, PartitionListing};

use super::cluster::Cluster;
use super::feed;
use super::market::{self, Market, ORIGINS, Origin, SELLERS, VIEW};
use super::plain::{self, Inputs, SellersRows};
use super::task::{Witness, witness};
use crate::checkers::{Checked, ensure};
use crate::shop::PARTITIONS;

pub struct ViewAnswer {
    rows: SellersRows,
    /// Of the partition, and not deleted.
    exact_sellers: Vec<i64>,
    /// But for rows without a seller.
    pub is_exact: bool,
    /// `None`: a seller is deleted. A left join then makes other such rows than the plain query has.
    tells_of_rows_without_seller: Option<bool>,
    /// Those of `exact_sellers` whose totals over all days are in doubt.
    told_of_rows_without_time: Vec<i64>,
    pub as_of_ms: i64,
    pub commit: Option<Commit>,
}

/// `None`: the owner does not answer now.
pub fn answer(cluster: &mut Cluster, partition: PartitionId, at: Option<Commit>) -> Option<ViewAnswer> {
    let (owner, view) = (cluster.owner(partition), VIEW);
    let read = match at {
        Some(commit) => owner.archived_rows_at(view, commit),
        None => owner.archived_rows(view),
    };
    let ArchivedRows { record, files, waiting, .. } = read.ok()?;
    let (table, mut rows) = (cluster.catalog.table(view).unwrap(), SellersRows::default());
    for name in &files {
        rows.add(&cluster.tiers.archived(partition, view, name).ok()?, true);
    }
    waiting.iter().for_each(|waiting| rows.add(&waiting.decode(table).unwrap(), true));
    let is_of_totals = |doubt: &Doubt| doubt.code == DoubtCode::ViewRowsWithoutOwner;
    // No answer over rows has it.
    let is_of_all_days = |doubt: &Doubt| doubt.code == DoubtCode::ViewRowsWithoutTime;
    let is_told =
        |seller: &i64| record.missing.iter().any(|it| is_of_all_days(it) && it.concerns(Some(&[Key::int(*seller)])));
    let is_exact_for = |keys: Option<&[Key]>| {
        let doubts = record.missing.iter().filter(|doubt| doubt.table.is_empty() || *doubt.table == *view);
        let mut doubts = doubts.filter(|doubt| !is_of_all_days(doubt) && (keys.is_some() || !is_of_totals(doubt)));
        record.missing_more == 0 && record.unavailable.is_empty() && !doubts.any(|doubt| doubt.concerns(keys))
    };
    let is_here = |key: &Key| key.partition(PARTITIONS) == partition && !cluster.deleted_keys.contains(key);
    let is_shown = |seller: &i64| is_here(&Key::int(*seller)) && is_exact_for(Some(&[Key::int(*seller)]));
    Some(ViewAnswer {
        rows,
        exact_sellers: (1..=SELLERS).filter(is_shown).collect(),
        is_exact: is_exact_for(None),
        tells_of_rows_without_seller: cluster.deleted_keys.is_empty().then(|| record.missing.iter().any(is_of_totals)),
        told_of_rows_without_time: (1..=SELLERS).filter(is_shown).filter(is_told).collect(),
        as_of_ms: record.table_as_of_ms(view),
        commit: ShownCommits::of_table(&record, "db", view).filter(|it| it.whole_from.is_some()).map(|it| it.reached),
    })
}

/// What the owner tells a task that knows nothing.
pub fn whole_listing(cluster: &mut Cluster, partition: PartitionId) -> Option<PartitionListing> {
    let fingerprint = view(cluster).fingerprint();
    let query = ListingQuery { view: VIEW.into(), fingerprint, known: None, commit: None };
    cluster.owner(partition).listing(&query).ok()
}

/// The last batch of the view that counts in the partition.
pub fn tip(cluster: &mut Cluster, partition: PartitionId) -> Option<Tip> {
    Some(whole_listing(cluster, partition)?.view_tip)
}

fn view(cluster: &Cluster) -> Arc<MaintainedView> {
    cluster.catalog.maintained_view(VIEW).unwrap().clone()
}

/// `None`: a table has a retraction without its row.
pub fn inputs<'a>(market: &'a Market, witness: &Witness, is_read: impl Fn(&str) -> bool) -> Option<Inputs<'a>> {
    let tables = ORIGINS.into_iter().flat_map(|origin| origin.tables()).filter(|table| is_read(table));
    let changes = || witness.iter().map(|(origin, place)| &market.log(*origin)[*place]);
    tables.map(|table| Some((*table, market::rows_after(changes().filter(|change| change.table == *table))?))).collect()
}

#[derive(Debug, Clone, Copy, Default)]
pub struct CheckedAnswers {
    pub exact: u64,
    pub consistent: u64,
    /// Of those, the ones that the owner has rolled back.
    pub earlier: u64,
    /// Exact for some sellers only.
    pub partly_exact: u64,
}

#[derive(Default)]
pub struct ViewChecker {
    /// What the task had been told of when it made the batch with this end.
    witnesses: BTreeMap<(PartitionId, Tip), Rc<Witness>>,
    commits: Vec<Commit>,
    pub checked: CheckedAnswers,
}

impl ViewChecker {
    pub fn on_batch(&mut self, partition: PartitionId, end: Tip, witness: Rc<Witness>) {
        self.witnesses.insert((partition, end), witness);
    }

    pub fn check(&mut self, cluster: &mut Cluster, market: &Market, partition: PartitionId) -> Checked {
        let shown = answer(cluster, partition, None).zip(tip(cluster, partition));
        let Some((shown, tip)) = shown.filter(|(shown, _)| !shown.exact_sellers.is_empty()) else { return Ok(()) };
        let (view, told) = (view(cluster), self.witnesses[&(partition, tip)].clone());
        let due = witness(market, |_, _, change| {
            let input = view.inputs.iter().find(|input| *input.name == *change.table);
            let concerns = input.is_some_and(|input| !input.has_owner() || change.partition() == partition);
            concerns && change.made_ms < shown.as_of_ms
        });
        ensure(due.is_subset(&told), "as of", || format!("it lacks {:?}", due.difference(&told).collect::<Vec<_>>()))?;
        compare(&view, market, &told, &shown, "exact")?;
        self.checked.exact += 1;
        self.checked.partly_exact += u64::from(!shown.is_exact);
        self.commits.extend(shown.commit.filter(|commit| self.commits.last() != Some(commit)));
        let earlier = self.commits.iter().rev().nth(2).and_then(|commit| answer(cluster, partition, Some(*commit)));
        let earlier = earlier.filter(|earlier| earlier.commit != shown.commit);
        self.checked.earlier += u64::from(earlier.is_some());
        for shown in [shown].iter().chain(&earlier) {
            let Some(commit) = shown.commit else { continue };
            let committed = witness(market, |origin, place, _| {
                origin == Origin::Database && feed::is_before(commit.position, place)
            });
            compare(&view, market, &committed, shown, "consistent")?;
            self.checked.consistent += 1;
        }
        Ok(())
    }

    /// For an answer that is as of a time after the last change.
    pub fn check_last(&self, cluster: &Cluster, market: &Market, shown: &ViewAnswer) -> Checked {
        compare(&view(cluster), market, &witness(market, |_, _, _| true), shown, "exact")
    }
}

/// An exact answer cannot depend on what a note that is no number would have been.
fn compare(
    view: &MaintainedView,
    market: &Market,
    changes: &Witness,
    shown: &ViewAnswer,
    rule: &'static str,
) -> Checked {
    let is_read = |table: &str| view.inputs.iter().any(|input| *input.name == *table);
    // Another partition's input may have a gap.
    let Some(inputs) = inputs(market, changes, is_read) else { return Ok(()) };
    for poison in ["0", "9"] {
        let expected = plain::query(&view.view, &view.planned_with, &inputs, poison);
        let is_untold = shown.tells_of_rows_without_seller == Some(false) && expected.has_rows_without_seller;
        ensure(!(shown.is_exact && is_untold), rule, || format!("it lacks rows without a seller: {}", view.view.sql))?;
        for seller in shown.exact_sellers.iter().copied() {
            let (found, expected) = (shown.rows.of(seller), expected.rows.of(seller));
            ensure(found == expected, rule, || {
                format!("seller {seller} has {found:?}, not {expected:?}, of {}", view.view.sql)
            })?;
            // The time is the first value.
            let has_untimed = expected.iter().any(|(row, _)| row.starts_with(','));
            ensure(!has_untimed || shown.told_of_rows_without_time.contains(&seller), rule, || {
                format!("seller {seller} is not told of rows without a time: {}", view.view.sql)
            })?;
        }
    }
    Ok(())
}
