//! The groups of a query in progress, with their aggregates. Pure.
//!
//! Invariant: aggregates with one filter test each row once. What they keep counts against the query's limit as it grows.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use holdfast_model::expr::{EvaluationContext, Expr, text_bytes};
use holdfast_model::work_limit::WorkStep;

use super::accumulate::Accumulator;
use super::collated_groups::CollatedGroups;
use super::currencies::{AmountRows, GroupCurrencies};
use super::distinct::SharedIds;
use super::filter::PassingRows;
use super::groups::GroupKeys;
use super::selection::{GroupedRows, OwnedGroupedRows, Selection, count_by_group};
use super::{batch, block, grouping_of, row_blocks, value};
use crate::QueryError;
use crate::note::AnswerNote;
use crate::sql::plan::{Grouping, PlannedAggregate, QueryPlan};

pub(super) struct Grouped {
    groups: CollatedGroups,
    accumulators: Vec<Accumulator>,
    /// One for each aggregate, if any has a currency to check; else none.
    currencies: Vec<GroupCurrencies>,
    /// By the place of the first distinct count that has them.
    shared_ids: BTreeMap<usize, SharedIds>,
    /// Reused: the group id of each selected row.
    group_ids: Vec<u32>,
    /// Keys and arguments are plain columns. Then rows can stay in the block: skipping some is cheaper than copying the
    /// others. Computed expressions cannot do this, since they could fail for rows that are not selected.
    columns_only: bool,
}

/// A query's groups and aggregates over some of its rows.
pub struct PartialGroups {
    count: usize,
    keys: Vec<ArrayRef>,
    accumulators: Vec<Accumulator>,
    currencies: Vec<GroupCurrencies>,
    pub(super) has_case_miss: bool,
}

impl PartialGroups {
    pub fn bytes(&self) -> usize {
        let keys = self.keys.iter().map(|key| key.get_array_memory_size());
        let accumulators = self.accumulators.iter().map(|it| it.bytes() + size_of_val(it));
        keys.chain(accumulators).chain(self.currencies.iter().map(GroupCurrencies::bytes)).sum()
    }
}

/// Those of a block that pass an aggregate's filter.
struct FilteredRows {
    filter: BooleanArray,
    rows: OwnedGroupedRows,
}

impl FilteredRows {
    fn new(all: GroupedRows<'_>, filter: BooleanArray) -> Self {
        Self { rows: all.filtered(None, Some(&filter)).expect("there is a filter"), filter }
    }
}

impl Grouped {
    pub fn new(grouping: &Grouping) -> Self {
        let accumulators = grouping.aggregates.iter().map(|call| {
            let argument = call.argument.as_ref().map(Expr::data_type);
            Accumulator::new(call.function, argument, &call.output).collated(call.collation)
        });
        let arguments = grouping.aggregates.iter().filter_map(|call| call.argument.as_ref());
        let columns_only = grouping.aggregates.iter().all(|call| call.filter.is_none())
            && grouping.keys.iter().chain(arguments).all(|expr| expr.as_column().is_some());
        let has_currencies = grouping.aggregates.iter().any(|call| call.currency.is_some());
        let shared = |call: &PlannedAggregate| {
            Some((call.first_with_values?, SharedIds::new(call.argument.as_ref()?.data_type().clone())))
        };
        Self {
            columns_only,
            shared_ids: grouping.aggregates.iter().filter_map(shared).collect(),
            currencies: grouping.aggregates.iter().filter(|_| has_currencies).map(|_| Default::default()).collect(),
            groups: CollatedGroups::new(
                grouping.keys.iter().map(Expr::data_type).zip(grouping.collations.iter().copied()),
            ),
            accumulators: accumulators.collect(),
            group_ids: Vec::new(),
        }
    }

    pub fn bytes(&self) -> usize {
        let currencies = self.currencies.iter().map(GroupCurrencies::bytes);
        let shared = self.shared_ids.values().map(SharedIds::bytes);
        self.groups.bytes()
            + self.accumulators.iter().map(Accumulator::bytes).chain(currencies).chain(shared).sum::<usize>()
    }

    /// What `finish` needs besides.
    pub fn values_bytes(&self) -> usize {
        self.groups.values_bytes()
    }

    pub fn notes(&self, grouping: &Grouping) -> Vec<AnswerNote> {
        let cautions = grouping.aggregates.iter().zip(&self.accumulators).filter_map(|(call, accumulator)| {
            call.caution.as_ref().filter(|caution| accumulator.most_values() >= caution.least_values)
        });
        let mixed = grouping.aggregates.iter().zip(&self.currencies).filter(|(_, it)| it.are_mixed);
        mixed.filter_map(|(call, _)| Some(call.currency?.note())).chain(cautions.map(|it| it.note.clone())).collect()
    }

    pub fn push(
        &mut self,
        plan: &QueryPlan,
        passing: &PassingRows<'_>,
        context: &EvaluationContext<'_>,
        limit: usize,
    ) -> Result<(), QueryError> {
        if self.columns_only {
            return self.add_columns(plan, passing, context, limit);
        }
        let (grouping, rows) = (grouping_of(plan), passing.rows(plan)?);
        let mut key_bytes = 0;
        let mut keys = Vec::with_capacity(grouping.keys.len());
        for key in &grouping.keys {
            let array = value(key, &rows, context)?;
            count_grouped(&mut key_bytes, text_bytes(&array), limit, context)?;
            keys.push(GroupKeys { array, dictionary: None });
        }
        let selected = Selection::All(rows.num_rows());
        self.groups.assign(&keys, &selected, &mut self.group_ids)?;
        let mut kept = 0;
        count_grouped(&mut kept, self.groups.bytes(), limit, context)?;
        let counts = self.group_sizes();
        let grouped_rows = GroupedRows { selected: &selected, group_ids: &self.group_ids, group_sizes: &counts };
        let mut filtered = BTreeMap::new();
        self.shared_ids.values_mut().for_each(SharedIds::begin_block);
        for (place, (call, accumulator)) in grouping.aggregates.iter().zip(&mut self.accumulators).enumerate() {
            if let Some(filter) = call.filter.as_ref().filter(|_| call.first_with_filter == place) {
                filtered.insert(place, FilteredRows::new(grouped_rows, filter.evaluate_filter(&rows, context)?));
            }
            let own = filtered.get(&call.first_with_filter);
            let filter = own.map(|it| &it.filter);
            let counted = own.map_or(grouped_rows, |it| it.rows.as_rows());
            let argument = |argument: &Expr| match (value(argument, &rows, context), filter) {
                (Err(_), Some(filter)) => Ok(argument.evaluate_where(&rows, filter, context)?),
                (value, _) => value,
            };
            let argument = call.argument.as_ref().map(argument).transpose()?;
            let small = || argument.as_ref().is_some_and(|argument| block::is_small(argument));
            accumulator.resize(self.groups.len());
            match call.first_with_values.and_then(|first| self.shared_ids.get_mut(&first)).zip(argument.as_ref()) {
                Some((shared, values)) => {
                    let known = if call.first_with_values == Some(place) { 0 } else { shared.bytes() };
                    accumulator.update_sharing(counted, values, shared)?;
                    kept += shared.bytes() - known;
                }
                None => accumulator.update(counted, argument.as_deref(), small, None)?,
            }
            if let (Some(currency), Some(amounts)) = (call.currency, argument.as_deref()) {
                let currencies = currency.column().map(|column| rows.column(column).as_ref());
                let amounts = AmountRows { amounts, currencies, filter };
                self.currencies[place].add(amounts, &selected, &self.group_ids);
                kept += self.currencies[place].bytes();
            }
            count_grouped(&mut kept, accumulator.bytes(), limit, context)?;
        }
        Ok(())
    }

    /// Aggregates without copying rows, and with the facts known of the columns.
    fn add_columns(
        &mut self,
        plan: &QueryPlan,
        passing: &PassingRows<'_>,
        context: &EvaluationContext<'_>,
        limit: usize,
    ) -> Result<(), QueryError> {
        let (grouping, PassingRows { block, selected }) = (grouping_of(plan), passing);
        let column = |expr: &Expr| block.column(plan.read_columns[expr.as_column().expect("columns only")]);
        let key = |key: &Expr| GroupKeys { array: column(key).array.clone(), dictionary: column(key).dictionary() };
        let keys: Vec<_> = grouping.keys.iter().map(key).collect();
        self.groups.assign(&keys, selected, &mut self.group_ids)?;
        let mut kept = 0;
        count_grouped(&mut kept, self.groups.bytes(), limit, context)?;
        let counts = self.group_sizes();
        let grouped_rows = GroupedRows { selected, group_ids: &self.group_ids, group_sizes: &counts };
        for (place, (call, accumulator)) in grouping.aggregates.iter().zip(&mut self.accumulators).enumerate() {
            let argument = call.argument.as_ref().map(column);
            let small = || argument.is_some_and(|argument| argument.is_small());
            accumulator.resize(self.groups.len());
            accumulator.update(grouped_rows, argument.map(|argument| argument.array.as_ref()), small, None)?;
            if let (Some(currency), Some(amounts)) = (call.currency, argument) {
                let currencies = currency.column().map(|column| block.rows.column(plan.read_columns[column]).as_ref());
                let amounts = AmountRows { amounts: amounts.array.as_ref(), currencies, filter: None };
                self.currencies[place].add(amounts, selected, &self.group_ids);
                kept += self.currencies[place].bytes();
            }
            count_grouped(&mut kept, accumulator.bytes(), limit, context)?;
        }
        Ok(())
    }

    pub fn into_partial(self, has_case_miss: bool) -> PartialGroups {
        let Self { groups, accumulators, currencies, .. } = self;
        PartialGroups { count: groups.len(), keys: groups.values(), accumulators, currencies, has_case_miss }
    }

    /// As if its rows were pushed.
    pub fn merge(
        &mut self,
        plan: &QueryPlan,
        other: &PartialGroups,
        context: &EvaluationContext<'_>,
        limit: usize,
    ) -> Result<(), QueryError> {
        let keys: Vec<_> = other.keys.iter().map(|key| GroupKeys { array: key.clone(), dictionary: None }).collect();
        self.groups.assign(&keys, &Selection::All(other.count), &mut self.group_ids)?;
        for (own, other) in self.accumulators.iter_mut().zip(&other.accumulators) {
            own.merge(other, &self.group_ids, self.groups.len())?;
        }
        for ((own, other), call) in self.currencies.iter_mut().zip(&other.currencies).zip(&grouping_of(plan).aggregates)
        {
            own.are_mixed |= other.are_mixed;
            if let Some(column) = call.currency.and_then(|it| it.column()) {
                own.merge(other, &self.group_ids, plan.read_schema.field(column).data_type());
            }
        }
        count_grouped(&mut 0, self.bytes(), limit, context)
    }

    /// As `GroupedRows` has them. A small block must not cost a pass over all groups.
    fn group_sizes(&self) -> Vec<i64> {
        let groups = self.groups.len();
        if groups <= self.group_ids.len() { count_by_group(&self.group_ids, groups) } else { Vec::new() }
    }

    /// The groups that meet `having`.
    pub fn finish(self, plan: &QueryPlan, context: &EvaluationContext<'_>) -> Result<RecordBatch, QueryError> {
        let (grouping, count) = (grouping_of(plan), self.groups.len());
        let mut columns = self.groups.values();
        for accumulator in self.accumulators {
            columns.push(accumulator.finish(count)?);
        }
        let mut rows = batch(&grouping.schema, columns, count)?;
        if let Some(having) = &grouping.having {
            rows = filter_record_batch(&rows, &having.evaluate_filter(&rows, context)?)?;
        }
        // The order of archived rows changes with each merge of files. That of an answer must not.
        if plan.table.is_of_rows() {
            row_blocks::sorted_by(&rows, grouping.collations.iter().copied().enumerate())
        } else {
            Ok(rows)
        }
    }
}

/// After each key and each aggregate, since every one of them may copy all texts of a block.
fn count_grouped(
    taken: &mut usize,
    more: usize,
    limit: usize,
    context: &EvaluationContext<'_>,
) -> Result<(), QueryError> {
    *taken += more;
    if *taken > limit {
        return Err(QueryError::WorkMemory(limit));
    }
    Ok(context.allow(WorkStep::Holding(*taken))?)
}
