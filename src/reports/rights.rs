//! Which measures a token may ask for, by which columns, and whether it may see their rows. Pure.
//!
//! Invariant: what it may not ask for looks as if it did not exist.

use std::cell::RefCell;

use holdfast_model::catalog::Catalog;
use holdfast_model::suggestions::advice;
use holdfast_query::measures::Measure;
use holdfast_query::measures::source::{Dimension, MeasureSource};
use holdfast_query::sql::visible_tables;
use holdfast_rpc::caller::Caller;

use crate::filter::are_alike;

/// May it have figures of this source? Whoever may read a metric may have its aggregates over any span.
pub fn may_aggregate(source: &MeasureSource, caller: &Caller, catalog: &Catalog) -> bool {
    visible_tables::find(source.rows_of.as_deref().unwrap_or(source.read_as()), catalog, caller).is_some()
}

pub struct MeasureRights<'a> {
    caller: &'a Caller,
    catalog: &'a Catalog,
    /// To ask about a view plans it.
    known: RefCell<Vec<(String, bool)>>,
}

impl<'a> MeasureRights<'a> {
    pub fn new(caller: &'a Caller, catalog: &'a Catalog) -> Self {
        Self { caller, catalog, known: Default::default() }
    }

    /// In SQL.
    fn may_read(&self, table: &str) -> bool {
        let Self { caller, catalog, known } = self;
        if caller.sees_rows && caller.only.is_none() && !caller.has_list() {
            return true;
        }
        let found = known.borrow().iter().find(|(name, _)| name == table).map(|(_, answer)| *answer);
        found.unwrap_or_else(|| {
            let answer = visible_tables::find(table, catalog, caller).is_some();
            known.borrow_mut().push((table.to_owned(), answer));
            answer
        })
    }

    /// Without its list's `measures`. A defined one may take any column of a metric's rows, so the metric alone does not give it.
    fn has_sources(&self, measure: &Measure) -> bool {
        let is_readable = |source: &MeasureSource| match &source.rows_of {
            Some(metric) if !measure.is_defined() || !self.caller.has_list() => self.may_read(metric),
            _ => self.may_read(source.read_as()),
        };
        measure.sources().into_iter().all(|source| is_readable(source))
    }

    pub fn may_ask_for(&self, measure: &Measure) -> bool {
        let has_owners = self.caller.only.is_none() || measure.sources().iter().all(|source| source.owner.is_some());
        self.has_sources(measure) || has_owners && self.caller.lists_measure(&measure.name)
    }

    pub fn may_see_rows(&self, measure: &Measure) -> bool {
        measure.counted_rows().iter().all(|rows| self.may_read(rows.source().read_as()))
    }

    /// Of a measure that it may ask for.
    pub fn columns(&self, measure: &Measure) -> Vec<Dimension> {
        let sees_rows = self.may_see_rows(measure);
        let has_sources = self.has_sources(measure);
        let is_listed = self.caller.lists_measure(&measure.name);
        let is_allowed = |column: &Dimension| {
            sees_rows
                || has_sources && measure.dimension(&column.name).is_some()
                || is_listed && self.caller.lists_column(&column.name)
        };
        measure.columns().into_iter().filter(is_allowed).collect()
    }

    /// One that all these measures have.
    pub fn column(&self, measures: &[&Measure], name: &str) -> Result<Dimension, String> {
        let mut first = None;
        for measure in measures {
            let known = self.columns(measure);
            let Some(own) = known.iter().find(|it| it.name.eq_ignore_ascii_case(name)) else {
                let known = advice(name, known.iter().map(|it| &*it.name));
                return Err(format!("{} has no column '{name}'{known}", measure.name));
            };
            if !are_alike(first.get_or_insert_with(|| own.clone()), own) {
                return Err(format!("'{name}' has another type for {} than for {}", measure.name, measures[0].name));
            }
        }
        first.ok_or_else(|| "name a measure".into())
    }
}
