//! Sorts rows, for `order by … limit … offset …`.
//!
//! Invariant: rows with equal keys keep their order, so an answer is the same each time.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Decimal256Type, i256};
use holdfast_model::collation::Collation;

use super::codes;
use super::long_texts::LongTexts;

/// The direction of one sort key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SortOrder {
    pub descending: bool,
    pub nulls_first: bool,
    pub collation: Collation,
}

/// `limit` and `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slice {
    pub offset: usize,
    pub limit: Option<usize>,
}

impl Slice {
    /// How many of the sorted rows are needed, from the first on; `usize::MAX`: all.
    pub fn end(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| self.offset.saturating_add(limit))
    }
}

enum Key<'a> {
    Codes(Vec<i128>),
    Texts(&'a StringArray),
    Wide(&'a [i256]),
}

struct SortColumn<'a> {
    key: Key<'a>,
    nulls: Option<NullBuffer>,
    direction: SortOrder,
}

impl<'a> SortColumn<'a> {
    fn new(array: &'a ArrayRef, direction: SortOrder) -> Self {
        let key = match array.data_type() {
            DataType::Utf8 => Key::Texts(array.as_string()),
            DataType::Decimal256(..) => Key::Wide(array.as_primitive::<Decimal256Type>().values()),
            _ => {
                let mut values = Vec::new();
                codes::encode(array, &mut LongTexts::default(), &mut values);
                Key::Codes(values)
            }
        };
        Self { key, nulls: array.logical_nulls().filter(|nulls| nulls.null_count() > 0), direction }
    }

    #[inline]
    fn compare(&self, a: usize, b: usize) -> Ordering {
        if let Some(nulls) = &self.nulls {
            let null_order = match (nulls.is_null(a), nulls.is_null(b)) {
                (true, true) => return Ordering::Equal,
                (true, false) => Some(Ordering::Less),
                (false, true) => Some(Ordering::Greater),
                (false, false) => None,
            };
            if let Some(order) = null_order {
                return if self.direction.nulls_first { order } else { order.reverse() };
            }
        }
        let order = match &self.key {
            Key::Codes(values) => values[a].cmp(&values[b]),
            Key::Texts(texts) => self.direction.collation.compare(texts.value(a), texts.value(b)),
            Key::Wide(values) => values[a].cmp(&values[b]),
        };
        if self.direction.descending { order.reverse() } else { order }
    }
}

/// For picking one of the values: of texts that the collation takes for equal, their bytes decide.
pub fn without_ties(values: ArrayRef, descending: bool, collation: Collation) -> Vec<(ArrayRef, SortOrder)> {
    let all = [collation].into_iter().filter(|it| !it.is_bytes()).chain([Collation::Bytes]);
    all.map(|collation| (values.clone(), SortOrder { descending, nulls_first: false, collation })).collect()
}

/// Compares rows by their sort keys.
pub struct RowComparator<'a>(Vec<SortColumn<'a>>);

impl<'a> RowComparator<'a> {
    pub fn new(keys: &'a [(ArrayRef, SortOrder)]) -> Self {
        Self(keys.iter().map(|(array, direction)| SortColumn::new(array, *direction)).collect())
    }

    #[inline]
    pub fn compare(&self, a: u32, b: u32) -> Ordering {
        let mut orders = self.0.iter().map(|column| column.compare(a as usize, b as usize));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}

/// The indexes of the rows in the slice, in order. Without `keys`, rows keep their order.
pub fn sorted_rows(keys: &[(ArrayRef, SortOrder)], rows: usize, slice: Slice) -> Vec<u32> {
    let mut indexes: Vec<u32> = (0..rows as u32).collect();
    let end = slice.end().min(rows);
    if !keys.is_empty() && end > 0 {
        let order = RowComparator::new(keys);
        let compare = |a: &u32, b: &u32| order.compare(*a, *b).then(a.cmp(b));
        if end < rows {
            indexes.select_nth_unstable_by(end - 1, compare);
            indexes.truncate(end);
        }
        indexes.sort_unstable_by(compare);
    }
    indexes.truncate(end);
    indexes.drain(..slice.offset.min(indexes.len()));
    indexes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use arrow::array::Int64Array;
    use proptest::prelude::*;

    fn direction() -> impl Strategy<Value = SortOrder> {
        (any::<bool>(), any::<bool>()).prop_map(|(descending, nulls_first)| SortOrder {
            descending,
            nulls_first,
            ..SortOrder::default()
        })
    }

    /// The simplest comparison of optional values.
    fn compare<T: Ord>(a: &Option<T>, b: &Option<T>, direction: SortOrder) -> Ordering {
        match (a, b) {
            (None, None) => Ordering::Equal,
            (None, _) if direction.nulls_first => Ordering::Less,
            (None, _) => Ordering::Greater,
            (_, None) => compare(b, a, direction).reverse(),
            (Some(a), Some(b)) if direction.descending => b.cmp(a),
            (Some(a), Some(b)) => a.cmp(b),
        }
    }

    proptest! {
        #[test]
        fn rows_are_ordered_as_a_stable_sort_orders_them(
            rows in prop::collection::vec((prop::option::of(-3i64..3), prop::option::of("[a-c]{0,2}")), 0..40),
            (first, second) in (direction(), direction()),
            (offset, limit) in (0usize..10, prop::option::of(0usize..50)),
        ) {
            let ints: Int64Array = rows.iter().map(|row| row.0).collect();
            let texts: StringArray = rows.iter().map(|row| row.1.as_deref()).collect();
            let keys = [(Arc::new(ints) as ArrayRef, first), (Arc::new(texts) as ArrayRef, second)];
            let found = sorted_rows(&keys, rows.len(), Slice { offset, limit });
            let mut expected: Vec<u32> = (0..rows.len() as u32).collect();
            expected.sort_by(|a, b| {
                let (a, b) = (&rows[*a as usize], &rows[*b as usize]);
                compare(&a.0, &b.0, first).then_with(|| compare(&a.1, &b.1, second))
            });
            let expected: Vec<u32> = expected.into_iter().skip(offset).take(limit.unwrap_or(usize::MAX)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
