//! Remembers the days in a table's timestamp columns beside its `time`, and how far they lie from their rows' days. Pure.
//!
//! Rules of time zones can change for such a value while they stay for its row's day: an order of today is delivered next month.
//!
//! Invariant: it may name too many days, but never too few. Its size does not grow with the rows. Days are those of UTC.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::TimestampMicrosecondType;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::days::Days;
use holdfast_model::schema::{ColumnType, Table};
use holdfast_model::window::{Calendar, DAY_US};
use holdfast_model::zone::Tz;
use serde::{Deserialize, Serialize};

use super::plan::times;
use super::zone_ledger::ALL_DAYS;

/// A row's day by other clocks, or by other rules, is no further from its day in UTC.
const BESIDE: Day = 2;

/// By table, and by the place of the column.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct OtherTimes(BTreeMap<Arc<str>, BTreeMap<usize, ColumnDays>>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ColumnDays {
    values: Days,
    /// A value's day less its row's.
    least_ahead: Day,
    most_ahead: Day,
    last_row_day: Day,
    has_rows_without_time: bool,
}

fn day(at_us: i64) -> Day {
    at_us.div_euclid(DAY_US).clamp((*ALL_DAYS.start()).into(), (*ALL_DAYS.end()).into()) as Day
}

/// Does only the slave notice that other rules have read the table's times? Capture reads a database again by itself, and a view
/// follows its inputs.
pub fn keeps_misread_times(catalog: &Catalog, table: &str) -> bool {
    catalog.maintained_view(table).is_none() && (catalog.stream(table).is_none() || catalog.is_from_topic(table))
}

/// Those whose times other rules can misread. UTC's never change.
pub fn watched_tables(catalog: &Catalog) -> Vec<Arc<str>> {
    let is_watched = |table: &&Arc<Table>| {
        keeps_misread_times(catalog, &table.name) && catalog.datetime_zones(table).iter().any(|zone| *zone != Tz::UTC)
    };
    catalog.tables().iter().filter(is_watched).map(|table| table.name.clone()).collect()
}

impl ColumnDays {
    fn new() -> Self {
        Self {
            values: Days::default(),
            least_ahead: Day::MAX,
            most_ahead: Day::MIN,
            last_row_day: Day::MIN,
            has_rows_without_time: false,
        }
    }

    fn add(&mut self, value: Day, row_day: Option<Day>) {
        if !self.values.contains(value) {
            self.values.add(value..=value);
        }
        let Some(row_day) = row_day else {
            self.has_rows_without_time = true;
            return;
        };
        self.least_ahead = self.least_ahead.min(value - row_day);
        self.most_ahead = self.most_ahead.max(value - row_day);
        self.last_row_day = self.last_row_day.max(row_day);
    }

    fn row_days(&self, period: &Range<i64>) -> impl Iterator<Item = RangeInclusive<Day>> {
        // The earlier rules may have put a value just outside of the period.
        let changed = day(period.start) - 1..=day(period.end) + 1;
        let values = self.values.ranges().map(move |(from, to)| from.max(*changed.start())..=to.min(*changed.end()));
        values.filter(|values| !values.is_empty()).map(|values| {
            if self.has_rows_without_time {
                return ALL_DAYS;
            }
            let last = (values.end() - self.least_ahead).min(self.last_row_day);
            values.start() - self.most_ahead - BESIDE..=last + BESIDE
        })
    }
}

impl OtherTimes {
    pub fn note(&mut self, table: &Table, rows: &RecordBatch, calendar: &Calendar) {
        for (at, column) in table.columns.iter().enumerate() {
            if at == table.time || column.dropped || column.kind != ColumnType::Timestamp {
                continue;
            }
            let known = self.0.entry(table.name.clone()).or_default().entry(at).or_insert_with(ColumnDays::new);
            let time = rows.column(table.time);
            let row_times = times(time, calendar);
            for (row, value) in rows.column(at).as_primitive::<TimestampMicrosecondType>().iter().enumerate() {
                if let Some(value) = value {
                    known.add(day(value), time.is_valid(row).then(|| day(row_times[row])));
                }
            }
        }
    }

    /// The days of the rows that may have a value of these periods in one of the columns that are meant.
    pub fn row_days(
        &self,
        table: &Table,
        periods: &[Range<i64>],
        is_meant: impl Fn(usize) -> bool,
    ) -> Vec<RangeInclusive<Day>> {
        let columns = self.0.get(&table.name).into_iter().flatten();
        let is_in_use = |at: usize| table.columns.get(at).is_some_and(|column| !column.dropped);
        let meant = columns.filter(|(at, _)| is_in_use(**at) && is_meant(**at));
        let days = meant.flat_map(|(_, known)| periods.iter().flat_map(|period| known.row_days(period)));
        days.filter(|days| !days.is_empty()).collect()
    }

    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|table, _| is_kept(table));
    }
}
