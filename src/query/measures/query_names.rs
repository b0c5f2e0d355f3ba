//! Walks a query's tables and clauses, to find what it asks of each table of measures. Pure.
//!
//! Invariant: scopes are those of the relational planner. That one says what is wrong with a name that is not found here.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::metric::WINDOW_START;
use holdfast_model::sql_error::SqlError;
use holdfast_model::work_limit::WorkStep;
use sqlparser::ast::{self, Expr, Ident, JoinConstraint, SelectItem, SetExpr, SetOperator, SetQuantifier, TableFactor};
use sqlparser::tokenizer::{Span, TokenWithSpan};

use super::expansion::{ExpansionInput, grain_of, table_name};
use super::named_rows::{Lineage, NamedColumn, NamedRows, TableNumber};
use super::null_visibility::{NullVisibility, number};
use super::table_use::{CallForm, Certainty, MeasureCall, Projection, TableUse};
use super::value_names::is_constant;
use super::{Measure, listing};
use crate::QueryError;
use crate::quality::add_new;
use crate::relational::budget::allow;
use crate::relational::syntax::is_named_table;
use crate::sql::outputs::name_of;
use crate::sql::pruning::conjuncts;
use crate::sql::query_parts::{self, naming_part, place_of};
use crate::sql::rewrite::without_parentheses;
use crate::sql::tree_edits::too_much;
use crate::sql::visible_tables;

/// `*` and `with` let a short text stand for many.
const MOST_COPIED_COLUMNS: usize = 100_000;

/// What one `select` can name, and what was found in it so far.
#[derive(Default)]
pub struct SelectScope {
    pub tables: Vec<NamedRows>,
    /// Its columns, once it has them.
    pub selected: Vec<NamedColumn>,
    /// The aggregate whose argument is at hand.
    pub aggregate: Option<Ident>,
    /// It has an aggregate or a window function.
    pub combines_rows: bool,
    /// The aggregates that a repeated row would change.
    pub counting: Vec<Span>,
    /// Of measures that its sole subquery passes on.
    pub sums: Vec<MeasureCall>,
    /// It reads the measures of a subquery outside of `sums`.
    pub reads_measures: bool,
}

impl SelectScope {
    pub fn own_table(&self) -> Option<TableNumber> {
        self.tables.iter().find_map(|rows| rows.table)
    }
}

/// A name that a selected value keeps when it is rewritten.
pub struct KeptName {
    pub place: Span,
    pub name: String,
}

#[derive(Default)]
pub struct BoundNames {
    pub tables: Vec<TableUse>,
    pub kept_names: Vec<KeptName>,
    /// Plain sums of a measure that does not add up.
    pub doubtful_sums: Vec<Span>,
    pub nulls: NullVisibility,
}

pub struct NameResolver<'a> {
    pub input: &'a ExpansionInput<'a>,
    pub readable: &'a [Arc<Measure>],
    /// The innermost is last.
    pub scopes: Vec<SelectScope>,
    pub found: BoundNames,
    /// Of the text's first token.
    start: Span,
    with: Vec<NamedRows>,
    /// By name. To ask about a view plans it.
    stored: BTreeMap<String, NamedRows>,
    copied_columns: usize,
}

/// It needs a stack of `PLANNER_STACK_BYTES`.
pub fn resolve(
    query: &mut ast::Query,
    tokens: &[TokenWithSpan],
    input: &ExpansionInput<'_>,
    readable: &[Arc<Measure>],
) -> Result<BoundNames, QueryError> {
    let mut resolver = NameResolver {
        input,
        readable,
        scopes: vec![SelectScope::default()],
        found: BoundNames::default(),
        start: tokens.first().map_or_else(Span::empty, |token| token.span),
        with: Vec::new(),
        stored: BTreeMap::new(),
        copied_columns: 0,
    };
    let ranking = resolver.query(query)?.ranking.unwrap_or_default();
    Ok(BoundNames { nulls: resolver.found.nulls.min(ranking), ..resolver.found })
}

impl NameResolver<'_> {
    pub fn scope(&mut self) -> &mut SelectScope {
        self.scopes.last_mut().expect("one is around the whole query")
    }

    pub fn error(&self, place: Span, message: impl Into<String>) -> SqlError {
        SqlError::at(self.input.text.sql, place, message)
    }

    fn count_copies(&mut self, columns: usize, place: Span) -> Result<(), QueryError> {
        allow(self.input.limit, WorkStep::Short)?;
        self.copied_columns += columns;
        if self.copied_columns > MOST_COPIED_COLUMNS {
            Err(too_much(self.input.text.sql, place).into())
        } else {
            Ok(())
        }
    }

    /// For rows that do not reach the answer one by one, so that nothing shows whether `limit` has left some out.
    pub fn hide_cut(&mut self, rows: &NamedRows) {
        if rows.ranking.is_some_and(|ranking| ranking != NullVisibility::Shown) {
            self.found.nulls = NullVisibility::Hidden;
        }
    }

    pub fn query(&mut self, query: &mut ast::Query) -> Result<NamedRows, QueryError> {
        let visible = self.with.len();
        if let Some(with) = &mut query.with {
            for named in &mut with.cte_tables {
                let before = self.with.len();
                let itself = || NamedRows { name: named.alias.name.value.clone(), ..NamedRows::open() };
                self.with.extend(with.recursive.then(itself));
                // Several parts of the query may read it, each in its own way.
                let mut rows = NamedRows { projects: None, ..self.query(&mut named.query)? };
                if with.recursive {
                    self.hide(&rows.lineage());
                }
                rows.rename(&named.alias);
                self.with.truncate(before);
                self.with.push(rows);
            }
        }
        let order = query_parts::order_keys(query.order_by.as_mut());
        let mut rows = self.body(&mut query.body, order)?;
        rows.ranking = rows.ranking.map(|ranking| ranking.min(NullVisibility::of_ranking(query)));
        rows.projects = rows.projects.filter(|_| query.limit_clause.is_none() && query.fetch.is_none());
        self.with.truncate(visible);
        Ok(rows)
    }

    fn body(&mut self, body: &mut SetExpr, order: Vec<&mut Expr>) -> Result<NamedRows, QueryError> {
        let mut rows = match body {
            SetExpr::Select(select) => return self.select(select, order),
            SetExpr::Query(query) => self.query(query)?,
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let mut rows = self.body(left, Vec::new())?;
                let other = self.body(right, Vec::new())?;
                self.hide_cut(&rows);
                self.hide_cut(&other);
                rows.append(&other);
                rows.is_distinct |= *set_quantifier != SetQuantifier::All;
                if *op != SetOperator::Union {
                    self.hide(&rows.lineage());
                }
                rows
            }
            SetExpr::Values(values) => {
                values.rows.iter_mut().flat_map(|row| &mut row.content).try_for_each(|value| self.condition(value))?;
                NamedRows::open()
            }
            _ => NamedRows::open(),
        };
        if !order.is_empty() {
            self.scopes.push(SelectScope { tables: vec![rows.clone()], ..SelectScope::default() });
            self.order(order, &mut rows)?;
            self.scopes.pop();
        }
        Ok(rows)
    }

    fn select(&mut self, select: &mut ast::Select, order: Vec<&mut Expr>) -> Result<NamedRows, QueryError> {
        let place = select.select_token.0.span;
        self.count_copies(0, place)?;
        self.enter(&mut select.from)?;
        select.selection.iter_mut().try_for_each(|condition| self.condition(condition))?;
        let mut rows = self.items(select)?;
        self.scope().selected.clone_from(&rows.columns);
        let keys = query_parts::group_keys(&mut select.group_by);
        let has_groups = !keys.is_empty() || select.having.is_some() || select.qualify.is_some();
        let conditions = [&mut select.having, &mut select.qualify].into_iter().flatten();
        let window_keys = query_parts::window_keys(&mut select.named_window);
        keys.into_iter().chain(conditions).chain(window_keys).try_for_each(|expr| self.condition(expr))?;
        let is_ordered = !order.is_empty();
        self.order(order, &mut rows)?;
        let scope = self.scopes.pop().expect("it was entered");
        rows.is_distinct = select.distinct == Some(ast::Distinct::Distinct);
        let keeps_rows = scope.tables.len() == 1 && !has_groups && !scope.combines_rows && !rows.is_distinct;
        for table in &scope.tables {
            if !keeps_rows || select.selection.is_some() {
                self.hide_cut(table);
            }
            // BI tools put a `select` around a query that keeps its rows and their order.
            rows.ranking = rows.ranking.into_iter().chain(table.ranking.filter(|_| !has_groups)).min();
        }
        if let Some(own) = scope.own_table() {
            rows.projects = (keeps_rows && !is_ordered).then_some(own);
            let table = &mut self.found.tables[own];
            table.projection =
                rows.projects.map(|_| Projection { place, items: whole_names(select), sums: Vec::new() });
            table.counting = scope.counting;
            table.conditions = select.selection.clone().into_iter().flat_map(conjuncts).collect();
            table.chosen_window = table.conditions.iter().find_map(|it| chosen_window(it.clone(), &table.name));
            table.is_by_window = table.chosen_window.is_some() || is_grouped_by_window(select, &table.name);
        } else if let [NamedRows { projects: Some(inner), .. }] = scope.tables.as_slice()
            && !scope.reads_measures
            && scope.counting.is_empty()
            && let Some(projection) = &mut self.found.tables[*inner].projection
        {
            projection.sums = scope.sums;
        }
        Ok(rows)
    }

    /// Opens the scope of a `select`.
    fn enter(&mut self, from: &mut [ast::TableWithJoins]) -> Result<(), QueryError> {
        let mut scope = SelectScope::default();
        for table in query_parts::tables(from) {
            let rows = self.table(table)?;
            if let Some(second) = rows.table.filter(|_| scope.own_table().is_some()) {
                let message = "one table of measures in each select; put the others into subqueries";
                return Err(self.error(self.found.tables[second].place, message).into());
            }
            if rows.is_distinct {
                self.hide(&rows.lineage());
            }
            scope.tables.push(rows);
        }
        let columns = scope.tables.iter().flat_map(|rows| &rows.columns);
        let names: Vec<_> = columns.map(|column| column.name.clone()).collect();
        if let Some(own) = scope.own_table().filter(|_| scope.tables.len() > 1) {
            self.found.tables[own].joined_columns = Some(names.clone());
        }
        self.scopes.push(scope);
        let mut is_natural = false;
        for constraint in query_parts::join_constraints(from) {
            match constraint {
                JoinConstraint::On(condition) => self.condition(condition)?,
                JoinConstraint::Using(shared) => {
                    for name in shared.iter().filter_map(|name| name.0.last()?.as_ident()) {
                        self.condition(&mut Expr::Identifier(name.clone()))?;
                    }
                }
                JoinConstraint::Natural => is_natural = true,
                JoinConstraint::None => {}
            }
        }
        for name in names.iter().filter(|_| is_natural) {
            self.condition(&mut Expr::Identifier(Ident::new(name)))?;
        }
        Ok(())
    }

    fn table(&mut self, table: &mut TableFactor) -> Result<NamedRows, QueryError> {
        query_parts::table_arguments(table).into_iter().try_for_each(|argument| self.condition(argument))?;
        let is_named = is_named_table(table);
        let mut rows = match table {
            TableFactor::Derived { subquery, .. } => self.query(subquery)?,
            TableFactor::Table { name, .. } => match name.0.last().and_then(|part| part.as_ident()) {
                Some(last) if is_named && name.0.len() == 1 && last.quote_style != Some('\'') => self.named(last)?,
                last => NamedRows { name: last.map(|it| it.value.clone()).unwrap_or_default(), ..NamedRows::open() },
            },
            _ => NamedRows::open(),
        };
        if let TableFactor::Table { alias: Some(alias), .. } | TableFactor::Derived { alias: Some(alias), .. } = table {
            rows.rename(alias);
        }
        if let Some(own) = rows.table {
            self.found.tables[own].name.clone_from(&rows.name);
        }
        Ok(rows)
    }

    fn named(&mut self, name: &Ident) -> Result<NamedRows, QueryError> {
        let ExpansionInput { catalog, caller, .. } = *self.input;
        let rows = if let Some(rows) = self.with.iter().rfind(|rows| rows.name.eq_ignore_ascii_case(&name.value)) {
            rows.clone()
        } else if let Some(grain) = grain_of(&name.value, catalog) {
            self.found.tables.push(TableUse::new(grain, name.span, table_name(grain)));
            NamedRows { table: Some(self.found.tables.len() - 1), ..NamedRows::default() }
        } else {
            let stored = || match visible_tables::find(&name.value, catalog, caller) {
                Some(table) => {
                    let columns = table.columns(catalog).iter().map(|it| NamedColumn::plain(it.field.name())).collect();
                    NamedRows { columns, ..NamedRows::default() }
                }
                None => NamedRows::open(),
            };
            self.stored.entry(name.value.to_ascii_lowercase()).or_insert_with(stored).clone()
        };
        self.count_copies(rows.columns.len(), name.span)?;
        Ok(NamedRows { name: name.value.clone(), ..rows })
    }

    fn items(&mut self, select: &mut ast::Select) -> Result<NamedRows, QueryError> {
        let mut rows = NamedRows::default();
        let is_answer = select.select_token.0.span == self.start;
        for (index, item) in select.projection.iter_mut().enumerate() {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    let mut column = self.column(expr)?;
                    // 0.3.0 has named the first after `distinct` as any other expression.
                    let is_named_after_measure = index > 0 || select.distinct.is_none();
                    self.keep_name(expr, &mut column, is_named_after_measure);
                    if is_answer && column.has_alias {
                        self.show(expr, &column.name);
                    }
                    rows.columns.push(column);
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    rows.columns.push(NamedColumn { name: alias.value.clone(), has_alias: true, ..self.column(expr)? });
                    if is_answer {
                        self.show(expr, &alias.value);
                    }
                }
                SelectItem::Wildcard(options) => self.star(None, options.wildcard_token.0.span, &mut rows)?,
                SelectItem::QualifiedWildcard(ast::SelectItemQualifiedWildcardKind::ObjectName(name), options) => {
                    let table = name.0.last().and_then(|part| part.as_ident());
                    self.star(table, options.wildcard_token.0.span, &mut rows)?;
                }
                _ => rows.is_open = true,
            }
        }
        Ok(rows)
    }

    fn column(&mut self, expr: &mut Expr) -> Result<NamedColumn, QueryError> {
        let lineage = self.lineage(expr)?;
        let name = match naming_part(expr) {
            Expr::CompoundIdentifier(names) => names.last().map(|name| name.value.clone()),
            other => name_of(other),
        };
        let measure = lineage.0.keys().next().copied().filter(|_| whole_name(expr).is_some());
        Ok(NamedColumn { name: name.unwrap_or_default(), has_alias: false, lineage, measure })
    }

    fn call_at(&mut self, expr: &Expr) -> Option<&mut MeasureCall> {
        let own = self.scope().own_table()?;
        self.found.tables[own].calls.iter_mut().rfind(|call| Some(call.place) == place_of(expr))
    }

    fn show(&mut self, expr: &Expr, name: &str) {
        if let Some(call) = self.call_at(expr) {
            call.answer_column = Some(name.to_owned());
        }
    }

    /// For a selected value without an alias.
    fn keep_name(&mut self, expr: &Expr, column: &mut NamedColumn, is_named_after_measure: bool) {
        let naming = naming_part(expr);
        let Some(place) = place_of(naming) else { return };
        let readable = self.readable;
        let is_whole = is_named_after_measure && place_of(expr).is_some();
        match self.call_at(naming) {
            Some(call) if call.form == CallForm::SumOfParentheses => {}
            Some(call) if is_whole => column.name.clone_from(&readable[call.measure].name),
            None if matches!(naming, Expr::Function(_)) && column.name == "sum" && !column.lineage.0.is_empty() => {}
            _ => return,
        }
        column.has_alias = true;
        self.found.kept_names.push(KeptName { place, name: column.name.clone() });
    }

    fn star(&mut self, table: Option<&Ident>, place: Span, rows: &mut NamedRows) -> Result<(), QueryError> {
        let before = rows.columns.len();
        let scope = self.scopes.last_mut().expect("it is in a select");
        scope.reads_measures = true;
        for from in scope.tables.iter().filter(|it| table.is_none_or(|name| it.name.eq_ignore_ascii_case(&name.value)))
        {
            rows.columns.extend(from.columns.iter().map(|it| NamedColumn { has_alias: false, ..it.clone() }));
            add_new(&mut rows.groups_of, from.groups_of.iter().copied().chain(from.table));
            rows.is_open |= from.is_open;
            let Some(own) = from.table else { continue };
            self.found.tables[own].has_star = true;
            rows.columns.push(NamedColumn::plain(WINDOW_START));
            for number in listing::numbers_among(self.readable, self.found.tables[own].grain) {
                let named = NamedColumn::plain(&self.readable[number].name);
                rows.columns.push(NamedColumn { lineage: Lineage::of(number), measure: Some(number), ..named });
            }
        }
        self.count_copies(rows.columns.len() - before, place)
    }

    fn order(&mut self, keys: Vec<&mut Expr>, rows: &mut NamedRows) -> Result<(), QueryError> {
        let shown = rows.lineage();
        for key in keys {
            let selected = match without_parentheses(key) {
                Expr::Identifier(name) => rows.find(&name.value).find(|it| it.has_alias).map(|it| it.lineage.clone()),
                other => number(other).map(|ordinal| rows.lineage_at(ordinal.saturating_sub(1))),
            };
            let lineage = selected.map_or_else(|| self.lineage(key), Ok)?;
            for measure in lineage.0.keys().filter(|it| self.readable[**it].may_be_unknown()) {
                rows.ranking.get_or_insert_default();
                // Without the measure beside it, nothing shows that a group has no rank.
                if !shown.0.contains_key(measure) {
                    self.found.nulls = NullVisibility::Hidden;
                }
            }
        }
        Ok(())
    }

    /// Can the name mean a column of a table of measures?
    pub fn may_be_column(&self, name: &str) -> bool {
        let has_it =
            |measure: &Arc<Measure>| measure.name.eq_ignore_ascii_case(name) || measure.dimension(name).is_some();
        name.eq_ignore_ascii_case(WINDOW_START) || self.readable.iter().any(has_it)
    }

    /// What else a name can mean in this scope. `outside`: by the scopes within it.
    pub fn certainty(scope: &SelectScope, name: &str, outside: Certainty) -> Certainty {
        let may_have_it = |rows: &NamedRows| rows.is_open || rows.find(name).next().is_some();
        if scope.tables.iter().any(may_have_it) { Certainty::OrOtherTable } else { outside }
    }
}

fn whole_name(expr: &Expr) -> Option<&Ident> {
    match without_parentheses(expr) {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    }
}

fn is_window(expr: &Expr, table: &str) -> bool {
    match without_parentheses(expr) {
        Expr::Identifier(name) => name.value.eq_ignore_ascii_case(WINDOW_START),
        Expr::CompoundIdentifier(names) => matches!(&names[..], [own, name]
            if own.value.eq_ignore_ascii_case(table) && name.value.eq_ignore_ascii_case(WINDOW_START)),
        _ => false,
    }
}

fn is_grouped_by_window(select: &ast::Select, table: &str) -> bool {
    let is_selected_window = |key: &Expr| {
        let is_it = |(place, item): (usize, &SelectItem)| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                number(key) == Some(place + 1) && is_window(expr, table)
            }
            _ => false,
        };
        select.projection.iter().enumerate().any(is_it)
    };
    matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, modifiers)
        if modifiers.is_empty() && keys.iter().any(|key| is_window(key, table) || is_selected_window(key)))
}

fn chosen_window(condition: Expr, table: &str) -> Option<Expr> {
    let Expr::BinaryOp { left, op: ast::BinaryOperator::Eq, right } = condition else { return None };
    let mut other = if is_window(&left, table) { right } else { Some(left).filter(|_| is_window(&right, table))? };
    is_constant(&mut other).then_some(*other)
}

fn whole_names(select: &ast::Select) -> Vec<Ident> {
    let names = select.projection.iter().filter_map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => whole_name(expr).cloned(),
        _ => None,
    });
    names.collect()
}
