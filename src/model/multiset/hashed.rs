//! Many texts with weights, in a hash table. They are put in order only once an extreme was taken back and the next one is asked for.
//!
//! Invariant: no value lies outside the bounds. The order, once it is made, has exactly the values of positive weight.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use hashbrown::HashMap;

use super::{End, SetValue};

#[derive(Debug, Clone)]
pub(super) struct HashedValues<T> {
    weights: HashMap<T, i64>,
    distinct: u32,
    /// The smallest and the largest value that were ever here.
    bounds: [T; 2],
    order: OnceLock<BTreeSet<T>>,
    /// The most values that were ever here. The table's own capacity depends on its random seed.
    most: usize,
    text_bytes: usize,
}

impl<T: SetValue> HashedValues<T> {
    /// `entries` are in order, and there are some.
    pub fn from_entries(entries: Vec<(T, i64)>) -> Self {
        Self {
            distinct: entries.iter().filter(|(_, weight)| *weight > 0).count() as u32,
            bounds: [0, entries.len() - 1].map(|at| entries[at].0.clone()),
            order: OnceLock::new(),
            most: entries.len(),
            text_bytes: entries.iter().map(|(value, _)| value.heap_bytes()).sum(),
            weights: entries.into_iter().collect(),
        }
    }

    /// In order.
    pub fn entries(&self) -> Vec<(T, i64)> {
        let mut entries: Vec<_> = self.weights.iter().map(|(value, weight)| (value.clone(), *weight)).collect();
        entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        entries
    }

    pub fn len(&self) -> usize {
        self.weights.len()
    }

    pub fn distinct(&self) -> u32 {
        self.distinct
    }

    #[inline]
    pub fn add(&mut self, value: &T::Borrowed, weight: i64) {
        let known = self.weights.get_mut(value);
        let before = known.as_ref().map_or(0, |known| **known);
        let after = before + weight;
        match known {
            Some(known) if after != 0 => *known = after,
            Some(_) => self.text_bytes -= self.weights.remove_entry(value).map_or(0, |(gone, _)| gone.heap_bytes()),
            None => self.insert(value.to_owned(), weight),
        }
        self.distinct = self.distinct + u32::from(after > 0) - u32::from(before > 0);
        if let Some(order) = self.order.get_mut().filter(|_| (before > 0) != (after > 0)) {
            match after > 0 {
                true => order.insert(value.to_owned()),
                false => order.remove(value),
            };
        }
    }

    #[inline]
    fn insert(&mut self, value: T, weight: i64) {
        let [smallest, largest] = &mut self.bounds;
        if value < *smallest {
            smallest.clone_from(&value);
        } else if value > *largest {
            largest.clone_from(&value);
        }
        self.text_bytes += value.heap_bytes();
        self.weights.insert(value, weight);
        self.most = self.most.max(self.weights.len());
    }

    pub fn extreme(&self, end: End) -> Option<&T> {
        let is_present = |bound: &&T| self.weights.get::<T>(bound).is_some_and(|weight| *weight > 0);
        let sorted = || self.weights.iter().filter(|(_, weight)| **weight > 0).map(|it| it.0.clone()).collect();
        end.of(self.bounds.iter()).filter(is_present).or_else(|| end.of(self.order.get_or_init(sorted).iter()))
    }

    /// An estimate. The table is two thirds full on average; the rest is for the order.
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.most * 2 * size_of::<(T, i64)>() + self.text_bytes
    }
}
