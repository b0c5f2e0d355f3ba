//! From a syntax tree to a plan: names are resolved, types and rights are checked. Pure.
//!
//! Invariant: no clause is ignored. What is not supported is an error at its position.

mod aggregates;
mod decorrelation;
mod from;
mod grouping;
mod names;
mod query;
mod recursion;
mod row_comparisons;
mod select;
mod series;
mod subqueries;
mod tables;
mod ungrouped;
mod windows;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int64Type};
use holdfast_model::collation::Collation;
use holdfast_model::expr::{EvaluationContext, TimeSpan, type_name};
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use holdfast_model::view::View;
use holdfast_model::work_limit::WorkStep;
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::PlanningInput;
use super::columns::{ColumnNumber, QueryColumns};
use super::plan::{PlanNode, Relation};
use super::scalar::{Predicate, Scalar, ScalarCompiler};
use super::trees::is_null;
use crate::QueryError;
use crate::relational::budget::allow;
use crate::sql::matching_days::{STEPS, ends_of};
use crate::sql::rewrite::size;
use names::VisibleNames;
use subqueries::PendingSubquery;

/// Views, `*` and aliases let a short text stand for a large plan.
const MAX_COLUMNS: usize = 10_000;
const MAX_COPIED_PARTS: usize = 100_000;

type Planned<T> = Result<T, QueryError>;

/// What planning finds beside the plan.
#[derive(Debug, Default)]
pub struct PlanFacts {
    pub columns: QueryColumns,
    /// The `with` queries.
    pub shared: Vec<Relation>,
    /// Tables with `keep_days` whose earlier days the query may ask for, by a condition or a group.
    pub asks_for_days_of: BTreeSet<Arc<str>>,
    pub depends_on_now: bool,
    /// A value in the plan, such as a limit, was computed from the time.
    pub has_constants_of_now: AtomicBool,
    /// The SQL of the views that it reads, by their names.
    pub view_texts: BTreeMap<String, String>,
    /// The caller has a list, and must not learn what is below a barrier.
    pub hides_views: bool,
}

/// What belongs to one text: the query's, or a view's.
#[derive(Default)]
struct TextScope<'a> {
    text: &'a str,
    collation: Collation,
    /// The columns of the enclosing `select`s, the innermost last.
    names: Vec<VisibleNames>,
    /// The visible `with` queries, and their places in `PlanFacts::shared`.
    with: Vec<(String, usize)>,
}

struct Binder<'a> {
    input: &'a PlanningInput<'a>,
    context: &'a EvaluationContext<'a>,
    params: &'a [DataType],
    scope: TextScope<'a>,
    /// The views that are being planned, the outermost first.
    views: Vec<&'a View>,
    /// By the column that stands for each in its expression.
    subqueries: BTreeMap<ColumnNumber, PendingSubquery>,
    copied_parts: usize,
    /// The query at hand is read by another, so its quotients are not rounded yet.
    keeps_digits: bool,
    facts: PlanFacts,
}

pub fn bind(
    text: &str,
    query: ast::Query,
    input: &PlanningInput<'_>,
    (context, params): (&EvaluationContext<'_>, &[DataType]),
    collation: Collation,
) -> Planned<(Relation, PlanFacts)> {
    let (scope, facts) = (TextScope { text, collation, ..TextScope::default() }, PlanFacts::default());
    let (views, subqueries) = (Vec::new(), BTreeMap::new());
    let mut binder = Binder {
        input,
        context,
        params,
        scope,
        views,
        subqueries,
        copied_parts: 0,
        keeps_digits: input.keeps_digits,
        facts,
    };
    Ok((binder.query(query)?, binder.facts))
}

impl Binder<'_> {
    fn fail<T>(&self, place: Span, message: impl Into<String>) -> Planned<T> {
        Err(SqlError::at(self.scope.text, place, message).into())
    }

    fn fail_as<T>(&self, kind: SqlErrorKind, place: Span, message: impl Into<String>) -> Planned<T> {
        Err(SqlError::at(self.scope.text, place, message).of_kind(kind).into())
    }

    /// Counts parts of expressions or plans that the text has only once.
    fn grow(&mut self, parts: usize, place: Span) -> Planned<()> {
        allow(self.input.limit, WorkStep::Short)?;
        self.copied_parts += parts;
        if self.copied_parts > MAX_COPIED_PARTS || self.facts.columns.len() > MAX_COLUMNS {
            return self.fail(place, "the views, aliases and stars in this query expand to too much SQL: use fewer");
        }
        Ok(())
    }

    fn copy(&mut self, expr: &ast::Expr, place: Span) -> Planned<ast::Expr> {
        self.grow(size(expr), place).map(|()| expr.clone())
    }

    fn compiler(&self) -> ScalarCompiler<'_> {
        let (columns, caller) = (&self.facts.columns, self.input.caller);
        let is_private = (caller.only.is_some() || caller.has_list()) && !self.views.is_empty()
            || !caller.sees_rows && self.views.iter().any(|view| tables::has_lookups(view));
        ScalarCompiler {
            columns,
            text: self.scope.text,
            params: self.params,
            context: self.context,
            collation: self.scope.collation,
            width: self.input.width,
            is_private,
        }
    }

    /// Compiles a resolved expression over the rows of `plan`, which gets the expression's subqueries.
    fn scalar(&mut self, plan: &mut PlanNode, mut expr: ast::Expr, to: Option<&DataType>) -> Planned<Scalar> {
        self.attach_subqueries(plan, &mut expr)?;
        let scalar = self.compiler().scalar(expr, to)?;
        self.note_use_of_time(&scalar);
        Ok(scalar)
    }

    fn predicate(&mut self, plan: &mut PlanNode, mut expr: ast::Expr) -> Planned<Predicate> {
        self.attach_subqueries(plan, &mut expr)?;
        let predicate = self.compiler().predicate(expr)?;
        self.note_use_of_time(&predicate.scalar);
        Ok(predicate)
    }

    /// The column of `plan` with the expression's values. It is added, unless there is one.
    fn column(&mut self, plan: &mut PlanNode, expr: ast::Expr, to: Option<&DataType>) -> Planned<ColumnNumber> {
        let scalar = self.scalar(plan, expr, to)?;
        self.column_of(plan, if to.is_none() { scalar.unrounded(self.input.width) } else { scalar })
    }

    /// As `column_of`, for what a query selects or sorts by.
    fn result_column(&mut self, plan: &mut PlanNode, scalar: Scalar) -> Planned<ColumnNumber> {
        self.column_of(plan, if self.keeps_digits { scalar.unrounded(self.input.width) } else { scalar })
    }

    fn with_digits<T>(&mut self, keeps_digits: bool, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.keeps_digits, keeps_digits);
        let done = work(self);
        self.keeps_digits = before;
        done
    }

    fn inner_query(&mut self, query: ast::Query) -> Planned<Relation> {
        self.with_digits(true, |binder| binder.query(query))
    }

    fn column_of(&mut self, plan: &mut PlanNode, scalar: Scalar) -> Planned<ColumnNumber> {
        allow(self.input.limit, WorkStep::Short)?;
        if let Some(column) = scalar.as_column().filter(|column| !self.is_outer(*column, plan)) {
            return Ok(column);
        }
        let column = self.facts.columns.derive("expression", scalar.expr.data_type().clone(), &scalar.inputs);
        self.facts.columns[column].collation = scalar.named_collation();
        self.facts.columns[column].shown = scalar.expr.shown_type().cloned();
        self.facts.columns[column].is_null = is_null(&scalar.ast);
        self.facts.columns[column].spans_cut = self.spans_cut(&scalar).unwrap_or(true);
        plan.compute(column, scalar);
        Ok(column)
    }

    fn is_outer(&self, column: ColumnNumber, plan: &PlanNode) -> bool {
        self.scope.names.len() > 1 && !plan.columns().contains(&column)
    }

    fn constant(&self, expr: &ast::Expr, to: Option<&DataType>, what: &str) -> Planned<ArrayRef> {
        if super::trees::has_part(&mut expr.clone(), &mut |part| matches!(part, ast::Expr::Identifier(_))) {
            return self.fail(expr.span(), format!("{what} needs a constant"));
        }
        let constant = self.compiler().scalar(expr.clone(), to)?.expr;
        self.facts.has_constants_of_now.fetch_or(constant.depends_on_now(), Ordering::Relaxed);
        Ok(constant.evaluate_constant(self.context)?)
    }

    /// A constant int that is not negative. `None`: it is null.
    fn count(&self, expr: &ast::Expr, what: &str) -> Planned<Option<usize>> {
        let value = self.constant(expr, None, what)?;
        let Some(ints) = value.as_primitive_opt::<Int64Type>() else {
            return self.fail(expr.span(), format!("{what} needs an int, not {}", type_name(value.data_type())));
        };
        let count = |int| usize::try_from(int).map_err(|_| QueryError::Value(format!("{what} {int} is negative")));
        ints.is_valid(0).then(|| count(ints.value(0))).transpose()
    }

    fn note_use_of_time(&mut self, scalar: &Scalar) {
        self.facts.depends_on_now |= scalar.expr.depends_on_now();
        for (place, input) in scalar.inputs.iter().enumerate() {
            if !self.facts.columns[*input].time_of.is_empty() && scalar.expr.tests_column(place) {
                self.note_asked_days(*input);
            }
        }
    }

    fn note_asked_days(&mut self, column: ColumnNumber) {
        self.facts.asks_for_days_of.extend(self.facts.columns[column].time_of.iter().cloned());
    }

    /// Groups, such as months, of which only the later days are kept ask for the earlier ones, too.
    fn note_groups(&mut self, keys: &[ColumnNumber]) {
        let by_time: Vec<_> = keys.iter().filter(|key| !self.facts.columns[**key].time_of.is_empty()).collect();
        if by_time.iter().all(|key| self.facts.columns[**key].spans_cut) {
            by_time.into_iter().for_each(|key| self.note_asked_days(*key));
        }
    }

    /// `None`: it is not computed from the time of a table with `keep_days` alone.
    fn spans_cut(&self, scalar: &Scalar) -> Option<bool> {
        let [input] = scalar.inputs[..] else { return None };
        let (column, calendar) = (&self.facts.columns[input], self.context.calendar);
        let (table, _) = column.origin.as_ref().filter(|(_, place)| *place == 0 && column.time_of.len() == 1)?;
        let first_day = table.first_kept_day(calendar.day_of(self.context.now_us))?;
        let ends = ends_of(first_day - 1..=first_day, &column.data_type, calendar);
        Some(TimeSpan::new(ends, self.context, &Cell::new(STEPS)).is_steady(&scalar.expr))
    }
}
