//! Adds up rows of a file for a query that needs only their sums. Pure.
//!
//! Invariant: each group has the sums that its rows had, and groups stand in the order of their first rows. A sum of only nulls is null.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ArrowNativeTypeOp, AsArray, PrimitiveArray, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Int64Type};
use arrow::row::{RowConverter, SortField};
use hashbrown::HashMap;

/// One row for all that are equal outside the columns `summed`. `None`: a sum does not fit its column, or would not be exact.
pub fn totals(rows: &RecordBatch, summed: &[usize]) -> Option<RecordBatch> {
    let columns = || rows.columns().iter().enumerate();
    let keys = columns().filter(|(place, column)| !summed.contains(place) && !column.data_type().is_null());
    let keys: Vec<ArrayRef> = keys.map(|(_, column)| column.clone()).collect();
    let (ids, first_rows) = match keys.as_slice() {
        [] => group_ids(std::iter::repeat_n((), rows.num_rows())),
        [key] if *key.data_type() == DataType::Int64 => group_ids(key.as_primitive::<Int64Type>().iter()),
        _ => {
            let fields = keys.iter().map(|key| SortField::new(key.data_type().clone())).collect();
            group_ids(RowConverter::new(fields).ok()?.convert_columns(&keys).ok()?.iter())
        }
    };
    let column = |(place, column): (usize, &ArrayRef)| -> Option<ArrayRef> {
        match column.data_type() {
            _ if !summed.contains(&place) => take(column, &first_rows, None).ok(),
            DataType::Int64 => Some(Arc::new(sums::<Int64Type>(column, &ids, first_rows.len())?)),
            DataType::Decimal128(precision, _) => {
                let sums = sums::<Decimal128Type>(column, &ids, first_rows.len())?;
                sums.validate_decimal_precision(*precision).ok()?;
                Some(Arc::new(sums))
            }
            _ => None,
        }
    };
    RecordBatch::try_new(rows.schema(), columns().map(column).collect::<Option<_>>()?).ok()
}

/// The group of each row, and the first row of each group.
fn group_ids<K: std::hash::Hash + Eq>(keys: impl Iterator<Item = K>) -> (Vec<u32>, UInt32Array) {
    let (mut known, mut first_rows) = (HashMap::new(), Vec::new());
    let id = |(key, row)| {
        *known.entry(key).or_insert_with(|| {
            first_rows.push(row);
            first_rows.len() as u32 - 1
        })
    };
    (keys.zip(0u32..).map(id).collect(), first_rows.into())
}

fn sums<T: ArrowPrimitiveType>(column: &ArrayRef, ids: &[u32], groups: usize) -> Option<PrimitiveArray<T>> {
    let mut sums: Vec<Option<T::Native>> = vec![None; groups];
    for (value, id) in column.as_primitive::<T>().iter().zip(ids) {
        let (Some(value), sum) = (value, &mut sums[*id as usize]) else { continue };
        *sum = Some(sum.unwrap_or_default().add_checked(value).ok()?);
    }
    Some(PrimitiveArray::from_iter(sums).with_data_type(column.data_type().clone()))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Decimal128Array, Float64Array, Int64Array, StringArray};

    use super::*;

    fn batch(keys: Vec<Option<&str>>, values: impl Array + 'static) -> RecordBatch {
        let keys: ArrayRef = Arc::new(StringArray::from(keys));
        RecordBatch::try_from_iter([("key", keys), ("value", Arc::new(values))]).expect("one length")
    }

    #[test]
    fn null_keys_are_one_group_and_null_values_add_nothing() {
        let values = Int64Array::from(vec![Some(1), None, Some(2), None, Some(-1)]);
        let rows = batch(vec![Some("b"), None, None, Some(""), Some("b")], values);
        let expected = batch(vec![Some("b"), None, Some("")], Int64Array::from(vec![Some(0), Some(2), None]));
        assert_eq!(totals(&rows, &[1]), Some(expected));
    }

    #[test]
    fn sums_that_would_overflow_or_round_are_left_to_the_query() {
        let narrow = Decimal128Array::from(vec![99, 1]).with_precision_and_scale(2, 0).expect("a type");
        assert_eq!(totals(&batch(vec![None; 2], narrow), &[1]), None);
        assert_eq!(totals(&batch(vec![None; 2], Int64Array::from(vec![i64::MAX, 1])), &[1]), None);
        assert_eq!(totals(&batch(vec![None; 2], Float64Array::from(vec![0.1, 0.2])), &[1]), None);
    }
}
