//! Reads the rows of one ingest request from slices of its body.
//!
//! Invariant: it does not matter where the body is cut. After an error nothing of the request is used. The limits bound the memory,
//! whatever the body contains.

use std::sync::Arc;

use arrow::array::Array;
use holdfast_model::rows::{EMPTIED_COLUMNS, weights};
use holdfast_model::schema::Table;

use super::csv_rows::{CsvRows, LeftOut, too_long};
use super::file_form::{FileHead, KnownForms};
use super::ndjson_rows::NdjsonRows;
use super::partitioned_rows::{PartitionRows, PartitionedRows, PushMode, RequestLimits};
use super::rewriter::{Intake, Rewriter, packed};
use super::row_error::RowError;
use super::row_options::{Currencies, RowOptions};

const BYTE_ORDER_MARK: &[u8; 3] = b"\xef\xbb\xbf";
/// So much of a body shows how it is written.
const HEAD_BYTES: usize = 64 << 10;

/// The format of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    Csv,
    Ndjson,
}

/// The rows of a request, by partition.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Parsed {
    pub parts: Vec<PartitionRows>,
    /// Changes in the request; an update is one.
    pub changes: u64,
    /// Rows without a time, which are in no metric.
    pub untimed: u64,
    /// Changes whose version is null.
    pub unversioned: u64,
    pub left_out: LeftOut,
    /// The table's columns that some whole row has come without.
    pub lacking: Vec<String>,
    pub currencies: Currencies,
}

enum Rows {
    Csv(CsvRows),
    Ndjson(NdjsonRows),
}

/// A body that has shown how it is written.
struct Body {
    partitioned: PartitionedRows,
    rows: Rows,
    /// `None`: it is read as it is.
    rewriter: Option<Rewriter>,
    rewritten: Vec<u8>,
}

/// Reads one request.
pub struct RowReader {
    format: BodyFormat,
    table: Arc<Table>,
    partitions: u16,
    limits: RequestLimits,
    known: KnownForms,
    mode: PushMode,
    options: RowOptions,
    /// The body's first bytes, until there are enough.
    head: Vec<u8>,
    body: Option<Body>,
}

impl RowReader {
    pub fn new(format: BodyFormat, table: Arc<Table>, partitions: u16, limits: RequestLimits) -> Self {
        let (known, mode, options) = Default::default();
        Self { format, table, partitions, limits, known, mode, options, head: Vec::new(), body: None }
    }

    pub fn in_mode(self, mode: PushMode) -> Self {
        Self { mode, ..self }
    }

    pub fn with_options(self, options: RowOptions) -> Self {
        Self { options, ..self }
    }

    /// Takes what the sender says of the body.
    pub fn knowing(self, known: KnownForms) -> Self {
        Self { known, ..self }
    }

    /// Takes the next bytes of the body.
    pub fn feed(&mut self, slice: &[u8]) -> Result<(), RowError> {
        if let Some(body) = &mut self.body {
            return body.feed(slice);
        }
        let wanted = HEAD_BYTES.min(self.limits.row_bytes);
        let (head, rest) = slice.split_at(slice.len().min(wanted - self.head.len()));
        self.head.extend_from_slice(head);
        if self.head.len() < wanted { Ok(()) } else { self.begin(false)?.feed(rest) }
    }

    /// Reads the head, which shows how the body is written.
    fn begin(&mut self, is_whole: bool) -> Result<&mut Body, RowError> {
        let head = std::mem::take(&mut self.head);
        if let Some(kind) = packed(&head) {
            let remedy = "unpack it, or load it with `holdfast ingest`, which reads it as it is";
            return Err(RowError::new(1, format!("the body is {kind}; {remedy}")));
        }
        let table = self.table.clone();
        let Intake { values, rewriter, .. } =
            Intake::find(FileHead { bytes: &head, is_whole }, self.format, &table, &self.known);
        let rows = match self.format {
            BodyFormat::Csv => Rows::Csv(CsvRows::new(table.clone())),
            BodyFormat::Ndjson => Rows::Ndjson(NdjsonRows::new(table.clone())),
        };
        let text = head.strip_prefix(BYTE_ORDER_MARK).filter(|_| rewriter.is_none()).unwrap_or(&head);
        let forms = (values, std::mem::take(&mut self.options));
        let partitioned = PartitionedRows::new((table, self.mode), self.partitions, self.limits, forms);
        let body = self.body.insert(Body { partitioned, rows, rewriter, rewritten: Vec::new() });
        body.feed(text)?;
        Ok(body)
    }

    /// Bytes of memory that the rows read so far take.
    pub fn memory_bytes(&self) -> usize {
        // Columns grow by doubling: on average a third of their capacity is empty.
        self.body.as_ref().map_or(self.head.len(), |body| body.partitioned.bytes() / 2 * 3 + body.rewritten.capacity())
    }

    /// The body has ended.
    pub fn finish(mut self) -> Result<Parsed, RowError> {
        if self.body.is_none() {
            self.begin(true)?;
        }
        self.body.expect("it has begun").finish(&self.table)
    }
}

impl Body {
    fn feed(&mut self, slice: &[u8]) -> Result<(), RowError> {
        let Some(rewriter) = &mut self.rewriter else { return self.rows.feed(slice, &mut self.partitioned) };
        self.rewritten.clear();
        rewriter.feed(slice, &mut self.rewritten);
        let row_bytes = self.partitioned.limits().row_bytes;
        if rewriter.pending() > row_bytes {
            return Err(too_long(1, row_bytes));
        }
        self.rows.feed(&self.rewritten, &mut self.partitioned)
    }

    fn finish(mut self, table: &Table) -> Result<Parsed, RowError> {
        if let Some(mut rewriter) = self.rewriter.take() {
            self.rewritten.clear();
            rewriter.finish(&mut self.rewritten);
            self.rows.feed(&self.rewritten, &mut self.partitioned)?;
        }
        let mut left_out = match self.rows {
            Rows::Csv(rows) => rows.finish(&mut self.partitioned)?,
            Rows::Ndjson(rows) => rows.finish(&mut self.partitioned)?,
        };
        left_out.columns.extend(self.partitioned.ignored_in_items());
        let untimed_items = self.partitioned.untimed_items();
        let (lacking, currencies) = (self.partitioned.lacking_columns(), self.partitioned.currencies());
        let version = table.version.filter(|_| self.partitioned.replaces());
        let parts = self.partitioned.finish();
        let changes = parts.iter().map(|part| part.changes).sum();
        let untimed = if table.has_time() { nulls(&parts, table.time, |weight| weight == 1) } else { 0 };
        let unversioned = version.map_or(0, |version| nulls(&parts, version, |weight| weight != EMPTIED_COLUMNS));
        Ok(Parsed { parts, changes, untimed: untimed + untimed_items, unversioned, left_out, lacking, currencies })
    }
}

/// How many rows of such weights have null in this column.
fn nulls(parts: &[PartitionRows], column: usize, matters: impl Fn(i64) -> bool) -> u64 {
    let of_part = |PartitionRows { rows, .. }: &PartitionRows| match (rows.column(column), weights(rows)) {
        (values, Some(weights)) => {
            (0..values.len()).filter(|row| values.is_null(*row) && matters(weights[*row])).count()
        }
        (values, None) => values.null_count(),
    };
    parts.iter().map(of_part).sum::<usize>() as u64
}

impl Rows {
    fn feed(&mut self, slice: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        match self {
            Self::Csv(rows) => rows.feed(slice, partitioned),
            Self::Ndjson(rows) => rows.feed(slice, partitioned),
        }
    }
}

#[cfg(test)]
#[path = "row_reader_tests.rs"]
pub mod tests;

#[cfg(test)]
#[path = "export_tests.rs"]
mod export_tests;

#[cfg(test)]
#[path = "webhook_tests.rs"]
mod webhook_tests;

#[cfg(test)]
#[path = "replacing_tests.rs"]
mod replacing_tests;
