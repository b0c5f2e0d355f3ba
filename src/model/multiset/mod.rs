//! Values with weights, for min, max and exact distinct counts. Millions of groups hold one, so its form follows its contents.
//!
//! Invariant: a value whose weights cancel out is not kept; a value of negative weight (its −1 came before its +1) is
//! kept, but is in no result. No result depends on the form, until values are discarded (`candidates`).

mod candidates;
mod hashed;
mod layered;
mod sorted_set;
mod stored;

use std::borrow::{Borrow, Cow};
use std::hash::Hash;

use xxhash_rust::xxh3::xxh3_64;

use candidates::Candidates;
use hashed::HashedValues;
use layered::LayeredValues;
pub(super) use stored::{PackedSets, pack, unpack};

/// So many narrow values fit into the room that the other forms need anyway.
const INLINE: usize = 7;
/// Narrow values in a cache line.
const LINE: usize = 16;
/// In a longer list, an insertion would move too much.
const LISTED: usize = if cfg!(test) { 64 } else { 512 };
/// If values are repeated more often on average, weights need less memory.
const REPEATS: usize = 8;
/// Above this many weighted values a sorted vector gives way to a larger form.
const FEW: usize = 32;

/// A type of values. A *narrow* value fits into 32 bits, as most amounts and ids do.
pub(super) trait SetValue: Ord + Hash + Clone + Borrow<Self::Borrowed> {
    type Borrowed: Ord + Hash + ToOwned<Owned = Self> + ?Sized;
    const HAS_NARROW: bool = true;

    /// Keeps the order.
    fn narrow(value: &Self::Borrowed) -> Option<i32>;
    fn widen(narrow: i32) -> Self;
    /// Sums of these are stored.
    fn stable_hash(value: &Self::Borrowed) -> u64;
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

            #[inline]
            fn stable_hash(value: &Self) -> u64 {
                xxh3_64(&value.to_le_bytes())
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

    fn stable_hash(value: &str) -> u64 {
        xxh3_64(value.as_bytes())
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
    /// The same on the heap. The first and the last value are here, too, which spares results a cache miss.
    Listed {
        len: u16,
        distinct: u16,
        ends: [i32; 2],
        values: Box<[i32]>,
    },
    /// In order.
    Few(Vec<(T, i64)>),
    ManyNarrow(Box<LayeredValues<i32>>),
    ManyWide(Box<LayeredValues<T>>),
    ManyTexts(Box<HashedValues<T>>),
    Candidates(Box<Candidates<T>>),
}

impl<T> Default for Multiset<T> {
    fn default() -> Self {
        Self(Form::Inline { len: 0, distinct: 0, values: [0; INLINE] })
    }
}

impl<T: SetValue> PartialEq for Multiset<T> {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries() && self.discarded() == other.discarded()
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
            Some(_) => return Self::from_list(&Vec::from_iter(repeated)),
            None if entries.len() <= FEW => Form::Few(entries),
            None if is_narrow => Form::ManyNarrow(Box::new(LayeredValues::from_entries(&Vec::from_iter(narrow)))),
            None if T::HAS_NARROW => Form::ManyWide(Box::new(LayeredValues::from_entries(&entries))),
            None => Form::ManyTexts(Box::new(HashedValues::from_entries(entries))),
        })
    }

    /// The same of narrow values in order, each as often as its weight says.
    fn from_list(list: &[i32]) -> Self {
        let (len, distinct) = (list.len(), list.chunk_by(i32::eq).count());
        if len <= INLINE {
            let values = std::array::from_fn(|at| list.get(at).copied().unwrap_or(0));
            Self(Form::Inline { len: len as u8, distinct: distinct as u16, values })
        } else if is_listable(len, distinct) {
            Self(Form::Listed { len: len as u16, distinct: distinct as u16, ends: ends_of(list), values: list.into() })
        } else {
            Self::from_entries(runs(list).collect())
        }
    }

    /// The inverse of `from_list`, for the forms that are lists.
    #[inline]
    fn list(&self) -> Option<&[i32]> {
        match &self.0 {
            Form::Inline { len, values, .. } => Some(&values[..usize::from(*len)]),
            Form::Listed { len, values, .. } => Some(&values[..usize::from(*len)]),
            _ => None,
        }
    }

    /// All values that are kept, with their weights, in order.
    pub fn entries(&self) -> Vec<(T, i64)> {
        match &self.0 {
            Form::Inline { .. } | Form::Listed { .. } => runs(self.list().unwrap_or_default()).collect(),
            Form::Few(few) => few.clone(),
            Form::ManyNarrow(many) => {
                many.entries().into_iter().map(|(value, weight)| (T::widen(value), weight)).collect()
            }
            Form::ManyWide(many) => many.entries(),
            Form::ManyTexts(many) => many.entries(),
            Form::Candidates(candidates) => candidates.kept.entries(),
        }
    }

    #[inline]
    pub fn add(&mut self, value: &T::Borrowed, weight: i64) {
        if !self.add_in_spare_room(value, weight) && weight != 0 && !self.add_in_place(value, weight) {
            self.add_in_new_form(value, weight);
        }
    }

    /// The usual case, which needs no more memory. False: it is another one, and nothing was changed.
    #[inline(always)]
    pub fn add_in_spare_room(&mut self, value: &T::Borrowed, weight: i64) -> bool {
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
            (Form::Listed { len, distinct, ends, values }, Some(value), 1) if usize::from(*len) < values.len() => {
                let end = usize::from(*len);
                let at = place_in(&values[..end], value);
                (*len, *distinct) = (*len + 1, *distinct + u16::from(at == end || values[at] != value));
                *ends = [ends[0].min(value), ends[1].max(value)];
                values.copy_within(at..end, at + 1);
                values[at] = value;
            }
            _ => return false,
        }
        true
    }

    /// False: the present form does not suit the result, and nothing was changed.
    fn add_in_place(&mut self, value: &T::Borrowed, weight: i64) -> bool {
        match (&mut self.0, T::narrow(value), weight) {
            (Form::Inline { len, distinct, values }, Some(_), 1) => {
                self.0 = Form::Listed {
                    len: (*len).into(),
                    distinct: *distinct,
                    ends: ends_of(values),
                    values: with_room(values),
                };
                return self.add_in_spare_room(value, weight);
            }
            (Form::Listed { distinct, values, .. }, Some(_), 1)
                if is_listable(values.len() + 1, usize::from(*distinct)) =>
            {
                *values = with_room(values);
                return self.add_in_spare_room(value, weight);
            }
            (Form::Inline { len, distinct, values }, Some(value), -1) => {
                let Some(was_last) = remove_from(&mut values[..usize::from(*len)], value) else { return false };
                (*len, *distinct) = (*len - 1, *distinct - u16::from(was_last));
            }
            (Form::Listed { len, distinct, ends, values }, Some(value), -1) if usize::from(*len) > INLINE => {
                let Some(was_last) = remove_from(&mut values[..usize::from(*len)], value) else { return false };
                (*len, *distinct) = (*len - 1, *distinct - u16::from(was_last));
                *ends = ends_of(&values[..usize::from(*len)]);
            }
            (Form::Few(few), ..) => {
                add_sorted(few, value, weight);
                if few.is_empty() || few.len() > FEW {
                    *self = Self::from_entries(std::mem::take(few));
                }
            }
            (Form::ManyNarrow(many), Some(value), _) if many.len() > FEW / 2 => many.add(&value, weight),
            (Form::ManyWide(many), ..) if many.len() > FEW / 2 => many.add(&value.to_owned(), weight),
            (Form::ManyTexts(many), ..) if many.len() > FEW / 2 => many.add(value, weight),
            (Form::Candidates(candidates), ..) => candidates.add(value, weight),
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
        if self.is_vacant() {
            return self.clone_from(other);
        }
        // Only candidates can take what was discarded.
        let rank = |set: &Self| (set.candidates().is_some(), set.distinct());
        let replaced = (rank(self) < rank(other)).then(|| std::mem::replace(self, other.clone()));
        let added = replaced.as_ref().unwrap_or(other);
        added.entries().iter().for_each(|(value, weight)| self.add(value.borrow(), *weight));
        if let (Form::Candidates(ours), Some(theirs)) = (&mut self.0, added.candidates()) {
            ours.add_discarded(theirs);
        }
    }

    /// Any number that depends on the memory which an insertion needs first.
    #[inline]
    pub fn sample(&self) -> i32 {
        match &self.0 {
            Form::Listed { len, values, .. } => {
                let from_end =
                    |lines: usize| values.get(usize::from(*len).saturating_sub(1 + lines * LINE)).map_or(0, |it| *it);
                from_end(0) ^ from_end(1) ^ from_end(2) ^ from_end(3)
            }
            _ => 0,
        }
    }

    /// Has it so few values that none is ever discarded?
    #[inline]
    pub fn is_inline(&self) -> bool {
        matches!(self.0, Form::Inline { .. })
    }

    /// Every other form is given up before it is empty.
    pub fn is_vacant(&self) -> bool {
        matches!(self.0, Form::Inline { len: 0, .. }) || self.candidates().is_some_and(Candidates::is_vacant)
    }

    /// How many of the values that are kept have a positive weight.
    #[inline(always)]
    pub fn distinct(&self) -> u32 {
        match &self.candidates().map_or(self, |candidates| &candidates.kept).0 {
            Form::Inline { distinct, .. } | Form::Listed { distinct, .. } => u32::from(*distinct),
            Form::Few(few) => few.iter().filter(|(_, weight)| *weight > 0).count() as u32,
            Form::ManyNarrow(many) => many.distinct(),
            Form::ManyWide(many) => many.distinct(),
            Form::ManyTexts(many) => many.distinct(),
            Form::Candidates(_) => unreachable!("candidates are kept in another form"),
        }
    }

    #[inline(always)]
    pub fn extreme(&self, end: End) -> Option<Cow<'_, T>> {
        let widened = |value: i32| Cow::Owned(T::widen(value));
        match &self.0 {
            Form::Inline { len, values, .. } => end.of(values[..usize::from(*len)].iter().copied()).map(widened),
            Form::Listed { ends, .. } => Some(widened(ends[end as usize])),
            Form::Few(few) => end.of(few.iter().filter(|(_, weight)| *weight > 0)).map(|it| Cow::Borrowed(&it.0)),
            Form::ManyNarrow(many) => many.extreme(end).map(widened),
            Form::ManyWide(many) => many.extreme(end).map(Cow::Owned),
            Form::ManyTexts(many) => many.extreme(end).map(Cow::Borrowed),
            Form::Candidates(candidates) => candidates.extreme(end),
        }
    }

    /// An estimate, which only a change of the values changes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Inline { .. } => 0,
            Form::Listed { values, .. } => size_of_val(&**values),
            Form::Few(few) => {
                few.capacity() * size_of::<(T, i64)>() + few.iter().map(|(value, _)| value.heap_bytes()).sum::<usize>()
            }
            Form::ManyNarrow(many) => many.bytes(),
            Form::ManyWide(many) => many.bytes(),
            Form::ManyTexts(many) => many.bytes(),
            Form::Candidates(candidates) => candidates.bytes(),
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

/// A copy of a full list with room for more, in one of jemalloc's sizes. Its `realloc` would copy, too, and takes longer.
fn with_room(list: &[i32]) -> Box<[i32]> {
    let len = LINE.max(list.len() + 1);
    let len = len.next_multiple_of((len.next_power_of_two() / 8).max(LINE / 2));
    let mut values = Vec::with_capacity(len);
    values.extend_from_slice(list);
    values.resize(len, 0);
    values.into()
}

fn ends_of(list: &[i32]) -> [i32; 2] {
    [list[0], list[list.len() - 1]]
}

/// Frees the last place. Gives whether no equal value is left; `None`: there was none.
fn remove_from(list: &mut [i32], value: i32) -> Option<bool> {
    let at = Some(place_in(list, value)).filter(|at| list.get(*at) == Some(&value))?;
    let was_last = list.get(at + 1) != Some(&value);
    list.copy_within(at + 1.., at);
    Some(was_last)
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
