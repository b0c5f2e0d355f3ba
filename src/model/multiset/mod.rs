//! Values with weights, for min, max and exact distinct counts. Millions of groups hold one, so its form follows its contents.
//!
//! Invariant: a value whose weights cancel out is not kept; a value of negative weight (its −1 came before its +1) is
//! kept, but is in no result. No result depends on the form.

mod hashed;
mod stored;

use std::borrow::{Borrow, Cow};
use std::hash::Hash;

use super::growth::reserve_for;
use hashed::HashedValues;

/// So many narrow values fit into the room that the other forms need anyway.
const INLINE: usize = 7;
/// Narrow values in a cache line.
const LINE: usize = 16;
/// In a longer list, an insertion would move too much.
const LISTED: usize = if cfg!(test) { 64 } else { 1 << 10 };
/// If values are repeated more often on average, weights need less memory.
const REPEATS: usize = 8;
/// Above this many weighted values a sorted vector gives way to a hash table.
const FEW: usize = 32;

/// A type of values. A *narrow* value fits into 32 bits, as most amounts and ids do.
pub(super) trait SetValue: Ord + Hash + Clone + Borrow<Self::Borrowed> {
    type Borrowed: Ord + Hash + ToOwned<Owned = Self> + ?Sized;
    const HAS_NARROW: bool = true;

    /// Keeps the order.
    fn narrow(value: &Self::Borrowed) -> Option<i32>;
    fn widen(narrow: i32) -> Self;
    fn heap_bytes(&self) -> usize {
        0
    }
}

macro_rules! integer_values {
    ($($integer:ty),*) => {$(
        impl SetValue for $integer {
            type Borrowed = Self;

            #[inline]
            fn narrow(value: &Self) -> Option<i32> {
                i32::try_from(*value).ok()
            }

            #[inline]
            fn widen(narrow: i32) -> Self {
                Self::from(narrow)
            }
        }
    )*};
}
integer_values!(i32, i64, i128);

impl SetValue for String {
    type Borrowed = str;
    const HAS_NARROW: bool = false;

    fn narrow(_: &str) -> Option<i32> {
        None
    }

    fn widen(_: i32) -> Self {
        unreachable!("no text is narrow")
    }

    fn heap_bytes(&self) -> usize {
        self.len()
    }
}

/// Which extreme.
#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    Smallest,
    Largest,
}

impl End {
    #[inline]
    fn of<I: DoubleEndedIterator>(self, mut sorted: I) -> Option<I::Item> {
        match self {
            Self::Smallest => sorted.next(),
            Self::Largest => sorted.next_back(),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Multiset<T>(Form<T>);

#[derive(Debug, Clone)]
enum Form<T> {
    /// Narrow values in order, each as often as its weight says.
    Inline {
        len: u8,
        distinct: u16,
        values: [i32; INLINE],
    },
    /// The same on the heap.
    Listed {
        distinct: u16,
        values: Vec<i32>,
    },
    /// In order.
    Few(Vec<(T, i64)>),
    ManyNarrow(Box<HashedValues<i32>>),
    Many(Box<HashedValues<T>>),
}

impl<T> Default for Multiset<T> {
    fn default() -> Self {
        Self(Form::Inline { len: 0, distinct: 0, values: [0; INLINE] })
    }
}

impl<T: SetValue> PartialEq for Multiset<T> {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries()
    }
}

impl<T: SetValue> Multiset<T> {
    /// In the smallest form. `entries` are in order, and none has the weight 0.
    fn from_entries(entries: Vec<(T, i64)>) -> Self {
        let narrow = entries.iter().map_while(|(value, weight)| Some((T::narrow(value.borrow())?, *weight)));
        let is_narrow = narrow.clone().count() == entries.len();
        let len = entries.iter().try_fold(0, |len: usize, (_, weight)| len.checked_add((*weight).try_into().ok()?));
        let repeated = narrow.clone().flat_map(|(value, weight)| std::iter::repeat_n(value, weight as usize));
        Self(match len.filter(|len| is_narrow && is_listable(*len, entries.len())) {
            Some(len @ ..=INLINE) => {
                let mut values = [0; INLINE];
                values.iter_mut().zip(repeated).for_each(|(place, value)| *place = value);
                Form::Inline { len: len as u8, distinct: entries.len() as u16, values }
            }
            Some(len) => {
                let mut values = Vec::with_capacity(len + INLINE + 1);
                values.extend(repeated);
                Form::Listed { distinct: entries.len() as u16, values }
            }
            None if entries.len() <= FEW => Form::Few(entries),
            None if is_narrow => Form::ManyNarrow(Box::new(HashedValues::from_entries(narrow.collect()))),
            None => Form::Many(Box::new(HashedValues::from_entries(entries))),
        })
    }

    /// All values with their weights, in order.
    pub fn entries(&self) -> Vec<(T, i64)> {
        match &self.0 {
            Form::Inline { len, values, .. } => runs(&values[..usize::from(*len)]).collect(),
            Form::Listed { values, .. } => runs(values).collect(),
            Form::Few(few) => few.clone(),
            Form::ManyNarrow(many) => {
                many.entries().into_iter().map(|(value, weight)| (T::widen(value), weight)).collect()
            }
            Form::Many(many) => many.entries(),
        }
    }

    #[inline]
    pub fn add(&mut self, value: &T::Borrowed, weight: i64) {
        if weight != 0 && !self.add_in_place(value, weight) {
            self.add_in_new_form(value, weight);
        }
    }

    /// False: the present form does not suit the result, and nothing was changed.
    #[inline]
    fn add_in_place(&mut self, value: &T::Borrowed, weight: i64) -> bool {
        match (&mut self.0, T::narrow(value), weight) {
            (Form::Inline { len, distinct, values }, Some(value), 1) if usize::from(*len) < INLINE => {
                // Without branches on the values: they could not be predicted.
                let (mut carried, mut is_new) = (value, true);
                for known in &mut values[..usize::from(*len)] {
                    is_new &= *known != value;
                    (*known, carried) = (carried.min(*known), carried.max(*known));
                }
                values[usize::from(*len)] = carried;
                (*len, *distinct) = (*len + 1, *distinct + u16::from(is_new));
            }
            (Form::Inline { distinct, values: inline, .. }, Some(_), 1) => {
                let mut values = Vec::with_capacity(2 * (INLINE + 1));
                values.extend_from_slice(inline);
                self.0 = Form::Listed { distinct: *distinct, values };
                return self.add_in_place(value, weight);
            }
            (Form::Listed { distinct, values }, Some(value), 1)
                if is_listable(values.len() + 1, usize::from(*distinct)) =>
            {
                let at = place_in(values, value);
                *distinct += u16::from(values.get(at) != Some(&value));
                if values.len() == values.capacity() {
                    reserve_for(values, list_capacity(values.len() + 1));
                }
                values.insert(at, value);
            }
            (Form::Listed { distinct, values }, Some(value), -1) if values.len() > INLINE => {
                let Ok(at) = values.binary_search(&value) else { return false };
                values.remove(at);
                *distinct -= u16::from(values.binary_search(&value).is_err());
            }
            (Form::Few(few), ..) => {
                add_sorted(few, value, weight);
                if few.is_empty() || few.len() > FEW {
                    *self = Self::from_entries(std::mem::take(few));
                }
            }
            (Form::ManyNarrow(many), Some(value), _) if many.len() > FEW / 2 => many.add(&value, weight),
            (Form::Many(many), ..) if many.len() > FEW / 2 => many.add(value, weight),
            _ => return false,
        }
        true
    }

    #[inline(never)]
    fn add_in_new_form(&mut self, value: &T::Borrowed, weight: i64) {
        let mut entries = self.entries();
        entries.reserve_exact(1);
        add_sorted(&mut entries, value, weight);
        *self = Self::from_entries(entries);
    }

    /// Adds all values of `other`, at the cost of a copy and of the smaller one's insertions.
    pub fn merge(&mut self, other: &Self) {
        let added = match self.distinct() < other.distinct() {
            true => std::mem::replace(self, other.clone()).entries(),
            false => other.entries(),
        };
        added.iter().for_each(|(value, weight)| self.add(value.borrow(), *weight));
    }

    /// Any number that depends on the memory which an insertion needs first.
    #[inline]
    pub fn sample(&self) -> i32 {
        match &self.0 {
            Form::Listed { values, .. } => {
                let from_end =
                    |lines: usize| values.get(values.len().saturating_sub(1 + lines * LINE)).map_or(0, |it| *it);
                from_end(0) ^ from_end(1) ^ from_end(2) ^ from_end(3)
            }
            _ => 0,
        }
    }

    /// Every other form is given up before it is empty.
    pub fn is_vacant(&self) -> bool {
        matches!(self.0, Form::Inline { len: 0, .. })
    }

    /// How many values have a positive weight.
    #[inline]
    pub fn distinct(&self) -> u32 {
        match &self.0 {
            Form::Inline { distinct, .. } | Form::Listed { distinct, .. } => u32::from(*distinct),
            Form::Few(few) => few.iter().filter(|(_, weight)| *weight > 0).count() as u32,
            Form::ManyNarrow(many) => many.distinct(),
            Form::Many(many) => many.distinct(),
        }
    }

    #[inline]
    pub fn extreme(&self, end: End) -> Option<Cow<'_, T>> {
        let widened = |value: &i32| Cow::Owned(T::widen(*value));
        match &self.0 {
            Form::Inline { len, values, .. } => end.of(values[..usize::from(*len)].iter()).map(widened),
            Form::Listed { values, .. } => end.of(values.iter()).map(widened),
            Form::Few(few) => end.of(few.iter().filter(|(_, weight)| *weight > 0)).map(|it| Cow::Borrowed(&it.0)),
            Form::ManyNarrow(many) => many.extreme(end).map(widened),
            Form::Many(many) => many.extreme(end).map(Cow::Borrowed),
        }
    }

    /// An estimate, which only a change of the values changes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Inline { .. } => 0,
            Form::Listed { values, .. } => values.capacity() * size_of::<i32>(),
            Form::Few(few) => {
                few.capacity() * size_of::<(T, i64)>() + few.iter().map(|(value, _)| value.heap_bytes()).sum::<usize>()
            }
            Form::ManyNarrow(many) => many.bytes(),
            Form::Many(many) => many.bytes(),
        }
    }
}

/// The number of smaller values. It looks only at what an insertion there moves anyway; a binary search waits for one cache miss after the other.
#[inline(always)]
fn place_in(sorted: &[i32], value: i32) -> usize {
    let mut end = sorted.len();
    while end > LINE && sorted[end - LINE] >= value {
        end -= LINE;
    }
    let start = end.saturating_sub(LINE);
    start + sorted[start..end].iter().map(|known| u32::from(*known < value)).sum::<u32>() as usize
}

/// Long lists grow by whole KiB. jemalloc puts eight of the sizes between into one slab, which stays until the last has outgrown it.
fn list_capacity(len: usize) -> usize {
    const KIB: usize = 1_024 / size_of::<i32>();
    if len > 2 * KIB { len.next_multiple_of(KIB) } else { len }
}

#[inline]
fn is_listable(len: usize, distinct: usize) -> bool {
    len <= LISTED.min(distinct * REPEATS)
}

/// Each value of a sorted list, and how often it stands there.
fn runs<T: SetValue>(values: &[i32]) -> impl Iterator<Item = (T, i64)> {
    values.chunk_by(i32::eq).map(|run| (T::widen(run[0]), run.len() as i64))
}

fn add_sorted<T: SetValue>(entries: &mut Vec<(T, i64)>, value: &T::Borrowed, weight: i64) {
    match entries.binary_search_by(|(known, _)| <T::Borrowed>::cmp(known.borrow(), value)) {
        Ok(at) if entries[at].1 + weight == 0 => drop(entries.remove(at)),
        Ok(at) => entries[at].1 += weight,
        Err(at) => entries.insert(at, (value.to_owned(), weight)),
    }
}

#[cfg(test)]
mod tests;
