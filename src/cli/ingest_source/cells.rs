//! The values of files that have types, and the CSV that carries them to the server. Pure.
//!
//! Invariant: a typed value is written so that it means the same whatever form the file's texts have, and says nothing of that form.

use std::borrow::Cow;
use std::io::Write;

use chrono::{NaiveDate, NaiveDateTime};
use holdfast_gate::parse::cell_reader::meant;
use holdfast_gate::parse::csv_rows::TOTALS;
use holdfast_gate::parse::number_form::is_null;
use holdfast_model::schema::ColumnType;

/// The column that says what to do with a row.
pub const OPERATION: &str = "_op";

#[derive(Debug, Clone, PartialEq)]
pub enum TypedCell<'a> {
    Empty,
    /// What a person typed. It is read as a field of CSV is, so `NULL` is null.
    Written(Cow<'a, str>),
    /// A text that is never null.
    Text(Cow<'a, str>),
    /// Digits, with a point before the decimals.
    Number(String),
    Bool(bool),
    Date(NaiveDate),
    /// On the clocks of a zone that the file does not name.
    Local(NaiveDateTime),
    Utc(NaiveDateTime),
    /// A formula without a stored result.
    Uncomputed,
    /// Such as `#N/A`.
    Error(String),
}

impl TypedCell<'_> {
    /// As a header or a column of text has it.
    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Empty => "".into(),
            Self::Written(text) | Self::Text(text) => Cow::Borrowed(text),
            Self::Number(text) | Self::Error(text) => text.into(),
            Self::Bool(value) => value.to_string().into(),
            Self::Date(day) => day.to_string().into(),
            Self::Local(time) => time.to_string().into(),
            Self::Utc(time) => format!("{time}Z").into(),
            Self::Uncomputed => "#UNCOMPUTED".into(),
        }
    }

    /// Why it has no value, and the way out.
    pub fn fault(&self) -> Option<String> {
        match self {
            Self::Uncomputed => Some(
                "its formula has no stored result; open the file in a spreadsheet and save it, which computes it"
                    .into(),
            ),
            Self::Error(error) => Some(format!("it holds the error {error}; repair or empty it")),
            _ => None,
        }
    }

    /// Is it the word with which a row of totals begins?
    pub fn begins_totals(&self) -> bool {
        TOTALS.contains(&self.text().to_lowercase().trim().trim_end_matches([':', '：']).trim_end())
    }

    /// Appends it as a field of a column of this type; `None`: the table has no such column.
    pub fn write(&self, kind: Option<ColumnType>, to: &mut Vec<u8>) {
        match (self, kind) {
            (Self::Number(digits), Some(ColumnType::Int | ColumnType::Decimal { .. } | ColumnType::Double)) => {
                write_without_mark(digits, to);
            }
            (Self::Text(text), Some(ColumnType::Text)) if is_null(text.trim()) => write_quoted(text, to),
            // The server takes one such wrapper off.
            (Self::Text(text), Some(ColumnType::Text)) if meant(text.as_bytes()).len() < text.len() => {
                write_quoted(&format!("=\"{text}\""), to)
            }
            _ => match self.text() {
                text if text.contains([',', '"', '\n', '\r']) => write_quoted(&text, to),
                text => to.extend_from_slice(text.as_bytes()),
            },
        }
    }
}

/// Writes 1.125 as `1125e-3`. With its point it would be 1125 among texts like `7,50`.
fn write_without_mark(digits: &str, to: &mut Vec<u8>) {
    let Some((whole, decimals)) = digits.split_once('.').filter(|_| !digits.contains('E')) else {
        return to.extend_from_slice(digits.as_bytes());
    };
    let decimals = decimals.trim_end_matches('0');
    let written = match whole {
        _ if decimals.is_empty() => write!(to, "{whole}"),
        "0" | "-0" => {
            write!(to, "{}{}e-{}", whole.trim_end_matches('0'), decimals.trim_start_matches('0'), decimals.len())
        }
        _ => write!(to, "{whole}{decimals}e-{}", decimals.len()),
    };
    written.expect("writing to memory does not fail");
}

fn write_quoted(text: &str, to: &mut Vec<u8>) {
    to.push(b'"');
    to.extend_from_slice(text.replace('"', "\"\"").as_bytes());
    to.push(b'"');
}

/// A header row with its line end. In quotes, no name makes the text look like JSON or like another separator.
pub fn header_row(names: &[String]) -> Vec<u8> {
    let mut row = Vec::new();
    for name in names {
        match name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            true => row.extend_from_slice(name.as_bytes()),
            false => write_quoted(name, &mut row),
        }
        row.push(b',');
    }
    row.pop();
    row.push(b'\n');
    row
}

/// A binary number with more digits than it holds for certain. The exponent says so, and is refused where digits matter.
pub fn with_lost_digits(number: f64) -> String {
    format!("{number:E}").replace('E', "E+")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use holdfast_gate::parse::number_form::{NumberForm, plain_number, possible_forms};
    use holdfast_gate::parse::value::decimal;

    proptest! {
        #[test]
        fn a_typed_number_is_the_same_in_every_form_and_suggests_none(digits in "-?(0|[0-9]{1,12})(\\.[0-9]{1,6})?") {
            let mut field = Vec::new();
            TypedCell::Number(digits.clone()).write(Some(ColumnType::Double), &mut field);
            prop_assert_eq!(possible_forms(&String::from_utf8_lossy(&field)), None);
            for form in [NumberForm::Usual, NumberForm::Open, NumberForm::Point, NumberForm::Comma] {
                let read = plain_number(&field, form).expect("a number").expect("not null");
                prop_assert_eq!(decimal(read.digits.as_bytes(), 18, 6), decimal(digits.as_bytes(), 18, 6));
            }
        }
    }
}
