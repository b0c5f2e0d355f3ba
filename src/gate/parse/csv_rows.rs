//! Parses a CSV body, in slices that may be cut anywhere.
//!
//! Format: RFC 4180 with a header row; columns are found by name, in any order, and those that the table lacks are left out. Lines
//! end with LF or CRLF; empty lines, and rows of nothing but separators, are skipped. An empty field is null, and so is `NULL` or
//! `\N`, but a quoted one (`""`) is the empty text in a text column. A column `_op` may hold `insert` (or nothing), `delete`, or, if
//! rows replace others, `update`. A last row with totals is left out. Invariant: it does not matter where the slices are cut. A row is buffered only while it is
//! incomplete, and at most up to the longest row allowed.

use std::borrow::Cow;
use std::sync::Arc;

use holdfast_model::column_name::{ColumnNameError, assign_names};
use holdfast_model::schema::{ColumnType, Table};
use memchr::{memchr, memchr_iter};

use super::column_builders::is_null_field;
use super::csv_lines::FieldFinder;
use super::partitioned_rows::{AddRowError, FieldMapping, PartitionedRows, RowCells, weight};
use super::row_error::{RowError, excerpt};
use super::value::ValueError;

/// The most columns in a header; a table has far fewer.
const MAX_HEADER_FIELDS: usize = 4_096;
/// Empty fields that a row may have behind those of the header.
const SPARE_FIELDS: usize = 64;
/// How a row of totals begins, in lower case.
pub const TOTALS: [&str; 17] = [
    "total",
    "grand total",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "zwischensumme",
    "totale",
    "totaal",
    "suma",
    "razem",
    "итого",
    "всего",
    "合计",
    "总计",
    "小计",
    "合計",
];

const MORE_FIELDS: &str = "more fields than the header has columns";

/// A field of a record, without its quotes.
#[derive(Debug, Clone, Copy)]
struct Field {
    from: usize,
    to: usize,
    quoted: bool,
    /// Does it contain doubled quotes?
    escaped: bool,
}

impl Field {
    #[inline]
    fn text<'a>(&self, record: &'a [u8]) -> Cow<'a, [u8]> {
        let bytes = &record[self.from..self.to];
        if !self.escaped {
            return Cow::Borrowed(bytes);
        }
        let mut single = Vec::with_capacity(bytes.len());
        let mut rest = bytes;
        while let Some(quote) = memchr(b'"', rest) {
            single.extend_from_slice(&rest[..=quote]);
            rest = &rest[quote + 2..];
        }
        single.extend_from_slice(rest);
        Cow::Owned(single)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote within a quoted field: the end of the field, or the first of two quotes.
    Closing,
    /// After the carriage return that follows a quoted field.
    ClosingReturn,
}

/// The number of bytes before the next comma or line feed. Eight at a time, by the carry trick for finding a zero byte
/// (<https://graphics.stanford.edu/~seander/bithacks.html#ZeroInWord>): most fields are too short to call `memchr` for.
#[inline]
fn plain_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([0x01; 8]);
    const HIGHS: u64 = u64::from_le_bytes([0x80; 8]);
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & HIGHS;
    let mut at = 0;
    while let Some(word) = bytes.get(at..).and_then(|rest| rest.first_chunk()) {
        let word = u64::from_le_bytes(*word);
        let found = zeros(word ^ (ONES * u64::from(b','))) | zeros(word ^ (ONES * u64::from(b'\n')));
        if found != 0 {
            return at + (found.trailing_zeros() / 8) as usize;
        }
        at += 8;
    }
    at + bytes[at..].iter().position(|byte| matches!(byte, b',' | b'\n')).unwrap_or(bytes.len() - at)
}

/// Finds the fields of one record; continues where it stopped when the record's bytes have grown.
#[derive(Debug)]
struct Scanner {
    mode: Mode,
    at: usize,
    from: usize,
    escaped: bool,
    fields: Vec<Field>,
}

impl Scanner {
    /// Is it at the start of a record?
    fn is_fresh(&self) -> bool {
        self.at == 0 && self.fields.is_empty()
    }

    fn reset(&mut self) {
        (self.mode, self.at) = (Mode::FieldStart, 0);
        self.fields.clear();
    }

    /// The record's length with its line end, once `bytes` holds all of it.
    fn advance(&mut self, bytes: &[u8], max_fields: usize) -> Result<Option<usize>, &'static str> {
        while let Some(&byte) = bytes.get(self.at) {
            match self.mode {
                Mode::FieldStart => {
                    (self.mode, self.from) = match byte {
                        b'"' => (Mode::Quoted, self.at + 1),
                        _ => (Mode::Plain, self.at),
                    };
                    self.escaped = false;
                    self.at = self.from;
                }
                Mode::Plain => {
                    self.at += plain_length(&bytes[self.at..]);
                    match bytes.get(self.at) {
                        None => break,
                        Some(b',') => self.end_field(self.at, false, max_fields)?,
                        Some(_) => {
                            let returns = usize::from(self.at > self.from && bytes[self.at - 1] == b'\r');
                            self.end_field(self.at - returns, false, max_fields)?;
                            return Ok(Some(self.at));
                        }
                    }
                }
                Mode::Quoted => match memchr(b'"', &bytes[self.at..]) {
                    Some(length) => (self.mode, self.at) = (Mode::Closing, self.at + length + 1),
                    None => self.at = bytes.len(),
                },
                Mode::Closing if byte == b'"' => {
                    (self.mode, self.at, self.escaped) = (Mode::Quoted, self.at + 1, true);
                }
                Mode::Closing if byte == b'\r' => (self.mode, self.at) = (Mode::ClosingReturn, self.at + 1),
                Mode::Closing if byte == b',' => self.end_field(self.at - 1, true, max_fields)?,
                Mode::Closing if byte == b'\n' => {
                    self.end_field(self.at - 1, true, max_fields)?;
                    return Ok(Some(self.at));
                }
                Mode::ClosingReturn if byte == b'\n' => {
                    self.end_field(self.at - 2, true, max_fields)?;
                    return Ok(Some(self.at));
                }
                Mode::Closing | Mode::ClosingReturn => {
                    return Err("text after a closing quote (a quote within quotes is written twice)");
                }
            }
        }
        Ok(None)
    }

    /// Ends the field at `to`, and goes on behind the delimiter at `self.at`.
    #[inline]
    fn end_field(&mut self, to: usize, quoted: bool, max_fields: usize) -> Result<(), &'static str> {
        if self.fields.len() == max_fields {
            return Err(MORE_FIELDS);
        }
        self.fields.push(Field { from: self.from, to, quoted, escaped: self.escaped });
        (self.mode, self.at) = (Mode::FieldStart, self.at + 1);
        Ok(())
    }
}

/// Reads CSV.
#[derive(Debug)]
pub struct CsvRows {
    table: Arc<Table>,
    mapping: Option<FieldMapping>,
    finder: FieldFinder,
    scanner: Scanner,
    /// The start of a record whose end has not come yet.
    incomplete: Vec<u8>,
    /// The line on which the next record begins.
    line: u64,
    /// Names in the header that mean no column.
    ignored: Vec<String>,
    /// A row that looks like totals, and why it is no other row. It is an error if more rows follow.
    totals: Option<RowError>,
}

/// What was left out of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    /// Columns or members that the table does not have.
    pub columns: Vec<String>,
    /// The line of a last row with totals.
    pub totals: Option<u64>,
}

impl CsvRows {
    pub fn new(table: Arc<Table>) -> Self {
        let scanner = Scanner { mode: Mode::FieldStart, at: 0, from: 0, escaped: false, fields: Vec::new() };
        Self {
            table,
            mapping: None,
            finder: FieldFinder::default(),
            scanner,
            incomplete: Vec::new(),
            line: 1,
            ignored: Vec::new(),
            totals: None,
        }
    }

    pub fn feed(&mut self, mut slice: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        while !self.incomplete.is_empty() && !slice.is_empty() {
            let length = memchr(b'\n', slice).map_or(slice.len(), |at| at + 1);
            self.buffer(&slice[..length], partitioned)?;
            slice = &slice[length..];
            let record = std::mem::take(&mut self.incomplete);
            if !self.try_complete(&record, partitioned)? {
                self.incomplete = record;
            }
        }
        while !slice.is_empty() {
            let plain = self.plain_lines(slice, partitioned);
            if plain > 0 {
                slice = &slice[plain..];
                continue;
            }
            let max_fields = self.max_fields();
            match self.scanner.advance(slice, max_fields).map_err(|reason| self.malformed(slice, reason))? {
                Some(length) => {
                    self.record(&slice[..length], partitioned)?;
                    slice = &slice[length..];
                }
                None => return self.buffer(slice, partitioned),
            }
        }
        Ok(())
    }

    pub fn finish(mut self, partitioned: &mut PartitionedRows) -> Result<LeftOut, RowError> {
        if self.scanner.mode == Mode::Quoted {
            let record = std::mem::take(&mut self.incomplete);
            return Err(self.malformed(&record, "a quoted field is never closed"));
        }
        if !self.incomplete.is_empty() {
            let mut record = std::mem::take(&mut self.incomplete);
            record.push(b'\n');
            let complete = self.try_complete(&record, partitioned)?;
            assert!(complete, "outside quotes a line end completes a record");
        }
        match self.mapping {
            Some(_) => Ok(LeftOut { columns: self.ignored, totals: self.totals.map(|error| error.line) }),
            None => Err(RowError::new(1, "a CSV body begins with a header row that names the columns")),
        }
    }

    /// Adds the plain lines at the start of `slice` if all are valid. Returns their length, or 0.
    fn plain_lines(&mut self, slice: &[u8], partitioned: &mut PartitionedRows) -> usize {
        let mapping = self.mapping.as_ref().filter(|_| self.scanner.is_fresh() && self.totals.is_none());
        let Some(mapping) = mapping.filter(|mapping| partitioned.takes_lines(mapping)) else { return 0 };
        let lines = self.finder.find(slice, mapping.fields, partitioned.limits().row_bytes);
        if lines.len() == 0 || !partitioned.push_lines(&lines, mapping) {
            return 0;
        }
        self.line += lines.len() as u64;
        lines.bytes().len()
    }

    fn max_fields(&self) -> usize {
        self.mapping.as_ref().map_or(MAX_HEADER_FIELDS, |mapping| mapping.fields + SPARE_FIELDS)
    }

    /// Buffers bytes of an incomplete record, unless it gets longer than a row may be.
    fn buffer(&mut self, bytes: &[u8], partitioned: &PartitionedRows) -> Result<(), RowError> {
        let max_bytes = partitioned.limits().row_bytes;
        if self.incomplete.len() + bytes.len() > max_bytes {
            return Err(too_long(self.line, max_bytes));
        }
        self.incomplete.extend_from_slice(bytes);
        Ok(())
    }

    fn try_complete(&mut self, record: &[u8], partitioned: &mut PartitionedRows) -> Result<bool, RowError> {
        let max_fields = self.max_fields();
        match self.scanner.advance(record, max_fields).map_err(|reason| self.malformed(record, reason))? {
            Some(length) => {
                assert_eq!(length, record.len(), "an incomplete record grows line by line");
                self.record(record, partitioned)?;
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Handles a complete record, with its line end.
    fn record(&mut self, record: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        if record.len() > partitioned.limits().row_bytes {
            return Err(too_long(self.line, partitioned.limits().row_bytes));
        }
        let is_blank = self
            .scanner
            .fields
            .iter()
            .all(|field| !field.quoted && record[field.from..field.to].trim_ascii().is_empty());
        match &self.mapping {
            _ if is_blank => {}
            Some(mapping) => {
                if let Some(totals) = self.totals.take() {
                    return Err(totals);
                }
                match self.row(mapping, record, partitioned) {
                    Err(error) if self.is_total(record) => self.totals = Some(error),
                    result => result?,
                }
            }
            None => self.mapping = Some(self.read_header(record, partitioned)?),
        }
        // Only quoted fields can contain line ends.
        let quoted = self.scanner.fields.iter().any(|field| field.quoted);
        self.line += if quoted { memchr_iter(b'\n', record).count() as u64 } else { 1 };
        self.scanner.reset();
        Ok(())
    }

    /// Does a row that cannot be read begin like one of totals?
    fn is_total(&self, record: &[u8]) -> bool {
        let mut texts = self
            .scanner
            .fields
            .iter()
            .map(|field| String::from_utf8_lossy(&record[field.from..field.to]).to_lowercase());
        let first = texts.find(|text| !text.trim().is_empty()).unwrap_or_default();
        TOTALS.contains(&first.trim().trim_end_matches([':', '：']).trim_end())
    }

    fn row(&self, mapping: &FieldMapping, record: &[u8], partitioned: &mut PartitionedRows) -> Result<(), RowError> {
        let fields = self.scanner.fields.as_slice();
        if fields.iter().skip(mapping.fields).any(|field| field.quoted || field.from < field.to) {
            return Err(RowError::new(self.line, MORE_FIELDS).showing(trim_end(record)));
        }
        if fields.len() < mapping.fields {
            let message = format!("{} fields where the header has {} columns", fields.len(), mapping.fields);
            return Err(RowError::new(self.line, message).showing(trim_end(record)));
        }
        let operation = mapping.operation.map(|index| fields[index].text(record)).unwrap_or_default();
        let Some(weight) = weight(&operation, partitioned.replaces()) else {
            let message = "CSV rows are 'insert' or 'delete'; an update is a delete of the row before and an insert";
            return Err(RowError::new(self.line, message).in_column("_op").showing(&operation));
        };
        let cells = CsvCells { table: &self.table, mapping, record, fields };
        partitioned.push(&cells, weight, 1).map_err(|error| self.rejected(&cells, error))
    }

    fn read_header(&mut self, record: &[u8], partitioned: &PartitionedRows) -> Result<FieldMapping, RowError> {
        let names: Vec<Cow<'_, [u8]>> = self.scanner.fields.iter().map(|field| field.text(record)).collect();
        let names: Vec<Cow<'_, str>> = names.iter().map(|name| String::from_utf8_lossy(name)).collect();
        let fail = |error: ColumnNameError| RowError::new(self.line, error.to_string()).showing(trim_end(record));
        let columns = assign_names(&self.table.columns, &names).map_err(fail)?;
        let is_needed = |index: usize| {
            !self.table.columns[index].nullable || partitioned.replaces() && self.table.version == Some(index)
        };
        let is_absent = |index: usize| columns[index].is_none() && partitioned.options().constant(index).is_none();
        let missing = (0..columns.len()).find(|index| is_needed(*index) && is_absent(*index));
        if let Some(column) = missing.map(|index| &self.table.columns[index]) {
            return Err(RowError::new(self.line, missing_column(names.iter().map(Cow::as_ref))).in_column(&column.name));
        }
        let operation = names.iter().position(|name| name == "_op");
        let is_ignored = |(index, name): &(usize, &Cow<'_, str>)| {
            !name.trim().is_empty() && !columns.contains(&Some(*index)) && operation != Some(*index)
        };
        let ignored = names.iter().enumerate().filter(is_ignored).map(|(_, name)| excerpt(name.trim().as_bytes()));
        self.ignored = ignored.take(MOST_IGNORED).collect();
        Ok(FieldMapping { columns, operation, fields: names.len() })
    }

    fn rejected(&self, cells: &CsvCells<'_>, error: AddRowError) -> RowError {
        match error {
            AddRowError::Cell(column, error) => {
                let field = cells.mapping.columns[column].map(|index| cells.fields[index]);
                let from = field.map_or(0, |field| field.from);
                let line = self.line + memchr_iter(b'\n', &cells.record[..from]).count() as u64;
                let error = RowError::of_value(line, &error).in_column(&cells.table.columns[column].name);
                match field {
                    Some(field) if field.from < field.to => error.showing(&field.text(cells.record)),
                    _ => error,
                }
            }
            AddRowError::Item(error) => RowError { line: self.line, ..*error },
            other => too_large(self.line, &other),
        }
    }

    /// The record is not valid CSV. The scanner stands at the error.
    fn malformed(&self, record: &[u8], reason: &str) -> RowError {
        let at = self.scanner.at.min(record.len());
        let from = if self.scanner.mode == Mode::Quoted { self.scanner.from - 1 } else { self.scanner.from.min(at) };
        let line = self.line + memchr_iter(b'\n', &record[..from.min(at)]).count() as u64;
        RowError::new(line, reason).showing(&record[from.min(at)..])
    }
}

struct CsvCells<'a> {
    table: &'a Table,
    mapping: &'a FieldMapping,
    record: &'a [u8],
    fields: &'a [Field],
}

impl RowCells for CsvCells<'_> {
    #[inline]
    fn cell(&self, column: usize) -> Result<Option<Cow<'_, [u8]>>, ValueError> {
        let Some(index) = self.mapping.columns[column] else {
            return Ok(None);
        };
        let field = &self.fields[index];
        // Programs that quote everything quote nulls too; only a text column can mean the empty text.
        let is_null = match field.quoted {
            true => field.from == field.to && self.table.columns[column].kind != ColumnType::Text,
            false => is_null_field(&self.record[field.from..field.to]),
        };
        Ok((!is_null).then(|| field.text(self.record)))
    }

    fn lacks(&self, column: usize) -> bool {
        self.mapping.columns[column].is_none()
    }

    fn says_null(&self, column: usize) -> bool {
        let field = self.mapping.columns[column].map(|index| self.fields[index]);
        field.is_some_and(|it| !it.quoted && it.from < it.to && is_null_field(&self.record[it.from..it.to]))
    }
}

fn trim_end(record: &[u8]) -> &[u8] {
    record.trim_ascii_end()
}

/// The error for a row that is too long; its end may not have been read.
pub fn too_long(line: u64, max_bytes: usize) -> RowError {
    RowError::new(line, format!("the row is longer than {max_bytes} bytes"))
}

/// The error for a request that exceeds a limit.
pub fn too_large(line: u64, error: &AddRowError) -> RowError {
    let message = match error {
        AddRowError::TooManyRows(limit) => format!("a request holds at most {limit} rows; send the rest in another"),
        AddRowError::TooManyBytes(limit) => format!("a request takes at most {limit} bytes once read; send less"),
        AddRowError::Cell(..) | AddRowError::Item(_) => unreachable!("a bad cell is not a limit"),
    };
    RowError::too_large(line, message)
}

/// How many names that mean no column are told.
pub const MOST_IGNORED: usize = 200;

/// The error text where a column that decides key, partition or time is not among `names`.
pub fn missing_column<'a>(names: impl Iterator<Item = &'a str>) -> String {
    const SHOWN: usize = 20;
    let mut names: Vec<_> = names.take(SHOWN + 1).map(|name| format!("'{}'", excerpt(name.as_bytes()))).collect();
    if names.len() > SHOWN {
        names[SHOWN] = "more".to_owned();
    }
    let found = match names.join(", ") {
        known if known.is_empty() => known,
        known => format!("Found: {known}; if one of them is it, add that name to the column's `from`. "),
    };
    let remedy = "If all rows have the same, give it by --set COLUMN=VALUE, over HTTP by ?set.COLUMN=VALUE";
    format!("it is missing, and rows do not count without it. {found}{remedy}")
}
