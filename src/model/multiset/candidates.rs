//! The smallest and the largest values of a group that needs only its extremes. The values between them are *discarded*: only their range
//! and a checksum are left.
//!
//! Invariant: every value outside of that range is kept with its weight. So an extreme is known exactly while a value of positive weight
//! lies beyond the range. Discarded values come back only from a set that has the same checksum.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{End, Form, Multiset, SetValue};
use crate::aggregate::Supply;

/// Values are discarded once there are so many times more than an end keeps. An end is low once it has so many times fewer.
const SLACK: u32 = 4;

/// A sum over weighted values, so their order does not matter, and a retraction leaves no trace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Checksum {
    weight: i64,
    hashes: u64,
}

impl Checksum {
    #[inline]
    fn of<T: SetValue>(value: &T::Borrowed, weight: i64) -> Self {
        Self { weight, hashes: T::stable_hash(value).wrapping_mul(weight.cast_unsigned()) }
    }

    #[inline]
    fn plus(self, other: Self) -> Self {
        Self { weight: self.weight + other.weight, hashes: self.hashes.wrapping_add(other.hashes) }
    }

    fn with<T: SetValue>(self, entries: impl IntoIterator<Item = (T, i64)>) -> Self {
        entries.into_iter().fold(self, |sum, (value, weight)| sum.plus(Self::of::<T>(value.borrow(), weight)))
    }
}

/// Arrays are in the order of `End`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Discarded<T> {
    /// Both are in it.
    range: [T; 2],
    checksum: Checksum,
    /// The values of positive weight beyond the range, and how few are low.
    beyond: [u32; 2],
    low: [u32; 2],
}

#[derive(Debug, Clone)]
pub(super) struct Candidates<T> {
    /// In any other form.
    pub kept: Multiset<T>,
    pub discarded: Option<Discarded<T>>,
    /// Its extremes get taken back, so it keeps as many values as the largest groups.
    pub was_refilled: bool,
}

impl<T: SetValue> Candidates<T> {
    pub fn add(&mut self, value: &T::Borrowed, weight: i64) {
        let Some(Discarded { range: [first, last], checksum, beyond, .. }) = &mut self.discarded else {
            return self.kept.add(value, weight);
        };
        let is_above = value > T::borrow(last);
        if is_above || value < T::borrow(first) {
            let (before, beyond) = (self.kept.distinct(), &mut beyond[usize::from(is_above)]);
            self.kept.add(value, weight);
            *beyond = *beyond + self.kept.distinct() - before;
        } else {
            *checksum = checksum.plus(Checksum::of::<T>(value, weight));
            self.discarded.take_if(|discarded| discarded.checksum == Checksum::default());
        }
    }

    /// Widens the range by this one. `checksum`: of values in it that were never here.
    fn discard(&mut self, [mut first, mut last]: [T; 2], mut checksum: Checksum) {
        let mut low = [0; 2];
        if let Some(known) = self.discarded.take() {
            let [known_first, known_last] = known.range;
            (first, last) = (first.min(known_first), last.max(known_last));
            (checksum, low) = (checksum.plus(known.checksum), known.low);
        }
        let mut entries = self.kept.entries();
        let (from, to) = (entries.partition_point(|it| it.0 < first), entries.partition_point(|it| it.0 <= last));
        let beyond = [&entries[..from], &entries[to..]].map(|end| end.iter().filter(|it| it.1 > 0).count() as u32);
        let checksum = checksum.with(entries.drain(from..to));
        let low = [0, 1].map(|end| low[end].max(beyond[end] / SLACK));
        entries.shrink_to_fit();
        self.kept = Multiset::from_entries(entries);
        self.discarded =
            (checksum != Checksum::default()).then_some(Discarded { range: [first, last], checksum, beyond, low });
    }

    /// Adds what `other` has discarded.
    pub fn add_discarded(&mut self, other: &Self) {
        self.was_refilled |= other.was_refilled;
        if let Some(Discarded { range, checksum, .. }) = &other.discarded {
            self.discard(range.clone(), *checksum);
        }
    }

    pub fn is_vacant(&self) -> bool {
        self.discarded.is_none() && self.kept.is_vacant()
    }

    pub fn supply(&self, end: End) -> Supply {
        match self.discarded.as_ref().map(|it| (it.beyond[end as usize], it.low[end as usize])) {
            Some((0, _)) => Supply::UsedUp,
            Some((left, low)) if left <= low => Supply::Low,
            _ => Supply::Enough,
        }
    }

    /// `None` also while it is unknown.
    #[inline(never)]
    pub fn extreme(&self, end: End) -> Option<Cow<'_, T>> {
        self.kept.extreme(end).filter(|_| self.supply(end) != Supply::UsedUp)
    }

    #[inline(never)]
    pub fn bytes(&self) -> usize {
        let range = self.discarded.iter().flat_map(|discarded| &discarded.range);
        size_of::<Self>() + self.kept.heap_bytes() + range.map(T::heap_bytes).sum::<usize>()
    }
}

impl<T: SetValue> Multiset<T> {
    #[inline]
    pub(super) fn candidates(&self) -> Option<&Candidates<T>> {
        if let Form::Candidates(candidates) = &self.0 { Some(candidates) } else { None }
    }

    pub(super) fn discarded(&self) -> Option<&Discarded<T>> {
        self.candidates()?.discarded.as_ref()
    }

    pub fn supply(&self, end: End) -> Supply {
        self.candidates().map_or(Supply::Enough, |candidates| candidates.supply(end))
    }

    /// How many values each end keeps: from `least` to its square. A larger group keeps more, since it costs more to read again.
    fn room(&self, least: u32) -> u32 {
        if self.candidates().is_some_and(|candidates| candidates.was_refilled) {
            return least * least;
        }
        let size = i64::from(self.distinct()) + self.discarded().map_or(0, |discarded| discarded.checksum.weight);
        (size / i64::from(least)).clamp(least.into(), (least * least).into()) as u32
    }

    /// `least`: 0 keeps all values.
    #[inline]
    pub fn has_surplus(&self, least: u32) -> bool {
        least > 0 && self.distinct() > least * SLACK && self.distinct() > self.room(least) * SLACK
    }

    /// Only if it `has_surplus`. Both extremes stay as they are, and the distinct count is lost.
    pub fn discard_surplus(&mut self, least: u32) {
        let (room, mut present) = (self.room(least) as usize, self.entries());
        present.retain(|(_, weight)| *weight > 0);
        let range = [room, present.len() - 1 - room].map(|at| present[at].0.clone());
        let mut candidates = match std::mem::take(self) {
            Self(Form::Candidates(candidates)) => candidates,
            kept => Box::new(Candidates { kept, discarded: None, was_refilled: false }),
        };
        candidates.discard(range, Checksum::default());
        self.0 = Form::Candidates(candidates);
    }

    /// Takes the discarded values from `whole`, if that has exactly the values that were added here.
    pub fn refill(&mut self, whole: &Self) {
        if let Some(discarded) = self.discarded().filter(|_| whole.candidates().is_none())
            && discarded.checksum.with(self.entries()) == Checksum::default().with(whole.entries())
        {
            self.0 =
                Form::Candidates(Box::new(Candidates { kept: whole.clone(), discarded: None, was_refilled: true }));
        }
    }
}
