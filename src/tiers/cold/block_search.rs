//! Finds blocks among the sorted rows of a file, by binary search. Pure.
//!
//! Invariant: exactly the rows of the wanted blocks are found, in their order.

use std::cmp::Ordering;
use std::ops::{Range, RangeInclusive};

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use holdfast_model::block::Day;
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Key, KeyValue};
use holdfast_model::window::Calendar;

use super::BlockPlace;

/// Which rows of a file to read.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub days: &'a RangeInclusive<Day>,
    /// In order, each once; `None`: all.
    pub keys: Option<&'a [Key]>,
    /// In order.
    pub left_out: &'a [BlockPlace],
}

impl Wanted<'_> {
    /// Are all blocks from `first` to `last` wanted?
    pub fn has_all(&self, first: &BlockPlace, last: &BlockPlace) -> bool {
        let next_left_out = self.left_out.get(self.left_out.partition_point(|place| place < first));
        let has_days = self.days.contains(&first.0) && self.days.contains(&last.0);
        self.keys.is_none() && has_days && next_left_out.is_none_or(|place| place > last)
    }

    /// The wanted rows, as few ranges. The columns are a file's first two.
    pub fn find(
        &self,
        starts: &dyn Array,
        keys: &dyn Array,
        calendar: &Calendar,
    ) -> Result<Vec<Range<usize>>, CodecError> {
        let malformed = || CodecError::malformed("rows of results", "they have no window and partition key");
        let starts = starts.as_primitive_opt::<TimestampMicrosecondType>().ok_or_else(malformed)?.values();
        let (ints, texts) = (keys.as_primitive_opt::<Int64Type>(), keys.as_string_opt::<i32>());
        if keys.null_count() > 0 || (ints.is_none() && texts.is_none()) {
            return Err(malformed());
        }
        let block = |within: Range<usize>, key: &Key| match (key.value(), ints, texts) {
            (KeyValue::Int(key), Some(ints), _) => equal_rows(within, |row| ints.value(row).cmp(&key)),
            (KeyValue::Text(key), _, Some(texts)) => equal_rows(within, |row| texts.value(row).cmp(key)),
            _ => within.start..within.start,
        };
        // A small partition has years in one file, and other days must cost nothing.
        let starts = &starts[..starts.partition_point(|start_us| calendar.day_of(*start_us) <= *self.days.end())];
        let mut from = starts.partition_point(|start_us| calendar.day_of(*start_us) < *self.days.start());
        let mut found = Vec::new();
        while let Some(start_us) = starts.get(from) {
            let day = calendar.day_of(*start_us);
            let end_us = calendar.day_start(day.saturating_add(1));
            let end = first_that_is_not(from + 1..starts.len(), |row| starts[row] < end_us || end_us == i64::MAX);
            let left_out = &self.left_out[self.left_out.partition_point(|place| place.0 < day)..];
            let left_out = &left_out[..left_out.partition_point(|place| place.0 == day)];
            match self.keys {
                Some(keys) => {
                    let is_wanted = |key: &&Key| left_out.binary_search_by(|place| place.1.cmp(key)).is_err();
                    keys.iter().filter(is_wanted).for_each(|key| add(&mut found, block(from..end, key)));
                }
                None => {
                    for (_, key) in left_out {
                        let skipped = block(from..end, key);
                        add(&mut found, from..skipped.start);
                        from = skipped.end;
                    }
                    add(&mut found, from..end);
                }
            }
            from = end;
        }
        Ok(found)
    }
}

fn add(found: &mut Vec<Range<usize>>, rows: Range<usize>) {
    match found.last_mut() {
        _ if rows.is_empty() => {}
        Some(last) if last.end == rows.start => last.end = rows.end,
        _ => found.push(rows),
    }
}

fn equal_rows(within: Range<usize>, order: impl Fn(usize) -> Ordering) -> Range<usize> {
    let first = first_that_is_not(within.clone(), |row| order(row).is_lt());
    first..first_that_is_not(first..within.end, |row| order(row).is_eq())
}

fn first_that_is_not(mut rows: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while !rows.is_empty() {
        let middle = rows.start.midpoint(rows.end);
        rows = if is_before(middle) { middle + 1..rows.end } else { rows.start..middle };
    }
    rows.start
}
