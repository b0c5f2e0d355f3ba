use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use proptest::prelude::*;

use super::counting::ROWS_AT_ONCE;
use super::*;
use crate::sample::{self, Change};

fn apply(catalog: &Catalog, fold: &mut Fold, changes: &[Change]) {
    let rows = sample::rows(catalog, changes);
    let weights: Vec<i64> = changes.iter().map(|change| change.weight).collect();
    fold.apply(&sample::table(catalog), &rows, Some(&weights)).expect("these rows evaluate");
}

fn blocks(fold: &mut Fold) -> Vec<(BlockKey, Bytes)> {
    let mut names: Vec<BlockKey> = fold.blocks().collect();
    names.sort();
    let encoded = fold.encode(&names);
    names.into_iter().zip(encoded).filter_map(|(name, rows)| Some((name, rows?))).collect()
}

fn read(catalog: &Catalog, fold: &mut Fold) -> std::collections::BTreeMap<sample::RowName, sample::RowValues> {
    let blocks = blocks(fold);
    sample::read(catalog, blocks.iter().map(|(key, rows)| (key, rows)))
}

#[test]
fn a_row_whose_last_source_row_is_taken_away_is_gone_and_its_memory_is_used_again() {
    let catalog = sample::catalog();
    let mut fold = Fold::new(&catalog);
    let change = Change::simple(1, 500);
    apply(&catalog, &mut fold, std::slice::from_ref(&change));
    assert_eq!(fold.settle().len(), 2, "an hour's and a day's block");
    assert_eq!((fold.rows(), fold.groups()), (2, 1));
    apply(&catalog, &mut fold, &[Change { weight: -1, ..change }]);
    let gone = fold.settle();
    assert_eq!(fold.encode(gone.iter().map(|block| &block.name)), [None, None]);
    assert_eq!((fold.rows(), fold.groups(), fold.blocks().count()), (0, 0, 0));
    let before = fold.bytes();
    for merchant in 0..100 {
        apply(&catalog, &mut fold, &[Change::simple(merchant, 1)]);
        apply(&catalog, &mut fold, &[Change { weight: -1, ..Change::simple(merchant, 1) }]);
        fold.settle();
    }
    assert_eq!(fold.bytes(), before, "groups that come and go cost nothing");
}

#[test]
fn a_group_whose_weights_cancel_but_not_its_values_is_kept_until_they_do() {
    let catalog = sample::catalog();
    let mut fold = Fold::new(&catalog);
    let (lost, new) = (Change::simple(1, 500), Change::simple(1, 700));
    // The −1 of a row comes before its +1.
    apply(&catalog, &mut fold, &[Change { weight: -1, ..lost.clone() }, new.clone()]);
    fold.settle();
    assert!(read(&catalog, &mut fold).is_empty());
    apply(&catalog, &mut fold, &[lost]);
    assert_eq!(read(&catalog, &mut fold), sample::truth(&catalog, [&new]));
}

#[test]
fn a_batch_that_is_counted_in_several_steps_is_counted_completely() {
    let catalog = sample::catalog();
    let mut fold = Fold::new(&catalog);
    let changes: Vec<Change> = (0..2 * ROWS_AT_ONCE as u64 + 7).map(Change::arbitrary).collect();
    apply(&catalog, &mut fold, &changes);
    assert_eq!(read(&catalog, &mut fold), sample::truth(&catalog, &changes));
}

#[test]
fn a_large_block_is_encoded_once_for_each_change() {
    let catalog = sample::catalog();
    let mut fold = Fold::new(&catalog);
    let in_hour =
        |hour: i64| Change { at_us: Some(1_795_341_600_000_000 + hour * 3_600_000_000), ..Change::simple(1, 5) };
    let changes = [0, 1, 1, 2].map(in_hour);
    apply(&catalog, &mut fold, &changes[..2]);
    fold.settle();
    let (first, again) = (blocks(&mut fold), blocks(&mut fold));
    assert_eq!(first.iter().zip(&again).filter(|(one, other)| one.1.as_ptr() == other.1.as_ptr()).count(), 1);
    apply(&catalog, &mut fold, &changes[2..3]);
    assert_eq!(read(&catalog, &mut fold), sample::truth(&catalog, &changes[..3]));
    apply(&catalog, &mut fold, &changes[3..]);
    fold.settle();
    assert_eq!(read(&catalog, &mut fold), sample::truth(&catalog, &changes));
    first.iter().for_each(|(name, _)| fold.take_out(name.table, [(name.day, name.key.clone())].iter()));
    assert_eq!(fold.encode(first.iter().map(|(name, _)| name)), [None, None]);
}

#[test]
fn deleted_rows_of_a_large_block_are_freed_in_few_walks() {
    let catalog = sample::catalog_of(&sample::METRIC.replace("\"channel\"", "\"buyer_id\"").replace("\"hour\", ", ""));
    let mut fold = Fold::new(&catalog);
    let order = |buyer, weight| Change { buyer: Some(buyer), weight, ..Change::simple(1, 5) };
    apply(&catalog, &mut fold, &(0..800).map(|buyer| order(buyer, 1)).collect::<Vec<_>>());
    assert_eq!(fold.settle_with_rows(100)[0].rows, None);
    let mut walks = 0;
    for buyer in 0..500 {
        apply(&catalog, &mut fold, &[order(buyer, -1), order(buyer + 800, 1)]);
        assert!(fold.settle_with_rows(100)[0].rows.as_ref().is_some_and(|rows| rows.bytes() < 1_200));
        assert!(fold.rows() < 920);
        walks += usize::from(fold.rows() == 800);
    }
    assert_eq!(walks, 4);
    fold.mark_changed(catalog.metric_tables()[0].id);
    assert_eq!((fold.settle_with_rows(100).remove(0).rows, fold.rows()), (None, 800));
}

#[test]
fn days_begin_at_the_midnight_of_each_rows_own_zone() {
    let metric = "name = 'own'\ntable = 'orders'\nselect = ['count(*) as n']\nwindows = ['day']\nzone_by = 'channel'";
    let catalog = sample::catalog_of(metric);
    let (table, id) = (sample::table(&catalog), catalog.metric_tables()[0].id);
    // 2026-11-22 20:30 UTC: already the 23rd in Shanghai, and still the 22nd in New York and Berlin.
    let change = Change { at_us: Some(1_795_379_400_000_000), ..Change::simple(1, 5) };
    let rows = |zones: &[Option<&str>]| {
        let rows = sample::rows(&catalog, &vec![change.clone(); zones.len()]);
        let (schema, mut columns, _) = rows.into_parts();
        columns[table.column("channel").expect("a column")] = Arc::new(StringArray::from(zones.to_vec()));
        RecordBatch::try_new(schema, columns).expect("the same types")
    };
    let mut fold = Fold::new(&catalog);
    fold.apply(&table, &rows(&[Some("Asia/Shanghai"), Some("America/New_York"), None]), None).expect("known zones");
    let mut names: Vec<BlockKey> = fold.blocks().collect();
    names.sort_unstable();
    let counts = names.iter().zip(fold.encode(&names)).map(|(name, rows)| {
        let schema = &catalog.metric_tables()[0].schema;
        let rows = holdfast_model::rows::decode_rows(schema, &rows.expect("it has rows")).expect("rows");
        (name.table, name.day, rows.column(2).as_primitive::<Int64Type>().value(0))
    });
    assert_eq!(counts.collect::<Vec<_>>(), [(id, 20_779, 2), (id, 20_780, 1)]);
    let failure = fold.apply(&table, &rows(&[Some("Asia/Atlantis")]), None).expect_err("there is no such zone");
    assert!(failure.error.to_string().contains("Asia/Atlantis"), "{failure:?}");
}

proptest! {
    /// I3: however rows are cut and ordered, the fold is the sum over them; so is a fold restored in between.
    #[test]
    fn i3_the_fold_of_rows_in_any_order_equals_a_naive_recomputation(
        seeds in prop::collection::vec(any::<u64>(), 1..200),
        cuts in prop::collection::vec(1usize..40, 1..20),
        restore_at in 0usize..20,
    ) {
        let catalog = sample::catalog();
        let changes: Vec<Change> = seeds.iter().map(|seed| Change::arbitrary(*seed)).collect();
        let mut fold = Fold::new(&catalog);
        let mut rest = &changes[..];
        for (step, cut) in cuts.iter().cycle().enumerate() {
            if rest.is_empty() {
                break;
            }
            let (now, later) = rest.split_at((*cut).min(rest.len()));
            apply(&catalog, &mut fold, now);
            rest = later;
            if step % 3 == 0 {
                fold.settle();
            }
            if step == restore_at {
                let bytes = holdfast_model::codec::encode(&fold.snapshot());
                let snapshot = holdfast_model::codec::decode("fold", &bytes).expect("it was just encoded");
                let tables = fold.tables();
                fold = Fold::restore(&catalog, snapshot, &tables, &[]).expect("it is whole").0;
            }
        }
        prop_assert_eq!(read(&catalog, &mut fold), sample::truth(&catalog, &changes));
    }

    /// I6: only what changed is dirty, however often it changed.
    #[test]
    fn i6_dirty_blocks_are_the_blocks_that_changed(seeds in prop::collection::vec(any::<u64>(), 1..100)) {
        let catalog = sample::catalog();
        let mut fold = Fold::new(&catalog);
        let changes: Vec<Change> = seeds.iter().map(|seed| Change::arbitrary(*seed)).collect();
        apply(&catalog, &mut fold, &changes);
        fold.settle();
        prop_assert!(fold.settle().is_empty());
        let before = read(&catalog, &mut fold);
        apply(&catalog, &mut fold, &changes[..1]);
        apply(&catalog, &mut fold, &changes[..1]);
        let dirty = fold.settle();
        let counted = changes[0].paid && changes[0].at_us.is_some();
        prop_assert_eq!(dirty.len(), if counted { 2 } else { 0 });
        let mut after = read(&catalog, &mut fold);
        after.retain(|name, values| before.get(name) != Some(values));
        prop_assert!(after.len() <= dirty.len(), "one row in each dirty block: {:?}", after);
    }
}
