//! `holdfast ingest` with workbooks and Parquet files: typed values arrive as they are, and what is left out is told.
//!
//! Invariant: expected rows are written by hand, from the files' values.

use std::fs;
use std::io::Write;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{
    ArrayRef, Date32Array, Decimal128Array, DictionaryArray, Float64Array, Int64Array, LargeStringArray, ListArray,
    StringArray, TimestampMicrosecondArray, TimestampMillisecondArray, TimestampNanosecondArray, TimestampSecondArray,
    UInt16Array,
};
use arrow::datatypes::{Int8Type, Int32Type};
use flate2::write::GzEncoder;
use parquet::basic::Compression;
use serde_json::{Value, json};

use crate::client::now_ms;
use crate::made_files::{int96_parquet, parquet, workbook};
use crate::sandbox::{BINARY, Running, Sandbox, run_bounded};

const CONFIG: &str = r#"
[cluster]
name = "typed"
partitions = 2
timezone = "Etc/GMT-8"

[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "paid_at"
columns = { id = "int", shop = { type = "text", from = ["网店", "店舗"] }, amount = "decimal(28,3)", paid_at = "timestamp", note = "text" }

[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(amount) as revenue"]
windows = ["day"]
"#;

const HEADER: &str = "ID|Shop|Amount|Paid at|Note";

/// What the command has said. It must end with this code.
fn ingest(sandbox: &Sandbox, bytes: &[u8], more: &[&str], code: i32) -> String {
    fs::write(sandbox.path("file"), bytes).expect("writing the file");
    let output = sandbox.run(&[&["ingest", "orders", "file"], more].concat());
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

pub fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "'{part}' is not in: {said}");
    }
}

/// Id, amount, time on the cluster's clocks, and note.
fn rows(running: &Running, shop: &str) -> Value {
    let time = "to_char(paid_at, 'YYYY-MM-DD HH24:MI:SS')";
    let sql = format!("select id, amount, {time} as at, note from orders where shop = '{shop}' order by id");
    json!(running.client.settled(&sql, now_ms()).rows)
}

#[test]
fn the_cells_of_a_workbook_keep_their_types() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let sheet = format!(
        "Sales of November\n\n{HEADER}\n1|a|1.125|@46348.41875|1.5\n2|a|7,50|@46356.99999537037|two↵lines\n\
         3|a|=C4-C5=0.30000000000000004|46348.5|a, \"b\"\n4|a|'1.000|22.11.2026 10:03|@0.5"
    );
    ingest(&sandbox, &workbook(&[("Orders", &sheet)], false), &["--encoding", "gbk"], 0);
    assert_eq!(
        rows(&running, "a"),
        json!([
            [1, "1.125", "2026-11-22 10:03:00", "1.5"],
            [2, "7.500", "2026-11-30 23:59:59", "two\nlines"],
            [3, "0.300", "2026-11-22 12:00:00", "a, \"b\""],
            [4, "1000.000", "2026-11-22 10:03:00", "12:00:00"]
        ])
    );
    let mut packed = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mac = workbook(&[("Mac", &format!("{HEADER}\n1|mac|1.5|@44886.5\n2|mac|2|44886.5"))], true);
    packed.write_all(&mac).expect("packing");
    ingest(&sandbox, &packed.finish().expect("packing"), &["--numbers", "comma"], 0);
    let noon = "2026-11-22 12:00:00";
    assert_eq!(rows(&running, "mac"), json!([[1, "1.500", noon, null], [2, "2.000", noon, null]]));
    let long_id = workbook(&[("Ids", &format!("{HEADER}\n123456789012345678|long|1|@46348"))], false);
    assert_says(&ingest(&sandbox, &long_id, &[], 1), &["digits are lost"]);
}

#[test]
fn all_visible_sheets_with_the_tables_columns_are_loaded_and_the_others_are_named() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let book = workbook(
        &[
            ("hidden old", &format!("{HEADER}\n1|old|100|@46300")),
            ("Oct", &format!("{HEADER}\n1|a|1|@46300|x\n2|a|2|@46300\nTotal||=SUM(C2:C3)\nmerge E2:E3")),
            ("Nov", "November\nNote|Paid at|Clerk|Amount|Shop|ID\n|@46348|Ann|=B1=0|a|3||stray"),
            ("Refunds", "ID|Shop|Paid at\n1|a|@46349"),
            ("Notes", "made on Monday\n!XFD6000"),
        ],
        false,
    );
    fs::write(sandbox.path("book.xlsx"), &book).expect("writing the file");
    let mut command = Command::new(BINARY);
    command.args(["ingest", "orders", "book.xlsx", "--server", &sandbox.url()]).current_dir(sandbox.path(""));
    let loaded = run_bounded(command, Duration::from_secs(120));
    assert!(loaded.code() == 0 && loaded.peak_bytes < 200 << 20, "{} bytes: {}", loaded.peak_bytes, loaded.stderr());
    assert_says(
        &loaded.stderr(),
        &[
            "hidden sheets are left out, unless --sheet names them: 'hidden old'",
            "sheets 'Oct', 'Nov' have the same columns",
            "sheet 'Refunds' is left out: it lacks 'amount', 'note'",
            "sheet 'Notes' is left out",
            "sheet 'Oct': row 4 has totals",
            "sheet 'Oct': merged cells, such as E2",
            "sheet 'Nov': left out, since the table has no such columns: 'Clerk', 'column H'",
            "sheet 'Nov': all formulas have the result 0",
        ],
    );
    let (october, november) = ("2026-10-05 00:00:00", "2026-11-22 00:00:00");
    assert_eq!(
        rows(&running, "a"),
        json!([[1, "1.000", october, "x"], [2, "2.000", october, null], [3, "0.000", november, null]])
    );
    assert_eq!(rows(&running, "old"), json!([]));
    ingest(&sandbox, &book, &["--sheet", "Hidden Old"], 0);
    assert_eq!(rows(&running, "old"), json!([[1, "100.000", october, null]]));
    assert_says(&ingest(&sandbox, &book, &["--sheet", "Dec"], 1), &["no sheet 'Dec'", "'Oct', 'Nov'"]);
    assert_says(&ingest(&sandbox, &book, &["--sheet", "Oct", "--sheet", "Refunds"], 1), &["load each by itself"]);
    assert_says(&ingest(&sandbox, b"id,shop,paid_at\n", &["--sheet", "Oct"], 1), &["not a workbook"]);
    let all_hidden = workbook(&[("hidden", &format!("{HEADER}\n1|b|1|@46300")), ("Empty", "")], false);
    assert_says(&ingest(&sandbox, &all_hidden, &[], 1), &["no visible sheet has rows", "--sheet"]);
}

#[test]
fn a_cell_without_a_value_is_named_and_its_row_never_counts() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let sheet = format!("{HEADER}|Margin\n1|a|1|@46348||#DIV/0!\n2|a|=C2*2|@46348\n3|a|4|@46348|#N/A");
    let book = workbook(&[("Nov", &sheet)], false);
    let refused = ingest(&sandbox, &book, &[], 1);
    assert_says(&refused, &["sheet 'Nov', cell C3: its formula has no stored result", "such cells: 2", "--skip-bad"]);
    assert_eq!(rows(&running, "a"), json!([]));
    assert_says(&ingest(&sandbox, &book, &["--skip-bad", "bad.csv"], 0), &["could not be read: 2"]);
    assert_eq!(rows(&running, "a"), json!([[1, "1.000", "2026-11-22 00:00:00", null]]));
    let bad = fs::read_to_string(sandbox.path("bad.csv")).expect("the refused rows");
    assert_says(&bad, &["cell C3", "cell E4: it holds the error #N/A"]);
    let sheets = [format!("{HEADER}\n1|b|1|@46348|x↵y"), format!("{HEADER}\n2|b|1|@46348|x↵y\n\n3|b|much|@46348")];
    let book = workbook(&[("Oct", &sheets[0]), ("Nov", &sheets[1])], false);
    assert_says(&ingest(&sandbox, &book, &[], 1), &["file, sheet 'Nov', row 4", "'much'"]);
}

#[test]
fn the_names_of_the_columns_decide_between_encodings_that_a_few_letters_fit() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    for (encoding, name) in [(encoding_rs::GBK, "网店"), (encoding_rs::SHIFT_JIS, "店舗")] {
        let text = format!("id,{name},paid_at\n1,{name},2026-11-22\n");
        assert_says(&ingest(&sandbox, &encoding.encode(&text).0, &[], 0), &[encoding.name()]);
        assert_eq!(rows(&running, name), json!([[1, null, "2026-11-22 00:00:00", null]]));
    }
}

fn texts(values: &[&str]) -> ArrayRef {
    Arc::new(StringArray::from(values.to_vec()))
}

#[test]
fn the_values_of_a_parquet_file_arrive_exactly() {
    /// 2026-11-22 10:03:04.
    const SECONDS: i64 = 1_795_341_784;
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let (local, eastern) = ("2026-11-22 10:03:04", "2026-11-22 18:03:04");
    let times: [(ArrayRef, _, _); 6] = [
        (Arc::new(TimestampSecondArray::from(vec![SECONDS; 3])), local, Compression::SNAPPY),
        (
            Arc::new(TimestampMillisecondArray::from(vec![SECONDS * 1_000; 3]).with_timezone("UTC")),
            eastern,
            Compression::LZ4_RAW,
        ),
        (
            Arc::new(TimestampMicrosecondArray::from(vec![SECONDS * 1_000_000; 3])),
            local,
            Compression::GZIP(Default::default()),
        ),
        (
            Arc::new(
                TimestampNanosecondArray::from(vec![SECONDS * 1_000_000_000 + 999_999_999; 3]).with_timezone("-05:00"),
            ),
            eastern,
            Compression::ZSTD(Default::default()),
        ),
        (Arc::new(Date32Array::from(vec![20_779; 3])), "2026-11-22 00:00:00", Compression::LZ4),
        (texts(&["22.11.2026 10:03:04"; 3]), local, Compression::UNCOMPRESSED),
    ];
    for (index, (times, time, compression)) in times.into_iter().enumerate() {
        let shop = format!("shop {index}");
        let amounts = Decimal128Array::from(vec![Some(10i128.pow(28) - 1), Some(-1_125), None]);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("tags", Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(vec![Some(vec![Some(1)]); 3]))),
            ("Paid at", times),
            ("id", Arc::new(UInt16Array::from(vec![1, 2, 3]))),
            ("shop", Arc::new([shop.as_str(); 3].into_iter().collect::<DictionaryArray<Int8Type>>())),
            ("amount", Arc::new(amounts.with_precision_and_scale(38, 3).expect("a decimal"))),
            ("note", Arc::new(LargeStringArray::from(vec![Some("NULL"), Some(""), None]))),
        ];
        let said = ingest(&sandbox, &parquet(columns, compression), &["--numbers", "comma"], 0);
        assert!(said.contains("'tags'") && said.contains("nanoseconds") == (index == 3), "{said}");
        let most = "9999999999999999999999999.999";
        assert_eq!(
            rows(&running, &shop),
            json!([[1, most, time, "NULL"], [2, "-1.125", time, ""], [3, null, time, null]])
        );
    }
    let hive = int96_parquet("hive", &[(2_461_367, 36_184_000_000_001), (2_816_788, 0)]);
    assert_says(&ingest(&sandbox, &hive, &[], 0), &["INT96", "UTC"]);
    assert_eq!(rows(&running, "hive"), json!([[1, null, eastern, null], [2, null, "3000-01-01 08:00:00", null]]));
}

#[test]
fn a_parquet_file_that_cannot_be_loaded_says_why() {
    let sandbox = Sandbox::new(CONFIG);
    let _running = sandbox.start();
    let file = |name: &str, values: ArrayRef| {
        let columns = vec![
            ("id", texts(&["1", "2", "3"])),
            ("shop", texts(&["a\nb"; 3])),
            ("paid_at", texts(&["2026-11-22"; 3])),
            (name, values),
        ];
        parquet(columns, Compression::UNCOMPRESSED)
    };
    let lists = Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(vec![Some(vec![Some(1)]); 3]));
    let doubles = file("amount", Arc::new(Float64Array::from(vec![2.675, 1e-3, 0.1 + 0.2])));
    for (bytes, parts) in [
        (&file("amount", lists)[..], ["column 'amount'", "nested"]),
        (&file("_weight", Arc::new(Int64Array::from(vec![1, -1, 1]))), ["archive", "holdfast restore"]),
        (&doubles, ["file, row 3", "digits after the point"]),
        (&doubles[..doubles.len() - 10], ["Parquet", "cut short"]),
    ] {
        assert_says(&ingest(&sandbox, bytes, &[], 1), &parts);
    }
}

#[test]
fn texts_of_parquet_stay_as_they_are_and_files_that_would_end_the_program_are_refused() {
    let sandbox = Sandbox::new(CONFIG);
    let running = sandbox.start();
    let texts = ["=\"007\"", "\t007", "=\"=\"7\"\""];
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from(vec![1, 2, 3]))),
        ("shop", Arc::new(StringArray::from(texts.to_vec()))),
        ("paid_at", Arc::new(Date32Array::from(vec![20_000; 3]))),
    ];
    ingest(&sandbox, &parquet(columns, Compression::SNAPPY), &[], 0);
    assert_eq!(running.client.query("select shop from orders order by id").body["rows"], json!(texts.map(|it| [it])));

    // 50,000 groups, each within the one before.
    let groups = b"\x35\x00\x18\x01a\x15\x02\x00".repeat(50_000);
    let footer = [
        &b"\x15\x02\x19\xfc\xd2\x86\x03\x48\x01r\x15\x02\x00"[..],
        &groups,
        b"\x15\x02\x25\x00\x18\x01x\x00\x16\x00\x19\x0c\x00",
    ]
    .concat();
    let deep = [&b"PAR1"[..], &footer, &(footer.len() as u32).to_le_bytes(), b"PAR1"].concat();
    assert_says(&ingest(&sandbox, &deep, &[], 1), &["nested too deeply"]);
}
