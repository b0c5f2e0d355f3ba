//! Computes the aggregates of a query: one value for each group, over all blocks.
//!
//! Invariant: sums are exact (those of decimals in 128 bits, checked). An aggregate over no values is null, except for counts, which are 0.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Int64Array, StringArray};
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int64Type};
use holdfast_model::aggregate::column;
use holdfast_model::aggregate_call::Function;
use holdfast_model::collation::Collation;
use holdfast_model::exact_totals::{DoubleSum, ExactTotals};
use holdfast_model::expr::sort_keys;

use super::codes;
use super::distinct::{Distinct, SharedIds};
use super::long_texts::LongTexts;
use super::selection::{GroupedRows, OwnedGroupedRows};
use super::sums::Sums;
use super::wide_totals::WideTotals;
use crate::QueryError;

/// The largest number of 38 digits, and so the largest decimal in an answer.
const MAX_DECIMAL: u128 = 99_999_999_999_999_999_999_999_999_999_999_999_999;

/// One aggregate, for every group.
#[derive(Debug)]
pub struct Accumulator {
    output: DataType,
    state: State,
    groups: usize,
    /// Of the extremes that are texts.
    text_bytes: usize,
    collation: Collation,
}

#[derive(Debug)]
enum State {
    Count(Vec<i64>),
    CountDistinct { counts: Vec<i64>, distinct: Distinct },
    Sum(Sums),
    Avg { sums: Sums, scale: i8 },
    Doubles { sums: ExactTotals<DoubleSum>, is_average: bool },
    Extreme { codes: Vec<Option<i128>>, largest: bool },
    ExtremeText { texts: Vec<Option<Box<str>>>, largest: bool },
    Wide(WideTotals),
}

impl Accumulator {
    /// `argument` is the type of what is aggregated, `None` for `count(*)`. `output` is the type of the result.
    pub fn new(function: Function, argument: Option<&DataType>, output: &DataType) -> Self {
        let text = argument == Some(&DataType::Utf8);
        let state = match function {
            Function::Count => State::Count(Vec::new()),
            Function::CountDistinct => {
                let argument = argument.expect("a distinct count has an argument").clone();
                State::CountDistinct { counts: Vec::new(), distinct: Distinct::new(argument) }
            }
            _ if matches!(output, DataType::Decimal256(..)) => {
                State::Wide(WideTotals::new(function, argument.expect("only count has no argument"), Vec::new()))
            }
            Function::Sum | Function::Avg if *output == DataType::Float64 => {
                State::Doubles { sums: ExactTotals::default(), is_average: function == Function::Avg }
            }
            Function::Sum => State::Sum(Sums::default()),
            Function::Avg => {
                let scale = match argument {
                    Some(DataType::Decimal128(_, scale)) => *scale,
                    _ => 0,
                };
                State::Avg { sums: Sums::default(), scale }
            }
            Function::Min | Function::Max if text => {
                State::ExtremeText { texts: Vec::new(), largest: function == Function::Max }
            }
            Function::Min | Function::Max => State::Extreme { codes: Vec::new(), largest: function == Function::Max },
        };
        Self { output: output.clone(), state, groups: 0, text_bytes: 0, collation: Collation::Bytes }
    }

    /// For extremes and distinct counts of texts.
    pub fn collated(self, collation: Collation) -> Self {
        Self { collation, ..self }
    }

    /// For a sum or an average that was added up elsewhere.
    pub fn with_sums(mut self, added: Sums) -> Self {
        if let State::Sum(sums) | State::Avg { sums, .. } = &mut self.state {
            (self.groups, *sums) = (added.sums.len(), added);
        }
        self
    }

    /// Makes room for at least so many groups.
    pub fn resize(&mut self, groups: usize) {
        self.groups = self.groups.max(groups);
        match &mut self.state {
            State::Count(counts) | State::CountDistinct { counts, .. } => counts.resize(self.groups, 0),
            State::Sum(sums) | State::Avg { sums, .. } => sums.resize(self.groups),
            State::Doubles { sums, .. } => sums.grow(self.groups),
            State::Extreme { codes, .. } => codes.resize(self.groups, None),
            State::ExtremeText { texts, .. } => texts.resize(self.groups, None),
            State::Wide(totals) => totals.resize(self.groups),
        }
    }

    pub fn bytes(&self) -> usize {
        match &self.state {
            State::Count(counts) => size_of_val(&counts[..]),
            State::CountDistinct { counts, distinct } => size_of_val(&counts[..]) + distinct.bytes(),
            State::Sum(sums) | State::Avg { sums, .. } => size_of_val(&sums.sums[..]) + size_of_val(&sums.counts[..]),
            State::Doubles { sums, .. } => sums.bytes(),
            State::Extreme { codes, .. } => size_of_val(&codes[..]),
            State::ExtremeText { texts, .. } => size_of_val(&texts[..]) + self.text_bytes,
            State::Wide(totals) => totals.bytes(),
        }
    }

    /// Adds what the same aggregate has of other rows. `ids`: for each of its groups, the same one of `groups` here.
    pub fn merge(&mut self, other: &Self, ids: &[u32], groups: usize) -> Result<(), QueryError> {
        fn keep_best<T: Clone>(
            own: &mut [Option<T>],
            other: &[Option<T>],
            ids: &[u32],
            largest: bool,
            order: impl Fn(&T, &T) -> Ordering,
        ) {
            for (id, value) in ids.iter().zip(other) {
                let both = own[*id as usize].take().into_iter().chain(value.clone());
                own[*id as usize] = if largest { both.max_by(&order) } else { both.min_by(&order) };
            }
        }
        let add =
            |own: &mut [i64], other: &[i64]| ids.iter().zip(other).for_each(|(id, more)| own[*id as usize] += more);
        self.resize(groups);
        self.text_bytes += other.text_bytes;
        match (&mut self.state, &other.state) {
            (State::Count(own), State::Count(other)) => add(own, other),
            (State::CountDistinct { counts, distinct }, State::CountDistinct { distinct: other, .. }) => {
                distinct.merge(other, ids, counts)?;
            }
            (State::Doubles { sums, .. }, State::Doubles { sums: other, .. }) => sums.merge(other, ids),
            (State::Sum(own), State::Sum(other)) | (State::Avg { sums: own, .. }, State::Avg { sums: other, .. }) => {
                add(&mut own.counts, &other.counts);
                for (id, more) in ids.iter().zip(&other.sums) {
                    own.sums[*id as usize] = own.sums[*id as usize].checked_add(*more).ok_or_else(overflow)?;
                }
            }
            (State::Extreme { codes, largest }, State::Extreme { codes: other, .. }) => {
                keep_best(codes, other, ids, *largest, Ord::cmp)
            }
            (State::ExtremeText { texts, largest }, State::ExtremeText { texts: other, .. }) => {
                keep_best(texts, other, ids, *largest, |one, other| text_order(self.collation, one, other))
            }
            (State::Wide(own), State::Wide(other)) => own.merge(other, ids),
            _ => return Err(QueryError::Internal("different aggregates cannot be merged".into())),
        }
        Ok(())
    }

    /// Adds rows; `filter` says which of them count. `small` is called for sums: does `sums::are_small` hold for the
    /// argument?
    pub fn update(
        &mut self,
        grouped_rows: GroupedRows<'_>,
        argument: Option<&dyn Array>,
        small: impl FnOnce() -> bool,
        filter: Option<&BooleanArray>,
    ) -> Result<(), QueryError> {
        let filtered = grouped_rows.filtered(argument, filter);
        let grouped_rows = filtered.as_ref().map_or(grouped_rows, OwnedGroupedRows::as_rows);
        let GroupedRows { selected, group_ids, group_sizes } = grouped_rows;
        self.resize(group_sizes.len());
        match &mut self.state {
            State::Count(counts) => grouped_rows.add_sizes(counts),
            State::CountDistinct { counts, distinct } => {
                let argument = argument.expect("a distinct count has an argument");
                let keys = sort_keys(&argument.slice(0, argument.len()), self.collation)?;
                distinct.add(group_ids, &keys, selected, |group, _| counts[group as usize] += 1);
            }
            State::Sum(sums) | State::Avg { sums, .. } => {
                add_to_sums(sums, grouped_rows, argument.expect("a sum has an argument"), small)?;
            }
            State::Doubles { sums, .. } => {
                let values = argument.expect("a sum has an argument").as_primitive::<Float64Type>().values();
                selected.for_each(|place, row| sums.change(group_ids[place] as usize, |sum| sum.add(values[row], 1)));
            }
            State::Wide(totals) => totals.add(grouped_rows, argument.expect("only count has no argument")),
            State::Extreme { codes, largest } => {
                let mut values = Vec::new();
                codes::encode(argument.expect("an extreme has an argument"), &mut LongTexts::default(), &mut values);
                let largest = *largest;
                selected.for_each(|place, row| {
                    let (best, value) = (&mut codes[group_ids[place] as usize], values[row]);
                    if best.is_none_or(|best| if largest { value > best } else { value < best }) {
                        *best = Some(value);
                    }
                });
            }
            State::ExtremeText { texts, largest } => {
                let values = argument.expect("an extreme has an argument").as_string::<i32>();
                let better = if *largest { Ordering::Greater } else { Ordering::Less };
                selected.for_each(|place, row| {
                    let (best, value) = (&mut texts[group_ids[place] as usize], values.value(row));
                    if best.as_deref().is_none_or(|best| text_order(self.collation, value, best) == better) {
                        self.text_bytes += value.len();
                        self.text_bytes -= best.replace(value.into()).map_or(0, |earlier| earlier.len());
                    }
                });
            }
        }
        Ok(())
    }

    /// In place of `update`, for a distinct count whose argument others have, too.
    pub fn update_sharing(
        &mut self,
        grouped_rows: GroupedRows<'_>,
        argument: &ArrayRef,
        shared: &mut SharedIds,
    ) -> Result<(), QueryError> {
        let State::CountDistinct { counts, distinct } = &mut self.state else { unreachable!("it is a distinct count") };
        let present = grouped_rows.filtered(Some(argument), None);
        let GroupedRows { selected, group_ids, .. } = present.as_ref().map_or(grouped_rows, OwnedGroupedRows::as_rows);
        let keys = sort_keys(argument, self.collation)?;
        let ids = shared.of_rows(&keys, selected);
        distinct.note_values(&keys);
        distinct.count_ids(group_ids, ids, selected, counts);
        Ok(())
    }

    /// The most values that one group has, for aggregates of numbers.
    pub fn most_values(&self) -> i64 {
        let counts = match &self.state {
            State::Count(counts) | State::CountDistinct { counts, .. } => counts,
            State::Sum(sums) | State::Avg { sums, .. } => &sums.counts,
            State::Doubles { sums, .. } => return sums.all().iter().map(|sum| sum.count).max().unwrap_or(0),
            State::Extreme { .. } | State::ExtremeText { .. } => return 0,
            State::Wide(totals) => return totals.most_values(),
        };
        counts.iter().copied().max().unwrap_or(0)
    }

    /// The aggregate's value for each group.
    pub fn finish(mut self, group_count: usize) -> Result<ArrayRef, QueryError> {
        self.resize(group_count);
        Ok(match self.state {
            State::Count(counts) | State::CountDistinct { counts, .. } => Arc::new(Int64Array::from(counts)),
            State::Sum(sums) => {
                let sum = |(sum, count): (i128, i64)| match count {
                    0 => Ok(None),
                    _ if sum.unsigned_abs() > MAX_DECIMAL => Err(overflow()),
                    _ => Ok(Some(sum)),
                };
                let sums = sums.sums.into_iter().zip(sums.counts).map(sum).collect::<Result<Decimal128Array, _>>()?;
                Arc::new(sums.with_data_type(self.output))
            }
            State::Avg { sums, scale } => {
                let DataType::Decimal128(_, to_scale) = self.output else {
                    unreachable!("an average is a decimal, not {}", self.output)
                };
                let average = |(sum, count)| average(sum, count, (to_scale - scale) as u32);
                let averages =
                    (sums.sums.into_iter().zip(sums.counts)).map(average).collect::<Result<Decimal128Array, _>>()?;
                Arc::new(averages.with_data_type(self.output))
            }
            State::Doubles { sums, is_average } => {
                Arc::new(column::<Float64Type>(sums.all().iter().map(|sum| sum.result(is_average))))
            }
            State::Extreme { codes, .. } => codes::decode(&self.output, codes.into_iter(), &LongTexts::default()),
            State::ExtremeText { texts, .. } => Arc::new(texts.into_iter().collect::<StringArray>()),
            State::Wide(totals) => totals.finish(&self.output)?,
        })
    }
}

/// Between equal texts their bytes decide, not the order of rows.
fn text_order(collation: Collation, one: &str, other: &str) -> Ordering {
    collation.compare(one, other).then_with(|| one.cmp(other))
}

fn add_to_sums(
    sums: &mut Sums,
    grouped_rows: GroupedRows<'_>,
    argument: &dyn Array,
    small: impl FnOnce() -> bool,
) -> Result<(), QueryError> {
    let added = match argument.data_type() {
        DataType::Int64 => sums.add(grouped_rows, argument.as_primitive::<Int64Type>().values(), small()),
        DataType::Decimal128(..) => sums.add(grouped_rows, argument.as_primitive::<Decimal128Type>().values(), small()),
        DataType::Null => Ok(()),
        other => unreachable!("a plan does not sum {other}"),
    };
    added.map_err(|_| overflow())
}

pub fn overflow() -> QueryError {
    QueryError::Overflow("a sum has more than 38 digits".to_owned())
}

/// `sum / count` with `more` additional decimal digits, rounded half away from zero; `None` if there are no values.
fn average(sum: i128, count: i64, more: u32) -> Result<Option<i128>, QueryError> {
    if count == 0 {
        return Ok(None);
    }
    let (count, power) = (u128::from(count.unsigned_abs()), 10u128.pow(more));
    // Divide before multiplying: the sum times the power may overflow although the average fits.
    let (whole, rest) = (sum.unsigned_abs() / count, sum.unsigned_abs() % count);
    let rest = rest.checked_mul(power).ok_or_else(overflow)?;
    let rounded = rest / count + u128::from(rest % count >= count.div_ceil(2));
    let value = whole.checked_mul(power).and_then(|whole| whole.checked_add(rounded)).filter(|v| *v <= MAX_DECIMAL);
    let value = value.ok_or_else(|| QueryError::Overflow("an average has more than 38 digits".to_owned()))? as i128;
    Ok(Some(if sum < 0 { -value } else { value }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::{DataType, Float64Type};

    /// All rows of a block, with these groups.
    fn all(group_ids: &[u32], groups: usize) -> OwnedGroupedRows {
        OwnedGroupedRows::all(group_ids, groups)
    }

    #[test]
    fn averages_are_rounded_half_away_from_zero() {
        for (sum, count, more, expected) in [
            (10, 4, 1, 25),
            (1, 8, 2, 13),
            (-1, 8, 2, -13),
            (2, 3, 4, 6667),
            (-2, 3, 4, -6667),
            (1, 3, 0, 0),
            (1, 2, 0, 1),
            (3, 2, 0, 2),
            (-3, 2, 0, -2),
            (5, 3, 0, 2),
        ] {
            assert_eq!(average(sum, count, more), Ok(Some(expected)), "{sum}/{count}");
        }
        assert_eq!(average(0, 0, 4), Ok(None));
        assert!(average(i128::MAX, 1, 6).is_err());
        assert!(average(i128::MAX - 1, i64::MAX, 6).is_ok());
    }

    #[test]
    fn a_sum_beyond_38_digits_is_an_error_and_never_wraps() {
        let decimal = DataType::Decimal128(38, 2);
        let two = all(&[0, 0], 1);
        let large = Decimal128Array::from(vec![MAX_DECIMAL as i128, 1]).with_data_type(decimal.clone());
        let mut sum = Accumulator::new(Function::Sum, Some(&decimal), &decimal);
        sum.update(two.as_rows(), Some(&large), || false, None).expect("128 bits hold it");
        assert!(sum.finish(1).is_err());
        let mut sum = Accumulator::new(Function::Sum, Some(&decimal), &decimal);
        sum.update(two.as_rows(), Some(&large), || false, None).expect("128 bits hold it");
        assert!(sum.update(two.as_rows(), Some(&large), || false, None).is_err());
    }

    #[test]
    fn nulls_and_filtered_rows_do_not_count() {
        let values = Int64Array::from(vec![Some(1), None, Some(5), Some(7)]);
        let filter = BooleanArray::from(vec![Some(true), Some(true), None, Some(true)]);
        let groups = [0, 0, 0, 1];
        let run = |function, output: &DataType| {
            let mut accumulator = Accumulator::new(function, Some(&DataType::Int64), output);
            accumulator.update(all(&groups, 2).as_rows(), Some(&values), || true, Some(&filter)).expect("no overflow");
            accumulator.finish(3).expect("no overflow")
        };
        let counts = run(Function::Count, &DataType::Int64);
        assert_eq!(counts.as_primitive::<Int64Type>(), &Int64Array::from(vec![1, 1, 0]));
        let counts = run(Function::CountDistinct, &DataType::Int64);
        assert_eq!(counts.as_primitive::<Int64Type>(), &Int64Array::from(vec![1, 1, 0]));
        let sums = run(Function::Sum, &DataType::Decimal128(38, 0));
        let sums: Vec<_> = sums.as_primitive::<Decimal128Type>().iter().collect();
        assert_eq!(sums, [Some(1), Some(7), None]);
        let most = run(Function::Max, &DataType::Int64);
        assert_eq!(most.as_primitive::<Int64Type>(), &Int64Array::from(vec![Some(1), Some(7), None]));
    }

    #[test]
    fn extremes_of_texts_and_doubles() {
        let texts = StringArray::from(vec![Some("b"), Some("a much longer text than fifteen"), None, Some("c")]);
        let mut least = Accumulator::new(Function::Min, Some(&DataType::Utf8), &DataType::Utf8);
        least.update(all(&[0; 4], 1).as_rows(), Some(&texts), || false, None).expect("texts compare");
        let found = least.finish(1).expect("a text");
        assert_eq!(found.as_string::<i32>().value(0), "a much longer text than fifteen");
        let doubles = arrow::array::Float64Array::from(vec![1.5, f64::NAN, -3.0]);
        let mut least = Accumulator::new(Function::Min, Some(&DataType::Float64), &DataType::Float64);
        least.update(all(&[0; 3], 1).as_rows(), Some(&doubles), || false, None).expect("doubles compare");
        assert_eq!(least.finish(1).expect("a double").as_primitive::<Float64Type>().value(0), -3.0);
    }
}
