//! Differences between blocks, compared with maps of rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::Int64Type;
use holdfast_model::window::{Calendar, DAY_US};
use proptest::prelude::*;

use super::*;

/// Day, key and group.
type RowName = (i64, i64, Option<i64>);
/// Rows by name; each with its value.
type Rows = BTreeMap<RowName, Option<i64>>;

/// `is_turned`: the rows of a block in the opposite order.
fn blocks(rows: &Rows, is_turned: bool) -> SortedBlocks {
    let mut rows: Vec<_> = rows.iter().collect();
    if is_turned {
        rows.reverse();
        rows.sort_by_key(|((day, key, _), _)| (*day, *key));
    }
    let numbers = |number: fn(&(&RowName, &Option<i64>)) -> Option<i64>| {
        Arc::new(rows.iter().map(number).collect::<Int64Array>()) as ArrayRef
    };
    let starts = TimestampMicrosecondArray::from_iter_values(rows.iter().map(|((day, ..), _)| day * DAY_US));
    let columns = [
        ("window_start", Arc::new(starts) as ArrayRef, false),
        ("key", numbers(|((_, key, _), _)| Some(*key)), false),
        ("group", numbers(|((_, _, group), _)| *group), true),
        ("value", numbers(|(_, value)| **value), true),
    ];
    let batch = RecordBatch::try_from_iter_with_nullable(columns).expect("columns of one length");
    SortedBlocks::new(batch, &Calendar::utc()).expect("in order")
}

fn row(rows: &RecordBatch, row: usize) -> (RowName, Option<i64>) {
    let number = |column: usize| {
        let column = rows.column(column).as_primitive::<Int64Type>();
        column.is_valid(row).then(|| column.value(row))
    };
    let TypedColumn::Timestamp(starts) = TypedColumn::of(rows.column(0)).expect("known") else { panic!("a time") };
    ((starts.value(row) / DAY_US, number(1).expect("a key"), number(2)), number(3))
}

fn rows() -> impl Strategy<Value = Rows> {
    let number = || prop::option::of(0i64..4);
    prop::collection::btree_map((0i64..3, 0i64..3, number()), number(), 0..30)
}

proptest! {
    #[test]
    fn only_rows_that_differ_are_named(old in rows(), new in rows(), is_turned in any::<bool>()) {
        let found = RowDifference::between(&blocks(&old, false), &blocks(&new, is_turned), 3).expect("one schema");
        let written: Rows = found.written.iter().map(|number| row(&found.new, *number)).collect();
        let gone: Vec<_> = found.gone.iter().map(|number| row(&found.old, *number).0).collect();
        let differs = |(name, value): &(&(i64, i64, Option<i64>), &Option<i64>)| old.get(name) != Some(value);
        prop_assert_eq!(&written, &new.iter().filter(differs).map(|(name, value)| (*name, *value)).collect::<Rows>());
        prop_assert_eq!(written.len(), found.written.len());
        let expected: Vec<_> = old.keys().filter(|name| !new.contains_key(name)).copied().collect();
        prop_assert_eq!(gone, expected);
    }
}
