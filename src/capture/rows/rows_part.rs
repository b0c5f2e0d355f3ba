//! Some rows of a `[[table]]` that can be read by themselves: those of tenants' schemas, or of partitions by time. Pure.
//!
//! Invariant: a row's own values say whether it is in the part, so counted rows and the database's are chosen alike.

use std::collections::BTreeSet;

use arrow::array::{AsArray, RecordBatch};
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::rows::weights;
use holdfast_model::schema::{ColumnType, Table};
use holdfast_model::table_history::row_times;
use holdfast_model::unreadable::as_unreadable;
use holdfast_model::window::DAY_US;
use serde::{Deserialize, Serialize};

/// Unix microseconds. A date is its midnight in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartTimes {
    pub from_us: i64,
    pub until_us: i64,
}

/// A table with a column for the schema has only `schemas`, and any other only `times`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsPart {
    pub schemas: BTreeSet<String>,
    pub times: BTreeSet<PartTimes>,
}

impl PartTimes {
    pub fn overlaps(self, other: Self) -> bool {
        self.from_us < other.until_us && other.from_us < self.until_us
    }

    pub fn within(self, other: Self) -> Self {
        Self { from_us: self.from_us.max(other.from_us), until_us: self.until_us.min(other.until_us) }
    }
}

impl RowsPart {
    pub fn of_schemas(schemas: BTreeSet<String>) -> Self {
        Self { schemas, times: BTreeSet::new() }
    }

    pub fn count(&self) -> usize {
        self.schemas.len() + self.times.len()
    }

    pub fn add(&mut self, other: &Self) {
        self.schemas.extend(other.schemas.iter().cloned());
        self.times.extend(&other.times);
    }

    /// With a day more at each end of its times.
    pub fn widened(&self) -> Self {
        let widen = |it: &PartTimes| PartTimes {
            from_us: it.from_us.saturating_sub(DAY_US),
            until_us: it.until_us.saturating_add(DAY_US),
        };
        Self { schemas: self.schemas.clone(), times: self.times.iter().map(widen).collect() }
    }

    /// May this one of the cluster's partitions have rows of it?
    pub fn reaches(&self, table: &Table, partition: PartitionId, partitions: u16) -> bool {
        match table.schema_column() == Some(table.partition_by) {
            true => self.schemas.iter().any(|schema| Key::text(schema).partition(partitions) == partition),
            false => self.count() > 0,
        }
    }

    /// For each row, whether it is in the part. One that cannot be read may lack its time, so it is in each part by time.
    pub fn has(&self, table: &Table, rows: &RecordBatch) -> Vec<bool> {
        if let Some(column) = table.schema_column() {
            let schemas = rows.column(column).as_string::<i32>().iter();
            return schemas.map(|schema| schema.is_some_and(|it| self.schemas.contains(it))).collect();
        }
        let unit_us = if table.columns[table.time].kind == ColumnType::Date { DAY_US } else { 1 };
        let has_time = |time: i64| self.times.iter().any(|it| (it.from_us..it.until_us).contains(&(time * unit_us)));
        let times = row_times(rows.column(table.time)).into_iter().zip(weights(rows).unwrap_or_default());
        times.map(|(time, weight)| time.is_some_and(has_time) || as_unreadable(*weight).is_some()).collect()
    }

    pub fn has_unreadable(&self, table: &Table, rows: &RecordBatch) -> bool {
        let weights = weights(rows).unwrap_or_default();
        self.has(table, rows).into_iter().zip(weights).any(|(has, weight)| has && as_unreadable(*weight).is_some())
    }
}
