//! Tells which tables and subqueries a name in a report can come from. Pure.
//!
//! Invariant: a name is known by its place in the text, so one that a translation has added means no such value.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Query, Select, SelectItem, TableAlias, TableFactor, Visit, Visitor};
use sqlparser::tokenizer::Span;

use super::syntax::{as_column, selected_value, selects};

/// What a `from` names: a table, a subquery or a `with` query.
#[derive(Clone)]
struct FromItem {
    name: String,
    /// Those that it selects by name. A union has a name once for each of its selects.
    values: Vec<(String, Expr)>,
    /// It has all columns of these.
    tables: Vec<String>,
}

#[derive(Default)]
pub struct SubqueryValues {
    /// For each select, its `from`.
    read: Vec<Vec<FromItem>>,
    /// For each name, the selects around it, as places in `read`. The innermost is the last.
    around: BTreeMap<Span, Vec<usize>>,
}

#[derive(Default)]
struct SubquerySearch {
    found: SubqueryValues,
    withs: Vec<FromItem>,
    open_selects: Vec<usize>,
}

fn name_of(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
        _ => as_column(selected_value(item)?).map(|(_, name)| name.value.clone()),
    }
}

fn factors(select: &Select) -> impl Iterator<Item = &TableFactor> {
    select.from.iter().flat_map(|from| [&from.relation].into_iter().chain(from.joins.iter().map(|it| &it.relation)))
}

impl SubquerySearch {
    fn add_withs(&mut self, query: &Query) {
        for with in query.with.iter().flat_map(|with| &with.cte_tables) {
            let subquery = self.subquery(&with.alias, &with.query);
            self.withs.push(subquery);
        }
    }

    fn subquery(&mut self, alias: &TableAlias, query: &Query) -> FromItem {
        let outer_withs = self.withs.len();
        self.add_withs(query);
        let selects = selects(&query.body);
        let first = selects.first().map_or(&[][..], |first| &first.projection);
        let name_at = |at: usize| match alias.columns.get(at) {
            Some(column) => Some(column.name.value.clone()),
            None => name_of(first.get(at)?),
        };
        let mut values = Vec::new();
        let mut tables = Vec::new();
        for select in &selects {
            for (at, item) in select.projection.iter().enumerate() {
                match selected_value(item) {
                    Some(value) => values.extend(name_at(at).map(|name| (name, value.clone()))),
                    None => {
                        for inner in self.read_by(select) {
                            values.extend(inner.values);
                            tables.extend(inner.tables);
                        }
                    }
                }
            }
        }
        self.withs.truncate(outer_withs);
        FromItem { name: alias.name.value.clone(), values, tables }
    }

    fn read_by(&mut self, select: &Select) -> Vec<FromItem> {
        factors(select).flat_map(|factor| self.of_factor(factor)).collect()
    }

    fn of_factor(&mut self, factor: &TableFactor) -> Vec<FromItem> {
        match factor {
            TableFactor::Derived { alias: Some(alias), subquery, .. } => vec![self.subquery(alias, subquery)],
            TableFactor::NestedJoin { table_with_joins: inner, .. } => {
                let factors = [&inner.relation].into_iter().chain(inner.joins.iter().map(|join| &join.relation));
                factors.flat_map(|factor| self.of_factor(factor)).collect()
            }
            TableFactor::Table { name, alias, .. } => {
                let Some(own) = name.0.last().and_then(|last| last.as_ident()) else { return Vec::new() };
                let with = self
                    .withs
                    .iter()
                    .rev()
                    .find(|with| name.0.len() == 1 && own.value.eq_ignore_ascii_case(&with.name));
                let table = || FromItem { name: String::new(), values: Vec::new(), tables: vec![own.value.clone()] };
                let name = alias.as_ref().map_or(own, |alias| &alias.name).value.clone();
                vec![FromItem { name, ..with.cloned().unwrap_or_else(table) }]
            }
            _ => Vec::new(),
        }
    }
}

impl Visitor for SubquerySearch {
    type Break = ();

    /// A `with` query gets its name once it has ended: within its own text, the name means a table.
    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for with in query.with.iter().flat_map(|with| &with.cte_tables) {
            with.query.visit(self)?;
            let subquery = self.subquery(&with.alias, &with.query);
            self.withs.push(subquery);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let read = self.read_by(select);
        self.open_selects.push(self.found.read.len());
        self.found.read.push(read);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &Select) -> ControlFlow<()> {
        self.open_selects.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Some((_, name)) = as_column(expr) {
            self.found.around.entry(name.span).or_insert_with(|| self.open_selects.clone());
        }
        ControlFlow::Continue(())
    }
}

impl SubqueryValues {
    pub fn new(query: &Query) -> Self {
        let mut search = SubquerySearch::default();
        let _ = query.visit(&mut search);
        search.found
    }

    /// For each select around the name, from the innermost on, what of its `from` the name may mean.
    fn items_around<'s>(&'s self, expr: &Expr) -> Vec<Vec<&'s FromItem>> {
        let Some((qualifier, name)) = as_column(expr) else { return Vec::new() };
        let is_meant = |item: &&FromItem| qualifier.is_none_or(|it| it.value.eq_ignore_ascii_case(&item.name));
        let around = self.around.get(&name.span).into_iter().flatten().rev();
        around
            .map(|select| Vec::from_iter(self.read[*select].iter().filter(is_meant)))
            .filter(|items| !items.is_empty())
            .collect()
    }

    /// None, if it is a column of a table or an alias of its own select.
    pub fn meant_by(&self, expr: &Expr) -> Vec<&Expr> {
        let Some((_, name)) = as_column(expr) else { return Vec::new() };
        let values = self.items_around(expr).into_iter().take(1).flatten().flat_map(|item| &item.values);
        values.filter(|(known, _)| known.eq_ignore_ascii_case(&name.value)).map(|(_, value)| value).collect()
    }

    /// For each select around the name, from the innermost on, the tables whose column it may be.
    pub fn tables_around(&self, expr: &Expr) -> Vec<Vec<&String>> {
        self.items_around(expr)
            .into_iter()
            .map(|items| items.into_iter().flat_map(|item| &item.tables).collect())
            .collect()
    }
}
