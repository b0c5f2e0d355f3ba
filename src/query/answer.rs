//! Serializes answers: JSON, CSV, Arrow stream.
//!
//! Invariant: every format has the same values. A header that carries the quality stays small, however much is missing.

use std::io::Write as _;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use holdfast_model::expr::{EvaluationError, text_bytes, type_name};
use holdfast_model::mode::Modes;
use serde::Serialize;

use super::engine::MAX_ANSWER_BYTES;
use super::formula::is_formula;
use super::quality::Quality;
use super::text::{
    AnswerColumn, write_day, write_decimal, write_double, write_int, write_time, write_timestamp, write_timestamp_ms,
};

/// The formats of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerForm {
    Json,
    Csv(CsvTexts),
    Arrow,
}

/// How CSV writes texts that a spreadsheet would run as formulas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CsvTexts {
    /// With an apostrophe before them, so that they stay texts there.
    Guarded,
    /// As they are.
    Raw,
}

impl AnswerForm {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Csv(_) => "text/csv; charset=utf-8; header=present",
            Self::Arrow => "application/vnd.apache.arrow.stream",
        }
    }

    /// The first supported format in an `Accept` header; `None` if there is none.
    pub fn from_accept_header(header: &str) -> Option<Self> {
        header.split(',').find_map(|part| {
            let (media_type, parameters) = part.split_once(';').unwrap_or((part, ""));
            let is_raw = parameters.split(';').any(|parameter| parameter.trim().eq_ignore_ascii_case("texts=raw"));
            match media_type.trim() {
                "application/json" | "application/*" | "*/*" | "" => Some(Self::Json),
                "text/csv" | "text/*" => Some(Self::Csv(if is_raw { CsvTexts::Raw } else { CsvTexts::Guarded })),
                "application/vnd.apache.arrow.stream" => Some(Self::Arrow),
                _ => None,
            }
        })
    }
}

/// Limit for the quality in a header: proxies refuse large headers.
const HEADER_LIMIT: usize = 4_096;

/// JSON writes a control character as six bytes, so its texts may be far above the limit that the rows are within.
pub fn check_json_size(rows: &RecordBatch) -> Result<(), EvaluationError> {
    const ESCAPE_BYTES: usize = 6;
    if rows.columns().iter().map(text_bytes).sum::<usize>() * ESCAPE_BYTES <= MAX_ANSWER_BYTES {
        return Ok(());
    }
    let texts = rows.columns().iter().filter_map(|column| column.as_string_opt::<i32>()).flatten().flatten();
    let written = |byte: u8| if byte < b' ' && !byte.is_ascii_whitespace() { ESCAPE_BYTES } else { 1 };
    let fits = texts.flat_map(str::bytes).map(written).sum::<usize>() <= MAX_ANSWER_BYTES;
    if fits { Ok(()) } else { Err(EvaluationError::TooLarge(MAX_ANSWER_BYTES)) }
}

/// `{"columns": …, "rows": …, "quality": …, "took_us": …}`.
pub fn json(rows: &RecordBatch, quality: &Quality, took_us: u128) -> Vec<u8> {
    let mut out = Vec::with_capacity(512 + rows.num_rows() * rows.num_columns() * 16);
    out.extend_from_slice(b"{\"columns\":");
    write_columns(&mut out, rows.schema_ref());
    out.extend_from_slice(b",\"rows\":[");
    let columns: Vec<_> = rows.columns().iter().map(AnswerColumn::new).collect();
    for row in 0..rows.num_rows() {
        out.extend_from_slice(if row == 0 { b"[" } else { b",[" });
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write_json_value(&mut out, column, row);
        }
        out.push(b']');
    }
    out.extend_from_slice(b"],\"quality\":");
    write_quality(&mut out, quality);
    out.extend_from_slice(b",\"took_us\":");
    write_int(&mut out, took_us);
    out.push(b'}');
    out
}

/// One row as a JSON object, by the names of its columns.
pub fn row_object(rows: &RecordBatch, row: usize) -> String {
    let mut out = Vec::new();
    for (index, (field, column)) in rows.schema_ref().fields().iter().zip(rows.columns()).enumerate() {
        out.push(if index == 0 { b'{' } else { b',' });
        write_json_text(&mut out, field.name());
        out.push(b':');
        write_json_value(&mut out, &AnswerColumn::new(column), row);
    }
    out.push(b'}');
    String::from_utf8(out).expect("JSON is UTF-8")
}

fn write_columns(out: &mut Vec<u8>, schema: &Schema) {
    for (index, field) in schema.fields().iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"[{\"name\":" } else { b",{\"name\":" });
        write_json_text(out, field.name());
        out.extend_from_slice(b",\"type\":\"");
        out.extend_from_slice(type_name(field.data_type()).as_bytes());
        out.extend_from_slice(b"\"}");
    }
    out.push(b']');
}

/// Written by hand, since every answer contains it. Names and most values need no escaping.
fn write_quality(out: &mut Vec<u8>, quality: &Quality) {
    out.extend_from_slice(b"{\"exact\":");
    write_bool(out, quality.exact);
    out.extend_from_slice(b",\"consistent\":");
    write_bool(out, quality.is_consistent());
    out.extend_from_slice(b",\"as_of\":");
    write_or_null(out, quality.as_of_ms, write_quoted_time);
    if let Some(newest_ms) = quality.as_of_newest_ms {
        out.extend_from_slice(b",\"as_of_newest\":");
        write_quoted_time(out, newest_ms);
    }
    out.extend_from_slice(b",\"age_ms\":");
    write_or_null(out, quality.age_ms, write_int);
    if quality.is_lag_hidden {
        out.extend_from_slice(b",\"lag_hidden\":true");
    }
    if let Some(verified_ms) = quality.verified_ms {
        out.extend_from_slice(b",\"verified_at\":");
        write_quoted_time(out, verified_ms);
    }
    if let Some(restored_ms) = quality.restored_ms {
        out.extend_from_slice(b",\"restored_to\":");
        write_quoted_time(out, restored_ms);
    }
    if quality.is_of_topic {
        out.extend_from_slice(b",\"equal_to\":\"topic\"");
    }
    write_unlisted(out, b",\"rows_without_owner\":", quality.rows_without_owner);
    out.extend_from_slice(b",\"served_by\":[");
    for (index, served_by) in quality.served_by.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"\"" } else { b",\"" });
        out.extend_from_slice(served_by.as_str().as_bytes());
        out.push(b'"');
    }
    out.extend_from_slice(b"],\"missing_changes\":");
    write_int(out, quality.missing_changes);
    out.extend_from_slice(b",\"missing\":");
    write_document(out, &quality.missing);
    write_unlisted(out, b",\"missing_more\":", quality.missing_more);
    out.extend_from_slice(b",\"unavailable\":");
    write_document(out, &quality.unavailable);
    write_unlisted(out, b",\"unavailable_more\":", quality.unavailable_more);
    if !quality.notes.is_empty() {
        out.extend_from_slice(b",\"notes\":");
        write_document(out, &quality.notes);
    }
    if let Some(note) = quality.currency_note() {
        out.extend_from_slice(b",\"currency_note\":");
        write_json_text(out, note);
    }
    write_modes(out, quality.modes);
    out.push(b'}');
}

fn write_or_null<T>(out: &mut Vec<u8>, value: Option<T>, write: impl FnOnce(&mut Vec<u8>, T)) {
    match value {
        Some(value) => write(out, value),
        None => out.extend_from_slice(b"null"),
    }
}

fn write_quoted_time(out: &mut Vec<u8>, millis: i64) {
    out.push(b'"');
    write_timestamp_ms(out, millis);
    out.push(b'"');
}

/// Writes how many entries a list lacks, if any.
fn write_unlisted(out: &mut Vec<u8>, name: &[u8], count: u64) {
    if count > 0 {
        out.extend_from_slice(name);
        write_int(out, count);
    }
}

fn write_modes(out: &mut Vec<u8>, modes: Modes) {
    let Modes { mq, kv, hot, cache, cold } = modes;
    for (name, mode) in [
        (b",\"modes\":{\"mq\":\"".as_slice(), mq),
        (b"\",\"kv\":\"", kv),
        (b"\",\"hot\":\"", hot),
        (b"\",\"cache\":\"", cache),
        (b"\",\"cold\":\"", cold),
    ] {
        out.extend_from_slice(name);
        out.extend_from_slice(mode.as_str().as_bytes());
    }
    out.extend_from_slice(b"\"}");
}

fn write_document(out: &mut Vec<u8>, document: &impl Serialize) {
    serde_json::to_writer(out, document).expect("plain data always serializes to memory");
}

fn write_bool(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(if value { b"true" } else { b"false" });
}

fn write_json_value(out: &mut Vec<u8>, column: &AnswerColumn<'_>, row: usize) {
    if column.is_null(row) {
        return out.extend_from_slice(b"null");
    }
    match column {
        AnswerColumn::Int(array) => write_int(out, array.value(row)),
        AnswerColumn::Double(array) => write_double(out, array.value(row)),
        AnswerColumn::Bool(array) => write_bool(out, array.value(row)),
        AnswerColumn::Text(array) => write_json_text(out, array.value(row)),
        AnswerColumn::Decimal(..) | AnswerColumn::Timestamp(_) | AnswerColumn::Date(_) | AnswerColumn::Time(_) => {
            out.push(b'"');
            write_plain(out, column, row);
            out.push(b'"');
        }
        AnswerColumn::Null => out.extend_from_slice(b"null"),
    }
}

fn write_json_text(out: &mut Vec<u8>, text: &str) {
    if text.bytes().all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\') {
        out.push(b'"');
        out.extend_from_slice(text.as_bytes());
        out.push(b'"');
    } else {
        write_document(out, &text);
    }
}

/// Writes a value that is not null, without quotes.
fn write_plain(out: &mut Vec<u8>, column: &AnswerColumn<'_>, row: usize) {
    match column {
        AnswerColumn::Int(array) => write_int(out, array.value(row)),
        AnswerColumn::Decimal(array, scale) => write_decimal(out, array.value(row), *scale),
        AnswerColumn::Double(array) => write!(out, "{}", array.value(row)).expect("writing to memory does not fail"),
        AnswerColumn::Text(array) => out.extend_from_slice(array.value(row).as_bytes()),
        AnswerColumn::Bool(array) => write_bool(out, array.value(row)),
        AnswerColumn::Timestamp(array) => write_timestamp(out, array.value(row)),
        AnswerColumn::Date(array) => write_day(out, i64::from(array.value(row))),
        AnswerColumn::Time(array) => write_time(out, array.value(row)),
        AnswerColumn::Null => {}
    }
}

/// RFC 4180 with a header row. Null is an empty field, an empty text is `""`.
pub fn csv(rows: &RecordBatch, texts: CsvTexts) -> Vec<u8> {
    let mut out = Vec::with_capacity(128 + rows.num_rows() * rows.num_columns() * 16);
    for (index, field) in rows.schema_ref().fields().iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_csv_text(&mut out, field.name(), texts);
    }
    out.extend_from_slice(b"\r\n");
    let columns: Vec<_> = rows.columns().iter().map(AnswerColumn::new).collect();
    for row in 0..rows.num_rows() {
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            match column {
                _ if column.is_null(row) => {}
                AnswerColumn::Text(array) => write_csv_text(&mut out, array.value(row), texts),
                _ => write_plain(&mut out, column, row),
            }
        }
        out.extend_from_slice(b"\r\n");
    }
    out
}

pub fn write_csv_text(out: &mut Vec<u8>, text: &str, texts: CsvTexts) {
    if texts == CsvTexts::Guarded && is_formula(text) {
        return write_csv_text(out, &format!("'{text}"), texts);
    }
    // Some spreadsheets split at these, and heed quotes only right after them.
    let parts = || text.split_inclusive([';', '\t']);
    if texts == CsvTexts::Guarded && parts().skip(1).any(is_formula) {
        let guarded: String = parts().flat_map(|part| [if is_formula(part) { "'" } else { "" }, part]).collect();
        return write_csv_text(out, &guarded, CsvTexts::Raw);
    }
    if !text.is_empty() && !text.bytes().any(|byte| matches!(byte, b',' | b'"' | b'\r' | b'\n')) {
        return out.extend_from_slice(text.as_bytes());
    }
    out.push(b'"');
    for byte in text.bytes() {
        if byte == b'"' {
            out.push(b'"');
        }
        out.push(byte);
    }
    out.push(b'"');
}

/// One Arrow IPC stream.
pub fn arrow_stream(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut out = Vec::new();
    let mut writer = StreamWriter::try_new(&mut out, rows.schema_ref())?;
    writer.write(rows)?;
    writer.finish()?;
    drop(writer);
    Ok(out)
}

/// The quality as a header value: ASCII, with lists shortened until it fits.
pub fn quality_header(quality: &Quality) -> String {
    let mut quality = quality.clone();
    for listed in [16, 4, 1, 0] {
        quality.missing_more += truncate(&mut quality.missing, listed);
        quality.unavailable_more += truncate(&mut quality.unavailable, listed);
        truncate(&mut quality.notes, listed);
        let mut text = Vec::new();
        write_quality(&mut text, &quality);
        let text = escape_non_ascii(std::str::from_utf8(&text).expect("JSON is UTF-8"));
        if text.len() <= HEADER_LIMIT || listed == 0 {
            return text;
        }
    }
    unreachable!("the last round returns")
}

fn truncate<T>(list: &mut Vec<T>, length: usize) -> u64 {
    let surplus = list.len().saturating_sub(length);
    list.truncate(length);
    surplus as u64
}

/// Escapes every character of a JSON text that is not printable ASCII.
fn escape_non_ascii(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut units = [0; 2];
    for character in json.chars() {
        if character.is_ascii() && !character.is_ascii_control() {
            out.push(character);
        } else {
            character.encode_utf16(&mut units).iter().for_each(|unit| out.push_str(&format!("\\u{unit:04x}")));
        }
    }
    out
}

#[cfg(test)]
#[path = "answer_tests.rs"]
mod tests;
