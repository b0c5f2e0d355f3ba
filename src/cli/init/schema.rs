//! The tables of a database, and the ways from each to its parents. Pure.
//!
//! Invariant: a link leads to at most one row, and a configuration can name it as `parent`. It is guessed only for a column without a
//! foreign key, and only if one table fits best.

use std::cmp::Reverse;

use holdfast_capture::cascade::foreign_key::ReferentialAction;

use super::survey::{SurveyedColumn, TableSurvey};
use super::{meaning, spare};
use crate::ingest_file::listed;

/// Item, order, customer, company.
const MOST_STEPS: usize = 3;
const MOST_PATHS: usize = 200;

/// A foreign key.
#[derive(Clone)]
pub struct DeclaredReference {
    pub name: String,
    pub child: usize,
    /// `None`: the user does not see it in this database.
    pub parent: Option<usize>,
    /// The child's, each with the parent's.
    pub columns: Vec<(String, String)>,
    pub on_delete: ReferentialAction,
    /// Changes of the parent change the child's rows.
    pub acts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableLink {
    pub child: usize,
    pub column: usize,
    pub parent: usize,
    /// The child's merchant, if the parent's key is unique only together with it.
    pub scope: Option<usize>,
    /// Its foreign key. `None`: names and types suggest the link.
    pub reference: Option<usize>,
}

/// A column of a table, or of one of its ancestors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReachedColumn {
    pub path: Vec<TableLink>,
    pub table: usize,
    pub column: usize,
}

#[derive(Clone)]
pub struct ShopSchema {
    pub tables: Vec<TableSurvey>,
    pub references: Vec<DeclaredReference>,
    /// By child.
    pub links: Vec<Vec<TableLink>>,
    /// The words of each table's name, in the singular.
    nouns: Vec<Vec<String>>,
}

impl ShopSchema {
    pub fn new(tables: Vec<TableSurvey>, references: Vec<DeclaredReference>) -> Self {
        let nouns = tables.iter().map(|table| meaning::nouns(&table.name)).collect();
        let mut schema = Self { tables, references, links: Vec::new(), nouns };
        let of_table = |child: usize| {
            (0..schema.tables[child].columns.len()).filter_map(|column| schema.link(child, column)).collect()
        };
        schema.links = (0..schema.tables.len()).map(of_table).collect();
        for table in 0..schema.tables.len() {
            for at in 0..schema.tables[table].columns.len() {
                let reason = spare::by_name(&schema.tables[table].columns[at]);
                schema.tables[table].columns[at].is_spare = reason.filter(|_| !schema.is_reference(table, at));
            }
        }
        schema
    }

    pub fn name(&self, table: usize) -> &str {
        &self.tables[table].name
    }

    /// `database`: the one that has these tables.
    pub fn find(&self, database: &str, name: &str) -> Result<usize, String> {
        let name = name.strip_prefix(&format!("{database}.")).unwrap_or(name);
        let found = (0..self.tables.len()).filter(|at| self.name(*at).eq_ignore_ascii_case(name));
        found.max_by_key(|at| self.name(*at) == name).ok_or_else(|| {
            let known = listed(&self.tables.iter().map(|table| &table.name).collect::<Vec<_>>());
            format!("{database} has no table '{name}' that the user may see; a view cannot be captured. It has {known}")
        })
    }

    pub fn column(&self, reached: &ReachedColumn) -> &SurveyedColumn {
        &self.tables[reached.table].columns[reached.column]
    }

    pub fn refers(&self, child: usize, parent: usize) -> bool {
        child != parent && self.references.iter().any(|it| it.child == child && it.parent == Some(parent))
    }

    /// Does the column name a row of another table?
    pub fn is_reference(&self, table: usize, column: usize) -> bool {
        let name = &self.tables[table].columns[column].name;
        let mut keys = self.references.iter().filter(|key| key.child == table);
        keys.any(|key| key.columns.iter().any(|(own, _)| own == name))
            || self.links[table].iter().any(|link| link.column == column)
    }

    fn link(&self, child: usize, column: usize) -> Option<TableLink> {
        let own = Some(&self.tables[child].columns[column]).filter(|own| own.is_int_or_text())?;
        let to = |parent: usize, reference: Option<usize>| {
            let (id, scope) = self.parent_key(child, parent)?;
            let is_meant = match reference {
                Some(at) => self.references[at].columns.contains(&(own.name.clone(), id.name.clone())),
                None => {
                    id.name.eq_ignore_ascii_case(&own.name) || meaning::is_id(&id.name) && meaning::is_id(&own.name)
                }
            };
            let fits = is_meant && id.kind == own.kind;
            (fits && child != parent).then_some(TableLink { child, column, parent, scope, reference })
        };
        let has_it = |key: &DeclaredReference| key.child == child && key.columns.iter().any(|it| it.0 == own.name);
        let mut declared = self.references.iter().enumerate().filter(|(_, key)| has_it(key)).peekable();
        match declared.peek() {
            Some(_) => declared.find_map(|(at, key)| to(key.parent?, Some(at))),
            None => to(self.table_named_by(child, &own.name)?, None),
        }
    }

    /// Its one column; or one beside the merchant, with the child's column for that.
    fn parent_key(&self, child: usize, parent: usize) -> Option<(&SurveyedColumn, Option<usize>)> {
        let (child, parent) = (&self.tables[child], &self.tables[parent]);
        let column = |name: &String| parent.columns.iter().find(|it| it.name == *name);
        match parent.key() {
            [id] => Some((column(id)?, None)),
            [first, second] => {
                let ranks = child.columns.iter().enumerate();
                let (_, scope) = ranks.filter_map(|(at, it)| Some((meaning::merchant(&it.name)?, at))).min()?;
                let own = &child.columns[scope];
                let (shared, id) = if *first == own.name { (first, second) } else { (second, first) };
                (*shared == own.name && column(shared)?.kind == own.kind).then_some((column(id)?, Some(scope)))
            }
            _ => None,
        }
    }

    /// `order_id` names `orders`, or `shop_order` if the child has that prefix, too.
    fn table_named_by(&self, child: usize, column: &str) -> Option<usize> {
        let thing = meaning::referred_thing(column)?;
        let is_own_key = self.tables[child].key() == [column];
        let rank = |(table, nouns): (usize, &Vec<String>)| {
            let prefix = &nouns[..nouns.len().checked_sub(thing.len()).filter(|_| nouns.ends_with(&thing))?];
            let shared = prefix.iter().zip(&self.nouns[child]).take_while(|(one, other)| one == other).count();
            let fits = (shared > 0 || prefix.is_empty()) && (table != child || is_own_key);
            fits.then_some(((prefix.len() - shared, Reverse(shared)), table))
        };
        let mut ranked: Vec<_> = self.nouns.iter().enumerate().filter_map(rank).collect();
        ranked.sort();
        let (best, table) = ranked.first()?;
        ranked.get(1).is_none_or(|(next, _)| next != best).then_some(*table)
    }

    /// The ways up from a table, beginning with the empty one. Those through people come last: a clerk or a buyer who moves to another
    /// store would take past sales along.
    pub fn paths(&self, table: usize) -> Vec<Vec<TableLink>> {
        let (mut paths, mut next) = (vec![Vec::<TableLink>::new()], 0);
        while let Some(path) = paths.get(next).filter(|it| it.len() < MOST_STEPS && paths.len() < MOST_PATHS).cloned() {
            let links = self.links[path.last().map_or(table, |link| link.parent)].iter();
            let onward = links.filter(|link| path.iter().all(|step| step.child != link.parent));
            paths.extend(onward.map(|link| [path.as_slice(), &[*link]].concat()));
            next += 1;
        }
        paths.sort_by_cached_key(|path| self.distance(path));
        paths
    }

    pub fn distance(&self, path: &[TableLink]) -> (Option<usize>, usize) {
        (path.iter().filter_map(|link| meaning::people_table(self.name(link.parent))).max(), path.len())
    }

    /// Are its rows parts of a sale, such as an order's items?
    pub fn has_lines(&self, table: usize) -> bool {
        meaning::is_lines_table(self.name(table))
            || self.tables[table].columns.iter().any(|it| it.is_number() && meaning::price(&it.name).is_some())
    }

    /// Does each step lead to the sale that a row belongs to? Then the time and status there are the row's, unlike a product's.
    pub fn is_within_sale(&self, path: &[TableLink]) -> bool {
        path.iter().all(|&TableLink { child, parent, .. }| {
            let [own, other] = [child, parent].map(|table| meaning::sales_kind(self.name(table)));
            other.is_some_and(|other| own.is_none_or(|own| other <= own))
                || meaning::is_lines_table(self.name(child)) && self.nouns[child].starts_with(&self.nouns[parent])
        })
    }

    /// What stands before the column in a flag: its table, or the column that leads there if several do.
    pub fn qualifier(&self, reached: &ReachedColumn) -> &str {
        match reached.path.last() {
            Some(link) if self.links[link.child].iter().any(|it| it != link && it.parent == link.parent) => {
                &self.tables[link.child].columns[link.column].name
            }
            _ => self.name(reached.table),
        }
    }

    /// As a flag names it.
    pub fn label(&self, reached: &ReachedColumn) -> String {
        let name = &self.column(reached).name;
        if reached.path.is_empty() { name.clone() } else { format!("{}.{name}", self.qualifier(reached)) }
    }

    /// These tables, and those whose changes may cascade to them.
    pub fn with_cascading(&self, captured: &[usize]) -> Vec<usize> {
        let (mut all, mut next) = (captured.to_vec(), 0);
        while let Some(&child) = all.get(next) {
            for key in self.references.iter().filter(|key| key.child == child && key.acts) {
                let is_passed_on = key.on_delete == ReferentialAction::Cascade
                    || key.columns.iter().any(|(own, _)| self.tables[child].key().contains(own));
                all.extend(key.parent.filter(|it| (next < captured.len() || is_passed_on) && !all.contains(it)));
            }
            next += 1;
        }
        all
    }
}
