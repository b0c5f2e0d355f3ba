//! Counts rows into the metrics of their table, each metric by itself. The part of `fold` that deals with rows that come.
//!
//! Rows over which a metric cannot be computed are found by bisection.
//!
//! Invariant: what one metric cannot compute is counted in all others (design I9). The same rows fail whenever they are counted.

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::expr::EvaluationError;
use holdfast_model::id::Key;
use holdfast_model::metric::Metric;
use holdfast_model::rows::WEIGHT;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;
use thiserror::Error;

use super::Fold;
use super::plan::times;

/// Each step goes over that many rows before the next step does: few enough that the results of one are still in the processor's cache.
pub(super) const ROWS_AT_ONCE: usize = 2_048;
/// By so many days a row's window may lie beside the cluster's day of its time. Clocks differ by up to 26 hours.
pub fn days_beside(metric: &Metric) -> Day {
    if metric.zone_by.is_some() { 2 } else { 0 }
}

/// The first reason why a metric lacks some rows.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("metric '{name}': {error}")]
pub struct EvaluationFailure {
    name: String,
    pub(super) error: EvaluationError,
}

impl Fold {
    /// Counts rows of `table`; `rows` may have columns beyond the table's. `weights`: one for each row, `None`: +1. After an error all is
    /// counted that can be, and `uncomputed` has the rest.
    pub fn apply(
        &mut self,
        table: &Table,
        rows: &RecordBatch,
        weights: Option<&[i64]>,
    ) -> Result<(), EvaluationFailure> {
        self.apply_to(table, (rows, weights), None)
    }

    /// As `apply`, with the weights that the rows have. `tables`: only these metric tables; `None`: all.
    pub fn apply_weighted(
        &mut self,
        table: &Table,
        rows: &RecordBatch,
        tables: Option<&BTreeSet<MetricTableId>>,
    ) -> Result<(), EvaluationFailure> {
        let weights = rows.column_by_name(WEIGHT).map(|column| column.as_primitive::<Int64Type>().values().as_ref());
        self.apply_to(table, (rows, weights), tables)
    }

    /// Marks the blocks of these rows as changed, and counts nothing. Only time and partition key matter: with partial updates, the rows
    /// may have had any filter's values and any zone.
    pub fn mark_blocks_of(&mut self, table: &Table, rows: &RecordBatch) {
        let keys = rows_file::partition_keys(table, rows);
        self.mark_blocks(table, &keys, rows.column(table.time));
        for nested in &table.nested {
            match nested.origins[nested.table.time] {
                // A partial update moves items that it does not bring.
                Some(time) => self.mark_blocks(&nested.table, &keys, rows.column(time)),
                None => nested.rows(rows).for_each(|items| self.mark_blocks_of(&nested.table, &items)),
            }
        }
    }

    fn mark_blocks(&mut self, table: &Table, keys: &[Key], column: &ArrayRef) {
        let calendar = &self.calendar;
        let times = times(column, calendar);
        let timed = keys.iter().enumerate().filter(|it| column.is_valid(it.0));
        let places: BTreeSet<_> = timed.map(|(row, key)| (calendar.day_of(times[row]), key)).collect();
        for fold in self.metrics.iter_mut().filter(|fold| fold.metric.table.name == table.name && !fold.is_stopped) {
            let most = days_beside(&fold.metric);
            for (day, key) in places.iter().flat_map(|(day, key)| (day - most..=day + most).map(move |day| (day, *key)))
            {
                for window in &mut fold.windows {
                    window.rows.mark_one((window.table.window.first_day(day), key.clone()));
                }
            }
        }
    }

    fn apply_to(
        &mut self,
        table: &Table,
        (rows, weights): (&RecordBatch, Option<&[i64]>),
        tables: Option<&BTreeSet<MetricTableId>>,
    ) -> Result<(), EvaluationFailure> {
        let Self { metrics, calendar, scratch, uncomputed, removals, zones, .. } = self;
        let is_wanted = |id: &MetricTableId| tables.is_none_or(|tables| tables.contains(id));
        let mut failure = None;
        // One metric after the other, so that its evaluated columns are still in the processor's cache when they are counted.
        for fold in metrics.iter_mut().filter(|fold| fold.metric.table.name == table.name && !fold.is_stopped) {
            let wanted: Vec<MetricTableId> = fold.tables().filter(is_wanted).collect();
            let mut left = Vec::from_iter(Some(0..rows.num_rows()).filter(|all| !all.is_empty() && !wanted.is_empty()));
            while let Some(range) = left.pop() {
                let (part, weights) = (rows.slice(range.start, range.len()), weights.map(|all| &all[range.clone()]));
                match fold.plan.prepare(&fold.metric, &part, weights, calendar) {
                    Ok(prepared) => {
                        zones.named.extend(&prepared.zones);
                        for offset in (0..prepared.times.len()).step_by(ROWS_AT_ONCE) {
                            let length = ROWS_AT_ONCE.min(prepared.times.len() - offset);
                            fold.count(&prepared.slice(offset, length), calendar, scratch, tables);
                        }
                    }
                    // Also valid rows may fail together: their texts may be too long for one column.
                    Err(_) if range.len() > 1 => {
                        let middle = range.start.midpoint(range.end);
                        left.extend([middle..range.end, range.start..middle]);
                    }
                    Err(error) => {
                        let (days, weight) = (rows_file::days(table, &part, calendar), weights.map_or(1, |it| it[0]));
                        // A row without a time is in no window.
                        let key = rows_file::partition_keys(table, &part).pop().filter(|_| days.first == days.last);
                        let Some(key) = key else { continue };
                        for id in wanted.iter().filter(|id| !removals.remove(**id, days.first, &key)) {
                            uncomputed.add(*id, (key.clone(), days.first), weight);
                        }
                        if weight > 0 {
                            failure.get_or_insert(EvaluationFailure { name: fold.metric.name.to_string(), error });
                        }
                    }
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }
}
