//! Notices an inserted row that is old enough to have been archived. holdfast may count it already. Pure.
//!
//! Invariant: only a cut with such old rows is looked at row by row. Their updates and moves are no inserts.

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::Decimal128Type;
use arrow::error::ArrowError;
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
    /// If it may bring back an archived row: the day in UTC before which all archived rows are.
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
        let keys = row_bytes(rows, lasting_key(table).into_iter())?;
        let is_old = |row: usize| table.history.is_archived(times[row], until_us);
        for AddedRow { row, replaced } in added_rows(table, rows).into_iter().filter(|added| is_old(added.row)) {
            // `replace into` can bring an archived row back as an update of another one.
            if !replaced.is_some_and(|old| is_old(old) && keys.row(old) == keys.row(row)) {
                found.doubted_before = Some(before);
            }
            let is_surely_old = table.history.is_archived(times[row], until_us - CLOCK_SLACK_US);
            found.times.extend(times[row].filter(|_| replaced.is_none() && is_surely_old));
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

/// The columns of the key that an update leaves alone. It may change a row's time and its owner.
fn lasting_key(table: &Table) -> Vec<usize> {
    let mut ids = table.key.clone();
    ids.retain(|at| *at != table.time && *at != table.partition_by);
    if ids.is_empty() { table.key.clone() } else { ids }
}

struct AddedRow {
    row: usize,
    /// The first half of its update.
    replaced: Option<usize>,
}

/// `rows` end with their weights and positions. An update's two rows have one position, or neighbouring ones.
fn added_rows(table: &Table, rows: &RecordBatch) -> Vec<AddedRow> {
    let weights = weights(rows).unwrap_or_default();
    let positions = rows.column(table.columns.len() + 1).as_primitive::<Decimal128Type>().values();
    let mut order: Vec<usize> = (0..rows.num_rows()).collect();
    order.sort_by_key(|row| (positions[*row], weights[*row]));
    // Other weights mark rows that cannot be read.
    let added = (0..order.len()).filter(|at| weights[order[*at]] == 1).map(|at| {
        let row = order[at];
        let is_its_half = |old: &usize| weights[*old] == -1 && positions[row] - positions[*old] <= 1;
        AddedRow { row, replaced: order[..at].last().copied().filter(is_its_half) }
    });
    added.collect()
}
