//! Finds how a CSV file is written: its encoding, separator and header row, and the form of its numbers and dates.
//!
//! Invariant: the columns of the table decide. The header is the row that names most of them, with the separator that makes it so. A
//! form is taken only if all values that were looked at fit it, and no other one.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use holdfast_model::column_name::assign_names;
use holdfast_model::schema::{Column, ColumnType, Table};

use super::cell_reader::ValueForms;
use super::date_form::{DateOrder, possible_orders};
use super::item_arrays::ItemReader;
use super::number_form::{NumberForm, possible_forms};
use super::row_options::Currencies;
use super::timestamp;

const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];
/// Titles, addresses and dates of an export take fewer rows.
const MOST_ROWS_ABOVE: usize = 30;

/// What a sender says of a body's form. The rest is found in the body.
#[derive(Debug, Clone, Copy, Default)]
pub struct KnownForms {
    pub encoding: Option<&'static Encoding>,
    pub numbers: Option<NumberForm>,
    pub dates: Option<DateOrder>,
}

/// The first bytes of a file.
#[derive(Debug, Clone, Copy)]
pub struct FileHead<'a> {
    pub bytes: &'a [u8],
    /// Are they all? Otherwise the last row may be cut.
    pub is_whole: bool,
}

/// How a file is written.
#[derive(Debug, Clone, PartialEq)]
pub struct FileForm {
    pub encoding: &'static Encoding,
    pub separator: u8,
    /// Spaces follow the separators, and belong to no value.
    pub is_spaced: bool,
    /// Lines end with a carriage return alone.
    pub has_lone_returns: bool,
    /// The bytes before the header row, once decoded, and its line.
    pub header_at: usize,
    pub header_line: usize,
    pub names: Vec<String>,
    pub values: ValueForms,
}

impl FileForm {
    /// The form of a file that begins with `head`.
    pub fn find(head: FileHead<'_>, table: &Table, known: &KnownForms) -> Self {
        let encoding = known.encoding.unwrap_or_else(|| unicode(head.bytes));
        let (text, ..) = encoding.decode(head.bytes);
        let whole_rows = text.rfind(['\n', '\r']).filter(|_| !head.is_whole).map_or(text.len(), |end| end + 1);
        let text = &text[..whole_rows];
        let has_lone_returns = text.contains('\r') && !text.contains('\n');
        let line_end = if has_lone_returns { b'\r' } else { b'\n' };
        let (separator, header_at) = header(text, table);
        let mut records = records(&text[header_at..], separator);
        let header = records.next().map(|(_, record)| record).unwrap_or_default();
        let empty_lines = text[header_at..].len() - text[header_at..].trim_start_matches(['\r', '\n']).len();
        let above = &text[..header_at + empty_lines];
        let is_spaced = header.len() > 1 && header.iter().skip(1).all(|name| name.starts_with(' '));
        let numbers_are_plain = separator == b',' && !text.contains('"');
        let mut finder = ValueFinder { numbers: [!numbers_are_plain; 2], dates: [true; 3], has_dates: false };
        let mut in_items = None;
        if let Ok(columns) = assign_names(&table.columns, &header.iter().collect::<Vec<_>>()) {
            in_items = ValueFinder::of_items(table, &columns, &text[header_at..], separator);
            let used: Vec<_> =
                columns.iter().zip(&table.columns).filter_map(|(at, c)| Some((c.kind, (*at)?))).collect();
            for (_, record) in records {
                used.iter().for_each(|(kind, at)| finder.look_at(*kind, record.get(*at).unwrap_or_default()));
                if finder.is_done() {
                    break;
                }
            }
        }
        let found = finder.forms(separator, in_items);
        Self {
            encoding,
            separator,
            is_spaced,
            has_lone_returns,
            header_at,
            header_line: above.bytes().filter(|byte| *byte == line_end).count() + 1,
            names: header.iter().map(str::to_owned).collect(),
            values: ValueForms { numbers: known.numbers.unwrap_or(found.numbers), dates: known.dates.or(found.dates) },
        }
    }

    /// Whether the file is CSV as programs write it, which needs no rewriting.
    pub fn is_plain(&self) -> bool {
        let is_usual = self.encoding == UTF_8 && self.separator == b',';
        is_usual && self.header_at == 0 && !self.is_spaced && !self.has_lone_returns
    }
}

/// The encoding by the byte order mark, or by the zeros that UTF-16 has in Latin text.
pub fn unicode(head: &[u8]) -> &'static Encoding {
    let zeros = |from: usize| {
        let (checked, zeros) = head
            .iter()
            .take(64)
            .skip(from)
            .step_by(2)
            .fold((0, 0), |(all, zeros), byte| (all + 1, zeros + usize::from(*byte == 0)));
        checked > 3 && zeros * 4 > checked * 3
    };
    match Encoding::for_bom(head) {
        Some((encoding, _)) => encoding,
        None if zeros(1) && !zeros(0) => UTF_16LE,
        None if zeros(0) && !zeros(1) => UTF_16BE,
        None => UTF_8,
    }
}

/// The rows of a text, each with the byte where it begins.
pub fn records(text: &str, separator: u8) -> impl Iterator<Item = (usize, csv::StringRecord)> {
    let reader =
        csv::ReaderBuilder::new().delimiter(separator).flexible(true).has_headers(false).from_reader(text.as_bytes());
    reader.into_records().map_while(Result::ok).map(|record| {
        let at = record.position().map_or(0, |position| position.byte() as usize);
        (at, record)
    })
}

/// The separator, and where the header row begins.
fn header(text: &str, table: &Table) -> (u8, usize) {
    let told = text.get(..4).filter(|start| start.eq_ignore_ascii_case("sep=")).and_then(|_| text.as_bytes().get(4));
    let separators = told.map_or(&SEPARATORS[..], std::slice::from_ref);
    let mut best = ((0, 0), (separators[0], 0));
    for &separator in separators {
        for (index, (at, record)) in records(text, separator).take(MOST_ROWS_ABOVE).enumerate() {
            let is_named = |column: &&Column| record.iter().any(|name| column.fits(name).is_some());
            let named = table.columns.iter().filter(is_named).count();
            // If no row names a column, the first one is shown as the header, split as finely as possible.
            let fields = if index == 0 && named == 0 && told.is_none() { record.len() } else { 0 };
            if (named, fields) > best.0 {
                best = ((named, fields), (separator, at));
            }
            let decisive = table.columns.iter().filter(|column| !column.nullable);
            if index == 0 && decisive.clone().count() == decisive.filter(is_named).count() {
                return (separator, at);
            }
        }
    }
    best.1
}

/// The forms that fit all values so far.
struct ValueFinder {
    /// With a decimal point, with a decimal comma.
    numbers: [bool; 2],
    dates: [bool; 3],
    has_dates: bool,
}

impl ValueFinder {
    /// `fields`: for each column. `text` begins with the header. `None`: the file has no arrays.
    fn of_items(table: &Table, fields: &[Option<usize>], text: &str, separator: u8) -> Option<Self> {
        let mut found = None;
        for (nested, field) in table.nested.iter().filter_map(|nested| Some((nested, fields[nested.array]?))) {
            let finder = found.get_or_insert(Self { numbers: [true; 2], dates: [true; 3], has_dates: false });
            let reader = ItemReader::new(table, nested, ValueForms::default(), &Currencies::default());
            let strings = records(text, separator)
                .skip(1)
                .flat_map(|(_, row)| reader.strings(row.get(field).unwrap_or_default()));
            strings.for_each(|(kind, value)| finder.look_at(kind, &value));
        }
        found
    }

    /// A spreadsheet writes a file's numbers in its own form, and leaves JSON as it is. So a decimal comma must show in both.
    fn forms(mut self, separator: u8, in_items: Option<Self>) -> ValueForms {
        let mut numbers = self.numbers(separator);
        if let Some(Self { numbers: [point, comma], dates, .. }) = in_items {
            let agree = if numbers == NumberForm::Comma { comma && !point } else { point };
            numbers = if agree { numbers } else { NumberForm::Open };
            (0..3).for_each(|order| self.dates[order] &= dates[order]);
        }
        ValueForms { numbers, dates: self.dates() }
    }

    fn look_at(&mut self, kind: ColumnType, value: &str) {
        match kind {
            ColumnType::Int | ColumnType::Decimal { .. } | ColumnType::Double => {
                if let Some((point, comma)) = possible_forms(value) {
                    self.numbers = [self.numbers[0] && point, self.numbers[1] && comma];
                }
            }
            ColumnType::Timestamp | ColumnType::Date => {
                let day = value.trim().as_bytes().get(..10);
                self.has_dates |= day.is_some_and(|day| timestamp::date(day).is_ok());
                if let Some(possible) = possible_orders(value) {
                    (0..3).for_each(|order| self.dates[order] &= possible[order]);
                }
            }
            ColumnType::Text | ColumnType::Bool => {}
        }
    }

    /// Whether more values could only contradict.
    fn is_done(&self) -> bool {
        let count = |possible: &[bool]| possible.iter().filter(|possible| **possible).count();
        count(&self.numbers) < 2 && (self.has_dates || count(&self.dates) < 2)
    }

    fn numbers(&self, separator: u8) -> NumberForm {
        match self.numbers {
            [true, false] => NumberForm::Point,
            [false, true] => NumberForm::Comma,
            _ if separator == b',' => NumberForm::Usual,
            _ => NumberForm::Open,
        }
    }

    fn dates(&self) -> Option<DateOrder> {
        let mut possible = DateOrder::ALL.into_iter().zip(self.dates).filter(|(_, possible)| *possible);
        possible.next().filter(|_| possible.next().is_none()).map(|(order, _)| order)
    }
}
