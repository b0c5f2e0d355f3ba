//! Multisets in snapshots and in the files of closed days.
//!
//! Invariant: what any release has written can be read.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::candidates::{Candidates, Discarded};
use super::{Form, Multiset, SetValue};
use crate::codec;

const UNSOUND: &str = "the values of an aggregate are out of order, or have no weight";

/// Numbers in bytes are in LEB128.
#[derive(Serialize, Deserialize)]
enum Stored<T> {
    /// The values in order with their weights, and the number of positive weights.
    Weighted(Vec<(T, i64)>, u32),
    /// The same. Releases before 0.2.0 wrote it for more than 32 values.
    ManyWeighted(Vec<(T, i64)>, u32),
    /// Narrow values in order, each as often as its weight says: the difference to the one before, or to 0.
    Differences(#[serde(with = "codec::byte_string")] Bytes),
    /// Each narrow value once: twice that difference, plus one if a weight other than 1 follows.
    WeightedDifferences(#[serde(with = "codec::byte_string")] Bytes),
}

/// The multisets of all slots. Most are short lists, which would be smaller than their own headers.
#[derive(Serialize, Deserialize)]
pub(crate) struct PackedSets<T, S> {
    /// For each slot its list's length plus one, then the list as in `Differences`; or 0 for the next of `others`.
    #[serde(with = "codec::byte_string")]
    lists: Bytes,
    /// With the other fields of `Candidates`.
    others: Vec<(S, Option<Discarded<T>>, bool)>,
}

#[inline]
fn put(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

#[inline]
fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[inline]
fn step_to(last: &mut i32, value: i32) -> u64 {
    value.wrapping_sub(std::mem::replace(last, value)).cast_unsigned().into()
}

#[inline]
fn put_list(bytes: &mut Vec<u8>, values: &[i32]) {
    let mut last = 0;
    values.iter().for_each(|value| put(bytes, step_to(&mut last, *value)));
}

/// `values`: a buffer.
fn take_list<T: SetValue>(bytes: &mut &[u8], len: u64, values: &mut Vec<i32>) -> Option<Multiset<T>> {
    let mut last = 0_i32;
    values.clear();
    for _ in 0..len {
        last = last.wrapping_add(take(bytes).filter(|_| T::HAS_NARROW)? as i32);
        values.push(last);
    }
    values.is_sorted().then(|| Multiset::from_list(values))
}

fn weighted_differences(entries: &[(i32, i64)]) -> Bytes {
    let (mut bytes, mut last) = (Vec::with_capacity(entries.len() * 3), 0);
    for (value, weight) in entries {
        put(&mut bytes, step_to(&mut last, *value) << 1 | u64::from(*weight != 1));
        if *weight != 1 {
            put(&mut bytes, weight.cast_unsigned());
        }
    }
    bytes.into()
}

fn from_weighted_differences<T: SetValue>(mut bytes: &[u8]) -> Option<Multiset<T>> {
    let (mut entries, mut last) = (Vec::new(), 0_i32);
    while !bytes.is_empty() {
        let step = take(&mut bytes).filter(|_| T::HAS_NARROW)?;
        last = last.wrapping_add((step >> 1) as i32);
        entries.push((T::widen(last), if step & 1 == 1 { take(&mut bytes)?.cast_signed() } else { 1 }));
    }
    from_weighted(entries)
}

fn from_weighted<T: SetValue>(entries: Vec<(T, i64)>) -> Option<Multiset<T>> {
    let is_sound = entries.is_sorted_by(|one, next| one.0 < next.0) && entries.iter().all(|(_, weight)| *weight != 0);
    is_sound.then(|| Multiset::from_entries(entries))
}

pub(crate) fn pack<T: SetValue>(sets: &[Multiset<T>]) -> PackedSets<T, &Multiset<T>> {
    let (mut lists, mut others) = (Vec::with_capacity(sets.len() * 8), Vec::new());
    for set in sets {
        put(&mut lists, set.list().map_or(0, |list| list.len() as u64 + 1));
        match (set.list(), set.candidates()) {
            (Some(list), _) => put_list(&mut lists, list),
            (_, Some(it)) => others.push((&it.kept, it.discarded.clone(), it.was_refilled)),
            _ => others.push((set, None, false)),
        }
    }
    PackedSets { lists: lists.into(), others }
}

pub(crate) fn unpack<T: SetValue>(packed: PackedSets<T, Multiset<T>>) -> Result<Vec<Multiset<T>>, &'static str> {
    let mut others = packed.others.into_iter().map(|other| match other {
        (set, None, false) => set,
        (kept, discarded, was_refilled) => {
            Multiset(Form::Candidates(Box::new(Candidates { kept, discarded, was_refilled })))
        }
    });
    let (mut bytes, mut sets, mut buffer) = (&packed.lists[..], Vec::new(), Vec::new());
    while !bytes.is_empty() {
        let len = take(&mut bytes).ok_or(UNSOUND)?.checked_sub(1);
        sets.push(len.map_or_else(|| others.next(), |len| take_list(&mut bytes, len, &mut buffer)).ok_or(UNSOUND)?);
    }
    sets.shrink_to_fit();
    Ok(sets)
}

impl<T: SetValue + Serialize> Serialize for Multiset<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = match (self.list(), &self.0) {
            (Some(list), _) => {
                let mut bytes = Vec::with_capacity(list.len() * 3);
                put_list(&mut bytes, list);
                Stored::Differences(bytes.into())
            }
            (_, Form::ManyNarrow(many)) => Stored::WeightedDifferences(weighted_differences(&many.entries())),
            (_, Form::Candidates(_)) => unreachable!("`pack` takes them apart"),
            _ => Stored::Weighted(self.entries(), self.distinct()),
        };
        stored.serialize(serializer)
    }
}

impl<'de, T: SetValue + Deserialize<'de>> Deserialize<'de> for Multiset<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let set = match Stored::deserialize(deserializer)? {
            Stored::Weighted(entries, _) | Stored::ManyWeighted(entries, _) => from_weighted(entries),
            Stored::Differences(bytes) => {
                let (len, mut rest) = (bytes.iter().filter(|byte| **byte < 0x80).count(), &bytes[..]);
                take_list(&mut rest, len as u64, &mut Vec::with_capacity(len)).filter(|_| rest.is_empty())
            }
            Stored::WeightedDifferences(bytes) => from_weighted_differences(&bytes),
        };
        set.ok_or_else(|| serde::de::Error::custom(UNSOUND))
    }
}
