//! Aggregate states with one slot per group. They support retractions: a row of weight −1 undoes one of weight +1.
//!
//! Invariant: a known result depends on the weighted rows that were given, never on their order. Decimal sums are exact modulo
//! 2^128: 28-digit arguments cannot overflow below 10^10 rows.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Int64Array, PrimitiveArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Float64Type, Int64Type};
use serde::{Deserialize, Serialize};

use super::aggregate_values::ValuesState;
use super::exact_totals::{DoubleSum, ExactTotals};
use super::growth::grow_to;
use super::metric::Function;

/// What a state keeps. Functions of the same kind, argument and filter share one state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AggregateKind {
    Count,
    Sum,
    Values,
}

impl AggregateKind {
    pub fn of(function: Function) -> Self {
        match function {
            Function::Count => Self::Count,
            Function::Sum | Function::Avg => Self::Sum,
            Function::Min | Function::Max | Function::CountDistinct => Self::Values,
        }
    }
}

/// How many candidates a min or max has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Supply {
    Enough,
    Low,
    /// The extreme is unknown, and its result is null.
    UsedUp,
}

/// The rows of one batch for one state: row `i` goes to `slots[i]`.
#[derive(Debug, Clone, Copy)]
pub struct Update<'a> {
    pub slots: &'a [u32],
    /// `None` for `count(*)`; null values do not count.
    pub values: Option<&'a ArrayRef>,
    /// `None`: every row weighs +1.
    pub weights: Option<&'a [i64]>,
    /// Rows where it is false or null do not count.
    pub mask: Option<&'a BooleanArray>,
}

impl Update<'_> {
    /// Which rows count; `None`: all.
    fn counted(&self) -> Option<BooleanBuffer> {
        let present = self.values.and_then(|values| values.nulls()).map(NullBuffer::inner);
        let passed = self.mask.map(|mask| match mask.nulls() {
            Some(known) => mask.values() & known.inner(),
            None => mask.values().clone(),
        });
        match (present, passed) {
            (Some(present), Some(passed)) => Some(present & &passed),
            (Some(present), None) => Some(present.clone()),
            (None, passed) => passed,
        }
    }

    /// Calls `add(row, slot, weight)` for each row that counts. Inlined, so that the usual case (all rows, weight +1)
    /// is a loop without branches.
    #[inline(always)]
    pub(super) fn each(&self, mut add: impl FnMut(usize, usize, i64)) {
        let rows = self.slots.iter().map(|slot| *slot as usize).enumerate();
        match (self.counted(), self.weights) {
            (None, None) => rows.for_each(|(row, slot)| add(row, slot, 1)),
            (None, Some(weights)) => rows.zip(weights).for_each(|((row, slot), weight)| add(row, slot, *weight)),
            (Some(counted), weights) => {
                for row in counted.set_indices() {
                    add(row, self.slots[row] as usize, weights.map_or(1, |weights| weights[row]));
                }
            }
        }
    }
}

/// A sum and the total weight of its rows. Packed: millions of groups hold one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C, packed(8))]
struct Sum {
    sum: i128,
    count: i64,
}

/// Sums of every slot, in units of 10^−scale.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct SumState {
    scale: i8,
    sums: Vec<Sum>,
}

/// One aggregate of every slot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AggregateStates(Form);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Form {
    Count(Vec<i64>),
    Sum(SumState),
    Values(ValuesState),
    /// Snapshots store the number of a form, so new ones come last.
    DoubleSum(ExactTotals<DoubleSum>),
}

impl AggregateStates {
    /// `argument`: the type of the values, `None` for `count(*)`.
    pub fn new(kind: AggregateKind, argument: Option<&DataType>) -> Self {
        Self(match kind {
            AggregateKind::Count => Form::Count(Vec::new()),
            AggregateKind::Sum if argument == Some(&DataType::Float64) => Form::DoubleSum(ExactTotals::default()),
            AggregateKind::Sum => Form::Sum(SumState {
                scale: match argument {
                    Some(DataType::Decimal128(_, scale)) => *scale,
                    _ => 0,
                },
                sums: Vec::new(),
            }),
            AggregateKind::Values => {
                Form::Values(ValuesState::new(argument.expect("min, max and distinct have an argument")))
            }
        })
    }

    /// Makes room for `slots` slots; new ones are vacant.
    pub fn grow(&mut self, slots: usize) {
        match &mut self.0 {
            Form::Count(counts) => grow_to(counts, slots),
            Form::Sum(state) => grow_to(&mut state.sums, slots),
            Form::Values(values) => values.grow(slots),
            Form::DoubleSum(sums) => sums.grow(slots),
        }
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Count(counts) => counts.len(),
            Form::Sum(state) => state.sums.len(),
            Form::Values(values) => values.len(),
            Form::DoubleSum(sums) => sums.all().len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn update(&mut self, update: Update<'_>) {
        match &mut self.0 {
            Form::Count(counts) => update.each(|_, slot, weight| counts[slot] += weight),
            Form::Sum(state) => state.update(update),
            Form::Values(values) => values.update(update),
            Form::DoubleSum(sums) => {
                let values = update.values.expect("a sum has an argument").as_primitive::<Float64Type>().values();
                update.each(|row, slot, weight| sums.change(slot, |sum| sum.add(values[row], weight)));
            }
        }
    }

    /// The results of `slots`, as `function` sees them and of the type `output`.
    pub fn output(&self, function: Function, slots: &[u32], output: &DataType) -> ArrayRef {
        match &self.0 {
            Form::Count(counts) => {
                Arc::new(Int64Array::from_iter_values(slots.iter().map(|slot| counts[*slot as usize])))
            }
            Form::Sum(state) => state.output(function, slots, output),
            Form::Values(values) => values.output(function, slots, output),
            Form::DoubleSum(sums) => {
                let results = slots.iter().map(|slot| sums.all()[*slot as usize].result(function == Function::Avg));
                Arc::new(column::<Float64Type>(results))
            }
        }
    }

    /// Does the slot hold what a new slot holds? Only then may another group reuse it.
    pub fn is_vacant(&self, slot: u32) -> bool {
        let slot = slot as usize;
        match &self.0 {
            Form::Count(counts) => counts[slot] == 0,
            Form::Sum(state) => state.sums[slot] == Sum::default(),
            Form::Values(values) => values.is_vacant(slot),
            Form::DoubleSum(sums) => sums.all()[slot] == DoubleSum::default(),
        }
    }

    /// Takes everything out of a slot.
    pub fn clear(&mut self, slot: u32) {
        let slot = slot as usize;
        match &mut self.0 {
            Form::Count(counts) => counts[slot] = 0,
            Form::Sum(state) => state.sums[slot] = Sum::default(),
            Form::Values(values) => values.clear(slot),
            Form::DoubleSum(sums) => sums.change(slot, |sum| *sum = DoubleSum::default()),
        }
    }

    /// The states of these slots, in this order. `places`: the number of a state among `all`, and its slot.
    pub fn gather(all: &[&Self], places: &[(usize, usize)]) -> Self {
        let of = |number: usize| &all[number].0;
        Self(match of(0) {
            Form::Count(_) => Form::Count(picked(places, |(number, slot)| match of(number) {
                Form::Count(counts) => counts[slot],
                _ => panic!("{MIXED}"),
            })),
            Form::Sum(SumState { scale, .. }) => {
                let sums = picked(places, |(number, slot)| match of(number) {
                    Form::Sum(state) => state.sums[slot],
                    _ => panic!("{MIXED}"),
                });
                Form::Sum(SumState { scale: *scale, sums })
            }
            Form::Values(_) => {
                let all: Vec<&ValuesState> = all
                    .iter()
                    .map(|one| if let Form::Values(values) = &one.0 { values } else { panic!("{MIXED}") })
                    .collect();
                Form::Values(ValuesState::gather(&all, places))
            }
            Form::DoubleSum(_) => {
                Form::DoubleSum(ExactTotals::new(picked(places, |(number, slot)| match of(number) {
                    Form::DoubleSum(sums) => sums.all()[slot].clone(),
                    _ => panic!("{MIXED}"),
                })))
            }
        })
    }

    /// Adds the state of each slot of `other` to that of the slot given for it.
    pub fn add(&mut self, given: &[u32], other: &Self) {
        let slots = given.iter().map(|slot| *slot as usize);
        match (&mut self.0, &other.0) {
            (Form::Count(counts), Form::Count(others)) => {
                slots.zip(others).for_each(|(slot, other)| counts[slot] += other);
            }
            (Form::Sum(state), Form::Sum(others)) => slots.zip(&others.sums).for_each(|(slot, other)| {
                let sum = &mut state.sums[slot];
                sum.sum = sum.sum.wrapping_add(other.sum);
                sum.count += other.count;
            }),
            (Form::Values(values), Form::Values(others)) => values.add(slots, others),
            (Form::DoubleSum(sums), Form::DoubleSum(others)) => sums.merge(others, given),
            _ => panic!("{MIXED}"),
        }
    }

    /// For a state that serves only these `functions`, min or max. Large slots that have changed keep only candidates, at `least` so
    /// many, if they `may_discard` the rest. Gives all slots that have not enough.
    pub fn review(
        &mut self,
        functions: &[Function],
        least: u32,
        may_discard: &dyn Fn(u32) -> bool,
    ) -> Vec<(u32, Supply)> {
        match &mut self.0 {
            Form::Values(values) => values.review(functions, least, may_discard),
            _ => Vec::new(),
        }
    }

    /// Each given slot gets its discarded values back, if the slot of `whole` for it has counted the same values.
    pub fn refill(&mut self, given: &[u32], whole: &Self) {
        if let (Form::Values(values), Form::Values(whole)) = (&mut self.0, &whole.0) {
            values.refill(given, whole);
        }
    }

    /// Is `other` a state of the same kind and type? A saved state may be of another.
    pub fn is_like(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Form::Count(_), Form::Count(_)) | (Form::DoubleSum(_), Form::DoubleSum(_)) => true,
            (Form::Sum(one), Form::Sum(two)) => one.scale == two.scale,
            (Form::Values(one), Form::Values(two)) => one.is_like(two),
            _ => false,
        }
    }

    /// An estimate of the memory held.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Form::Count(counts) => counts.capacity() * size_of::<i64>(),
            Form::Sum(state) => state.sums.capacity() * size_of::<Sum>(),
            Form::Values(values) => values.bytes(),
            Form::DoubleSum(sums) => sums.bytes(),
        }
    }
}

/// States of one aggregate have one form.
const MIXED: &str = "states of different aggregates do not go together";

fn picked<T>(places: &[(usize, usize)], value: impl Fn((usize, usize)) -> T) -> Vec<T> {
    places.iter().map(|place| value(*place)).collect()
}

impl SumState {
    fn update(&mut self, update: Update<'_>) {
        let values = update.values.expect("a sum has an argument");
        let sums = &mut self.sums;
        let mut add = |slot: usize, value: i128, weight: i64| {
            let sum = &mut sums[slot];
            sum.sum = sum.sum.wrapping_add(value.wrapping_mul(i128::from(weight)));
            sum.count += weight;
        };
        match values.data_type() {
            DataType::Int64 => {
                let values = values.as_primitive::<Int64Type>().values();
                update.each(|row, slot, weight| add(slot, i128::from(values[row]), weight));
            }
            DataType::Decimal128(..) => {
                let values = values.as_primitive::<Decimal128Type>().values();
                update.each(|row, slot, weight| add(slot, values[row], weight));
            }
            other => panic!("a sum of {other} is refused where metrics are checked"),
        }
    }

    fn output(&self, function: Function, slots: &[u32], output: &DataType) -> ArrayRef {
        let DataType::Decimal128(precision, scale) = output else { panic!("sums and averages are decimals: {output}") };
        let digits = u32::try_from(scale - self.scale).expect("results have at least the scale of their argument");
        let sums = slots.iter().map(|slot| self.sums[*slot as usize]);
        let factor = 10_i128.pow(digits);
        let results: Decimal128Array = match function {
            Function::Avg => column(sums.map(|sum| average(sum.sum, sum.count, digits))),
            _ => column(sums.map(|sum| (sum.count != 0).then(|| sum.sum.wrapping_mul(factor)))),
        };
        Arc::new(results.with_precision_and_scale(*precision, *scale).expect("the type was checked with the metric"))
    }
}

/// As `collect`, but a value that is not null costs no work on a bitmap.
#[inline]
pub fn column<T: ArrowPrimitiveType>(values: impl ExactSizeIterator<Item = Option<T::Native>>) -> PrimitiveArray<T> {
    let (len, mut valid) = (values.len(), None);
    let mut null = |row: usize| {
        valid.get_or_insert_with(|| vec![true; len])[row] = false;
        T::Native::default()
    };
    let values: Vec<_> = values.enumerate().map(|(row, value)| value.unwrap_or_else(|| null(row))).collect();
    PrimitiveArray::new(values.into(), valid.map(NullBuffer::from))
}

/// `sum / count` with `digits` more decimal digits, rounded half away from zero. `None` without rows, or if it does not fit.
#[inline]
fn average(sum: i128, count: i64, digits: u32) -> Option<i128> {
    let in_one_word = || {
        let (sum, count) = (u64::try_from(sum).ok()?, u64::try_from(count).ok()?);
        sum.checked_mul(10_u64.checked_pow(digits)?)?.checked_add(count / 2)?.checked_div(count)
    };
    in_one_word().map(i128::from).or_else(|| long_average(sum, count, digits))
}

/// By long division, since `sum × 10^digits` need not fit.
fn long_average(sum: i128, count: i64, digits: u32) -> Option<i128> {
    let (dividend, divisor) = (sum.unsigned_abs(), u128::from(count.unsigned_abs()));
    let mut quotient = dividend.checked_div(divisor)?;
    let mut rest = dividend % divisor;
    for _ in 0..digits {
        quotient = quotient.checked_mul(10)?.checked_add(rest * 10 / divisor)?;
        rest = rest * 10 % divisor;
    }
    if rest * 2 >= divisor {
        quotient += 1;
    }
    let magnitude = i128::try_from(quotient).ok()?;
    Some(if (sum < 0) != (count < 0) { -magnitude } else { magnitude })
}

#[cfg(test)]
#[path = "aggregate_tests.rs"]
mod tests;
