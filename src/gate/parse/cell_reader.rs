//! Reads the cells of a column in the forms of their file.
//!
//! Invariant: what programs write is read first and as fast as can be; other forms are tried only after that. Digits that a
//! spreadsheet has lost are an error, never a value.

use holdfast_model::zone::Tz;

use super::date_form::{DateOrder, WrittenTime, written_time};
use super::number_form::{NumberForm, is_null, plain_number};
use super::timestamp::{self, DAY_MICROS, DayCache};
use super::value::{self, ValueError};

/// How a file writes what can be written in several ways.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ValueForms {
    pub numbers: NumberForm,
    /// `None`: nothing shows it.
    pub dates: Option<DateOrder>,
}

/// Reads cells. `Ok(None)` is null.
#[derive(Debug)]
pub struct CellReader {
    forms: ValueForms,
    days: DayCache,
    /// The currency of the column, if one was written.
    currency: Option<Box<str>>,
}

impl CellReader {
    /// `zone` is that of times without one.
    pub fn new(forms: ValueForms, zone: Tz) -> Self {
        Self { forms, days: DayCache::new(zone), currency: None }
    }

    /// Earlier rows had this one.
    pub fn with_currency(self, currency: Option<&str>) -> Self {
        Self { currency: currency.map(Into::into), ..self }
    }

    pub fn currency(&self) -> Option<&str> {
        self.currency.as_deref()
    }

    #[inline]
    pub fn int(&mut self, cell: &[u8]) -> Result<Option<i64>, ValueError> {
        self.number(cell, value::int).map_err(|error| match error {
            ValueError::NotNumber => ValueError::NotInt,
            other => other,
        })
    }

    #[inline]
    pub fn decimal(&mut self, cell: &[u8], precision: u8, scale: u8) -> Result<Option<i128>, ValueError> {
        self.number(cell, |text| value::decimal(text, precision, scale))
    }

    pub fn double(&mut self, cell: &[u8]) -> Result<Option<f64>, ValueError> {
        self.number(cell, value::double)
    }

    #[inline]
    fn number<T>(
        &mut self,
        cell: &[u8],
        read: impl Fn(&[u8]) -> Result<T, ValueError>,
    ) -> Result<Option<T>, ValueError> {
        if matches!(self.forms.numbers, NumberForm::Usual | NumberForm::Point) {
            match read(cell) {
                Err(ValueError::NotInt | ValueError::NotNumber) => {}
                other => return other.map(Some),
            }
        }
        let Some(number) = plain_number(meant(cell), self.forms.numbers)? else { return Ok(None) };
        match &self.currency {
            _ if number.unit.is_empty() => {}
            None => self.currency = Some(number.unit.into()),
            Some(known) if **known == *number.unit => {}
            Some(_) => return Err(ValueError::OtherCurrency),
        }
        read(number.digits.as_bytes()).map(Some)
    }

    pub fn boolean(&mut self, cell: &[u8]) -> Result<Option<bool>, ValueError> {
        match value::boolean(cell) {
            Ok(value) => Ok(Some(value)),
            Err(_) => trimmed(cell)?.map(|text| value::boolean(text.as_bytes())).transpose(),
        }
    }

    /// Microseconds since the Unix epoch.
    #[inline]
    pub fn timestamp(&mut self, cell: &[u8]) -> Result<Option<i64>, ValueError> {
        match self.days.timestamp(cell) {
            Err(ValueError::NotTimestamp) => {}
            // MySQL's word for no date.
            Err(ValueError::YearRange) if cell.starts_with(b"0000-00-00") => return Ok(None),
            other => return other.map(Some),
        }
        let Some(text) = trimmed(cell)? else { return Ok(None) };
        let micros = match written_time(text, self.forms.dates)? {
            WrittenTime::Utc(micros) => micros,
            WrittenTime::Local(micros) => self.days.instant(micros),
        };
        timestamp::in_range(micros).map(Some)
    }

    /// Days since 1970-01-01.
    pub fn date(&mut self, cell: &[u8]) -> Result<Option<i32>, ValueError> {
        match timestamp::date(cell) {
            Err(ValueError::NotDate) => {}
            Err(ValueError::YearRange) if cell == b"0000-00-00" => return Ok(None),
            other => return other.map(Some),
        }
        let Some(text) = trimmed(cell)? else { return Ok(None) };
        match written_time(text, self.forms.dates) {
            Ok(WrittenTime::Local(micros)) if micros % DAY_MICROS == 0 => Ok(Some((micros / DAY_MICROS) as i32)),
            Ok(_) => Err(ValueError::TimeInDate),
            Err(ValueError::NotTimestamp) => Err(ValueError::NotDate),
            Err(error) => Err(error),
        }
    }

    #[inline]
    pub fn text(cell: &[u8], decides_key: bool) -> Result<&[u8], ValueError> {
        let cell = meant(cell);
        // A spreadsheet writes a sign or a point, too. `12345e67` is a hexadecimal id.
        if decides_key && value::has_lost_digits(cell) && !cell.iter().all(u8::is_ascii_hexdigit) {
            Err(ValueError::LostDigits)
        } else {
            Ok(cell)
        }
    }
}

/// The text that is meant. A tab beside digits and a formula round a text are tricks that keep a spreadsheet from rounding them.
#[inline]
pub fn meant(cell: &[u8]) -> &[u8] {
    match cell {
        [b'\t', ..] | [.., b'\t'] if cell.trim_ascii().iter().all(u8::is_ascii_digit) => cell.trim_ascii(),
        [b'=', b'"', inner @ .., b'"'] if !inner.contains(&b'"') || inner.starts_with(b"=\"") => inner,
        _ => cell,
    }
}

/// The text without spaces round it; `None` if it is a word for null.
fn trimmed(cell: &[u8]) -> Result<Option<&str>, ValueError> {
    let text = value::text(cell)?.trim();
    Ok((!is_null(text)).then_some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(numbers: NumberForm) -> CellReader {
        CellReader::new(ValueForms { numbers, dates: None }, Tz::Asia__Shanghai)
    }

    #[test]
    fn numbers_that_programs_write_are_read_as_ever_unless_the_file_has_a_decimal_comma() {
        assert_eq!(reader(NumberForm::Usual).decimal(b"12.500", 12, 2), Ok(Some(1_250)));
        assert_eq!(reader(NumberForm::Comma).decimal(b"12.500", 12, 2), Ok(Some(1_250_000)));
        assert_eq!(reader(NumberForm::Comma).int(b"1.000"), Ok(Some(1_000)));
        assert_eq!(reader(NumberForm::Open).int(b"1.000"), Err(ValueError::AmbiguousMark));
        assert_eq!(reader(NumberForm::Usual).int(b" 12 "), Ok(Some(12)));
        assert_eq!(reader(NumberForm::Usual).int(b"null"), Ok(None));
        assert_eq!(reader(NumberForm::Usual).int(b"x"), Err(ValueError::NotInt));
    }

    #[test]
    fn a_column_has_one_currency() {
        let mut reader = reader(NumberForm::Point);
        assert_eq!(reader.decimal(b"12.50 EUR", 12, 2), Ok(Some(1_250)));
        assert_eq!(reader.decimal(b"5", 12, 2), Ok(Some(500)));
        assert_eq!(reader.decimal(b"12.50 USD", 12, 2), Err(ValueError::OtherCurrency));
    }

    #[test]
    fn digits_that_a_spreadsheet_lost_are_refused() {
        let lost = Err(ValueError::LostDigits);
        assert_eq!(reader(NumberForm::Usual).int(b"1.23457E+17"), lost);
        assert_eq!(reader(NumberForm::Comma).int(b"1,23457E+17"), lost);
        assert_eq!(reader(NumberForm::Usual).decimal(b"1.23457E+11", 14, 2), Err(ValueError::LostDigits));
        assert_eq!(CellReader::text(b"1.23457E+17", true), Err(ValueError::LostDigits));
        assert_eq!(CellReader::text(b"12345e67", true), Ok(&b"12345e67"[..]));
        assert!(CellReader::text(b"96275881-7254-7140-1725-6879e5027768", true).is_ok());
        assert_eq!(CellReader::text(b"1.23457E+17", false), Ok(&b"1.23457E+17"[..]));
        assert_eq!(reader(NumberForm::Usual).int(b"1.2e1"), Ok(Some(12)));
        for kept in [&b"00123\t"[..], b"\t00123", b"=\"00123\""] {
            assert_eq!(CellReader::text(kept, true), Ok(&b"00123"[..]));
        }
        assert_eq!(CellReader::text(b"a\t", true), Ok(&b"a\t"[..]));
    }

    #[test]
    fn a_time_without_a_zone_is_local_in_every_form() {
        let mut reader = reader(NumberForm::Usual);
        let moment = Ok(Some(1_795_312_980_000_000));
        for text in [
            "2026-11-22 10:03:00",
            "22.11.2026 10:03",
            " 2026-11-22T02:03:00Z",
            "2026-11-22 03:03:00 +0100",
            "1795312980",
        ] {
            assert_eq!(reader.timestamp(text.as_bytes()), moment, "{text}");
        }
        assert_eq!(reader.timestamp(b"0000-00-00 00:00:00"), Ok(None));
        assert_eq!(reader.date(b"22.11.2026 00:00"), Ok(Some(20_779)));
        assert_eq!(reader.date(b"2026-11-22 10:03:00"), Err(ValueError::TimeInDate));
    }
}
