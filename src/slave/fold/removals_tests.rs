//! Days and keys that are not kept, and rows that still come for them.

use holdfast_model::catalog::Catalog;

use super::*;
use crate::fold::Fold;
use crate::sample::{self, Change};

const DAY_US: i64 = 86_400_000_000;

fn catalog(keep_days: &str) -> Arc<Catalog> {
    sample::catalog_of(&format!(
        "name = 'gmv'\ntable = 'orders'\nselect = ['count(*) as orders', 'max(amount) as largest']\nwindows = ['day']\n{keep_days}"
    ))
}

/// An order of this merchant, so many days ago.
fn order(merchant: i64, days: i64) -> Change {
    let change = Change::simple(merchant, 500);
    Change { at_us: change.at_us.map(|at_us| at_us - days * DAY_US), ..change }
}

fn today(catalog: &Catalog) -> Day {
    catalog.calendar().day_of(order(0, 0).at_us.expect("a time"))
}

fn count(catalog: &Catalog, fold: &mut Fold, changes: &[Change]) {
    let weights: Vec<i64> = changes.iter().map(|change| change.weight).collect();
    fold.apply(&sample::table(catalog), &sample::rows(catalog, changes), Some(&weights)).expect("these rows evaluate");
}

/// Days ago and merchant of all blocks that have rows.
fn kept(catalog: &Catalog, fold: &mut Fold) -> Vec<(Day, Key)> {
    fold.settle();
    let mut names: Vec<_> = fold.blocks().collect();
    names.sort();
    let rows = fold.encode(&names);
    let names = names.into_iter().zip(rows).filter(|(_, rows)| rows.is_some());
    names.map(|(name, _)| (today(catalog) - name.day, name.key)).collect()
}

#[test]
fn days_beyond_keep_days_leave_when_their_time_has_come_and_stay_away() {
    let catalog = catalog("keep_days = 7");
    let (mut fold, nobody) = (Fold::new(&catalog), Arc::default());
    count(&catalog, &mut fold, &[order(1, 0), order(1, 7), order(1, 8), order(1, 9)]);
    assert!(fold.remove(today(&catalog), &nobody));
    assert!(!fold.remove(today(&catalog), &nobody), "once a day is enough");
    let one = |days| (days, Key::int(1));
    assert_eq!(kept(&catalog, &mut fold), [one(8), one(7), one(0)], "a day more, for clocks that are behind");
    // Late rows, and the delete of one that is not there any more.
    count(&catalog, &mut fold, &[order(1, 30), Change { weight: -1, ..order(1, 9) }]);
    assert_eq!(kept(&catalog, &mut fold), [one(8), one(7), one(0)]);
    assert!(fold.remove(today(&catalog) + 1, &nobody));
    assert_eq!(kept(&catalog, &mut fold), [one(7), one(0)]);
}

#[test]
fn i1_a_metric_that_keeps_more_from_now_on_says_that_its_days_were_removed() {
    let (short, long) = (catalog("keep_days = 7"), catalog("keep_days = 30"));
    let (mut fold, nobody) = (Fold::new(&short), Arc::default());
    count(&short, &mut fold, &[order(1, 0), order(1, 12)]);
    fold.remove(today(&short), &nobody);
    fold.settle();
    let table = &short.metric_tables()[0];
    assert_eq!(fold.removals.removed_too_early(table), None, "that is as it should be");
    let stated = fold.removals.missing(table, short.calendar()).expect("a query node may keep more by now");
    assert!(stated.is_expired());
    assert_eq!(stated.hours_ms, Some((0, short.calendar().day_start(today(&short) - 11) / 1_000)));
    let removed = fold.removals.removed().clone();
    let tables = fold.tables();
    let (mut fold, _) =
        Fold::restore(&long, fold.snapshot(), &tables, &[]).expect("keep_days does not change what a row means");
    fold.removals = Removals::after(removed);
    fold.remove(today(&long), &nobody);
    assert_eq!(fold.removals.removed_too_early(&long.metric_tables()[0]), Some(today(&long) - 11));
    fold.remove(today(&long) + 19, &nobody);
    assert_eq!(fold.removals.removed_too_early(&long.metric_tables()[0]), None, "they would be gone by now, too");
}

#[test]
fn nothing_of_a_deleted_key_is_left_whatever_still_comes() {
    let catalog = catalog("");
    let (mut fold, deleted) = (Fold::new(&catalog), Arc::new(BTreeSet::from([Key::int(1)])));
    count(&catalog, &mut fold, &[order(1, 0), order(2, 0), order(1, 400)]);
    assert!(fold.remove(today(&catalog), &deleted));
    assert_eq!(kept(&catalog, &mut fold), [(0, Key::int(2))]);
    // The source deletes its rows, too; and one comes late.
    count(&catalog, &mut fold, &[Change { weight: -1, ..order(1, 0) }, order(1, 3)]);
    assert_eq!(kept(&catalog, &mut fold), [(0, Key::int(2))]);
    assert_eq!(fold.groups(), 1, "its memory is free");
}
