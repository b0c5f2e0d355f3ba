//! A file that `holdfast ingest` loads, with all that its first part shows: encoding, separator, columns, numbers, dates.
//!
//! Invariant: what is found is found once, and holds for every request of the load. What is not certain is told.

use std::io::{self, Read};
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::util::display::array_value_to_string;
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8};
use holdfast_gate::parse::csv_rows::missing_column;
use holdfast_gate::parse::date_form::DateOrder;
use holdfast_gate::parse::file_form::{KnownForms, unicode};
use holdfast_gate::parse::number_form::NumberForm;
use holdfast_gate::parse::rewriter::{Intake, Rewriter};
use holdfast_gate::parse::row_options::RowOptions;
use holdfast_gate::serve::warnings::of_missing_columns;
use holdfast_model::column_name::assign_names;
use holdfast_model::rows::{EMPTIED_COLUMNS, weights};
use holdfast_model::schema::Table;
use holdfast_model::zone::Tz;

use super::cut::{CutError, CutLimits, Cutter, RowFormat};
use super::failure::CommandFailure;
use super::first_rows::FirstInputRows;
use super::ingest_check::RowCheck;
use super::ingest_source::Source;
use super::ingest_source::encoding::by_column_names;
use super::table::{Align, render};

/// Rows that `--dry-run` shows.
const SHOWN_ROWS: usize = 5;
const SHOWN_NAMES: usize = 20;

pub struct RowFile {
    pub table: Arc<Table>,
    pub format: RowFormat,
    /// With the forms and options that every request names.
    pub check: RowCheck,
    source: Source,
    intake: Intake,
    is_guessed: bool,
}

impl RowFile {
    pub fn new(
        source: Source,
        format: RowFormat,
        table: Arc<Table>,
        (told, options): (KnownForms, RowOptions),
    ) -> Result<Self, CommandFailure> {
        let told = source.forms(told);
        let unicode = unicode(source.head().bytes);
        if format == RowFormat::Ndjson && unicode != UTF_8 {
            let reason = format!(
                "the text is {}, and JSON has to be UTF-8: save the file again in that encoding",
                unicode.name()
            );
            return Err(CommandFailure::failed(reason));
        }
        let guessed = told.encoding.is_none().then(|| legacy_encoding(source.head().bytes, table.zone)).flatten();
        let guessed = guessed.map(|guess| by_column_names(guess, source.head().bytes, &table));
        let known = KnownForms { encoding: told.encoding.or(guessed), ..told };
        let intake = Intake::find(source.head(), format.into(), &table, &known);
        let forms = KnownForms { encoding: None, numbers: Some(intake.values.numbers), dates: intake.values.dates };
        let check = RowCheck::new(table.clone(), format, forms, options);
        let file = Self { table, format, check, source, intake, is_guessed: guessed.is_some() };
        file.check_columns()?;
        Ok(file)
    }

    /// Refuses a CSV file without a column that decides whether and where its rows count.
    fn check_columns(&self) -> Result<(), CommandFailure> {
        let names = self.names();
        let (table, is_csv) = (&self.table, self.format == RowFormat::Csv);
        if is_csv && names.is_empty() {
            return Err(CommandFailure::failed(CutError::NoHeader.to_string()));
        }
        let Ok(columns) = assign_names(&self.table.columns, names) else { return Ok(()) };
        let options = &self.check.options;
        let needs_time = table.has_time() && !options.is_partial;
        let is_needed = |index: usize| index == table.time && needs_time || !table.columns[index].nullable;
        let matters = |index: usize| is_needed(index) && options.constant(index).is_none();
        let missing = columns.iter().enumerate().find(|(index, at)| is_csv && at.is_none() && matters(*index));
        missing.map_or(Ok(()), |(index, _)| {
            let column = &table.columns[index].name;
            let reason = missing_column(names.iter().map(String::as_str));
            let is_update = index == table.time && table.upsert_fingerprint.is_some();
            let partial = if is_update { ". If the file has only what changes, use --partial" } else { "" };
            Err(CommandFailure::failed(format!("column '{column}': {reason}{partial}")))
        })
    }

    /// The names in the header; none in JSON.
    fn names(&self) -> &[String] {
        self.intake.form.as_ref().map_or(&[], |form| &form.names)
    }

    /// What the requests say of their form, as parameters of a URL.
    pub fn parameters(&self) -> Vec<String> {
        let numbers = match self.intake.values.numbers {
            NumberForm::Usual => None,
            NumberForm::Open => Some("numbers=open"),
            NumberForm::Point => Some("numbers=point"),
            NumberForm::Comma => Some("numbers=comma"),
        };
        let dates = self.intake.values.dates.map(|order| match order {
            DateOrder::Ymd => "dates=ymd",
            DateOrder::Dmy => "dates=dmy",
            DateOrder::Mdy => "dates=mdy",
        });
        numbers.into_iter().chain(dates).map(str::to_owned).collect()
    }

    pub fn bytes(&self) -> Option<u64> {
        self.source.bytes
    }

    /// What a user should know before the rows are sent.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if let Some(form) = self.intake.form.as_ref().filter(|_| self.is_guessed) {
            let name = form.encoding.name();
            remarks.push(format!(
                "the text is not UTF-8, and read as {name}; if letters are wrong, name it by --encoding"
            ));
        }
        let first = self
            .intake
            .form
            .as_ref()
            .and_then(|form| FirstInputRows::read(form, self.source.head().bytes, &self.table));
        remarks.extend(first.iter().flat_map(FirstInputRows::doubts));
        let names = self.names();
        let Ok(columns) = assign_names(&self.table.columns, names) else { return remarks };
        let is_left_out = |(index, name): &(usize, &String)| {
            !columns.contains(&Some(*index)) && !name.trim().is_empty() && *name != "_op"
        };
        let left_out: Vec<_> = names.iter().enumerate().filter(is_left_out).map(|(_, name)| name).collect();
        if !left_out.is_empty() {
            remarks.push(format!("left out, since '{}' has no such columns: {}", self.table.name, listed(&left_out)));
        }
        remarks
    }

    /// What was found, and the first rows as they would be counted.
    pub fn describe(mut self) -> Result<String, CommandFailure> {
        let mut text = String::new();
        let mut say = |line: String| text.extend([&line, "\n"]);
        if let Some(origin) = &self.source.origin {
            say(format!("taken from {origin}"));
        }
        match &self.intake.form {
            None => say("JSON, an object for each row".into()),
            Some(form) => say(format!(
                "CSV in {}, separated by {}, header in line {}",
                form.encoding.name(),
                separator_name(form.separator),
                form.header_line
            )),
        }
        say(match self.intake.values.numbers {
            NumberForm::Comma => "numbers like 1.234,50".into(),
            NumberForm::Point => "numbers like 1,234.50".into(),
            NumberForm::Usual => "numbers like 1234.50; 1,234 is refused, unless --numbers says what it is".into(),
            NumberForm::Open => "1,234 and 1.234 are refused, unless --numbers says what they are".to_owned(),
        });
        let zone = self.table.zone.name();
        say(match self.intake.values.dates {
            Some(order) => format!("dates in the order {order:?}; times without a zone are {zone}").to_lowercase(),
            None => format!("times without a zone are {zone}"),
        });
        let names = self.names();
        if let Ok(columns) = assign_names(&self.table.columns, names) {
            let from = |at: &Option<usize>| at.map_or("-".to_owned(), |at| names[at].trim().to_owned());
            let rows: Vec<Vec<String>> = (self.table.columns.iter().zip(&columns))
                .filter(|(column, _)| !column.dropped)
                .map(|(column, at)| vec![column.name.clone(), column.kind.to_string(), from(at)])
                .collect();
            if !names.is_empty() {
                say(format!(
                    "\n{}",
                    render(&["column", "type", "in the file"].map(|name| (name.into(), Align::Left)), &rows)
                ));
            }
        }
        self.remarks().into_iter().for_each(&mut say);
        let (first, lacking) = self.first_rows()?;
        of_missing_columns(&lacking, self.table.upsert_fingerprint.is_some()).into_iter().for_each(&mut say);
        let shown = self.table.columns.iter().filter(|column| !column.dropped);
        let headings: Vec<_> = shown.map(|column| (column.name.clone(), Align::Left)).collect();
        say(format!("\n{}\nnothing was sent", render(&headings, &first)));
        Ok(text)
    }

    /// Their cells, and the columns that they lack.
    fn first_rows(&mut self) -> Result<(Vec<Vec<String>>, Vec<String>), CommandFailure> {
        let limits = CutLimits { rows: SHOWN_ROWS, bytes: usize::MAX, row_bytes: usize::MAX };
        let mut text = Vec::new();
        match &mut self.intake.rewriter {
            Some(rewriter) => {
                rewriter.feed(self.source.head().bytes, &mut text);
                rewriter.finish(&mut text);
            }
            None => text.extend_from_slice(self.source.head().bytes),
        }
        let failed = |error: &dyn ToString| CommandFailure::failed(error.to_string());
        let mut cutter = Cutter::new(self.format, limits);
        let first = cutter.push(&text).map_err(|error| failed(&error))?.into_iter().next();
        let Some(cut) = first.map_or_else(|| cutter.finish(), |cut| Ok(Some(cut))).map_err(|error| failed(&error))?
        else {
            return Ok(Default::default());
        };
        let parsed = self.check.read(&cut.body).map_err(|mut error| {
            error.line = cut.input_line(error.line);
            failed(&error)
        })?;
        let Some(part) = parsed.parts.first() else { return Ok(Default::default()) };
        let shown = |row: usize| {
            let cell = |column: &ArrayRef| array_value_to_string(column, row).unwrap_or_default();
            let columns = part.rows.columns().iter().zip(&self.table.columns);
            columns.filter(|(_, column)| !column.dropped).map(|(values, _)| cell(values)).collect()
        };
        let is_shown = |row: &usize| weights(&part.rows).is_none_or(|weights| weights[*row] != EMPTIED_COLUMNS);
        Ok(((0..part.rows.num_rows()).filter(is_shown).map(shown).collect(), parsed.lacking))
    }

    /// The text, as the server reads it.
    pub fn into_rows(self) -> RowText {
        RowText { rewriter: self.intake.rewriter, input: self.source.into_text(), buffer: Vec::new() }
    }
}

/// The text of a file, rewritten where that is needed.
pub struct RowText {
    rewriter: Option<Rewriter>,
    input: Box<dyn Read + Send>,
    buffer: Vec<u8>,
}

impl RowText {
    /// The next part; `None` at the end.
    pub fn next(&mut self, buffer: &mut [u8]) -> io::Result<Option<&[u8]>> {
        let read = loop {
            match self.input.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other?,
            }
        };
        self.buffer.clear();
        match &mut self.rewriter {
            None if read == 0 => return Ok(None),
            None => self.buffer.extend_from_slice(&buffer[..read]),
            Some(rewriter) if read == 0 => {
                rewriter.finish(&mut self.buffer);
                self.rewriter = None;
            }
            Some(rewriter) => rewriter.feed(&buffer[..read], &mut self.buffer),
        }
        Ok(Some(&self.buffer))
    }
}

/// The domain of the country whose clocks these are. Of encodings that may all be meant, the country's own is the likely one.
fn domain(zone: Tz) -> Option<&'static [u8]> {
    Some(match zone {
        Tz::Asia__Shanghai | Tz::Asia__Urumqi | Tz::PRC => b"cn",
        Tz::Asia__Hong_Kong => b"hk",
        Tz::Asia__Taipei => b"tw",
        Tz::Asia__Tokyo => b"jp",
        Tz::Asia__Seoul => b"kr",
        Tz::Asia__Bangkok => b"th",
        Tz::Asia__Jerusalem => b"il",
        Tz::Europe__Moscow => b"ru",
        Tz::Europe__Kyiv => b"ua",
        Tz::Europe__Warsaw => b"pl",
        Tz::Europe__Prague => b"cz",
        Tz::Europe__Budapest => b"hu",
        Tz::Europe__Athens => b"gr",
        Tz::Europe__Istanbul => b"tr",
        _ => return None,
    })
}

/// Encodings in which letters take two bytes are at home here.
const EAST_ASIAN: [&[u8]; 5] = [b"cn", b"hk", b"tw", b"jp", b"kr"];

/// The encoding of a text that is no Unicode, by its letters.
pub fn legacy_encoding(head: &[u8], zone: Tz) -> Option<&'static Encoding> {
    if Encoding::for_bom(head).is_some() || head.iter().take(64).any(|byte| *byte == 0) {
        return None;
    }
    let (mut letters, mut faults) = (0, 0);
    for chunk in head.utf8_chunks() {
        letters += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        faults += usize::from(!chunk.invalid().is_empty());
    }
    // The head may end within a character, and a few damaged letters do not make another encoding.
    if faults <= letters
        || faults == 0
        || (faults == 1 && std::str::from_utf8(head).is_err_and(|error| error.error_len().is_none()))
    {
        return None;
    }
    // Umlauts and accents mostly stand alone. Taken for halves of Chinese letters, they would swallow the letters after them.
    let beyond_ascii = head.iter().filter(|byte| !byte.is_ascii()).count();
    let is_western = head.split(u8::is_ascii).filter(|run| run.len() == 1).count() * 2 > beyond_ascii;
    let country = domain(zone).filter(|country| !is_western || !EAST_ASIAN.contains(country));
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(head, true);
    Some(detector.guess(country, Utf8Detection::Deny)).filter(|encoding| *encoding != UTF_8)
}

fn separator_name(separator: u8) -> String {
    match separator {
        b'\t' => "tabs".into(),
        other => format!("'{}'", char::from(other)),
    }
}

/// Names in quotes, cut where there are many.
pub fn listed<S: AsRef<str>>(names: &[S]) -> String {
    let shown: Vec<_> = names.iter().take(SHOWN_NAMES).map(|name| format!("'{}'", name.as_ref().trim())).collect();
    let more = names.len().saturating_sub(SHOWN_NAMES);
    if more > 0 { format!("{} and {more} more", shown.join(", ")) } else { shown.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_is_guessed_only_where_the_text_is_no_utf8() {
        let found = |text: &[u8], zone| legacy_encoding(text, zone).map(Encoding::name);
        let chinese = encoding_rs::GBK.encode("订单号,店铺\n1001,甲店\n").0;
        assert_eq!(found(&chinese, Tz::Asia__Shanghai), Some("GBK"));
        for zone in [Tz::Europe__Berlin, Tz::Asia__Shanghai, Tz::Asia__Tokyo] {
            assert_eq!(found(b"id,shop\n1,M\xfcller\n2,Stra\xdfe\n", zone), Some("windows-1252"), "{zone}");
        }
        for unicode in
            ["id,shop\n1,Müller\n".as_bytes(), b"id\n1\n", "Mül".as_bytes().split_at(2).0, b"M\xc3\xbcller,M\xfcller"]
        {
            assert_eq!(found(unicode, Tz::Europe__Berlin), None, "{unicode:?}");
        }
    }
}
