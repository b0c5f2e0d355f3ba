//! Passes changes of a view's inputs through its stages, and adds what comes out to the owed rows. Pure.
//!
//! Invariant: a stage has passed on all that follows from one batch before it gets the next. So tables that are read twice, and changes
//! of both sides of a join, need no rule of their own (design V3).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result};
use arrow::array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{cast, filter, nullif};
use holdfast_model::expr::EvaluationContext;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::{Column, Table};

use super::dataflow::{Dataflow, Outlet, StageOperator};
use super::isolation::{ChangeMark, FlowingRows, Isolator};
use super::owed::OwedRows;
use super::store::ViewStore;
use super::tally::LeftOutRows;
use crate::relational::budget::WorkBudget;
use crate::relational::plan::SoleValue;
use crate::relational::run::batch::LazyBatch;
use crate::relational::run::workspace::Workspace;
use crate::sql::plan_cache::PLANNER_STACK_BYTES;

pub struct ChangeFlow<'a> {
    dataflow: &'a Dataflow,
    pub isolator: Isolator<'a>,
    pub store: &'a mut dyn ViewStore,
    pub left_out: &'a mut LeftOutRows,
    owed: &'a mut OwedRows,
}

/// `rows`: the input's columns, and the weight.
pub fn apply(
    dataflow: &Dataflow,
    input: &Table,
    rows: &RecordBatch,
    store: &mut dyn ViewStore,
    left_out: &mut LeftOutRows,
    owed: &mut OwedRows,
) -> Result<()> {
    let context = EvaluationContext::new(&[], 0, dataflow.view.planned_with.calendar());
    // Batches and keys have limits of their own.
    let budget = WorkBudget::new(usize::MAX);
    let adds_currencies = AtomicBool::new(false);
    let work = Workspace {
        columns: &dataflow.stages.columns,
        contexts: [&context; 2],
        budget: &budget,
        threads: 1,
        adds_currencies: Some(&adds_currencies),
    };
    let mut flow = ChangeFlow { dataflow, isolator: Isolator { work, failure: None }, store, left_out, owed };
    let weights = weights(rows).context("the rows have no weights")?;
    for scan in dataflow.stages.scans.iter().filter(|scan| scan.table.name == input.name) {
        let columns = scan.columns.iter().map(|(column, place)| (*column, rows.column(*place).clone()));
        let marks = weights.iter().map(|weight| ChangeMark { weight: *weight, is_tainted: false }).collect();
        let changes = FlowingRows { rows: LazyBatch::new(rows.num_rows(), columns), marks };
        stacker::maybe_grow(PLANNER_STACK_BYTES / 2, PLANNER_STACK_BYTES, || flow.push(scan.outlet, changes))?;
    }
    if let Some(failure) = flow.isolator.failure {
        flow.left_out.failure = Some(failure);
    }
    Ok(())
}

impl ChangeFlow<'_> {
    pub fn push(&mut self, mut outlet: Outlet, mut changes: FlowingRows) -> Result<()> {
        while !changes.marks.is_empty() {
            let Outlet::Stage { stage, side } = outlet else { return self.owe(changes) };
            let stage = &self.dataflow.stages.list[stage];
            outlet = stage.outlet;
            match &stage.operator {
                StageOperator::Filter(conditions) => self.isolator.filter(conditions, &mut changes)?,
                StageOperator::Compute(computed) => {
                    for (column, scalar) in computed {
                        let values = self.isolator.values(scalar, &mut changes)?;
                        changes.rows.add(*column, values);
                    }
                }
                StageOperator::SoleValues(all) => {
                    all.iter().try_for_each(|value| self.sole_value(value, &mut changes))?
                }
                StageOperator::Rename(pairs) => changes.rows = changes.rows.renamed(pairs),
                StageOperator::Join(join) => return join.push(self, side, changes, outlet),
                StageOperator::Regroup(regroup) => return regroup.push(self, changes, outlet),
            }
        }
        Ok(())
    }

    fn sole_value(&mut self, value: &SoleValue, changes: &mut FlowingRows) -> Result<()> {
        let differs = self.isolator.holds(&value.differs, changes)?;
        if differs.true_count() > 0 {
            self.isolator.failure =
                Some(format!("{} has several values in one group; add it to group by", value.subject));
        }
        let unknown: BooleanArray = differs.iter().map(|differs| Some(differs != Some(false))).collect();
        changes.taint(&unknown.values().set_indices_u32().collect::<Vec<_>>());
        let least = changes.rows.column(value.least, self.isolator.work.budget)?;
        changes.rows.add(value.output, nullif(&least, &unknown)?);
        Ok(())
    }

    /// A column of the view's table. A value that does not fit taints its row.
    fn stored(&mut self, column: &Column, changes: &mut FlowingRows) -> Result<ArrayRef> {
        let result = self.dataflow.stages.result.iter().find(|(name, _)| *name == column.name && !column.dropped);
        let Some((name, number)) = result else { return Ok(new_null_array(&column.kind.arrow(), changes.marks.len())) };
        let values = changes.rows.column(*number, self.isolator.work.budget)?;
        let stored = cast(&values, &column.kind.arrow())?;
        if stored.null_count() > values.logical_null_count() {
            let lost = (0..stored.len()).filter(|row| stored.is_null(*row) && values.is_valid(*row));
            changes.taint(&lost.map(|row| row as u32).collect::<Vec<_>>());
            self.isolator.failure = Some(format!("a value of '{name}' does not fit {}", column.kind));
        }
        Ok(stored)
    }

    fn owe(&mut self, mut changes: FlowingRows) -> Result<()> {
        let table = &self.dataflow.view.table;
        let mut columns = table.columns.iter().map(|it| self.stored(it, &mut changes)).collect::<Result<Vec<_>>>()?;
        let owners = columns[table.partition_by].clone();
        let times = table.has_time().then(|| &columns[table.time]);
        let partitions = self.owed.shares().len() as u16;
        for (row, mark) in changes.marks.iter().enumerate() {
            if mark.is_tainted {
                self.left_out.add_tainted(Some(&owners), row, mark.weight);
            } else if owners.is_null(row) {
                self.left_out.without_owner += mark.weight;
            } else if times.is_some_and(|times| times.is_null(row)) {
                self.left_out.add_without_time(&owners, row, mark.weight, partitions);
            }
        }
        columns.push(Arc::new(Int64Array::from_iter_values(changes.marks.iter().map(|mark| mark.weight))));
        let is_kept = |row: usize| !changes.marks[row].is_tainted && owners.is_valid(row);
        let kept = BooleanArray::new(BooleanBuffer::collect_bool(owners.len(), is_kept), None);
        let columns = columns.iter().map(|values| filter(values, &kept)).collect::<Result<_, _>>()?;
        self.owed.add(&RecordBatch::try_new(body_schema(table, true, false), columns)?, self.store)
    }
}
