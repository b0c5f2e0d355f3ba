//! Converts a field of a message into the value of a column. Pure.
//!
//! Invariant: it is converted exactly, or refused with the remedy. No unit and no scale is guessed.

use std::borrow::Cow;

use arrow::datatypes::i256;
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, Datelike, NaiveDateTime, NaiveTime, Timelike};
use holdfast_model::expr::{ParsedTime, exact_number, parsed_time};
use holdfast_model::local_time::to_utc;
use holdfast_model::schema::ColumnType;
use holdfast_model::zone::Tz;

use super::MessageFormat;
use super::field::{FieldForm, ValueUnit};
use super::json::RawJson;
use crate::rows::cell::{Civil, SourceCell};
use crate::rows::column_conversion::{self, ColumnConversion};

const NO_UNIT: &str = "it is a number, and the message does not say its unit; name that in [source.kafka] units";
const NO_SCALE: &str = "it may be Base64, and the message does not say its scale; turn the converter's schemas on, or set \
    decimal.handling.mode=string and give the column the unit \"digits\"";
const NO_ZONE: &str = "Kafka Connect's Timestamp may be an instant, or a local time of Debezium; give the column the unit \"ms\" or \"local_ms\"";
const NO_MEANING: &str = "its logical type is not known; name its unit in [source.kafka] units, or make it a text";
const NO_NUMBER: &str = "it is not a number that the column can hold";
const NO_DIGITS: &str = "it is not a number. If it is Debezium's Base64, turn the converter's schemas on, or set decimal.handling.mode=string";
const NO_TIME: &str = "it is not a time between the years 1 and 9999, in whole microseconds";

/// A value that fits its column. Times are in UTC.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnValue<'a> {
    Cell(SourceCell<'static>),
    Text(Cow<'a, str>),
}

impl ColumnValue<'_> {
    pub const NULL: Self = Self::Cell(SourceCell::Null);

    /// What Debezium puts into a column whose value it does not know.
    pub fn zero(kind: ColumnType) -> Self {
        Self::Cell(match kind {
            ColumnType::Text => return Self::Text("".into()),
            ColumnType::Int | ColumnType::Bool => SourceCell::Int(0),
            ColumnType::Decimal { scale, .. } => SourceCell::Decimal { unscaled: 0, scale },
            ColumnType::Double => SourceCell::Double(0.0),
            ColumnType::Timestamp => SourceCell::DateTime(civil(NaiveDateTime::default())),
            ColumnType::Date => SourceCell::Date(civil(NaiveDateTime::default())),
        })
    }

    pub fn into_owned(self) -> ColumnValue<'static> {
        match self {
            Self::Cell(cell) => ColumnValue::Cell(cell),
            Self::Text(text) => ColumnValue::Text(text.into_owned().into()),
        }
    }

    pub fn cell(&self) -> SourceCell<'_> {
        match self {
            Self::Cell(cell) => *cell,
            Self::Text(text) => SourceCell::Text(text),
        }
    }
}

pub struct FieldReader<'a> {
    pub format: MessageFormat,
    pub form: Option<&'a FieldForm>,
    /// From the configuration. The message's own wins, since a migration may change it.
    pub unit: Option<ValueUnit>,
    pub zone: Tz,
}

impl FieldReader<'_> {
    pub fn read<'a>(&self, json: RawJson<'a>, kind: ColumnType) -> Result<ColumnValue<'a>, &'static str> {
        if json.is_null() {
            return Ok(ColumnValue::NULL);
        }
        // The most common value needs none of the steps below.
        if kind == ColumnType::Int
            && matches!(self.form, None | Some(FieldForm::Plain(_)))
            && let Ok(number @ 0..) = json.raw().parse::<i64>()
        {
            return Ok(ColumnValue::Cell(SourceCell::Int(number)));
        }
        let text = json.text().ok_or("it is not Unicode")?;
        Ok(ColumnValue::Cell(match kind {
            ColumnType::Text => return self.text(json, text).map(ColumnValue::Text),
            ColumnType::Int | ColumnType::Bool if matches!(&*text, "true" | "false") => {
                SourceCell::Int((text == "true").into())
            }
            ColumnType::Int | ColumnType::Bool => {
                SourceCell::Int(scaled(self.number(json, &text)?, 0)?.try_into().map_err(|_| NO_NUMBER)?)
            }
            ColumnType::Decimal { precision, scale } => {
                let unscaled = scaled(self.number(json, &text)?, scale)?;
                let fits = unscaled.unsigned_abs() < 10u128.pow(precision.into());
                fits.then_some(SourceCell::Decimal { unscaled, scale }).ok_or(NO_NUMBER)?
            }
            ColumnType::Double => SourceCell::Double(self.double(json, &text)?),
            // MySQL's zero date.
            ColumnType::Timestamp | ColumnType::Date if text.starts_with("0000-00-00") => SourceCell::Null,
            ColumnType::Timestamp => SourceCell::DateTime(civil(self.time(&text, self.zone)?)),
            ColumnType::Date => {
                let day = Some(self.time(&text, Tz::UTC)?).filter(|it| it.time() == NaiveTime::MIN);
                SourceCell::Date(civil(day.ok_or("it has a time of day")?))
            }
        }))
    }

    fn unit(&self) -> Option<ValueUnit> {
        match self.form {
            Some(FieldForm::Unit(unit)) => Some(*unit),
            Some(FieldForm::ConnectTimestamp) => {
                let is_instant = matches!(self.unit, Some(ValueUnit::Ms | ValueUnit::Utc));
                let is_local = self.format == MessageFormat::Debezium || !is_instant;
                Some(if is_local { ValueUnit::LocalMs } else { ValueUnit::Ms })
            }
            _ => self.unit,
        }
    }

    fn text<'a>(&self, json: RawJson<'a>, text: Cow<'a, str>) -> Result<Cow<'a, str>, &'static str> {
        let converted = |cell: SourceCell<'_>, conversion: &ColumnConversion| {
            let mut bytes = Vec::new();
            column_conversion::text(cell, conversion, &mut bytes).map_err(|_| "its type has no such label")?;
            Ok(String::from_utf8_lossy(&bytes).into_owned().into())
        };
        match (self.form, text.parse()) {
            (Some(FieldForm::Mysql(_, it @ ColumnConversion::Enum(_))), Ok(at)) => converted(SourceCell::Label(at), it),
            (Some(FieldForm::Mysql(_, it @ ColumnConversion::Set(_))), Ok(all)) => converted(SourceCell::Bits(all), it),
            // Canal writes a letter for each byte.
            (Some(FieldForm::Mysql(_, it @ ColumnConversion::Binary { .. })), _) => {
                let is_short = !matches!(it, ColumnConversion::Binary { length: Some(256..) });
                let bytes: Option<Vec<u8>> = text.chars().map(|letter| letter.try_into().ok()).collect();
                converted(SourceCell::Bytes(&bytes.filter(|_| is_short).ok_or("it does not fit its type")?), it)
            }
            (Some(FieldForm::Bytes), _) => {
                converted(SourceCell::Bytes(&bytes(&text)?), &ColumnConversion::Binary { length: None })
            }
            (Some(FieldForm::Decimal { scale: 0 } | FieldForm::Unit(ValueUnit::Unsigned)), _) => {
                Ok(scaled(self.number(json, &text)?, 0)?.to_string().into())
            }
            (
                Some(FieldForm::Decimal { .. } | FieldForm::Bits | FieldForm::Unit(_) | FieldForm::ConnectTimestamp),
                _,
            ) => Err("it is an encoded number or time; give the column that type"),
            _ => Ok(text),
        }
    }

    /// The digits and the scale.
    fn number(&self, json: RawJson<'_>, text: &str) -> Result<(i128, i32), &'static str> {
        let number = match (self.form, json.object()) {
            // PostgreSQL's `numeric` without a scale.
            (_, Some(parts)) => {
                let scale = parts.number("scale").and_then(|it| it.try_into().ok());
                let (digits, scale) = parts.text("value").zip(scale).ok_or(NO_NUMBER)?;
                signed(&bytes(&digits)?, scale)?
            }
            (Some(FieldForm::Decimal { scale }), _) if json.is_string() => signed(&bytes(text)?, *scale)?,
            (Some(FieldForm::Bits), _) => signed(&Vec::from_iter(bytes(text)?.into_iter().chain([0]).rev()), 0)?,
            (Some(FieldForm::Bytes), _) => return Err(NO_SCALE),
            // "1234" is the Base64 of a number, too.
            (None, _) if json.is_string() && self.may_be_base64(text) => return Err(NO_SCALE),
            _ => exact_number(text).or_else(|| exact_number(without_last_zeros(text)?)).ok_or_else(|| {
                // As in a message that Debezium has unwrapped.
                if self.form.is_none() && json.is_string() && bytes(text).is_ok() { NO_DIGITS } else { NO_NUMBER }
            })?,
        };
        match self.unit() {
            Some(ValueUnit::Unsigned) if number.0 < 0 => {
                Err("it is unsigned, and has overflowed; set bigint.unsigned.handling.mode=precise")
            }
            _ => Ok(number),
        }
    }

    fn may_be_base64(&self, text: &str) -> bool {
        let is_declared = self.unit == Some(ValueUnit::Digits) && exact_number(text).is_some();
        self.format == MessageFormat::Debezium && !is_declared && !text.contains('.') && bytes(text).is_ok()
    }

    fn double(&self, json: RawJson<'_>, text: &str) -> Result<f64, &'static str> {
        let value = match self.form {
            Some(FieldForm::Float | FieldForm::Mysql(_, ColumnConversion::Float)) => text.parse::<f32>().map(f64::from),
            _ if !json.raw().starts_with(['"', '{']) => text.parse(),
            _ => self.number(json, text).map(|(digits, scale)| format!("{digits}e{}", -i64::from(scale)).parse())?,
        };
        value.ok().filter(|it| it.is_finite()).ok_or(NO_NUMBER)
    }

    fn time(&self, text: &str, zone: Tz) -> Result<NaiveDateTime, &'static str> {
        let has_local_times = zone != Tz::UTC && self.format != MessageFormat::Debezium;
        let text = match (self.form, self.unit) {
            (Some(FieldForm::Unknown(_)), None) => return Err(NO_MEANING),
            (Some(FieldForm::ConnectTimestamp), None) if has_local_times => return Err(NO_ZONE),
            (Some(FieldForm::LocalText(_)), _) | (None, Some(ValueUnit::Local)) => text.trim_end_matches('Z'),
            // Debezium's `isostring` writes dates so.
            _ if text.len() == "2026-01-01Z".len() && text.contains('-') => text.trim_end_matches('Z'),
            _ => text,
        };
        let time = match text.parse::<i64>().ok().map(|whole| (whole.into(), 0)).or_else(|| exact_number(text)) {
            Some(number) => since_1970(number, self.unit())?,
            None => parsed_time(text).ok_or(NO_TIME)?,
        };
        let (ParsedTime::Instant(micros) | ParsedTime::Local(micros)) = time;
        let shown = DateTime::from_timestamp_micros(micros).filter(|it| (1..=9999).contains(&it.year()));
        let shown = shown.ok_or(NO_TIME)?.naive_utc();
        let is_utc = matches!(time, ParsedTime::Instant(_)) || self.unit == Some(ValueUnit::Utc) || zone == Tz::UTC;
        if is_utc { Ok(shown) } else { Some(to_utc(shown, zone)).filter(|it| it.year() > 0).ok_or(NO_TIME) }
    }
}

fn since_1970((digits, scale): (i128, i32), unit: Option<ValueUnit>) -> Result<ParsedTime, &'static str> {
    let (nanos, time): (i128, fn(i64) -> ParsedTime) = match unit {
        Some(ValueUnit::Days) => (86_400_000_000_000, ParsedTime::Local),
        Some(ValueUnit::S) => (1_000_000_000, ParsedTime::Instant),
        Some(ValueUnit::Ms) => (1_000_000, ParsedTime::Instant),
        Some(ValueUnit::Us) => (1_000, ParsedTime::Instant),
        Some(ValueUnit::Ns) => (1, ParsedTime::Instant),
        Some(ValueUnit::LocalMs) => (1_000_000, ParsedTime::Local),
        Some(ValueUnit::LocalUs) => (1_000, ParsedTime::Local),
        Some(ValueUnit::LocalNs) => (1, ParsedTime::Local),
        Some(ValueUnit::Local | ValueUnit::Utc | ValueUnit::Digits | ValueUnit::Unsigned) | None => {
            return Err(NO_UNIT);
        }
    };
    let micros = digits.checked_mul(nanos).and_then(|nanos| scaled((nanos, scale.saturating_add(3)), 0).ok());
    micros.and_then(|it| it.try_into().ok()).map(time).ok_or(NO_TIME)
}

/// The digits at another scale.
fn scaled((digits, has): (i128, i32), scale: u8) -> Result<i128, &'static str> {
    if has == i32::from(scale) {
        return Ok(digits);
    }
    let factor = 10i128.checked_pow(has.abs_diff(scale.into())).ok_or(NO_NUMBER)?;
    match has <= i32::from(scale) {
        true => digits.checked_mul(factor).ok_or(NO_NUMBER),
        false if digits % factor == 0 => Ok(digits / factor),
        false => Err("it has more digits after the point than the column's scale"),
    }
}

fn bytes(base64: &str) -> Result<Vec<u8>, &'static str> {
    BASE64_STANDARD.decode(base64).map_err(|_| "it is not Base64")
}

/// `None`: it is no plain number with a point.
fn without_last_zeros(text: &str) -> Option<&str> {
    (text.contains('.') && !text.contains(['e', 'E'])).then(|| text.trim_end_matches('0'))
}

/// Two's complement, the highest byte first. A wide scale is lowered until the digits fit.
fn signed(bytes: &[u8], mut scale: i32) -> Result<(i128, i32), &'static str> {
    let mut wide = [if bytes.first().ok_or(NO_NUMBER)?.cast_signed() < 0 { 0xff } else { 0 }; 32];
    wide[32usize.checked_sub(bytes.len()).ok_or(NO_NUMBER)?..].copy_from_slice(bytes);
    let (mut digits, ten) = (i256::from_be_bytes(wide), i256::from_i128(10));
    while digits.to_i128().is_none() && digits % ten == i256::ZERO {
        (digits, scale) = (digits / ten, scale.checked_sub(1).ok_or(NO_NUMBER)?);
    }
    Ok((digits.to_i128().ok_or(NO_NUMBER)?, scale))
}

fn civil(time: NaiveDateTime) -> Civil {
    let [month, day, hour, minute, second] =
        [time.month(), time.day(), time.hour(), time.minute(), time.second()].map(|part| part as u8);
    Civil { year: time.year() as u16, month, day, hour, minute, second, micros: time.nanosecond() / 1_000 }
}
