//! Workbooks and Parquet files for tests.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::data_type::{ByteArrayType, Int64Type, Int96, Int96Type};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

/// A zip archive of files that are not compressed (<https://pkware.cachefly.net/webdocs/casestudies/APPNOTE.TXT>).
fn zip(files: &[(&str, String)]) -> Vec<u8> {
    let (mut archive, mut directory) = (Vec::new(), Vec::new());
    for (name, text) in files {
        let (at, size) = (archive.len() as u32, text.len() as u32);
        let mut entry = [20u16, 0, 0, 0, 0].map(u16::to_le_bytes).concat();
        entry.extend([crc32fast::hash(text.as_bytes()), size, size].map(u32::to_le_bytes).concat());
        entry.extend([name.len() as u16, 0].map(u16::to_le_bytes).concat());
        archive.extend([b"PK\x03\x04", &entry[..], name.as_bytes(), text.as_bytes()].concat());
        let place = [[0; 10].as_slice(), &at.to_le_bytes()].concat();
        directory.extend([b"PK\x01\x02\x14\x00", &entry[..], &place, name.as_bytes()].concat());
    }
    let (count, at, size) = (files.len() as u16, archive.len() as u32, directory.len() as u32);
    archive.extend(directory);
    let end =
        [[0, 0, count, count].map(u16::to_le_bytes).concat(), [size, at].map(u32::to_le_bytes).concat(), vec![0, 0]];
    archive.extend([b"PK\x05\x06", &end.concat()[..]].concat());
    archive
}

/// An `.xlsx` of these sheets; those whose names begin with `hidden` are so. Each line is a row, with `|` between its cells: `@46348.5` is a
/// number with a date's format, `#N/A` an error, `=A1` a formula without a result and `=A1=5` one with it, `!XFD9` a cell far away. `↵`
/// is a line break, `'` marks a text that looks like a number, and a last line `merge B2:B3` merges cells.
pub fn workbook(sheets: &[(&str, &str)], is_1904: bool) -> Vec<u8> {
    const MAIN: &str = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
    const LINKS: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    const PACKAGE: &str = "http://schemas.openxmlformats.org/package/2006";
    let (mut names, mut links, mut files) = (String::new(), String::new(), Vec::new());
    for (index, (name, rows)) in sheets.iter().enumerate() {
        let (id, state) = (index + 1, if name.starts_with("hidden") { "hidden" } else { "visible" });
        names += &format!(r#"<sheet name="{name}" sheetId="{id}" state="{state}" r:id="rId{id}"/>"#);
        links += &format!(r#"<Relationship Id="rId{id}" Type="{LINKS}/worksheet" Target="worksheets/sheet{id}.xml"/>"#);
        let (rows, merged) = rows.split_once("\nmerge ").map_or((*rows, String::new()), |(rows, area)| {
            (rows, format!(r#"<mergeCells><mergeCell ref="{area}"/></mergeCells>"#))
        });
        let row = |row: &str| format!("<row>{}</row>", row.split('|').map(cell).collect::<String>());
        let rows: String = rows.lines().map(row).collect();
        let text = format!(r#"<worksheet xmlns="{MAIN}"><sheetData>{rows}</sheetData>{merged}</worksheet>"#);
        files.push((format!("xl/worksheets/sheet{id}.xml"), text));
    }
    let styles = r#"<cellXfs count="2"><xf numFmtId="0"/><xf numFmtId="22"/></cellXfs>"#;
    links += &format!(r#"<Relationship Id="rId99" Type="{LINKS}/styles" Target="styles.xml"/>"#);
    let book = format!(r#"<workbookPr date1904="{is_1904}"/><sheets>{names}</sheets>"#);
    let root = format!(r#"<Relationship Id="rId1" Type="{LINKS}/officeDocument" Target="xl/workbook.xml"/>"#);
    let relationships = |all: &str| format!(r#"<Relationships xmlns="{PACKAGE}/relationships">{all}</Relationships>"#);
    files.extend([
        ("xl/styles.xml".into(), format!(r#"<styleSheet xmlns="{MAIN}">{styles}</styleSheet>"#)),
        ("xl/workbook.xml".into(), format!(r#"<workbook xmlns="{MAIN}" xmlns:r="{LINKS}">{book}</workbook>"#)),
        ("xl/_rels/workbook.xml.rels".into(), relationships(&links)),
        ("_rels/.rels".into(), relationships(&root)),
        ("[Content_Types].xml".into(), format!(r#"<Types xmlns="{PACKAGE}/content-types"/>"#)),
    ]);
    zip(&files.iter().map(|(name, text)| (name.as_str(), text.clone())).collect::<Vec<_>>())
}

fn cell(cell: &str) -> String {
    let text = |text: &str| format!(r#"<c t="inlineStr"><is><t>{}</t></is></c>"#, text.replace('↵', "\n"));
    match cell.split_at_checked(1) {
        _ if cell.is_empty() => "<c/>".into(),
        _ if cell.parse::<f64>().is_ok() => format!("<c><v>{cell}</v></c>"),
        Some(("@", days)) => format!(r#"<c s="1"><v>{days}</v></c>"#),
        Some(("#", _)) => format!(r#"<c t="e"><v>{cell}</v></c>"#),
        Some(("!", place)) => format!(r#"<c r="{place}"><v>1</v></c>"#),
        Some(("=", formula)) => {
            let (formula, result) = formula.split_once('=').unwrap_or((formula, ""));
            format!("<c><f>{formula}</f><v>{result}</v></c>")
        }
        Some(("'", rest)) => text(rest),
        _ => text(cell),
    }
}

/// A file of these columns, with two rows in each group.
pub fn parquet(columns: Vec<(&str, ArrayRef)>, compression: Compression) -> Vec<u8> {
    let rows = RecordBatch::try_from_iter(columns).expect("columns of one length");
    let properties = WriterProperties::builder().set_compression(compression).set_max_row_group_row_count(Some(2));
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties.build())).expect("a schema");
    writer.write(&rows).expect("writing to memory");
    writer.into_inner().expect("writing to memory")
}

/// Orders of one shop as Hive writes them: texts that are not marked as such, and times as Julian days with nanoseconds.
pub fn int96_parquet(shop: &str, times: &[(u32, u64)]) -> Vec<u8> {
    let schema =
        parse_message_type("message hive { required int64 id; required binary shop; required int96 paid_at; }");
    let mut file =
        SerializedFileWriter::new(Vec::new(), Arc::new(schema.expect("a schema")), Arc::default()).expect("a file");
    let mut group = file.next_row_group().expect("a group");
    let ids: Vec<i64> = (1..=times.len() as i64).collect();
    let shops = vec![shop.into(); times.len()];
    let times: Vec<Int96> =
        times.iter().map(|(day, nanos)| vec![*nanos as u32, (nanos >> 32) as u32, *day].into()).collect();
    for index in 0..3 {
        let mut column = group.next_column().expect("a column").expect("one of three");
        let written = match index {
            0 => column.typed::<Int64Type>().write_batch(&ids, None, None),
            1 => column.typed::<ByteArrayType>().write_batch(&shops, None, None),
            _ => column.typed::<Int96Type>().write_batch(&times, None, None),
        };
        written.and_then(|_| column.close()).expect("writing to memory");
    }
    group.close().expect("writing to memory");
    file.into_inner().expect("writing to memory")
}
