//! Exact medians and percentiles: all values are kept, and the one of the wanted rank is selected. Pure.
//!
//! Invariant: a value between two exact numbers is rounded as an average is, half away from zero.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Decimal256Array, Float64Array, UInt32Array,
};
use arrow::compute::{and, filter, is_not_null};
use arrow::datatypes::{DataType, Float64Type, i256};
use holdfast_model::collation::Collation;

use super::batch::{bytes_of, gather};
use super::workspace::joined;
use crate::QueryError;
use crate::engine::order::{RowComparator, without_ties};
use crate::engine::wide_totals::{rounded_quotient, scale_of, wide_reader};
use crate::relational::budget::WorkBudget;
use crate::relational::plan::PercentileRank;

const WHOLE: i128 = PercentileRank::WHOLE;

pub struct GroupedValues {
    rank: PercentileRank,
    output: DataType,
    collation: Collation,
    /// Without nulls.
    values: Vec<ArrayRef>,
    groups: Vec<u32>,
    value_bytes: usize,
}

/// The rows of the two values that a percentile lies between, and how far it is from the first, in parts of `WHOLE`.
#[derive(Clone, Copy)]
struct Between {
    low: usize,
    high: usize,
    part: i128,
}

impl GroupedValues {
    pub fn new(rank: PercentileRank, output: DataType, collation: Collation) -> Self {
        Self { rank, output, collation, values: Vec::new(), groups: Vec::new(), value_bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.value_bytes + self.groups.capacity() * size_of::<u32>()
    }

    pub fn add(&mut self, groups: &[u32], values: &ArrayRef, wanted: Option<&BooleanArray>) -> Result<(), QueryError> {
        let known = is_not_null(values)?;
        let counts = wanted.map_or(Ok(known.clone()), |wanted| and(&known, wanted))?;
        if counts.true_count() > 0 {
            let values = filter(values, &counts)?;
            self.groups.extend(counts.values().set_indices().map(|row| groups[row]));
            self.value_bytes += bytes_of(&values);
            self.values.push(values);
        }
        Ok(())
    }

    /// `ids`: for each group of `other`, the same one here.
    pub fn merge(&mut self, other: Self, ids: &[u32]) {
        self.groups.extend(other.groups.into_iter().map(|group| ids[group as usize]));
        self.values.extend(other.values);
        self.value_bytes += other.value_bytes;
    }

    pub fn finish(self, groups: usize, budget: &WorkBudget) -> Result<ArrayRef, QueryError> {
        let _held = budget.hold(self.value_bytes + self.groups.len() * 20 + groups * 64)?;
        let keys = without_ties(joined(&self.values, &self.output)?, self.rank.descending, self.collation);
        let (order, values) = (RowComparator::new(&keys), &keys[0].0);
        let (mut rows, ends) = super::sort::by_group(&self.groups, groups);
        let (mut found, mut start) = (Vec::with_capacity(groups), 0);
        for end in ends {
            budget.check()?;
            found.push(self.select(&mut rows[start..end as usize], &order));
            start = end as usize;
        }
        if !self.rank.interpolates {
            return gather(values, &found.iter().map(|it| it.map(|it| it.low as u32)).collect::<UInt32Array>(), budget);
        }
        if let Some(doubles) = values.as_primitive_opt::<Float64Type>() {
            let between = |Between { low, high, part }| match (doubles.value(low), doubles.value(high)) {
                (low, high) if low == high => low,
                (low, high) => low + (high - low) * (part as f64 / WHOLE as f64),
            };
            return Ok(Arc::new(found.into_iter().map(|it| it.map(between)).collect::<Float64Array>()));
        }
        fitted(found.into_iter().map(|it| it.map(|it| interpolated(values, it, &self.output))).collect(), self.output)
    }

    fn select(&self, rows: &mut [u32], order: &RowComparator<'_>) -> Option<Between> {
        let (last, fraction) = (rows.len().checked_sub(1)? as i128, self.rank.fraction);
        let (place, part) = match self.rank.interpolates {
            true => (last * fraction / WHOLE, last * fraction % WHOLE),
            false => (((last + 1) * fraction - 1).max(0) / WHOLE, 0),
        };
        let (_, low, later) = rows.select_nth_unstable_by(place as usize, |a, b| order.compare(*a, *b));
        let high = if part > 0 { later.iter().min_by(|a, b| order.compare(**a, **b)) } else { None };
        Some(Between { low: *low as usize, high: *high.unwrap_or(low) as usize, part })
    }
}

fn interpolated(values: &ArrayRef, Between { low, high, part }: Between, output: &DataType) -> i256 {
    let value = wide_reader(values);
    let weighted = value(low) * i256::from_i128(WHOLE - part) + value(high) * i256::from_i128(part);
    rounded_quotient(weighted, WHOLE / 10i128.pow(scale_of(output) - scale_of(values.data_type())))
}

fn fitted(values: Decimal256Array, output: DataType) -> Result<ArrayRef, QueryError> {
    let (DataType::Decimal128(precision, _) | DataType::Decimal256(precision, _)) = output else {
        unreachable!("a value between exact numbers is a decimal, not {output}")
    };
    let too_large = |_| QueryError::Overflow("a percentile has more than 38 digits".into());
    values.validate_decimal_precision(precision).map_err(too_large)?;
    if matches!(output, DataType::Decimal256(..)) {
        return Ok(Arc::new(values.with_data_type(output)));
    }
    let narrow: Decimal128Array = values.unary(i256::as_i128);
    Ok(Arc::new(narrow.with_data_type(output)))
}
