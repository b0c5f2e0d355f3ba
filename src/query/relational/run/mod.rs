//! Runs a plan. Pure.
//!
//! Each operator gives a pipeline. Filters, expressions and the larger side of a join only add a step to it; groups, sorts, windows and the
//! smaller side of a join run it.
//!
//! Invariant: only the columns that the result needs are read and computed. A `with` query is computed once.

pub(crate) mod aggregation;
pub(crate) mod batch;
mod call_state;
mod frames;
mod hash_index;
mod inner_join;
mod join;
mod key_filter;
pub mod lookup_index;
mod met_amounts;
mod percentile;
mod pipeline;
mod recursion;
mod series;
mod sole_values;
mod sort;
mod string_agg;
mod subquery;
pub(crate) mod window;
pub(crate) mod workspace;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::RecordBatch;
use holdfast_model::expr::{EvaluationContext, EvaluationError};
use holdfast_model::id::Key;

use super::RelationalPlan;
use super::budget::WorkBudget;
use super::columns::{ColumnNumber, ColumnSet};
use super::plan::{PlanNode, PlanOperator, TableScan};
use super::scalar::Scalar;
use crate::QueryError;
use crate::engine::{CASE_NOTE, MAX_ANSWER_BYTES, MAX_NOTES};
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::quality::add_new;
use crate::sql::amounts::AmountCurrency;
use batch::{LazyBatch, bytes_of};
use key_filter::JoinKeyFilter;
use met_amounts::MetAmounts;
use pipeline::RowPipeline;
use workspace::Workspace;

/// With more keys it is faster to read all rows, if that is allowed.
const MAX_LOOKED_UP: usize = 10_000;

/// Where a plan's rows come from.
pub trait TableReader {
    /// Does the scan read only some partition keys?
    fn is_narrow(&self, scan: &TableScan) -> bool;

    /// At least the rows that meet the scan's conditions and have one of `keys`, with the columns in these places. Each table is read at one
    /// moment.
    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        keys: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError>;
}

pub struct RunLimits<'a> {
    pub budget: &'a WorkBudget,
    pub threads: usize,
    /// Of the answer.
    pub rows: usize,
}

type Opened<'a> = Result<RowPipeline<'a>, QueryError>;

struct Runner<'a> {
    plan: &'a RelationalPlan,
    reader: &'a mut dyn TableReader,
    work: Workspace<'a>,
    shared: BTreeMap<usize, RowPipeline<'a>>,
    /// Of the correlated subqueries that run now.
    outer_values: BTreeMap<ColumnNumber, LazyBatch>,
    /// For recursions: their last rounds, and the rows that all rounds share.
    kept: BTreeMap<ColumnNumber, RowPipeline<'a>>,
    notes: Vec<AnswerNote>,
    met_amounts: MetAmounts<'a>,
}

/// The answer, and the notes on it. `contexts`: as in `Workspace`.
pub fn run(
    plan: &RelationalPlan,
    reader: &mut dyn TableReader,
    contexts: [&EvaluationContext<'_>; 2],
    limits: RunLimits<'_>,
) -> Result<(RecordBatch, Vec<AnswerNote>), QueryError> {
    // Below a barrier, conditions meet rows that the caller may not see.
    let sees_all =
        !plan.roots().flat_map(PlanNode::nodes).any(|node| matches!(node.operator, PlanOperator::Barrier(_)));
    let has_case_miss = AtomicBool::new(false);
    let contexts = contexts.map(|context| context.noticing_case(sees_all.then_some(&has_case_miss)));
    let adds_currencies = AtomicBool::new(false);
    let work = Workspace {
        columns: &plan.facts.columns,
        contexts: contexts.each_ref(),
        budget: limits.budget,
        threads: limits.threads,
        adds_currencies: Some(&adds_currencies),
    };
    let mut runner = Runner::new(plan, reader, work);
    let needed = plan.result.columns.iter().copied().collect();
    let rows = runner.open(&plan.result.plan, &needed, &[])?;
    let mut rows = work.collect_first(rows, &needed, limits.rows.saturating_add(1))?.rows;
    if rows.len() > limits.rows {
        return Err(QueryError::RowsLimit(limits.rows));
    }
    let is_noted = runner.notes.iter().any(|note| note.kind == NoteKind::AddedCurrencies);
    runner.met_amounts.check(rows.len(), is_noted)?;
    let columns = rows.columns(&plan.result.columns, work.budget)?;
    if columns.iter().map(bytes_of).sum::<usize>() > MAX_ANSWER_BYTES {
        return Err(EvaluationError::TooLarge(MAX_ANSWER_BYTES).into());
    }
    let mut notes =
        Vec::from_iter(has_case_miss.load(Ordering::Relaxed).then(|| AnswerNote::new(CASE_NOTE, NamedData::Nothing)));
    notes.extend(adds_currencies.load(Ordering::Relaxed).then(|| AmountCurrency::In(()).note()));
    add_new(&mut notes, std::mem::take(&mut runner.notes));
    notes.truncate(MAX_NOTES);
    Ok((RecordBatch::try_new(plan.schema(), columns)?, notes))
}

impl<'a> Runner<'a> {
    fn new(plan: &'a RelationalPlan, reader: &'a mut dyn TableReader, work: Workspace<'a>) -> Self {
        let (shared, outer_values, kept, notes) = Default::default();
        Self {
            plan,
            reader,
            work,
            shared,
            outer_values,
            kept,
            notes,
            met_amounts: MetAmounts::new(&plan.meetings, work),
        }
    }

    /// The rows of `node`, with at least the `needed` columns. Rows that `filters` would drop may be left out.
    fn open(&mut self, node: &'a PlanNode, needed: &ColumnSet, filters: &[JoinKeyFilter]) -> Opened<'a> {
        let (work, budget) = (self.work, self.work.budget);
        budget.check()?;
        let read = needed | &node.operator.reads();
        match &node.operator {
            PlanOperator::Scan(scan) => self.scan(scan, &read, filters),
            PlanOperator::Values { columns, rows } => Ok(RowPipeline::new([numbered(columns, rows)], budget)),
            PlanOperator::Shared { index, columns } => self.shared(*index, columns),
            PlanOperator::OuterValues { of, outer, number } => {
                let pairs: Vec<_> = outer.iter().map(|column| (*column, *column)).chain([(*number, *of)]).collect();
                Ok(RowPipeline::new([self.outer_values[of].renamed(&pairs)], budget))
            }
            PlanOperator::Filter(conditions) => {
                Ok(work.filtered(self.first_input(node, &read, filters)?.0, conditions))
            }
            PlanOperator::Barrier(_) => Ok(self.first_input(node, needed, filters)?.0),
            PlanOperator::Compute(computed) => self.compute(node, computed, needed, filters),
            PlanOperator::InnerJoin(on) => self.inner_join(&node.inputs, on, needed, filters),
            PlanOperator::OuterJoin { on, is_full } => {
                let left = self.first_input(node, &read, filters)?;
                self.outer_join(left, &node.inputs[1], (on, *is_full), &read)
            }
            PlanOperator::Group(group) => {
                let (rows, _) = self.first_input(node, &node.operator.reads(), filters)?;
                let groups = self.group(rows, group, node.inputs.get(1))?;
                self.met_amounts.keep(group, &groups).map(|()| groups)
            }
            PlanOperator::SoleValues(all) => {
                Ok(sole_values::checked(work, self.first_input(node, &read, filters)?.0, all, needed))
            }
            PlanOperator::Window(window) => {
                let (rows, columns) = self.first_input(node, &read, filters)?;
                Ok(work.pipeline(window::apply(work, work.collect(rows, &columns)?, window, &mut self.notes)?))
            }
            PlanOperator::Sort { order, slice, per } => {
                let (rows, columns) = self.first_input(node, &read, filters)?;
                Ok(work.pipeline(sort::Sorter { work, order, slice: *slice, per }.apply(rows, &columns)?))
            }
            PlanOperator::Union { columns, sources } => self.union(node, (columns, sources), needed, filters),
            PlanOperator::Series(series) => {
                let (row, columns) = self.first_input(node, &read, &[])?;
                Ok(work.pipeline(series::rows(work, series, work.collect(row, &columns)?.rows)?))
            }
            PlanOperator::Recursion(recursion) => recursion::rounds(self, recursion, &node.inputs),
            PlanOperator::LastRound { of, columns } => Ok(recursion::renamed(self.kept[&of[0]].clone(), columns, of)),
            PlanOperator::Once(number) => recursion::once(self, *number, &node.inputs[0], needed),
            PlanOperator::Subquery(subquery) => {
                let outer = self.first_input(node, &read, filters)?;
                self.subquery(outer, &node.inputs[1], subquery)
            }
        }
    }

    /// Also gives those of the `wanted` columns that it has.
    fn first_input(
        &mut self,
        node: &'a PlanNode,
        wanted: &ColumnSet,
        filters: &[JoinKeyFilter],
    ) -> Result<(RowPipeline<'a>, ColumnSet), QueryError> {
        let needed = wanted & &node.inputs[0].columns();
        Ok((self.open(&node.inputs[0], &needed, &filters_below(node, 0, filters))?, needed))
    }

    fn scan(&mut self, scan: &'a TableScan, needed: &ColumnSet, filters: &[JoinKeyFilter]) -> Opened<'a> {
        let read = scan.columns.iter().copied().enumerate().filter(|(_, column)| needed.contains(column));
        let (places, columns): (Vec<_>, Vec<_>) = read.unzip();
        let by_key = filters.iter().filter(|filter| Some(filter.column) == scan.lookup_column());
        let batches = match by_key.map(|filter| &filter.keys).min_by_key(|keys| keys.len()) {
            Some(keys) if keys.len() <= MAX_LOOKED_UP => self.reader.read(scan, &places, Some(keys.sorted())),
            keys => match (self.reader.read(scan, &places, None), keys) {
                (Err(QueryError::ScanLimit(_)), Some(keys)) => self.reader.read(scan, &places, Some(keys.sorted())),
                (all, _) => all,
            },
        };
        let batches: Vec<_> = batches?.iter().map(|rows| numbered(&columns, rows)).collect();
        batches.first().map(|first| self.work.check_constants(&scan.conditions, first)).transpose()?;
        let mut rows = self.work.filtered(RowPipeline::new(batches, self.work.budget), &scan.conditions);
        filters.iter().for_each(|filter| rows.filter_first(filter));
        Ok(rows)
    }

    fn shared(&mut self, index: usize, columns: &[ColumnNumber]) -> Opened<'a> {
        let relation = &self.plan.facts.shared[index];
        if !self.shared.contains_key(&index) {
            let needed = relation.columns.iter().copied().collect();
            let rows = self.open(&relation.plan, &needed, &[])?;
            self.shared.insert(index, self.work.pipeline(self.work.collect(rows, &needed)?));
        }
        let pairs: Vec<_> = columns.iter().copied().zip(relation.columns.iter().copied()).collect();
        Ok(self.shared[&index].clone().then(move |batch, next| next(batch.renamed(&pairs))))
    }

    fn compute(
        &mut self,
        node: &'a PlanNode,
        computed: &'a [(ColumnNumber, Scalar)],
        needed: &ColumnSet,
        filters: &[JoinKeyFilter],
    ) -> Opened<'a> {
        let (mut needed, mut wanted, work) = (needed.clone(), Vec::new(), self.work);
        for (column, scalar) in computed.iter().rev() {
            if needed.contains(column) {
                needed.extend(&scalar.inputs);
                wanted.push((*column, scalar));
            }
        }
        Ok(self.first_input(node, &needed, filters)?.0.then(move |mut batch, next| {
            let mut held = work.budget.nothing();
            for (column, scalar) in wanted.iter().rev() {
                let values = work.values(scalar, &mut batch)?;
                held.add(bytes_of(&values))?;
                batch.add(*column, values);
            }
            next(batch)
        }))
    }

    fn union(
        &mut self,
        node: &'a PlanNode,
        (columns, sources): (&[ColumnNumber], &[Vec<ColumnNumber>]),
        needed: &ColumnSet,
        filters: &[JoinKeyFilter],
    ) -> Opened<'a> {
        let mut all = RowPipeline::new([], self.work.budget);
        for (index, (input, source)) in node.inputs.iter().zip(sources).enumerate() {
            let pairs = columns.iter().copied().zip(source.iter().copied());
            let pairs: Vec<_> = pairs.filter(|(column, _)| needed.contains(column)).collect();
            let rows =
                self.open(input, &pairs.iter().map(|pair| pair.1).collect(), &filters_below(node, index, filters))?;
            all.append(rows.then(move |batch, next| next(batch.renamed(&pairs))));
        }
        Ok(all)
    }
}

fn numbered(columns: &[ColumnNumber], rows: &RecordBatch) -> LazyBatch {
    LazyBatch::new(rows.num_rows(), columns.iter().copied().zip(rows.columns().iter().cloned()))
}

/// The column of an input by which its rows may be dropped, if those of `node` may be by `column`.
fn column_below(node: &PlanNode, input: usize, column: ColumnNumber) -> Option<ColumnNumber> {
    match &node.operator {
        PlanOperator::Union { columns, sources } => Some(sources[input][columns.iter().position(|it| *it == column)?]),
        PlanOperator::InnerJoin(_) => node.inputs[input].columns().get(&column).copied(),
        PlanOperator::Once(_) => None,
        _ => node.passes_down().filter(|_| input == 0)?.get(&column).copied(),
    }
}

fn filters_below(node: &PlanNode, input: usize, filters: &[JoinKeyFilter]) -> Vec<JoinKeyFilter> {
    let below =
        |it: &JoinKeyFilter| Some(JoinKeyFilter { column: column_below(node, input, it.column)?, ..it.clone() });
    filters.iter().filter_map(below).collect()
}

/// The scans that can look their rows up by the values that `column` of `node` may have.
pub fn lookups(node: &PlanNode, column: ColumnNumber) -> Vec<&TableScan> {
    if let PlanOperator::Scan(scan) = &node.operator {
        return Vec::from_iter((scan.lookup_column() == Some(column)).then_some(scan));
    }
    let below = |(index, input)| Some(lookups(input, column_below(node, index, column)?));
    node.inputs.iter().enumerate().filter_map(below).flatten().collect()
}
