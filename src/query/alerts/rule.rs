//! An alert that was checked against the metrics: what it asks at each check, and which results that needs. Pure.
//!
//! Invariant: a check reads no window that begins at or after its time, unless the query names it. So a check that is decided late sees
//! the same windows as one on time.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use holdfast_model::alert::AlertConfig;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::expr::Expr;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::metric::MetricTable;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use xxhash_rust::xxh3::xxh3_64;

use super::relational_query;
use super::schedule::{Check, CheckSchedule};
use crate::QueryError;
use crate::caller_view::CallerView;
use crate::sql::plan::{Grouping, QueryPlan};
use crate::sql::plan_cache::{PlanCache, PreparedQuery};
use crate::sql::pruning::Scan;
use crate::sql::read_rights::shared_plan;

const DAY_MS: i64 = 86_400_000;
const NAME_BYTES: usize = 100;
/// No merchant's clocks are further behind UTC.
const BEHIND_US: i64 = 12 * 3_600_000_000;
/// Any time will do to see what kind of bounds a query has.
const SOME_TIME_US: i64 = 1_800_000_000_000_000;

pub struct AlertRule {
    pub config: AlertConfig,
    /// Of everything that decides when it fires.
    pub fingerprint: u64,
    /// Of a plain query over a metric table, whose reads it shares with other alerts. `None`: it runs alone.
    pub prepared: Option<Arc<PreparedQuery>>,
    /// The first that it reads.
    pub table: Arc<MetricTable>,
    pub plans: Arc<PlanCache>,
    pub schedule: CheckSchedule,
    /// The column of its answer that has the partition key. `None`: it fires as a whole.
    pub key_column: Option<usize>,
    /// Whether it fires for a key depends on that key's rows alone, and it does not look for rows without a key.
    pub is_by_key: bool,
    /// What is decided apart from the rest: single partitions, or `None` for all together. Never empty.
    pub scopes: Vec<Option<PartitionId>>,
    /// It names no last window.
    is_so_far: bool,
}

/// What either planner has found of an alert's query.
pub struct AlertShape {
    pub table: Arc<MetricTable>,
    pub schema: SchemaRef,
    pub key_column: Option<usize>,
    pub is_by_key: bool,
    pub scopes: Vec<Option<PartitionId>>,
    pub always_has_row: bool,
    /// The metric tables of which it names no last window.
    pub open_ended: Vec<Arc<MetricTable>>,
}

impl AlertRule {
    /// An error is the key that is wrong, and the reason.
    pub fn new(config: &AlertConfig, plans: &Arc<PlanCache>, partitions: u16) -> Result<Self, (&'static str, String)> {
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        if !(1..=NAME_BYTES).contains(&config.name.len()) || !config.name.chars().all(is_plain) {
            return Err(("name", format!("1 to {NAME_BYTES} letters, digits, hyphens, dots and underscores")));
        }
        let interval_ms = config.interval.as_i64();
        if interval_ms < 1_000 || DAY_MS % interval_ms != 0 {
            return Err((
                "interval",
                "at least \"1s\", and a day must be a multiple of it, as of \"5m\" or \"1h\"".into(),
            ));
        }
        let wrong = |error: QueryError| ("query", error.to_string());
        let (catalog, sql) = (plans.catalog(), &*config.query);
        let prepared = shared_plan(plans.prepare(sql), catalog, &Caller::local()).map_err(wrong)?;
        let prepared = prepared.filter(|it| !it.plan.table.is_of_rows());
        let shape = match &prepared {
            Some(prepared) => plain_shape(prepared, catalog, partitions),
            None => relational_query::shape(plans, sql, SOME_TIME_US / 1_000),
        };
        let shape = shape.map_err(wrong)?;
        if let Some(reason) = complaint(&shape) {
            return Err(("query", reason.into()));
        }
        Ok(Self {
            fingerprint: xxh3_64(&codec::to_bytes(&(&config.name, &config.query, interval_ms))),
            schedule: CheckSchedule::new(interval_ms, catalog.calendar().clone()),
            config: config.clone(),
            prepared,
            table: shape.table,
            plans: plans.clone(),
            key_column: shape.key_column,
            is_by_key: shape.is_by_key,
            scopes: shape.scopes,
            is_so_far: !shape.open_ended.is_empty(),
        })
    }

    /// The number of the scope that has, or would clear, what fires for this key.
    pub fn scope_of(&self, key: Option<&Key>, partitions: u16) -> usize {
        let partition = key.map(|key| key.partition(partitions));
        self.scopes.iter().position(|scope| *scope == partition).unwrap_or(0)
    }

    /// Up to when results must be complete for a check (Unix milliseconds, exclusive).
    pub fn until_ms(&self, check: Check) -> Result<i64, QueryError> {
        match &self.prepared {
            Some(prepared) => Ok(self.at(prepared, check)?.1),
            None => Ok(relational_query::at(self, check)?.until_ms),
        }
    }

    /// Its plain query at a check, and `until_ms`.
    pub fn at(&self, prepared: &PreparedQuery, check: Check) -> Result<(CallerView, i64), QueryError> {
        let (now_us, catalog) = (self.schedule.time_of(check) * 1_000, self.plans.catalog());
        // The moment before, so that the check at midnight is of the day that has ended, not of an empty one.
        let seen_us = now_us - i64::from(self.is_so_far);
        let mut view = CallerView::of(prepared, catalog, &Caller::local(), seen_us, &Unlimited)?;
        let until_ms = close_scan(&mut view.bound.scan, &self.table, now_us, catalog.calendar());
        Ok((view, until_ms))
    }
}

/// Ends an open scan of results at a check's time. Gives up to when the table must be complete.
pub fn close_scan(scan: &mut Scan, table: &MetricTable, now_us: i64, calendar: &Calendar) -> i64 {
    let end_us = match *scan.windows_us.end() {
        _ if scan.is_empty() || table.is_of_rows() => now_us,
        i64::MAX => {
            scan.close_before(now_us, calendar);
            now_us
        }
        last_us => calendar.window_end(table.window, calendar.window_start(table.window, last_us)),
    };
    // Its windows show each merchant's own clocks.
    let end_us = if table.metric.zone_by.is_some() { calendar.local_of(end_us) + BEHIND_US } else { end_us };
    end_us.div_euclid(1_000)
}

fn plain_shape(prepared: &PreparedQuery, catalog: &Catalog, partitions: u16) -> Result<AlertShape, QueryError> {
    let (plan, scan) =
        (&prepared.plan, CallerView::of(prepared, catalog, &Caller::local(), SOME_TIME_US, &Unlimited)?.bound.scan);
    let (key_column, open_ended) = (key_column(plan), Vec::from_iter(scan.is_open_ended().then(|| plan.table.clone())));
    let read: BTreeSet<PartitionId> = match scan.keys.filter(|_| !plan.pruning.keys_depend_on_now()) {
        Some(keys) => keys.iter().map(|key| key.partition(partitions)).collect(),
        None => (0..partitions).map(PartitionId).collect(),
    };
    let is_separable = key_column.is_some() && plan.limit.is_none() && plan.offset.is_none() && !merges_keys(plan);
    let scopes = match read.len() {
        count if count == 1 || count > 1 && is_separable => read.into_iter().map(Some).collect(),
        _ => vec![None],
    };
    let always_has_row = plan.grouping.as_ref().is_some_and(|it| it.keys.is_empty() && it.having.is_none());
    Ok(AlertShape {
        table: plan.table.clone(),
        schema: plan.schema.clone(),
        key_column,
        is_by_key: is_separable && !has_condition_on_key(plan),
        scopes,
        always_has_row,
        open_ended,
    })
}

fn complaint(shape: &AlertShape) -> Option<&'static str> {
    if shape.always_has_row {
        return Some("it always has a row, so it would always fire; say with `having` when it should");
    }
    let fields = shape.schema.fields();
    if fields.iter().map(|field| field.name()).collect::<BTreeSet<_>>().len() < fields.len() {
        return Some("two of its columns have one name; give one another with `as`");
    }
    shape.open_ended.iter().any(|table| table.metric.zone_by.is_some()).then_some(
        "with zone_by the current time differs between merchants; name the last window, as by window_start < current_date",
    )
}

/// May a group have several spellings of a partition key? They are in different partitions.
fn merges_keys(plan: &QueryPlan) -> bool {
    let mut keys = plan.grouping.iter().flat_map(|grouping| grouping.keys.iter().zip(&grouping.collations));
    keys.any(|(key, collation)| {
        !collation.is_bytes()
            && key.data_type().is_string()
            && key.as_collated_column().is_some_and(|it| plan.read_columns[it] == 1)
    })
}

/// Such a condition may be meant for null, as `shop is null` is. Those that choose some keys are not in the plan's filters.
fn has_condition_on_key(plan: &QueryPlan) -> bool {
    let reads_key = |expr: &Expr| expr.columns().into_iter().any(|column| plan.read_columns[column] == 1);
    let is_of_key = |grouping: &Grouping, column: usize| match column.checked_sub(grouping.keys.len()) {
        None => reads_key(&grouping.keys[column]),
        Some(at) => grouping.aggregates.get(at).is_none_or(|it| it.argument.iter().chain(&it.filter).any(reads_key)),
    };
    let in_having = |it: &Grouping| it.having.iter().flat_map(Expr::columns).any(|column| is_of_key(it, column));
    plan.day_filter.iter().chain(&plan.filter).any(|condition| condition.columns().contains(&1))
        || plan.grouping.as_ref().is_some_and(in_having)
}

fn key_column(plan: &QueryPlan) -> Option<usize> {
    plan.outputs.iter().position(|output| {
        let read = match &plan.grouping {
            Some(grouping) => {
                output.as_collated_column().and_then(|column| grouping.keys.get(column)?.as_collated_column())
            }
            None => output.as_collated_column(),
        };
        read.is_some_and(|column| plan.read_columns[column] == 1)
    })
}
