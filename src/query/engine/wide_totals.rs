//! Sums, averages and extremes in 256 bits, for queries whose quotients are `QuotientWidth::Wide`. Pure.
//!
//! Invariant: a result that would fit 128 bits is the one that `accumulate` gives there.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, DecimalType, Int64Type, i256};
use holdfast_model::aggregate_call::Function;

use super::selection::GroupedRows;
use crate::QueryError;

#[derive(Debug)]
pub struct WideTotals {
    function: Function,
    /// Of the argument.
    scale: u32,
    groups: Vec<WideTotal>,
}

/// The sum or the extreme of so many values. Wide columns leave room for any sum.
#[derive(Debug, Clone, Copy, Default)]
pub struct WideTotal {
    pub value: i256,
    pub count: i64,
}

impl WideTotals {
    pub fn new(function: Function, argument: &DataType, groups: Vec<WideTotal>) -> Self {
        Self { function, scale: scale_of(argument), groups }
    }

    pub fn resize(&mut self, groups: usize) {
        self.groups.resize(groups, WideTotal::default());
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&self.groups[..])
    }

    /// As `Accumulator::most_values`.
    pub fn most_values(&self) -> i64 {
        let adds = matches!(self.function, Function::Sum | Function::Avg);
        self.groups.iter().map(|group| group.count).max().filter(|_| adds).unwrap_or(0)
    }

    pub fn add(&mut self, rows: GroupedRows<'_>, values: &dyn Array) {
        let value = wide_reader(values);
        let add = |place: usize, row| self.add_total(rows.group_ids[place], WideTotal { value: value(row), count: 1 });
        rows.selected.for_each(add);
    }

    /// `ids`: for each group of `other`, the same one here.
    pub fn merge(&mut self, other: &Self, ids: &[u32]) {
        for (id, more) in ids.iter().zip(&other.groups).filter(|(_, more)| more.count > 0) {
            self.add_total(*id, *more);
        }
    }

    fn add_total(&mut self, group: u32, more: WideTotal) {
        let own = &mut self.groups[group as usize];
        own.value = match self.function {
            Function::Min if own.count > 0 => own.value.min(more.value),
            Function::Max if own.count > 0 => own.value.max(more.value),
            _ => own.value + more.value,
        };
        own.count += more.count;
    }

    pub fn finish(self, output: &DataType) -> Result<ArrayRef, QueryError> {
        let DataType::Decimal256(precision, _) = *output else { unreachable!("{output} is not wide") };
        let power = i256::from_i128(10i128.pow(scale_of(output) - self.scale));
        let result = |total: &WideTotal| {
            let value = match self.function {
                Function::Avg => total.value.checked_mul(power).map(|sum| rounded_quotient(sum, total.count.into())),
                _ => Some(total.value),
            };
            let value = value.filter(|value| Decimal256Type::is_valid_decimal_precision(*value, precision));
            value.ok_or_else(|| QueryError::Overflow("a sum or an average has more than 38 digits".into()))
        };
        let results = self.groups.iter().map(|total| (total.count > 0).then(|| result(total)).transpose());
        Ok(Arc::new(results.collect::<Result<Decimal256Array, _>>()?.with_data_type(output.clone())))
    }
}

pub fn scale_of(number: &DataType) -> u32 {
    match number {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => scale.unsigned_abs().into(),
        _ => 0,
    }
}

/// Reads ints or decimals by row, in units of their last digit.
pub fn wide_reader(values: &dyn Array) -> impl Fn(usize) -> i256 {
    let ints = values.as_primitive_opt::<Int64Type>();
    let narrow = values.as_primitive_opt::<Decimal128Type>();
    move |row| match (ints, narrow) {
        (Some(ints), _) => ints.value(row).into(),
        (_, Some(narrow)) => i256::from_i128(narrow.value(row)),
        _ => values.as_primitive::<Decimal256Type>().value(row),
    }
}

/// Half away from zero. The divisor is positive.
pub fn rounded_quotient(dividend: i256, divisor: i128) -> i256 {
    (dividend + dividend.signum() * i256::from_i128(divisor / 2)) / i256::from_i128(divisor)
}
