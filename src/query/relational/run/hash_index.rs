//! Finds the rows with equal keys, for joins and `in`. Pure.
//!
//! Invariant: keys are equal as `=` says, so null equals nothing. Without key columns, all rows match.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array, make_comparator};
use arrow::buffer::NullBuffer;
use arrow::compute::SortOptions;
use arrow::compute::kernels::cmp;
use arrow::datatypes::{DataType, Decimal256Type, Float64Type, Int64Type};
use xxhash_rust::xxh3::xxh3_64;

use super::batch::{BATCH_ROWS, gather};
use super::pipeline::Pushed;
use crate::QueryError;
use crate::engine::codes;
use crate::engine::long_texts::LongTexts;
use crate::relational::budget::{HeldMemory, WorkBudget};

const END: u32 = u32::MAX;

/// The index of one query, within its budget.
pub struct HashIndex<'a> {
    chains: KeyChains,
    budget: &'a WorkBudget,
    _held: HeldMemory<'a>,
}

#[derive(Debug)]
pub struct KeyChains {
    keys: Vec<ArrayRef>,
    /// The first row of each bucket. There is a power of two of them.
    buckets: Vec<u32>,
    /// For each row: its hash, and the next row of its bucket.
    entries: Vec<(u64, u32)>,
}

/// Positions of rows that match, in pairs.
#[derive(Default)]
pub struct MatchedRows {
    pub probed: Vec<u32>,
    pub indexed: Vec<u32>,
}

impl<'a> HashIndex<'a> {
    pub fn new(keys: &[ArrayRef], rows: usize, budget: &'a WorkBudget) -> Result<Self, QueryError> {
        let held = budget.hold(KeyChains::bytes(rows))?;
        Ok(Self { chains: KeyChains::new(keys, rows, budget)?, budget, _held: held })
    }

    pub fn probe(&self, keys: &[ArrayRef], rows: usize, found: &mut dyn FnMut(MatchedRows) -> Pushed) -> Pushed {
        self.chains.probe(keys, rows, self.budget, found)
    }
}

fn buckets_for(rows: usize) -> usize {
    (2 * rows).max(256).next_power_of_two()
}

impl KeyChains {
    /// Beside the keys.
    pub fn bytes(rows: usize) -> usize {
        buckets_for(rows) * size_of::<u32>() + rows * size_of::<(u64, u32)>()
    }

    pub fn new(keys: &[ArrayRef], rows: usize, budget: &WorkBudget) -> Result<Self, QueryError> {
        let keys: Vec<_> = keys.iter().map(with_one_zero).collect();
        let (entries, nulls) = (hashes(&keys, rows).into_iter().map(|hash| (hash, END)).collect(), nulls(&keys));
        let mut index = Self { keys, buckets: vec![END; buckets_for(rows)], entries };
        for row in (0..rows).rev() {
            budget.check_at(row)?;
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                let bucket = index.bucket(index.entries[row].0);
                index.entries[row].1 = std::mem::replace(&mut index.buckets[bucket], row as u32);
            }
        }
        Ok(index)
    }

    /// No key has more rows than this. At least one.
    pub fn most_equal(&self) -> usize {
        let mut hashes: Vec<u64> = self.entries.iter().map(|entry| entry.0).collect();
        hashes.sort_unstable();
        hashes.chunk_by(u64::eq).map(<[u64]>::len).max().unwrap_or(1)
    }

    #[inline]
    fn bucket(&self, hash: u64) -> usize {
        (hash >> (64 - self.buckets.len().trailing_zeros())) as usize
    }

    /// Gives `found` all matches of these keys, up to `BATCH_ROWS` at a time.
    pub fn probe(
        &self,
        keys: &[ArrayRef],
        rows: usize,
        budget: &WorkBudget,
        found: &mut dyn FnMut(MatchedRows) -> Pushed,
    ) -> Pushed {
        let keys: Vec<_> = keys.iter().map(with_one_zero).collect();
        let hashes = hashes(&keys, rows);
        // All rows take one step along their chains at a time. Without branches, their cache misses overlap.
        let (mut open, mut count) = (vec![(0, END); rows], 0);
        for (row, hash) in hashes.iter().enumerate() {
            open[count] = (row as u32, self.buckets[self.bucket(*hash)]);
            count += usize::from(open[count].1 != END);
        }
        open.truncate(count);
        if let Some(nulls) = nulls(&keys) {
            open.retain(|(row, _)| nulls.is_valid(*row as usize));
        }
        let mut matched = MatchedRows::default();
        while !open.is_empty() {
            budget.check()?;
            if matched.probed.len() + open.len() > BATCH_ROWS {
                found(self.verified(&keys, std::mem::take(&mut matched), budget)?)?;
            }
            self.step(&mut open, &hashes, &mut matched);
        }
        found(self.verified(&keys, matched, budget)?)
    }

    /// For each row the position of its first match, or null. It copies no keys, which is most of what `probe` costs for few rows.
    pub fn first_matches(&self, keys: &[ArrayRef], rows: usize) -> Result<UInt32Array, QueryError> {
        let keys: Vec<_> = keys.iter().map(with_one_zero).collect();
        let orders = keys.iter().zip(&self.keys).map(|(key, own)| make_comparator(key, own, SortOptions::default()));
        let orders = orders.collect::<Result<Vec<_>, _>>()?;
        // No chain has a row with a null.
        let first_match = |(row, hash): (usize, u64)| {
            let mut entry = self.buckets[self.bucket(hash)];
            while let Some((own, next)) = self.entries.get(entry as usize) {
                if *own == hash && orders.iter().all(|order| order(row, entry as usize).is_eq()) {
                    return Some(entry);
                }
                entry = *next;
            }
            None
        };
        Ok(hashes(&keys, rows).into_iter().enumerate().map(first_match).collect())
    }

    /// `open`: probed rows, each with the entry that it looks at next.
    fn step(&self, open: &mut Vec<(u32, u32)>, hashes: &[u64], MatchedRows { probed, indexed }: &mut MatchedRows) {
        let (mut matches, mut left) = (probed.len(), 0);
        probed.resize(matches + open.len(), 0);
        indexed.resize(matches + open.len(), 0);
        for place in 0..open.len() {
            let (row, entry) = open[place];
            let (hash, next) = self.entries[entry as usize];
            (probed[matches], indexed[matches], open[left]) = (row, entry, (row, next));
            matches += usize::from(hash == hashes[row as usize]);
            left += usize::from(next != END);
        }
        probed.truncate(matches);
        indexed.truncate(matches);
        open.truncate(left);
    }

    /// Drops pairs of which only the hashes are equal.
    fn verified(
        &self,
        keys: &[ArrayRef],
        mut matched: MatchedRows,
        budget: &WorkBudget,
    ) -> Result<MatchedRows, QueryError> {
        // If all other columns are equal, so are ints whose hashes are: `mix` loses nothing.
        let implied = keys.iter().position(|key| *key.data_type() == DataType::Int64);
        for column in (0..keys.len()).filter(|column| Some(*column) != implied) {
            let values = |of: &ArrayRef, rows: &[u32]| gather(of, &UInt32Array::from(rows.to_vec()), budget);
            let equal =
                cmp::eq(&values(&keys[column], &matched.probed)?, &values(&self.keys[column], &matched.indexed)?)?;
            if equal.true_count() < equal.len() {
                let pairs = equal.values().set_indices().map(|pair| (matched.probed[pair], matched.indexed[pair]));
                (matched.probed, matched.indexed) = pairs.unzip();
            }
        }
        Ok(matched)
    }
}

fn with_one_zero(values: &ArrayRef) -> ArrayRef {
    match values.as_primitive_opt::<Float64Type>() {
        Some(doubles) => Arc::new(doubles.unary::<_, Float64Type>(|value| value + 0.0)),
        None => values.clone(),
    }
}

fn nulls(keys: &[ArrayRef]) -> Option<NullBuffer> {
    let with_nulls = keys.iter().filter(|key| key.null_count() > 0);
    with_nulls.fold(None, |all, key| NullBuffer::union(all.as_ref(), key.nulls()))
}

/// Fibonacci hashing. With one argument fixed, it is a bijection of the other.
fn mix(hashes: &mut [u64], values: impl Iterator<Item = u64>) {
    for (hash, value) in hashes.iter_mut().zip(values) {
        *hash = (hash.rotate_left(32) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

fn hashes(keys: &[ArrayRef], rows: usize) -> Vec<u64> {
    let mut hashes = vec![0; rows];
    for key in keys {
        if let Some(ints) = key.as_primitive_opt::<Int64Type>() {
            mix(&mut hashes, ints.values().iter().map(|int| *int as u64));
        } else if let Some(texts) = key.as_string_opt::<i32>() {
            mix(&mut hashes, (0..rows).map(|row| xxh3_64(texts.value(row).as_bytes())));
        } else if let Some(wide) = key.as_primitive_opt::<Decimal256Type>() {
            mix(&mut hashes, wide.values().iter().map(|value| xxh3_64(&value.to_le_bytes())));
        } else {
            let mut all = Vec::new();
            codes::encode(key, &mut LongTexts::default(), &mut all);
            mix(&mut hashes, all.into_iter().map(|code| (code ^ (code >> 64)) as u64));
        }
    }
    hashes
}
