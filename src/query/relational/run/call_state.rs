//! What one aggregate keeps for all groups, whatever its kind. Pure.
//!
//! Invariant: a result depends neither on the order of rows, nor on how they were spread over threads.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type};
use holdfast_model::aggregate_table::BitFold;
use holdfast_model::binary_number::BinaryNumber;
use holdfast_model::exact_totals::{Dispersion, ExactTotals, SumOfSquares};

use super::batch::LazyBatch;
use super::percentile::GroupedValues;
use super::string_agg::GroupedTexts;
use super::workspace::Workspace;
use crate::QueryError;
use crate::engine::accumulate::Accumulator;
use crate::engine::block::is_small;
use crate::engine::selection::{GroupedRows, OwnedGroupedRows};
use crate::engine::wide_totals::scale_of;
use crate::relational::plan::{GroupCall, GroupFunction};

pub enum CallState<'a> {
    Plain(Accumulator),
    Percentile(GroupedValues),
    Dispersion { totals: ExactTotals<SumOfSquares>, wanted: Dispersion, scale: u32 },
    Bits(Vec<Option<i64>>, BitFold),
    Texts(GroupedTexts<'a>),
}

impl<'a> CallState<'a> {
    pub fn new(call: &'a GroupCall, output: &DataType) -> Self {
        let argument = call.argument.as_ref().map(|argument| argument.expr.data_type());
        match call.function {
            GroupFunction::Plain(function) => {
                Self::Plain(Accumulator::new(function, argument, output).collated(call.collation()))
            }
            GroupFunction::Percentile(rank) => {
                Self::Percentile(GroupedValues::new(rank, output.clone(), call.collation()))
            }
            GroupFunction::Dispersion(wanted) => {
                Self::Dispersion { totals: ExactTotals::default(), wanted, scale: argument.map_or(0, scale_of) }
            }
            GroupFunction::Bits(fold) => Self::Bits(Vec::new(), fold),
            GroupFunction::StringAgg(ref separator) => Self::Texts(GroupedTexts::new(call, separator)),
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Plain(accumulator) => accumulator.bytes(),
            Self::Percentile(values) => values.bytes(),
            Self::Dispersion { totals, .. } => totals.bytes(),
            Self::Bits(all, _) => size_of_val(&all[..]),
            Self::Texts(texts) => texts.bytes,
        }
    }

    pub fn resize(&mut self, groups: usize) {
        match self {
            Self::Plain(accumulator) => accumulator.resize(groups),
            Self::Dispersion { totals, .. } => totals.grow(groups),
            Self::Bits(all, _) => all.resize(groups, None),
            Self::Percentile(_) | Self::Texts(_) => {}
        }
    }

    /// It has room for the groups of `rows`.
    pub fn add(
        &mut self,
        work: Workspace<'_>,
        batch: &LazyBatch,
        rows: GroupedRows<'_>,
        argument: Option<ArrayRef>,
        filter: Option<&BooleanArray>,
    ) -> Result<(), QueryError> {
        if let Self::Plain(accumulator) = self {
            let small = || !rows.group_sizes.is_empty() && argument.as_ref().is_some_and(|values| is_small(values));
            return accumulator.update(rows, argument.as_deref(), small, filter);
        }
        let values = argument.expect("only count has no argument");
        if let Self::Percentile(kept) = self {
            return kept.add(rows.group_ids, &values, filter);
        }
        let filtered = rows.filtered(Some(&values), filter);
        let rows = filtered.as_ref().map_or(rows, OwnedGroupedRows::as_rows);
        let group = |place: usize| rows.group_ids[place] as usize;
        match self {
            Self::Dispersion { totals, .. } => {
                rows.selected.for_each(|place, row| totals.change(group(place), |it| it.add(number(&values, row), 1)));
            }
            Self::Bits(all, fold) => {
                let ints = values.as_primitive::<Int64Type>();
                rows.selected.for_each(|place, row| add_bits(&mut all[group(place)], Some(ints.value(row)), *fold));
            }
            Self::Texts(texts) => texts.add(work, batch, rows, values)?,
            Self::Plain(_) | Self::Percentile(_) => unreachable!("they filter rows themselves"),
        }
        Ok(())
    }

    /// `ids`: for each group of `other`, the same one of `groups` here.
    pub fn merge(&mut self, other: Self, ids: &[u32], groups: usize) -> Result<(), QueryError> {
        self.resize(groups);
        match (self, other) {
            (Self::Plain(own), Self::Plain(other)) => own.merge(&other, ids, groups)?,
            (Self::Percentile(own), Self::Percentile(other)) => own.merge(other, ids),
            (Self::Dispersion { totals, .. }, Self::Dispersion { totals: other, .. }) => totals.merge(&other, ids),
            (Self::Bits(own, fold), Self::Bits(other, _)) => {
                ids.iter().zip(other).for_each(|(id, more)| add_bits(&mut own[*id as usize], more, *fold));
            }
            (Self::Texts(own), Self::Texts(other)) => own.merge(other, ids),
            _ => unreachable!("both are of the same call"),
        }
        Ok(())
    }

    pub fn finish(mut self, work: Workspace<'a>, groups: usize) -> Result<ArrayRef, QueryError> {
        self.resize(groups);
        match self {
            Self::Plain(accumulator) => accumulator.finish(groups),
            Self::Percentile(values) => values.finish(groups, work.budget),
            Self::Dispersion { totals, wanted, scale } => {
                let results = totals.all().iter().map(|it| work.budget.check().map(|()| it.result(wanted, scale)));
                Ok(Arc::new(results.collect::<Result<Float64Array, _>>()?))
            }
            Self::Bits(all, _) => Ok(Arc::new(Int64Array::from(all))),
            Self::Texts(texts) => texts.finish(work, groups),
        }
    }
}

fn add_bits(own: &mut Option<i64>, more: Option<i64>, fold: BitFold) {
    *own = own.take().into_iter().chain(more).reduce(|one, other| match fold {
        BitFold::And => one & other,
        BitFold::Or => one | other,
        BitFold::Xor => one ^ other,
    });
}

/// A decimal is in units of its last digit. `None`: it is not finite.
pub fn number(values: &ArrayRef, row: usize) -> Option<BinaryNumber> {
    match values.data_type() {
        DataType::Float64 => BinaryNumber::of_double(values.as_primitive::<Float64Type>().value(row), 1),
        DataType::Int64 => Some(BinaryNumber::new(values.as_primitive::<Int64Type>().value(row).into(), 0)),
        DataType::Decimal256(..) => Some(BinaryNumber::of_i256(values.as_primitive::<Decimal256Type>().value(row))),
        _ => Some(BinaryNumber::new(values.as_primitive::<Decimal128Type>().value(row), 0)),
    }
}
