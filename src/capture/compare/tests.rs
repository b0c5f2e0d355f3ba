//! Tests of the comparison, from both sides' rows to their difference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Date32Array, Int64Array, RecordBatch};
use arrow::datatypes::{Date32Type, Int64Type};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_model::unreadable::{UnreadableCounts, UnreadablePart, as_unreadable, unreadable};
use holdfast_model::window::{Calendar, DAY_US};
use proptest::prelude::*;

use super::archiving_rule::ArchivingRule;
use super::compared_rows::{ComparedRows, ComparedSide};
use super::comparison_service::TableComparison;
use super::difference::{OldRows, at_position, counts, described, difference, parts, split_removals};
use super::later_changes::LaterChanges;
use super::skipped_writes::SkippedWrites;
use super::unsettled_inserts::UnsettledInserts;
use crate::rows::batch_cutter::BatchCutter;

/// Shop, id, day and amount.
pub(super) type Order = (i64, i64, i32, i64);
pub(super) type Orders<'a> = &'a [Order];
const DAY_100_US: i64 = 100 * DAY_US;

pub(super) fn table(keys: &str) -> Arc<Table> {
    let columns = "columns = { shop = 'int', id = 'int', day = 'date', amount = 'int' }";
    let text = format!("name = 'orders'\npartition_by = 'shop'\ntime = 'day'\n{keys}\n{columns}");
    let catalog = Catalog::new(&[toml::from_str(&text).expect("a table")], &[], Calendar::utc());
    catalog.expect("it is consistent").tables()[0].clone()
}

pub(super) fn batch(table: &Table, rows: &[(Order, i64)]) -> RecordBatch {
    let ints =
        |pick: fn(&(Order, i64)) -> i64| Arc::new(Int64Array::from_iter_values(rows.iter().map(pick))) as ArrayRef;
    let days = Arc::new(Date32Array::from_iter_values(rows.iter().map(|(order, _)| order.2)));
    let columns = vec![ints(|it| it.0.0), ints(|it| it.0.1), days, ints(|it| it.0.3), ints(|it| it.1)];
    RecordBatch::try_new(body_schema(table, true, false), columns).expect("it has these columns")
}

pub(super) fn listed(rows: &RecordBatch) -> Vec<(Order, i64)> {
    let int = |column: usize, row| rows.column(column).as_primitive::<Int64Type>().value(row);
    let day = |row| rows.column(2).as_primitive::<Date32Type>().value(row);
    (0..rows.num_rows()).map(|row| ((int(0, row), int(1, row), day(row), int(3, row)), int(4, row))).collect()
}

pub(super) fn summed(rows: impl IntoIterator<Item = (Order, i64)>) -> BTreeMap<Order, i64> {
    let mut sums = BTreeMap::new();
    rows.into_iter().for_each(|(order, weight)| *sums.entry(order).or_default() += weight);
    sums.retain(|_, sum| *sum != 0);
    sums
}

fn between(table: &Table, database: &[(Order, i64)], counted: &[(Order, i64)]) -> RecordBatch {
    let sides = [[batch(table, database)], [batch(table, counted)]];
    let with = |moved: Vec<u64>| {
        let archived =
            ArchivingRule { moved: moved.into(), ..ArchivingRule::new(DAY_100_US, UnsettledInserts::default()) };
        difference(table, (&sides[0], &sides[1]), &archived).expect("they can be compared").rows
    };
    let mut old = OldRows::default();
    old.add(table, &with(Vec::new()), DAY_100_US).expect("they can be compared");
    let mut traces = Vec::from_iter(old.new.iter().map(|row| row.trace));
    traces.sort_unstable();
    with(traces)
}

/// Through the file, in groups of a few rows.
fn compared(compared: ComparedRows, unreadable: &[i64], sides: [&[(Order, i64)]; 2]) -> Vec<(Order, i64)> {
    let table = &table("key = ['id']");
    let (folder, partition) = (tempfile::tempdir().expect("a folder"), PartitionId(0));
    let comparison = TableComparison::new(table.clone(), folder.path(), 7).expect("a file");
    comparison.add_partition(compared, &UnreadableCounts::of(unreadable));
    futures::executor::block_on(async {
        for (side, rows) in [ComparedSide::Database, ComparedSide::Counted].into_iter().zip(sides) {
            let batches = rows.chunks(9).map(|rows| (partition, batch(table, rows))).collect();
            comparison.add(side, batches).await.expect("they are written");
        }
        let archived = comparison.archiving_rule(DAY_100_US, UnsettledInserts::default()).await.expect("it is read");
        let (mut difference, mut all) =
            (comparison.difference(partition, &archived).await.expect("it is read"), vec![]);
        while let Some(rows) = difference.next_part().await.expect("it is read") {
            all.extend(listed(&rows));
        }
        all
    })
}

fn orders(weights: std::ops::Range<i64>) -> impl Strategy<Value = Vec<(Order, i64)>> {
    prop::collection::vec(((0i64..3, 0i64..8, 0i32..2, 0i64..2), weights), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn what_is_counted_and_the_difference_are_the_databases_rows(database in orders(1..2), counted in orders(-2..3)) {
        let all = ComparedRows { deleted_keys: Arc::default(), from: i64::MIN, shard: None, part: None };
        let found = compared(all, &[], [&database, &counted]);
        prop_assert_eq!(summed(found.iter().copied()).len(), found.len(), "no row is named twice, or for nothing");
        prop_assert_eq!(summed(counted.into_iter().chain(found)), summed(database));
    }

    #[test]
    fn a_part_has_whole_merchants_or_at_least_whole_keys(database in orders(1..2), counted in orders(1..2), most in 1usize..30) {
        let table = table("key = ['id']");
        let whole = between(&table, &database, &counted);
        let parts: Vec<_> = parts(&table, &whole, most).expect("it can be cut").iter().map(listed).collect();
        prop_assert_eq!(parts.concat(), listed(&whole));
        for pair in parts.windows(2) {
            let ((last, _), (next, _)) = (pair[0][pair[0].len() - 1], pair[1][0]);
            let of_shop = listed(&whole).iter().filter(|(order, _)| order.0 == last.0).count();
            prop_assert!(last.0 != next.0 || of_shop > most && last.1 != next.1, "{last:?} and {next:?} are apart");
        }
    }
}

#[test]
fn deleted_merchants_and_expired_days_are_no_difference_and_unreadable_rows_are_counted() {
    let rules =
        ComparedRows { deleted_keys: Arc::new(BTreeSet::from([Key::int(2)])), from: 50, shard: None, part: None };
    let database = [((2, 1, 60, 5), 1), ((1, 2, 49, 5), 1), ((1, 3, 50, 5), 1), ((1, 4, 60, 0), unreadable(1))];
    let found = compared(rules, &[unreadable(3)], [&database, &[((1, 5, 10, 5), 1)]]);
    assert_eq!((found[0], as_unreadable(found[1].1), found.len()), (((1, 3, 50, 5), 1), Some(-2), 2));
}

#[test]
fn unreadable_values_are_compared_column_by_column() {
    let all = ComparedRows { deleted_keys: Arc::default(), from: i64::MIN, shard: None, part: None };
    let [third, fourth] = [2, 3].map(|column| UnreadablePart::Value { column });
    let database = [((1, 4, 60, 0), 1), ((1, 4, 60, 0), fourth.mark(1))];
    let found = compared(all, &[third.mark(1)], [&database, &database[..1]]);
    assert_eq!(Vec::from_iter(found.iter().map(|(_, weight)| *weight)), [third.mark(-1), fourth.mark(1)]);
}

#[test]
fn an_old_row_is_not_archived_while_the_database_has_it_with_an_unreadable_value() {
    let keyed = table("key = ['id']\narchived_after_days = 30");
    let counted = [((1, 1, 10, 0), 1), ((1, 2, 10, 5), 1)];
    assert_eq!(listed(&between(&keyed, &[((1, 1, 10, 0), unreadable(1))], &counted)), [((1, 1, 10, 0), -1)]);
}

#[test]
fn an_old_row_stays_unless_the_database_has_another_version_of_it() {
    let keyed = table("key = ['id']\narchived_after_days = 30");
    let counted = [((1, 1, 10, 5), 1), ((1, 2, 10, 5), 1), ((1, 3, 10, 5), 2), ((1, 4, 90, 5), 1)];
    let database = [((1, 2, 10, 6), 1), ((1, 3, 10, 5), 1)];
    let found = between(&keyed, &database, &counted);
    let wanted = [((1, 2, 10, 5), -1), ((1, 2, 10, 6), 1), ((1, 3, 10, 5), -1), ((1, 4, 90, 5), -1)];
    assert_eq!((listed(&found), counts(&found)), (wanted.to_vec(), (1, 3)));
    assert_eq!(described(&keyed, &found, 1).expect("they can be shown"), ["shop=1, id=2: had other values"]);
}

#[test]
fn i1_an_archived_row_is_ambiguous_if_a_skipped_update_may_be_its_own() {
    let keyed = table("key = ['id']\narchived_after_days = 30");
    let counted = [batch(&keyed, &[((1, 1, 10, 5), 1), ((1, 2, 20, 5), 1), ((1, 3, 90, 5), 1)])];
    let database = [batch(&keyed, &[((1, 2, 20, 6), 1)])];
    let is_ambiguous = |day| {
        let mut archived = ArchivingRule::new(DAY_100_US, UnsettledInserts::default());
        archived.skipped.add_update(Some(day), Some(day));
        difference(&keyed, (&database, &counted), &archived).expect("they can be compared").is_ambiguous
    };
    assert_eq!([10, 20, 90].map(is_ambiguous), [true, false, false]);
}

#[test]
fn i1_a_skipped_write_may_hide_an_archived_row_if_it_makes_an_old_one_or_has_no_time() {
    let keyed = table("key = ['id']\narchived_after_days = 30");
    let may_hide = |skip: &dyn Fn(&mut SkippedWrites)| {
        let (mut of_cut, mut all) = (SkippedWrites::default(), SkippedWrites::default());
        skip(&mut of_cut);
        all.unite(&of_cut);
        all.may_hide_archived_row(&keyed.history, DAY_100_US)
    };
    assert_eq!([Some(10), Some(90), None].map(|day| may_hide(&|it| it.add_insert(day))), [true, false, false]);
    assert_eq!([Some(10), Some(90), None].map(|day| may_hide(&|it| it.add_update(day, Some(10)))), [false, true, true]);
    assert!(may_hide(&SkippedWrites::add_of_any_time));
}

#[test]
fn an_old_row_is_taken_back_only_for_one_that_takes_its_place() {
    let table = table("key = ['id']\narchived_after_days = 30");
    let (old, shard) = ((1, 1, 10, 5), (1, 1, 20, 5));
    // What is counted, what the database has, and what stays besides.
    let cases: [(&str, Orders<'_>, Orders<'_>, Orders<'_>); 7] = [
        ("its id is used again", &[old], &[(1, 1, 99, 7)], &[old]),
        ("its id was used again", &[old, (1, 1, 99, 7)], &[(1, 1, 99, 8)], &[old]),
        ("another shard has its id", &[old, shard], &[(1, 1, 20, 6)], &[old]),
        ("it has another time", &[old], &[shard], &[]),
        ("another zone makes it young", &[(1, 1, 69, 5)], &[(1, 1, 70, 5)], &[]),
        ("it has another merchant", &[old, (3, 1, 10, 6)], &[(2, 1, 10, 5)], &[(3, 1, 10, 6)]),
        ("it was inserted again", &[old, (1, 1, 10, 6)], &[(1, 1, 10, 6)], &[]),
    ];
    let once = |orders: &[Order]| orders.iter().map(|order| (*order, 1)).collect::<Vec<_>>();
    for (case, counted, database, archived) in cases {
        let corrected = [once(counted), listed(&between(&table, &once(database), &once(counted)))].concat();
        assert_eq!(summed(corrected), summed(once(&[database, archived].concat())), "{case}");
    }
}

#[test]
fn only_keys_that_the_database_lacks_are_removals() {
    let table = table("key = ['id']");
    let (changed, new) = (((1, 1, 10, 6), 1), ((1, 3, 10, 5), 1));
    let whole = between(&table, &[changed, new], &[((1, 1, 10, 5), 1), ((1, 2, 10, 5), 2)]);
    let (rows, removals) = split_removals(&table, &whole).expect("it has these columns");
    assert_eq!(listed(&rows), [((1, 1, 10, 5), -1), changed, new]);
    assert_eq!(listed(&removals), [((1, 2, 10, 5), -2)]);
}

#[test]
fn changes_after_the_snapshot_are_undone_once_however_mq_has_them() {
    let (table, partition) = (table("key = ['id']"), PartitionId(0));
    let source = SourceId::Stream { name: "db/shop.orders".into(), incarnation: 1 };
    let published = |from: u128, at: u128, to: u128| {
        let rows = at_position(&table, (partition, &batch(&table, &[((1, at as i64, 0, 0), 1)])), Position(at));
        let mut cutter = BatchCutter::new(vec![(source.clone(), table.clone(), Position(from))], 1, 0);
        cutter.cut(0, Position(to), 1, vec![vec![rows.expect("rows")]], false).remove(0).batch
    };
    let mut later = LaterChanges::within(source.clone(), &[Span::new(Position(10), Position(40))]);
    let mut undone = Vec::new();
    for (from, at, to) in [(0, 10, 12), (20, 25, 30), (20, 25, 28), (30, 41, 50), (12, 20, 20)] {
        assert!(!later.is_complete());
        undone.extend(later.undo(&table, &published(from, at, to)).expect("it can be read").iter().flat_map(listed));
    }
    assert!(later.is_complete());
    assert_eq!(undone, [((1, 25, 0, 0), -1), ((1, 20, 0, 0), -1)]);
}
