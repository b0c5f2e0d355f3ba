//! Rows over which a metric cannot be computed, for example because a cast fails. That metric alone lacks them. Pure.
//!
//! Invariant: they are summed with their weights, as everything is. So a row that is repaired or deleted takes its gap with it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::metric::MetricTable;
use holdfast_model::window::Calendar;
use serde::{Deserialize, Serialize};

/// Up to so many are stated one by one, each with its day.
const STATED: usize = 8;
/// Memory for an entry, approximately.
const ENTRY_BYTES: usize = 96;

/// By metric table, partition key and day: the sum of their weights, never zero. It has no values of rows, which other tenants must not see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncomputedRows(BTreeMap<MetricTableId, BTreeMap<(Key, Day), i64>>);

impl UncomputedRows {
    pub fn add(&mut self, table: MetricTableId, place: (Key, Day), weight: i64) {
        let of_table = self.0.entry(table).or_default();
        let sum = of_table.remove(&place).unwrap_or(0) + weight;
        if sum != 0 {
            of_table.insert(place, sum);
        }
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(MetricTableId, Day, &Key) -> bool) {
        self.0.iter_mut().for_each(|(table, rows)| rows.retain(|(key, day), _| is_kept(*table, *day, key)));
        self.0.retain(|_, rows| !rows.is_empty());
    }

    pub fn clear(&mut self, tables: &[MetricTableId]) {
        self.0.retain(|table, _| !tables.contains(table));
    }

    /// Does the table lack rows of a partition key and a day of which the other one lacks none?
    pub fn has_more_than(&self, table: MetricTableId, other: Option<MetricTableId>) -> bool {
        let theirs = other.and_then(|other| self.0.get(&other));
        let mut places = self.0.get(&table).into_iter().flat_map(BTreeMap::keys);
        places.any(|place| theirs.is_none_or(|theirs| !theirs.contains_key(place)))
    }

    pub fn bytes(&self, table: MetricTableId) -> usize {
        self.0.get(&table).map_or(0, BTreeMap::len) * ENTRY_BYTES
    }

    pub fn missing(&self, table: &MetricTable, calendar: &Calendar) -> Vec<Doubt> {
        let rows: Vec<(&(Key, Day), &i64)> = self.0.get(&table.id).into_iter().flatten().collect();
        // By a row's own clocks it may be another day.
        let beside = Day::from(table.metric.zone_by.is_some());
        let state = |rows: &[(&(Key, Day), &i64)]| {
            let days = || rows.iter().map(|((_, day), _)| *day);
            let first = table.window.first_day(days().min()?.saturating_sub(beside));
            let end = table.window.next_first_day(table.window.first_day(days().max()?.saturating_add(beside)));
            let hours_ms: (i64, i64) = [first, end].map(|day| calendar.day_start(day).div_euclid(1_000)).into();
            let changes: u64 = rows.iter().map(|(_, weight)| weight.unsigned_abs()).sum();
            let keys: BTreeSet<&Key> = rows.iter().map(|((key, _), _)| key).collect();
            Some(Doubt::new(DoubtCode::UncomputableRows, &table.name).during(hours_ms).lacking(changes).only_of(keys))
        };
        rows.chunks(if rows.len() <= STATED { 1 } else { rows.len() }).filter_map(state).collect()
    }
}
