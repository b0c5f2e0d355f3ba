//! Rows as documents: ids, values, indices and requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray,
};
use proptest::prelude::*;
use serde_json::value::RawValue;

use super::*;

const VERSION: DocumentVersion = DocumentVersion { partition: PartitionId(3), number: 12 };

fn table(columns: &[&str]) -> DocumentTable {
    let fields = columns.iter().map(|name| format!(",\"{name}\":").into_bytes()).collect();
    DocumentTable {
        alias: "holdfast-gmv_day".into(),
        prefix: "holdfast".into(),
        identity: 3,
        fields,
        mappings: Map::new(),
    }
}

/// All rows as new ones.
fn written(rows: RecordBatch) -> RowDifference {
    let written = (0..rows.num_rows()).collect();
    RowDifference { old: rows.slice(0, 0), gone: Vec::new(), new: rows, written }
}

fn lines(requests: &[BulkActions]) -> Vec<String> {
    let texts = requests.iter().map(|request| String::from_utf8(request.body.clone()).expect("JSON"));
    texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect()
}

fn batch(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))
        .expect("columns of one length")
}

#[test]
fn a_document_has_all_values_of_its_row_in_full() {
    let start_us = 1_795_305_600_000_000;
    let decimals = Decimal128Array::from(vec![i128::from(i64::MIN) * 1_000_000_000_000, -5]);
    let rows = batch(vec![
        ("window_start", Arc::new(TimestampMicrosecondArray::from(vec![start_us; 2]))),
        ("merchant", Arc::new(Int64Array::from(vec![i64::MIN, 7]))),
        ("channel", Arc::new(StringArray::from(vec![None, Some("\"\\ \u{1}\n🦀")]))),
        ("gmv", Arc::new(decimals.with_precision_and_scale(38, 2).expect("they fit"))),
        ("rate", Arc::new(Float64Array::from(vec![f64::NAN, 0.1]))),
        ("is_new", Arc::new(BooleanArray::from(vec![Some(true), None]))),
        ("last", Arc::new(TimestampMicrosecondArray::from(vec![start_us - 1, i64::MAX]))),
        ("day", Arc::new(Date32Array::from(vec![-1, i32::MAX]))),
    ]);
    let table = table(&["window_start", "merchant", "channel", "gmv", "rate", "is_new", "last", "day"]);
    let lines = lines(&table.changes(&written(rows), VERSION).expect("known types"));
    assert_eq!(lines.len(), 4);
    let action = r#"{"index":{"_index":"holdfast-gmv_day-2026","_id":"1795305600-"#;
    assert!(lines[0].starts_with(action) && lines[0].ends_with(r#","version":12,"version_type":"external_gte"}}"#));
    let first =
        r#"{"@partition":3,"@version":12,"window_start":"2026-11-22T00:00:00Z","merchant":-9223372036854775808,"#;
    let rest = r#""gmv":-92233720368547758080000000000.00,"is_new":true,"last":"2026-11-21T23:59:59.999999Z","day":"1969-12-31"}"#;
    assert_eq!(lines[1], format!("{first}{rest}"));
    let second: BTreeMap<&str, &RawValue> = serde_json::from_str(&lines[3]).expect("JSON");
    assert_eq!(serde_json::from_str::<String>(second["channel"].get()).expect("a text"), "\"\\ \u{1}\n🦀");
    assert_eq!((second["gmv"].get(), second["rate"].get()), ("-0.05", "0.1"));
    // Far beyond a calendar's years.
    assert_eq!((second["last"].get(), second["day"].get()), ("9223372036854775", "9223372036854775"));
}

#[test]
fn documents_go_to_the_year_of_their_window() {
    let expected = [(0, "1970"), (-1, "1969"), (1_795_305_600_000_000, "2026"), (i64::MIN, "-262143")];
    for (us, name) in expected {
        assert_eq!(year(us), name);
    }
}

#[test]
fn requests_have_a_bounded_size() {
    let count = 9_000;
    let rows = batch(vec![
        ("window_start", Arc::new(TimestampMicrosecondArray::from(vec![0; count]))),
        ("merchant", Arc::new(Int64Array::from_iter_values(0..count as i64))),
        ("channel", Arc::new(StringArray::from(vec!["web"; count]))),
    ]);
    let requests =
        table(&["window_start", "merchant", "channel"]).changes(&written(rows), VERSION).expect("known types");
    assert!(requests.len() > 1 && requests.iter().all(|request| request.body.len() < REQUEST_BYTES + 1_000));
    assert_eq!(requests.iter().map(BulkActions::len).sum::<usize>(), count);
}

#[test]
fn elasticsearchs_own_names_are_not_used_for_columns() {
    assert_eq!((field_name("_id").as_str(), field_name("gmv").as_str()), ("@_id", "gmv"));
}

/// What names a row.
type Name = (i64, i64, Option<String>);

fn ids(names: &[Name]) -> Vec<String> {
    let rows = batch(vec![
        ("window_start", Arc::new(TimestampMicrosecondArray::from_iter_values(names.iter().map(|name| name.0)))),
        ("merchant", Arc::new(Int64Array::from_iter_values(names.iter().map(|name| name.1)))),
        ("channel", Arc::new(names.iter().map(|name| name.2.clone()).collect::<StringArray>())),
    ]);
    let requests =
        table(&["window_start", "merchant", "channel"]).changes(&written(rows), VERSION).expect("known types");
    let id = |line: &String| line.split("\"_id\":\"").nth(1).and_then(|rest| rest.split('"').next()).map(str::to_owned);
    lines(&requests).iter().step_by(2).map(|line| id(line).expect("an id")).collect()
}

proptest! {
    #[test]
    fn rows_have_one_id_if_and_only_if_they_have_one_name(
        names in prop::collection::vec((-2i64..2, 0i64..3, prop::option::of("[a\u{0}]{0,2}")), 1..40)
    ) {
        let ids = ids(&names);
        for (one, id) in names.iter().zip(&ids) {
            prop_assert!(id.len() < 60, "{id}");
            for (other, other_id) in names.iter().zip(&ids) {
                prop_assert_eq!(one == other, id == other_id);
            }
        }
    }

    #[test]
    fn decimals_keep_all_digits(value in any::<i128>(), scale in 0usize..=38) {
        let mut text = Vec::new();
        write_decimal(value, scale, &mut text);
        let text = String::from_utf8(text).expect("digits");
        prop_assert!(serde_json::from_str::<&RawValue>(&text).is_ok(), "{} is no number", text);
        prop_assert_eq!(text.split('.').nth(1).map_or(0, str::len), scale);
        prop_assert_eq!(text.replace('.', "").parse::<i128>().expect("digits"), value);
    }
}
