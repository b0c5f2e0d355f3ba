//! Notices an inserted row that is old enough to have been archived. holdfast may count it already. Pure.
//!
//! Invariant: only a cut with such old rows is looked at row by row. Their updates and moves are no inserts.

use arrow::error::ArrowError;
use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::table_history::row_times;
use holdfast_model::window::DAY_US;

use super::range_sums::row_bytes;
use crate::rows::row_buffer::PartitionBuffer;

/// A local day ends so long after that in UTC, at most.
const WESTMOST_US: i64 = DAY_US / 2;

/// If the cut inserts such a row: the day in UTC before which all archived rows are. No row was deleted after `until_us`.
pub fn days_in_doubt(table: &Table, cut: &[PartitionBuffer], until_us: i64) -> Option<Day> {
    let days = table.history.archived_after_days().filter(|_| table.history.archives())?;
    let limit_us = until_us - i64::from(days) * DAY_US;
    let limit_hour = limit_us.div_euclid(DAY_US / 24);
    let old = cut.iter().filter(|part| part.hours.is_some_and(|(first, _)| i64::from(first) <= limit_hour));
    let before = (limit_us + WESTMOST_US).div_euclid(DAY_US) as Day + 1;
    has_insert(table, old, until_us).unwrap_or(true).then_some(before)
}

fn has_insert<'a>(
    table: &Table,
    parts: impl Iterator<Item = &'a PartitionBuffer>,
    until_us: i64,
) -> Result<bool, ArrowError> {
    // An update may change a row's time and its owner.
    let mut ids = table.key.clone();
    ids.retain(|at| *at != table.time && *at != table.partition_by);
    if ids.is_empty() {
        ids.clone_from(&table.key);
    }
    let mut added: HashMap<Vec<u8>, i64> = HashMap::new();
    for PartitionBuffer { rows, .. } in parts {
        let keys = row_bytes(rows, ids.iter().copied())?;
        let times = row_times(rows.column(table.time));
        for (row, weight) in weights(rows).unwrap_or_default().iter().enumerate() {
            // Other weights mark rows that cannot be read.
            if matches!(weight, -1 | 1) && table.history.is_archived(times[row], until_us) {
                *added.entry(keys.row(row).as_ref().to_vec()).or_default() += weight;
            }
        }
    }
    Ok(added.values().any(|count| *count > 0))
}
