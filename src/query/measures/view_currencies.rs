//! Derives from a view's plan whether its column with the currency is that of each amount. Pure.
//!
//! Invariant: it is only if that is proved: it is the amount's own, or equal to that, or the amount has none and one row determines both.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::aggregate_call::{Function, function_name};
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::written_name;
use sqlparser::ast::Expr;

use super::column_kinds::{kind_in, stored_fields};
use super::stored_money::StoredMoney;
use super::value_rows::ValueMark;
use super::view_rows::{ViewRows, columns_of, marks};
use crate::relational::RelationalPlan;
use crate::relational::columns::{ColumnNumber, ColumnSet};
use crate::relational::meetings::equated;
use crate::relational::plan::{
    GroupBy, GroupCall, GroupFunction, PlanNode, PlanOperator, Recursion, SubqueryResult, TableScan, WindowBy,
    WindowFunction,
};
use crate::relational::scalar::{Predicate, Scalar};
use crate::sql::amounts::of_table;
use crate::sql::money_marks::fixed_by;
use crate::sql::rewrite::{children, without_parentheses};

/// Their result names the same currency as their first argument.
const SPELLINGS: [&str; 5] = ["coalesce", "ifnull", "lower", "nullif", "upper"];

/// The currencies of the rows that a value is computed from.
#[derive(Debug, Clone, Default)]
struct OwnCurrencies {
    /// The value's own column stands for one that no other column has.
    columns: ColumnSet,
    /// Otherwise they count only if nothing else in an expression is money.
    is_money: bool,
}

/// The row of a table that a column's currency is from. A child that inherits it names its parent's.
struct CurrencyRow {
    table: Arc<str>,
    key: Vec<ColumnNumber>,
    currency: ColumnNumber,
}

pub struct ViewCurrencies<'a> {
    plan: &'a RelationalPlan,
    catalog: &'a Catalog,
    rows: &'a ViewRows<'a>,
    own: BTreeMap<ColumnNumber, OwnCurrencies>,
    /// The columns that have a column's value wherever that has one.
    equal: BTreeMap<ColumnNumber, ColumnSet>,
    /// Likewise, unless an outer join has left them null.
    joined: Vec<[ColumnNumber; 2]>,
    /// They are taken from any of several rows.
    picked: ColumnSet,
    /// By the literal that a condition equates them with.
    fixed: BTreeMap<String, ColumnSet>,
    currency_rows: Vec<CurrencyRow>,
}

impl<'a> ViewCurrencies<'a> {
    /// It needs a stack of `PLANNER_STACK_BYTES`.
    pub fn new(plan: &'a RelationalPlan, rows: &'a ViewRows<'a>, catalog: &'a Catalog) -> Self {
        let (own, equal, joined, picked, fixed, currency_rows) = Default::default();
        let mut found = Self { plan, catalog, rows, own, equal, joined, picked, fixed, currency_rows };
        plan.facts.shared.iter().chain([&plan.result]).for_each(|relation| found.follow(&relation.plan));
        found
    }

    /// Those of `among` that can stand for the amount's currency.
    pub fn of(&self, amount: ColumnNumber, among: &[ColumnNumber]) -> ColumnSet {
        let mut found: ColumnSet = among.iter().copied().collect();
        let own = self.own(amount).columns;
        for currency in &own {
            found = &found & &self.equal_to(*currency);
        }
        for term in self.rows.value(amount).terms.into_iter().filter(|_| own.is_empty()) {
            let known = self.rows.beside(term);
            found.retain(|it| known.contains(&ValueMark::Column(*it)) && !self.picked.contains(it));
        }
        found
    }

    fn own(&self, column: ColumnNumber) -> OwnCurrencies {
        self.own.get(&column).cloned().unwrap_or_default()
    }

    /// With itself.
    fn equal_to(&self, column: ColumnNumber) -> ColumnSet {
        let mut found = ColumnSet::from([column]);
        let mut rest = vec![column];
        while let Some(next) = rest.pop() {
            rest.extend(self.equal.get(&next).into_iter().flatten().filter(|it| found.insert(**it)));
        }
        found
    }

    fn pass_on(&mut self, from: ColumnNumber, to: ColumnNumber) {
        self.equal.entry(from).or_default().insert(to);
    }

    fn copy(&mut self, column: ColumnNumber, original: ColumnNumber) {
        self.own.insert(column, self.own(original));
        self.pass_on(original, column);
        self.pass_on(column, original);
        if self.picked.contains(&original) {
            self.picked.insert(column);
        }
    }

    fn follow(&mut self, node: &PlanNode) {
        node.inputs.iter().for_each(|input| self.follow(input));
        match &node.operator {
            PlanOperator::Scan(scan) => self.scan(scan),
            PlanOperator::Shared { index, columns } => {
                let plan = self.plan;
                self.unite(columns, std::slice::from_ref(&plan.facts.shared[*index].columns));
            }
            PlanOperator::Union { columns, sources } if sources.len() == 1 => {
                columns.iter().zip(&sources[0]).for_each(|(column, original)| self.copy(*column, *original));
            }
            PlanOperator::Union { columns, sources } | PlanOperator::Recursion(Recursion { columns, sources, .. }) => {
                self.unite(columns, sources);
            }
            PlanOperator::Filter(on) | PlanOperator::InnerJoin(on) => self.restrict(on),
            PlanOperator::OuterJoin { on, is_full } => {
                let right = node.inputs[1].columns();
                for pair in equalities(on).filter(|[from, to]| right.contains(from) != right.contains(to)) {
                    self.joined.push(pair);
                    if !is_full && right.contains(&pair[0]) {
                        self.pass_on(pair[0], pair[1]);
                    }
                }
                self.join_currency_rows();
            }
            PlanOperator::Compute(all) => all.iter().for_each(|(column, scalar)| self.compute(*column, scalar)),
            PlanOperator::Group(group) => self.group(group),
            PlanOperator::SoleValues(all) => {
                for value in all {
                    // The query fails if a group has several.
                    let calls = node.nodes().flat_map(|it| calls_of(&it.operator));
                    let least = calls.filter(|call| call.output == value.least).find_map(sole_column);
                    self.copy(value.output, least.unwrap_or(value.least));
                }
            }
            PlanOperator::Window(window) => self.window(window),
            PlanOperator::Subquery(subquery) => {
                if let SubqueryResult::Row(pairs) = &subquery.result {
                    pairs.iter().for_each(|(output, source)| self.copy(*output, *source));
                }
            }
            _ => {}
        }
    }

    fn scan(&mut self, scan: &TableScan) {
        let money = self.catalog.money();
        let table = &scan.table.metric.table;
        let currency = money.currency_field(&scan.table.schema).map(|place| scan.columns[place]);
        let is_left_out = !of_table(&scan.table, money).is_empty();
        let stored = StoredMoney::new(table, self.catalog);
        for (place, column) in scan.columns.iter().enumerate() {
            // No column shows its currency, just as if that were left out.
            let is_foreign = stored_fields(&scan.table, place).iter().any(|field| stored.has_foreign_currency(field));
            let shown = currency.filter(|_| !is_foreign);
            let columns = shown.or((is_left_out || is_foreign).then_some(*column)).into_iter().collect();
            let is_money = kind_in(&scan.table, place, &stored).is_money();
            self.own.insert(*column, OwnCurrencies { columns, is_money });
        }
        self.restrict(&scan.conditions);
        let Some(currency) = currency.filter(|_| scan.table.is_of_rows()) else { return };
        let mut add = |table: &Arc<str>, key: &[usize]| {
            let key = columns_of(scan, key).filter(|key| !key.is_empty());
            self.currency_rows.extend(key.map(|key| CurrencyRow { table: table.clone(), key, currency }));
        };
        add(&table.name, &table.key);
        let is_inherited = money.currency_column(table).is_some_and(|place| table.columns[place].inherited);
        if let Some(link) = table.parent.as_ref().filter(|_| is_inherited)
            && let Some(parent) = self.catalog.table(&link.table)
        {
            let own = |place: &usize| {
                if parent.key.len() > 1 && *place == parent.partition_by { table.partition_by } else { link.column }
            };
            add(&parent.name, &parent.key.iter().map(own).collect::<Vec<_>>());
        }
    }

    fn restrict(&mut self, conditions: &[Predicate]) {
        equalities(conditions).for_each(|[from, to]| self.pass_on(from, to));
        for condition in conditions.iter().filter(|it| !it.is_hint) {
            let mut condition = without_parentheses(&condition.scalar.ast).clone();
            let Some(column) = fixed_by(&condition).and_then(ColumnNumber::of) else { continue };
            for literal in children(&mut condition).into_iter().filter(|part| matches!(part, Expr::Value(_))) {
                self.fixed.entry(literal.to_string()).or_default().insert(column);
            }
        }
        self.join_currency_rows();
    }

    /// One row has one currency, however it is reached.
    fn join_currency_rows(&mut self) {
        let mut found = Vec::new();
        for one in &self.currency_rows {
            let key: Vec<_> = one.key.iter().map(|column| self.equal_to(*column)).collect();
            let is_same = |other: &&CurrencyRow| {
                other.table == one.table && key.iter().zip(&other.key).all(|(equal, column)| equal.contains(column))
            };
            found.extend(self.currency_rows.iter().filter(is_same).map(|other| [one.currency, other.currency]));
        }
        found.into_iter().for_each(|[from, to]| self.pass_on(from, to));
    }

    fn of_scalar(&self, scalar: &Scalar) -> OwnCurrencies {
        let mut all = OwnCurrencies::default();
        let mut expr = (*scalar.ast).clone();
        let mut rest = vec![&mut expr];
        while let Some(part) = rest.pop() {
            let own = ColumnNumber::of(part).map(|column| self.own(column)).unwrap_or_default();
            if own.is_money && !all.is_money {
                all = own;
            } else if own.is_money == all.is_money {
                all.columns.extend(own.columns);
            }
            rest.extend(children(part));
        }
        all
    }

    /// Do the run's own checks make an answer inexact? Without the list, any decimal might be the cause.
    fn are_rows_checked(&self) -> bool {
        self.catalog.money().amounts.is_some()
    }

    fn compute(&mut self, column: ColumnNumber, scalar: &Scalar) {
        if let Some(original) = scalar.as_column() {
            return self.copy(column, original);
        }
        self.own.insert(column, self.of_scalar(scalar));
        if scalar.inputs.iter().any(|input| self.picked.contains(input)) {
            self.picked.insert(column);
        }
        let mut expr = without_parentheses(&scalar.ast).clone();
        for currency in self.fixed.get(&expr.to_string()).cloned().unwrap_or_default() {
            self.pass_on(currency, column);
        }
        let originals = spelled(&mut expr);
        for original in &originals {
            let first = originals[0];
            if self.equal_to(first).contains(original) || self.joined.contains(&[first, *original]) {
                self.pass_on(*original, column);
            }
        }
    }

    fn group(&mut self, group: &GroupBy) {
        let known = self.rows.determined_by(marks(&group.keys()));
        let is_checked = self.are_rows_checked() && group.calls.iter().any(|call| call.currency_column().is_some());
        for call in &group.calls {
            self.aggregate(call.output, call);
            match sole_column(call) {
                Some(column) if is_checked || known.contains(&ValueMark::Column(column)) => {
                    self.pass_on(column, call.output);
                }
                Some(_) => self.picked.extend([call.output]),
                None => {}
            }
        }
    }

    fn aggregate(&mut self, output: ColumnNumber, call: &GroupCall) {
        let counts = matches!(call.function, GroupFunction::Plain(Function::Count | Function::CountDistinct));
        if let Some(argument) = call.argument.as_ref().filter(|_| !counts) {
            self.own.insert(output, self.of_scalar(argument));
        }
    }

    /// Another row's amount has this row's currency only if the partition has one.
    fn window(&mut self, window: &WindowBy) {
        let known = self.rows.determined_by(marks(&window.partition));
        for call in &window.calls {
            let mut is_checked = false;
            let value = match &call.function {
                WindowFunction::Aggregate(aggregate) => {
                    self.aggregate(call.output, aggregate);
                    is_checked = self.are_rows_checked() && aggregate.currency_column().is_some();
                    sole_column(aggregate)
                }
                WindowFunction::Shift { value, .. } | WindowFunction::Nth { value, .. } => {
                    self.own.insert(call.output, self.own(*value));
                    Some(*value)
                }
                _ => continue,
            };
            match value.filter(|value| known.contains(&ValueMark::Column(*value))) {
                Some(value) => self.pass_on(value, call.output),
                None => self.picked.extend([call.output]),
            }
            let own = self.own(call.output);
            let is_shared = |currency: &ColumnNumber| {
                self.equal_to(*currency).into_iter().any(|it| known.contains(&ValueMark::Column(it)))
            };
            if !is_checked && !own.columns.iter().all(is_shared) {
                self.own.insert(call.output, OwnCurrencies { columns: [call.output].into(), ..own });
            }
        }
    }

    /// A column stands for an amount's currency if it does in each input.
    fn unite(&mut self, columns: &[ColumnNumber], sources: &[Vec<ColumnNumber>]) {
        let plan = self.plan;
        let is_currency = |column: &&ColumnNumber| plan.facts.columns[**column].is_currency_by(self.catalog.money());
        let currencies: ColumnSet = columns.iter().filter(is_currency).copied().collect();
        for (place, amount) in columns.iter().enumerate().filter(|it| plan.facts.columns[*it.1].data_type.is_numeric())
        {
            let mut fitting: ColumnSet = columns.iter().copied().collect();
            for source in sources {
                let found = self.of(source[place], source);
                let copies = columns.iter().zip(source).filter(|(_, original)| found.contains(original));
                fitting = &fitting & &copies.map(|(copy, _)| *copy).collect();
            }
            let all: Vec<_> = sources.iter().map(|source| self.own(source[place])).collect();
            let mut own = OwnCurrencies { columns: ColumnSet::new(), is_money: all.iter().any(|it| it.is_money) };
            if all.iter().any(|it| !it.columns.is_empty()) || !currencies.is_subset(&fitting) {
                own.columns.insert(*amount);
                fitting.into_iter().for_each(|currency| self.pass_on(*amount, currency));
            }
            self.own.insert(*amount, own);
        }
    }
}

/// Both ways round.
fn equalities(conditions: &[Predicate]) -> impl Iterator<Item = [ColumnNumber; 2]> {
    let pairs = conditions.iter().filter(|it| !it.is_hint).filter_map(|it| equated(&it.scalar.ast));
    pairs.flat_map(|[one, other]| [[one, other], [other, one]])
}

fn calls_of(operator: &PlanOperator) -> &[GroupCall] {
    if let PlanOperator::Group(group) = operator { &group.calls } else { &[] }
}

/// The column of which the call gives one value.
fn sole_column(call: &GroupCall) -> Option<ColumnNumber> {
    let picks = matches!(call.function, GroupFunction::Plain(Function::Min | Function::Max));
    call.argument.as_ref().filter(|_| picks)?.as_column()
}

/// The columns whose value the expression gives, perhaps in another spelling; the preferred one first.
fn spelled(expr: &mut Expr) -> Vec<ColumnNumber> {
    let keeps_value = match &*expr {
        Expr::Function(call) => function_name(call).is_some_and(|name| SPELLINGS.contains(&written_name(&name))),
        other => matches!(other, Expr::Nested(_) | Expr::Cast { .. } | Expr::Collate { .. } | Expr::Trim { .. }),
    };
    match ColumnNumber::of(expr) {
        Some(column) => vec![column],
        None if keeps_value => {
            let parts = children(expr).into_iter().map(spelled);
            parts.take_while(|found| !found.is_empty()).flatten().collect()
        }
        None => Vec::new(),
    }
}
