//! Finds the rows of a block that meet all conditions of a query.
//!
//! Invariant: a row passes exactly if every condition is true for it; null is not true. Errors in other rows are never
//! reported.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Int64Type, TimeUnit, TimestampMicrosecondType};
use holdfast_model::expr::{ColumnComparison, CompareOperator, EvaluationContext, Expr};

use super::block::Block;
use super::row_blocks::with_types_of;
use super::selection::Selection;
use crate::QueryError;
use crate::sql::plan::QueryPlan;

/// The rows that pass, without copying them.
pub struct PassingRows<'a> {
    pub block: &'a Block,
    pub selected: Selection,
}

impl<'a> PassingRows<'a> {
    /// `whole_days`: the scan reads whole days, so the conditions in `day_filter` are met.
    pub fn of(
        plan: &QueryPlan,
        whole_days: bool,
        block: &'a Block,
        context: &EvaluationContext<'_>,
    ) -> Result<Option<Self>, QueryError> {
        let mut selected = Selection::All(block.rows.num_rows());
        let days = if whole_days { &[] } else { plan.day_filter.as_slice() };
        for condition in days.iter().chain(&plan.filter) {
            refine(&mut selected, condition, block, context)?;
        }
        Ok((!selected.is_empty()).then_some(Self { block, selected }))
    }

    /// Copies the columns that the plan reads, for the rows that pass.
    pub fn rows(&self, plan: &QueryPlan) -> Result<RecordBatch, QueryError> {
        let columns: Vec<ArrayRef> =
            plan.read_columns.iter().map(|column| self.block.rows.column(*column).clone()).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(self.block.rows.num_rows()));
        let rows = RecordBatch::try_new_with_options(with_types_of(&plan.read_schema, &columns), columns, &options)?;
        match &self.selected {
            Selection::All(_) => Ok(rows),
            Selection::Rows(numbers) if rows.num_columns() > 0 => {
                Ok(take_record_batch(&rows, &UInt32Array::from(numbers.clone()))?)
            }
            Selection::Rows(numbers) => {
                let options = RecordBatchOptions::new().with_row_count(Some(numbers.len()));
                Ok(RecordBatch::try_new_with_options(plan.read_schema.clone(), Vec::new(), &options)?)
            }
        }
    }
}

fn refine(
    selected: &mut Selection,
    condition: &Expr,
    block: &Block,
    context: &EvaluationContext<'_>,
) -> Result<(), QueryError> {
    if let Some(comparison) = condition.as_column_comparison(context)
        && let Some((values, value)) = integers(comparison, block)
        && compare(selected, comparison.comparison, values, value)
    {
        return Ok(());
    }
    match (condition.evaluate_filter(&block.rows, context), &selected) {
        (Ok(passed), _) if passed.true_count() == passed.len() => {}
        (Ok(passed), _) => {
            let (passed, _) = passed.into_parts();
            selected.refine(|row| passed.value(row));
        }
        // The error may come from a row that an earlier condition has excluded: evaluate only the remaining ones.
        (Err(_), Selection::Rows(numbers)) => {
            let rows = take_record_batch(&block.rows, &UInt32Array::from(numbers.clone()))?;
            let (passed, _) = condition.evaluate_filter(&rows, context)?.into_parts();
            let mut passed = passed.iter();
            selected.refine(|_| passed.next() == Some(true));
        }
        (Err(error), Selection::All(_)) => return Err(error.into()),
    }
    Ok(())
}

/// The column and the value as integers; `None` if they have another type, or nulls.
fn integers<'b>(comparison: ColumnComparison<'_>, block: &'b Block) -> Option<(&'b [i64], i64)> {
    let (column, value) = (block.rows.column(comparison.column), comparison.value);
    if column.null_count() > 0 || value.null_count() > 0 {
        return None;
    }
    match column.data_type() {
        DataType::Int64 => {
            Some((column.as_primitive::<Int64Type>().values(), value.as_primitive::<Int64Type>().value(0)))
        }
        DataType::Timestamp(TimeUnit::Microsecond, None) => {
            let value = value.as_primitive::<TimestampMicrosecondType>().value(0);
            Some((column.as_primitive::<TimestampMicrosecondType>().values(), value))
        }
        _ => None,
    }
}

/// Compares without an Arrow kernel. False if the operator needs one.
fn compare(selected: &mut Selection, comparison: CompareOperator, values: &[i64], value: i64) -> bool {
    match comparison {
        CompareOperator::Equal => selected.refine(|row| values[row] == value),
        CompareOperator::NotEqual => selected.refine(|row| values[row] != value),
        CompareOperator::Less => selected.refine(|row| values[row] < value),
        CompareOperator::LessOrEqual => selected.refine(|row| values[row] <= value),
        CompareOperator::Greater => selected.refine(|row| values[row] > value),
        CompareOperator::GreaterOrEqual => selected.refine(|row| values[row] >= value),
        CompareOperator::Distinct | CompareOperator::NotDistinct => return false,
    }
    true
}
