//! The weighted rows that turn what is counted into what the database has. Pure.
//!
//! Invariant: a row that the database has archived stays. The rows of a key are side by side and never cut apart, so a correction replaces a row in one
//! step.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, not, take};
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use holdfast_model::batch::hours;
use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::Table;
use holdfast_model::table_history::row_times;
use holdfast_model::unreadable::as_unreadable;

use super::archiving_rule::{ArchivingRule, RowHashes, RowVersion, TracedRow, identities, traces};
use super::inserted_rows::KeyAtTime;
use super::range_sums::{identity, row_bytes};
use crate::rows::row_buffer::PartitionBuffer;

/// Of a key's text, in messages.
const SHOWN_CHARS: usize = 80;

pub struct ComparedDifference {
    /// Sorted by partition key.
    pub rows: RecordBatch,
    /// It lets an archived row stay that an inserted or updated one may have replaced.
    pub is_ambiguous: bool,
}

/// Both sides and the result have the table's columns and the weight. An unreadable row may replace an old one, but is not in the result.
pub fn difference(
    table: &Table,
    (database, counted): (&[RecordBatch], &[RecordBatch]),
    archived: &ArchivingRule,
) -> Result<ComparedDifference, ArrowError> {
    let all = concat_batches(&body_schema(table, true, false), database.iter().chain(counted))?;
    let in_database: usize = database.iter().map(RecordBatch::num_rows).sum();
    let (keys, values) = (row_bytes(&all, identity(table))?, row_bytes(&all, 0..table.columns.len())?);
    let (weights, times) = (weights(&all).unwrap_or_default(), row_times(all.column(table.time)));
    let hashes = match table.history.archives() {
        true => RowHashes { identities: identities(table, &all)?, traces: traces(table, &all)? },
        false => RowHashes::default(),
    };
    let mut order: Vec<usize> = (0..all.num_rows()).collect();
    let is_readable = |row: usize| as_unreadable(weights[row]).is_none();
    let content = |row: usize| (is_readable(row), values.row(row));
    order.sort_unstable_by_key(|row| (keys.row(*row), content(*row)));
    let weight = |row: &usize| as_unreadable(weights[*row]).unwrap_or(weights[*row]);
    let version = |same: &[usize]| {
        let sum = |of_database: bool| -> i64 {
            same.iter().filter(|row| (**row < in_database) == of_database).map(weight).sum()
        };
        let time = times[same[0]];
        // A change was taken back from a chunk that lacks its row. If the row is old, it was archived in between.
        let least = if table.history.is_archived(time, archived.at_us) { 0 } else { i64::MIN };
        let of_database = sum(true).max(least);
        RowVersion { row: same[0], time, lacking: of_database - sum(false), is_in_database: of_database > 0 }
    };
    let (mut kept, mut changes, mut versions) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_ambiguous = false;
    for of_key in order.chunk_by(|one, next| keys.row(*one) == keys.row(*next)) {
        versions.extend(of_key.chunk_by(|one, next| content(*one) == content(*next)).map(version));
        is_ambiguous |= archived.keep(table, &hashes, &mut versions);
        for version in versions.drain(..).filter(|version| version.lacking != 0 && is_readable(version.row)) {
            kept.push(version.row as u32);
            changes.push(version.lacking);
        }
    }
    let kept = UInt32Array::from(kept);
    let columns = all.columns()[..table.columns.len()].iter().map(|column| take(column, &kept, None));
    let columns = columns.chain([Ok(Arc::new(Int64Array::from(changes)) as ArrayRef)]).collect::<Result<_, _>>()?;
    Ok(ComparedDifference { rows: RecordBatch::try_new(all.schema(), columns)?, is_ambiguous })
}

/// The stretches of a difference in which these columns stay the same.
fn runs(rows: &RecordBatch, columns: impl Iterator<Item = usize>) -> Result<Vec<Range<usize>>, ArrowError> {
    let values = row_bytes(rows, columns)?;
    let starts = (0..rows.num_rows()).filter(|row| *row == 0 || values.row(*row) != values.row(row - 1));
    let starts: Vec<usize> = starts.chain([rows.num_rows()]).collect();
    Ok(starts.windows(2).map(|ends| ends[0]..ends[1]).collect())
}

/// For each row of a difference, whether all rows of its key have weights of this sign: 1 for a new key, −1 for one that is gone.
fn has_only(table: &Table, rows: &RecordBatch, sign: i64) -> Result<Vec<bool>, ArrowError> {
    let weights = weights(rows).unwrap_or_default();
    let has_sign = |weight: &i64| as_unreadable(*weight).is_none() && weight.signum() == sign;
    let of_key = |run: Range<usize>| std::iter::repeat_n(weights[run.clone()].iter().all(has_sign), run.len());
    Ok(runs(rows, identity(table))?.into_iter().flat_map(of_key).collect())
}

fn traced(table: &Table, rows: &RecordBatch) -> Result<Vec<TracedRow>, ArrowError> {
    let both = identities(table, rows)?.into_iter().zip(traces(table, rows)?);
    Ok(both.map(|(identity, trace)| TracedRow { trace, identity }).collect())
}

/// Of a difference.
#[derive(Default)]
pub struct OldRows {
    /// Their keys are new. They may have had another partition key.
    pub new: Vec<TracedRow>,
    pub taken_back: Vec<TracedRow>,
}

impl OldRows {
    pub fn add(&mut self, table: &Table, rows: &RecordBatch, at_us: i64) -> Result<(), ArrowError> {
        let are_new = has_only(table, rows, 1)?;
        let times = row_times(rows.column(table.time));
        let weights = weights(rows).unwrap_or_default();
        for (at, row) in traced(table, rows)?.into_iter().enumerate() {
            if table.history.is_archived(times[at], at_us) {
                self.new.extend(are_new[at].then_some(row));
                self.taken_back.extend((weights[at] < 0).then_some(row));
            }
        }
        Ok(())
    }
}

/// The database's rows that were old when the log inserted them. They, too, may have had another partition key.
#[derive(Default)]
pub struct InsertTraces {
    pub listed: Vec<TracedRow>,
    /// The rows that may be unlisted ones.
    pub possible: Vec<TracedRow>,
}

impl InsertTraces {
    pub fn add(&mut self, table: &Table, rows: &RecordBatch, archived: &ArchivingRule) -> Result<(), ArrowError> {
        let all = traced(table, rows)?.into_iter().zip(row_times(rows.column(table.time)));
        for ((row, time), _) in all.zip(weights(rows).unwrap_or_default()).filter(|(_, weight)| **weight > 0) {
            if time.is_some_and(|time| archived.inserts.compared.is_listed(KeyAtTime { identity: row.identity, time }))
            {
                self.listed.push(row);
            } else if archived.may_be_unlisted(table, time) {
                self.possible.push(row);
            }
        }
        Ok(())
    }
}

/// A difference without the keys that only holdfast has, and the rows of those.
pub fn split_removals(table: &Table, rows: &RecordBatch) -> Result<(RecordBatch, RecordBatch), ArrowError> {
    let are_gone = BooleanArray::from(has_only(table, rows, -1)?);
    Ok((filter_record_batch(rows, &not(&are_gone)?)?, filter_record_batch(rows, &are_gone)?))
}

/// Cuts a difference into parts of about `most_rows`: between partition keys where that is enough, so that each changes over at once.
pub fn parts(table: &Table, rows: &RecordBatch, most_rows: usize) -> Result<Vec<RecordBatch>, ArrowError> {
    let mut whole = Vec::new();
    for run in runs(rows, [table.partition_by].into_iter())? {
        match run.len() > most_rows {
            true => whole.extend(runs(&rows.slice(run.start, run.len()), identity(table))?.iter().map(Range::len)),
            false => whole.push(run.len()),
        }
    }
    let (mut parts, mut start, mut length) = (Vec::new(), 0, 0);
    for more in whole {
        if length > 0 && length + more > most_rows {
            parts.push(rows.slice(start, length));
            (start, length) = (start + length, 0);
        }
        length += more;
    }
    parts.extend((length > 0).then(|| rows.slice(start, length)));
    Ok(parts)
}

/// `rows`: the table's columns, the weight, and perhaps more. All get one position, so that they count together or not at all.
pub fn at_position(
    table: &Table,
    (partition, rows): (PartitionId, &RecordBatch),
    position: Position,
) -> Result<PartitionBuffer, ArrowError> {
    let positions = Decimal128Array::from_value(position.0 as i128, rows.num_rows()).with_precision_and_scale(38, 0)?;
    let columns =
        rows.columns()[..=table.columns.len()].iter().cloned().chain([Arc::new(positions) as ArrayRef]).collect();
    let rows = RecordBatch::try_new(body_schema(table, true, true), columns)?;
    Ok(PartitionBuffer { partition, changes: rows.num_rows() as u32, hours: hours(rows.column(table.time)), rows })
}

/// The rows that a difference adds, and those that it takes back.
pub fn counts(rows: &RecordBatch) -> (u64, u64) {
    let weights = weights(rows).unwrap_or_default().iter().map(|weight| as_unreadable(*weight).unwrap_or(*weight));
    let sum = |sign: i64| weights.clone().filter(|weight| weight.signum() == sign).map(i64::unsigned_abs).sum();
    (sum(1), sum(-1))
}

/// What is wrong with each of the first keys of a difference.
pub fn described(table: &Table, rows: &RecordBatch, most: usize) -> Result<Vec<String>, ArrowError> {
    let describe = |run: Range<usize>| {
        let of_key = rows.slice(run.start, run.len());
        if weights(&of_key).unwrap_or_default().iter().any(|weight| as_unreadable(*weight).is_some()) {
            return Ok("rows with values that cannot be read: the database has a different number of them".to_owned());
        }
        let value = |column: usize| {
            let text: String = array_value_to_string(of_key.column(column), 0)?.chars().take(SHOWN_CHARS).collect();
            Ok(format!("{}={}", table.columns[column].name, text.escape_debug()))
        };
        let key = identity(table).map(value).collect::<Result<Vec<String>, ArrowError>>()?;
        let fault = match counts(&of_key) {
            (_, 0) => "was missing",
            (0, _) => "was counted more often than the database has it",
            _ => "had other values",
        };
        Ok(format!("{}: {fault}", key.join(", ")))
    };
    runs(rows, identity(table))?.into_iter().take(most).map(describe).collect()
}
