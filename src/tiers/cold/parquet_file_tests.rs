//! Files of rows, read whole, in part, and damaged.

use arrow::array::{Array, Decimal128Array, Float64Array, Int64Array, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::DataType;
use holdfast_model::id::Key;
use holdfast_model::window::DAY_US;

use super::*;

/// Ten days of 300 keys, with two rows each.
fn rows() -> RecordBatch {
    let places = || (0..10i64).flat_map(|day| (0..300i64).flat_map(move |key| [(day, key), (day, key)]));
    let gmv =
        Decimal128Array::from_iter(places().map(|(day, key)| (key % 7 > 0).then_some(i128::from(day * key) << 70)));
    RecordBatch::try_from_iter_with_nullable([
        (
            "window_start",
            Arc::new(TimestampMicrosecondArray::from_iter_values(places().map(|(day, _)| day * DAY_US))) as ArrayRef,
            false,
        ),
        ("key", Arc::new(Int64Array::from_iter_values(places().map(|(_, key)| key))), false),
        ("gmv", Arc::new(gmv.with_precision_and_scale(38, 2).expect("they fit")), true),
        (
            "rate",
            Arc::new(Float64Array::from_iter(
                places().map(|(day, key)| (day > 0).then_some(if key == 5 { f64::NAN } else { -0.0 })),
            )),
            true,
        ),
        (
            "note",
            Arc::new(StringArray::from_iter(places().map(|(_, key)| (key % 3 > 0).then(|| format!("🦀{key}"))))),
            true,
        ),
    ])
    .expect("columns of one length")
}

fn bits(rows: &RecordBatch) -> Vec<arrow::array::ArrayData> {
    rows.columns().iter().map(|column| column.to_data()).collect()
}

#[test]
fn rows_come_back_as_they_were() {
    let rows = rows();
    let file = ParquetFile::open(encode(&rows).expect("plain rows"), &rows.schema()).expect("whole");
    let found = file.all().expect("whole");
    assert_eq!((found.schema(), bits(&found)), (rows.schema(), bits(&rows)));
    let few = file.columns(Columns::of([0, 2])).expect("whole");
    assert_eq!((few.column(2), few.column(3).data_type(), few.num_rows()), (rows.column(2), &DataType::Null, 6_000));
}

#[test]
fn wanted_rows_are_read_alone() {
    let rows = rows();
    let file = ParquetFile::open(encode(&rows).expect("plain rows"), &rows.schema()).expect("whole");
    let (days, keys, left_out) = (2..=4, [Key::int(7), Key::int(299)], [(3, Key::int(7))]);
    let wanted = Wanted { days: &days, keys: Some(&keys), left_out: &left_out };
    let found = file.rows(Columns::ALL, wanted, &Calendar::utc()).expect("whole");
    let row = |day: usize, key: usize| rows.slice((day * 300 + key) * 2, 2);
    let expected = concat_batches(&rows.schema(), &[row(2, 7), row(2, 299), row(3, 299), row(4, 7), row(4, 299)]);
    assert_eq!(bits(&found), bits(&expected.expect("one schema")));
    let none = Wanted { days: &(20..=30), keys: None, left_out: &[] };
    assert_eq!(file.rows(Columns::ALL, none, &Calendar::utc()).expect("whole").num_rows(), 0);
}

#[test]
fn other_columns_and_cut_files_are_refused() {
    let rows = rows();
    let bytes = encode(&rows).expect("plain rows");
    let other = rows.project(&[0, 1, 2, 4, 3]).expect("they exist").schema();
    assert!(ParquetFile::open(bytes.clone(), &other).is_err());
    for length in [0, 3, 100, bytes.len() / 2, bytes.len() - 1] {
        assert!(ParquetFile::open(bytes.slice(..length), &rows.schema()).is_err(), "{length} bytes");
    }
}
