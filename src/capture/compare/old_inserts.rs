//! Notices an inserted row that is old enough to have been archived. holdfast may count it already. Pure.
//!
//! Invariant: while the time is known, only a cut with such old rows is looked at row by row. An update may raise the doubt, but is no insert.

use std::collections::HashSet;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::Decimal128Type;
use arrow::error::ArrowError;
use holdfast_model::block::Day;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::table_history::{RowTime, row_times};
use holdfast_model::unreadable::as_unreadable;
use holdfast_model::window::DAY_US;

use super::archiving_rule::{CLOCK_SLACK_US, identities, traces};
use super::inserted_rows::{InsertedRow, KeyAtTime};
use crate::rows::row_buffer::PartitionBuffer;

/// A local day ends so long after that in UTC, at most.
const WESTMOST_US: i64 = DAY_US / 2;

/// Those of one cut.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OldInserts {
    /// If it may bring back an archived row: the day in UTC before which all archived rows are.
    pub doubted_before: Option<Day>,
    /// Those that are surely old. Only they may replace a row of another time.
    pub rows: Vec<InsertedRow>,
    /// Of rows that may be such, too.
    pub unsure_times: Vec<RowTime>,
    /// The rows that it takes back, and that may be old.
    pub changed: Vec<KeyAtTime>,
    /// An unreadable row may have been purged. It has never counted, and nothing can repair it now.
    pub has_lost_row: bool,
}

/// The day in UTC before which all rows are that were archived by then.
pub fn archived_before(table: &Table, until_us: i64) -> Option<Day> {
    Some((limit_us(table, until_us)? + WESTMOST_US).div_euclid(DAY_US) as Day + 1)
}

fn limit_us(table: &Table, until_us: i64) -> Option<i64> {
    Some(until_us - i64::from(table.history.archived_after_days()?) * DAY_US)
}

impl OldInserts {
    /// No row was deleted after `until_us`. `None`: the time is unknown, so any row may be old.
    pub fn of(table: &Table, cut: &[PartitionBuffer], until_us: Option<i64>) -> Self {
        let limit_hour = until_us.and_then(|it| limit_us(table, it)).map_or(i64::MAX, |it| it.div_euclid(DAY_US / 24));
        if !cut.iter().any(|part| part.hours.is_some_and(|(first, _)| i64::from(first) <= limit_hour)) {
            return Self::default();
        }
        let rows = concat_batches(&cut[0].rows.schema(), cut.iter().map(|part| &part.rows));
        rows.and_then(|rows| Self::among(table, &rows, until_us)).unwrap_or_else(|_| {
            // Of rows that cannot be compared, each may have been inserted and changed.
            let times = cut.iter().flat_map(|part| row_times(part.rows.column(table.time))).flatten();
            Self {
                doubted_before: until_us.and_then(|it| archived_before(table, it)),
                rows: Vec::new(),
                unsure_times: times.clone().collect(),
                changed: times.map(|time| KeyAtTime { identity: 0, time }).collect(),
                has_lost_row: true,
            }
        })
    }

    fn among(table: &Table, rows: &RecordBatch, until_us: Option<i64>) -> Result<Self, ArrowError> {
        let times = row_times(rows.column(table.time));
        let weights = weights(rows).unwrap_or_default();
        let identities = identities(table, rows)?;
        let traces = traces(table, rows)?;
        let key = |row: usize| Some(KeyAtTime { identity: identities[row], time: times[row]? });
        let may_be_old = |row: usize| until_us.is_none_or(|until_us| table.history.is_archived(times[row], until_us));
        let changed = (0..rows.num_rows()).filter(|row| weights[*row] == -1 && may_be_old(*row));
        let mut found = Self { changed: changed.filter_map(key).collect(), ..Self::default() };
        found.has_lost_row = deleted_unreadable(table, rows, &identities).into_iter().any(may_be_old);
        for AddedRow { row, replaced } in
            added_rows(table, rows, &identities).into_iter().filter(|added| may_be_old(added.row))
        {
            // An update can give a row an archived one's merchant, key and time; so can `replace into`.
            if replaced.is_none_or(|old| key(old) != key(row)) {
                found.doubted_before = until_us.and_then(|it| archived_before(table, it));
            }
            let Some(key) = key(row).filter(|_| replaced.is_none()) else { continue };
            match until_us {
                None => found.unsure_times.push(key.time),
                Some(until_us) if table.history.is_archived(times[row], until_us - CLOCK_SLACK_US) => {
                    found.rows.push(InsertedRow { key, trace: traces[row], is_changed: false });
                }
                Some(_) => {}
            }
        }
        Ok(found)
    }
}

/// The unreadable rows that are taken back, and not replaced by the second half of an update.
fn deleted_unreadable(table: &Table, rows: &RecordBatch, identities: &[u64]) -> Vec<usize> {
    let weights = weights(rows).unwrap_or_default();
    let mut gone =
        Vec::from_iter((0..weights.len()).filter(|row| as_unreadable(weights[*row]).is_some_and(|it| it < 0)));
    if !gone.is_empty() {
        let positions = rows.column(table.columns.len() + 1).as_primitive::<Decimal128Type>().values();
        // The children of one parent share a position.
        let place = |row: usize, later: i128| (positions[row] + later, table.inherits().then(|| identities[row]));
        let added: HashSet<_> = (0..weights.len()).filter(|row| weights[*row] > 0).map(|row| place(row, 0)).collect();
        gone.retain(|row| !added.contains(&place(*row, 0)) && !added.contains(&place(*row, 1)));
    }
    gone
}

struct AddedRow {
    row: usize,
    /// The first half of its update.
    replaced: Option<usize>,
}

/// `rows` end with their weights and positions. An update's two rows have one position, or neighbouring ones.
fn added_rows(table: &Table, rows: &RecordBatch, identities: &[u64]) -> Vec<AddedRow> {
    let weights = weights(rows).unwrap_or_default();
    let positions = rows.column(table.columns.len() + 1).as_primitive::<Decimal128Type>().values();
    let mut order: Vec<usize> = (0..rows.num_rows()).collect();
    // The children of one parent may share a position, so only their keys pair them.
    let child = |row: usize| table.inherits().then(|| (positions[row], identities[row]));
    order.sort_by_key(|row| (positions[*row], child(*row), weights[*row]));
    // Other weights mark rows that cannot be read.
    let added = (0..order.len()).filter(|at| weights[order[*at]] == 1).map(|at| {
        let row = order[at];
        let is_its_half =
            |old: &usize| weights[*old] == -1 && positions[row] - positions[*old] <= 1 && child(*old) == child(row);
        AddedRow { row, replaced: order[..at].last().copied().filter(is_its_half) }
    });
    added.collect()
}
