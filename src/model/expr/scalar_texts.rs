//! Functions that search, cut and fill texts.
//!
//! Invariant: positions count characters, from 1. A text's size is checked before it is made.

use arrow::array::{Array, ArrayRef, AsArray};

use super::EvaluationError;
use super::evaluate::check_text_bytes;
use super::scalar::ArgumentType::{Int, Text};
use super::scalar::ScalarKernel::{ToInt, ToText};
use super::scalar::{RowArguments, ScalarFunction, limited_texts};

type MadeText = Result<Option<String>, EvaluationError>;

/// For one text that a function makes longer.
const MOST_BYTES: usize = 1 << 20;

pub(super) const FUNCTIONS: &[ScalarFunction] = &[
    ("chr", &[Int], ToText(|it| Ok(u32::try_from(it.int(0)).ok().and_then(char::from_u32).map(String::from)))),
    ("instr", &[Text, Text], ToInt(|it| Ok(Some(locate(it.text(1), it.text(0), 1))))),
    ("lcase", &[Text], ToText(|it| some(it.text(0).to_lowercase()))),
    ("left", &[Text, Int], ToText(|it| some(split(it.text(0), it.int(1)).0))),
    ("locate", &[Text, Text], ToInt(|it| Ok(Some(locate(it.text(0), it.text(1), 1))))),
    ("locate", &[Text, Text, Int], ToInt(|it| Ok(Some(locate(it.text(0), it.text(1), it.int(2)))))),
    ("lpad", &[Text, Int, Text], ToText(|it| padded(it).map(|(text, filling)| Some(filling + text)))),
    ("ltrim", &[Text], ToText(|it| some(it.text(0).trim_start_matches(' ')))),
    ("mysql_ltrim", &[Text, Text], ToText(|it| some(it.text(0).trim_start_matches(it.text(1))))),
    ("mysql_rtrim", &[Text, Text], ToText(|it| some(it.text(0).trim_end_matches(it.text(1))))),
    ("mysql_substring", &[Text, Int], ToText(|it| some(from_position(it.text(0), it.int(1))))),
    ("octet_length", &[Text], ToInt(|it| Ok(Some(it.text(0).len() as i64)))),
    ("repeat", &[Text, Int], ToText(repeat)),
    ("replace", &[Text, Text, Text], ToText(replace)),
    ("reverse", &[Text], ToText(|it| Ok(Some(it.text(0).chars().rev().collect())))),
    (
        "right",
        &[Text, Int],
        ToText(|it| some(if it.int(1) == 0 { "" } else { split(it.text(0), it.int(1).saturating_neg()).1 })),
    ),
    ("rpad", &[Text, Int, Text], ToText(|it| padded(it).map(|(text, filling)| Some(text.to_owned() + &filling)))),
    ("rtrim", &[Text], ToText(|it| some(it.text(0).trim_end_matches(' ')))),
    ("strpos", &[Text, Text], ToInt(|it| Ok(Some(locate(it.text(1), it.text(0), 1))))),
    ("substring_index", &[Text, Text, Int], ToText(|it| some(substring_index(it.text(0), it.text(1), it.int(2))))),
    ("ucase", &[Text], ToText(|it| some(it.text(0).to_uppercase()))),
];

fn some(text: impl Into<String>) -> MadeText {
    Ok(Some(text.into()))
}

fn check_size(count: usize, bytes_each: usize) -> Result<(), EvaluationError> {
    if count.saturating_mul(bytes_each) > MOST_BYTES { Err(EvaluationError::TooLarge(MOST_BYTES)) } else { Ok(()) }
}

/// Behind so many characters. A negative number counts from the end.
fn split(text: &str, characters: i64) -> (&str, &str) {
    let (mut starts, count) = (text.char_indices().map(|(at, _)| at), characters.unsigned_abs() as usize);
    text.split_at(if characters < 0 {
        starts.nth_back(count - 1).unwrap_or(0)
    } else {
        starts.nth(count).unwrap_or(text.len())
    })
}

fn from_position(text: &str, position: i64) -> &str {
    match position {
        1.. => split(text, position - 1).1,
        ..=-1 if position.unsigned_abs() <= text.chars().count() as u64 => split(text, position).1,
        _ => "",
    }
}

fn locate(wanted: &str, text: &str, from: i64) -> i64 {
    if !(1..=text.chars().count() as i64 + 1).contains(&from) {
        return 0;
    }
    let rest = from_position(text, from);
    rest.find(wanted).map_or(0, |at| from + rest[..at].chars().count() as i64)
}

/// What fits of the text, and what fills the rest.
fn padded<'a>(arguments: &'a RowArguments<'_>) -> Result<(&'a str, String), EvaluationError> {
    let length = arguments.int(1).max(0);
    check_size(length as usize, 1)?;
    let text = split(arguments.text(0), length).0;
    Ok((text, arguments.text(2).chars().cycle().take(length as usize - text.chars().count()).collect()))
}

fn repeat(arguments: &RowArguments<'_>) -> MadeText {
    let (text, count) = (arguments.text(0), arguments.int(1).max(0) as usize);
    check_size(count, text.len())?;
    some(text.repeat(count))
}

fn replace(arguments: &RowArguments<'_>) -> MadeText {
    let [text, old, new] = [0, 1, 2].map(|index| arguments.text(index));
    if old.is_empty() {
        return some(text);
    }
    check_size(text.matches(old).count(), new.len())?;
    some(text.replace(old, new))
}

fn substring_index<'a>(text: &'a str, separator: &str, count: i64) -> &'a str {
    let Some(skipped) = (count.unsigned_abs() as usize).checked_sub(1).filter(|_| !separator.is_empty()) else {
        return "";
    };
    match count {
        1.. => text.match_indices(separator).nth(skipped).map_or(text, |(at, _)| &text[..at]),
        _ => text.rmatch_indices(separator).nth(skipped).map_or(text, |(at, _)| &text[at + separator.len()..]),
    }
}

/// The first column is the separator. Nulls in the others are skipped.
pub(super) fn concat_ws(all: &[ArrayRef]) -> Result<ArrayRef, EvaluationError> {
    limited_texts(all[0].as_string::<i32>().iter().enumerate().map(|(row, separator)| {
        let Some(separator) = separator else { return Ok(None) };
        check_size(all.len(), separator.len())?;
        let texts =
            all[1..].iter().filter(|column| column.is_valid(row)).map(|column| column.as_string::<i32>().value(row));
        check_text_bytes(texts.clone().map(str::len).sum())?;
        some(texts.collect::<Vec<_>>().join(separator))
    }))
}
