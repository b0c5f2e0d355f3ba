//! Adds rows to the change logs of their keys, and says what to count for them. Pure.
//!
//! Format: a key with a log is several rows. First the one that counts, or a removal; its arrival says where the log was cut. Then the entries.
//!
//! Invariant: rows are equal if they are in all columns that are not dropped.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::row::{Row, RowConverter, Rows, SortField};

use super::change_log::{ChangeLog, LogCut, LoggedChange};
use super::latest_rows::{ChangeKind, RowState, latest_schema, states_of, with_states};
use super::row_key::KeyColumns;
use super::upsert_batch::has_more_than_key;
use crate::model::arrival::Arrival;
use crate::model::id::Key;
use crate::model::rows::body_schema;
use crate::model::schema::Table;
use crate::tiers::archive::rows_file;

pub struct LoggedKeys {
    /// The keys as they are now, as `latest_schema` describes them.
    pub latest: RecordBatch,
    /// With weights.
    pub counted: RecordBatch,
    /// A partition key for each row that is in doubt now (true), or is not any more.
    pub doubts: Vec<(Key, bool)>,
}

/// The values of a row, and where it is. Its place does not count in comparisons.
#[derive(Debug, Clone, Copy)]
struct Values<'a>(Row<'a>, u32);

impl Ord for Values<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Values<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Values<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Values<'_> {}

/// The known rows of some keys, then their new ones.
struct AllRows<'a> {
    table: &'a Table,
    rows: RecordBatch,
    known: u32,
    states: Vec<(RowState, Arrival)>,
    values: Rows,
}

/// The parts of `LoggedKeys`, as places in `AllRows`.
#[derive(Default)]
struct Places {
    latest: Vec<(u32, RowState, Arrival)>,
    counted: Vec<(u32, i64)>,
    doubts: Vec<(u32, bool)>,
}

/// Both as `latest_schema` describes them. `known`: all that the index has of the keys of `new`.
pub fn apply(table: &Table, known: &RecordBatch, new: &RecordBatch) -> LoggedKeys {
    let rows = concat_batches(&latest_schema(table), [known, new]).expect("their texts fit one column");
    let keys = KeyColumns::of(table, &rows).all(rows.num_rows());
    let key = |row: &u32| keys.get(*row as usize);
    let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
    // Stable, so that known rows stay first, and in their order.
    order.sort_by_key(key);
    let (states, values) = (states_of(table, &rows).collect(), comparable(table, &rows));
    let all = AllRows { table, rows, known: known.num_rows() as u32, states, values };
    let mut places = Places::default();
    order.chunk_by(|one, other| key(one) == key(other)).for_each(|rows| all.decide(rows, &mut places));
    all.take(places)
}

fn comparable(table: &Table, rows: &RecordBatch) -> Rows {
    let columns = table.columns.iter().zip(rows.columns()).filter(|(column, _)| !column.dropped);
    let columns: Vec<ArrayRef> = columns.map(|(_, values)| values.clone()).collect();
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let converter = RowConverter::new(fields).expect("columns of tables can be compared");
    converter.convert_columns(&columns).expect("it was made for them")
}

impl AllRows<'_> {
    fn values(&self, row: u32) -> Values<'_> {
        Values(self.values.row(row as usize), row)
    }

    fn entry(&self, row: u32) -> LoggedChange<Values<'_>> {
        let (state, arrival) = self.states[row as usize];
        let kind = match state {
            RowState::Counted | RowState::Uncounted => ChangeKind::Row,
            RowState::Deleted | RowState::DoubtfulCut => ChangeKind::Removal,
            RowState::Logged(kind) => kind,
        };
        LoggedChange::new(arrival, kind, self.values(row), has_more_than_key(self.table, &self.rows, row as usize))
    }

    /// `known`: the rows that the index has of one key.
    fn log(&self, known: &[u32]) -> ChangeLog<Values<'_>> {
        let (entries, cut) = match known {
            [] | [_] => (known, LogCut::NONE),
            [first, entries @ ..] => {
                let is_doubtful = self.states[known[known.len() - 1] as usize].0 == RowState::DoubtfulCut;
                let before = self.states[*first as usize].1;
                (&entries[..entries.len() - usize::from(is_doubtful)], LogCut { before, is_doubtful })
            }
        };
        ChangeLog::restore(entries.iter().map(|row| self.entry(*row)).collect(), cut)
    }

    /// `rows`: those of one key.
    fn decide(&self, rows: &[u32], places: &mut Places) {
        let (known, new) = rows.split_at(rows.partition_point(|row| *row < self.known));
        let mut log = self.log(known);
        let was_doubtful = log.verdict().is_doubtful;
        new.iter().for_each(|row| log.add(self.entry(*row)));
        log.drop_replaced();
        let verdict = log.verdict();

        let old = known.first().filter(|row| self.states[**row as usize].0 == RowState::Counted);
        let old = old.map(|row| self.values(*row));
        // Of equal rows the one stays that was counted: they may differ in dropped columns.
        let row = if old == verdict.row { old } else { verdict.row };
        if old != row {
            places.counted.extend(old.map(|old| (old.1, -1)).into_iter().chain(row.map(|row| (row.1, 1))));
        }
        if verdict.is_doubtful != was_doubtful {
            places.doubts.push((rows[0], verdict.is_doubtful));
        }
        let Some(last) = log.entries().last() else { return };
        let (first, state) = row.map_or((last.values.1, RowState::Deleted), |row| (row.1, RowState::Counted));
        if log.entries().iter().any(|entry| entry.cancels) {
            places.latest.push((first, state, log.cut().before));
            places.latest.extend(log.entries().iter().map(|it| (it.values.1, RowState::Logged(it.kind), it.arrival)));
            places.latest.extend(log.cut().is_doubtful.then_some((first, RowState::DoubtfulCut, 0)));
        } else {
            places.latest.push((first, state, last.arrival));
        }
    }

    fn take(&self, Places { latest, mut counted, doubts }: Places) -> LoggedKeys {
        let table = self.table;
        let take = |rows: UInt32Array| take_record_batch(&self.rows, &rows).expect("they are in the batch");
        // Rows are taken back before others take their place.
        counted.sort_by_key(|(_, weight)| *weight);
        let mut columns = take(counted.iter().map(|it| it.0).collect()).columns()[..table.columns.len()].to_vec();
        columns.push(Arc::new(Int64Array::from_iter_values(counted.iter().map(|it| it.1))));
        let (states, arrivals) = (latest.iter().map(|it| it.1), latest.iter().map(|it| it.2));
        let keys = rows_file::partition_keys(table, &take(doubts.iter().map(|it| it.0).collect()));
        LoggedKeys {
            latest: with_states(table, take(latest.iter().map(|it| it.0).collect()).columns(), states, arrivals),
            counted: RecordBatch::try_new(body_schema(table, true, false), columns).expect("one weight per row"),
            doubts: keys.into_iter().zip(doubts.iter().map(|it| it.1)).collect(),
        }
    }
}
