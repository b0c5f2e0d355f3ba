//! Groups rows and aggregates them, by the groups and accumulators of single-table queries. Pure.
//!
//! Invariant: groups come in the order of their first rows, whatever the number of threads.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, new_null_array};
use arrow::datatypes::DataType;
use holdfast_model::expr::{sort_keys, text_bytes};

use super::batch::{BATCH_ROWS, LazyBatch, bytes_of};
use super::call_state::CallState;
use super::pipeline::RowPipeline;
use super::workspace::{CollectedRows, Workspace};
use super::{Opened, Runner};
use crate::QueryError;
use crate::engine::collated_groups::CollatedGroups;
use crate::engine::currencies::{AmountRows, GroupCurrencies};
use crate::engine::distinct::Distinct;
use crate::engine::groups::GroupKeys;
use crate::engine::selection::{GroupedRows, Selection, count_by_group};
use crate::note::AnswerNote;
use crate::relational::budget::HeldMemory;
use crate::relational::columns::ColumnNumber;
use crate::relational::plan::{GroupBy, GroupCall, KeyCollations, PlanNode};

/// The groups of one set of keys, and their aggregates.
pub struct Aggregation<'a> {
    work: Workspace<'a>,
    keys: &'a [ColumnNumber],
    groups: CollatedGroups,
    calls: Vec<RunningCall<'a>>,
    held: HeldMemory<'a>,
}

struct RunningCall<'a> {
    call: &'a GroupCall,
    seen: Option<Distinct>,
    /// Numbers the values of `distinct_by`.
    combinations: Option<Box<Aggregation<'a>>>,
    state: CallState<'a>,
    currencies: GroupCurrencies,
}

impl<'a> Aggregation<'a> {
    pub fn new(
        work: Workspace<'a>,
        keys: &'a [ColumnNumber],
        collations: &KeyCollations,
        calls: &'a [GroupCall],
    ) -> Self {
        let collation = |key| collations.get(key).copied().unwrap_or_default();
        let groups = CollatedGroups::new(keys.iter().map(|key| (&work.columns[*key].data_type, collation(key))));
        let calls = calls.iter().map(|call| RunningCall::new(work, call)).collect();
        Self { work, keys, groups, calls, held: work.budget.nothing() }
    }

    /// The group of each row, without counting it.
    fn assign(&mut self, batch: &mut LazyBatch) -> Result<Vec<u32>, QueryError> {
        let keys = batch.columns(self.keys, self.work.budget)?;
        // New groups copy their keys, and one long text may be many of them.
        self.work.budget.allows(keys.iter().map(text_bytes).sum())?;
        let (keys, mut ids): (Vec<_>, _) =
            (keys.into_iter().map(|array| GroupKeys { array, dictionary: None }).collect(), Vec::new());
        self.groups.assign(&keys, &Selection::All(batch.len()), &mut ids)?;
        self.held.grow_to(self.groups.bytes() + self.calls.iter().map(RunningCall::bytes).sum::<usize>())?;
        Ok(ids)
    }

    /// Gives the group of each row.
    pub fn add(&mut self, batch: &mut LazyBatch) -> Result<Vec<u32>, QueryError> {
        let (ids, groups) = (self.assign(batch)?, self.groups.len());
        let sizes =
            if groups <= ids.len() && !self.calls.is_empty() { count_by_group(&ids, groups) } else { Vec::new() };
        let rows = GroupedRows { selected: &Selection::All(ids.len()), group_ids: &ids, group_sizes: &sizes };
        for call in &mut self.calls {
            let before = call.bytes();
            call.add(self.work, batch, rows, groups)?;
            self.held.add(call.bytes().saturating_sub(before))?;
        }
        Ok(ids)
    }

    /// `step` is `add` or `assign`, here for any number of rows.
    pub fn for_all(
        &mut self,
        rows: &LazyBatch,
        step: fn(&mut Self, &mut LazyBatch) -> Result<Vec<u32>, QueryError>,
    ) -> Result<Vec<u32>, QueryError> {
        let mut ids = Vec::with_capacity(rows.len());
        for offset in (0..rows.len()).step_by(BATCH_ROWS) {
            ids.extend(step(self, &mut rows.slice(offset, BATCH_ROWS))?);
        }
        Ok(ids)
    }

    fn key_rows(&self) -> LazyBatch {
        LazyBatch::new(self.groups.len(), self.keys.iter().copied().zip(self.groups.values()))
    }

    fn merge(&mut self, other: Self) -> Result<(), QueryError> {
        self.work.budget.allows(other.groups.values_bytes())?;
        let ids = self.for_all(&other.key_rows(), Self::assign)?;
        for (own, other) in self.calls.iter_mut().zip(other.calls) {
            self.work.budget.check()?;
            own.currencies.are_mixed |= other.currencies.are_mixed;
            if let Some(column) = own.call.currency_column() {
                own.currencies.merge(&other.currencies, &ids, &self.work.columns[column].data_type);
            }
            own.state.merge(other.state, &ids, self.groups.len())?;
        }
        Ok(())
    }

    /// One row for each group.
    pub fn finish(self, notes: &mut Vec<AnswerNote>) -> Result<CollectedRows<'a>, QueryError> {
        let mut held = self.work.budget.hold(self.groups.values_bytes())?;
        let mut rows = self.key_rows();
        for RunningCall { call, state, currencies, .. } in self.calls {
            notes.extend(call.currencies.filter(|_| currencies.are_mixed).map(|check| check.currency.note()));
            if let Some(output) = call.currencies.and_then(|check| check.output) {
                let values = currencies.values(rows.len(), &self.work.columns[output].data_type);
                held.add(bytes_of(&values))?;
                rows.add(output, values);
            }
            if let CallState::Plain(accumulator) = &state {
                notes.extend(note(call, accumulator.most_values()));
            }
            let values = state.finish(self.work, rows.len())?;
            held.add(bytes_of(&values))?;
            rows.add(call.output, values);
        }
        Ok(CollectedRows { rows, held })
    }
}

/// `most_values`: of one group or frame.
pub fn note(call: &GroupCall, most_values: i64) -> Option<AnswerNote> {
    call.caution.as_ref().filter(|caution| most_values >= caution.least_values).map(|caution| caution.note.clone())
}

impl<'a> RunningCall<'a> {
    fn new(work: Workspace<'a>, call: &'a GroupCall) -> Self {
        let state = CallState::new(call, &work.columns[call.output].data_type);
        // Texts are made distinct once they are sorted.
        let argument = call.argument.as_ref().filter(|_| call.is_distinct && !matches!(state, CallState::Texts(_)));
        let (seen, combinations) = match (argument, &call.distinct_by[..]) {
            (None, _) => (None, None),
            (Some(argument), []) => (Some(argument.expr.data_type().clone()), None),
            (Some(_), keys) => {
                (Some(DataType::Int64), Some(Box::new(Aggregation::new(work, keys, &call.collations, &[]))))
            }
        };
        Self { call, seen: seen.map(Distinct::new), combinations, state, currencies: GroupCurrencies::default() }
    }

    fn bytes(&self) -> usize {
        self.state.bytes() + self.seen.as_ref().map_or(0, Distinct::bytes) + self.currencies.bytes()
    }

    fn add(
        &mut self,
        work: Workspace<'_>,
        batch: &mut LazyBatch,
        rows: GroupedRows<'_>,
        groups: usize,
    ) -> Result<(), QueryError> {
        let mut filter = self.call.filter.as_ref().map(|filter| work.holds(filter, batch)).transpose()?;
        let argument =
            self.call.argument.as_ref().map(|it| work.values_where(it, batch, filter.as_ref())).transpose()?;
        if let (Some(_), Some(amounts)) = (self.call.currencies, argument.as_deref()) {
            let currencies = self.call.currency_column().map(|column| batch.column(column, work.budget)).transpose()?;
            let amounts = AmountRows { amounts, currencies: currencies.as_deref(), filter: filter.as_ref() };
            self.currencies.add(amounts, rows.selected, rows.group_ids);
        }
        if let (Some(seen), Some(argument)) = (&mut self.seen, &argument) {
            let compared: ArrayRef = match &mut self.combinations {
                Some(all) => Arc::new(Int64Array::from_iter_values(all.assign(batch)?.into_iter().map(i64::from))),
                None => sort_keys(argument, self.call.collation())?,
            };
            filter = Some(first_occurrences(seen, rows, &compared, filter.as_ref()));
        }
        self.state.resize(groups);
        self.state.add(work, batch, rows, argument, filter.as_ref())
    }
}

/// The rows that pass `filter`, and whose value is new to their group.
fn first_occurrences(
    seen: &mut Distinct,
    rows: GroupedRows<'_>,
    values: &ArrayRef,
    filter: Option<&BooleanArray>,
) -> BooleanArray {
    let (filtered, mut is_first) = (rows.filtered(Some(values), filter), vec![false; values.len()]);
    let rows = filtered.as_ref().map_or(rows, |filtered| filtered.as_rows());
    seen.add(rows.group_ids, values, rows.selected, |_, row| is_first[row] = true);
    is_first.into()
}

impl<'a> Runner<'a> {
    /// `always`: groups that exist even without rows, in the sets that have no other keys.
    pub(super) fn group(
        &mut self,
        rows: RowPipeline<'a>,
        group: &'a GroupBy,
        always: Option<&'a PlanNode>,
    ) -> Opened<'a> {
        let work = self.work;
        // Two threads would each count a value that both have seen.
        let threads = if group.calls.iter().any(|call| call.is_distinct) { 1 } else { work.threads };
        let new = || {
            group
                .sets
                .iter()
                .map(|set| Aggregation::new(work, set, &group.collations, &group.calls))
                .collect::<Vec<_>>()
        };
        let mut parts = rows.fold(threads, new, |sets, mut batch| {
            Ok(sets.iter_mut().try_for_each(|set| set.add(&mut batch).map(drop))?)
        })?;
        drop(rows);
        let mut sets = parts.remove(0);
        for part in parts {
            sets.iter_mut().zip(part).try_for_each(|(set, other)| set.merge(other))?;
        }
        if let Some(always) = always {
            let columns = always.columns();
            let always = work.collect(self.open(always, &columns, &[])?, &columns)?;
            for set in sets.iter_mut().filter(|set| set.keys.iter().all(|key| columns.contains(key))) {
                set.for_all(&always.rows, Aggregation::assign)?;
            }
        }
        let mut all = RowPipeline::new([], work.budget);
        for (number, set) in sets.into_iter().enumerate() {
            let absent: Vec<_> = group.keys().into_iter().filter(|key| !set.keys.contains(key)).collect();
            let CollectedRows { mut rows, mut held } = set.finish(&mut self.notes)?;
            for key in absent {
                rows.add(key, new_null_array(&work.columns[key].data_type, rows.len()));
                held.grow_to(rows.bytes())?;
            }
            if let Some(column) = group.set_number {
                rows.add(column, Arc::new(Int64Array::from_value(number as i64, rows.len())));
            }
            all.append(work.pipeline(CollectedRows { rows, held }));
        }
        Ok(all)
    }
}
