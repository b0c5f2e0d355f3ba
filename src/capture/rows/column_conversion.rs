//! Converts the values of a database column into those of a `[[table]]`'s column. Pure.
//!
//! Invariant: a value is converted exactly, or refused with a reason. Zero dates become null, as MySQL itself treats
//! them.

use std::sync::Arc;

use chrono::{NaiveDate, NaiveTime};
use flate2::{Decompress, FlushDecompress};
use holdfast_model::local_time::to_utc;
use holdfast_model::schema::ColumnType;
use holdfast_model::zone::Tz;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::cell::{Civil, SourceCell};
use super::charset::Charset;
use super::column_rules::{ColumnRules, StoredColumn};
use super::sql_text::{GARBLED, quoted};

/// A column as the database declares it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredColumn", into = "StoredColumn")]
pub struct DeclaredColumn {
    pub name: String,
    /// The `column_type` of `information_schema`: `int(10) unsigned`, `enum('a','b')`.
    pub sql_type: String,
    pub charset: Option<String>,
    /// `None`: not known.
    pub rules: Option<ColumnRules>,
}

impl DeclaredColumn {
    /// The case of letters does not matter in the names of columns.
    pub fn is_named(&self, name: &str) -> bool {
        self.name.chars().flat_map(char::to_lowercase).eq(name.chars().flat_map(char::to_lowercase))
    }

    fn is_text(&self) -> bool {
        ["char", "text", "enum", "set"].iter().any(|kind| self.base().contains(kind))
    }

    /// Of a column that a statement defines: is its character set known, and does that hold its labels as they are written?
    pub fn has_known_texts(&self) -> bool {
        let is_held = |letter: char| match self.charset.as_deref().map(|name| text_conversion(Some(name))) {
            _ if letter.is_ascii() => true,
            Some(ColumnConversion::Utf8) => self.charset.as_deref() != Some("ascii") && letter < GARBLED,
            Some(ColumnConversion::Latin1) => (0..=u8::MAX).any(|byte| latin1(byte) == letter),
            // The Encoding Standard has more letters in gb2312 than servers do.
            Some(ColumnConversion::Encoded(encoding)) if self.charset.as_deref() != Some("gb2312") => {
                letter < GARBLED && encoding.has(letter)
            }
            _ => false,
        };
        !self.is_text() || self.charset.is_some() && self.sql_type.chars().all(is_held)
    }

    /// Gives a text column without a character set of its own that of its table.
    pub fn or_charset(mut self, charset: Option<&String>) -> Self {
        if self.is_text() && self.charset.is_none() {
            self.charset = charset.cloned();
        }
        self
    }

    /// The type without its length and attributes: `varchar`.
    pub fn base(&self) -> &str {
        let text = self.sql_type.trim_start();
        let end = text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len());
        &text[..end]
    }

    /// What is in the parentheses after the type.
    pub fn arguments(&self) -> Option<&str> {
        let (_, rest) = self.sql_type.split_once('(')?;
        Some(rest.rsplit_once(')')?.0)
    }

    pub fn is_unsigned(&self) -> bool {
        self.sql_type.rsplit(')').next().is_some_and(|rest| rest.to_ascii_lowercase().contains("unsigned"))
    }
}

/// How to interpret a column's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnConversion {
    Int {
        unsigned: bool,
    },
    Decimal,
    Float,
    Double,
    Utf8,
    /// MySQL's latin1 is Windows-1252.
    Latin1,
    /// Text in another character set.
    Encoded(&'static Charset),
    /// Bytes, which become hexadecimal digits; 16 of them the usual form of a UUID. Values of a fixed length lack their
    /// zeros at the end in the log.
    Binary {
        length: Option<usize>,
    },
    Enum(Vec<String>),
    Set(Vec<String>),
    Bit,
    Year,
    Date,
    DateTime,
    Timestamp,
    Time,
    /// Cannot be captured, for this reason.
    Other(&'static str),
}

/// A database column that the `[[table]]` uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedColumn {
    /// Index among the database's columns.
    pub index: usize,
    pub conversion: ColumnConversion,
    /// Of a `[[table]]`'s column with `from = "@schema"`: its value. The database's column only keeps its place.
    pub schema: Option<Arc<str>>,
}

pub fn schema_value(used: &[UsedColumn]) -> Option<&str> {
    used.iter().find_map(|column| column.schema.as_deref())
}

/// Why a value cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FitError {
    #[error("it is null, which key and partition columns must not be")]
    Null,
    #[error("{0} is out of range")]
    Range(String),
    #[error("{0} has more digits after the point than the column's scale")]
    TooFine(String),
    #[error("{0} is not a calendar date")]
    NoSuchDay(String),
    #[error("it is a zero date, and the [[source]] has zero_dates = \"unreadable\"; give the row a date, or null")]
    ZeroDate,
    #[error("its bytes are not text in the column's character set")]
    NotText,
    #[error("its enum or set has no label number {0}")]
    NoSuchLabel(u64),
    #[error("the value's type does not fit the column")]
    Form,
}

impl ColumnConversion {
    pub fn of(declared: &DeclaredColumn) -> Self {
        let (base, arguments) = (declared.base(), declared.arguments());
        let unsigned = declared.is_unsigned();
        let labelled = |found: Option<Vec<String>>, of: fn(Vec<String>) -> Self| {
            found.map_or(Self::Other("its labels cannot be read"), of)
        };
        match base.to_ascii_lowercase().as_str() {
            "tinyint" | "smallint" | "mediumint" | "middleint" | "int" | "integer" | "bigint" | "bool" | "boolean" => {
                Self::Int { unsigned }
            }
            "decimal" | "numeric" | "dec" | "fixed" => Self::Decimal,
            "float" => Self::Float,
            "double" | "real" => Self::Double,
            "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => {
                text_conversion(declared.charset.as_deref())
            }
            "enum" => labelled(arguments.and_then(labels), Self::Enum),
            "set" => labelled(arguments.and_then(labels), Self::Set),
            "bit" => Self::Bit,
            "year" => Self::Year,
            "date" => Self::Date,
            "datetime" => Self::DateTime,
            "timestamp" => Self::Timestamp,
            "time" => Self::Time,
            "json" => Self::Other("MySQL's json is binary; add a stored generated column with the part that is needed"),
            "binary" => Self::Binary { length: Some(arguments.and_then(|length| length.parse().ok()).unwrap_or(1)) },
            "varbinary" => Self::Binary { length: None },
            "uuid" => Self::Other(
                "MariaDB's uuid has no form that is the same everywhere; add a generated column of type char(36)",
            ),
            "tinyblob" | "blob" | "mediumblob" | "longblob" => Self::Other("it holds bytes, not text"),
            "money" => Self::Other("it is captured only if you list it as a decimal"),
            "array" => Self::Other("it is captured only if you list it as text, and its elements have a built-in type"),
            "" => Self::Other("the log does not say its type"),
            _ => Self::Other("its type is not supported"),
        }
    }

    /// Can this column's values become values of that type?
    pub fn check_type(&self, kind: ColumnType) -> Result<(), String> {
        use ColumnType as To;
        let fits = match (self, kind) {
            (Self::Other(reason), _) => return Err((*reason).to_owned()),
            (Self::Int { .. }, To::Int | To::Bool | To::Decimal { .. }) => true,
            (Self::Year | Self::Bit, To::Int) | (Self::Bit, To::Bool) => true,
            (Self::Decimal, To::Decimal { .. }) => true,
            (Self::Float | Self::Double, To::Double) => true,
            (Self::Utf8 | Self::Latin1 | Self::Encoded(_) | Self::Binary { .. }, To::Text) => true,
            (Self::Enum(_) | Self::Set(_) | Self::Time, To::Text) => true,
            (Self::DateTime | Self::Timestamp | Self::Int { .. }, To::Timestamp) => true,
            (Self::Date, To::Date) => true,
            _ => false,
        };
        if fits { Ok(()) } else { Err(format!("it cannot become {kind}")) }
    }
}

fn text_conversion(charset: Option<&str>) -> ColumnConversion {
    let charset = charset.unwrap_or("utf8mb4");
    match charset {
        "utf8mb4" | "utf8mb3" | "utf8" | "ascii" => return ColumnConversion::Utf8,
        "latin1" => return ColumnConversion::Latin1,
        _ => {}
    }
    Charset::named(charset).map_or(
        ColumnConversion::Other("its character set is not known; convert it to utf8mb4"),
        ColumnConversion::Encoded,
    )
}

/// Bytes in one of MySQL's character sets as a text, with `GARBLED` for those that are none; `None`: it is not known.
pub fn decoded(bytes: &[u8], charset: &str) -> Option<String> {
    match text_conversion(Some(charset)) {
        ColumnConversion::Utf8 => Some(String::from_utf8_lossy(bytes).into_owned()),
        ColumnConversion::Latin1 => Some(bytes.iter().copied().map(latin1).collect()),
        ColumnConversion::Encoded(encoding) => Some(encoding.decode(bytes).0),
        _ => None,
    }
}

/// Parses the labels `'a','b''c'`. Servers drop spaces at their ends.
fn labels(text: &str) -> Option<Vec<String>> {
    let mut rest = text.trim();
    let mut labels = Vec::new();
    while rest.starts_with('\'') && rest.ends_with('\'') {
        let (label, after) = quoted(rest, '\'', true);
        labels.push(label.trim_end_matches(' ').to_owned());
        match after.trim_start().strip_prefix(',') {
            Some(after) => rest = after.trim_start(),
            None => return after.is_empty().then_some(labels),
        }
    }
    None
}

/// The log stores integers without their sign; the column's declaration says how to read them.
#[inline]
fn integer(cell: SourceCell<'_>, conversion: &ColumnConversion) -> Result<i128, FitError> {
    Ok(match cell {
        SourceCell::Int(value) => value.into(),
        SourceCell::Uint(value) | SourceCell::Bits(value) => value.into(),
        SourceCell::Raw { value, bytes } => match conversion {
            ColumnConversion::Int { unsigned: true } => value.into(),
            ColumnConversion::Int { unsigned: false } => {
                let shift = 64 - 8 * u32::from(bytes.clamp(1, 8));
                (((value << shift) as i64) >> shift).into()
            }
            _ => return Err(FitError::Form),
        },
        _ => return Err(FitError::Form),
    })
}

#[inline]
pub fn int(cell: SourceCell<'_>, conversion: &ColumnConversion) -> Result<i64, FitError> {
    let value = integer(cell, conversion)?;
    i64::try_from(value).map_err(|_| FitError::Range(value.to_string()))
}

pub fn boolean(cell: SourceCell<'_>, conversion: &ColumnConversion) -> Result<bool, FitError> {
    Ok(integer(cell, conversion)? != 0)
}

#[inline]
pub fn decimal(
    cell: SourceCell<'_>,
    conversion: &ColumnConversion,
    precision: u8,
    scale: u8,
) -> Result<i128, FitError> {
    let (value, has) = match cell {
        SourceCell::Decimal { unscaled, scale } => (unscaled, scale),
        _ => (integer(cell, conversion)?, 0),
    };
    let shown = || format!("{value}e-{has}");
    let scaled = if has == scale {
        value
    } else if has < scale {
        value.checked_mul(10i128.pow(u32::from(scale - has))).ok_or_else(|| FitError::Range(shown()))?
    } else {
        let cut = 10i128.checked_pow(u32::from(has - scale)).ok_or_else(|| FitError::TooFine(shown()))?;
        if value % cut != 0 {
            return Err(FitError::TooFine(shown()));
        }
        value / cut
    };
    if scaled.unsigned_abs() < 10u128.pow(u32::from(precision)) { Ok(scaled) } else { Err(FitError::Range(shown())) }
}

pub fn double(cell: SourceCell<'_>) -> Result<f64, FitError> {
    match cell {
        SourceCell::Float(value) => Ok(value.into()),
        SourceCell::Double(value) => Ok(value),
        _ => Err(FitError::Form),
    }
}

/// Appends the value's text as UTF-8.
#[inline]
pub fn text(cell: SourceCell<'_>, conversion: &ColumnConversion, to: &mut Vec<u8>) -> Result<(), FitError> {
    let before = to.len();
    match (cell, conversion) {
        (SourceCell::Text(text), _) => to.extend_from_slice(text.as_bytes()),
        (SourceCell::Bytes(bytes), ColumnConversion::Utf8) => {
            let text = std::str::from_utf8(bytes).map_err(|_| FitError::NotText)?;
            to.extend_from_slice(text.as_bytes());
        }
        (SourceCell::Bytes(bytes), ColumnConversion::Latin1) => {
            let mut buffer = [0; 4];
            bytes.iter().for_each(|byte| to.extend_from_slice(latin1(*byte).encode_utf8(&mut buffer).as_bytes()));
        }
        (SourceCell::Bytes(bytes), ColumnConversion::Encoded(encoding)) => {
            let (text, false) = encoding.decode(bytes) else { return Err(FitError::NotText) };
            to.extend_from_slice(text.as_bytes());
        }
        (SourceCell::Bytes(bytes), ColumnConversion::Binary { length }) => hexadecimal(bytes, length.unwrap_or(0), to),
        (SourceCell::Compressed(bytes), _) => {
            text(SourceCell::Bytes(&inflated(bytes).ok_or(FitError::Form)?), conversion, to)?
        }
        // MySQL stores an invalid enum value as the empty label 0.
        (SourceCell::Label(0), ColumnConversion::Enum(_)) => {}
        (SourceCell::Label(number), ColumnConversion::Enum(labels)) => {
            let label = labels.get(number as usize - 1).ok_or(FitError::NoSuchLabel(number))?;
            to.extend_from_slice(label.as_bytes());
        }
        (SourceCell::Bits(bits), ColumnConversion::Set(labels)) => {
            for number in (0..64).filter(|number| bits >> number & 1 == 1) {
                let label = labels.get(number).ok_or(FitError::NoSuchLabel(number as u64 + 1))?;
                if to.len() > before {
                    to.push(b',');
                }
                to.extend_from_slice(label.as_bytes());
            }
        }
        (SourceCell::Time { negative, hours, minutes, seconds, micros }, ColumnConversion::Time) => {
            let sign = if negative { "-" } else { "" };
            to.extend_from_slice(format!("{sign}{hours:02}:{minutes:02}:{seconds:02}").as_bytes());
            if micros > 0 {
                to.extend_from_slice(format!(".{micros:06}").as_bytes());
            }
        }
        _ => return Err(FitError::Form),
    }
    Ok(())
}

/// The first byte is 0 before plain bytes. Otherwise it says whether zlib's frame is left out, and how many bytes the length takes.
fn inflated(bytes: &[u8]) -> Option<Vec<u8>> {
    let [header @ 1..=255, rest @ ..] = bytes else { return Some(bytes.get(1..).unwrap_or_default().to_vec()) };
    let (length, packed) = rest.split_at_checked(usize::from(header & 7))?;
    let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    let mut plain = Vec::new();
    plain.try_reserve_exact(length).ok()?;
    Decompress::new(header & 8 == 0).decompress_vec(packed, &mut plain, FlushDecompress::Finish).ok()?;
    (plain.len() == length).then_some(plain)
}

/// Appends the bytes as digits, filled with zeros up to `length`.
fn hexadecimal(bytes: &[u8], length: usize, to: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let length = length.max(bytes.len());
    for (index, byte) in bytes.iter().chain(std::iter::repeat(&0)).take(length).enumerate() {
        if length == 16 && [4, 6, 8, 10].contains(&index) {
            to.push(b'-');
        }
        to.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    }
}

/// Windows-1252. MySQL maps its five undefined bytes to control characters.
fn latin1(byte: u8) -> char {
    const HIGH: [char; 32] = [
        '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}', '\u{90}', '‘',
        '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
    ];
    match byte {
        0x80..0xa0 => HIGH[usize::from(byte - 0x80)],
        _ => char::from(byte),
    }
}

fn shown(civil: Civil) -> String {
    let Civil { year, month, day, hour, minute, second, .. } = civil;
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

fn naive_date(civil: Civil) -> Result<NaiveDate, FitError> {
    let day = NaiveDate::from_ymd_opt(civil.year.into(), civil.month.into(), civil.day.into());
    // holdfast's dates begin with the year 1.
    day.filter(|_| civil.year > 0).ok_or_else(|| FitError::NoSuchDay(shown(civil)))
}

/// Days since the Unix epoch; `None` is null.
pub fn date(cell: SourceCell<'_>) -> Result<Option<i32>, FitError> {
    let SourceCell::Date(civil) = cell else { return Err(FitError::Form) };
    if civil.is_zero() {
        return Ok(None);
    }
    let days = naive_date(civil)?.signed_duration_since(NaiveDate::default()).num_days();
    Ok(Some(days as i32))
}

/// Microseconds since the Unix epoch; `None` is null. `zone` applies to values that carry none.
#[inline]
pub fn timestamp(cell: SourceCell<'_>, conversion: &ColumnConversion, zone: Tz) -> Result<Option<i64>, FitError> {
    let civil = match cell {
        // 0 is the zero date: MySQL cannot store the epoch itself.
        SourceCell::Instant(0) => return Ok(None),
        SourceCell::Instant(micros) => return Ok(Some(micros)),
        SourceCell::DateTime(civil) | SourceCell::Date(civil) => civil,
        _ => return unix_time(integer(cell, conversion)?),
    };
    if civil.is_zero() {
        return Ok(None);
    }
    let time = NaiveTime::from_hms_micro_opt(civil.hour.into(), civil.minute.into(), civil.second.into(), civil.micros);
    let local = naive_date(civil)?.and_time(time.ok_or_else(|| FitError::NoSuchDay(shown(civil)))?);
    // The session's time zone is UTC, so `timestamp` columns arrive in UTC.
    let in_utc = zone == Tz::UTC || *conversion == ColumnConversion::Timestamp;
    Ok(Some(if in_utc { local } else { to_utc(local, zone) }.and_utc().timestamp_micros()))
}

/// Seconds, milliseconds or microseconds since the Unix epoch: for times after March 1973 and before the year 5138 the size
/// tells. Zero, which stands for "not yet" in such columns, is null.
fn unix_time(value: i128) -> Result<Option<i64>, FitError> {
    let unit = match value.unsigned_abs() {
        0 => return Ok(None),
        1..100_000_000_000 => 1_000_000,
        100_000_000_000..100_000_000_000_000 => 1_000,
        100_000_000_000_000..100_000_000_000_000_000 => 1,
        _ => return Err(FitError::Range(value.to_string())),
    };
    Ok(i64::try_from(value * unit).ok())
}

#[cfg(test)]
#[path = "column_conversion_tests.rs"]
mod tests;
