//! Rows as webhooks have them: nested, without their merchant, or with only what has changed.

use holdfast_model::receipt::RowsDigest;
use holdfast_model::rows::{Compression, encode_rows};

use super::tests::show_rows;
use super::*;

const CSV: BodyFormat = BodyFormat::Csv;
const JSON: BodyFormat = BodyFormat::Ndjson;

fn table() -> Arc<Table> {
    let config = r#"
        name = "charges"
        key = ["id"]
        partition_by = "shop"
        time = "day"
        [columns]
        id = { type = "text", from = "data.object.id" }
        shop = "int"
        cents = { type = "int", from = ["data.object.amount", "items.0.price"] }
        note = "text"
        day = "date"
        "#;
    Arc::new(Table::new(&toml::from_str(config).expect("a table")).expect("a consistent table"))
}

fn read(format: BodyFormat, options: RowOptions, slices: &[&str]) -> Result<Parsed, RowError> {
    let limits = RequestLimits { row_bytes: 200, rows: 1_000, decoded_bytes: 1 << 20 };
    let mut reader = RowReader::new(format, table(), 1, limits).in_mode(PushMode::of(&table())).with_options(options);
    slices.iter().try_for_each(|slice| reader.feed(slice.as_bytes()))?;
    reader.finish()
}

fn of_shop(is_partial: bool) -> RowOptions {
    let mut options = RowOptions::new(is_partial);
    options.set(&table(), "shop", "7").expect("it is a number");
    options
}

fn rows(format: BodyFormat, options: RowOptions, body: &str) -> Vec<String> {
    show_rows(&read(format, options, &[body]).expect("the rows are good").parts[0].rows)
}

#[test]
fn paths_lead_into_objects_and_arrays_and_an_event_never_lends_its_own_id() {
    let events = r#"{"id":"event","data":{"object":{"id":"a","amount":1250}},"type":"paid"}
        {"data":{"object":{"id":"b","amount":null}},"items":[{"price":5},{"price":6}]}
        {"id":"c","cents":3}
        {"data.object.id":"d","items":null}"#;
    assert_eq!(rows(JSON, of_shop(false), events), ["a|7|1250|~|~", "b|7|5|~|~", "c|7|3|~|~", "d|7|~|~|~"]);
    let parsed = read(JSON, of_shop(false), &[events]).expect("the rows are good");
    assert_eq!((parsed.left_out.columns, parsed.lacking), (vec!["type".into()], vec!["note".into(), "day".into()]));
    let other = read(JSON, of_shop(false), &[r#"{"id":"event","data":{"balance":5}}"#]).expect_err("it has no key");
    assert_eq!(other.column.as_deref(), Some("id"), "{other}");
}

#[test]
fn a_constant_fills_its_column_and_a_row_may_only_agree() {
    assert_eq!(rows(CSV, of_shop(false), "id,cents\na,1\n\"b\",2\n"), ["a|7|1|~|~", "b|7|2|~|~"]);
    assert_eq!(rows(CSV, of_shop(false), "id,shop\na,7\nb,\n"), ["a|7|~|~|~", "b|7|~|~|~"]);
    for (format, body) in [(CSV, "id,shop\na,8\n"), (JSON, "\n{\"id\":\"a\",\"shop\":8}")] {
        let error = read(format, of_shop(false), &[body]).expect_err("it is of another shop");
        assert_eq!((error.line, error.column.as_deref(), error.value.as_deref()), (2, Some("shop"), Some("8")));
    }
    for (name, value, cause) in
        [("store", "7", "columns are id, shop"), ("cents", "x", "whole"), ("shop", "7", "twice")]
    {
        let error = of_shop(false).set(&table(), name, value).expect_err(cause);
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_partial_update_keeps_what_it_leaves_out_and_empties_what_it_calls_null() {
    let expected = ["a|7|5|~|~|3", "b|7|~|0|2000-01-01|-5", "b|7|6|~|~|3", "c|7|~|~|~|-1"];
    assert_eq!(rows(CSV, of_shop(true), "_op,id,cents,note,day\n,a,5,,\n,b,6,NULL,\\N\ndelete,c,,,\n"), expected);
    let json = r#"{"id":"a","cents":5}
        {"_op":"update","id":"b","cents":6,"note":null,"day":null}
        {"_op":"delete","id":"c"}"#;
    assert_eq!(rows(JSON, of_shop(true), json), expected);
    let parsed = read(JSON, of_shop(true), &[json]).expect("the rows are good");
    assert_eq!((parsed.changes, parsed.untimed, parsed.lacking.len()), (3, 0, 0));
    let with_old_row = read(JSON, of_shop(true), &[r#"{"_op":"update","_before":{"id":"a"},"id":"b"}"#]);
    assert_eq!(with_old_row.expect_err("it is no partial one").column.as_deref(), Some("_before"));
}

#[test]
fn removals_lack_nothing() {
    for (format, body) in [(CSV, "_op,id\ndelete,a\n"), (JSON, r#"{"_op":"delete","id":"a"}"#)] {
        let parsed = read(format, of_shop(false), &[body]).expect("the rows are good");
        assert_eq!((parsed.untimed, parsed.lacking.len()), (0, 0));
    }
}

#[test]
fn a_body_has_one_digest_wherever_it_is_cut_and_in_every_release() {
    let line = |row| if row % 2 == 0 { format!("{row},{row},n,2026-11-22\n") } else { format!("{row},,,\n") };
    let body = format!("id,cents,note,day\n{}", String::from_iter((1..30).map(line)));
    let digest = |at: usize| {
        let parsed = read(CSV, of_shop(false), &[&body[..at], &body[at..]]).expect("the rows are good");
        RowsDigest::of(0, &encode_rows(&parsed.parts[0].rows, Compression::Lz4))
    };
    assert!((0..body.len()).all(|at| digest(at) == digest(0)));
    assert_eq!(
        digest(0),
        RowsDigest(1_498_992_172_365),
        "a retry after an upgrade would be refused: raise ENCODING in `receipt`"
    );
}
