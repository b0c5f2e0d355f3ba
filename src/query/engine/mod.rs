//! Executes a plan over blocks of metric rows. Pure.
//!
//! Invariant: the answer does not depend on how rows are spread over blocks, except for the order of rows with equal
//! sort keys. No more rows are kept than the answer or the slice can need.

pub mod accumulate;
pub mod block;
pub mod codes;
pub mod collated_groups;
pub mod currencies;
pub mod dense_ids;
pub mod distinct;
pub mod filter;
mod grouped;
pub mod groups;
pub mod keyed_amounts;
pub mod long_texts;
pub mod order;
pub mod row_blocks;
pub mod selection;
pub mod sums;
pub mod wide_totals;

use std::sync::atomic::AtomicBool;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{concat, take};
use arrow::datatypes::SchemaRef;
use holdfast_model::expr::{EvaluationContext, EvaluationError, Expr, text_bytes};
use holdfast_model::units::ByteSize;
use holdfast_model::work_limit::WorkStep;

use super::QueryError;
use super::sql::plan::{BoundPlan, Grouping, OrderValue, QueryPlan};
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use block::Block;
use filter::PassingRows;
use grouped::Grouped;
pub use grouped::PartialGroups;
use order::{Slice, SortOrder, sorted_rows};

/// With `order by`, rows that cannot be in the answer are dropped only when more than this many are kept.
const MIN_KEPT_ROWS: usize = 4_096;

/// Memory limit of an answer in progress. It may exceed the blocks read: a query can repeat a constant text in each
/// row, or name a column a thousand times.
pub const MAX_ANSWER_BYTES: usize = if cfg!(test) { 1 << 20 } else { 128 << 20 };
/// Memory limit of groups and their aggregates, unless `Execution::within` sets another.
const MAX_GROUPED_BYTES: usize = 4 * MAX_ANSWER_BYTES;

/// The most notes on an answer.
pub const MAX_NOTES: usize = 4;
pub const CASE_NOTE: &str = "some texts match a condition except for upper and lower case, so they count as different; to ignore \
    case, write collate utf8mb4_general_ci, or set [query] collation";

/// Does the query need more blocks?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlocksNeeded {
    More,
    Enough,
}

pub struct Engine;

impl Engine {
    /// Executes `plan` over `blocks`, which have the metric table's columns and are those that `bound.scan` selects.
    pub fn execute(
        plan: &QueryPlan,
        bound: &BoundPlan,
        blocks: &[Block],
        context: &EvaluationContext<'_>,
        rows_limit: usize,
    ) -> Result<RecordBatch, QueryError> {
        let mut execution = Execution::new(plan, bound, rows_limit);
        for block in blocks {
            if execution.push(block, context)? == BlocksNeeded::Enough {
                break;
            }
        }
        execution.finish(context)
    }
}

/// A query in progress, to which blocks are pushed one by one.
pub struct Execution<'a> {
    plan: &'a QueryPlan,
    slice: Slice,
    whole_days: bool,
    rows_limit: usize,
    grouped_limit: usize,
    reduction: Reduction,
    has_case_miss: bool,
}

/// What an execution has kept of its blocks. It borrows nothing, so it can move between threads.
pub struct SuspendedExecution {
    reduction: Reduction,
    has_case_miss: bool,
}

enum Reduction {
    Rows(KeptRows),
    Groups(Box<Grouped>),
}

/// Rows that may be in the answer.
#[derive(Default)]
struct KeptRows {
    /// The columns of the answer, then those sort keys that are not among them.
    parts: Vec<Vec<ArrayRef>>,
    count: usize,
    bytes: usize,
}

impl<'a> Execution<'a> {
    pub fn new(plan: &'a QueryPlan, bound: &BoundPlan, rows_limit: usize) -> Self {
        let reduction = match &plan.grouping {
            None => Reduction::Rows(KeptRows::default()),
            Some(grouping) => Reduction::Groups(Box::new(Grouped::new(grouping))),
        };
        Self::resume(plan, bound, rows_limit, SuspendedExecution { reduction, has_case_miss: false })
    }

    /// `earlier`: of the same plan.
    pub fn resume(plan: &'a QueryPlan, bound: &BoundPlan, rows_limit: usize, earlier: SuspendedExecution) -> Self {
        // A scan of any day gives the rows without a time, too.
        let whole_days = bound.scan.whole_days && !plan.table.is_of_rows();
        Self {
            plan,
            slice: bound.slice,
            whole_days,
            rows_limit,
            grouped_limit: MAX_GROUPED_BYTES,
            reduction: earlier.reduction,
            has_case_miss: earlier.has_case_miss,
        }
    }

    /// Sets the memory limit of groups and their aggregates.
    pub fn within(self, work_memory: ByteSize) -> Self {
        Self { grouped_limit: work_memory.bytes(), ..self }
    }

    pub fn suspend(self) -> SuspendedExecution {
        SuspendedExecution { reduction: self.reduction, has_case_miss: self.has_case_miss }
    }

    /// The memory of what is kept.
    pub fn bytes(&self) -> usize {
        match &self.reduction {
            Reduction::Rows(kept) => kept.bytes,
            Reduction::Groups(grouped) => grouped.bytes(),
        }
    }

    /// What `finish` needs besides.
    pub fn final_bytes(&self) -> usize {
        match &self.reduction {
            Reduction::Rows(kept) => kept.bytes,
            Reduction::Groups(grouped) => grouped.values_bytes(),
        }
    }

    /// Processes a block.
    pub fn push(&mut self, block: &Block, context: &EvaluationContext<'_>) -> Result<BlocksNeeded, QueryError> {
        let has_case_miss = AtomicBool::new(self.has_case_miss);
        let needed = self.reduce(block, &context.noticing_case(Some(&has_case_miss)));
        self.has_case_miss = has_case_miss.into_inner();
        needed
    }

    /// For a plan with groups.
    pub fn into_partial(self) -> PartialGroups {
        let Reduction::Groups(grouped) = self.reduction else { unreachable!("only groups are merged") };
        grouped.into_partial(self.has_case_miss)
    }

    /// Adds what another execution of the same plan has made of other rows.
    pub fn merge(&mut self, other: &PartialGroups, context: &EvaluationContext<'_>) -> Result<(), QueryError> {
        let Reduction::Groups(grouped) = &mut self.reduction else { unreachable!("only groups are merged") };
        self.has_case_miss |= other.has_case_miss;
        grouped.merge(self.plan, other, context, self.grouped_limit)
    }

    fn reduce(&mut self, block: &Block, context: &EvaluationContext<'_>) -> Result<BlocksNeeded, QueryError> {
        let passing = PassingRows::of(self.plan, self.whole_days, block, context)?;
        let Some(passing) = passing else { return Ok(BlocksNeeded::More) };
        match &mut self.reduction {
            Reduction::Groups(grouped) => {
                grouped.push(self.plan, &passing, context, self.grouped_limit).map(|()| BlocksNeeded::More)
            }
            Reduction::Rows(kept) => {
                let rows = passing.rows(self.plan)?;
                kept.count += rows.num_rows();
                let columns = answer_columns(self.plan, &rows, context, &mut kept.bytes)?;
                kept.parts.push(columns);
                self.limit_rows()
            }
        }
    }

    /// Drops rows that cannot be in the answer, and fails as soon as the answer is certain to have too many.
    fn limit_rows(&mut self) -> Result<BlocksNeeded, QueryError> {
        let (plan, slice) = (self.plan, self.slice);
        let Reduction::Rows(kept) = &mut self.reduction else { return Ok(BlocksNeeded::More) };
        let answer = kept.count.saturating_sub(slice.offset).min(slice.limit.unwrap_or(usize::MAX));
        if answer > self.rows_limit {
            return Err(QueryError::RowsLimit(self.rows_limit));
        }
        if plan.order.is_empty() {
            return Ok(if kept.count >= slice.end() { BlocksNeeded::Enough } else { BlocksNeeded::More });
        }
        if kept.count > slice.end().saturating_mul(2).max(MIN_KEPT_ROWS) {
            let columns = kept.concatenated()?;
            let first = Slice { offset: 0, limit: Some(slice.end()) };
            let columns = sort_and_slice(plan, columns, kept.count, first)?;
            (kept.count, kept.bytes) = (slice.end(), columns.iter().map(bytes).sum());
            kept.parts = vec![columns];
        }
        Ok(BlocksNeeded::More)
    }

    /// What readers of the answer should know of its numbers.
    pub fn notes(&self) -> Vec<AnswerNote> {
        let mut notes = Vec::from_iter(self.has_case_miss.then(|| AnswerNote::new(CASE_NOTE, NamedData::Nothing)));
        if let Reduction::Groups(grouped) = &self.reduction {
            super::quality::add_new(&mut notes, grouped.notes(grouping_of(self.plan)));
        }
        notes.truncate(MAX_NOTES);
        notes
    }

    pub fn finish(self, context: &EvaluationContext<'_>) -> Result<RecordBatch, QueryError> {
        let (columns, count) = match self.reduction {
            Reduction::Rows(kept) if kept.parts.is_empty() => {
                return Ok(RecordBatch::new_empty(self.plan.schema.clone()));
            }
            Reduction::Rows(kept) => (kept.concatenated()?, kept.count),
            Reduction::Groups(grouped) => {
                let rows = grouped.finish(self.plan, context)?;
                keyed_amounts::check_order(self.plan, &rows, self.slice, context)?;
                (answer_columns(self.plan, &rows, context, &mut 0)?, rows.num_rows())
            }
        };
        let mut columns = sort_and_slice(self.plan, columns, count, self.slice)?;
        columns.truncate(self.plan.outputs.len());
        let rows = columns[0].len();
        if rows > self.rows_limit {
            return Err(QueryError::RowsLimit(self.rows_limit));
        }
        batch(&self.plan.schema, columns, rows)
    }
}

/// The columns of the answer, then those sort keys that are not among them. `taken`: the size of what is kept.
fn answer_columns(
    plan: &QueryPlan,
    rows: &RecordBatch,
    context: &EvaluationContext<'_>,
    taken: &mut usize,
) -> Result<Vec<ArrayRef>, QueryError> {
    let keys = plan.order.iter().filter_map(|key| match &key.value {
        OrderValue::Expr(expr) => Some(expr),
        OrderValue::Output(_) => None,
    });
    let column = |expr: &Expr| {
        let column = value(expr, rows, context)?;
        count_answer(taken, bytes(&column), context)?;
        Ok(column)
    };
    plan.outputs.iter().chain(keys).map(column).collect()
}

/// Adds to the size, and fails above the limit.
fn count_answer(taken: &mut usize, more: usize, context: &EvaluationContext<'_>) -> Result<(), EvaluationError> {
    *taken += more;
    if *taken > MAX_ANSWER_BYTES {
        return Err(EvaluationError::TooLarge(MAX_ANSWER_BYTES));
    }
    context.allow(WorkStep::Holding(*taken))
}

/// About the size of an answer when it is copied or written.
pub fn answer_bytes(rows: &RecordBatch) -> usize {
    rows.columns().iter().map(bytes).sum()
}

/// The size of a column when copied. Values other than texts have at most 16 bytes.
fn bytes(column: &ArrayRef) -> usize {
    16 * column.len() + text_bytes(column)
}

fn value(expr: &Expr, rows: &RecordBatch, context: &EvaluationContext<'_>) -> Result<ArrayRef, QueryError> {
    match expr.as_column() {
        Some(column) => Ok(rows.column(column).clone()),
        None => Ok(expr.evaluate(rows, context)?),
    }
}

/// Sorts the rows as the plan says, and returns the slice of them.
fn sort_and_slice(
    plan: &QueryPlan,
    columns: Vec<ArrayRef>,
    count: usize,
    slice: Slice,
) -> Result<Vec<ArrayRef>, QueryError> {
    if plan.order.is_empty() {
        let offset = slice.offset.min(count);
        let length = (count - offset).min(slice.limit.unwrap_or(usize::MAX));
        return Ok(columns.into_iter().map(|column| column.slice(offset, length)).collect());
    }
    let mut extra = plan.outputs.len();
    let keys: Vec<(ArrayRef, SortOrder)> = (plan.order.iter())
        .map(|key| {
            let column = match key.value {
                OrderValue::Output(index) => index,
                OrderValue::Expr(_) => {
                    extra += 1;
                    extra - 1
                }
            };
            (columns[column].clone(), key.direction)
        })
        .collect();
    let numbers = UInt32Array::from(sorted_rows(&keys, count, slice));
    Ok(columns.iter().map(|column| take(column, &numbers, None)).collect::<Result<_, _>>()?)
}

fn batch(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, QueryError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

impl KeptRows {
    fn concatenated(&self) -> Result<Vec<ArrayRef>, QueryError> {
        if let [only] = self.parts.as_slice() {
            return Ok(only.clone());
        }
        let column = |index: usize| {
            let parts: Vec<_> = self.parts.iter().map(|part| part[index].as_ref()).collect();
            concat(&parts)
        };
        Ok((0..self.parts[0].len()).map(column).collect::<Result<_, _>>()?)
    }
}

fn grouping_of(plan: &QueryPlan) -> &Grouping {
    plan.grouping.as_ref().expect("only a plan with a grouping has groups")
}

#[cfg(test)]
mod tests;
