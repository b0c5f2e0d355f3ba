//! What all operators of a running query share: they compute expressions here, and collect rows. Pure.
//!
//! Invariant: collected rows count against the budget for as long as they are held.

use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, new_empty_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::concat;
use arrow::compute::kernels::cmp::neq;
use arrow::datatypes::DataType;
use holdfast_model::expr::{EvaluationContext, EvaluationError};

use super::batch::{BATCH_ROWS, LazyBatch, bytes_of};
use super::pipeline::{Interruption, RowPipeline};
use crate::QueryError;
use crate::engine::currencies::AmountRows;
use crate::relational::budget::{HeldMemory, WorkBudget};
use crate::relational::columns::{ColumnSet, QueryColumns};
use crate::relational::scalar::{Predicate, Scalar};

/// What a column of a batch takes beside its values.
pub const ARRAY_BYTES: usize = 256;

#[derive(Clone, Copy)]
pub struct Workspace<'a> {
    pub columns: &'a QueryColumns,
    /// The second is for expressions that have their own clocks.
    pub contexts: [&'a EvaluationContext<'a>; 2],
    pub budget: &'a WorkBudget,
    pub threads: usize,
    /// Is set when an expression adds one currency to another. `None`: no one asks.
    pub adds_currencies: Option<&'a AtomicBool>,
}

/// Any number of rows, as one batch.
pub struct CollectedRows<'a> {
    pub rows: LazyBatch,
    pub held: HeldMemory<'a>,
}

impl<'a> Workspace<'a> {
    fn evaluate<T>(
        &self,
        scalar: &Scalar,
        batch: &mut LazyBatch,
        evaluate: impl FnOnce(&RecordBatch, &EvaluationContext<'_>) -> Result<T, EvaluationError>,
    ) -> Result<T, QueryError> {
        self.budget.check()?;
        self.notice_added_currencies(scalar, batch)?;
        let count = RecordBatchOptions::new().with_row_count(Some(batch.len()));
        let rows = RecordBatch::try_new_with_options(
            scalar.schema.clone(),
            batch.columns(&scalar.inputs, self.budget)?,
            &count,
        )?;
        // For the values in between, whose size nobody knows yet.
        let _held = self.budget.hold(4 * rows.columns().iter().map(bytes_of).sum::<usize>())?;
        evaluate(&rows, self.contexts[usize::from(scalar.has_own_clocks)]).map_err(|error| match scalar.is_private {
            true if matches!(error, EvaluationError::Overflow { .. }) => QueryError::from(error).without_values(),
            true => QueryError::hidden_value(),
            false => error.into(),
        })
    }

    fn notice_added_currencies(&self, scalar: &Scalar, batch: &mut LazyBatch) -> Result<(), QueryError> {
        let Some(noticed) = self.adds_currencies else { return Ok(()) };
        for [one, other] in &scalar.added_amounts {
            let differ = neq(&batch.column(one.currency, self.budget)?, &batch.column(other.currency, self.budget)?)?;
            let amounts = batch.columns(&[one.amount, other.amount], self.budget)?;
            let counted = |place: usize| {
                AmountRows { amounts: &*amounts[place], currencies: None, filter: Some(&differ) }.counted()
            };
            let [has_one, has_other] = [0, 1].map(counted);
            if (0..batch.len()).any(|row| has_one(row) && has_other(row)) {
                noticed.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    pub fn values(&self, scalar: &Scalar, batch: &mut LazyBatch) -> Result<ArrayRef, QueryError> {
        match scalar.as_column() {
            Some(column) => batch.column(column, self.budget),
            None if batch.len() == 0 => Ok(new_empty_array(scalar.expr.data_type())),
            None => self.evaluate(scalar, batch, |rows, context| scalar.expr.evaluate(rows, context)),
        }
    }

    /// As `values`, for any number of rows.
    pub fn values_of_all(&self, scalar: &Scalar, rows: &mut LazyBatch) -> Result<ArrayRef, QueryError> {
        match scalar.as_column() {
            Some(column) => rows.column(column, self.budget),
            None => self.in_batches(rows, scalar.expr.data_type(), |batch| self.values(scalar, batch)),
        }
    }

    /// Computes a column batch by batch, so that the limits are checked in between.
    pub fn in_batches(
        &self,
        rows: &LazyBatch,
        data_type: &DataType,
        compute: impl Fn(&mut LazyBatch) -> Result<ArrayRef, QueryError>,
    ) -> Result<ArrayRef, QueryError> {
        let (mut parts, mut held) = (Vec::new(), self.budget.nothing());
        for offset in (0..rows.len()).step_by(BATCH_ROWS) {
            let part = compute(&mut rows.slice(offset, BATCH_ROWS))?;
            held.add(2 * bytes_of(&part))?;
            parts.push(part);
        }
        joined(&parts, data_type)
    }

    /// Rows that are not wanted may have any value, and cause no error.
    pub fn values_where(
        &self,
        scalar: &Scalar,
        batch: &mut LazyBatch,
        wanted: Option<&BooleanArray>,
    ) -> Result<ArrayRef, QueryError> {
        match (self.values(scalar, batch), wanted) {
            (Err(_), Some(wanted)) => {
                self.evaluate(scalar, batch, |rows, context| scalar.expr.evaluate_where(rows, wanted, context))
            }
            (values, _) => values,
        }
    }

    pub fn holds(&self, condition: &Scalar, batch: &mut LazyBatch) -> Result<BooleanArray, QueryError> {
        self.evaluate(condition, batch, |rows, context| condition.expr.evaluate_filter(rows, context))
    }

    /// The rows that meet all conditions. One that can fail sees only rows that have met those before it.
    pub fn passing(&self, conditions: &[&Predicate], batch: &mut LazyBatch) -> Result<BooleanBuffer, QueryError> {
        let mut passes = BooleanBuffer::new_set(batch.len());
        for (place, condition) in conditions.iter().enumerate() {
            let count = passes.count_set_bits();
            if count == 0 {
                break;
            }
            if count < batch.len() / 4 || count < batch.len() && !condition.is_safe {
                let rest = self.passing(&conditions[place..], &mut batch.clone().filter(&passes))?;
                let mut all = arrow::array::BooleanBufferBuilder::new(batch.len());
                all.append_n(batch.len(), false);
                passes
                    .set_indices()
                    .zip(&rest)
                    .filter(|(_, passes)| *passes)
                    .for_each(|(row, _)| all.set_bit(row, true));
                return Ok(all.finish());
            }
            match self.holds(&condition.scalar, batch) {
                Ok(holds) => passes = &passes & holds.values(),
                Err(_) if condition.is_hint => {}
                Err(error) => return Err(error),
            }
        }
        Ok(passes)
    }

    /// As in single-table queries, an invalid constant is an error even if earlier conditions leave no row.
    pub fn check_constants(&self, conditions: &[Predicate], rows: &LazyBatch) -> Result<(), QueryError> {
        for condition in conditions.iter().filter(|condition| !condition.is_safe && !condition.is_hint) {
            // With rows, `case` or `or` may spare the constant.
            let holds = |most| self.holds(&condition.scalar, &mut rows.slice(0, most));
            holds(0).or_else(|error| holds(BATCH_ROWS).map_err(|_| error))?;
        }
        Ok(())
    }

    pub fn filtered(
        self,
        rows: RowPipeline<'a>,
        conditions: impl IntoIterator<Item = &'a Predicate>,
    ) -> RowPipeline<'a> {
        let conditions = cheapest_first(conditions);
        if conditions.is_empty() {
            return rows;
        }
        rows.then(move |mut batch, next| {
            let passes = self.passing(&conditions, &mut batch)?;
            next(batch.filter(&passes))
        })
    }

    pub fn collect(&self, rows: RowPipeline<'a>, needed: &ColumnSet) -> Result<CollectedRows<'a>, QueryError> {
        self.collect_first(rows, needed, usize::MAX)
    }

    pub fn collect_first(
        &self,
        rows: RowPipeline<'a>,
        needed: &ColumnSet,
        most: usize,
    ) -> Result<CollectedRows<'a>, QueryError> {
        let new = || (Vec::new(), 0, self.budget.nothing());
        let parts = rows.fold(self.threads, new, |(batches, count, held), batch| {
            let batch = batch.slice(0, most - *count).compact(needed, self.budget)?;
            held.add(batch.bytes() + batch.len() + needed.len() * ARRAY_BYTES)?;
            *count += batch.len();
            batches.push(batch);
            if *count == most { Err(Interruption::Enough) } else { Ok(()) }
        })?;
        drop(rows);
        let (batches, _held): (Vec<_>, Vec<_>) = parts.into_iter().map(|(batches, _, held)| (batches, held)).unzip();
        let all = self.concatenated(batches.into_iter().flatten().collect(), needed)?;
        Ok(CollectedRows { rows: all.rows.slice(0, most), ..all })
    }

    /// `batches` are compact.
    pub fn concatenated(
        &self,
        mut batches: Vec<LazyBatch>,
        needed: &ColumnSet,
    ) -> Result<CollectedRows<'a>, QueryError> {
        let held = self.budget.hold(batches.iter().map(LazyBatch::bytes).sum())?;
        let mut rows = LazyBatch::new(batches.iter().map(LazyBatch::len).sum(), []);
        // Positions have 32 bits.
        self.budget.allows(if rows.len() < u32::MAX as usize { 0 } else { usize::MAX })?;
        for column in needed {
            let parts = batches.iter_mut().map(|batch| batch.column(*column, self.budget));
            rows.add(*column, joined(&parts.collect::<Result<Vec<_>, _>>()?, &self.columns[*column].data_type)?);
            self.budget.check()?;
        }
        Ok(CollectedRows { rows, held })
    }

    pub fn pipeline(&self, collected: CollectedRows<'a>) -> RowPipeline<'a> {
        RowPipeline::new([collected.rows], self.budget).holding([collected.held])
    }
}

pub fn joined(parts: &[ArrayRef], data_type: &DataType) -> Result<ArrayRef, QueryError> {
    let parts: Vec<&dyn Array> = parts.iter().map(AsRef::as_ref).collect();
    Ok(if parts.is_empty() { new_empty_array(data_type) } else { concat(&parts)? })
}

/// Those that can fail come last, in the order in which they are written.
pub fn cheapest_first<'a>(conditions: impl IntoIterator<Item = &'a Predicate>) -> Vec<&'a Predicate> {
    let width = |condition: &Predicate| -> usize {
        condition.scalar.schema.fields().iter().map(|field| field.data_type().primitive_width().unwrap_or(32)).sum()
    };
    let mut conditions: Vec<_> = conditions.into_iter().collect();
    conditions.sort_by_key(|condition| if condition.is_safe { width(condition) } else { usize::MAX });
    conditions
}
