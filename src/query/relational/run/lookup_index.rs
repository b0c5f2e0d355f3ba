//! The looked-up sides of a metric view's joins, indexed once for many queries, and the steps that use them. Pure.
//!
//! Invariant: a query's work follows from its metric's rows and their partners, not from the size of the lookup tables.

use arrow::array::{Array, RecordBatch, UInt32Array, new_null_array};
use holdfast_model::expr::EvaluationContext;
use holdfast_model::work_limit::WorkLimit;

use super::batch::{BATCH_ROWS, LazyBatch, bytes_of};
use super::hash_index::{KeyChains, MatchedRows};
use super::join::unmatched;
use super::pipeline::{Downstream, Interruption, Pushed};
use super::workspace::{Workspace, cheapest_first};
use super::{Runner, TableReader};
use crate::QueryError;
use crate::engine::BlocksNeeded;
use crate::lookups::metric_view::{MetricView, ViewUse};
use crate::lookups::view_steps::ViewStep;
use crate::relational::budget::WorkBudget;

#[derive(Debug)]
pub struct LookupIndex {
    /// One for each of the view's joins.
    sides: Vec<(LazyBatch, KeyChains)>,
    pub bytes: usize,
    /// At most so many rows come of one row of the metric.
    pub fan_out: usize,
}

struct Stepping<'a> {
    index: &'a LookupIndex,
    used: &'a ViewUse,
    work: Workspace<'a>,
}

/// A metric view has no parameters, and does not depend on the time.
fn contexts<'a>(view: &'a MetricView, limit: &'a dyn WorkLimit) -> [EvaluationContext<'a>; 2] {
    view.calendars.each_ref().map(|calendar| EvaluationContext::new(&[], 0, calendar).within(limit))
}

impl LookupIndex {
    /// It needs a stack of `PLANNER_STACK_BYTES`.
    pub fn new(view: &MetricView, reader: &mut dyn TableReader, budget: &WorkBudget) -> Result<Self, QueryError> {
        let plan = &view.plan;
        let contexts = contexts(view, budget.limit());
        let work = Workspace {
            columns: &plan.facts.columns,
            contexts: contexts.each_ref(),
            budget,
            threads: 1,
            adds_currencies: None,
        };
        let mut runner = Runner::new(plan, reader, work);
        let needed = view.steps.needed_for(view.columns.iter().copied().collect());
        let (mut index, mut held) = (Self { sides: Vec::new(), bytes: 0, fan_out: 1 }, budget.nothing());
        for join in &view.steps.joins {
            let kept = &needed & &join.rows.columns();
            let read = join.keys.iter().flat_map(|key| &key.1.inputs).chain(&kept).copied().collect();
            let mut rows = work.collect(runner.open(&join.rows, &read, &[])?, &read)?.rows;
            let keys = join.keys.iter().map(|key| work.values_of_all(&key.1, &mut rows));
            let (keys, rows) = (keys.collect::<Result<Vec<_>, _>>()?, rows.compact(&kept, budget)?);
            index.bytes += rows.bytes() + keys.iter().map(bytes_of).sum::<usize>() + KeyChains::bytes(rows.len());
            held.grow_to(index.bytes)?;
            let chains = KeyChains::new(&keys, rows.len(), budget)?;
            index.fan_out = index.fan_out.saturating_mul(chains.most_equal());
            index.sides.push((rows, chains));
        }
        Ok(index)
    }

    /// Gives `push` the view's rows for these rows of its metric. Columns that the plan does not read are null.
    pub fn extend(
        &self,
        used: &ViewUse,
        rows: &RecordBatch,
        budget: &WorkBudget,
        limit: &dyn WorkLimit,
        mut push: impl FnMut(RecordBatch) -> BlocksNeeded,
    ) -> Result<(), QueryError> {
        let (view, contexts) = (&*used.view, contexts(&used.view, limit));
        let work = Workspace {
            columns: &view.plan.facts.columns,
            contexts: contexts.each_ref(),
            budget,
            threads: 1,
            adds_currencies: None,
        };
        let mut last = |mut batch: LazyBatch| {
            let columns = view.columns.iter().map(|column| match used.needed.contains(column) {
                true => batch.column(*column, budget),
                false => Ok(new_null_array(&work.columns[*column].data_type, batch.len())),
            });
            match push(RecordBatch::try_new(view.table.schema.clone(), columns.collect::<Result<_, _>>()?)?) {
                BlocksNeeded::More => Ok(()),
                BlocksNeeded::Enough => Err(Interruption::Enough),
            }
        };
        let stepping = Stepping { index: self, used, work };
        let columns = used.metric_columns().map(|(place, column)| (column, rows.column(place).clone()));
        let all = LazyBatch::new(rows.num_rows(), columns);
        let mut batches = (0..all.len()).step_by(BATCH_ROWS).map(|offset| all.slice(offset, BATCH_ROWS));
        match batches.try_for_each(|batch| stepping.take(&view.steps.steps, batch, &mut last)) {
            Err(Interruption::Failed(error)) => Err(error),
            Ok(()) | Err(Interruption::Enough) => Ok(()),
        }
    }
}

impl Stepping<'_> {
    fn take(&self, mut steps: &[ViewStep], mut batch: LazyBatch, last: Downstream<'_>) -> Pushed {
        self.work.contexts[0].check()?;
        while batch.len() > 0 {
            match steps.split_off_first() {
                None => return last(batch),
                Some(ViewStep::Filter(conditions)) => {
                    let passes = self.work.passing(&cheapest_first(conditions), &mut batch)?;
                    batch = batch.filter(&passes);
                }
                Some(ViewStep::Compute(column, scalar)) if self.used.needed.contains(column) => {
                    let values = self.work.values(scalar, &mut batch)?;
                    batch.add(*column, values);
                    self.work.budget.allows(batch.bytes())?;
                }
                Some(ViewStep::Compute(..)) => {}
                Some(ViewStep::Join(join)) => return self.join(*join, batch, &mut |it| self.take(steps, it, last)),
            }
        }
        Ok(())
    }

    fn join(&self, place: usize, mut batch: LazyBatch, next: Downstream<'_>) -> Pushed {
        let (join, (rows, chains)) = (&self.used.view.steps.joins[place], &self.index.sides[place]);
        let keys = join.keys.iter().map(|key| self.work.values(&key.0, &mut batch)).collect::<Result<Vec<_>, _>>()?;
        if self.index.fan_out == 1 && join.conditions.is_empty() {
            // The usual lookup. Rows stay in their places, so none of their columns is copied.
            let partners = chains.first_matches(&keys, batch.len())?;
            let passes = partners.logical_nulls().filter(|_| !join.keeps_unmatched);
            let pairs = batch.beside(rows.take(partners));
            return next(if let Some(passes) = passes { pairs.filter(passes.inner()) } else { pairs });
        }
        let (conditions, mut is_matched) = (cheapest_first(&join.conditions), vec![false; batch.len()]);
        chains.probe(&keys, batch.len(), self.work.budget, &mut |MatchedRows { probed, indexed }| {
            let probed = UInt32Array::from(probed);
            let mut pairs = batch.take(probed.clone()).beside(rows.take(indexed));
            let passes = self.work.passing(&conditions, &mut pairs)?;
            passes.set_indices().for_each(|pair| is_matched[probed.value(pair) as usize] = true);
            next(pairs.filter(&passes))
        })?;
        if join.keeps_unmatched { next(unmatched(batch, |row| is_matched[row], rows)) } else { Ok(()) }
    }
}
