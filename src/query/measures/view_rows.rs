//! Derives from a view's plan and the tables' keys which of its values are in several of its rows. Pure.
//!
//! Invariant: a value counts as repeated unless its own row determines the view's, by functional dependencies.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::{Function, function_name};
use holdfast_model::collation::Collation;
use holdfast_model::expr::written_name;
use holdfast_model::window::WindowKind;
use sqlparser::ast::{BinaryOperator, DataType as SqlType, Expr};

use super::column_kinds::repeats_in;
use super::value_rows::{RowMarks, ValueMark, ValueRole, ValueRows};
use crate::relational::RelationalPlan;
use crate::relational::columns::ColumnNumber;
use crate::relational::plan::{
    GroupBy, GroupCall, GroupFunction, KeyCollations, PlanNode, PlanOperator, Recursion, SubqueryResult, TableScan,
    WindowBy, WindowFunction,
};
use crate::relational::scalar::{Predicate, Scalar};
use crate::relational::trees::columns_in;
use crate::sql::money_marks::fixed_by;
use crate::sql::rewrite::{children, without_parentheses};

/// Rows that are equal in `from` are equal in `to`.
struct Dependency {
    from: RowMarks,
    to: RowMarks,
}

pub struct ViewRows<'a> {
    plan: &'a RelationalPlan,
    dependencies: Vec<Dependency>,
    values: BTreeMap<ColumnNumber, ValueRows>,
    /// As they are written.
    literals: BTreeMap<ColumnNumber, String>,
    /// For a copy, the first column with its values.
    originals: BTreeMap<ColumnNumber, ColumnNumber>,
    /// The rows of the `with` queries, then that of the result.
    roots: Vec<RowMarks>,
    numbered_rows: usize,
    /// What each of those determines, in the whole plan.
    reaches: Vec<RowMarks>,
}

/// One input of a union.
struct UnitedRows<'a> {
    row: RowMarks,
    columns: &'a [ColumnNumber],
}

pub fn marks<'a>(columns: impl IntoIterator<Item = &'a ColumnNumber>) -> RowMarks {
    columns.into_iter().copied().map(ValueMark::Column).collect()
}

impl<'a> ViewRows<'a> {
    /// It needs a stack of `PLANNER_STACK_BYTES`.
    pub fn new(plan: &'a RelationalPlan) -> Self {
        let mut rows = Self {
            plan,
            dependencies: Vec::new(),
            values: BTreeMap::new(),
            literals: BTreeMap::new(),
            originals: BTreeMap::new(),
            roots: Vec::new(),
            numbered_rows: 0,
            reaches: Vec::new(),
        };
        for relation in plan.facts.shared.iter().chain([&plan.result]) {
            let row = rows.follow(&relation.plan);
            rows.roots.push(row);
        }
        rows.reaches = (1..=rows.numbered_rows).map(|row| rows.determined_by([ValueMark::Row(row)].into())).collect();
        rows
    }

    /// What `term` determines, or a row that looks it up, as an item does its product.
    pub fn beside(&self, term: RowMarks) -> RowMarks {
        let lookups = self.reaches.iter().filter(|reach| term.is_subset(reach));
        lookups.fold(self.determined_by(term.clone()), |all, reach| &all | reach)
    }

    /// For a column of the result.
    pub fn in_source(&self, column: ColumnNumber) -> ValueRows {
        let value = self.value(column);
        let repeats = self.repeats(&value, &self.roots[self.roots.len() - 1]);
        if value.terms.is_empty() { value } else { ValueRows { role: value.role, ..ValueRows::in_source(repeats) } }
    }

    pub fn value(&self, column: ColumnNumber) -> ValueRows {
        self.values.get(&column).cloned().unwrap_or_default()
    }

    pub fn determined_by(&self, mut known: RowMarks) -> RowMarks {
        loop {
            let before = known.len();
            for Dependency { from, to } in &self.dependencies {
                if from.is_subset(&known) {
                    known.extend(to);
                }
            }
            if known.len() == before {
                return known;
            }
        }
    }

    fn repeats(&self, value: &ValueRows, row: &RowMarks) -> bool {
        value.terms.iter().any(|term| !row.is_subset(&self.determined_by(term.clone())))
    }

    fn depend(&mut self, from: RowMarks, to: RowMarks) {
        self.dependencies.push(Dependency { from, to });
    }

    /// A new kind of row, whose own values these are.
    fn row_of(&mut self, columns: &[ColumnNumber]) -> RowMarks {
        self.numbered_rows += 1;
        let row = RowMarks::from([ValueMark::Row(self.numbered_rows)]);
        self.depend(row.clone(), marks(columns));
        self.values.extend(columns.iter().map(|column| (*column, ValueRows::of(row.clone()))));
        row
    }

    /// Its row determines nothing, so it repeats whatever follows.
    fn mark_repeated(&mut self, column: ColumnNumber) {
        let row = self.row_of(&[]);
        self.values.insert(column, ValueRows::of(row));
    }

    fn copy(&mut self, column: ColumnNumber, original: ColumnNumber) {
        self.depend(marks([&column]), marks([&original]));
        self.depend(marks([&original]), marks([&column]));
        self.values.insert(column, self.value(original));
        self.originals.insert(column, self.original(original));
    }

    fn original(&self, column: ColumnNumber) -> ColumnNumber {
        self.originals.get(&column).copied().unwrap_or(column)
    }

    /// What is known of a column that is compared by this collation. A table's key is unique only by its bytes.
    fn compared(&mut self, column: ColumnNumber, collation: Collation) -> ValueMark {
        if collation.is_bytes() || *self.type_of(column) != DataType::Utf8 {
            return ValueMark::Column(column);
        }
        let mark = ValueMark::Collated(self.original(column), collation);
        self.depend(marks([&column]), [mark].into());
        mark
    }

    fn compared_keys(&mut self, keys: &[ColumnNumber], collations: &KeyCollations) -> RowMarks {
        keys.iter().map(|key| self.compared(*key, collations.get(key).copied().unwrap_or_default())).collect()
    }

    /// Gives what tells the node's rows apart.
    fn follow(&mut self, node: &PlanNode) -> RowMarks {
        let inputs: Vec<_> = node.inputs.iter().map(|input| self.follow(input)).collect();
        let row: RowMarks = inputs[..node.row_inputs().len()].iter().flatten().copied().collect();
        match &node.operator {
            PlanOperator::Scan(scan) => return self.scan(scan),
            PlanOperator::Values { rows, .. } if rows.num_rows() == 1 => {}
            PlanOperator::Values { columns, .. } | PlanOperator::LastRound { columns, .. } => {
                return self.row_of(columns);
            }
            PlanOperator::Series(series) => return self.keyed_row(&[series.output], &[series.output]),
            PlanOperator::Shared { index, columns } => return self.shared(*index, columns),
            PlanOperator::OuterValues { outer, number, .. } => {
                self.depend(marks(outer), marks([number]));
                self.depend(marks([number]), marks(outer));
                return marks([number]);
            }
            PlanOperator::Filter(on) | PlanOperator::InnerJoin(on) => self.restrict(on),
            PlanOperator::OuterJoin { on, .. } => self.equate(on),
            PlanOperator::Compute(all) => all.iter().for_each(|(column, scalar)| self.compute(*column, scalar, &row)),
            PlanOperator::Group(group) => return self.group(group, &row),
            PlanOperator::SoleValues(all) => all.iter().for_each(|value| self.copy(value.output, value.least)),
            PlanOperator::Window(window) => self.window(window, &row),
            PlanOperator::Sort { slice, per, .. } if slice.limit == Some(1) => self.depend(marks(per), row.clone()),
            PlanOperator::Union { columns, sources } if sources.len() == 1 => {
                columns.iter().zip(&sources[0]).for_each(|(column, original)| self.copy(*column, *original));
            }
            PlanOperator::Union { columns, sources } | PlanOperator::Recursion(Recursion { columns, sources, .. }) => {
                let all = inputs.into_iter().zip(sources).map(|(row, columns)| UnitedRows { row, columns });
                return self.unite(columns, &all.collect::<Vec<_>>());
            }
            PlanOperator::Subquery(subquery) => {
                self.depend(marks(&subquery.outer), marks(&subquery.result.outputs()));
                if let SubqueryResult::Row(pairs) = &subquery.result {
                    pairs.iter().for_each(|(output, source)| self.copy(*output, *source));
                }
            }
            PlanOperator::Sort { .. } | PlanOperator::Barrier(_) | PlanOperator::Once(_) => {}
        }
        row
    }

    fn keyed_row(&mut self, columns: &[ColumnNumber], key: &[ColumnNumber]) -> RowMarks {
        let row = self.row_of(columns);
        self.depend(marks(key), row.clone());
        row
    }

    fn scan(&mut self, scan: &TableScan) -> RowMarks {
        let table = &scan.table.metric.table;
        self.restrict(&scan.conditions);
        let repeated = (0..scan.columns.len()).filter(|place| repeats_in(&scan.table, *place));
        let repeated: Vec<_> = repeated.map(|place| scan.columns[place]).collect();
        if !scan.table.is_of_rows() {
            let row = self.keyed_row(&scan.columns, &scan.columns[..=scan.table.metric.group.len()]);
            repeated.into_iter().for_each(|column| self.mark_repeated(column));
            return row;
        }
        let row = self.row_of(&scan.columns);
        if let Some(mut key) = columns_of(scan, &table.key).filter(|key| !key.is_empty()) {
            // A view that joins by an id says that it is unique across merchants. A day cannot be.
            let is_id = |it: &ColumnNumber| matches!(self.type_of(*it), DataType::Int64 | DataType::Utf8);
            if table.has_owner() && !key.iter().any(is_id) {
                key.push(scan.columns[1]);
            }
            self.depend(marks(&key), row.clone());
        }
        if let Some(link) = table.parent.as_ref().and_then(|parent| columns_of(scan, &[parent.column])) {
            let parent = self.keyed_row(&repeated, &link);
            self.depend(parent, marks(&link));
        }
        row
    }

    fn type_of(&self, column: ColumnNumber) -> &DataType {
        &self.plan.facts.columns[column].data_type
    }

    fn restrict(&mut self, conditions: &[Predicate]) {
        for Predicate { scalar, .. } in conditions.iter().filter(|it| !it.is_hint) {
            if let Some(column) = fixed_by(&scalar.ast).and_then(|fixed| self.told_by(fixed)) {
                let known = self.compared(column, scalar.expr.compared_collation());
                self.depend(RowMarks::new(), [known].into());
            }
        }
        self.equate(conditions);
    }

    fn equate(&mut self, conditions: &[Predicate]) {
        for condition in conditions.iter().filter(|it| !it.is_hint) {
            let (Expr::BinaryOp { left, op: BinaryOperator::Eq, right } | Expr::IsNotDistinctFrom(left, right)) =
                without_parentheses(&condition.scalar.ast)
            else {
                continue;
            };
            let collation = condition.scalar.expr.compared_collation();
            for [side, other] in [[left, right], [right, left]] {
                let inputs = columns_in(&mut (**other).clone());
                let Some(column) = self.told_by(side).filter(|_| !inputs.is_empty()) else { continue };
                let from = match self.told_by(other) {
                    Some(other) => [self.compared(other, collation)].into(),
                    None => marks(&inputs),
                };
                let to = self.compared(column, collation);
                self.depend(from, [to].into());
            }
        }
    }

    /// The column, if the expression is one, or a cast that keeps its values apart.
    fn told_by(&self, expr: &Expr) -> Option<ColumnNumber> {
        let mut expr = without_parentheses(expr).clone();
        let is_cast = match &expr {
            Expr::Function(call) => function_name(call).is_some_and(|name| written_name(&name) == "date"),
            other => matches!(other, Expr::Cast { .. } | Expr::Collate { .. }),
        };
        if !is_cast {
            return ColumnNumber::of(&expr);
        }
        let stays_text = match &expr {
            Expr::Cast { data_type, .. } => matches!(data_type, SqlType::Text | SqlType::Varchar(None)),
            other => matches!(other, Expr::Collate { .. }),
        };
        let column = ColumnNumber::of(children(&mut expr).pop()?)?;
        let origin = self.plan.facts.columns[column].origin.as_ref();
        let is_day = origin.is_some_and(|(it, place)| *place == 0 && !it.is_of_rows() && it.window >= WindowKind::Day);
        let stays_apart = match self.type_of(column) {
            // The texts '7' and '007' are one number.
            DataType::Utf8 => stays_text,
            other => matches!(other, DataType::Int64 | DataType::Date32),
        };
        (is_day || stays_apart).then_some(column)
    }

    fn of_scalar(&self, scalar: &Scalar, row: &RowMarks) -> ValueRows {
        let column = |part: &Expr| ColumnNumber::of(part).map(|column| self.value(column));
        ValueRows::of_expression(&mut (*scalar.ast).clone(), row, &column)
    }

    fn compute(&mut self, column: ColumnNumber, scalar: &Scalar, row: &RowMarks) {
        self.depend(marks(&scalar.inputs), marks([&column]));
        let original = self.told_by(&scalar.ast);
        self.depend(marks([&column]), marks(&original));
        self.originals.extend(original.map(|original| (column, self.original(original))));
        self.values.insert(column, self.of_scalar(scalar, row));
        let literal = match without_parentheses(&scalar.ast) {
            Expr::Value(value) => Some(value.to_string()),
            _ => original.and_then(|it| self.literals.get(&it).cloned()),
        };
        self.literals.extend(literal.map(|literal| (column, literal)));
    }

    fn group(&mut self, group: &GroupBy, input: &RowMarks) -> RowMarks {
        let keys = marks(&group.keys());
        let outputs: Vec<_> = group.calls.iter().map(|call| call.output).chain(group.set_number).collect();
        let row = self.row_of(&outputs);
        self.depend(row.clone(), keys.clone());
        let compared = self.compared_keys(&Vec::from_iter(group.keys()), &group.collations);
        self.depend(&compared | &marks(group.set_number.iter().filter(|_| group.sets.len() > 1)), row.clone());
        group.calls.iter().for_each(|call| self.aggregate(call.output, call, &keys, input));
        // With a rollup, each row is in a group of every set.
        if group.sets.len() > 1 {
            group.calls.iter().for_each(|call| self.mark_repeated(call.output));
        }
        row
    }

    /// `output` is already the value of its group, whose rows share `keys`.
    fn aggregate(&mut self, output: ColumnNumber, call: &GroupCall, keys: &RowMarks, input: &RowMarks) {
        let argument = call.argument.as_ref().map(|it| self.of_scalar(it, input)).unwrap_or_default();
        let is_chosen = call.filter.as_ref().is_some_and(|it| self.of_scalar(it, input).role == ValueRole::Place);
        match call.function {
            GroupFunction::Plain(Function::Min | Function::Max) => {
                let known = self.determined_by(keys.clone());
                if argument.terms.iter().all(|term| term.is_subset(&known)) {
                    self.values.insert(output, argument);
                }
            }
            GroupFunction::Plain(Function::Sum | Function::Avg) | GroupFunction::Percentile(_)
                if !call.is_distinct && !is_chosen && self.repeats(&argument, input) =>
            {
                self.mark_repeated(output);
            }
            GroupFunction::Plain(Function::Sum | Function::Count | Function::CountDistinct) => {
                self.values.entry(output).or_default().role = ValueRole::Total;
            }
            _ => {}
        }
    }

    fn window(&mut self, window: &WindowBy, row: &RowMarks) {
        let partition = self.compared_keys(&window.partition, &window.collations);
        for call in &window.calls {
            self.depend(row.clone(), marks([&call.output]));
            self.values.insert(call.output, ValueRows::of(row.clone()));
            match &call.function {
                WindowFunction::RowNumber => {
                    self.depend(&partition | &marks([&call.output]), row.clone());
                    self.values.entry(call.output).or_default().role = ValueRole::Place;
                }
                WindowFunction::Aggregate(_) | WindowFunction::Nth { .. }
                    if window.order.is_empty()
                        || call.frame.is_partition()
                        || matches!(call.function, WindowFunction::Nth { place: Some(_), .. }) =>
                {
                    let whole = self.row_of(&[call.output]);
                    self.depend(partition.clone(), whole.clone());
                    self.depend(whole, partition.clone());
                    if let WindowFunction::Aggregate(aggregate) = &call.function {
                        self.aggregate(call.output, aggregate, &partition, row);
                    }
                }
                WindowFunction::Shift { value, .. } if self.repeats(&self.value(*value), row) => {
                    self.mark_repeated(call.output);
                }
                _ => {}
            }
        }
    }

    /// Each use of a `with` query has rows of its own, and one of its keys.
    fn shared(&mut self, index: usize, columns: &[ColumnNumber]) -> RowMarks {
        let plan = self.plan;
        let own = UnitedRows { row: self.roots[index].clone(), columns: &plan.facts.shared[index].columns };
        let row = self.unite(columns, std::slice::from_ref(&own));
        let is_key = |places: &[usize]| {
            own.row.is_subset(&self.determined_by(marks(places.iter().map(|place| &own.columns[*place]))))
        };
        let mut key: Vec<_> = (0..columns.len()).collect();
        if is_key(&key) {
            for place in (0..columns.len()).rev() {
                let fewer: Vec<_> = key.iter().copied().filter(|it| *it != place).collect();
                key = if is_key(&fewer) { fewer } else { key };
            }
            self.depend(marks(key.iter().map(|place| &columns[*place])), row.clone());
        }
        row
    }

    fn unite(&mut self, columns: &[ColumnNumber], inputs: &[UnitedRows<'_>]) -> RowMarks {
        let row = self.row_of(columns);
        for (place, column) in columns.iter().enumerate() {
            self.values.entry(*column).or_default().role = self.value(inputs[0].columns[place]).role;
            if inputs.iter().any(|input| self.repeats(&self.value(input.columns[place]), &input.row)) {
                self.mark_repeated(*column);
            }
            // As in `values`, each input is one row with another literal.
            let single = inputs.iter().filter(|input| input.row.is_empty());
            let literals: BTreeSet<_> = single.filter_map(|input| self.literals.get(&input.columns[place])).collect();
            if literals.len() == inputs.len() {
                self.depend(marks([column]), row.clone());
            }
        }
        row
    }
}

/// For a scan of rows. `places`: among the columns of the table's definition.
pub fn columns_of(scan: &TableScan, places: &[usize]) -> Option<Vec<ColumnNumber>> {
    let read = scan.table.metric.table.columns_of_rows();
    places.iter().map(|place| Some(scan.columns[read.iter().position(|it| it == place)?])).collect()
}
