//! Blocks in batches, compared with a map of blocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, StringArray, TimestampMicrosecondArray};
use holdfast_model::window::DAY_US;
use proptest::prelude::*;

use super::*;
use crate::cold::block_search::Wanted;

/// Blocks by day and key, each with its numbers.
type Blocks = BTreeMap<(Day, i64), Vec<i64>>;

fn batch(blocks: &Blocks) -> RecordBatch {
    let rows = || blocks.iter().flat_map(|(place, values)| values.iter().map(move |value| (place, *value)));
    let starts = rows().map(|((day, _), value)| i64::from(*day) * DAY_US + value % 24 * (DAY_US / 24));
    RecordBatch::try_from_iter([
        ("window_start", Arc::new(TimestampMicrosecondArray::from_iter_values(starts)) as ArrayRef),
        ("key", Arc::new(Int64Array::from_iter_values(rows().map(|((_, key), _)| *key)))),
        ("value", Arc::new(Int64Array::from_iter_values(rows().map(|(_, value)| value)))),
    ])
    .expect("columns of one length")
}

fn block_rows(blocks: &Blocks) -> SortedBlocks {
    SortedBlocks::new(batch(blocks), &Calendar::utc()).expect("in order")
}

fn values(rows: &SortedBlocks) -> Blocks {
    let column = rows.rows.column(2).as_primitive::<Int64Type>().values();
    let block = |run: &BlockRun| {
        let holdfast_model::id::KeyValue::Int(key) = run.place.1.value() else { panic!("an int") };
        ((run.place.0, key), column[run.rows.clone()].to_vec())
    };
    rows.runs.iter().map(block).collect()
}

fn blocks() -> impl Strategy<Value = Blocks> {
    prop::collection::btree_map((-2..5, -3i64..3), prop::collection::vec(0i64..99, 1..5), 0..20)
}

proptest! {
    #[test]
    fn new_blocks_take_the_place_of_old_ones_and_removed_ones_are_gone(
        old in blocks(), new in blocks(), removed in prop::collection::btree_set((-2..5, -3i64..3), 0..9),
    ) {
        let places: Vec<BlockPlace> = removed.iter().map(|(day, key)| (*day, Key::int(*key))).collect();
        let merged = block_rows(&old).replaced(&block_rows(&new), &places).expect("one schema");
        let mut expected = old;
        expected.retain(|place, _| !removed.contains(place));
        expected.extend(new);
        prop_assert_eq!(values(&merged), expected.clone());
        prop_assert_eq!(&merged.runs, &block_rows(&expected).runs);
    }

    #[test]
    fn parts_are_whole_blocks_in_order_and_not_much_larger_than_asked(blocks in blocks(), most in 1usize..20) {
        let parts = block_rows(&blocks).cut(most);
        for part in &parts {
            prop_assert!(!part.runs.is_empty() && (part.rows.num_rows() <= most || part.runs.len() == 1));
            prop_assert_eq!(&SortedBlocks::new(part.rows.clone(), &Calendar::utc()).expect("in order").runs, &part.runs);
        }
        let together: Blocks = parts.iter().flat_map(values).collect();
        prop_assert_eq!(together, blocks);
    }

    #[test]
    fn wanted_rows_are_those_of_the_days_and_keys_without_what_is_left_out(
        blocks in blocks(), from in -3..5, keys in prop::option::of(prop::collection::btree_set(-3i64..3, 0..4)),
        left_out in prop::collection::btree_set((-2..5, -3i64..3), 0..9),
    ) {
        let (rows, days) = (block_rows(&blocks), from..=from + 2);
        let places: Vec<BlockPlace> = left_out.iter().map(|(day, key)| (*day, Key::int(*key))).collect();
        let wanted_keys: Option<Vec<Key>> = keys.as_ref().map(|keys| keys.iter().map(|key| Key::int(*key)).collect());
        let wanted = Wanted { days: &days, keys: wanted_keys.as_deref(), left_out: &places };
        let ranges = wanted.find(rows.rows.column(0), rows.rows.column(1), &Calendar::utc()).expect("rows of a metric");
        let column = rows.rows.column(2).as_primitive::<Int64Type>().values();
        let found: Vec<i64> = ranges.iter().flat_map(|range| column[range.clone()].to_vec()).collect();
        let is_wanted = |(day, key): &(Day, i64)| {
            days.contains(day) && keys.as_ref().is_none_or(|keys| keys.contains(key)) && !left_out.contains(&(*day, *key))
        };
        let expected: Vec<i64> =
            blocks.iter().filter(|(place, _)| is_wanted(place)).flat_map(|(_, values)| values.clone()).collect();
        prop_assert_eq!(found, expected);
        prop_assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start), "few ranges: {:?}", ranges);
    }
}

#[test]
fn days_are_those_of_the_clusters_zone_and_keys_may_be_texts() {
    let calendar = Calendar::new("Asia/Shanghai").expect("a known zone");
    let starts = TimestampMicrosecondArray::from(vec![0, 15 * (DAY_US / 24), 16 * (DAY_US / 24)]);
    let keys = StringArray::from(vec!["ж", "ж", "ж"]);
    let rows = RecordBatch::try_from_iter([("window_start", Arc::new(starts) as ArrayRef), ("key", Arc::new(keys))]);
    let found = SortedBlocks::new(rows.expect("one length"), &calendar).expect("in order");
    assert_eq!(
        found.runs.iter().map(|run| (run.place.clone(), run.rows.clone())).collect::<Vec<_>>(),
        [((0, Key::text("ж")), 0..2), ((1, Key::text("ж")), 2..3),]
    );
}

#[test]
fn rows_out_of_order_are_refused() {
    let one = |day| batch(&[((day, 1), vec![1])].into());
    let rows = concat_batches(&one(1).schema(), &[one(2), one(1)]).expect("one schema");
    assert!(SortedBlocks::new(rows, &Calendar::utc()).is_err());
}

#[test]
fn days_that_have_changed_get_a_part_of_their_own_unless_the_rest_is_small() {
    let year: Blocks = (0..40).map(|day| ((day, 1), vec![7])).collect();
    let parts = |days: &[Day], piece_rows| {
        let changed: Vec<_> = days.iter().map(|day| (*day, Key::int(1))).collect();
        let parts = block_rows(&year).around(&changed, piece_rows);
        assert_eq!(parts.iter().flat_map(values).collect::<Blocks>(), year);
        Vec::from_iter(parts.iter().map(|part| part.runs.len()))
    };
    assert_eq!(parts(&[15], 10), [10, 10, 20]);
    assert_eq!(parts(&[-1, 22, 39], 10), [10, 10, 20]);
    assert_eq!(parts(&[39], 10), [30, 10]);
    assert_eq!(parts(&[39], 18), [40]);
}
