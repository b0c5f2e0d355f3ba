//! An alert that was checked against the metrics: what it asks at each check, and which results that needs. Pure.
//!
//! Invariant: a check reads no window that begins at or after its time, unless the query names it. So a check that is decided late sees
//! the same windows as one on time.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::alert::AlertConfig;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::id::{Key, PartitionId};
use holdfast_rpc::caller::Caller;
use xxhash_rust::xxh3::xxh3_64;

use super::schedule::{Check, CheckSchedule};
use crate::QueryError;
use crate::caller_view::CallerView;
use crate::sql::plan::QueryPlan;
use crate::sql::plan_cache::{PlanCache, PreparedQuery};

const DAY_MS: i64 = 86_400_000;
const NAME_BYTES: usize = 100;
/// No merchant's clocks are further behind UTC.
const BEHIND_US: i64 = 12 * 3_600_000_000;
/// Any time will do to see what kind of bounds a query has.
const SOME_TIME_US: i64 = 1_800_000_000_000_000;

#[derive(Debug)]
pub struct AlertRule {
    pub config: AlertConfig,
    /// Of everything that decides when it fires.
    pub fingerprint: u64,
    pub prepared: Arc<PreparedQuery>,
    pub catalog: Arc<Catalog>,
    pub schedule: CheckSchedule,
    /// The column of its answer that has the partition key. `None`: it fires as a whole.
    pub key_column: Option<usize>,
    /// What is decided apart from the rest: single partitions, or `None` for all together. Never empty.
    pub scopes: Vec<Option<PartitionId>>,
    /// It names no last window.
    is_so_far: bool,
}

impl AlertRule {
    /// An error is the key that is wrong, and the reason.
    pub fn new(config: &AlertConfig, plans: &PlanCache, partitions: u16) -> Result<Self, (&'static str, String)> {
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
        let (catalog, prepared) = (plans.catalog().clone(), plans.prepare(&*config.query).map_err(wrong)?);
        let scan = CallerView::of(&prepared, &catalog, &Caller::local(), SOME_TIME_US).map_err(wrong)?.bound.scan;
        let plan = &prepared.plan;
        let is_so_far = *scan.windows_us.end() == i64::MAX;
        if let Some(reason) = complaint(plan, is_so_far) {
            return Err(("query", reason.into()));
        }
        let key_column = key_column(plan);
        let mut read: Vec<PartitionId> = match scan.keys.filter(|_| !plan.pruning.keys_depend_on_now()) {
            Some(keys) => keys.iter().map(|key| key.partition(partitions)).collect(),
            None => (0..partitions).map(PartitionId).collect(),
        };
        read.sort_unstable();
        read.dedup();
        let is_separable = key_column.is_some() && plan.limit.is_none() && plan.offset.is_none();
        let scopes = match read.len() {
            count if count == 1 || count > 1 && is_separable => read.into_iter().map(Some).collect(),
            _ => vec![None],
        };
        Ok(Self {
            fingerprint: xxh3_64(&codec::to_bytes(&(&config.name, &config.query, interval_ms))),
            schedule: CheckSchedule::new(interval_ms, catalog.calendar().clone()),
            config: config.clone(),
            prepared,
            catalog,
            key_column,
            scopes,
            is_so_far,
        })
    }

    /// The number of the scope that has, or would clear, what fires for this key.
    pub fn scope_of(&self, key: Option<&Key>, partitions: u16) -> usize {
        let partition = key.map(|key| key.partition(partitions));
        self.scopes.iter().position(|scope| *scope == partition).unwrap_or(0)
    }

    /// The query at a check, and up to when results must be complete for it (Unix milliseconds, exclusive).
    pub fn at(&self, check: Check) -> Result<(CallerView, i64), QueryError> {
        let (now_us, calendar) = (self.schedule.time_of(check) * 1_000, self.catalog.calendar());
        // The moment before, so that the check at midnight is of the day that has ended, not of an empty one.
        let seen_us = now_us - i64::from(self.is_so_far);
        let mut view = CallerView::of(&self.prepared, &self.catalog, &Caller::local(), seen_us)?;
        let (scan, table) = (&mut view.bound.scan, &self.prepared.plan.table);
        let end_us = match *scan.windows_us.end() {
            _ if scan.is_empty() => now_us,
            i64::MAX => {
                scan.windows_us = *scan.windows_us.start()..=now_us - 1;
                scan.days = *scan.days.start()..=calendar.day_of(now_us - 1);
                now_us
            }
            last_us => calendar.window_end(table.window, calendar.window_start(table.window, last_us)),
        };
        // Its windows show each merchant's own clocks.
        let end_us = if table.metric.zone_by.is_some() { calendar.local_of(end_us) + BEHIND_US } else { end_us };
        Ok((view, end_us.div_euclid(1_000)))
    }
}

fn complaint(plan: &QueryPlan, is_open_ended: bool) -> Option<&'static str> {
    if plan.table.is_of_rows() {
        return Some("an alert reads a metric table, not the rows of a table; define a metric for it");
    }
    if plan.grouping.as_ref().is_some_and(|grouping| grouping.keys.is_empty() && grouping.having.is_none()) {
        return Some("it always has a row, so it would always fire; say with `having` when it should");
    }
    if plan.schema.fields().iter().map(|field| field.name()).collect::<BTreeSet<_>>().len() < plan.schema.fields().len()
    {
        return Some("two of its columns have one name; give one another with `as`");
    }
    (is_open_ended && plan.table.metric.zone_by.is_some()).then_some(
        "with zone_by the current time differs between merchants; name the last window, as by window_start < current_date",
    )
}

fn key_column(plan: &QueryPlan) -> Option<usize> {
    plan.outputs.iter().position(|output| {
        let read = match &plan.grouping {
            Some(grouping) => output.as_column().and_then(|column| grouping.keys.get(column)?.as_column()),
            None => output.as_column(),
        };
        read.is_some_and(|column| plan.read_columns[column] == 1)
    })
}
