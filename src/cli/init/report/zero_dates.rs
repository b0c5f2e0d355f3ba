//! Finds where a report tells MySQL's zero date from null, which holdfast captures alike. Pure.
//!
//! A time reaches a condition by many ways: aliases, windows, `using`. So none is followed, and only two forms of query count as safe.
//!
//! Invariant: if a zero date can change a figure, the report gets a warning, or its source takes no zero date for null.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use holdfast_capture::rows::cell::ZeroDates;
use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{
    BinaryOperator, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, Query, Select, SetExpr, TableFactor,
    TypedString, UnaryOperator, Value, Visit, Visitor, visit_expressions, visit_relations,
};

use super::Report;
use super::kinds::{ReportScope, ValueKind};
use super::operands::{arguments_of, compared};
use super::syntax::{any_part, as_column, as_number, as_text, bare, join_constraint, selects};
use crate::ingest_file::listed;

fn is_zero_date(expr: &Expr) -> bool {
    as_text(expr).is_some_and(|text| text.starts_with("0000-00-00") && !text.contains(|it| ('1'..='9').contains(&it)))
}

fn is_zero(expr: &Expr) -> bool {
    is_zero_date(expr) || as_number(expr) == Some("0")
}

fn is_real_date(expr: &Expr) -> bool {
    let text = match bare(expr) {
        Expr::TypedString(TypedString { value, .. }) => match &value.value {
            Value::SingleQuotedString(text) => Some(text.as_str()),
            _ => None,
        },
        other => as_text(other),
    };
    text.is_some_and(|text| text.starts_with(|it| ('1'..='9').contains(&it)))
}

/// A comparison with the zero date becomes a test for null. An error says why it is refused.
pub fn compare_as_null(expr: &mut Expr, scope: &ReportScope<'_>) -> Result<(), String> {
    let [time, constant] = compared(expr)[..] else { return Ok(()) };
    if !is_zero(constant) || !scope.kind(time).is_some_and(ValueKind::is_time) {
        return Ok(());
    }
    let test = match &*expr {
        Expr::BinaryOp { op: BinaryOperator::Eq, .. } => Expr::IsNull(time.clone().into()),
        Expr::BinaryOp { op: BinaryOperator::NotEq | BinaryOperator::Gt, .. } => Expr::IsNotNull(time.clone().into()),
        _ if !arguments_of(expr, &["nullif"]).is_empty() => time.clone(),
        _ => return Err(format!("a zero date is null here, so compare {time} with it only by =, <> or >")),
    };
    *expr = Expr::Nested(test.into());
    Ok(())
}

/// The operands whose null may make this true, or give it a value.
fn operands_tested_for_null(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::IsNull(value) | Expr::UnaryOp { op: UnaryOperator::Not, expr: value } => vec![value],
        Expr::IsFalse(value) | Expr::IsNotTrue(value) | Expr::IsNotFalse(value) | Expr::IsUnknown(value) => vec![value],
        Expr::BinaryOp { left, op: BinaryOperator::Spaceship, right } => vec![left, right],
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_zero(right) => vec![left],
        _ => arguments_of(expr, &["coalesce", "ifnull", "isnull"]),
    }
}

/// The column whose zero date fails this condition, as its null does.
fn bounded_column(condition: &Expr) -> Option<&Expr> {
    use BinaryOperator::{Eq, Gt, GtEq, NotEq};
    let is_year = |year: &Expr| as_number(year).is_some_and(|digits| digits.parse::<u16>().is_ok_and(|it| it > 0));
    let time = match bare(condition) {
        Expr::BinaryOp { left, op: Gt | GtEq | Eq, right } if is_year(right) => {
            return arguments_of(left, &["year"]).first().copied();
        }
        Expr::BinaryOp { left, op: Gt | NotEq, right } if is_zero(right) => left,
        Expr::BinaryOp { left, op: Gt | GtEq | Eq, right } if is_real_date(right) => left,
        Expr::Between { expr, negated: false, low, .. } if is_real_date(low) => expr,
        _ => return None,
    };
    Some(arguments_of(time, &["date"]).first().copied().unwrap_or(time))
}

fn conjuncts(condition: &Expr) -> Vec<&Expr> {
    let (mut open, mut all) = (vec![condition], Vec::new());
    while let Some(next) = open.pop() {
        match bare(next) {
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => open.extend([&**left, &**right]),
            other => all.push(other),
        }
    }
    all
}

/// A column of times in the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimeColumn<'a> {
    table: &'a str,
    name: &'a str,
}

fn time_columns<'a>(scope: &ReportScope<'a>, expr: &Expr) -> Vec<TimeColumn<'a>> {
    let found =
        scope.columns(expr).into_iter().filter(|it| ValueKind::of_column(it.column).is_some_and(ValueKind::is_time));
    found.map(|it| TimeColumn { table: &scope.tables[it.table].name.table, name: &it.column.name }).collect()
}

fn last_part(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(|it| it.value.to_lowercase()).unwrap_or_default()
}

/// How a report reads its tables.
#[derive(Default)]
struct TableReads {
    /// For each time that a table is named: that name, and the columns whose zero dates are left out right there. In lower case.
    guarded: Vec<(String, BTreeSet<String>)>,
    /// The columns that joins name with `using`.
    using: Vec<Ident>,
    has_natural_join: bool,
}

impl TableReads {
    fn note_join(&mut self, join: &Join) {
        match join_constraint(join) {
            Some(JoinConstraint::Using(names)) => {
                self.using.extend(names.iter().map(|name| Ident::new(last_part(name))))
            }
            Some(JoinConstraint::Natural) => self.has_natural_join = true,
            _ => {}
        }
    }

    fn add(&mut self, select: &Select, table: &TableFactor, on: Option<&Expr>) {
        let TableFactor::Table { name, alias, .. } = table else { return };
        let called = alias.as_ref().map_or_else(|| last_part(name), |alias| alias.name.value.to_lowercase());
        let conditions = select.selection.iter().chain(on).flat_map(conjuncts);
        let bounded = conditions.filter_map(|condition| as_column(bounded_column(condition)?));
        let own = bounded.filter(|(table, _)| table.is_none_or(|it| it.value.to_lowercase() == called));
        self.guarded.push((last_part(name), own.map(|(_, column)| column.value.to_lowercase()).collect()));
    }
}

impl Visitor for TableReads {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        // A select in parentheses is visited as a query of its own.
        let is_own = |select: &&Select| !is_in_parentheses(&query.body, select);
        for select in selects(&query.body).into_iter().filter(is_own) {
            for from in &select.from {
                self.add(select, &from.relation, None);
                for join in &from.joins {
                    let keeps_all = matches!(join.join_operator, JoinOperator::Right(_) | JoinOperator::RightOuter(_));
                    let on = match join_constraint(join) {
                        Some(JoinConstraint::On(on)) if !keeps_all => Some(on),
                        _ => None,
                    };
                    self.add(select, &join.relation, on);
                }
                from.joins.iter().for_each(|join| self.note_join(join));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::NestedJoin { table_with_joins, .. } = table {
            table_with_joins.joins.iter().for_each(|join| self.note_join(join));
        }
        ControlFlow::Continue(())
    }
}

fn is_in_parentheses(body: &SetExpr, select: &Select) -> bool {
    match body {
        SetExpr::Query(query) => selects(&query.body).into_iter().any(|it| std::ptr::eq(it, select)),
        SetExpr::SetOperation { left, right, .. } => {
            is_in_parentheses(left, select) || is_in_parentheses(right, select)
        }
        _ => false,
    }
}

/// What a report does with its columns of times.
struct TimeUses<'r, 'a> {
    report: &'r Report,
    scope: &'r ReportScope<'a>,
    reads: TableReads,
    /// By a table's name in lower case: how often the report names it.
    named: BTreeMap<String, usize>,
}

impl<'r, 'a> TimeUses<'r, 'a> {
    fn new(report: &'r Report, scope: &'r ReportScope<'a>) -> Self {
        let (mut reads, mut named) = (TableReads::default(), BTreeMap::new());
        let _ = report.query.visit(&mut reads);
        let _ = visit_relations(&report.query, |name| {
            *named.entry(last_part(name)).or_default() += 1;
            ControlFlow::<()>::Continue(())
        });
        Self { report, scope, reads, named }
    }

    fn all(&self) -> BTreeSet<TimeColumn<'a>> {
        let mut all = BTreeSet::new();
        let _ = visit_expressions(&self.report.query, |expr| {
            all.extend(time_columns(self.scope, expr));
            ControlFlow::<()>::Continue(())
        });
        all.extend(self.joined());
        all
    }

    /// Those that a join may compare without an expression that names them.
    fn joined(&self) -> Vec<TimeColumn<'a>> {
        let mut names = self.reads.using.clone();
        if self.reads.has_natural_join {
            let columns = self.scope.tables.iter().flat_map(|table| &table.survey.columns);
            names.extend(columns.map(|column| Ident::new(&column.name)));
        }
        names.into_iter().flat_map(|name| time_columns(self.scope, &Expr::Identifier(name))).collect()
    }

    /// Wherever its table is read, a condition leaves out its zero dates and its nulls alike. Nothing later sees either.
    fn is_guarded(&self, column: TimeColumn<'_>) -> bool {
        let (table, name) = (column.table.to_lowercase(), column.name.to_lowercase());
        let guarded = self.reads.guarded.iter().filter(|(read, columns)| *read == table && columns.contains(&name));
        self.named.get(&table) == Some(&guarded.count())
    }

    fn has(&self, expr: &Expr, column: TimeColumn<'a>) -> bool {
        any_part(expr, |part| time_columns(self.scope, part).contains(&column))
    }

    /// It decides only the day of its own sale. With a zero date that sale is in the view, which says that it has no time.
    fn only_dates_its_sale(&self, column: TimeColumn<'a>) -> bool {
        let (None, SetExpr::Select(select)) = (&self.report.query.with, &*self.report.query.body) else { return false };
        let joins = || select.from.iter().flat_map(|from| &from.joins);
        let mut tables = select.from.iter().map(|from| &from.relation).chain(joins().map(|join| &join.relation));
        let on = joins().filter_map(|join| match join_constraint(join) {
            Some(JoinConstraint::On(on)) => Some(on),
            _ => None,
        });
        let is_window = |expr: &Expr| matches!(expr, Expr::Function(function) if function.over.is_some());
        let window =
            visit_expressions(
                select,
                |expr| if is_window(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) },
            );
        tables.all(|table| matches!(table, TableFactor::Table { .. }))
            && self.named.get(&column.table.to_lowercase()) == Some(&1)
            && select.having.is_none()
            && window.is_continue()
            && !self.joined().contains(&column)
            && !select.selection.iter().chain(on).any(|condition| self.has(condition, column))
    }

    /// Then its table probably has zero dates.
    fn is_tested_for_null(&self, column: TimeColumn<'a>) -> bool {
        let tested = visit_expressions(&self.report.query, |expr| {
            let is_tested = operands_tested_for_null(expr).into_iter().any(|operand| self.has(operand, column));
            if is_tested { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        tested.is_break()
    }
}

/// What a zero date can do to a report.
#[derive(Debug, Default)]
pub struct ZeroDateRisk {
    pub difference: Option<String>,
    /// What its source has to make of them.
    pub captured_as: ZeroDates,
}

impl ZeroDateRisk {
    /// `day`: the time of its sales.
    pub(super) fn of(report: &Report, scope: &ReportScope<'_>, day: &Expr) -> Self {
        if report.server == SourceKind::Postgres {
            return Self::default();
        }
        let (uses, own) = (TimeUses::new(report, scope), time_columns(scope, day));
        let all = uses.all();
        let is_safe =
            |column: TimeColumn<'_>| uses.is_guarded(column) || own == [column] && uses.only_dates_its_sale(own[0]);
        let unsafe_ones = Vec::from_iter(all.iter().copied().filter(|column| !is_safe(*column)));
        match unsafe_ones[..] {
            [] => Self::default(),
            // The setting holds for all columns, and another one may have zero dates that do not matter.
            [only] if all.len() == 1 && !uses.is_tested_for_null(only) => {
                Self { difference: None, captured_as: ZeroDates::Unreadable }
            }
            _ => {
                let names = BTreeSet::from_iter(unsafe_ones.iter().map(|column| column.name.to_owned()));
                let difference = format!(
                    "holdfast cannot tell a zero date from null in {}. Where that matters, `holdfast prove` shows a difference",
                    listed(&Vec::from_iter(names))
                );
                Self { difference: Some(difference), captured_as: ZeroDates::Null }
            }
        }
    }
}
