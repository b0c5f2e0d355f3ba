//! Rows that replace those with their keys: what their senders may leave out, and what not.

use holdfast_model::schema::TableConfig;

use super::super::partitioned_rows::PushMode;
use super::tests::show_rows;
use super::*;

fn read(format: BodyFormat, body: &str) -> Result<Parsed, RowError> {
    read_with(Some("updated_at"), format, body)
}

fn read_with(version: Option<&str>, format: BodyFormat, body: &str) -> Result<Parsed, RowError> {
    let config: TableConfig = toml::from_str(
        r#"
        name = "orders"
        key = ["id"]
        partition_by = "shop"
        time = "paid_at"
        columns = { id = "int", shop = "text", amount = "int", paid_at = "timestamp", updated_at = "timestamp" }
        "#,
    )
    .expect("a table");
    let config = TableConfig { version: version.map(str::to_owned), ..config };
    let table = Arc::new(Table::new(&config).expect("a consistent table"));
    let limits = RequestLimits { row_bytes: 4_096, rows: 100, decoded_bytes: 1 << 20 };
    let mode = PushMode::Replace { latest: 1_800_000_000_000_000 };
    let mut reader = RowReader::new(format, table, 1, limits).in_mode(mode);
    reader.feed(body.as_bytes())?;
    reader.finish()
}

fn rows(format: BodyFormat, body: &str) -> Vec<String> {
    let parsed = read(format, body).expect("the rows are good");
    parsed.parts.iter().flat_map(|part| show_rows(&part.rows)).collect()
}

#[test]
fn a_removal_needs_the_key_alone_and_an_update_is_a_row() {
    let csv = "_op,id,shop,amount,updated_at\nupdate,1,a,5,2026-11-22\ndelete,2,a,,2026-11-23\n";
    let expected = ["1|a|5|~|2026-11-22T00:00:00|1", "2|a|~|~|2026-11-23T00:00:00|-1"];
    assert_eq!(rows(BodyFormat::Csv, csv), expected);
    let json = r#"{"_op":"update","id":1,"shop":"a","amount":5,"updated_at":"2026-11-22"}
        {"_op":"delete","id":2,"shop":"a","updated_at":"2026-11-23"}"#;
    assert_eq!(rows(BodyFormat::Ndjson, json), expected);
}

#[test]
fn with_versions_the_row_before_is_removed_only_where_it_has_another_key() {
    let moved = r#"{"_op":"update","_before":{"id":1,"shop":"a","updated_at":"2026-11-01"},"id":1,"shop":"b","updated_at":"2026-11-22"}"#;
    // With the version of the row that takes its place.
    assert_eq!(rows(BodyFormat::Ndjson, moved), ["1|b|~|~|2026-11-22T00:00:00|1", "1|a|~|~|2026-11-22T00:00:00|-1"]);
    let stayed = r#"{"_op":"update","_before":{"id":"1","shop":"a"},"id":1,"shop":"a","amount":7,"updated_at":null}"#;
    let parsed = read(BodyFormat::Ndjson, stayed).expect("the rows are good");
    assert_eq!((parsed.changes, show_rows(&parsed.parts[0].rows)), (1, vec!["1|a|7|~|~".to_owned()]));
}

#[test]
fn rows_without_their_version_or_with_one_of_next_year_are_refused_with_the_line() {
    let error = |format, body| read(format, body).expect_err("it is refused");
    let csv = "id,shop,updated_at\n1,a,2026-11-22\n2,a,2029-11-22\n";
    let ahead = error(BodyFormat::Csv, csv);
    assert_eq!((ahead.line, ahead.column.as_deref()), (3, Some("updated_at")), "{ahead}");
    assert!(ahead.message.contains("no later row could replace this one"), "{ahead}");
    let lacking = [error(BodyFormat::Csv, "id,shop\n1,a\n"), error(BodyFormat::Ndjson, r#"{"id":1,"shop":"a"}"#)];
    assert!(lacking.iter().all(|error| error.column.as_deref() == Some("updated_at")), "{lacking:?}");
}

#[test]
fn without_versions_an_update_keeps_its_old_row_and_is_one_row_for_the_limit() {
    let update = |shop| {
        format!(r#"{{"_op":"update","_before":{{"id":1,"shop":"a","amount":5}},"id":1,"shop":"{shop}","amount":7}}"#)
    };
    let read = |lines: &[String]| read_with(None, BodyFormat::Ndjson, &lines.join("\n"));
    let parsed = read(&[update("a"), update("b")]).expect("the rows are good");
    assert_eq!(show_rows(&parsed.parts[0].rows), ["1|a|5|~|~|-2", "1|a|7|~|~|1", "1|a|5|~|~|-1", "1|b|7|~|~|1"]);
    assert_eq!([100, 101].map(|count| read(&vec![update("a"); count]).ok().map(|it| it.changes)), [Some(100), None]);
}
