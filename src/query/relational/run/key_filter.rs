//! The keys of one side of a join, by which the other side is read and filtered. Pure.
//!
//! Invariant: a row that a filter drops has no partner. Rows without one may pass.

use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{max, min};
use arrow::datatypes::Int64Type;
use holdfast_model::id::Key;

use crate::relational::columns::ColumnNumber;

/// 1 MiB: keys that are further apart share bits.
const MAX_BITS: u64 = 1 << 23;

#[derive(Clone)]
pub struct JoinKeyFilter {
    pub column: ColumnNumber,
    pub keys: Arc<JoinKeys>,
}

pub struct JoinKeys {
    values: ArrayRef,
    bits: OnceLock<Option<Arc<KeyBits>>>,
}

impl JoinKeys {
    pub fn new(values: ArrayRef) -> Arc<Self> {
        Arc::new(Self { values, bits: OnceLock::new() })
    }

    /// Duplicates count.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// `None`: they are no ints.
    pub fn bits(&self) -> Option<Arc<KeyBits>> {
        self.bits.get_or_init(|| KeyBits::of(&self.values).map(Arc::new)).clone()
    }

    /// As partition keys, sorted, each once.
    pub fn sorted(&self) -> Vec<Key> {
        let mut keys: Vec<Key> = match self.values.as_primitive_opt::<Int64Type>() {
            Some(ints) => ints.iter().flatten().map(Key::int).collect(),
            None => self.values.as_string::<i32>().iter().flatten().map(Key::text).collect(),
        };
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

/// A bit for each key from the least to the greatest.
pub struct KeyBits {
    least: i64,
    span: u64,
    /// A power of two of them.
    words: Vec<u64>,
}

impl KeyBits {
    fn of(values: &ArrayRef) -> Option<Self> {
        let ints = values.as_primitive_opt::<Int64Type>()?;
        let least = min(ints).unwrap_or(0);
        let span = max(ints).unwrap_or(0).abs_diff(least);
        let mut words = vec![0u64; (span.min(MAX_BITS - 1) as usize / 64 + 1).next_power_of_two()];
        let last = words.len() - 1;
        for bit in ints.iter().flatten().map(|key| key.abs_diff(least)) {
            words[(bit / 64) as usize & last] |= 1 << (bit % 64);
        }
        Some(Self { least, span, words })
    }

    pub fn contains(&self, values: &ArrayRef) -> BooleanBuffer {
        let (keys, last) = (values.as_primitive::<Int64Type>().values(), self.words.len() - 1);
        let has = |key: &i64| {
            let bit = key.wrapping_sub(self.least) as u64;
            u64::from(bit <= self.span) & (self.words[(bit / 64) as usize & last] >> (bit % 64))
        };
        let words = keys.chunks(64).map(|keys| keys.iter().rev().fold(0, |word, key| word << 1 | has(key)).to_le());
        BooleanBuffer::new(words.collect::<Vec<u64>>().into(), 0, keys.len())
    }
}
