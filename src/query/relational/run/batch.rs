//! Some rows on their way through a plan. Pure.
//!
//! Invariant: filters and joins only choose positions. A column's values are copied when something reads them, which may be never.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;

use crate::QueryError;
use crate::relational::budget::WorkBudget;
use crate::relational::columns::{ColumnNumber, ColumnSet};

/// Few enough for the processor's cache, and for a stop to be noticed at once.
pub const BATCH_ROWS: usize = 8_192;

#[derive(Debug, Clone)]
pub struct LazyBatch {
    columns: Vec<LazyColumn>,
    rows: usize,
}

#[derive(Debug, Clone)]
struct LazyColumn {
    number: ColumnNumber,
    values: ArrayRef,
    /// Each row's position in `values`; null gives null. `None`: its own.
    positions: Option<Arc<UInt32Array>>,
}

impl LazyBatch {
    pub fn new(rows: usize, columns: impl IntoIterator<Item = (ColumnNumber, ArrayRef)>) -> Self {
        let columns = columns.into_iter().map(|(number, values)| LazyColumn { number, values, positions: None });
        Self { columns: columns.collect(), rows }
    }

    pub fn len(&self) -> usize {
        self.rows
    }

    pub fn has(&self, number: ColumnNumber) -> bool {
        self.columns.iter().any(|column| column.number == number)
    }

    pub fn add(&mut self, number: ColumnNumber, values: ArrayRef) {
        self.columns.push(LazyColumn { number, values, positions: None });
    }

    /// Adds the columns of as many rows.
    pub fn beside(mut self, other: Self) -> Self {
        self.columns.extend(other.columns);
        self
    }

    /// `pairs`: a new number, and the present one. Other columns go.
    pub fn renamed(&self, pairs: &[(ColumnNumber, ColumnNumber)]) -> Self {
        let rename = |(number, old): &(ColumnNumber, ColumnNumber)| {
            let column = self.columns.iter().find(|column| column.number == *old)?;
            Some(LazyColumn { number: *number, ..column.clone() })
        };
        Self { columns: pairs.iter().filter_map(rename).collect(), rows: self.rows }
    }

    pub fn column(&mut self, number: ColumnNumber, budget: &WorkBudget) -> Result<ArrayRef, QueryError> {
        let Some(column) = self.columns.iter_mut().find(|column| column.number == number) else {
            return Err(QueryError::Internal(format!("the plan has lost column {number}")));
        };
        if let Some(positions) = &column.positions {
            (column.values, column.positions) = (gather(&column.values, positions, budget)?, None);
            let values = column.values.clone();
            return budget.allows(self.bytes()).map(|()| values);
        }
        Ok(column.values.clone())
    }

    pub fn columns(&mut self, numbers: &[ColumnNumber], budget: &WorkBudget) -> Result<Vec<ArrayRef>, QueryError> {
        numbers.iter().map(|number| self.column(*number, budget)).collect()
    }

    /// With only these columns, and their values copied.
    pub fn compact(mut self, needed: &ColumnSet, budget: &WorkBudget) -> Result<Self, QueryError> {
        let columns = needed.iter().map(|number| Ok((*number, self.column(*number, budget)?)));
        let columns: Vec<_> = columns.collect::<Result<_, QueryError>>()?;
        Ok(Self::new(self.rows, columns))
    }

    /// Of the columns whose values are copied.
    pub fn bytes(&self) -> usize {
        self.columns.iter().filter(|column| column.positions.is_none()).map(|column| bytes_of(&column.values)).sum()
    }

    pub fn take(&self, rows: impl Into<UInt32Array>) -> Self {
        let rows = Arc::new(rows.into());
        // The columns of one table share their positions.
        let mut composed: Vec<(&Arc<UInt32Array>, Arc<UInt32Array>)> = Vec::new();
        let mut columns = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            let positions = column.positions.as_ref().map_or_else(
                || rows.clone(),
                |earlier| {
                    if let Some((_, known)) = composed.iter().find(|(of, _)| Arc::ptr_eq(of, earlier)) {
                        return known.clone();
                    }
                    let new = take(&**earlier, &*rows, None).expect("the rows are the batch's own");
                    composed.push((earlier, Arc::new(new.as_primitive().clone())));
                    composed[composed.len() - 1].1.clone()
                },
            );
            columns.push(LazyColumn {
                number: column.number,
                values: column.values.clone(),
                positions: Some(positions),
            });
        }
        Self { columns, rows: rows.len() }
    }

    pub fn filter(self, passes: &BooleanBuffer) -> Self {
        let count = passes.count_set_bits();
        if count == self.rows {
            return self;
        }
        let mut rows = Vec::with_capacity(count);
        rows.extend(passes.set_indices_u32());
        self.take(rows)
    }

    pub fn slice(&self, offset: usize, most: usize) -> Self {
        let offset = offset.min(self.rows);
        let rows = most.min(self.rows - offset);
        let slice = |column: &LazyColumn| match &column.positions {
            Some(positions) => {
                LazyColumn { positions: Some(Arc::new(positions.slice(offset, rows))), ..column.clone() }
            }
            None => LazyColumn { number: column.number, values: column.values.slice(offset, rows), positions: None },
        };
        Self { columns: self.columns.iter().map(slice).collect(), rows }
    }
}

pub fn bytes_of(values: &ArrayRef) -> usize {
    match values.as_string_opt::<i32>().map(|texts| texts.value_offsets()) {
        Some(offsets) => size_of_val(offsets) + (offsets[offsets.len() - 1] - offsets[0]) as usize,
        None => values.len() * values.data_type().primitive_width().unwrap_or(1),
    }
}

/// As `take`, which must not repeat a long text beyond the budget.
pub fn gather(values: &ArrayRef, positions: &UInt32Array, budget: &WorkBudget) -> Result<ArrayRef, QueryError> {
    if positions.null_count() == positions.len() {
        return Ok(arrow::array::new_null_array(values.data_type(), positions.len()));
    }
    if let Some(texts) = values.as_string_opt::<i32>()
        && budget.allows(bytes_of(values).saturating_mul(positions.len())).is_err()
    {
        let offsets = texts.value_offsets();
        let length = |position: u32| (offsets[position as usize + 1] - offsets[position as usize]) as usize;
        budget.allows(positions.iter().flatten().map(length).sum())?;
    }
    Ok(take(values, positions, None)?)
}
