//! Reads values as the server prints them under the settings of our sessions. Pure.
//!
//! Invariant: snapshots and the log share this. What has no exact counterpart, such as `NaN` or `infinity`, is unreadable.

use holdfast_model::schema::ColumnType;

use crate::binlog::cell::decimal_text;
use crate::rows::cell::{Civil, SourceCell};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrintedForm {
    Int,
    Bool,
    Numeric,
    /// Its symbols and separators are those of the server's locale.
    Money {
        scale: u8,
    },
    Real,
    Double,
    Text,
    /// Filled up with spaces, which mean nothing.
    Padded,
    /// Digits behind `\x`.
    Hex,
    Date,
    /// If it has a zone, that is UTC.
    Timestamp,
}

/// So many digits always fit an `i64`.
const SHORT_NUMBER: usize = 18;

impl PrintedForm {
    /// Of a built-in type, with the name under which `ColumnConversion` knows such values.
    pub fn of(type_name: &str) -> Option<(Self, &'static str)> {
        Some(match type_name {
            "int2" => (Self::Int, "smallint"),
            "int4" => (Self::Int, "int"),
            "int8" | "oid" => (Self::Int, "bigint"),
            "bool" => (Self::Bool, "boolean"),
            "numeric" => (Self::Numeric, "numeric"),
            "float4" => (Self::Real, "float"),
            "float8" => (Self::Double, "double"),
            "text" | "varchar" | "name" | "char" | "uuid" | "time" | "timetz" | "interval" | "inet" | "cidr"
            | "macaddr" | "bit" | "varbit" => (Self::Text, "varchar"),
            "json" | "jsonb" | "xml" => (Self::Text, "longtext"),
            "bpchar" => (Self::Padded, "char"),
            "bytea" => (Self::Hex, "longtext"),
            "date" => (Self::Date, "date"),
            "timestamp" => (Self::Timestamp, "datetime"),
            "timestamptz" => (Self::Timestamp, "timestamp"),
            _ => return None,
        })
    }

    /// As `of`, for a type that becomes this one only if a `[[table]]` asks for it.
    pub fn converting(type_name: &str, wanted: ColumnType, money_scale: u8) -> Option<(Self, &'static str)> {
        match (type_name, wanted) {
            ("money", ColumnType::Decimal { .. }) => Some((Self::Money { scale: money_scale }, "numeric")),
            ("numeric", ColumnType::Double) => Self::of("float8"),
            ("numeric" | "float4" | "float8" | "date" | "timestamp" | "timestamptz", ColumnType::Text) => {
                Self::of("text")
            }
            (array, ColumnType::Text) => array.strip_prefix('_').and_then(Self::of).and(Self::of("text")),
            _ => None,
        }
    }

    #[inline(always)]
    pub fn cell(self, text: &[u8]) -> SourceCell<'_> {
        let cell = match self {
            Self::Int => int(text).map(SourceCell::Int),
            Self::Bool => Some(SourceCell::Int((text == b"t").into())),
            Self::Numeric => numeric(text),
            Self::Money { scale } => money(text).map(|unscaled| SourceCell::Decimal { unscaled, scale }),
            Self::Real => parsed::<f32>(text).filter(|value| value.is_finite()).map(SourceCell::Float),
            Self::Double => parsed::<f64>(text).filter(|value| value.is_finite()).map(SourceCell::Double),
            Self::Text => Some(SourceCell::Bytes(text)),
            Self::Padded => {
                Some(SourceCell::Bytes(&text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |at| at + 1)]))
            }
            Self::Hex => text.strip_prefix(b"\\x").map(SourceCell::Bytes),
            Self::Date => date(text).map(SourceCell::Date),
            Self::Timestamp => timestamp(text).map(SourceCell::DateTime),
        };
        cell.unwrap_or(SourceCell::Unreadable)
    }
}

fn parsed<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// At most `SHORT_NUMBER` of them.
#[inline(always)]
fn digits(text: &[u8]) -> Option<i64> {
    text.iter().try_fold(0, |value, byte| byte.is_ascii_digit().then(|| value * 10 + i64::from(byte - b'0')))
}

#[inline]
fn int(text: &[u8]) -> Option<i64> {
    Some(text).filter(|it| (1..=SHORT_NUMBER).contains(&it.len())).and_then(digits).or_else(|| parsed(text))
}

#[inline]
fn numeric(text: &[u8]) -> Option<SourceCell<'static>> {
    // Most amounts need neither a sign nor 128 bits.
    let short = || {
        let point = text.iter().rposition(|byte| *byte == b'.').filter(|_| text.len() <= SHORT_NUMBER)?;
        let (whole, fraction) = (&text[..point], &text[point + 1..]);
        let unscaled = digits(whole)? * 10i64.pow(fraction.len() as u32) + digits(fraction)?;
        Some(SourceCell::Decimal { unscaled: unscaled.into(), scale: fraction.len() as u8 })
    };
    short().or_else(|| decimal_text(text)?.ok())
}

/// In its smallest unit. Every locale prints all digits, and marks a debt in one of these ways.
fn money(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let units: i128 = String::from_iter(text.chars().filter(char::is_ascii_digit)).parse().ok()?;
    Some(if text.contains(['-', '\u{2212}', '(']) { -units } else { units })
}

#[inline]
fn date(text: &[u8]) -> Option<Civil> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else { return None };
    let (year, month, day) = (digits(&text[..4])? as u16, digits(&text[5..7])? as u8, digits(&text[8..])? as u8);
    Some(Civil { year, month, day, ..Civil::default() })
}

#[inline]
fn timestamp(text: &[u8]) -> Option<Civil> {
    let (day, time) = text.strip_suffix(b"+00").unwrap_or(text).split_at_checked(10)?;
    let [b' ', _, _, b':', _, _, b':', _, _, rest @ ..] = time else { return None };
    let micros = match rest {
        [] => 0,
        [b'.', fraction @ ..] if fraction.len() <= 6 => digits(fraction)? as u32 * 10u32.pow(6 - fraction.len() as u32),
        _ => return None,
    };
    let (hour, minute, second) = (digits(&time[1..3])? as u8, digits(&time[4..6])? as u8, digits(&time[7..9])? as u8);
    Some(Civil { hour, minute, second, micros, ..date(day)? })
}
