//! A multiset in snapshots and in the files of closed days.
//!
//! Format, in bincode: whether there are more than 32 values (u32), the values in order with their weights, and the number of positive
//! weights (u32). Invariant: all releases write and read this format.

use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{FEW, Form, Multiset, SetValue, runs};

/// The entries of a set, without a copy of small ones.
struct Entries<'a, T>(&'a Multiset<T>);

impl<T: SetValue + Serialize> Serialize for Entries<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(set) = self;
        let values = match &set.0 {
            Form::Inline { len, values, .. } => &values[..usize::from(*len)],
            Form::Listed { values, .. } => values,
            Form::Few(few) => return few.serialize(serializer),
            Form::ManyNarrow(_) | Form::Many(_) => return set.entries().serialize(serializer),
        };
        let mut entries = serializer.serialize_seq(Some(set.distinct() as usize))?;
        runs::<T>(values).try_for_each(|entry| entries.serialize_element(&entry))?;
        entries.end()
    }
}

impl<T: SetValue + Serialize> Serialize for Multiset<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let len = match &self.0 {
            Form::Inline { distinct, .. } | Form::Listed { distinct, .. } => usize::from(*distinct),
            Form::Few(few) => few.len(),
            Form::ManyNarrow(many) => many.len(),
            Form::Many(many) => many.len(),
        };
        (u32::from(len > FEW), Entries(self), self.distinct()).serialize(serializer)
    }
}

impl<'de, T: SetValue + Deserialize<'de>> Deserialize<'de> for Multiset<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (_, entries, _): (u32, Vec<(T, i64)>, u32) = Deserialize::deserialize(deserializer)?;
        if !entries.is_sorted_by(|one, next| one.0 < next.0) || entries.iter().any(|(_, weight)| *weight == 0) {
            return Err(serde::de::Error::custom("the values of an aggregate are out of order, or have no weight"));
        }
        Ok(Self::from_entries(entries))
    }
}
