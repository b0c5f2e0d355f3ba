//! The rows of a metric table as documents, for Kibana and people's own searches. holdfast itself reads only files. Pure.
//!
//! | | |
//! |---|---|
//! | index | `holdfast-gmv_day-2026`: the year of `window_start`, UTC |
//! | alias | `holdfast-gmv_day` |
//! | id | from what names the row: a row that is written again takes its document's place |
//! | fields | the columns that have a value; and `@partition`, `@version`, by which leftovers are found |
//!
//! Invariant: a row has one document, whoever writes it and however often.

use std::io::Write;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chrono::{DateTime, Datelike, NaiveDateTime, Timelike};
use holdfast_model::id::PartitionId;
use holdfast_model::metric::MetricTable;
use holdfast_model::window::DAY_US;
use serde_json::{Map, Value, json};

use super::bulk_actions::BulkActions;
use super::row_difference::{RowDifference, TypedColumn, row_name};

/// Changes are cut into requests of about this size: some thousand documents, which a server takes in a second or so.
const REQUEST_BYTES: usize = 1 << 20;
/// Characters of a text that can be searched: Lucene's longest term has 32,766 bytes, and a character up to four. Longer texts
/// are in the document, but not found.
const SEARCHED_CHARACTERS: usize = 8_191;
/// A removed document's version is remembered for so long. Requests of an owner that lost its partition may arrive late, but not later.
const REMOVED_VERSIONS: &str = "1h";

/// Who writes documents, and which of their states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DocumentVersion {
    pub partition: PartitionId,
    pub number: u64,
}

/// The documents of a metric table.
#[derive(Debug, Clone)]
pub struct DocumentTable {
    /// `holdfast-gmv_day`: the alias, and the beginning of all indices.
    pub alias: String,
    prefix: String,
    /// The number of columns at the beginning that name a row.
    pub identity: usize,
    /// `,"gmv":` of each column.
    fields: Vec<Vec<u8>>,
    mappings: Map<String, Value>,
}

/// The field of a column. Elasticsearch keeps names like `_id` to itself.
fn field_name(column: &str) -> String {
    if column.starts_with('_') { format!("@{column}") } else { column.to_owned() }
}

fn mapping(column: &DataType) -> Value {
    match column {
        // To the millisecond; the document itself has the microseconds.
        DataType::Timestamp(..) | DataType::Date32 => json!({ "type": "date" }),
        DataType::Int64 => json!({ "type": "long" }),
        // Searches and sums have 15 to 17 digits. A `scaled_float` has no more: it is a 64-bit integer, and sums of money with
        // 38 digits do not fit it. The document itself has all digits.
        DataType::Decimal128(..) | DataType::Float64 => json!({ "type": "double" }),
        DataType::Boolean => json!({ "type": "boolean" }),
        _ => json!({ "type": "keyword", "ignore_above": SEARCHED_CHARACTERS }),
    }
}

impl DocumentTable {
    /// `prefix`: of all indices.
    pub fn new(prefix: &str, table: &MetricTable) -> Self {
        let names = || table.schema.fields().iter().map(|field| (field_name(field.name()), field.data_type()));
        let mut mappings: Map<String, Value> = names().map(|(name, kind)| (name, mapping(kind))).collect();
        mappings.insert("@partition".into(), json!({ "type": "integer" }));
        mappings.insert("@version".into(), json!({ "type": "long" }));
        Self {
            // Names of indices have no capitals. Metrics do not differ by them alone.
            alias: format!("{prefix}-{}", table.name.to_lowercase()),
            prefix: prefix.to_owned(),
            identity: 1 + table.metric.group.len(),
            fields: names().map(|(name, _)| format!(",\"{name}\":").into_bytes()).collect(),
            mappings,
        }
    }

    /// Those of earlier releases: `holdfast-gmv_day-2026.11`.
    pub fn monthly_indices(&self) -> String {
        format!("{}-*.*", self.alias)
    }

    /// Of all years.
    pub fn indices(&self) -> String {
        format!("{}-*", self.alias)
    }

    /// `_meta` tells our indices from others, also when the metric is not defined any more.
    pub fn mappings(&self) -> Value {
        let meta = json!({ "holdfast": { "prefix": self.prefix, "alias": self.alias } });
        json!({ "_meta": meta, "dynamic": false, "properties": self.mappings })
    }

    /// What new indices are made from.
    pub fn template(&self, priority: u32, replicas: &str) -> Value {
        let settings =
            json!({ "number_of_shards": 1, "auto_expand_replicas": replicas, "gc_deletes": REMOVED_VERSIONS });
        json!({
            "index_patterns": [self.indices()],
            "priority": priority,
            "template": { "settings": { "index": settings }, "mappings": self.mappings(), "aliases": { &self.alias: {} } }
        })
    }

    /// What has to be done so that documents of the old rows become those of the new ones.
    pub fn changes(
        &self,
        difference: &RowDifference,
        version: DocumentVersion,
    ) -> Result<Vec<BulkActions>, ArrowError> {
        let mut requests = Requests { alias: &self.alias, version, done: Vec::new(), open: BulkActions::default() };
        let RowDifference { old, gone, new, written } = difference;
        requests.add("delete", old, gone, self.identity, |_, _, _| {})?;
        let begin = format!("{{\"@partition\":{},\"@version\":{}", version.partition, version.number);
        requests.add("index", new, written, self.identity, |columns, row, body| {
            body.extend_from_slice(begin.as_bytes());
            for (field, column) in self.fields.iter().zip(columns) {
                let start = body.len();
                body.extend_from_slice(field);
                if !write_value(column, row, body) {
                    body.truncate(start);
                }
            }
            body.extend_from_slice(b"}\n");
        })?;
        Ok(requests.finish())
    }
}

/// Collects changes in requests of bounded size.
struct Requests<'a> {
    alias: &'a str,
    version: DocumentVersion,
    done: Vec<BulkActions>,
    open: BulkActions,
}

impl Requests<'_> {
    fn add(
        &mut self,
        action: &str,
        batch: &RecordBatch,
        rows: &[usize],
        identity: usize,
        write: impl Fn(&[TypedColumn<'_>], usize, &mut Vec<u8>),
    ) -> Result<(), ArrowError> {
        let columns = TypedColumn::all(batch)?;
        let Some((TypedColumn::Timestamp(starts), _)) = columns.split_first() else {
            return Err(ArrowError::SchemaError("rows begin with their window".into()));
        };
        // Neighbours are mostly of one window.
        let (mut last, mut index, mut id, mut name) = (None, String::new(), String::new(), Vec::new());
        for row in rows {
            let start_us = starts.value(*row);
            if last != Some(start_us) {
                last = Some(start_us);
                index = format!("{}-{}", self.alias, year(start_us));
            }
            // Documents of one time have ids that stand together, which Elasticsearch finds faster.
            id.clear();
            id.push_str(itoa::Buffer::new().format(start_us.div_euclid(1_000_000)));
            id.push('-');
            URL_SAFE_NO_PAD.encode_string(row_name(&columns[..identity], *row, &mut name).to_be_bytes(), &mut id);
            self.open.begin(action, (&index, &id), self.version.number);
            write(&columns, *row, &mut self.open.body);
            self.open.end();
            if self.open.body.len() >= REQUEST_BYTES {
                self.done.push(std::mem::take(&mut self.open));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Vec<BulkActions> {
        if !self.open.is_empty() {
            self.done.push(self.open);
        }
        self.done
    }
}

/// `None`: too far away for a calendar.
fn date_time(us: i64) -> Option<NaiveDateTime> {
    DateTime::from_timestamp_micros(us).map(|time| time.naive_utc())
}

/// An index for each month would use up a small cluster's shards in two years.
fn year(us: i64) -> String {
    let far = if us < 0 { NaiveDateTime::MIN } else { NaiveDateTime::MAX };
    format!("{:04}", date_time(us).unwrap_or(far).year())
}

/// Writes a value as JSON. `false`: there is none.
fn write_value(column: &TypedColumn<'_>, row: usize, out: &mut Vec<u8>) -> bool {
    if column.is_null(row) {
        return false;
    }
    match column {
        TypedColumn::Int(values) => write_int(values.value(row), out),
        TypedColumn::Decimal(values, scale) => write_decimal(values.value(row), usize::from(*scale), out),
        TypedColumn::Double(values) => {
            // JSON has no NaN and no infinity, and Elasticsearch takes them in no other form.
            let value = values.value(row);
            return value.is_finite() && serde_json::to_writer(out, &value).is_ok();
        }
        TypedColumn::Text(values) => return serde_json::to_writer(out, values.value(row)).is_ok(),
        TypedColumn::Bool(values) => out.extend_from_slice(if values.value(row) { b"true" } else { b"false" }),
        TypedColumn::Timestamp(values) => write_time(values.value(row), true, out),
        TypedColumn::Date(values) => write_time(i64::from(values.value(row)).saturating_mul(DAY_US), false, out),
    }
    true
}

fn write_int(value: impl itoa::Integer, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// With all digits, as a number.
fn write_decimal(value: i128, scale: usize, out: &mut Vec<u8>) {
    if value < 0 {
        out.push(b'-');
    }
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(value.unsigned_abs()).as_bytes();
    let (whole, part) = digits.split_at(digits.len().saturating_sub(scale));
    out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
    if scale > 0 {
        out.push(b'.');
        out.extend(std::iter::repeat_n(b'0', scale - part.len()));
        out.extend_from_slice(part);
    }
}

/// `"2026-11-22T10:15:00.5Z"`, or milliseconds since 1970 for years that the usual form does not have.
fn write_time(us: i64, has_time: bool, out: &mut Vec<u8>) {
    let Some(time) = date_time(us).filter(|time| (0..=9_999).contains(&time.year())) else {
        return write_int(us.div_euclid(1_000), out);
    };
    let (year, month, day) = (time.year(), time.month(), time.day());
    // Writes to memory do not fail.
    let _ = write!(out, "\"{year:04}-{month:02}-{day:02}");
    if has_time {
        let (hour, minute, second) = (time.hour(), time.minute(), time.second());
        let _ = write!(out, "T{hour:02}:{minute:02}:{second:02}");
        let us = us.rem_euclid(1_000_000);
        if us > 0 {
            let _ = write!(out, ".{us:06}");
        }
        out.push(b'Z');
    }
    out.push(b'"');
}

#[cfg(test)]
#[path = "documents_tests.rs"]
mod tests;
