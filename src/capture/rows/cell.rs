//! A value as a source gives it. Pure.
//!
//! Invariant: nothing is rounded or validated yet.

use serde::{Deserialize, Serialize};

/// A value of the database, before its conversion to a column of holdfast. Kept rows store it, so new variants go to the end.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum SourceCell<'a> {
    Null,
    Int(i64),
    Uint(u64),
    /// An integer of 1, 2, 3, 4 or 8 bytes. Only the table's definition says whether it is signed.
    Raw {
        value: u64,
        bytes: u8,
    },
    Float(f32),
    Double(f64),
    Decimal {
        unscaled: i128,
        scale: u8,
    },
    /// In the column's character set.
    Bytes(&'a [u8]),
    /// The same in MariaDB's compressed form.
    Compressed(&'a [u8]),
    /// UTF-8, also for the labels of enums and sets.
    Text(&'a str),
    /// Number of an enum's label, from 1; 0 is the empty label that MySQL stores for an invalid value.
    Label(u64),
    /// A bit field, or one bit for each label of a set.
    Bits(u64),
    Date(Civil),
    /// Without a time zone.
    DateTime(Civil),
    /// Microseconds since the Unix epoch.
    Instant(i64),
    Time {
        negative: bool,
        hours: u32,
        minutes: u8,
        seconds: u8,
        micros: u32,
    },
    /// A value of a form that is not known.
    Unreadable,
}

/// A date and time as stored, not validated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Civil {
    pub year: u16,
    pub month: u8,
    pub day: u8,
    pub hour: u8,
    pub minute: u8,
    pub second: u8,
    pub micros: u32,
}

/// What MySQL's `0000-00-00` becomes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ZeroDates {
    #[default]
    Null,
    /// For definitions that must not take it for null.
    Unreadable,
}

impl ZeroDates {
    #[inline]
    pub fn refuse(self, cell: SourceCell<'_>) -> bool {
        self == Self::Unreadable
            && match cell {
                SourceCell::Date(civil) | SourceCell::DateTime(civil) => civil.is_zero(),
                SourceCell::Instant(micros) => micros == 0,
                _ => false,
            }
    }
}

impl SourceCell<'_> {
    /// For messages that name a row by its key.
    pub fn shown(&self) -> String {
        match self {
            Self::Null => "null".into(),
            Self::Int(value) => value.to_string(),
            Self::Uint(value) | Self::Raw { value, .. } | Self::Label(value) | Self::Bits(value) => value.to_string(),
            Self::Decimal { unscaled, scale: 0 } => unscaled.to_string(),
            Self::Text(text) => (*text).to_owned(),
            Self::Bytes(bytes) => String::from_utf8_lossy(bytes).chars().take(100).collect(),
            other => format!("{other:?}"),
        }
    }
}

impl Civil {
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }
}
