//! Tells which value of a subquery a name in a report means. Pure.
//!
//! Invariant: a name is known by its place in the text, so one that a translation has added means no such value.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Query, Select, SelectItem, TableAlias, TableFactor, Visit, Visitor};
use sqlparser::tokenizer::Span;

use super::syntax::{as_column, selected_value, selects};

/// A subquery, or a `with` query, with the values that it selects by name.
#[derive(Clone)]
struct Subquery {
    name: String,
    /// A union has a name once for each of its selects.
    values: Vec<(String, Expr)>,
}

#[derive(Default)]
pub struct SubqueryValues {
    /// For each select, the subqueries in its `from`.
    read: Vec<Vec<Subquery>>,
    /// For each name, the selects around it, as places in `read`. The innermost is the last.
    around: BTreeMap<Span, Vec<usize>>,
}

#[derive(Default)]
struct SubquerySearch {
    found: SubqueryValues,
    withs: Vec<Subquery>,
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

    fn subquery(&mut self, alias: &TableAlias, query: &Query) -> Subquery {
        let outer_withs = self.withs.len();
        self.add_withs(query);
        let selects = selects(&query.body);
        let first = selects.first().map_or(&[][..], |first| &first.projection);
        let name_at = |at: usize| match alias.columns.get(at) {
            Some(column) => Some(column.name.value.clone()),
            None => name_of(first.get(at)?),
        };
        let mut values = Vec::new();
        for select in &selects {
            for (at, item) in select.projection.iter().enumerate() {
                match selected_value(item) {
                    Some(value) => values.extend(name_at(at).map(|name| (name, value.clone()))),
                    None => values.extend(self.read_by(select).into_iter().flat_map(|inner| inner.values)),
                }
            }
        }
        self.withs.truncate(outer_withs);
        Subquery { name: alias.name.value.clone(), values }
    }

    fn read_by(&mut self, select: &Select) -> Vec<Subquery> {
        factors(select).flat_map(|factor| self.of_factor(factor)).collect()
    }

    fn of_factor(&mut self, factor: &TableFactor) -> Vec<Subquery> {
        match factor {
            TableFactor::Derived { alias: Some(alias), subquery, .. } => vec![self.subquery(alias, subquery)],
            TableFactor::NestedJoin { table_with_joins: inner, .. } => {
                let factors = [&inner.relation].into_iter().chain(inner.joins.iter().map(|join| &join.relation));
                factors.flat_map(|factor| self.of_factor(factor)).collect()
            }
            TableFactor::Table { name, alias, .. } => {
                let [name] = &name.0[..] else { return Vec::new() };
                let is_meant =
                    |with: &&Subquery| name.as_ident().is_some_and(|it| it.value.eq_ignore_ascii_case(&with.name));
                let renamed = |with: &Subquery| Subquery {
                    name: alias.as_ref().map_or(&with.name, |alias| &alias.name.value).clone(),
                    values: with.values.clone(),
                };
                Vec::from_iter(self.withs.iter().rev().find(is_meant).map(renamed))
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

    /// None, if it is a column of a table or an alias of its own select.
    pub fn meant_by(&self, expr: &Expr) -> Vec<&Expr> {
        let Some((qualifier, name)) = as_column(expr) else { return Vec::new() };
        let mut around = self.around.get(&name.span).into_iter().flatten().rev().map(|select| &self.read[*select]);
        let subqueries: Vec<&Subquery> = match qualifier {
            Some(qualifier) => {
                Vec::from_iter(around.flatten().find(|it| it.name.eq_ignore_ascii_case(&qualifier.value)))
            }
            None => around.next().into_iter().flatten().collect(),
        };
        let values = subqueries.into_iter().flat_map(|subquery| &subquery.values);
        values.filter(|(known, _)| known.eq_ignore_ascii_case(&name.value)).map(|(_, value)| value).collect()
    }
}
