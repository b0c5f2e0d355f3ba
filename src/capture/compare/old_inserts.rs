//! Notices an inserted row that is old enough to have been archived. holdfast may count it already. Pure.
//!
//! Invariant: only a cut with such old rows is looked at row by row. Their updates and moves are no inserts.

use arrow::error::ArrowError;
use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::table_history::{RowTime, row_times};
use holdfast_model::window::DAY_US;

use super::range_sums::row_bytes;
use super::time_ranges::TimeRanges;
use crate::rows::row_buffer::PartitionBuffer;

/// A local day ends so long after that in UTC, at most.
const WESTMOST_US: i64 = DAY_US / 2;

/// Those of one cut.
#[derive(Debug, PartialEq, Eq)]
pub struct OldInserts {
    /// The day in UTC before which all archived rows are.
    pub before: Day,
    pub times: Vec<RowTime>,
}

/// The old rows of one key in a cut.
#[derive(Default)]
struct KeyChanges {
    weight: i64,
    added: Vec<RowTime>,
    /// It changes a row that was inserted in an earlier cut.
    was_inserted: bool,
}

impl OldInserts {
    /// No row was deleted after `until_us`. `earlier`: the times of the old inserts that no verification has cleared yet.
    pub fn of(
        table: &Table,
        cut: &[PartitionBuffer],
        until_us: i64,
        earlier: impl FnOnce() -> TimeRanges,
    ) -> Option<Self> {
        let days = table.history.archived_after_days().filter(|_| table.history.archives())?;
        let limit_us = until_us - i64::from(days) * DAY_US;
        let limit_hour = limit_us.div_euclid(DAY_US / 24);
        let is_old = |part: &&PartitionBuffer| part.hours.is_some_and(|(first, _)| i64::from(first) <= limit_hour);
        let old: Vec<_> = cut.iter().filter(is_old).collect();
        if old.is_empty() {
            return None;
        }
        let before = (limit_us + WESTMOST_US).div_euclid(DAY_US) as Day + 1;
        match inserted_times(table, &old, until_us, &earlier()) {
            Ok(times) if times.is_empty() => None,
            // Keys that cannot be compared are a reason to doubt, too.
            times => Some(Self { before, times: times.unwrap_or_default() }),
        }
    }
}

fn inserted_times(
    table: &Table,
    parts: &[&PartitionBuffer],
    until_us: i64,
    earlier: &TimeRanges,
) -> Result<Vec<RowTime>, ArrowError> {
    // An update may change a row's time and its owner.
    let mut ids = table.key.clone();
    ids.retain(|at| *at != table.time && *at != table.partition_by);
    if ids.is_empty() {
        ids.clone_from(&table.key);
    }
    let mut by_key: HashMap<Vec<u8>, KeyChanges> = HashMap::new();
    for PartitionBuffer { rows, .. } in parts {
        let keys = row_bytes(rows, ids.iter().copied())?;
        let times = row_times(rows.column(table.time));
        for (row, weight) in weights(rows).unwrap_or_default().iter().enumerate() {
            // Other weights mark rows that cannot be read.
            if matches!(weight, -1 | 1) && table.history.is_archived(times[row], until_us) {
                let changes = by_key.entry(keys.row(row).as_ref().to_vec()).or_default();
                changes.weight += weight;
                changes.added.extend(times[row].filter(|_| *weight > 0));
                changes.was_inserted |= *weight < 0 && earlier.contains(times[row]);
            }
        }
    }
    let new_times = |mut changes: KeyChanges| {
        let is_insert = changes.weight > 0;
        changes.added.retain(|time| is_insert || changes.was_inserted && !earlier.contains(Some(*time)));
        changes.added
    };
    Ok(by_key.into_values().flat_map(new_times).collect())
}
