//! Functions that join, cut and fill texts.
//!
//! Invariant: positions count characters, from 1. A text's size is checked before it is made.

use arrow::datatypes::DataType;
use md5::{Digest, Md5};

use super::Availability::{Both, Mysql, Own};
use super::Body::{Compile, Row, Written};
use super::{CallSite, Compiled, Declaration};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{ToInt, ToText, ToTextOfNulls};
use crate::expr::types::is_number;
use crate::expr::{EvaluationError, mixed};

pub type MadeText = Result<Option<String>, EvaluationError>;

/// For one text that a function makes longer.
const MOST_BYTES: usize = 1 << 20;

pub(super) const FUNCTIONS: &[Declaration] = &[
    (Both, "concat(text, …) text", "null if one is", Row(ToText(|it| joined(it, 0, "")))),
    (Both, "concat_ws(text, text, …) text", "with the first between them; skips nulls", Row(ToTextOfNulls(concat_ws))),
    (Own, "lower lcase(text) text", "in lower case", Row(ToText(|it| some(it.text(0).to_lowercase())))),
    (Own, "upper ucase(text) text", "in upper case", Row(ToText(|it| some(it.text(0).to_uppercase())))),
    (Mysql, "lower lcase(text) text", "letter by letter", Row(ToText(lower_letters))),
    (Mysql, "upper ucase(text) text", "letter by letter: `ß` stays", Row(ToText(upper_letters))),
    (Own, "length(text) int", "in characters", Row(ToInt(characters))),
    (Mysql, "length(text) int", "in bytes", Row(ToInt(bytes))),
    (Both, "char_length character_length(text) int", "in characters", Row(ToInt(characters))),
    (Both, "octet_length(text) int", "in bytes", Row(ToInt(bytes))),
    (Own, "substr substring(text, int, int?) text", "from a position, so many characters", Row(ToText(substring))),
    (Mysql, "substr substring mid(text, int, int?) text", "a negative position counts from the end", Row(ToText(mid))),
    (
        Own,
        "left(text, int) text",
        "if negative, all but so many",
        Row(ToText(|it| some(split(it.text(0), it.int(1)).0))),
    ),
    (Own, "right(text, int) text", "if negative, all but so many", Row(ToText(|it| right(it.text(0), it.int(1))))),
    (
        Mysql,
        "left(text, int) text",
        "the first characters",
        Row(ToText(|it| some(split(it.text(0), it.int(1).max(0)).0))),
    ),
    (Mysql, "right(text, int) text", "the last characters", Row(ToText(|it| right(it.text(0), it.int(1).max(0))))),
    (
        Both,
        "substring_index(text, text, int) text",
        "before the nth separator; if negative, behind it",
        Row(ToText(|it| some(substring_index(it.text(0), it.text(1), it.int(2))))),
    ),
    (Own, "split_part(text, text, int) text", "the nth part", Row(ToText(split_part))),
    (Both, "trim(text) text", "without spaces at its ends", Row(ToText(|it| some(it.text(0).trim_matches(' '))))),
    (Both, "ltrim(text) text", "at its start", Row(ToText(|it| some(it.text(0).trim_start_matches(' '))))),
    (Both, "rtrim(text) text", "at its end", Row(ToText(|it| some(it.text(0).trim_end_matches(' '))))),
    (Own, "lpad(text, int, text?) text", "fills its start, or cuts it", Row(ToText(pad::<true, false>))),
    (Own, "rpad(text, int, text?) text", "fills its end, or cuts it", Row(ToText(pad::<false, false>))),
    (Mysql, "lpad(text, int, text?) text", "null if it cannot get that length", Row(ToText(pad::<true, true>))),
    (Mysql, "rpad(text, int, text?) text", "likewise", Row(ToText(pad::<false, true>))),
    (Both, "replace(text, text, text) text", "each second by the third; case matters", Row(ToText(replace))),
    (Mysql, "insert(text, int, int, text) text", "replaces so many characters from a position", Row(ToText(insert))),
    (Both, "repeat(text, int) text", "so many times", Row(ToText(repeat))),
    (Mysql, "space(int) text", "so many spaces", Written("mysql_repeat(' ', $1)")),
    (Both, "reverse(text) text", "backwards", Row(ToText(|it| Ok(Some(it.text(0).chars().rev().collect()))))),
    (Mysql, "elt(int, text, …) text", "the nth text", Row(ToTextOfNulls(nth))),
    (Own, "chr(int) text", "of a code point; also MySQL's `char`", Row(ToText(character))),
    (
        Mysql,
        "ascii(text) int",
        "the first byte",
        Row(ToInt(|it| Ok(Some(it.text(0).bytes().next().unwrap_or(0).into())))),
    ),
    (Mysql, "hex(any) text", "of a number, or of a text's bytes", Compile(hex)),
    (
        Both,
        "md5(text) text",
        "32 hexadecimal digits",
        Row(ToText(|it| some(hexadecimal(&Md5::digest(it.text(0))).to_lowercase()))),
    ),
    (Mysql, "char(int) text", "", Row(ToText(character))),
    (Mysql, "ltrim(text, text) text", "", Row(ToText(|it| some(it.text(0).trim_start_matches(it.text(1)))))),
    (Mysql, "rtrim(text, text) text", "", Row(ToText(|it| some(it.text(0).trim_end_matches(it.text(1)))))),
    (
        Mysql,
        "text(any) text",
        "",
        Compile(|it| it.argument(0).and_then(|value| mixed::text(it.compiler, value, it.ast))),
    ),
    (Mysql, "binary(text) text", "", Written("(mysql_text($1) collate \"binary\")")),
];

fn some(text: impl Into<String>) -> MadeText {
    Ok(Some(text.into()))
}

pub fn check_size(count: usize, bytes_each: usize) -> Result<(), EvaluationError> {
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

pub fn from_position(text: &str, position: i64) -> &str {
    match position {
        1.. => split(text, position - 1).1,
        ..=-1 if position.unsigned_abs() <= text.chars().count() as u64 => split(text, position).1,
        _ => "",
    }
}

fn repeat(arguments: &RowArguments<'_>) -> MadeText {
    let (text, count) = (arguments.text(0), arguments.int(1).max(0) as usize);
    check_size(count, text.len())?;
    arguments.allow_text(count * text.len())?;
    some(text.repeat(count))
}

fn replace(arguments: &RowArguments<'_>) -> MadeText {
    let [text, old, new] = [0, 1, 2].map(|index| arguments.text(index));
    if old.is_empty() {
        return some(text);
    }
    let count = text.matches(old).count();
    check_size(count, new.len())?;
    arguments.allow_text(count * new.len())?;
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

fn split_part(it: &RowArguments<'_>) -> MadeText {
    let (text, separator, skipped) = (it.text(0), it.text(1), (it.int(2).unsigned_abs() as usize).saturating_sub(1));
    let part = match it.int(2) {
        0 => return Err(EvaluationError::invalid("0", "number of a part")),
        _ if separator.is_empty() => (skipped == 0).then_some(text),
        1.. => text.split(separator).nth(skipped),
        _ => text.rsplit(separator).nth(skipped),
    };
    some(part.unwrap_or(""))
}

fn concat_ws(it: &RowArguments<'_>) -> MadeText {
    if it.has(0) { joined(it, 1, it.text(0)) } else { Ok(None) }
}

fn joined(it: &RowArguments<'_>, first: usize, separator: &str) -> MadeText {
    check_size(it.len(), separator.len())?;
    let texts = (first..it.len()).filter(|index| it.has(*index)).map(|index| it.text(index));
    it.allow_text(texts.clone().map(str::len).sum())?;
    some(texts.flat_map(|text| [separator, text]).skip(1).collect::<String>())
}

fn lower_letters(it: &RowArguments<'_>) -> MadeText {
    Ok(it.text(0).chars().map(|letter| letter.to_lowercase().next()).collect())
}

fn upper_letters(it: &RowArguments<'_>) -> MadeText {
    let upper =
        |letter: char| if letter.to_uppercase().len() == 1 { letter.to_uppercase().next() } else { Some(letter) };
    Ok(it.text(0).chars().map(upper).collect())
}

fn characters(it: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    Ok(Some(it.text(0).chars().count() as i64))
}

fn bytes(it: &RowArguments<'_>) -> Result<Option<i64>, EvaluationError> {
    Ok(Some(it.text(0).len() as i64))
}

/// As in the SQL standard, a start before 1 shortens the result.
fn substring(it: &RowArguments<'_>) -> MadeText {
    let (start, end) =
        (it.int(1).max(1), if it.has(2) { it.int(1).saturating_add(it.int(2).max(0)) } else { i64::MAX });
    some(split(from_position(it.text(0), start), end.saturating_sub(start).max(0)).0)
}

fn mid(it: &RowArguments<'_>) -> MadeText {
    some(split(from_position(it.text(0), it.int(1)), it.int_or(2, i64::MAX).max(0)).0)
}

fn right(text: &str, count: i64) -> MadeText {
    some(if count == 0 { "" } else { split(text, count.saturating_neg()).1 })
}

fn pad<const AT_START: bool, const IS_MYSQL: bool>(it: &RowArguments<'_>) -> MadeText {
    let length = it.int(1).max(0);
    check_size(length as usize, 1)?;
    it.allow_text(length as usize)?;
    let text = split(it.text(0), length).0;
    let filling = cycled(it.text_or(2, " "), length as usize - text.chars().count());
    let padded = if AT_START { filling + text } else { text.to_owned() + &filling };
    Ok(Some(padded).filter(|padded| !IS_MYSQL || padded.chars().count() as i64 == it.int(1)))
}

/// Copying whole texts is hundreds of times as quick as adding characters, and a query may make many megabytes before it is refused.
fn cycled(text: &str, characters: usize) -> String {
    match text.chars().count() {
        0 => String::new(),
        own => text.repeat(characters / own) + split(text, (characters % own) as i64).0,
    }
}

fn insert(it: &RowArguments<'_>) -> MadeText {
    match split(it.text(0), it.int(1).max(1) - 1) {
        (_, rest) if it.int(1) < 1 || rest.is_empty() => some(it.text(0)),
        (start, rest) => some([start, it.text(3), if it.int(2) < 0 { "" } else { split(rest, it.int(2)).1 }].concat()),
    }
}

fn nth(it: &RowArguments<'_>) -> MadeText {
    let index = usize::try_from(it.int_or(0, 0)).ok().filter(|index| *index > 0 && it.has(*index));
    Ok(index.map(|index| it.text(index).into()))
}

fn character(it: &RowArguments<'_>) -> MadeText {
    Ok(u32::try_from(it.int(0)).ok().and_then(char::from_u32).map(String::from))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .map(|half| char::from(b"0123456789ABCDEF"[usize::from(half)]))
        .collect()
}

fn hex(call: &mut CallSite<'_, '_>) -> Compiled {
    let value = call.argument(0)?;
    if is_number(&value.data_type) || value.data_type == DataType::Boolean {
        let int = call.convert(value, &DataType::Int64)?;
        return call.apply(ToText(|it| some(format!("{:X}", it.int(0)))), vec![int]);
    }
    let text = mixed::text(call.compiler, value, call.ast)?;
    call.apply(
        ToText(|it| check_size(it.text(0).len(), 2).and_then(|()| some(hexadecimal(it.text(0).as_bytes())))),
        vec![text],
    )
}
