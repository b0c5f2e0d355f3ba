//! Sets of partition keys, and the index that finds their rows in a segment. Pure.
//!
//! Invariant: keys are in order, each once. A number never equals a text.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{max, max_string, min, min_string};
use arrow::datatypes::Int64Type;
use holdfast_model::id::{Key, KeyValue};

#[derive(Debug, Default)]
pub(super) struct SortedKeys {
    ints: Vec<i64>,
    texts: Vec<Box<str>>,
}

impl SortedKeys {
    pub fn new<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Self {
        let mut all = Self::default();
        for key in keys {
            match key.value() {
                KeyValue::Int(key) => all.ints.push(key),
                KeyValue::Text(key) => all.texts.push(key.into()),
            }
        }
        all.sorted()
    }

    pub fn union(sets: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for set in sets {
            all.ints.extend(set.ints);
            all.texts.extend(set.texts);
        }
        all.sorted()
    }

    /// The least and the greatest key of a column.
    pub fn bounds(column: &ArrayRef) -> Self {
        let mut both = Self::default();
        match column.as_primitive_opt::<Int64Type>() {
            Some(ints) => both.ints.extend(min(ints).into_iter().chain(max(ints))),
            None => {
                let texts = column.as_string::<i32>();
                both.texts.extend(min_string(texts).into_iter().chain(max_string(texts)).map(Box::from));
            }
        }
        both.sorted()
    }

    fn sorted(mut self) -> Self {
        self.ints.sort_unstable();
        self.ints.dedup();
        self.texts.sort_unstable();
        self.texts.dedup();
        self
    }

    pub fn has_any_within(&self, bounds: &Self) -> bool {
        has_any_within(&self.ints, &bounds.ints) || has_any_within(&self.texts, &bounds.texts)
    }

    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::default();
        for_each_match(&self.ints, &other.ints, |at| both.ints.push(self.ints[at]));
        for_each_match(&self.texts, &other.texts, |at| both.texts.push(self.texts[at].clone()));
        both
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.ints) + size_of_val(&*self.texts) + self.texts.iter().map(|key| key.len()).sum::<usize>()
    }
}

fn has_any_within<T: Ord>(keys: &[T], bounds: &[T]) -> bool {
    let Some((least, most)) = bounds.first().zip(bounds.last()) else { return false };
    keys.get(keys.partition_point(|key| key < least)).is_some_and(|key| key <= most)
}

/// Calls `found` with the place in `ours` of each key that both have.
fn for_each_match<T: Ord>(ours: &[T], theirs: &[T], mut found: impl FnMut(usize)) {
    let (mut our, mut their) = (0, 0);
    while our < ours.len() && their < theirs.len() {
        match ours[our].cmp(&theirs[their]) {
            Ordering::Less => our += count_below(&ours[our..], &theirs[their]),
            Ordering::Greater => their += count_below(&theirs[their..], &ours[our]),
            Ordering::Equal => {
                found(our);
                (our, their) = (our + 1, their + 1);
            }
        }
    }
}

/// By exponential search, which is fast for few keys among many, and for many among many.
fn count_below<T: Ord>(keys: &[T], limit: &T) -> usize {
    let mut end = 1;
    while keys.get(end).is_some_and(|key| key < limit) {
        end *= 2;
    }
    end / 2 + keys[end / 2..end.min(keys.len())].partition_point(|key| key < limit)
}

/// The rows of each partition key.
#[derive(Debug, Default)]
pub(super) struct RowsByKey {
    pub keys: SortedKeys,
    /// Where each key's rows begin in `order`, and where the last ones end.
    starts: Vec<u32>,
    /// The rows, sorted by key. `None`: they are in that order, as in merged files.
    order: Option<Vec<u32>>,
}

impl RowsByKey {
    pub fn new(column: &ArrayRef) -> Self {
        let (mut index, count) = (Self::default(), column.len() as u32);
        match column.as_primitive_opt::<Int64Type>() {
            Some(ints) => index.keys.ints = index.group(count, |row| ints.value(row as usize)),
            None => {
                let texts = column.as_string::<i32>();
                let keys = index.group(count, |row| texts.value(row as usize));
                index.keys.texts = keys.into_iter().map(Box::from).collect();
            }
        }
        index
    }

    /// Gives the distinct keys.
    fn group<T: Ord + Copy>(&mut self, count: u32, key_of: impl Fn(u32) -> T) -> Vec<T> {
        let mut rows: Vec<(T, u32)> = (0..count).map(|row| (key_of(row), row)).collect();
        if !rows.is_sorted() {
            rows.sort_unstable();
            self.order = Some(rows.iter().map(|(_, row)| *row).collect());
        }
        self.starts = (0..count).filter(|at| *at == 0 || rows[*at as usize - 1].0 != rows[*at as usize].0).collect();
        let keys = self.starts.iter().map(|at| rows[*at as usize].0).collect();
        self.starts.push(count);
        self.starts.shrink_to_fit();
        keys
    }

    pub fn count_of(&self, keys: &SortedKeys) -> usize {
        let mut count = 0;
        let mut add = |key: usize| count += (self.starts[key + 1] - self.starts[key]) as usize;
        for_each_match(&self.keys.ints, &keys.ints, &mut add);
        for_each_match(&self.keys.texts, &keys.texts, &mut add);
        count
    }

    pub fn rows_of(&self, keys: &SortedKeys) -> Vec<u32> {
        let mut rows = Vec::new();
        let mut add = |key: usize| {
            let (from, to) = (self.starts[key], self.starts[key + 1]);
            match &self.order {
                Some(order) => rows.extend_from_slice(&order[from as usize..to as usize]),
                None => rows.extend(from..to),
            }
        };
        for_each_match(&self.keys.ints, &keys.ints, &mut add);
        for_each_match(&self.keys.texts, &keys.texts, &mut add);
        rows
    }

    pub fn bytes(&self) -> usize {
        self.keys.bytes() + size_of_val(&*self.starts) + self.order.as_deref().map_or(0, size_of_val)
    }
}
