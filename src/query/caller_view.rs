//! What a query means for its caller: which partition keys it reads, and what time it is. Pure.
//!
//! Invariant: no block of a key that the caller may not see is read, whatever the query says. A time zone that is not used is told.

use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, KeyValue};
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::ColumnType;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::WorkLimit;
use holdfast_rpc::caller::{Caller, KeySet};

use super::QueryError;
use super::asked_days::AskedDays;
use super::retention::RetentionCut;
use super::sql::plan::{BoundPlan, QueryPlan};
use super::sql::plan_cache::PreparedQuery;
use crate::named_data::NamedData;
use crate::note::AnswerNote;

/// A plan's constants for one caller at one time.
#[derive(Debug)]
pub struct CallerView {
    pub bound: BoundPlan,
    pub cut: Option<RetentionCut>,
    /// What `now()` is.
    pub now_us: i64,
    /// If the caller's zone matters.
    pub own_calendar: Option<Calendar>,
    /// Also those that are not kept.
    pub days: AskedDays,
}

impl CallerView {
    pub fn of(
        prepared: &PreparedQuery,
        catalog: &Catalog,
        caller: &Caller,
        now_us: i64,
        limit: &dyn WorkLimit,
    ) -> Result<Self, QueryError> {
        let (plan, calendar) = (&prepared.plan, prepared.plan.table.metric.calendar(catalog.calendar()));
        let zone = caller.timezone.filter(|_| plan.table.metric.zone_by.is_some());
        // Windows show each row's own clocks as if they were the cluster's, and so must the time.
        let own_now_us = zone.map_or(now_us, |zone| calendar.as_in(zone, now_us));
        let own_calendar = zone.map(|zone| calendar.for_caller(zone));
        let mut bound =
            prepared.bind(&prepared.context_by(own_calendar.as_ref().unwrap_or(calendar), own_now_us).within(limit))?;
        if let Some(only) = &caller.only {
            if let Some(used) = plan.view.as_ref().filter(|used| !used.view.has_owner) {
                return Err(QueryError::no_owner(&used.view.table.name));
            }
            bound.scan.keep_only(keys_in(&plan.table, only, caller)?);
        }
        let days = AskedDays::of(&bound.scan.days, calendar.day_of(own_now_us));
        // Days expire by the cluster's clocks.
        let cut = RetentionCut::apply(plan, &mut bound.scan, &prepared.context(catalog, now_us).within(limit));
        Ok(Self { bound, cut, now_us: own_now_us, own_calendar, days })
    }
}

/// What an error about the owner of a table's rows calls it. A metric on a list does not tell its table.
pub fn name_for<'a>(table: &'a MetricTable, caller: &Caller) -> &'a str {
    if caller.has_list() { &table.name } else { &table.metric.table.present_name }
}

/// The keys as values of the table's partition column, sorted.
fn keys_in(read: &MetricTable, only: &KeySet, caller: &Caller) -> Result<Vec<Key>, QueryError> {
    let table = &read.metric.table;
    if !table.has_owner() {
        return Err(QueryError::no_owner(name_for(read, caller)));
    }
    let column = &table.columns[table.partition_by];
    if let (Some(value), ColumnType::Int) = (only.sole_int(), column.kind) {
        return Ok(vec![Key::int(value)]);
    }
    let key = |key: &Key| match (key.value(), column.kind) {
        (KeyValue::Int(value), ColumnType::Text) => Ok(Key::text(&value.to_string())),
        (KeyValue::Text(text), ColumnType::Int) => {
            // The table may be inside a view.
            let name = if caller.has_list() { "the partition key" } else { &column.name };
            Err(QueryError::Keys(format!("the key '{text}' is not a whole number, as {name} is")))
        }
        _ => Ok(key.clone()),
    };
    let mut keys = only.keys().iter().map(key).collect::<Result<Vec<_>, _>>()?;
    keys.sort_unstable();
    Ok(keys)
}

/// A token's keys hold for every table with an owner, so they must mean one thing. Tables may be added long after the token was made.
pub fn check_token_keys(catalog: &Catalog, token: &Caller) -> Result<(), QueryError> {
    let mut columns = catalog.owner_columns().map(|column| &column.name);
    let (Some(_), Some(first)) = (&token.only, columns.next()) else { return Ok(()) };
    match columns.find(|other| *other != first) {
        Some(_) if token.has_list() => Err(QueryError::Keys(
            "tables are partitioned by different columns, so a token's keys would mean two different things".into(),
        )),
        Some(other) => Err(QueryError::Keys(format!(
            "tables are partitioned by {first} and by {other}, so a token's keys would mean two different things"
        ))),
        None => Ok(()),
    }
}

/// Says so if times in the query do not go by the clocks that its caller would expect.
pub fn note_on_clocks(plan: &QueryPlan, caller: &Caller, calendar: &Calendar) -> Option<AnswerNote> {
    let (table, cluster) = (&plan.table.name, calendar.name());
    let text = match (plan.table.metric.zone_by, caller.timezone) {
        (Some(_), None) if plan.depends_on_now() || plan.rows_depend_on_now() => Some(format!(
            "now() and current_date go by {cluster}, but {table} by each row's own clocks; give the merchant's \"timezone\" in the \
             request or the token"
        )),
        (None, Some(zone)) if zone.name() != cluster => Some(match plan.table.is_of_rows() {
            true => format!("dates and hours go by {cluster}, not by {zone}; for those, write … at time zone '{zone}'"),
            false => format!("{table} and current_date go by {cluster}, not by {zone}: its metric has no zone_by"),
        }),
        _ => None,
    };
    text.map(|text| AnswerNote::new(text, NamedData::table(table)))
}
