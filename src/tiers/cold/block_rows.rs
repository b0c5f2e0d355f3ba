//! Rows of many blocks in one batch, sorted by day and partition key. Pure.
//!
//! Invariant: the rows of a block stand together. Blocks are in order, each there once.

use std::cmp::Ordering;
use std::ops::Range;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Int64Type, SchemaRef, TimestampMicrosecondType};
use arrow::error::ArrowError;
use holdfast_model::block::Day;
use holdfast_model::codec::CodecError;
use holdfast_model::id::Key;
use holdfast_model::window::{Calendar, WindowKind};

use super::BlockPlace;

/// Fewer rows are not worth another file.
const LOADED_ROWS: usize = 1_024;
/// So large a part of the days that a write adds is expected to change again.
const TAIL_PART: Day = 4;

/// A block's rows within a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockRun {
    pub place: BlockPlace,
    pub rows: Range<usize>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SortedBlocks {
    pub rows: RecordBatch,
    pub runs: Vec<BlockRun>,
}

/// Finds the blocks in rows of a metric table. `rows` has at least its first two columns: the window's start and the partition key.
pub fn find_runs(rows: &RecordBatch, calendar: &Calendar) -> Result<Vec<BlockRun>, CodecError> {
    let malformed = || CodecError::malformed("rows of results", "they have no window and partition key");
    let starts = rows.column(0).as_primitive_opt::<TimestampMicrosecondType>().ok_or_else(malformed)?.values();
    let keys = rows.column(1);
    // Rows without a partition key are never counted.
    if keys.null_count() > 0 {
        return Err(malformed());
    }
    match keys.data_type() {
        DataType::Int64 => {
            let keys = keys.as_primitive::<Int64Type>().values();
            Ok(runs_of(starts, calendar, |one, two| keys[one] == keys[two], |row| Key::int(keys[row])))
        }
        DataType::Utf8 => {
            let keys = keys.as_string::<i32>();
            let is_same = |one, two| keys.value(one) == keys.value(two);
            Ok(runs_of(starts, calendar, is_same, |row| Key::text(keys.value(row))))
        }
        _ => Err(malformed()),
    }
}

fn runs_of(
    starts: &[i64],
    calendar: &Calendar,
    is_same_key: impl Fn(usize, usize) -> bool,
    key: impl Fn(usize) -> Key,
) -> Vec<BlockRun> {
    let mut runs: Vec<BlockRun> = Vec::new();
    let (mut day, mut within) = (Day::MIN, 0..0);
    for (row, start_us) in starts.iter().enumerate() {
        let is_same_day = within.contains(start_us);
        if !is_same_day {
            day = calendar.day_of(*start_us);
            within = calendar.window_start(WindowKind::Day, *start_us)..calendar.window_end(WindowKind::Day, *start_us);
        }
        match runs.last_mut() {
            Some(run) if (is_same_day || run.place.0 == day) && is_same_key(row - 1, row) => run.rows.end = row + 1,
            _ => runs.push(BlockRun { place: (day, key(row)), rows: row..row + 1 }),
        }
    }
    runs
}

impl SortedBlocks {
    pub fn new(rows: RecordBatch, calendar: &Calendar) -> Result<Self, CodecError> {
        let runs = find_runs(&rows, calendar)?;
        if runs.windows(2).all(|pair| pair[0].place < pair[1].place) {
            return Ok(Self { rows, runs });
        }
        Err(CodecError::malformed("rows of results", "blocks are out of order"))
    }

    pub fn first(&self) -> Option<&BlockPlace> {
        self.runs.first().map(|run| &run.place)
    }

    pub fn last(&self) -> Option<&BlockPlace> {
        self.runs.last().map(|run| &run.place)
    }

    /// The blocks with these numbers.
    pub fn slice(&self, runs: Range<usize>) -> Self {
        let Some((first, last)) = self.runs[runs.clone()].first().zip(self.runs[runs.clone()].last()) else {
            return Self { rows: self.rows.slice(0, 0), runs: Vec::new() };
        };
        let (from, to) = (first.rows.start, last.rows.end);
        let moved =
            |run: &BlockRun| BlockRun { place: run.place.clone(), rows: run.rows.start - from..run.rows.end - from };
        Self { rows: self.rows.slice(from, to - from), runs: self.runs[runs].iter().map(moved).collect() }
    }

    /// These blocks with those of `new` in their place, and without `removed`, which is in order.
    pub fn replaced(&self, new: &Self, removed: &[BlockPlace]) -> Result<Self, ArrowError> {
        let mut merged = Merged::new([&self.rows, &new.rows]);
        let (mut old, mut new) = (self.runs.iter().peekable(), new.runs.iter().peekable());
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.place.cmp(&new.place),
            };
            if order.is_le()
                && let Some(run) = old.next()
                && order.is_lt()
                && removed.binary_search(&run.place).is_err()
            {
                merged.add(0, run);
            }
            if order.is_ge()
                && let Some(run) = new.next()
            {
                merged.add(1, run);
            }
        }
        merged.finish(&self.rows.schema())
    }

    /// For `old` with `new` in it. If a load goes forward in time, its next write changes the last days again. So they get a file of
    /// their own, and the others are not written twice.
    pub fn with_tail(self, old: &Self, new: &Self) -> Vec<Self> {
        let Some(((from, _), (to, _))) = old.last().or(new.first()).zip(new.last()) else { return vec![self] };
        if to - from < TAIL_PART || new.rows.num_rows() < LOADED_ROWS {
            return vec![self];
        }
        let tail = self.runs.partition_point(|run| run.place.0 <= to - (to - from) / TAIL_PART);
        vec![self.slice(0..tail), self.slice(tail..self.runs.len())]
    }

    /// Days that have changed will likely change again, by sales and returns. So they get files of their own, cut after about
    /// `piece_rows`, and the next change rewrites only those. `changed` is in order.
    pub fn around(self, changed: &[BlockPlace], piece_rows: usize) -> Vec<Self> {
        let starts = self.piece_starts(piece_rows);
        let is_changed = |piece: usize| {
            let place_of = |start: &usize| changed.partition_point(|place| *place < self.runs[*start].place);
            let from = if piece == 0 { 0 } else { place_of(&starts[piece]) };
            from < starts.get(piece + 1).map_or(changed.len(), place_of)
        };
        let mut cuts: Vec<_> =
            (1..starts.len()).filter(|it| is_changed(*it) != is_changed(it - 1)).map(|it| starts[it]).collect();
        // A rest must be worth its file.
        cuts.retain(|cut| self.rows.num_rows() - self.runs[*cut].rows.start >= piece_rows / 2);
        self.cut_at(&cuts)
    }

    /// Cuts between blocks, so that a part has about `most` rows at most.
    pub fn cut(self, most: usize) -> Vec<Self> {
        let starts = self.piece_starts(most);
        self.cut_at(&starts[1..])
    }

    /// The first block of each piece of about `most` rows.
    fn piece_starts(&self, most: usize) -> Vec<usize> {
        let mut starts = vec![0];
        let mut from = 0;
        for (number, run) in self.runs.iter().enumerate() {
            if number > from && run.rows.end - self.runs[from].rows.start > most {
                starts.push(number);
                from = number;
            }
        }
        starts
    }

    /// Before the blocks with these numbers.
    fn cut_at(self, cuts: &[usize]) -> Vec<Self> {
        if cuts.is_empty() {
            return Vec::from_iter((!self.runs.is_empty()).then_some(self));
        }
        let ends = cuts.iter().copied().chain([self.runs.len()]);
        [0].iter().chain(cuts).zip(ends).map(|(from, to)| self.slice(*from..to)).collect()
    }
}

/// Blocks from two batches, in their new order.
struct Merged<'a> {
    batches: [&'a RecordBatch; 2],
    /// Batch and rows; neighbours in a batch are one.
    parts: Vec<(usize, Range<usize>)>,
    runs: Vec<BlockRun>,
    count: usize,
}

impl<'a> Merged<'a> {
    fn new(batches: [&'a RecordBatch; 2]) -> Self {
        Self { batches, parts: Vec::new(), runs: Vec::new(), count: 0 }
    }

    fn add(&mut self, batch: usize, run: &BlockRun) {
        match self.parts.last_mut() {
            Some((last, rows)) if *last == batch && rows.end == run.rows.start => rows.end = run.rows.end,
            _ => self.parts.push((batch, run.rows.clone())),
        }
        let end = self.count + run.rows.len();
        self.runs.push(BlockRun { place: run.place.clone(), rows: self.count..end });
        self.count = end;
    }

    fn finish(self, schema: &SchemaRef) -> Result<SortedBlocks, ArrowError> {
        let slices: Vec<RecordBatch> =
            self.parts.iter().map(|(batch, rows)| self.batches[*batch].slice(rows.start, rows.len())).collect();
        Ok(SortedBlocks { rows: concat_batches(schema, &slices)?, runs: self.runs })
    }
}

#[cfg(test)]
#[path = "block_rows_tests.rs"]
mod tests;
