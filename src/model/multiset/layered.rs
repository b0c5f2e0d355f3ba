//! Many numbers with weights, as a few plain sets. A number that came once is in one of them, and none is in more than its weight says.
//!
//! Invariant: `present` has the numbers of positive weight. Layer `n` has those of them whose weight, less one, has bit `n`.

use std::collections::BTreeMap;

use super::sorted_set::SortedSet;
use super::{End, SetValue};

#[derive(Debug, Clone)]
pub(super) struct LayeredValues<T> {
    present: SortedSet<T>,
    layers: Vec<SortedSet<T>>,
    negative: BTreeMap<T, i64>,
}

fn repeats(weight: i64) -> i64 {
    weight.max(1) - 1
}

fn bits(repeats: i64) -> usize {
    (i64::BITS - repeats.leading_zeros()) as usize
}

impl<T: SetValue> LayeredValues<T> {
    /// `entries` are in order.
    pub fn from_entries(entries: &[(T, i64)]) -> Self {
        let set = |has: &dyn Fn(i64) -> bool| {
            SortedSet::new(&Vec::from_iter(entries.iter().filter(|it| has(it.1)).map(|it| it.0.clone())))
        };
        let layers = bits(entries.iter().fold(0, |all, (_, weight)| all | repeats(*weight)));
        Self {
            present: set(&|weight| weight > 0),
            layers: (0..layers).map(|bit| set(&|weight| repeats(weight) >> bit & 1 == 1)).collect(),
            negative: entries.iter().filter(|(_, weight)| *weight < 0).cloned().collect(),
        }
    }

    /// In order.
    pub fn entries(&self) -> Vec<(T, i64)> {
        let mut entries: Vec<_> = self.present.values().into_iter().map(|value| (value, 1)).collect();
        for (bit, layer) in self.layers.iter().enumerate() {
            let mut rest = entries.iter_mut();
            for value in layer.values() {
                rest.find(|(known, _)| *known == value).expect("layers have only present values").1 += 1 << bit;
            }
        }
        if !self.negative.is_empty() {
            entries.extend(self.negative.clone());
            entries.sort();
        }
        entries
    }

    pub fn len(&self) -> usize {
        self.present.len() + self.negative.len()
    }

    pub fn distinct(&self) -> u32 {
        self.present.len() as u32
    }

    pub fn add(&mut self, value: &T, weight: i64) {
        if weight != 1 || self.negative.contains_key::<T>(value) {
            return self.add_any(value, weight);
        }
        // Counts up in binary: a layer that has the value loses it, and carries it to the next.
        let takes = |layer: &mut SortedSet<T>| layer.set(value, true) || !layer.set(value, false);
        if !self.present.set(value, true) && !self.layers.iter_mut().any(takes) {
            self.layers.reserve_exact(1);
            self.layers.push(SortedSet::new(std::slice::from_ref(value)));
        }
    }

    fn add_any(&mut self, value: &T, weight: i64) {
        let before = match self.present.contains(value) {
            true => 1 + self.layers.iter().rev().fold(0, |high, layer| high << 1 | i64::from(layer.contains(value))),
            false => self.negative.remove::<T>(value).unwrap_or(0),
        };
        let after = before + weight;
        if after < 0 {
            self.negative.insert(value.clone(), after);
        }
        self.present.set(value, after > 0);
        let changed = bits(repeats(before) ^ repeats(after));
        self.layers.resize_with(self.layers.len().max(changed), || SortedSet::new(&[]));
        for (bit, layer) in self.layers[..changed].iter_mut().enumerate() {
            layer.set(value, repeats(after) >> bit & 1 == 1);
        }
    }

    pub fn extreme(&self, end: End) -> Option<T> {
        self.present.extreme(end)
    }

    /// An estimate.
    pub fn bytes(&self) -> usize {
        let layers: usize = self.layers.iter().map(|layer| size_of_val(layer) + layer.heap_bytes()).sum();
        size_of::<Self>() + self.present.heap_bytes() + layers + self.negative.len() * 2 * size_of::<(T, i64)>()
    }
}
