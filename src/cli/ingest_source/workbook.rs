//! Reads the sheets of a workbook row by row, as typed cells.
//!
//! Invariant: a cell is what the workbook stores, to the digits that a spreadsheet shows; a time stays on its day. Of `.xlsx` and `.xlsb`
//! only the shared texts and one row are in memory. The older kinds are read as a whole.

use std::fs::File;
use std::io::{BufReader, Seek};

use calamine::{Data, Dimensions, Ods, Reader, SheetType, SheetVisible, Sheets, Xls, Xlsb, Xlsx, XlsxError};
use chrono::{NaiveDate, NaiveDateTime, NaiveTime, TimeDelta};

use super::cells::{TypedCell, with_lost_digits};
use crate::ingest_file::listed;

/// Titles above the header take fewer rows.
pub const MOST_ROWS_ABOVE: usize = 30;
const ROW_BYTES: usize = 16 << 20;
const DAY_MS: f64 = 86_400_000.0;

pub struct Workbook {
    sheets: Sheets<BufReader<File>>,
    pub epoch: SerialEpoch,
}

/// A row that is not empty, with those of its cells that are not.
#[derive(Debug, Default)]
pub struct SheetRow {
    /// From 1, as a spreadsheet shows it.
    pub number: u64,
    pub cells: Vec<SheetCell>,
}

#[derive(Debug)]
pub struct SheetCell {
    /// From 0.
    pub column: usize,
    pub value: TypedCell<'static>,
    pub is_formula: bool,
}

/// From when a workbook counts its days.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SerialEpoch {
    From1900,
    From1904,
}

impl Workbook {
    pub fn open(file: File) -> Result<Self, String> {
        let again = || {
            let mut file = file.try_clone().map_err(|error| error.to_string())?;
            file.rewind().map_err(|error| error.to_string())?;
            Ok::<_, String>(BufReader::new(file))
        };
        let (is_1904, sheets) = match Xlsx::new(again()?) {
            Ok(book) => (book.has_1904_epoch(), Sheets::Xlsx(book)),
            Err(XlsxError::Password) => return Err("the workbook has a password; save it without one".into()),
            Err(error) => {
                if let Ok(book) = Xls::new(again()?) {
                    (book.has_1904_epoch(), Sheets::Xls(book))
                } else if let Ok(book) = Xlsb::new(again()?) {
                    (book.has_1904_epoch(), Sheets::Xlsb(book))
                } else if let Ok(book) = Ods::new(again()?) {
                    (false, Sheets::Ods(book))
                } else {
                    return Err(format!(
                        "it is not a spreadsheet that can be read ({error}); unpack a zip archive first"
                    ));
                }
            }
        };
        Ok(Self { sheets, epoch: if is_1904 { SerialEpoch::From1904 } else { SerialEpoch::From1900 } })
    }

    /// The sheets that the user names, or else all that are visible. The hidden ones that are left out go to `remarks`.
    pub fn sheets(&self, named: &[String], remarks: &mut Vec<String>) -> Result<Vec<String>, String> {
        let all = self.sheets.sheets_metadata().iter().filter(|sheet| sheet.typ == SheetType::WorkSheet);
        let names = |wanted: &dyn Fn(&calamine::Sheet) -> bool| -> Vec<String> {
            all.clone().filter(|sheet| wanted(sheet)).map(|sheet| sheet.name.clone()).collect()
        };
        // No two sheets differ by case alone.
        let is_same = |one: &str, other: &str| one.trim().to_lowercase() == other.trim().to_lowercase();
        if let Some(name) = named.iter().find(|name| !all.clone().any(|sheet| is_same(&sheet.name, name))) {
            return Err(format!("it has no sheet '{name}'; its sheets are {}", listed(&names(&|_| true))));
        }
        if !named.is_empty() {
            return Ok(names(&|sheet| named.iter().any(|name| is_same(&sheet.name, name))));
        }
        let hidden = names(&|sheet| sheet.visible != SheetVisible::Visible);
        if !hidden.is_empty() {
            remarks.push(format!("hidden sheets are left out, unless --sheet names them: {}", listed(&hidden)));
        }
        Ok(names(&|sheet| sheet.visible == SheetVisible::Visible))
    }

    /// The rows among which the header is.
    pub fn first_rows(&mut self, sheet: &str) -> Result<Vec<SheetRow>, String> {
        let mut rows = Vec::new();
        self.each_row(sheet, &mut |row| {
            rows.push(row);
            Ok(rows.len() < MOST_ROWS_ABOVE)
        })?;
        Ok(rows)
    }

    /// Gives `take` the rows of a sheet, as long as it says `true`.
    pub fn each_row(
        &mut self,
        sheet: &str,
        take: &mut dyn FnMut(SheetRow) -> Result<bool, String>,
    ) -> Result<(), String> {
        let damaged = |error: &dyn ToString| format!("sheet '{sheet}' is damaged ({})", error.to_string());
        let mut rows = RowCollector { epoch: self.epoch, row: SheetRow::default(), take, goes_on: true, bytes: 0 };
        match &mut self.sheets {
            Sheets::Xlsx(book) => {
                let mut cells = book.worksheet_cells_reader(sheet).map_err(|error| damaged(&error))?;
                while rows.goes_on
                    && let Some(cell) = cells.next_cell_with_formula_metadata().map_err(|error| damaged(&error))?
                {
                    rows.add(cell.pos, cell.value.into(), cell.formula.is_some())?;
                }
            }
            Sheets::Xlsb(book) => {
                let mut cells = book.worksheet_cells_reader(sheet).map_err(|error| damaged(&error))?;
                while rows.goes_on
                    && let Some(cell) = cells.next_cell().map_err(|error| damaged(&error))?
                {
                    rows.add(cell.get_position(), cell.get_value().clone().into(), false)?;
                }
            }
            book => {
                let range = book.worksheet_range(sheet).map_err(|error| damaged(&error))?;
                let (top, left) = range.start().unwrap_or_default();
                for (row, column, value) in range.used_cells() {
                    rows.add((top + row as u32, left + column as u32), value.clone(), false)?;
                }
            }
        }
        rows.end_row()
    }

    /// Rows and columns of formulas that show nothing. In the older kinds, an empty result cannot be told from none, or from an error.
    pub fn empty_formulas(&mut self, sheet: &str) -> Vec<(u32, u32)> {
        let book @ (Sheets::Xls(_) | Sheets::Ods(_)) = &mut self.sheets else { return Vec::new() };
        let (Ok(formulas), Ok(values)) = (book.worksheet_formula(sheet), book.worksheet_range(sheet)) else {
            return Vec::new();
        };
        let (top, left) = formulas.start().unwrap_or_default();
        let places = formulas.used_cells().map(|(row, column, _)| (top + row as u32, left + column as u32));
        places.filter(|place| values.get_value(*place).is_none_or(|value| value.to_string().is_empty())).collect()
    }

    /// The areas whose cells are merged into one. It reads the sheet once more.
    pub fn merged(&mut self, sheet: &str) -> Vec<Dimensions> {
        let areas = match &mut self.sheets {
            Sheets::Xlsx(book) => book.merge_cells_by_sheet_name(sheet).ok(),
            Sheets::Xlsb(book) => book.merge_cells_by_sheet_name(sheet).ok(),
            Sheets::Xls(book) => book.merge_cells_by_sheet_name(sheet).ok(),
            Sheets::Ods(_) => None,
        };
        areas.unwrap_or_default()
    }
}

/// Makes rows of cells.
struct RowCollector<'a> {
    epoch: SerialEpoch,
    row: SheetRow,
    take: &'a mut dyn FnMut(SheetRow) -> Result<bool, String>,
    goes_on: bool,
    /// Of the row's texts.
    bytes: usize,
}

impl RowCollector<'_> {
    fn add(&mut self, (row, column): (u32, u32), value: Data, is_formula: bool) -> Result<(), String> {
        /// Of every kind of workbook.
        const MOST_COLUMNS: u32 = 16_384;
        if column >= MOST_COLUMNS {
            return Err(format!("it has more than {MOST_COLUMNS} columns, which no spreadsheet has"));
        }
        let number = u64::from(row) + 1;
        if number != self.row.number {
            self.end_row()?;
            (self.row.number, self.bytes) = (number, 0);
        }
        self.bytes += if let Data::String(text) = &value { text.len() } else { 0 };
        if self.bytes > ROW_BYTES {
            return Err(format!("row {number} has more than {} MiB of text; shorten it", ROW_BYTES >> 20));
        }
        let value = if is_formula && value == Data::Empty { TypedCell::Uncomputed } else { self.epoch.cell(value) };
        if value != TypedCell::Empty {
            self.row.cells.push(SheetCell { column: column as usize, value, is_formula });
        }
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), String> {
        let row = std::mem::take(&mut self.row);
        if self.goes_on && !row.cells.is_empty() {
            self.goes_on = (self.take)(row)?;
        }
        Ok(())
    }
}

impl SheetRow {
    /// Its cells as the names of a header, one for each column up to the last.
    pub fn names(&self) -> Vec<String> {
        let mut names = vec![String::new(); self.cells.iter().map(|cell| cell.column + 1).max().unwrap_or(0)];
        self.cells.iter().for_each(|cell| names[cell.column] = cell.value.text().trim().to_owned());
        names
    }
}

impl SerialEpoch {
    fn cell(self, value: Data) -> TypedCell<'static> {
        match value {
            Data::Empty => TypedCell::Empty,
            Data::String(text) if text.is_empty() => TypedCell::Empty,
            Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => TypedCell::Written(text.into()),
            Data::Int(number) => TypedCell::Number(number.to_string()),
            Data::Float(number) => shown_number(number),
            Data::Bool(value) => TypedCell::Bool(value),
            Data::Error(error) => TypedCell::Error(error.to_string()),
            Data::DateTime(time) => match time.as_f64() {
                days if time.is_duration() => shown_number(days),
                days if (0.0..1.0).contains(&days) => TypedCell::Written(time_of_day(days).to_string().into()),
                days => self.time(days).map_or_else(|| shown_number(days), TypedCell::Local),
            },
        }
    }

    /// The time that a number without a date's format stands for. Only days of this century are believed: others are Unix time, or no time.
    pub fn unformatted_time(self, digits: &str) -> Option<NaiveDateTime> {
        use chrono::Datelike;
        self.time(digits.parse().ok()?).filter(|time| (2000..2100).contains(&time.year()))
    }

    fn time(self, days: f64) -> Option<NaiveDateTime> {
        /// The year 10000.
        const END: f64 = 2_958_466.0;
        let (year, month, day) = match self {
            _ if !(1.0..END).contains(&days) => return None,
            Self::From1904 => (1904, 1, 1),
            // Spreadsheets have a 29 February 1900.
            Self::From1900 if days < 61.0 => (1899, 12, 31),
            Self::From1900 => (1899, 12, 30),
        };
        let day = NaiveDate::from_ymd_opt(year, month, day)? + TimeDelta::days(days as i64);
        Some(day.and_time(time_of_day(days)))
    }
}

/// To the millisecond, the finest that spreadsheets show: whole seconds are often stored as a little less.
fn time_of_day(days: f64) -> NaiveTime {
    NaiveTime::MIN + TimeDelta::milliseconds((days.fract() * DAY_MS).round().min(DAY_MS - 1.0) as i64)
}

/// Spreadsheets keep 15 digits. What was computed is rounded to these, as they show it.
fn shown_number(number: f64) -> TypedCell<'static> {
    let shown = format!("{number:.14e}").parse::<f64>().unwrap_or(number);
    TypedCell::Number(if shown.abs() >= 1e15 { with_lost_digits(shown) } else { shown.to_string() })
}

/// `A` for 0, `AA` for 26.
pub fn column_letters(column: usize) -> String {
    let before = if column < 26 { String::new() } else { column_letters(column / 26 - 1) };
    format!("{before}{}", char::from(b'A' + (column % 26) as u8))
}

#[cfg(test)]
mod tests {
    use calamine::{ExcelDateTime, ExcelDateTimeType};

    use super::*;

    #[test]
    fn numbers_of_a_sheet_are_as_it_shows_them_and_long_ones_are_marked_as_damaged() {
        let numbers = [0.1 + 0.2, 1234.0, -5.25, 123_456_789_012_345.0, 123_456_789_012_345_678.0];
        let shown = numbers.map(|number| shown_number(number).text().into_owned());
        assert_eq!(shown, ["0.3", "1234", "-5.25", "123456789012345", "1.23456789012346E+17"]);
        assert_eq!([0, 25, 26, 16_383].map(column_letters), ["A", "Z", "AA", "XFD"]);
    }

    #[test]
    fn a_time_is_counted_from_its_workbooks_epoch_and_stays_on_its_day() {
        for (epoch, days, time) in [
            (SerialEpoch::From1900, 46_348.418_749_999_99, "2026-11-22 10:03:00"),
            (SerialEpoch::From1904, 44_886.418_75, "2026-11-22 10:03:00"),
            (SerialEpoch::From1900, 46_356.999_995_370_37, "2026-11-30 23:59:59.600"),
            (SerialEpoch::From1900, 46_356.999_999_999_9, "2026-11-30 23:59:59.999"),
            (SerialEpoch::From1900, 1.0, "1900-01-01 00:00:00"),
            (SerialEpoch::From1900, 0.5, "12:00:00"),
            (SerialEpoch::From1900, 20_261_122.0, "20261122"),
        ] {
            let cell = Data::DateTime(ExcelDateTime::new(days, ExcelDateTimeType::DateTime, false));
            assert_eq!(epoch.cell(cell).text(), time);
        }
    }
}
