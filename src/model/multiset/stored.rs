//! A multiset in snapshots and in the files of closed days.
//!
//! Invariant: what any release has written can be read.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Form, INLINE, Multiset, SetValue, is_listable, runs};
use crate::codec;

#[derive(Serialize, Deserialize)]
enum Stored<T> {
    /// The values in order with their weights, and the number of positive weights.
    Weighted(Vec<(T, i64)>, u32),
    /// The same. Releases before 0.2.0 wrote it for more than 32 values.
    ManyWeighted(Vec<(T, i64)>, u32),
    /// Narrow values in order, each as often as its weight says: the difference to the one before, or to 0, in LEB128. An amount takes two
    /// bytes for 24, which spares a snapshot most of its compression.
    Differences(#[serde(with = "codec::byte_string")] Bytes),
}

fn differences(values: &[i32]) -> Bytes {
    let (mut bytes, mut last) = (Vec::with_capacity(values.len() * 3), 0);
    for value in values {
        let mut rest = value.wrapping_sub(std::mem::replace(&mut last, *value)).cast_unsigned();
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        bytes.push(rest as u8);
    }
    bytes.into()
}

impl<T: SetValue> Multiset<T> {
    fn from_differences(bytes: &[u8]) -> Option<Self> {
        let is_last = |byte: &u8| *byte < 0x80;
        let (mut values, mut last) = (Vec::with_capacity(bytes.iter().copied().filter(is_last).count()), 0_i32);
        for digits in bytes.split_inclusive(is_last) {
            digits.last().filter(|byte| is_last(byte) && T::HAS_NARROW)?;
            last = last.wrapping_add(digits.iter().rev().fold(0, |high, digit| high << 7 | i32::from(digit & 0x7f)));
            values.push(last);
        }
        let distinct = values.chunk_by(i32::eq).count();
        values.is_sorted().then(|| match values.len() > INLINE && is_listable(values.len(), distinct) {
            true => Self(Form::Listed { distinct: distinct as u16, values }),
            false => Self::from_entries(runs(&values).collect()),
        })
    }

    fn from_weighted(entries: Vec<(T, i64)>) -> Option<Self> {
        let is_sound =
            entries.is_sorted_by(|one, next| one.0 < next.0) && entries.iter().all(|(_, weight)| *weight != 0);
        is_sound.then(|| Self::from_entries(entries))
    }
}

impl<T: SetValue + Serialize> Serialize for Multiset<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = match &self.0 {
            Form::Inline { len, values, .. } => Stored::Differences(differences(&values[..usize::from(*len)])),
            Form::Listed { values, .. } => Stored::Differences(differences(values)),
            Form::Few(_) | Form::ManyNarrow(_) | Form::Many(_) => Stored::Weighted(self.entries(), self.distinct()),
        };
        stored.serialize(serializer)
    }
}

impl<'de, T: SetValue + Deserialize<'de>> Deserialize<'de> for Multiset<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let set = match Stored::deserialize(deserializer)? {
            Stored::Weighted(entries, _) | Stored::ManyWeighted(entries, _) => Self::from_weighted(entries),
            Stored::Differences(bytes) => Self::from_differences(&bytes),
        };
        set.ok_or_else(|| serde::de::Error::custom("the values of an aggregate are out of order, or have no weight"))
    }
}
