//! What the name of a file of rows tells of them, so that a reader rules it out without opening it. Pure.
//!
//! Format: `.t6_<first>_<last>` has the times in column 6, in its unit; so no time zone matters. `.k1_<mask>` has one of 128 bits for each
//! partition key in column 1. It is left out if all are set. Times and mask are hexadecimal, in two's complement.
//!
//! Invariant: what a name does not tell may be in the file. It shows no key, since answers to any merchant may name a file.

use std::ops::RangeInclusive;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::{max, min};
use arrow::datatypes::{Date32Type, Int64Type, TimestampMicrosecondType};
use holdfast_model::id::{Key, KeyValue};
use holdfast_model::schema::Table;
use xxhash_rust::xxh3::xxh3_64;

/// The rows that a reader asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AskedBounds {
    /// As `times_of` gives them. `None`: any, and rows without a time.
    times: Option<RangeInclusive<i64>>,
    keys: u128,
}

impl AskedBounds {
    /// `None`: all.
    pub fn new(times: Option<RangeInclusive<i64>>, keys: Option<&[Key]>) -> Self {
        Self { times, keys: keys.map_or(u128::MAX, |keys| mask(keys.iter().map(Key::value))) }
    }

    pub fn may_be_in(&self, table: &Table, file: &str) -> bool {
        let overlaps = |asked: &RangeInclusive<i64>| {
            let time = |digits| u64::from_str_radix(digits, 16).ok().map(u64::cast_signed);
            let (first, last) = field(file, 't', table.time)?.split_once('_')?;
            Some(time(first)?.max(*asked.start()) <= time(last)?.min(*asked.end()))
        };
        let keys = || u128::from_str_radix(field(file, 'k', table.partition_by)?, 16).ok();
        self.times.as_ref().and_then(overlaps) != Some(false) && keys().is_none_or(|keys| keys & self.keys != 0)
    }
}

fn field(file: &str, letter: char, column: usize) -> Option<&str> {
    let (number, value) =
        file.rsplit('/').next()?.split('.').find_map(|it| it.strip_prefix(letter)?.split_once('_'))?;
    (number.parse() == Ok(column)).then_some(value)
}

/// For the name of a file with these rows.
pub fn describe(table: &Table, rows: &RecordBatch) -> String {
    let (times, keys) = (times_of(rows.column(table.time)), rows.column(table.partition_by));
    // An empty range, if no row has a time.
    let (first, last) = min(&times).zip(max(&times)).unwrap_or((1, 0));
    let keys = match keys.as_primitive_opt::<Int64Type>() {
        Some(keys) => mask(keys.values().iter().copied().map(KeyValue::Int)),
        None => mask(keys.as_string::<i32>().iter().flatten().map(KeyValue::Text)),
    };
    let keys = if keys == u128::MAX { String::new() } else { format!(".k{}_{keys:x}", table.partition_by) };
    format!(".t{}_{first:x}_{last:x}{keys}", table.time)
}

/// Without a key's tag, so that the bit has nothing to do with the hash that chose its partition.
fn mask<'a>(keys: impl Iterator<Item = KeyValue<'a>>) -> u128 {
    let hashes = keys.map(|key| match key {
        KeyValue::Int(key) => xxh3_64(&key.to_le_bytes()),
        KeyValue::Text(key) => xxh3_64(key.as_bytes()),
    });
    hashes.fold(0, |mask, hash| mask | (1 << (hash % 128)))
}

/// Days for a column of dates, else Unix microseconds.
pub fn times_of(column: &ArrayRef) -> Int64Array {
    match column.as_primitive_opt::<Date32Type>() {
        Some(days) => days.unary(i64::from),
        None => column.as_primitive::<TimestampMicrosecondType>().reinterpret_cast(),
    }
}
