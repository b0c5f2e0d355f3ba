//! Exports as shops, banks and spreadsheets write them: the right rows, or an error that names the cause.

use holdfast_model::schema::TableConfig;

use super::super::csv_rows::LeftOut;
use super::super::date_form::DateOrder;
use super::super::file_form::KnownForms;
use super::super::number_form::NumberForm;
use super::tests::show_rows;
use super::*;

fn table() -> Arc<Table> {
    let config: TableConfig = toml::from_str(
        r#"
        name = "orders"
        key = ["order_id"]
        partition_by = "shop"
        time = "paid_at"
        datetime_zone = "Asia/Shanghai"
        columns = { status = "text", order_id = { type = "int", from = ["订单号"] }, shop = "text", paid_at = "timestamp",
                    amount = { type = "decimal(12,2)", from = ["Total", "合计"] } }
        "#,
    )
    .expect("a table");
    Arc::new(Table::new(&config).expect("a consistent table"))
}

fn read_as(format: BodyFormat, known: KnownForms, body: &[u8]) -> Result<Parsed, RowError> {
    let limits = RequestLimits { row_bytes: 4_096, rows: 100, decoded_bytes: 1 << 20 };
    let read = |step: usize| {
        let mut reader = RowReader::new(format, table(), 1, limits).knowing(known);
        body.chunks(step).try_for_each(|slice| reader.feed(slice))?;
        reader.finish()
    };
    let parsed = read(usize::MAX);
    assert_eq!(read(1), parsed, "where the body is cut makes no difference");
    parsed
}

/// The rows, each with its status at the end.
fn rows(parsed: &Parsed) -> Vec<String> {
    let rows = parsed.parts.iter().flat_map(|part| show_rows(&part.rows));
    rows.filter_map(|row| row.split_once('|').map(|(status, rest)| format!("{rest}|{status}"))).collect()
}

#[track_caller]
fn assert_rows(body: impl AsRef<[u8]>, expected: &[&str]) -> LeftOut {
    let parsed = read_as(BodyFormat::Csv, KnownForms::default(), body.as_ref()).expect("an ordinary export");
    assert_eq!(rows(&parsed), expected);
    parsed.left_out
}

/// 10:03 in Shanghai.
const ROW: &str = "7|Müller|2026-11-22T02:03:00|1234.50|paid";

#[test]
fn separators_title_rows_totals_and_odd_line_ends_make_no_difference() {
    let plain = "order_id,shop,paid_at,amount,status\n7,Müller,2026-11-22 10:03:00,1234.50,paid\n";
    for separator in [";", "\t", "|"] {
        assert_rows(plain.replace(',', separator), &[ROW]);
        assert_rows(format!("sep={separator}\r\n{}", plain.replace(',', separator)), &[ROW]);
    }
    for body in [
        format!("\u{feff}{plain}"),
        plain.replace('\n', "\r"),
        plain.replace('\n', "\r\n"),
        plain.replace('\n', ",\n"),
        plain.replace(',', ", "),
        format!("Orders of \"Müller\", November\n\n{plain}"),
        format!("Report\nfrom;to\n{}", plain.replace(',', ";")),
        format!("{plain},,,,\n   \n\n"),
        plain.replace("7,", "\"=\"\"7\"\"\",").replace("order_id", "Order ID").replace("paid_at", "PAID AT"),
        plain.replace("7,", "\"7\t\",").replace("order_id", "订单号").replace("amount", "合计"),
    ] {
        assert_eq!(assert_rows(&body, &[ROW]), LeftOut::default(), "{body}");
    }
    let left_out = assert_rows(format!("{plain}Total:,,,1234.50,x\n\n"), &[ROW]);
    assert_eq!(left_out.totals, Some(3));
    let within = format!("{plain}Total,,,1234.50,\n{plain}");
    let error = read_as(BodyFormat::Csv, KnownForms::default(), within.as_bytes()).expect_err("rows follow the totals");
    assert_eq!((error.line, error.column.as_deref()), (3, Some("order_id")));
}

#[test]
fn text_in_another_encoding_is_read_if_it_is_marked_or_named() {
    let plain = "order_id,shop,paid_at,amount,status\n7,Müller,2026-11-22 10:03:00,1234.50,paid\n";
    let utf16 = |order: fn(u16) -> [u8; 2]| plain.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    assert_rows([&[0xff, 0xfe][..], &utf16(u16::to_le_bytes)].concat(), &[ROW]);
    assert_rows([&[0xfe, 0xff][..], &utf16(u16::to_be_bytes)].concat(), &[ROW]);
    assert_rows(utf16(u16::to_le_bytes), &[ROW]);
    for encoding in [encoding_rs::WINDOWS_1252, encoding_rs::GB18030] {
        let (bytes, ..) = encoding.encode(plain);
        let known = KnownForms { encoding: Some(encoding), ..KnownForms::default() };
        let parsed = read_as(BodyFormat::Csv, known, &bytes).expect("the encoding is known");
        assert_eq!(rows(&parsed), [ROW]);
        let error = read_as(BodyFormat::Csv, KnownForms::default(), &bytes).expect_err("it is not UTF-8");
        assert!(error.column.as_deref() == Some("shop") && error.message.contains("--encoding"), "{error}");
    }
}

#[test]
fn the_form_of_numbers_and_dates_is_found_in_the_rows_and_holds_for_all_of_them() {
    let header = "order_id;shop;paid_at;amount;status\n";
    let german = format!("{header}1;a;22.11.2026 10:03;1.234,50;\n2;a;22.11.2026 10:03;1.000;\n3;a;;5,00 €;NULL\n");
    let time = "2026-11-22T02:03:00";
    assert_rows(german, &[&format!("1|a|{time}|1234.50|~"), &format!("2|a|{time}|1000.00|~"), "3|a|~|5.00|~"]);
    let american = "order_id,shop,paid_at,amount,status\n1,a,11/12/2026 10:03 AM,\"$1,234.50\",\n2,a,11/22/2026 10:03 AM,\"1,000\",\n";
    assert_rows(american, &["1|a|2026-11-12T02:03:00|1234.50|~", &format!("2|a|{time}|1000.00|~")]);
    for (row, column, cause) in [
        ("1;a;;1.000;", "amount", "--numbers"),
        ("1;a;03/04/2026;5;", "paid_at", "--dates"),
        ("1,23457E+17;a;;5;", "order_id", "digits are lost"),
        ("1;a;;12,50 EUR;\n2;a;;12,50 USD;", "amount", "another currency"),
    ] {
        let body = format!("{header}{row}\n");
        let error = read_as(BodyFormat::Csv, KnownForms::default(), body.as_bytes()).expect_err(row);
        assert!(error.column.as_deref() == Some(column) && error.message.contains(cause), "{error}");
    }
    let known = KnownForms { encoding: None, numbers: Some(NumberForm::Comma), dates: Some(DateOrder::Dmy) };
    let body = format!("{header}1;a;03/04/2026;1.000;\n");
    let parsed = read_as(BodyFormat::Csv, known, body.as_bytes()).expect("nothing is open");
    assert_eq!(rows(&parsed), ["1|a|2026-04-02T16:00:00|1000.00|~"]);
}

#[test]
fn what_the_table_lacks_is_left_out_and_named_and_rows_without_a_time_are_counted() {
    let left_out = assert_rows("Notes,order_id,shop,Ship to\nx,7,a,b\n", &["7|a|~|~|~"]);
    assert_eq!(left_out.columns, ["Notes", "Ship to"]);
    let json = r#"[
        {"order_id": 7, "shop": 12, "Total": 5.5, "customer": {"name": "x]"},
         "paid_at": 1795312980},
        {"Order ID": "8", "shop": "a", "note": null}, {"order_id": 9, "shop": "a"}
    ]"#;
    let parsed = read_as(BodyFormat::Ndjson, KnownForms::default(), json.as_bytes()).expect("an array of orders");
    assert_eq!(rows(&parsed), ["7|12|2026-11-22T02:03:00|5.50|~", "8|a|~|~|~", "9|a|~|~|~"]);
    assert_eq!((parsed.changes, parsed.untimed), (3, 2));
    assert_eq!(parsed.left_out.columns, ["customer", "note"]);
    let bad = json.replace("\"8\"", "\"x\"");
    let error = read_as(BodyFormat::Ndjson, KnownForms::default(), bad.as_bytes()).expect_err("x is no number");
    assert_eq!((error.line, error.column.as_deref()), (4, Some("order_id")), "lines are those of the file");
    let twice = br#"{"order_id":1,"shop":"a","SHOP":"b","Amount":1,"AMOUNT":2}"#;
    let error = read_as(BodyFormat::Ndjson, KnownForms::default(), twice).expect_err("two members for a column");
    assert!(error.message.contains("two members mean the column 'amount'"), "{error}");
}

#[test]
fn packed_bodies_are_refused_by_name() {
    for (start, name) in [(&b"\x1f\x8b\x08\x00"[..], "gzip"), (b"PK\x03\x04", "spreadsheet")] {
        let error = read_as(BodyFormat::Csv, KnownForms::default(), start).expect_err("no text");
        assert!(error.message.contains(name), "{error}");
    }
}

#[test]
fn a_json_number_has_a_decimal_point_however_texts_write_numbers() {
    let known = KnownForms { numbers: Some(NumberForm::Comma), ..KnownForms::default() };
    let amount = |written: &str| {
        let body = format!(r#"{{"order_id":1,"shop":"a","amount":{written}}}"#);
        rows(&read_as(BodyFormat::Ndjson, known, body.as_bytes()).expect("it is a number")).remove(0)
    };
    assert_eq!([amount("1.250"), amount("-0.500")], [amount(r#""1,25""#), amount(r#""-0,5""#)]);
    assert_eq!(amount(r#""1.250""#), amount("1250"));
}
