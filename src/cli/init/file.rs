//! Looks at a file whose table is not known yet: finds its header, and gives its values to the profiles of its columns.
//!
//! Invariant: no more than the first rows are read; if there are more, that is told. The flags that a load needs to read the file in the
//! same way are returned with the survey.

use holdfast_model::column_name::words;
use std::fmt;
use std::io::Read;
use std::path::Path;

use clap::ValueEnum;
use encoding_rs::UTF_8;
use holdfast_gate::parse::date_form::{DateOrder, written_time};
use holdfast_gate::parse::file_form::{KnownForms, records, unicode};
use holdfast_gate::parse::json_lines::{JsonLines, needs_rewriting};
use holdfast_gate::parse::number_form::{NumberForm, plain_number};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::names::plain_name;
use super::profile::{ColumnProfile, ColumnRole, date_order, number_form};
use super::proposal::{ColumnChoices, means};
use super::survey::TableSurvey;
use super::text::shell_word;
use super::{meaning, spare};
use crate::failure::CommandFailure;
use crate::ingest_file::legacy_encoding;
use crate::ingest_source::cells::TypedCell;
use crate::ingest_source::parquet::{ParquetRows, damaged, parquet_cell};
use crate::ingest_source::workbook::{MOST_ROWS_ABOVE, SheetRow, Workbook};
use crate::ingest_source::{OpenFile, SourceContent, begins_like_json, unreadable};
use crate::output::grouped;

const MOST_ROWS: u64 = 500_000;
const MOST_TEXT_BYTES: u64 = 64 << 20;
const MOST_COLUMNS: usize = 1_000;
/// They say what to do with a row, and are no values of it.
const INSTRUCTIONS: [&str; 3] = ["_op", "_before", "_refused"];
const NO_HEADER: &str = "it has no header row; a file begins with the names of its columns";

/// What the user says of a file.
pub struct FileHints<'a> {
    pub sheets: &'a [String],
    pub told: KnownForms,
    pub zone: &'a str,
    pub choices: &'a ColumnChoices,
}

/// A name for the file's table, without the numbers that tell one export from the next: `orders` for `orders-2026-11.csv`.
pub fn table_name(path: &Path) -> String {
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    let words = words(file.split('.').next().unwrap_or_default());
    let words: Vec<String> = words.into_iter().filter(|word| !word.starts_with(|c: char| c.is_ascii_digit())).collect();
    plain_name(&words.join("_"), "orders")
}

/// The survey, and the flags for `holdfast ingest`, each with a space before it.
pub fn survey(path: &Path, table: String, hints: &FileHints<'_>) -> Result<(TableSurvey, String), CommandFailure> {
    let content = OpenFile::open(path)?.content(hints.sheets)?;
    let mut scan = FileScan::new(table, hints);
    let scanned = match content {
        SourceContent::Text(input, _) => scan.text(input),
        SourceContent::Workbook(book) => scan.workbook(book),
        SourceContent::Parquet(rows) => scan.parquet(rows),
    };
    scanned.and_then(|()| scan.finish()).map_err(|reason| unreadable(&path.display().to_string(), &reason))
}

/// Of JSON lines that are no file.
pub fn survey_json(lines: &str, table: String, hints: &FileHints<'_>) -> Result<TableSurvey, String> {
    let mut scan = FileScan::new(table, hints);
    scan.json(lines.as_bytes())?;
    Ok(scan.finish()?.0)
}

struct FileScan<'a> {
    table: String,
    hints: &'a FileHints<'a>,
    names: Vec<String>,
    columns: Vec<ColumnProfile>,
    /// Columns that cannot be read, and why.
    faults: Vec<(usize, String)>,
    rows: u64,
    is_whole: bool,
    /// Whether it was written for programs, so that a point is a decimal one.
    is_usual: bool,
    /// Whether it has JSON numbers with a point, which no text of it can make a mark of thousands.
    has_points: bool,
    flags: String,
    remarks: Vec<String>,
}

impl<'a> FileScan<'a> {
    fn new(table: String, hints: &'a FileHints<'a>) -> Self {
        let flags = hints.sheets.iter().map(|sheet| format!(" --sheet={}", shell_word(sheet))).collect();
        let (names, columns, faults, remarks) = Default::default();
        Self {
            table,
            hints,
            names,
            columns,
            faults,
            rows: 0,
            is_whole: true,
            is_usual: true,
            has_points: false,
            flags,
            remarks,
        }
    }

    fn add_column(&mut self, name: &str) -> Result<(), String> {
        if self.names.len() == MOST_COLUMNS {
            return Err(format!("it has more than {MOST_COLUMNS} columns; export those that are needed"));
        }
        let ColumnChoices { merchant, time, key, amount, .. } = self.hints.choices;
        let mut named = key.iter().flatten().chain(merchant);
        let ranks = [meaning::merchant(name), meaning::division(name), meaning::row_id(name, &self.table)];
        let role = ColumnRole {
            is_money: means(amount.as_deref(), name),
            is_time: means(time.as_deref(), name),
            may_be_key: named.any(|flag| means(Some(flag), name)) || ranks.iter().any(Option::is_some),
        };
        let mut column = ColumnProfile::new(name, role);
        (0..self.rows).for_each(|_| column.add(&TypedCell::Empty));
        self.names.push(name.to_owned());
        self.columns.push(column);
        Ok(())
    }

    /// Takes a cell for each column. `false`: that was enough.
    fn add_row(&mut self, cells: &[TypedCell<'_>]) -> bool {
        if self.rows == MOST_ROWS {
            self.is_whole = false;
            return false;
        }
        let filled = || cells.iter().filter(|cell| !cell.text().trim().is_empty());
        let is_time = |cell: &TypedCell<'_>| is_written_time(&cell.text());
        // A load leaves out empty rows and totals.
        if filled().next().is_some_and(|first| !first.begins_totals() || filled().any(is_time)) {
            self.columns.iter_mut().zip(cells).for_each(|(column, cell)| column.add(cell));
            self.rows += 1;
        }
        true
    }

    fn text(&mut self, input: impl Read) -> Result<(), String> {
        let mut bytes = Vec::new();
        input.take(MOST_TEXT_BYTES).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        self.is_whole = (bytes.len() as u64) < MOST_TEXT_BYTES;
        if begins_like_json(&bytes) {
            return self.json(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes));
        }
        let guess = || legacy_encoding(&bytes[..bytes.len().min(4 << 20)], self.hints.zone.parse().ok()?);
        let encoding = self.hints.told.encoding.or_else(guess);
        if let Some(name) = encoding.map(|encoding| encoding.name()) {
            self.flags.push_str(&format!(" --encoding {name}"));
            let remark =
                format!("the text is not UTF-8, and read as {name}; if letters are wrong, name it by --encoding");
            self.remarks.extend(self.hints.told.encoding.is_none().then_some(remark));
        }
        let (text, ..) = encoding.unwrap_or_else(|| unicode(&bytes)).decode(&bytes);
        let (separator, header_at) = csv_header(&text).ok_or(NO_HEADER)?;
        self.is_usual = separator == b',';
        let mut rows = records(&text[header_at..], separator).map(|(_, row)| row).peekable();
        let header = rows.next().ok_or(NO_HEADER)?;
        let is_spaced = header.len() > 1 && header.iter().skip(1).all(|name| name.starts_with(' '));
        header.iter().try_for_each(|name| self.add_column(plain_field(name.trim(), is_spaced)))?;
        while let Some(row) = rows.next() {
            let cells: Vec<_> =
                row.iter().map(|field| TypedCell::Written(plain_field(field, is_spaced).into())).collect();
            let is_cut = !self.is_whole && rows.peek().is_none();
            // A load says what is wrong with the others.
            let has_its_fields = cells.len() >= header.len() && row.iter().skip(header.len()).all(str::is_empty);
            if has_its_fields && !is_cut && !self.add_row(&cells) {
                break;
            }
        }
        Ok(())
    }

    fn json(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut rewritten = Vec::new();
        if needs_rewriting(bytes) {
            JsonLines::default().feed(bytes, &mut rewritten);
        }
        let (text, _) = UTF_8.decode_without_bom_handling(if rewritten.is_empty() { bytes } else { &rewritten });
        let mut lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()).peekable();
        while let Some((index, line)) = lines.next().filter(|_| self.is_whole || lines.peek().is_some()) {
            let members = serde_json::Deserializer::from_str(line).deserialize_map(JsonMembers);
            let members = members.map_err(|error| format!("line {} is not a JSON object ({error})", index + 1))?;
            let mut cells = vec![TypedCell::Empty; self.names.len()];
            for (name, value) in members {
                let column = self.names.iter().position(|known| *known == name).unwrap_or(self.names.len());
                if column == self.names.len() {
                    self.add_column(&name)?;
                    cells.push(TypedCell::Empty);
                }
                self.has_points |= value.get().parse::<f64>().is_ok() && value.get().contains('.');
                match json_cell(value.get()) {
                    Some(cell) => cells[column] = cell,
                    None if self.faults.iter().any(|(known, _)| *known == column) => {}
                    None => self.faults.push((column, "it is nested: an object or an array".into())),
                }
            }
            if !self.add_row(&cells) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the sheet with most columns, and those with the same.
    fn workbook(&mut self, mut book: Workbook) -> Result<(), String> {
        let mut headers = Vec::new();
        for sheet in book.sheets(self.hints.sheets, &mut self.remarks)? {
            let rows = book.first_rows(&sheet)?;
            // Of equals the first.
            let header = rows.iter().rev().max_by_key(|row| count_names(&row.names()));
            headers.extend(header.map(|row| (sheet, row.number, row.names())));
        }
        let (.., names) =
            headers.iter().rev().max_by_key(|(.., names)| count_names(names)).ok_or("no visible sheet has rows")?;
        if names.iter().any(|name| is_written_time(name)) {
            return Err(NO_HEADER.into());
        }
        names.iter().try_for_each(|name| self.add_column(name))?;
        for (sheet, header_row, own) in &headers {
            let place = |name: &String| own.iter().position(|known| words(known) == words(name));
            if names.iter().any(|name| !name.is_empty() && place(name).is_none()) {
                self.remarks.push(format!("sheet '{sheet}' has other columns, and is left out; --sheet takes it"));
                continue;
            }
            let places: Vec<Option<usize>> = names.iter().map(place).collect();
            book.each_row(sheet, &mut |row: SheetRow| {
                let value = |at: &Option<usize>| {
                    row.cells
                        .iter()
                        .find(|cell| Some(cell.column) == *at)
                        .map_or(TypedCell::Empty, |cell| cell.value.clone())
                };
                Ok(row.number <= *header_row || self.add_row(&places.iter().map(value).collect::<Vec<_>>()))
            })?;
        }
        Ok(())
    }

    fn parquet(&mut self, rows: ParquetRows) -> Result<(), String> {
        rows.names.iter().try_for_each(|name| self.add_column(name))?;
        self.faults = (0..self.names.len()).filter_map(|column| Some((column, rows.fault(column)?))).collect();
        let readable: Vec<usize> =
            (0..self.names.len()).filter(|at| self.faults.iter().all(|(column, _)| column != at)).collect();
        if let ([], [(_, fault), ..]) = (readable.as_slice(), self.faults.as_slice()) {
            return Err(fault.clone());
        }
        for batch in rows.batches(&readable)? {
            let batch = batch.map_err(|error| damaged(&error))?;
            for row in 0..batch.num_rows() {
                let mut cells = vec![TypedCell::Empty; self.names.len()];
                for (at, column) in readable.iter().zip(batch.columns()) {
                    cells[*at] = match parquet_cell(column, row) {
                        // Their types are known, and nanoseconds would be refused as a text.
                        TypedCell::Local(time) | TypedCell::Utc(time) => {
                            TypedCell::Local(chrono::SubsecRound::trunc_subsecs(time, 6))
                        }
                        TypedCell::Error(what) if self.faults.iter().all(|(known, _)| known != at) => {
                            self.faults.push((*at, format!("it has {what}")));
                            TypedCell::Empty
                        }
                        cell => cell,
                    };
                }
                if !self.add_row(&cells) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(TableSurvey, String), String> {
        if self.rows == 0 {
            return Err("it has no rows, which would show the types of its columns".into());
        }
        if !self.is_whole {
            self.remarks.push(format!("types and key are those of the first {} rows", grouped(self.rows)));
        }
        let told = self.hints.told;
        let mut numbers =
            told.numbers.map_or_else(|| number_form(&self.columns, self.is_usual), |form| Ok(Some(form)))?;
        if self.has_points && numbers == Some(NumberForm::Comma) {
            self.remarks
                .push("it has JSON numbers with a decimal point, so texts with a decimal comma are not numbers".into());
            numbers = Some(NumberForm::Point);
        }
        let dates = told.dates.map_or_else(|| date_order(&self.columns), |order| Ok(Some(order)))?;
        let flags = [
            ("numbers", numbers.and_then(|it| it.to_possible_value())),
            ("dates", dates.and_then(|it| it.to_possible_value())),
        ];
        self.flags
            .extend(flags.into_iter().filter_map(|(flag, value)| Some(format!(" --{flag} {}", value?.get_name()))));
        let mut columns: Vec<_> = self.columns.into_iter().map(|column| column.finish(numbers, dates)).collect();
        for (column, fault) in self.faults {
            columns[column].kind = Err(fault);
        }
        for (at, column) in columns.iter_mut().enumerate() {
            column.is_spare = spare::by_name(column).or(column.is_spare);
            if column.name.is_empty() {
                (column.name, column.kind) = (format!("column {}", at + 1), Err("it has no name".into()));
            } else if self.names.iter().filter(|name| **name == column.name).count() > 1 {
                column.kind = Err("several columns have this name".into());
            }
        }
        columns.retain(|column| !INSTRUCTIONS.contains(&column.name.as_str()));
        Ok((
            TableSurvey { is_empty: false, name: self.table, columns, declared_key: None, remarks: self.remarks },
            self.flags,
        ))
    }
}

/// Without the formula that keeps a spreadsheet from rounding it, and without quotes that stand behind a space.
fn plain_field(field: &str, is_spaced: bool) -> &str {
    let quoted = if is_spaced { field.trim().strip_prefix('"') } else { None };
    field.strip_prefix("=\"").or(quoted).and_then(|rest| rest.strip_suffix('"')).unwrap_or(field)
}

fn is_number(text: &str) -> bool {
    [NumberForm::Point, NumberForm::Comma].into_iter().any(|form| plain_number(text.as_bytes(), form).is_ok())
}

/// A time that is more than a number.
fn is_written_time(text: &str) -> bool {
    !is_number(text) && DateOrder::ALL.into_iter().any(|order| written_time(text.trim(), Some(order)).is_ok())
}

/// How many of a row's fields can be names. A header has more than any row below it, since each of those has a time.
fn count_names(fields: &[impl AsRef<str>]) -> usize {
    fields.iter().filter(|field| !is_number(field.as_ref()) && !is_written_time(field.as_ref())).count()
}

/// The separator, and where the header row begins.
fn csv_header(text: &str) -> Option<(u8, usize)> {
    let mut candidates = Vec::new();
    for separator in [b',', b';', b'\t', b'|'] {
        let rows: Vec<_> = records(text, separator).take(MOST_ROWS_ABOVE).collect();
        for (at, row) in &rows {
            let fields: Vec<&str> = row.iter().collect();
            // Another separator splits some rows by chance, but seldom the rows below in the same way.
            let alike = rows.iter().filter(|(below, other)| below >= at && other.len() >= row.len()).count();
            let score = (row.len() > 1 && (alike > 1 || rows.len() == 1), count_names(&fields));
            candidates.push((score, fields.into_iter().any(is_written_time), (separator, *at)));
        }
    }
    // Of equals the first.
    let best = candidates.into_iter().rev().max_by_key(|(score, ..)| *score);
    best.filter(|(_, has_time, _)| !has_time).map(|(.., found)| found)
}

/// `None`: it is nested.
fn json_cell(raw: &str) -> Option<TypedCell<'static>> {
    Some(match raw.as_bytes()[0] {
        b'{' | b'[' => return None,
        b'n' => TypedCell::Empty,
        b'"' => TypedCell::Text(serde_json::from_str::<String>(raw).unwrap_or_default().into()),
        // A load reads the digits of a number as it reads a text.
        _ => TypedCell::Written(raw.to_owned().into()),
    })
}

/// Reads an object's members in their order, and numbers with all their digits.
struct JsonMembers;

impl<'de> Visitor<'de> for JsonMembers {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
