//! Finds what a name in `from` means, and checks that the caller may read it. Pure.
//!
//! Invariant: a caller with keys reaches a table without an owner only through a view, and gets only the view's rows of those keys.
//! One without the scope `rows` reaches rows only through a view that opens them. One with a list names only what is on it.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::collation::Collation;
use holdfast_model::id::{Key, KeyValue};
use holdfast_model::metric::MetricTable;
use holdfast_model::sql_error::SqlError;
use holdfast_model::suggestions::{advice, similar};
use holdfast_model::view::View;
use holdfast_rpc::caller::KeySet;
use sqlparser::ast::{self, Ident, ObjectName, Spanned, Value};

use super::{Binder, Planned, TextScope};
use crate::QueryError;
use crate::caller_view::name_for;
use crate::measures::conversion::RATES_VIEW;
use crate::measures::expansion;
use crate::relational::columns::QueryColumn;
use crate::relational::plan::{PlanOperator, Relation, TableScan};
use crate::relational::syntax::parse;
use crate::relational::trees::{collated, written};
use crate::relational::{PlanningInput, VIEW_LIMITS, collation_within, owner_place};
use crate::sql::normalised_sql::NormalisedSql;
use crate::sql::read_rights::{is_listed, is_opened_by};
use crate::sql::{information_schema, tables, visible_tables};

const MAX_NESTED_VIEWS: usize = 16;

pub fn is_information_schema(name: &Ident) -> bool {
    name.value.eq_ignore_ascii_case("information_schema")
}

/// Does it read rows for callers without the scope `rows`?
pub fn has_lookups(view: &View) -> bool {
    view.metric || view.converts.is_some()
}

impl<'a> Binder<'a> {
    /// Also gives the name that its columns go by.
    pub(super) fn table(&mut self, name: &ObjectName) -> Planned<(Relation, Ident)> {
        self.grow(0, name.span())?;
        let parts: Option<Vec<&Ident>> = name.0.iter().map(|part| part.as_ident()).collect();
        match parts.as_deref() {
            Some([name]) if name.quote_style != Some('\'') => Ok((self.named(name)?, (*name).clone())),
            Some([schema, name]) if is_information_schema(schema) => Ok((self.listing(name)?, (*name).clone())),
            _ => self.fail(name.span(), "a table has a plain name, without a schema"),
        }
    }

    fn named(&mut self, name: &Ident) -> Planned<Relation> {
        let catalog = self.input.catalog;
        if let Some(&(_, index)) = self.scope.with.iter().rfind(|(known, _)| known.eq_ignore_ascii_case(&name.value)) {
            let Relation { names, columns, .. } = &self.facts.shared[index];
            let columns: Vec<_> = columns.iter().map(|column| self.facts.columns.add_like(*column)).collect();
            let plan = PlanOperator::Shared { index, columns: columns.clone() }.over([]);
            return Ok(Relation { plan, names: names.clone(), columns });
        }
        let caller = self.input.caller;
        if self.views.is_empty() && !is_listed(&name.value, catalog, caller) {
            return Err(visible_tables::unlisted(name, self.scope.text, catalog, caller));
        }
        match catalog.view(&name.value) {
            Some(view) if self.views.is_empty() && caller.has_list() => self.listed_view(view, name),
            Some(view) => self.view(view, name),
            None => self.scan(tables::find(name, catalog, self.scope.text).map_err(|error| self.unknown(name, error))?),
        }
    }

    /// `error` knows only metric tables, and not which of them the caller may read.
    fn unknown(&self, name: &Ident, error: QueryError) -> QueryError {
        let PlanningInput { catalog, caller, is_of_view, .. } = self.input;
        if *is_of_view && expansion::grain_of(&name.value, catalog).is_some() {
            let message =
                format!("a view cannot read {}: read the metric tables that its measures are made of", name.value);
            return SqlError::at(self.scope.text, name.span, message).into();
        }
        // To ask who may read a view plans it, so this one would come here again. Only operators see the errors of views.
        let is_offered = |name: &&str| match is_of_view {
            true => catalog.view(name).is_none_or(|view| view.sql != self.scope.text),
            false => visible_tables::find(name, catalog, caller).is_some(),
        };
        let offered: Vec<&str> = visible_tables::names(catalog).into_iter().filter(is_offered).collect();
        let known = offered.iter().copied().chain(self.scope.with.iter().map(|with| &*with.0));
        let is_metric = catalog.metrics().iter().any(|metric| metric.name.eq_ignore_ascii_case(&name.value));
        let near = match (similar(&name.value, known.clone()).first(), error) {
            (_, error) if is_metric => return error,
            (Some(meant), _) if catalog.metric_table(meant).is_none() => vec![(*meant).to_owned()],
            (_, QueryError::UnknownTable { near, .. }) => {
                near.into_iter().filter(|it| known.clone().any(|name| name == it)).collect()
            }
            (_, other) => return other,
        };
        let message = format!("there is no table '{}'{}", name.value, advice(&name.value, known));
        QueryError::unknown_table(self.scope.text, name, message, near)
    }

    fn listing(&mut self, name: &Ident) -> Planned<Relation> {
        // It lists the columns of views, so planning would never end.
        if self.input.is_of_view || !self.views.is_empty() {
            return self.fail(name.span, "a view cannot read information_schema");
        }
        let Some(rows) = information_schema::table(&name.value, self.input.catalog, self.input.caller) else {
            return self.fail(name.span, format!("information_schema has no table '{}'", name.value));
        };
        let fields = rows.schema_ref().fields().iter();
        let columns = fields.map(|field| QueryColumn::new(field.name(), field.data_type().clone()));
        let (names, columns): (_, Vec<_>) = columns.map(|it| (it.name.clone(), self.facts.columns.add(it))).unzip();
        Ok(Relation { plan: PlanOperator::Values { columns: columns.clone(), rows }.over([]), names, columns })
    }

    fn scan(&mut self, table: &Arc<MetricTable>) -> Planned<Relation> {
        let caller = self.input.caller;
        if caller.only.is_some() && !table.metric.table.has_owner() && self.views.is_empty() {
            return Err(QueryError::no_owner(name_for(table, caller)));
        }
        if table.is_of_rows() && !caller.sees_rows && !is_opened_by(&self.views, table, caller) {
            return Err(QueryError::RowsForbidden);
        }
        let mut all = Vec::new();
        for (place, field) in table.schema.fields().iter().enumerate() {
            let mut column = QueryColumn::new(field.name(), field.data_type().clone());
            column.origin = Some((table.clone(), place));
            column.time_of.extend(table.metric.keep_days.filter(|_| place == 0).map(|_| table.name.clone()));
            column.has_own_clocks = place == 0 && table.metric.zone_by.is_some();
            column.is_callers = caller.only.is_some() && table.metric.table.has_owner();
            all.push(self.facts.columns.add(column));
        }
        let visible = table.visible_columns().into_iter();
        let (names, columns) = visible.map(|place| (table.schema.field(place).name().clone(), all[place])).unzip();
        let scan = TableScan { table: table.clone(), columns: all, conditions: Vec::new(), index: 0 };
        Ok(Relation { plan: PlanOperator::Scan(scan).over([]), names, columns })
    }

    /// As `view`, and hides all of it but its result.
    fn listed_view(&mut self, view: &'a View, name: &Ident) -> Planned<Relation> {
        let mut relation = match self.view(view, name) {
            Ok(relation) => relation,
            // A view is valid by itself, so only the query's size is left as a cause.
            Err(error) if error.is_in_text() => {
                return self.fail(name.span, "with this view the query expands to too much SQL: use fewer views");
            }
            Err(QueryError::Keys(_)) if view.owner.is_some() => {
                return Err(QueryError::Keys(format!("the keys do not fit '{}'", name.value)));
            }
            Err(other) => return Err(other.without_values()),
        };
        let (PlanningInput { catalog, caller, .. }, columns) = (self.input, &mut self.facts.columns);
        for (column, name) in relation.columns.iter().zip(&relation.names) {
            columns[*column].name.clone_from(name);
        }
        // Time and partition key choose what is read. Other conditions must not meet rows that the view leaves out.
        let is_open =
            |(table, place): &(Arc<MetricTable>, usize)| *place <= 1 || is_listed(&table.name, catalog, caller);
        let open = relation.columns.iter().filter(|column| columns[**column].origin.as_ref().is_some_and(is_open));
        relation.plan.push(PlanOperator::Barrier(open.copied().collect()));
        self.facts.hides_views = true;
        Ok(relation)
    }

    fn view(&mut self, view: &'a View, name: &Ident) -> Planned<Relation> {
        let (only, limits) = (self.input.caller.only.as_ref(), VIEW_LIMITS);
        let is_for_all = self.input.is_built && view.name == RATES_VIEW;
        if only.is_some() && view.owner.is_none() && self.views.is_empty() && !is_for_all {
            return Err(QueryError::no_owner(&view.name));
        }
        if self.views.iter().any(|outer| outer.name == view.name) {
            return self.fail(name.span, format!("the view '{}' reads itself", view.name));
        }
        if self.views.len() == MAX_NESTED_VIEWS {
            return self.fail(name.span, format!("views are nested deeper than {MAX_NESTED_VIEWS}"));
        }
        let tokens = NormalisedSql::of_any(&view.sql, limits)?.tokens;
        self.grow(tokens.len(), name.span)?;
        let query = parse(&view.sql, tokens, limits.nesting)?.query;
        let collation = collation_within(view, self.scope.collation);
        let outside =
            std::mem::replace(&mut self.scope, TextScope { text: &view.sql, collation, ..TextScope::default() });
        self.views.push(view);
        self.facts.view_texts.insert(view.name.clone(), view.sql.clone());
        // A metric view has the same values as in single-table queries, which read it rounded.
        let relation = self.with_digits(!view.metric, |binder| binder.query(*query));
        self.views.pop();
        self.scope = outside;
        let mut relation = relation?;
        if let Some(only) = only {
            self.keep_rows_of(only, view, &mut relation)?;
        } else if has_lookups(view) && !self.input.caller.sees_rows {
            // The lookup tables have rows that the view does not show.
            let is_of_metric = |it: &&_| self.facts.columns[**it].origin.as_ref().is_some_and(|it| !it.0.is_of_rows());
            relation.plan.push(PlanOperator::Barrier(relation.columns.iter().filter(is_of_metric).copied().collect()));
        }
        Ok(relation)
    }

    fn keep_rows_of(&mut self, only: &KeySet, view: &View, relation: &mut Relation) -> Planned<()> {
        let Some(place) = owner_place(view, relation, &self.facts.columns)? else { return Ok(()) };
        let owner = relation.columns[place];
        let literal = |key: &Key| match (key.value(), &self.facts.columns[owner].data_type) {
            (KeyValue::Int(value), DataType::Int64) => Ok(Value::Number(value.to_string(), false)),
            (KeyValue::Int(value), _) => Ok(Value::SingleQuotedString(value.to_string())),
            (KeyValue::Text(text), DataType::Utf8) => Ok(Value::SingleQuotedString(text.to_owned())),
            (KeyValue::Text(text), _) => Err(QueryError::Keys(format!(
                "the key '{text}' is not a whole number, as {} is",
                relation.names[place]
            ))),
        };
        let list: Vec<_> = only.keys().iter().map(|key| literal(key).map(ast::Expr::value)).collect::<Planned<_>>()?;
        let is_bytes = self.compiler().collation_of(owner).is_bytes();
        let owner = if is_bytes { owner.ast() } else { collated(owner.ast(), Collation::Bytes) };
        let is_own = match list.is_empty() {
            true => written("false"),
            false => ast::Expr::InList { expr: Box::new(owner), list, negated: false },
        };
        relation.plan.restrict(vec![self.compiler().predicate(is_own)?]);
        let open = relation.columns.iter().filter(|column| self.facts.columns[**column].is_callers);
        relation.plan.push(PlanOperator::Barrier(open.copied().collect()));
        Ok(())
    }
}
