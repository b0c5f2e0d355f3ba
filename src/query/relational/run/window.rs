//! Computes window functions. Pure.
//!
//! Invariant: an aggregate over a frame equals that over a group of the same rows. Its cost does not grow with the size of the frame.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, UInt32Array};
use arrow::compute::{not, nullif};
use arrow::datatypes::{DataType, Float64Type, i256};
use holdfast_model::aggregate_call::Function;
use holdfast_model::exact_totals::{DoubleSum, SumOfSquares};

use super::aggregation::{Aggregation, note};
use super::batch::{LazyBatch, bytes_of, gather};
use super::call_state::number;
use super::frames::{WindowLayout, WindowPlace};
use super::sort::Sorter;
use super::workspace::{CollectedRows, Workspace, joined};
use crate::QueryError;
use crate::engine::accumulate::{Accumulator, overflow};
use crate::engine::codes;
use crate::engine::currencies::AmountRows;
use crate::engine::long_texts::LongTexts;
use crate::engine::order::{RowComparator, SortOrder, without_ties};
use crate::engine::sums::Sums;
use crate::engine::wide_totals::{WideTotal, WideTotals, scale_of, wide_reader};
use crate::note::AnswerNote;
use crate::relational::plan::{ALL_ROWS, GroupCall, GroupFunction, WindowBy, WindowCall, WindowFunction};

/// For each row, while one function is computed: positions, bounds and running sums.
const RANKING_BYTES: usize = 24;
const FRAME_BYTES: usize = 104;

/// Adds a column for each call.
pub fn apply<'a>(
    work: Workspace<'a>,
    mut all: CollectedRows<'a>,
    window: &'a WindowBy,
    notes: &mut Vec<AnswerNote>,
) -> Result<CollectedRows<'a>, QueryError> {
    let mut layout = None;
    for call in &window.calls {
        let (rows, _held) = (&mut all.rows.clone(), work.budget.hold(all.rows.len() * RANKING_BYTES)?);
        let values = match &call.function {
            WindowFunction::Aggregate(aggregate) if call.frame.is_partition() => {
                let mut groups =
                    Aggregation::new(work, &window.partition, &window.collations, std::slice::from_ref(aggregate));
                let ids = groups.for_all(rows, Aggregation::add)?;
                groups.finish(notes)?.rows.take(ids).column(call.output, work.budget)?
            }
            function => {
                let has_frames = matches!(function, WindowFunction::Aggregate(_) | WindowFunction::Nth { .. });
                work.budget.allows(if has_frames { rows.len() * FRAME_BYTES } else { 0 })?;
                let sorter = Sorter { work, order: &window.order, slice: ALL_ROWS, per: &window.partition };
                let layout = match &layout {
                    Some(layout) => layout,
                    None => layout.insert(WindowLayout::new(
                        sorter.sorted(rows, &window.collations)?,
                        &sorter.keys(rows)?,
                        work.budget,
                    )?),
                };
                SortedWindow { work, layout }.values(call, rows, notes)?
            }
        };
        all.held.add(bytes_of(&values))?;
        all.rows.add(call.output, values);
    }
    Ok(all)
}

struct SortedWindow<'a> {
    work: Workspace<'a>,
    layout: &'a WindowLayout<'a>,
}

impl SortedWindow<'_> {
    fn values(
        &self,
        call: &WindowCall,
        rows: &mut LazyBatch,
        notes: &mut Vec<AnswerNote>,
    ) -> Result<ArrayRef, QueryError> {
        let (layout, sorted, budget) = (self.layout, &self.layout.sorted.rows, self.work.budget);
        let from_one = |index: &dyn Fn(&WindowPlace<'_>) -> usize| -> Result<ArrayRef, QueryError> {
            Ok(Arc::new(Int64Array::from(layout.map(|at| index(at) as i64 + 1)?)))
        };
        let share = |later: i64, fewer: usize| -> Result<ArrayRef, QueryError> {
            let share = |at: &WindowPlace<'_>| {
                (at.peers_start(later) - at.partition.start) as f64 / (at.partition.len() - fewer).max(1) as f64
            };
            Ok(Arc::new(Float64Array::from(layout.map(share)?)))
        };
        match &call.function {
            WindowFunction::RowNumber => from_one(&|at| at.place - at.partition.start),
            WindowFunction::Rank => from_one(&|at| at.peers_start(0) - at.partition.start),
            WindowFunction::DenseRank => from_one(&|at| at.peer_group),
            WindowFunction::Ntile(tiles) => {
                from_one(&|at| tile(at.place - at.partition.start, at.partition.len(), *tiles))
            }
            WindowFunction::PercentRank => share(0, 1),
            WindowFunction::CumeDist => share(1, 0),
            WindowFunction::Shift { value, by, default } => {
                let both = rows.columns(&[*value, *default], budget)?;
                let _held = budget.hold(both.iter().map(bytes_of).sum())?;
                let positions = layout.map(|at| match at.place.checked_add_signed(*by as isize) {
                    Some(other) if at.partition.contains(&other) => sorted[other],
                    _ => sorted[at.place] + sorted.len() as u32,
                })?;
                gather(&joined(&both, both[0].data_type())?, &positions.into(), budget)
            }
            WindowFunction::Nth { value, place } => {
                let nth =
                    |mut frame: Range<u32>| if let Some(place) = place { frame.nth(*place) } else { frame.last() };
                let positions =
                    layout.frames(call.frame, rows)?.into_iter().map(|frame| Some(sorted[nth(frame)? as usize]));
                gather(&rows.column(*value, budget)?, &positions.collect(), budget)
            }
            WindowFunction::Aggregate(aggregate) => {
                self.aggregate(aggregate, &layout.frames(call.frame, rows)?, rows, notes)
            }
        }
    }

    /// The argument in the window's order; null where a row does not count.
    fn counted_values(&self, call: &GroupCall, rows: &LazyBatch) -> Result<ArrayRef, QueryError> {
        let data_type = call.argument.as_ref().map_or(&DataType::Boolean, |argument| argument.expr.data_type());
        self.work.in_batches(&rows.take(self.layout.sorted.rows.clone()), data_type, |batch| {
            let filter = call.filter.as_ref().map(|filter| self.work.holds(filter, batch)).transpose()?;
            let values = match &call.argument {
                Some(argument) => self.work.values_where(argument, batch, filter.as_ref())?,
                None => Arc::new(BooleanArray::from(vec![true; batch.len()])),
            };
            Ok(filter.map_or(Ok(values.clone()), |filter| nullif(&values, &not(&filter)?))?)
        })
    }

    fn aggregate(
        &self,
        call: &GroupCall,
        frames: &[Range<u32>],
        rows: &LazyBatch,
        notes: &mut Vec<AnswerNote>,
    ) -> Result<ArrayRef, QueryError> {
        let values = self.counted_values(call, rows)?;
        if let Some(check) = call.currencies {
            let sorted = |column| rows.take(self.layout.sorted.rows.clone()).column(column, self.work.budget);
            let currencies = check.currency.column().map(sorted).transpose()?;
            let amounts = AmountRows { amounts: values.as_ref(), currencies: currencies.as_deref(), filter: None };
            notes.extend(mixes_currencies(amounts, frames).then(|| check.currency.note()));
        }
        let function = match call.function {
            GroupFunction::Plain(function) => function,
            GroupFunction::Dispersion(wanted) => {
                let add = |total: &mut SumOfSquares, row, weight| total.add(number(&values, row), weight);
                return self.sliding(&values, frames, add, |total| total.result(wanted, scale_of(values.data_type())));
            }
            _ => unreachable!("the others are of whole partitions"),
        };
        if matches!(function, Function::Min | Function::Max) {
            return self.extremes(&without_ties(values, function == Function::Max, call.collation()), frames);
        }
        let counts: Vec<i64> = sums_of(frames, |row| i64::from(values.is_valid(row))).collect();
        notes.extend(note(call, counts.iter().copied().max().unwrap_or(0)));
        if function == Function::Count {
            return Ok(Arc::new(Int64Array::from(counts)));
        }
        if let Some(doubles) = values.as_primitive_opt::<Float64Type>() {
            let add = |sum: &mut DoubleSum, row, weight| sum.add(doubles.value(row), weight);
            return self.sliding(&values, frames, add, |sum| sum.result(function == Function::Avg));
        }
        let value = wide_reader(&values);
        let sums = sums_of(frames, |row| if values.is_valid(row) { value(row) } else { i256::ZERO });
        self.work.budget.check()?;
        let output = &self.work.columns[call.output].data_type;
        if matches!(output, DataType::Decimal256(..)) {
            let totals = sums.zip(counts).map(|(value, count)| WideTotal { value, count }).collect();
            return WideTotals::new(function, values.data_type(), totals).finish(output);
        }
        let sums = sums.map(|sum| sum.to_i128().ok_or_else(overflow)).collect::<Result<_, _>>()?;
        let accumulator = Accumulator::new(function, Some(values.data_type()), output);
        accumulator.with_sums(Sums { sums, counts }).finish(frames.len())
    }

    /// Moves one exact total from frame to frame. `add` gets a place in `values`, and −1 to take that value back.
    fn sliding<T: Default>(
        &self,
        values: &ArrayRef,
        frames: &[Range<u32>],
        add: impl Fn(&mut T, usize, i64),
        result: impl Fn(&T) -> Option<f64>,
    ) -> Result<ArrayRef, QueryError> {
        let (mut total, mut last, mut results) = (T::default(), &(0..0), vec![None; frames.len()]);
        for row in &self.layout.sorted.rows {
            self.work.budget.check()?;
            let frame = &frames[*row as usize];
            for (from, to) in [(last.end, frame.end), (frame.start, last.start)] {
                for place in from.min(to) as usize..from.max(to) as usize {
                    self.work.budget.check_at(place)?;
                    if values.is_valid(place) {
                        add(&mut total, place, if from < to { 1 } else { -1 });
                    }
                }
            }
            (results[*row as usize], last) = (result(&total), frame);
        }
        Ok(Arc::new(Float64Array::from(results)))
    }

    /// By a segment tree, whose nodes hold the place of the best value below them.
    fn extremes(&self, keys: &[(ArrayRef, SortOrder)], frames: &[Range<u32>]) -> Result<ArrayRef, QueryError> {
        let (order, count) = (RowComparator::new(keys), frames.len());
        let better = |one: u32, other: u32| if order.compare(one, other).is_le() { one } else { other };
        let mut tree: Vec<u32> = (0..count as u32).chain(0..count as u32).collect();
        (1..count).rev().for_each(|node| tree[node] = better(tree[2 * node], tree[2 * node + 1]));
        let best = |(row, frame): (usize, &Range<u32>)| {
            let (mut from, mut to, mut best) = (count + frame.start as usize, count + frame.end as usize, frame.start);
            while from < to {
                best = better(better(best, tree[from]), tree[to - 1]);
                (from, to) = (from.div_ceil(2), to / 2);
            }
            self.work.budget.check_at(row).map(|()| (!frame.is_empty()).then_some(best))
        };
        let positions: UInt32Array = frames.iter().enumerate().map(best).collect::<Result<_, _>>()?;
        gather(&keys[0].0, &positions, self.work.budget)
    }
}

/// Has any frame amounts in several currencies? The rows are in the window's order.
fn mixes_currencies(rows: AmountRows<'_>, frames: &[Range<u32>]) -> bool {
    let counts = rows.counted();
    let Some(currencies) = rows.currencies else { return (0..frames.len()).any(counts) };
    let mut codes = Vec::new();
    codes::encode(currencies, &mut LongTexts::default(), &mut codes);
    // For each end of a frame, the first start from which on there is only one currency.
    let (mut starts, mut start, mut last) = (vec![0], 0, None);
    for row in 0..frames.len() {
        if counts(row)
            && let Some(earlier) = last.replace(row)
            && codes[earlier] != codes[row]
        {
            start = earlier as u32 + 1;
        }
        starts.push(start);
    }
    frames.iter().any(|frame| frame.start < starts[frame.end as usize])
}

/// For each frame the sum of its values, as a difference of running sums.
fn sums_of<T>(frames: &[Range<u32>], value: impl Fn(usize) -> T) -> impl Iterator<Item = T>
where
    T: Copy + Default + std::ops::Add<Output = T> + std::ops::Sub<Output = T>,
{
    let mut running = vec![T::default(); frames.len() + 1];
    (0..frames.len()).for_each(|place| running[place + 1] = running[place] + value(place));
    frames.iter().map(move |frame| running[frame.end as usize] - running[frame.start as usize])
}

/// From 0 on. If the rows do not divide evenly, the first tiles have one more.
fn tile(row: usize, rows: usize, tiles: usize) -> usize {
    let (size, larger) = (rows / tiles, rows % tiles);
    if row < larger * (size + 1) { row / (size + 1) } else { (row - larger) / size }
}
