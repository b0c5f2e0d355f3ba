//! Chooses the sheets of a workbook that have a table's rows, and writes them as one CSV to a temporary file.
//!
//! Invariant: sheets are loaded together only if they have the same columns of the table. Every sheet, row and column that is left out
//! is told. All of the workbook is read before a row is sent.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Seek, Write};
use std::ops::Range;
use std::sync::Arc;

use holdfast_gate::parse::row_error::RowError;
use holdfast_model::column_name::assign_names;
use holdfast_model::schema::{ColumnType, Table};

use super::cells::{OPERATION, TypedCell, header_row};
use super::notes::SourceNotes;
use super::temporary_file;
use super::workbook::{SerialEpoch, SheetRow, Workbook, column_letters};
use crate::ingest_file::listed;

/// Empty rows stay empty lines, so that the first sheet's lines are its rows. Longer gaps are not worth it.
const MOST_EMPTY_LINES: u64 = 1_000;

/// The header of a sheet.
struct SheetHeader {
    sheet: Arc<str>,
    row: u64,
    names: Vec<String>,
    /// Where the sheet has each column of the table, and then `_op`.
    places: Vec<Option<usize>>,
}

/// The CSV, and what it was made of. `named`: the sheets that the user wants.
pub fn as_csv(
    mut book: Workbook,
    table: &Table,
    named: &[String],
    notes: &mut SourceNotes,
) -> Result<(File, String), String> {
    let mut headers = Vec::new();
    for sheet in book.sheets(named, &mut notes.remarks)? {
        match SheetHeader::find(&sheet, &book.first_rows(&sheet)?, table)? {
            None if !named.is_empty() => return Err(format!("sheet '{sheet}' is empty")),
            header => headers.extend(header),
        }
    }
    let headers = choose(headers, table, !named.is_empty(), &mut notes.remarks)?;
    let sheets: Vec<&str> = headers.iter().map(|header| &*header.sheet).collect();
    let origin = format!("sheet{} {}", if sheets.len() == 1 { "" } else { "s" }, listed(&sheets));
    if sheets.len() > 1 && named.is_empty() {
        notes.remarks.push(format!("{origin} have the same columns, and are all read; --sheet chooses"));
    }
    let file = BufWriter::new(temporary_file().map_err(|error| error.to_string())?);
    let mut text = CsvSpool { file, line: 1 };
    notes.header = header_row(&headers[0].names);
    text.write(headers[0].row, &notes.header)?;
    for header in &headers {
        let copy = SheetCopy::new(header, &headers[0], table, book.epoch);
        copy.run(&mut book, &mut text, notes)?;
    }
    let mut file = text.file.into_inner().map_err(|error| unwritten(&error))?;
    file.rewind().map_err(|error| unwritten(&error))?;
    Ok((file, origin))
}

impl SheetHeader {
    /// The row that names most of the table's columns. `None`: the sheet is empty.
    fn find(sheet: &str, rows: &[SheetRow], table: &Table) -> Result<Option<Self>, String> {
        let named = |row: &&SheetRow| {
            let names = row.names();
            table.columns.iter().filter(|column| names.iter().any(|name| column.fits(name).is_some())).count()
        };
        // Of equals the first.
        let Some(row) = rows.iter().rev().max_by_key(named) else { return Ok(None) };
        let names = row.names();
        let mut places = assign_names(&table.columns, &names).map_err(|error| format!("sheet '{sheet}': {error}"))?;
        places.push(names.iter().position(|name| name == OPERATION));
        Ok(Some(Self { sheet: sheet.into(), row: row.number, names, places }))
    }

    /// The columns that the other sheet has, and this one has not.
    fn lacks<'t>(&self, other: &Self, table: &'t Table) -> Vec<&'t str> {
        let names = table.columns.iter().map(|column| column.name.as_str()).chain([OPERATION]);
        let is_lacking = self.places.iter().zip(&other.places).map(|(own, other)| own.is_none() && other.is_some());
        names.zip(is_lacking).filter(|(_, is_lacking)| *is_lacking).map(|(name, _)| name).collect()
    }
}

/// The sheet with most of the table's columns, and those like it. Rows of a summary or a list of refunds would replace whole ones.
fn choose(
    headers: Vec<SheetHeader>,
    table: &Table,
    are_named: bool,
    remarks: &mut Vec<String>,
) -> Result<Vec<SheetHeader>, String> {
    let best = headers.iter().rev().max_by_key(|header| header.places.iter().flatten().count());
    let best = best.ok_or_else(|| format!("no visible sheet has rows. {}", remarks.join(". ")))?;
    let lacking: Vec<Vec<&str>> = headers.iter().map(|header| header.lacks(best, table)).collect();
    for (header, lacks) in headers.iter().zip(&lacking).filter(|(_, lacks)| !lacks.is_empty()) {
        let (sheet, best, lacks) = (&header.sheet, &best.sheet, listed(lacks));
        remarks.push(match header.places.iter().flatten().count() {
            _ if are_named => {
                return Err(format!("sheet '{sheet}' lacks {lacks}, which '{best}' has; load each by itself"));
            }
            0 => format!("sheet '{sheet}' is left out: it has no column of '{}'", table.name),
            _ => {
                format!("sheet '{sheet}' is left out: it lacks {lacks}, which '{best}' has; --sheet loads it by itself")
            }
        });
    }
    Ok(headers.into_iter().zip(lacking).filter(|(_, lacks)| lacks.is_empty()).map(|(header, _)| header).collect())
}

struct CsvSpool {
    file: BufWriter<File>,
    /// The next one.
    line: u64,
}

impl CsvSpool {
    /// Writes a row, in the line of its number if that is still to come. Returns its lines.
    fn write(&mut self, number: u64, row: &[u8]) -> Result<Range<u64>, String> {
        let empty = number.saturating_sub(self.line).min(MOST_EMPTY_LINES);
        let written = self.file.write_all(&vec![b'\n'; empty as usize]).and_then(|()| self.file.write_all(row));
        written.map_err(|error| unwritten(&error))?;
        let line = self.line + empty;
        self.line = line + memchr::memchr_iter(b'\n', row).count() as u64;
        Ok(line..self.line)
    }
}

fn unwritten(error: &dyn ToString) -> String {
    format!("its rows do not fit a temporary file ({}); name another folder in TMPDIR", error.to_string())
}

/// Copies the rows of one sheet.
struct SheetCopy<'a> {
    header: &'a SheetHeader,
    epoch: SerialEpoch,
    /// For each column of the sheet: its field in the CSV.
    fields: Vec<Option<usize>>,
    /// For each field: the type of the table's column.
    kinds: Vec<Option<ColumnType>>,
    /// The sheet's column with the table's time.
    time: Option<usize>,
    /// Columns with values that have no field.
    left_out: BTreeSet<usize>,
    has_empty_cells: bool,
    /// Whether all formulas that are read have given 0; `None`: there was none.
    are_formulas_zero: Option<bool>,
}

impl<'a> SheetCopy<'a> {
    /// `first`: the sheet whose header the CSV has.
    fn new(header: &'a SheetHeader, first: &SheetHeader, table: &Table, epoch: SerialEpoch) -> Self {
        let field = |(column, name): (usize, &String)| match header.places.iter().position(|at| *at == Some(column)) {
            Some(meant) => first.places[meant],
            None if name.is_empty() => None,
            None => first.names.iter().position(|known| known == name).filter(|at| !first.places.contains(&Some(*at))),
        };
        let kind = |field: usize| {
            let meant = first.places.iter().position(|at| *at == Some(field))?;
            Some(table.columns.get(meant).map_or(ColumnType::Text, |column| column.kind))
        };
        Self {
            header,
            epoch,
            fields: header.names.iter().enumerate().map(field).collect(),
            kinds: (0..first.names.len()).map(kind).collect(),
            time: header.places[table.time],
            left_out: BTreeSet::new(),
            has_empty_cells: false,
            are_formulas_zero: None,
        }
    }

    fn run(mut self, book: &mut Workbook, text: &mut CsvSpool, notes: &mut SourceNotes) -> Result<(), String> {
        let SheetHeader { sheet, row: header_row, .. } = self.header;
        // Only the last row may have totals, so each waits for the next.
        let mut last: Option<SheetRow> = None;
        book.each_row(sheet, &mut |mut row| {
            if row.number > *header_row {
                self.keep_fields(&mut row);
                if !row.cells.is_empty()
                    && let Some(before) = last.replace(row)
                {
                    self.copy(before, text, notes)?;
                }
            }
            Ok(true)
        })?;
        match last {
            Some(row) if self.has_totals(&row) => {
                notes.remarks.push(format!("sheet '{sheet}': row {} has totals, and is left out", row.number));
            }
            Some(row) => self.copy(row, text, notes)?,
            None => {}
        }
        notes.remarks.extend(self.doubts(book).into_iter().map(|doubt| format!("sheet '{sheet}': {doubt}")));
        Ok(())
    }

    fn field(&self, column: usize) -> Option<usize> {
        self.fields.get(column).copied().flatten()
    }

    fn keep_fields(&mut self, row: &mut SheetRow) {
        row.cells.retain(|cell| {
            let is_kept = self.field(cell.column).is_some();
            if !is_kept {
                self.left_out.insert(cell.column);
            }
            is_kept
        });
    }

    /// A row with a time is a sale, even at a merchant called Total.
    fn has_totals(&self, row: &SheetRow) -> bool {
        let [first, others @ ..] = row.cells.as_slice() else { return false };
        first.value.begins_totals() && others.iter().all(|cell| Some(cell.column) != self.time)
    }

    fn copy(&mut self, row: SheetRow, text: &mut CsvSpool, notes: &mut SourceNotes) -> Result<(), String> {
        let (sheet, mut fault) = (&self.header.sheet, None);
        let mut values = vec![TypedCell::Empty; self.kinds.len()];
        for cell in row.cells {
            let Some(field) = self.field(cell.column) else { continue };
            let kind = self.kinds[field];
            if let Some(reason) = cell.value.fault().filter(|_| kind.is_some() && fault.is_none()) {
                fault = Some(format!("sheet '{sheet}', cell {}{}: {reason}", column_letters(cell.column), row.number));
            }
            if cell.is_formula && kind.is_some() {
                self.are_formulas_zero = Some(self.are_formulas_zero != Some(false) && cell.value.text() == "0");
            }
            let time = match (&cell.value, kind) {
                (TypedCell::Number(digits), Some(ColumnType::Timestamp | ColumnType::Date)) => {
                    self.epoch.unformatted_time(digits)
                }
                _ => None,
            };
            values[field] = time.map_or(cell.value, TypedCell::Local);
        }
        let mut line = Vec::new();
        for (value, kind) in values.iter().zip(&self.kinds) {
            self.has_empty_cells |= kind.is_some() && *value == TypedCell::Empty;
            value.write(*kind, &mut line);
            line.push(b',');
        }
        line.pop();
        line.push(b'\n');
        match fault {
            Some(fault) => notes.hold_back(line, RowError::new(row.number, fault)),
            None => text.write(row.number, &line).map(|lines| notes.places.add(lines, Some(sheet), row.number)),
        }
    }

    /// What the user should know of the sheet, once it is read.
    fn doubts(&self, book: &mut Workbook) -> Vec<String> {
        let mut doubts = Vec::new();
        let name = |column: &usize| match self.header.names.get(*column).filter(|name| !name.is_empty()) {
            Some(name) => name.clone(),
            None => format!("column {}", column_letters(*column)),
        };
        if !self.left_out.is_empty() {
            let names = listed(&self.left_out.iter().map(name).collect::<Vec<_>>());
            doubts.push(format!("left out, since the table has no such columns: {names}"));
        }
        if self.are_formulas_zero == Some(true) {
            let remedy = "if a program wrote the file, open it in a spreadsheet, compute it and save it";
            doubts.push(format!("all formulas have the result 0, as if they were never computed; {remedy}"));
        }
        if !self.has_empty_cells {
            return doubts;
        }
        let merged = book.merged(&self.header.sheet);
        let merged = merged.iter().filter(|area| area.end.0 > area.start.0).map(|area| area.start);
        if let Some(cell) = self.first_read(merged) {
            doubts.push(format!(
                "merged cells, such as {cell}, have their value in their first row only; the others are empty"
            ));
        }
        if let Some(cell) = self.first_read(book.empty_formulas(&self.header.sheet).into_iter()) {
            doubts.push(format!("formulas without a value, such as {cell}, are read as empty"));
        }
        doubts
    }

    /// The name of the first of these cells that is a value of the table. Rows and columns count from 0.
    fn first_read(&self, mut cells: impl Iterator<Item = (u32, u32)>) -> Option<String> {
        let is_read = |column: u32| self.field(column as usize).is_some_and(|field| self.kinds[field].is_some());
        let (row, column) = cells.find(|(row, column)| u64::from(*row) >= self.header.row && is_read(*column))?;
        Some(format!("{}{}", column_letters(column as usize), row + 1))
    }
}
