//! Notices an inserted row that is old enough to have been archived. holdfast may count it already. Pure.
//!
//! Invariant: only a cut with such old rows is looked at row by row. Their updates and moves are no inserts.

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::Decimal128Type;
use arrow::error::ArrowError;
use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::table_history::{RowTime, row_times};
use holdfast_model::window::DAY_US;

use super::archiving_rule::{CLOCK_SLACK_US, identities, traces};
use super::inserted_rows::ChangedInsert;
use super::range_sums::row_bytes;
use super::time_ranges::TimeRanges;
use crate::rows::row_buffer::PartitionBuffer;

/// A local day ends so long after that in UTC, at most.
const WESTMOST_US: i64 = DAY_US / 2;

/// Those of one cut.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OldInserts {
    /// If it inserts any row that may be old: the day in UTC before which all archived rows are.
    pub doubted_before: Option<Day>,
    /// Of those that are surely old. Only they may replace a row of another time.
    pub times: Vec<RowTime>,
    /// Of this cut or an earlier one.
    pub changed: Vec<ChangedInsert>,
}

impl OldInserts {
    /// No row was deleted after `until_us`. `earlier`: the times of the old inserts that no verification has cleared yet.
    pub fn of(table: &Table, cut: &[PartitionBuffer], until_us: i64, earlier: impl FnOnce() -> TimeRanges) -> Self {
        let Some(days) = table.history.archived_after_days() else { return Self::default() };
        let limit_us = until_us - i64::from(days) * DAY_US;
        let limit_hour = limit_us.div_euclid(DAY_US / 24);
        if !cut.iter().any(|part| part.hours.is_some_and(|(first, _)| i64::from(first) <= limit_hour)) {
            return Self::default();
        }
        let before = (limit_us + WESTMOST_US).div_euclid(DAY_US) as Day + 1;
        let rows = concat_batches(&cut[0].rows.schema(), cut.iter().map(|part| &part.rows));
        let found = rows.and_then(|rows| Self::among(table, &rows, until_us, before, earlier()));
        // Rows that cannot be compared are a reason to doubt, too.
        found.unwrap_or(Self { doubted_before: Some(before), ..Self::default() })
    }

    fn among(
        table: &Table,
        rows: &RecordBatch,
        until_us: i64,
        before: Day,
        mut inserted: TimeRanges,
    ) -> Result<Self, ArrowError> {
        let times = row_times(rows.column(table.time));
        let weights = weights(rows).unwrap_or_default();
        let mut found = Self::default();
        for time in inserts(table, rows)?.into_iter().map(|row| times[row]) {
            if table.history.is_archived(time, until_us) {
                found.doubted_before = Some(before);
            }
            found.times.extend(time.filter(|_| table.history.is_archived(time, until_us - CLOCK_SLACK_US)));
        }
        inserted.add(&found.times);
        let changed: Vec<_> =
            (0..rows.num_rows()).filter(|row| weights[*row] == -1 && inserted.contains(times[*row])).collect();
        if !changed.is_empty() {
            let identities = identities(table, rows)?;
            let traces = traces(table, rows)?;
            let of_row =
                |row: usize| Some(ChangedInsert { identity: identities[row], trace: traces[row], time: times[row]? });
            found.changed = changed.into_iter().filter_map(of_row).collect();
        }
        Ok(found)
    }
}

/// The added rows that are not the second half of an update. `rows` end with their weights and positions.
fn inserts(table: &Table, rows: &RecordBatch) -> Result<Vec<usize>, ArrowError> {
    // An update may change a row's time and its owner.
    let mut ids = table.key.clone();
    ids.retain(|at| *at != table.time && *at != table.partition_by);
    if ids.is_empty() {
        ids.clone_from(&table.key);
    }
    let keys = row_bytes(rows, ids.into_iter())?;
    let weights = weights(rows).unwrap_or_default();
    let positions = rows.column(table.columns.len() + 1).as_primitive::<Decimal128Type>();
    let mut order: Vec<usize> = (0..rows.num_rows()).collect();
    order.sort_by_key(|row| (positions.value(*row), weights[*row]));
    let mut removed: HashMap<_, usize> = HashMap::new();
    let mut inserts = Vec::new();
    for row in order {
        let open = removed.entry(keys.row(row)).or_default();
        match weights[row] {
            -1 => *open += 1,
            1 if *open > 0 => *open -= 1,
            1 => inserts.push(row),
            // Other weights mark rows that cannot be read.
            _ => {}
        }
    }
    Ok(inserts)
}
