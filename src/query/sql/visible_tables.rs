//! The tables and views that a caller may read, with their columns. Pure.
//!
//! Invariant: what the caller may not read is not listed.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef, SchemaRef};
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_model::suggestions::{advice, nearest};
use holdfast_model::view::View;
use holdfast_model::window::WindowKind;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use sqlparser::ast::Ident;

use super::column_meaning::meaning;
use super::normalised_sql::{NormalisedSql, TextLimits};
use super::plan_cache::PLANNER_STACK_BYTES;
use super::read_rights::is_listed;
use crate::QueryError;
use crate::measures::{Measures, expansion, listing};
use crate::relational::{PlanningInput, RelationalPlan};

pub enum VisibleTable<'a> {
    Stored(&'a Arc<MetricTable>),
    View(&'a View, SchemaRef),
    /// Its name, and its columns with their meanings.
    Measures(String, Vec<(Field, String)>),
}

pub struct VisibleColumn {
    pub field: FieldRef,
    pub meaning: String,
    /// Is it one of those that tell rows apart?
    pub is_key: bool,
}

/// As `all`, and the tables of measures by hour and day, once some are defined. Planning a view must not call this: measures plan views.
pub fn with_measures<'a>(catalog: &'a Catalog, caller: &Caller) -> Vec<VisibleTable<'a>> {
    let grains =
        [WindowKind::Hour, WindowKind::Day].into_iter().filter(|_| !catalog.presentation().measures.is_empty());
    let mut all = all(catalog, caller);
    all.extend(grains.filter_map(|grain| measures(&expansion::table_name(grain), catalog, caller)));
    all.sort_by(|one, other| one.name().cmp(other.name()));
    all
}

fn measures<'a>(name: &str, catalog: &Catalog, caller: &Caller) -> Option<VisibleTable<'a>> {
    let grain = expansion::grain_of(name, catalog)?;
    let readable = Measures::new(catalog).ok()?.readable_by(caller, catalog);
    let shown = Some(listing::columns_among(&readable, grain)).filter(|shown| !shown.is_empty())?;
    Some(VisibleTable::Measures(expansion::table_name(grain), listing::columns(&shown, grain, catalog)))
}

/// Sorted by name. It plans every view, so planning a view must not call it.
fn all<'a>(catalog: &'a Catalog, caller: &Caller) -> Vec<VisibleTable<'a>> {
    names(catalog).into_iter().filter_map(|name| find(name, catalog, caller)).collect()
}

/// Of all tables and views, whoever may read them.
pub fn names(catalog: &Catalog) -> BTreeSet<&str> {
    let names = catalog
        .metric_tables()
        .iter()
        .map(|table| &*table.name)
        .chain(catalog.tables().iter().map(|table| &*table.present_name));
    names.chain(catalog.views().iter().map(|view| &*view.name)).collect()
}

pub fn find<'a>(name: &str, catalog: &'a Catalog, caller: &Caller) -> Option<VisibleTable<'a>> {
    if expansion::grain_of(name, catalog).is_some() {
        return measures(name, catalog, caller);
    }
    if !is_listed(name, catalog, caller) {
        return None;
    }
    if let Some(view) = catalog.view(name) {
        return readable_schema(view, catalog, caller).map(|schema| VisibleTable::View(view, schema));
    }
    // Of all rows, a list has only those of maintained views.
    let sees_rows = caller.sees_rows || caller.has_list();
    let table = catalog.metric_table(name).or_else(|| catalog.row_table(name).filter(|_| sees_rows))?;
    (caller.only.is_none() || table.metric.table.has_owner()).then_some(VisibleTable::Stored(table))
}

/// The error for a name that is not on the caller's list. It is the same whether or not something has that name.
pub fn unlisted(name: &Ident, text: &str, catalog: &Catalog, caller: &Caller) -> QueryError {
    let visible = all(catalog, caller);
    let known = visible.iter().map(VisibleTable::name);
    let message = format!("there is no table '{}'{}", name.value, advice(&name.value, known.clone()));
    let near = nearest(&name.value, known).into_iter().map(str::to_owned).collect();
    QueryError::unknown_table(text, name, message, near)
}

/// Who may read a view depends on the tables in it, so the planner is asked.
fn readable_schema(view: &View, catalog: &Catalog, caller: &Caller) -> Option<SchemaRef> {
    let (text, limits) = (format!("select * from \"{}\"", view.name), TextLimits { tokens: 2_000, nesting: 40 });
    let input = PlanningInput {
        catalog,
        caller,
        limits,
        now_us: 0,
        limit: &Unlimited,
        is_of_view: true,
        keeps_digits: false,
        is_built: false,
        width: Default::default(),
    };
    let sql = NormalisedSql::of_any(&text, limits).ok()?;
    stacker::grow(PLANNER_STACK_BYTES, || {
        RelationalPlan::as_written(&text, &sql, &input).ok().map(|plan| plan.schema())
    })
}

impl VisibleTable<'_> {
    pub fn name(&self) -> &str {
        match self {
            Self::Stored(table) if table.is_of_rows() => &table.metric.table.present_name,
            Self::Stored(table) => &table.name,
            Self::View(view, _) => &view.name,
            Self::Measures(name, _) => name,
        }
    }

    pub fn is_view(&self) -> bool {
        !matches!(self, Self::Stored(_))
    }

    pub fn comment(&self) -> String {
        match self {
            Self::Stored(table) if table.is_of_rows() => "rows".into(),
            Self::Stored(table) => format!("the metric {} by {}", table.metric.name, table.window.as_str()),
            Self::View(..) | Self::Measures(..) => "VIEW".into(),
        }
    }

    pub fn columns(&self, catalog: &Catalog) -> Vec<VisibleColumn> {
        match self {
            Self::View(view, schema) => {
                let column = |field: &FieldRef| {
                    let is_owner = view.owner.as_ref().is_some_and(|owner| owner.eq_ignore_ascii_case(field.name()));
                    let meaning = if is_owner { "says whose row it is" } else { "a column of a view" };
                    VisibleColumn { field: field.clone(), meaning: meaning.into(), is_key: false }
                };
                schema.fields().iter().map(column).collect()
            }
            Self::Measures(_, columns) => {
                let column =
                    |(field, meaning): (Field, String)| VisibleColumn { field: field.into(), meaning, is_key: false };
                columns.iter().cloned().map(column).collect()
            }
            Self::Stored(table) => {
                let column = |index: usize| VisibleColumn {
                    field: table.schema.fields()[index].clone(),
                    meaning: meaning(table, index, catalog.calendar()),
                    is_key: is_key(table, index),
                };
                table.visible_columns().into_iter().map(column).collect()
            }
        }
    }
}

fn is_key(table: &MetricTable, index: usize) -> bool {
    if !table.is_of_rows() {
        return index <= table.metric.group.len();
    }
    let rows = &table.metric.table;
    let is_part = |column| column == rows.partition_by || rows.key.contains(&column);
    !rows.key.is_empty() && rows.column(table.schema.field(index).name()).is_some_and(is_part)
}
