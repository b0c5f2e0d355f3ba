//! Weighted rows on their way through a view, and expressions over them that fail only for the rows at fault. Pure.
//!
//! A row whose value cannot be computed is *tainted*, and goes on with a null that means unknown. So the view finds out whose row it is.
//!
//! Invariant: what becomes of a row depends on that row alone, never on its batch. So its retraction goes the same way.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt32Array, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;

use crate::QueryError;
use crate::relational::run::batch::LazyBatch;
use crate::relational::run::workspace::{Workspace, joined};
use crate::relational::scalar::{Predicate, Scalar};
use crate::sql::amounts::AmountCurrency;

#[derive(Debug, Clone, Copy)]
pub struct ChangeMark {
    pub weight: i64,
    pub is_tainted: bool,
}

pub struct FlowingRows {
    pub rows: LazyBatch,
    /// One for each row.
    pub marks: Vec<ChangeMark>,
}

impl FlowingRows {
    pub fn keep(&mut self, passes: &BooleanBuffer) {
        self.rows = self.rows.clone().filter(passes);
        let mut passes = passes.iter();
        self.marks.retain(|_| passes.next() == Some(true));
    }

    pub fn taint(&mut self, rows: &[u32]) {
        rows.iter().for_each(|row| self.marks[*row as usize].is_tainted = true);
    }
}

/// The results of some work on items, and the items for which it fails.
pub struct Isolated<T> {
    /// In the order of the items.
    pub parts: Vec<T>,
    pub failed: Vec<u32>,
}

struct ComputedValues {
    /// Null where they are unknown.
    values: ArrayRef,
    unknown: Vec<u32>,
}

pub struct Isolator<'a> {
    pub work: Workspace<'a>,
    /// Why a row has failed last.
    pub failure: Option<String>,
}

impl<'a> Isolator<'a> {
    /// Halves the items until the work succeeds, or fails for a single one.
    pub fn isolate<T>(
        &mut self,
        items: &[u32],
        attempt: impl Fn(&[u32]) -> Result<T, QueryError>,
    ) -> Result<Isolated<T>, QueryError> {
        let (mut isolated, mut rest) = (Isolated { parts: Vec::new(), failed: Vec::new() }, vec![items]);
        while let Some(items) = rest.pop() {
            if items.is_empty() {
                continue;
            }
            let result = attempt(items);
            let adds_currencies = self.work.adds_currencies.is_some_and(|it| it.swap(false, Ordering::Relaxed));
            match result.and_then(|part| if adds_currencies { Err(added_currencies()) } else { Ok(part) }) {
                Ok(part) => isolated.parts.push(part),
                Err(error @ (QueryError::Value(_) | QueryError::Overflow(_) | QueryError::Doubt(_))) => match items {
                    [item] => {
                        isolated.failed.push(*item);
                        self.failure = Some(error.to_string());
                    }
                    _ => rest.extend([&items[items.len() / 2..], &items[..items.len() / 2]]),
                },
                Err(error) => return Err(error),
            }
        }
        Ok(isolated)
    }

    fn computed(
        &mut self,
        scalar: &Scalar,
        changes: &mut FlowingRows,
        evaluate: impl Fn(&mut LazyBatch) -> Result<ArrayRef, QueryError>,
    ) -> Result<ComputedValues, QueryError> {
        let inputs = changes.rows.columns(&scalar.inputs, self.work.budget)?;
        let is_known = |row: &u32| {
            !changes.marks[*row as usize].is_tainted || inputs.iter().all(|values| values.is_valid(*row as usize))
        };
        let count = changes.rows.len();
        let (known, mut unknown): (Vec<u32>, Vec<u32>) = (0..count as u32).partition(is_known);
        let rows = LazyBatch::new(count, scalar.inputs.iter().copied().zip(inputs));
        let Isolated { mut parts, failed } = self.isolate(&known, |some| {
            evaluate(&mut if some.len() == count { rows.clone() } else { rows.take(some.to_vec()) })
        })?;
        unknown.extend(failed);
        unknown.sort_unstable();
        let values = match parts.len() {
            0 => new_null_array(scalar.expr.data_type(), count),
            1 if unknown.is_empty() => parts.remove(0),
            _ => {
                let mut places = 0..;
                let place = |row| unknown.binary_search(&row).err().and_then(|_| places.next());
                take(
                    &joined(&parts, scalar.expr.data_type())?,
                    &(0..count as u32).map(place).collect::<UInt32Array>(),
                    None,
                )?
            }
        };
        Ok(ComputedValues { values, unknown })
    }

    /// Taints the rows whose value is unknown.
    pub fn values(&mut self, scalar: &Scalar, changes: &mut FlowingRows) -> Result<ArrayRef, QueryError> {
        let work = self.work;
        if let Some(column) = scalar.as_column() {
            return changes.rows.column(column, work.budget);
        }
        let ComputedValues { values, unknown } = self.computed(scalar, changes, |rows| work.values(scalar, rows))?;
        changes.taint(&unknown);
        Ok(values)
    }

    /// Null where it is unknown.
    pub fn holds(&mut self, condition: &Scalar, changes: &mut FlowingRows) -> Result<BooleanArray, QueryError> {
        let work = self.work;
        let holds = |rows: &mut LazyBatch| {
            Ok(Arc::new(BooleanArray::new(work.holds(condition, rows)?.into_parts().0, None)) as ArrayRef)
        };
        Ok(self.computed(condition, changes, holds)?.values.as_boolean().clone())
    }

    /// A row for which the condition is unknown passes, and is tainted.
    pub fn passing(&mut self, condition: &Predicate, changes: &mut FlowingRows) -> Result<BooleanBuffer, QueryError> {
        let holds = self.holds(&condition.scalar, changes)?;
        let Some(unknown) = holds.nulls().map(|known| !known.inner()) else { return Ok(holds.values().clone()) };
        // After a hint, a later condition decides.
        if !condition.is_hint {
            changes.taint(&unknown.set_indices_u32().collect::<Vec<_>>());
        }
        Ok(holds.values() | &unknown)
    }

    pub fn filter(&mut self, conditions: &[Predicate], changes: &mut FlowingRows) -> Result<(), QueryError> {
        for condition in conditions {
            let passes = self.passing(condition, changes)?;
            changes.keep(&passes);
        }
        Ok(())
    }
}

/// A plain view's answer has a note on that. Stored rows cannot have one.
pub fn added_currencies() -> QueryError {
    QueryError::Value(AmountCurrency::In(()).note().text)
}
