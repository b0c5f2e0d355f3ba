//! Finds where a plan combines or compares the amounts of measures, and which keys of their groups are equal there. Pure.
//!
//! No currency is followed through the operators. When the query has run, the groups that may have met must have one currency.
//! So a key that is not recognised can only cause a doubt.
//!
//! Invariant: any two amounts that one expression reads, or that an operator takes from several rows, are in a meeting.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::{Function, function_name};
use holdfast_model::money::Money;
use sqlparser::ast::{BinaryOperator, Expr};

use super::columns::{ColumnNumber, ColumnSet};
use super::plan::{
    GroupBy, GroupCall, GroupFunction, PlanNode, PlanOperator, Recursion, Relation, SortKey, Subquery, SubqueryResult,
    WindowBy, WindowFunction,
};
use super::scalar::{Predicate, Scalar, ScalarCompiler};
use super::traced_amounts::{KeyLink, KeyLinks, SourceNumber, TracedRows, TracedValue};
use crate::QueryError;
use crate::sql::money_marks::{MoneyUnit, fixed_by, mark_of};
use crate::sql::pruning::conjuncts;
use crate::sql::rewrite::{children, without_parentheses};

/// A measure's value, over the rows of its grouping.
#[derive(Debug)]
pub struct AmountSource {
    /// An aggregate of that grouping.
    pub call: ColumnNumber,
    pub amount: Scalar,
    pub currency: Scalar,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Meeting {
    pub sources: [SourceNumber; 2],
    /// Groups meet only if they are equal in these.
    pub keys: Vec<[ColumnNumber; 2]>,
    pub harm: MeetingHarm,
}

/// When several currencies in a meeting make the answer wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MeetingHarm {
    Always,
    /// It is an aggregate that checks the currencies of its own rows, and that has found several.
    IfNoted,
    /// It is the order of an answer that shows each currency, and that has as many rows as this `limit`.
    IfCutAt(usize),
}

#[derive(Debug, Default)]
pub struct AmountMeetings {
    pub sources: Vec<AmountSource>,
    pub all: BTreeSet<Meeting>,
}

struct MeetingFinder<'a> {
    compiler: ScalarCompiler<'a>,
    money: &'a Money,
    /// Of the `with` queries so far.
    shared: Vec<SharedRows<'a>>,
    /// The keys of groupings, by their aggregates.
    groupings: BTreeMap<ColumnNumber, ColumnSet>,
    /// The outer rows of subqueries, and the last rounds of recursions.
    given: BTreeMap<ColumnNumber, TracedRows>,
    /// The sorts that only order the answer, each with the least `limit` at or above it.
    last_sorts: Vec<(&'a PlanNode, usize)>,
    found: AmountMeetings,
}

struct SharedRows<'a> {
    columns: &'a [ColumnNumber],
    rows: TracedRows,
    has_owner: bool,
}

type Traced<T> = Result<T, QueryError>;

pub fn find<'a>(
    result: &'a Relation,
    shared: &'a [Relation],
    compiler: ScalarCompiler<'a>,
    money: &'a Money,
) -> Traced<AmountMeetings> {
    let mut finder = MeetingFinder {
        compiler,
        money,
        shared: Vec::new(),
        groupings: BTreeMap::new(),
        given: BTreeMap::new(),
        last_sorts: last_sorts(&result.plan),
        found: AmountMeetings::default(),
    };
    for Relation { plan, columns, .. } in shared {
        let rows = finder.rows(plan)?;
        let has_owner = finder.has_owner(plan);
        finder.shared.push(SharedRows { columns, rows, has_owner });
    }
    let rows = finder.rows(&result.plan)?;
    if !finder.shows_currencies(&rows, &result.columns) {
        let strict = |meeting: Meeting| match meeting.harm {
            MeetingHarm::IfCutAt(_) => Meeting { harm: MeetingHarm::Always, ..meeting },
            _ => meeting,
        };
        finder.found.all = finder.found.all.into_iter().map(strict).collect();
    }
    Ok(finder.found)
}

fn last_sorts(mut node: &PlanNode) -> Vec<(&PlanNode, usize)> {
    let mut found = Vec::new();
    let mut limit = usize::MAX;
    loop {
        match &node.operator {
            PlanOperator::Sort { slice, .. } if slice.offset == 0 => {
                limit = limit.min(slice.limit.unwrap_or(usize::MAX));
                found.push((node, limit));
            }
            PlanOperator::Compute(_) | PlanOperator::Union { .. } if node.inputs.len() == 1 => {}
            _ => return found,
        }
        node = &node.inputs[0];
    }
}

impl MeetingFinder<'_> {
    fn rows(&mut self, node: &PlanNode) -> Traced<TracedRows> {
        self.compiler.context.check()?;
        match &node.operator {
            PlanOperator::Scan(_) | PlanOperator::Values { .. } => Ok(TracedRows::default()),
            PlanOperator::Shared { index, columns } => {
                let shared = &self.shared[*index];
                Ok(shared.rows.copied(shared.columns, columns))
            }
            PlanOperator::OuterValues { of, outer, number } => {
                let rows = self.given.get(of).map(|rows| rows.copied(outer, outer)).unwrap_or_default();
                Ok(TracedRows { fixed: outer.iter().chain([number]).copied().collect(), ..rows })
            }
            PlanOperator::LastRound { of, columns } => {
                Ok(self.given.get(&of[0]).map(|rows| rows.copied(of, columns)).unwrap_or_default())
            }
            PlanOperator::Barrier(_) | PlanOperator::Once(_) => self.rows(&node.inputs[0]),
            PlanOperator::Filter(on) | PlanOperator::InnerJoin(on) | PlanOperator::OuterJoin { on, .. } => {
                self.joined(node, on)
            }
            PlanOperator::Compute(all) => {
                let mut rows = self.rows(&node.inputs[0])?;
                all.iter().try_for_each(|(column, scalar)| self.compute(*column, scalar, &mut rows))?;
                Ok(rows)
            }
            PlanOperator::Group(group) => self.rows(&node.inputs[0]).and_then(|rows| self.grouped(group, &rows)),
            PlanOperator::SoleValues(all) => {
                let mut rows = self.rows(&node.inputs[0])?;
                for sole in all {
                    rows.values.insert(sole.output, self.column(sole.least, &rows));
                }
                Ok(rows)
            }
            PlanOperator::Window(window) => self.rows(&node.inputs[0]).and_then(|rows| self.windowed(window, rows)),
            PlanOperator::Sort { order, .. } => {
                let rows = self.rows(&node.inputs[0])?;
                let last = self.last_sorts.iter().find(|(sort, _)| std::ptr::eq(*sort, node));
                let harm = last.map_or(MeetingHarm::Always, |(_, limit)| MeetingHarm::IfCutAt(*limit));
                self.sorted(order, &rows, rows.fixed.clone(), harm);
                Ok(rows)
            }
            PlanOperator::Union { columns, sources } => self.united(&node.inputs, sources, columns),
            PlanOperator::Subquery(subquery) => self.with_subquery(node, subquery),
            PlanOperator::Series(series) => {
                let mut rows = self.rows(&node.inputs[0])?;
                let parts = node.operator.reads().into_iter().map(|it| self.column(it, &rows)).collect();
                rows.values.insert(series.output, self.combined(parts));
                Ok(rows)
            }
            PlanOperator::Recursion(recursion) => self.recursive(recursion, &node.inputs),
        }
    }

    fn column(&self, column: ColumnNumber, rows: &TracedRows) -> TracedValue {
        rows.values.get(&column).cloned().unwrap_or_else(|| {
            let is_currency = self.compiler.columns[column].is_currency_by(self.money);
            TracedValue::of_unit(if is_currency { MoneyUnit::Currency } else { MoneyUnit::Plain })
        })
    }

    fn shows_currencies(&self, rows: &TracedRows, shown: &[ColumnNumber]) -> bool {
        let is_currency = |it: &ColumnNumber| self.compiler.columns[*it].is_currency_by(self.money);
        let has_currency =
            |links: &KeyLinks| shown.iter().filter_map(|it| links.get(it)).any(|it| is_currency(&it.key));
        let mut all = shown.iter().filter_map(|it| rows.values.get(it)).flat_map(|it| it.sources.values()).peekable();
        all.peek().is_some() && all.all(has_currency)
    }

    fn has_owner(&self, plan: &PlanNode) -> bool {
        plan.nodes().any(|node| match &node.operator {
            PlanOperator::Scan(scan) => scan.table.metric.table.has_owner(),
            PlanOperator::Shared { index, .. } => self.shared[*index].has_owner,
            _ => false,
        })
    }

    fn meet(&mut self, one: &TracedValue, other: &TracedValue, harm: MeetingHarm) {
        for (first, links) in &one.sources {
            for (second, others) in &other.sources {
                let pair = |(column, link): (&ColumnNumber, &KeyLink)| {
                    others.get(column).filter(|it| it.is_sure || link.is_sure).map(|it| [link.key, it.key])
                };
                let keys: BTreeSet<_> = links.iter().filter_map(pair).collect();
                // A group has only one currency.
                let is_own_key = |key: &ColumnNumber| keys.contains(&[*key, *key]);
                if first != second || !self.groupings[&self.found.sources[*first].call].iter().all(is_own_key) {
                    self.found.all.insert(Meeting { sources: [*first, *second], keys: Vec::from_iter(keys), harm });
                }
            }
        }
    }

    /// Values of one row meet.
    fn combined(&mut self, parts: Vec<TracedValue>) -> TracedValue {
        let mut all = TracedValue::default();
        for part in parts {
            self.meet(&all, &part, MeetingHarm::Always);
            all.add(part);
        }
        all
    }

    /// The values of all rows meet that are equal in `shared`.
    fn across_rows(&mut self, value: TracedValue, shared: &ColumnSet, harm: MeetingHarm) -> TracedValue {
        let value = value.within(shared);
        self.meet(&value, &value, harm);
        value
    }

    /// Rows are told apart by `keys`, as in groups.
    fn keyed(&mut self, keys: &[ColumnNumber], rows: &TracedRows) {
        let shared = keys.iter().chain(&rows.fixed).copied().collect();
        for key in keys.iter().filter(|key| !rows.fixed.contains(key)) {
            self.across_rows(self.column(*key, rows), &shared, MeetingHarm::Always);
        }
    }

    /// A key decides only among rows that are equal in those before it.
    fn sorted(&mut self, order: &[SortKey], rows: &TracedRows, mut shared: ColumnSet, harm: MeetingHarm) {
        for (key, _) in order {
            self.across_rows(self.column(*key, rows), &shared, harm);
            shared.insert(*key);
        }
    }

    fn scalar(&mut self, scalar: &Scalar, rows: &TracedRows) -> Traced<TracedValue> {
        self.value(&mut (*scalar.ast).clone(), rows)
    }

    fn value(&mut self, expr: &mut Expr, rows: &TracedRows) -> Traced<TracedValue> {
        if let Some(column) = ColumnNumber::of(expr) {
            return Ok(self.column(column, rows));
        }
        if let Some(value) = self.measure(expr)? {
            return Ok(value);
        }
        let parts = children(expr).into_iter().map(|part| self.value(part, rows)).collect::<Traced<Vec<_>>>()?;
        let unit = MoneyUnit::of(expr, &parts.iter().map(|it| it.unit).collect::<Vec<_>>());
        let sources = self.combined(parts).sources;
        Ok(if unit.is_money() { TracedValue { unit, sources } } else { TracedValue::of_unit(unit) })
    }

    /// `None`: it is no marked value of a measure.
    fn measure(&mut self, expr: &Expr) -> Traced<Option<TracedValue>> {
        let Some(mark) = mark_of(expr) else { return Ok(None) };
        self.compiler.context.check()?;
        let amount = self.compiler.scalar(without_parentheses(expr).clone(), None)?;
        let Some(call) = amount.inputs.iter().copied().find(|it| self.groupings.contains_key(it)) else {
            return Ok(None);
        };
        let known = self.found.sources.iter().position(|it| it.amount.ast == amount.ast);
        let number = known.unwrap_or(self.found.sources.len());
        if known.is_none() {
            let currency = self.compiler.scalar(mark.currency.clone(), None)?;
            self.found.sources.push(AmountSource { call, amount, currency });
        }
        let links = self.groupings[&call].iter().map(|key| (*key, KeyLink { key: *key, is_sure: true })).collect();
        Ok(Some(TracedValue { unit: MoneyUnit::Money(mark.power), sources: [(number, links)].into() }))
    }

    fn compute(&mut self, column: ColumnNumber, scalar: &Scalar, rows: &mut TracedRows) -> Traced<()> {
        let value = self.scalar(scalar, rows)?;
        if value.unit != MoneyUnit::Plain {
            rows.values.insert(column, value);
        }
        let mut expr = without_parentheses(&scalar.ast).clone();
        let is_coalesce = matches!(&expr, Expr::Function(call) if function_name(call).as_deref() == Some("coalesce"));
        let originals: Option<Vec<_>> = match is_coalesce {
            true => children(&mut expr).into_iter().map(|part| ColumnNumber::of(part)).collect(),
            false => scalar.as_column().map(|original| vec![original]),
        };
        let Some(originals) = originals.filter(|all| all.iter().all(|it| self.are_alike(*it, column))) else {
            return Ok(());
        };
        rows.link(column, |links| {
            let all: Vec<_> = originals.iter().map(|it| links.get(it)).collect::<Option<_>>()?;
            let key = all.first()?.key;
            all.iter().all(|it| it.key == key).then(|| KeyLink { key, is_sure: all.iter().any(|it| it.is_sure) })
        });
        Ok(())
    }

    /// Are they compared as the keys of groups are?
    fn are_alike(&self, one: ColumnNumber, other: ColumnNumber) -> bool {
        let [one, other] = [one, other].map(|column| &self.compiler.columns[column]);
        one.data_type == other.data_type && one.collation.is_none() && other.collation.is_none()
    }

    /// Also for a filter, which joins nothing to its input.
    fn joined(&mut self, node: &PlanNode, on: &[Predicate]) -> Traced<TracedRows> {
        let mut rows = TracedRows::default();
        for input in &node.inputs {
            rows.join(self.rows(input)?);
        }
        let on: Vec<_> = on.iter().filter(|it| !it.is_hint).map(|it| &it.scalar).collect();
        let pairs = on.iter().filter_map(|it| equated(&it.ast)).filter(|[one, other]| self.are_alike(*one, *other));
        let pairs: Vec<_> = pairs.flat_map(|[one, other]| [[one, other], [other, one]]).collect();
        if let PlanOperator::OuterJoin { is_full, .. } = node.operator {
            let right = node.inputs[1].columns();
            for [from, to] in pairs.into_iter().filter(|[from, to]| right.contains(from) != right.contains(to)) {
                let is_sure = !is_full && right.contains(&from);
                rows.link(to, |links| links.get(&from).filter(|it| it.is_sure).map(|it| KeyLink { is_sure, ..*it }));
            }
        } else {
            rows.fixed.extend(on.iter().filter_map(|it| ColumnNumber::of(fixed_by(&it.ast)?)));
            while pairs.iter().any(|[from, to]| rows.link(*to, |links| links.get(from).copied())) {
                self.compiler.context.check()?;
            }
        }
        for input in node.inputs.iter().filter(|_| node.inputs.len() > 1) {
            let own = input.columns();
            let its_conditions = on.iter().filter(|it| it.inputs.iter().any(|column| own.contains(column)));
            let read: Vec<_> = its_conditions.flat_map(|it| it.inputs.iter().copied()).collect();
            self.mark_rates(input, &read, own, &mut rows);
        }
        on.iter().try_for_each(|condition| self.scalar(condition, &rows).map(drop))?;
        Ok(rows)
    }

    /// The `columns` of `lookup` are chosen by `keys`. Exchange rates are the same for all merchants.
    fn mark_rates(&self, lookup: &PlanNode, keys: &[ColumnNumber], columns: ColumnSet, rows: &mut TracedRows) {
        if self.has_owner(lookup) || keys.iter().all(|key| self.column(*key, rows).unit != MoneyUnit::Currency) {
            return;
        }
        for column in columns {
            if matches!(self.compiler.columns[column].data_type, DataType::Decimal128(_, 1..) | DataType::Float64) {
                rows.values.entry(column).or_insert_with(|| TracedValue::of_unit(MoneyUnit::Rate));
            }
        }
    }

    fn grouped(&mut self, group: &GroupBy, rows: &TracedRows) -> Traced<TracedRows> {
        let keys = group.keys();
        let in_all_sets = keys.iter().filter(|key| group.sets.iter().all(|set| set.contains(key)));
        let kept: ColumnSet = in_all_sets.copied().collect();
        let mut result = TracedRows { values: BTreeMap::new(), fixed: &rows.fixed & &kept };
        let shared = &kept | &rows.fixed;
        group.sets.iter().for_each(|set| self.keyed(set, rows));
        for key in keys.iter().filter(|key| rows.values.contains_key(key)) {
            result.values.insert(*key, self.column(*key, rows).within(&kept));
        }
        for call in &group.calls {
            let value = self.aggregate(call, rows, shared.clone())?.within(&kept);
            result.values.extend((value.unit != MoneyUnit::Plain).then_some((call.output, value)));
            self.groupings.insert(call.output, keys.clone());
        }
        Ok(result)
    }

    fn aggregate(&mut self, call: &GroupCall, rows: &TracedRows, shared: ColumnSet) -> Traced<TracedValue> {
        let mut equal = shared;
        if let Some(filter) = &call.filter {
            self.scalar(filter, rows)?;
            equal.extend(conjuncts((*filter.ast).clone()).iter().filter_map(|it| ColumnNumber::of(fixed_by(it)?)));
        }
        self.sorted(&call.order, rows, equal.clone(), MeetingHarm::Always);
        for key in &call.distinct_by {
            let shared = equal.iter().chain(&call.distinct_by).copied().collect();
            self.across_rows(self.column(*key, rows), &shared, MeetingHarm::Always);
        }
        let value = call.argument.as_ref().map(|it| self.scalar(it, rows)).transpose()?.unwrap_or_default();
        let is_checked = call.currency_column().is_some() && value.sources.len() == 1;
        let harm = if is_checked { MeetingHarm::IfNoted } else { MeetingHarm::Always };
        Ok(match call.function {
            GroupFunction::Plain(Function::Count) | GroupFunction::StringAgg(_) if !call.is_distinct => {
                TracedValue::default()
            }
            GroupFunction::Plain(Function::Count | Function::CountDistinct) => {
                self.across_rows(value, &equal, harm);
                TracedValue::default()
            }
            _ => self.across_rows(value, &equal, harm),
        })
    }

    fn windowed(&mut self, window: &WindowBy, mut rows: TracedRows) -> Traced<TracedRows> {
        let shared: ColumnSet = window.partition.iter().chain(&rows.fixed).copied().collect();
        self.keyed(&window.partition, &rows);
        self.sorted(&window.order, &rows, shared.clone(), MeetingHarm::Always);
        for call in &window.calls {
            let value = match &call.function {
                WindowFunction::Aggregate(call) => self.aggregate(call, &rows, shared.clone())?.within(&shared),
                WindowFunction::Shift { value, default, .. } => {
                    let shifted = self.across_rows(self.column(*value, &rows), &shared, MeetingHarm::Always);
                    self.combined(vec![shifted, self.column(*default, &rows)])
                }
                WindowFunction::Nth { value, .. } => {
                    self.across_rows(self.column(*value, &rows), &shared, MeetingHarm::Always)
                }
                WindowFunction::RowNumber | WindowFunction::Rank | WindowFunction::DenseRank => continue,
                WindowFunction::PercentRank | WindowFunction::CumeDist | WindowFunction::Ntile(_) => continue,
            };
            rows.values.insert(call.output, value);
        }
        Ok(rows)
    }

    fn united(
        &mut self,
        inputs: &[PlanNode],
        sources: &[Vec<ColumnNumber>],
        columns: &[ColumnNumber],
    ) -> Traced<TracedRows> {
        let mut all = TracedRows { values: BTreeMap::new(), fixed: columns.iter().copied().collect() };
        for (input, source) in inputs.iter().zip(sources) {
            let rows = self.rows(input)?;
            // Several inputs have the same value only in the outer columns of a subquery.
            let is_fixed = |(original, copy): &(&ColumnNumber, &ColumnNumber)| {
                rows.fixed.contains(original) && (inputs.len() == 1 || original == copy)
            };
            all.fixed = &all.fixed & &source.iter().zip(columns).filter(is_fixed).map(|(_, copy)| *copy).collect();
            all.append(rows.copied(source, columns));
        }
        Ok(all)
    }

    /// Each pass knows of more sources, or of fewer links. So it ends.
    fn recursive(&mut self, recursion: &Recursion, inputs: &[PlanNode]) -> Traced<TracedRows> {
        let Recursion { columns, sources, .. } = recursion;
        let mut all = TracedRows::default();
        loop {
            let before = all.clone();
            self.given.insert(columns[0], before.clone());
            all.append(self.united(inputs, sources, columns)?);
            if all == before {
                break;
            }
        }
        if !recursion.keeps_duplicates {
            self.keyed(columns, &all);
        }
        Ok(all)
    }

    fn with_subquery(&mut self, node: &PlanNode, subquery: &Subquery) -> Traced<TracedRows> {
        let mut rows = self.rows(&node.inputs[0])?;
        self.given.insert(subquery.number, rows.clone());
        let inner = self.rows(&node.inputs[1])?;
        let outer = subquery.outer.iter().copied().collect();
        match &subquery.result {
            SubqueryResult::Row(pairs) => {
                for (output, source) in pairs.iter().filter(|(_, source)| inner.values.contains_key(source)) {
                    let value = self.column(*source, &inner).within(&outer);
                    rows.values.extend((value.unit != MoneyUnit::Plain).then_some((*output, value)));
                }
                let outputs = subquery.result.outputs().into_iter().collect();
                self.mark_rates(&node.inputs[1], &subquery.outer, outputs, &mut rows);
            }
            SubqueryResult::In { value, among, .. } => {
                self.combined(vec![self.column(*value, &rows), self.column(*among, &inner).within(&outer)]);
            }
            SubqueryResult::Exists(_) => {}
        }
        Ok(rows)
    }
}

/// The columns that the condition says are equal.
pub fn equated(condition: &Expr) -> Option<[ColumnNumber; 2]> {
    match without_parentheses(condition) {
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } | Expr::IsNotDistinctFrom(left, right) => {
            Some([ColumnNumber::of(left)?, ColumnNumber::of(right)?])
        }
        _ => None,
    }
}
