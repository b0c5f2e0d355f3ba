//! Adds rows to the logs of their keys, and says what to count for them. Pure.
//!
//! Format: a key with a log is several rows. First the one that counts, or a removal; its arrival says where the log was cut. Then the entries:
//! whole rows, as `change_log` keeps them, and the partial updates that are higher than all of those. With versions only the highest whole row is kept.
//!
//! Invariant: what counts follows from the set of changes. A partial update is dropped only once it cannot show again, so a key has no more of
//! them than columns, and one.

use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::row::Row;
use holdfast_model::arrival::Moment;
use holdfast_model::id::Key;
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;

use super::change_log::{ChangeLog, LogCut, LoggedChange};
use super::latest_rows::{ChangeKind, RowState, latest_schema, states_of, with_states};
use super::patched_row::{PatchSource, PatchedRow};
use super::row_equality::{Placed, RowEquality};
use super::row_key::KeyColumns;
use super::tally::{ChangeResult, Tally};
use super::upsert_batch::{Rank, has_more_than_key, rank, version};

pub struct LoggedKeys {
    /// The keys as they are now, as `latest_schema` describes them.
    pub latest: RecordBatch,
    /// With weights.
    pub counted: RecordBatch,
    /// A partition key for each row that is in doubt now (true), or is not any more.
    pub doubts: Vec<(Key, bool)>,
}

type Values<'a> = Placed<Row<'a>>;

/// The known rows of some keys, then their new ones.
struct AllRows<'a> {
    table: &'a Table,
    rows: &'a RecordBatch,
    known: u32,
    states: Vec<(RowState, Moment)>,
    values: RowEquality,
    cells: PatchSource<'a>,
}

/// The changes of one key.
struct KeyLog<'a> {
    whole: ChangeLog<Values<'a>>,
    /// Places in `AllRows`, the lowest first.
    partial: Vec<u32>,
}

/// The parts of `LoggedKeys`, as places in `AllRows`.
#[derive(Default)]
struct Places {
    latest: Vec<(PatchedRow, (RowState, Moment))>,
    counted: Vec<(PatchedRow, i64)>,
    doubts: Vec<(u32, bool)>,
}

/// Both as `latest_schema` describes them. `known`: all that the index has of the keys of `new`.
pub fn apply(table: &Table, (known, new): (&RecordBatch, &RecordBatch), tally: &mut Tally) -> LoggedKeys {
    let rows = &concat_batches(&latest_schema(table), [known, new]).expect("their texts fit one column");
    let keys = KeyColumns::of(table, rows).all(rows.num_rows());
    let key = |row: &u32| keys.get(*row as usize);
    let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
    // Stable, so that known rows stay first, and in their order.
    order.sort_by_key(key);
    let (states, values) = (states_of(table, rows).collect(), RowEquality::new(table, rows));
    let cells = PatchSource::new(table, rows);
    let all = AllRows { table, rows, known: known.num_rows() as u32, states, values, cells };
    let mut places = Places::default();
    order.chunk_by(|one, other| key(one) == key(other)).for_each(|rows| all.decide(rows, &mut places, tally));
    all.take(places)
}

impl AllRows<'_> {
    fn values(&self, row: u32) -> Values<'_> {
        self.values.row(row)
    }

    fn state(&self, row: u32) -> RowState {
        self.states[row as usize].0
    }

    /// `None`: it is no whole row.
    fn kind(&self, row: u32) -> Option<ChangeKind> {
        match self.state(row) {
            RowState::Counted | RowState::Uncounted => Some(ChangeKind::Row),
            RowState::Deleted => Some(ChangeKind::Removal),
            RowState::Logged(kind) => Some(kind),
            RowState::DoubtfulCut | RowState::Partial | RowState::Emptied => None,
        }
    }

    fn rank(&self, row: u32) -> Rank {
        let is_removal = self.kind(row) == Some(ChangeKind::Removal);
        rank(version(self.table, self.rows, row as usize), is_removal, self.states[row as usize].1)
    }

    fn entry(&self, row: u32) -> Option<LoggedChange<Values<'_>>> {
        // Versions order the rows of a key by themselves.
        let may_cancel = self.table.version.is_none() && has_more_than_key(self.table, self.rows, row as usize);
        Some(LoggedChange::new(self.states[row as usize].1, self.kind(row)?, self.values(row), may_cancel))
    }

    /// `known`: the rows that the index has of one key.
    fn log(&self, known: &[u32]) -> KeyLog<'_> {
        let (entries, cut) = match known {
            [] | [_] => (known, LogCut::NONE),
            [first, .., last] => {
                let is_doubtful = self.state(*last) == RowState::DoubtfulCut;
                let cut = LogCut { before: self.states[*first as usize].1, is_doubtful };
                (&known[1..known.len() - usize::from(is_doubtful)], cut)
            }
        };
        KeyLog {
            whole: ChangeLog::restore(entries.iter().filter_map(|row| self.entry(*row)).collect(), cut),
            partial: entries.iter().copied().filter(|row| self.kind(*row).is_none()).collect(),
        }
    }

    fn add<'s>(&'s self, log: &mut KeyLog<'s>, row: u32) {
        let order = |row: u32| (self.rank(row), self.state(row) == RowState::Partial, self.values(row));
        let by_version = |row: u32| (self.rank(row), self.values(row));
        match self.entry(row) {
            None => {
                if let Err(at) = log.partial.binary_search_by_key(&order(row), |known| order(*known)) {
                    log.partial.insert(at, row);
                }
            }
            Some(entry) if self.table.version.is_none() => log.whole.add(entry),
            Some(entry) => {
                if log.whole.entries().iter().all(|known| by_version(known.values.1) < by_version(row)) {
                    log.whole = ChangeLog::restore(vec![entry], LogCut::NONE);
                }
            }
        }
    }

    /// The row that counts, and whether it is in doubt. Drops the partial updates that do not show in it.
    fn verdict(&self, KeyLog { whole, partial }: &mut KeyLog<'_>) -> (Option<PatchedRow>, bool) {
        let highest = whole.entries().last().map(|entry| self.rank(entry.values.1));
        partial.retain(|row| Some(self.rank(*row)) > highest);
        let (verdict, last) = (self.values.verdict(whole), partial.last().copied());
        let mut row = verdict.row.map(|row| row.1).or(last).map(PatchedRow::of);
        if let Some(row) = &mut row {
            partial.reverse();
            partial.retain(|it| self.cells.patch(row, *it, self.state(*it) == RowState::Emptied) || Some(*it) == last);
            partial.reverse();
        }
        (row, verdict.is_doubtful)
    }

    /// Counts what the change in `row` has made of its key.
    fn tally(&self, row: u32, [before, after]: [Option<&PatchedRow>; 2], tally: &mut Tally) {
        let holds = match self.kind(row) {
            Some(ChangeKind::Row) => self.cells.are_equal(after, Some(&PatchedRow::of(row))),
            Some(_) => after.is_none(),
            None => after.is_some_and(|after| self.cells.has_all_of(after, row)),
        };
        let is_changed = !self.cells.are_equal(before, after);
        tally.count(ChangeResult { had_row: before.is_some(), has_row: after.is_some(), is_changed, holds });
    }

    /// Do two neighbours of one load say different things of their key? An update that carries its old row is meant to.
    fn repeats(&self, earlier: u32, row: u32, tally: &Tally) -> bool {
        let differ = || match [earlier, row].map(|row| (self.kind(row), self.state(row))) {
            [(Some(ChangeKind::Row), _), (Some(ChangeKind::Row), _)] => self.values(earlier) != self.values(row),
            [(_, RowState::Partial), (_, RowState::Partial)] => self.cells.contradict(earlier, row),
            _ => false,
        };
        tally.is_of_load(self.states[earlier as usize].1) && self.rank(earlier).0 == self.rank(row).0 && differ()
    }

    /// `rows`: those of one key.
    fn decide(&self, rows: &[u32], places: &mut Places, tally: &mut Tally) {
        let (known, new) = rows.split_at(rows.partition_point(|row| *row < self.known));
        let mut log = self.log(known);
        let was_doubtful = self.values.verdict(&log.whole).is_doubtful;
        let old = known.first().filter(|row| self.state(**row) == RowState::Counted).map(|row| PatchedRow::of(*row));
        let (mut shown, mut earlier) = (old.clone(), known.last().copied());
        for &row in new {
            self.add(&mut log, row);
            if !matches!(self.state(row), RowState::Logged(ChangeKind::OldRow) | RowState::Emptied) {
                let before = std::mem::replace(&mut shown, self.verdict(&mut log).0);
                self.tally(row, [before.as_ref(), shown.as_ref()], tally);
            }
            if earlier.replace(row).is_some_and(|earlier| self.repeats(earlier, row, tally)) {
                tally.repeats(self.table, self.rows, row as usize);
            }
        }
        log.whole.drop_replaced();
        let (mut row, is_doubtful) = self.verdict(&mut log);
        if self.cells.are_equal(old.as_ref(), row.as_ref()) {
            // Of equal rows the one stays that was counted: they may differ in dropped columns.
            row = old;
        } else {
            places.counted.extend(old.map(|old| (old, -1)).into_iter().chain(row.clone().map(|row| (row, 1))));
        }
        if is_doubtful != was_doubtful {
            places.doubts.push((rows[0], is_doubtful));
        }
        self.keep(&log, row, &mut places.latest);
    }

    /// Adds what the index has of a key from now on. `row`: the one that counts.
    fn keep(&self, log: &KeyLog<'_>, row: Option<PatchedRow>, latest: &mut Vec<(PatchedRow, (RowState, Moment))>) {
        let (entries, cut) = (log.whole.entries(), log.whole.cut());
        let Some(last) = entries.last().map(|entry| entry.values.1).or(log.partial.last().copied()) else { return };
        let (first, state) = row.map_or((PatchedRow::of(last), RowState::Deleted), |row| (row, RowState::Counted));
        if log.partial.is_empty() && !entries.iter().any(|entry| entry.cancels) {
            return latest.push((first, (state, self.states[last as usize].1)));
        }
        latest.push((first, (state, cut.before)));
        let entries = entries.iter().map(|entry| (entry.values.1, (RowState::Logged(entry.kind), entry.arrival)));
        let entries = entries.chain(log.partial.iter().map(|row| (*row, self.states[*row as usize])));
        let entries = entries.chain(cut.is_doubtful.then_some((last, (RowState::DoubtfulCut, Moment::default()))));
        latest.extend(entries.map(|(row, state)| (PatchedRow::of(row), state)));
    }

    fn take(&self, Places { latest, mut counted, doubts }: Places) -> LoggedKeys {
        let table = self.table;
        // Rows are taken back before others take their place.
        counted.sort_by_key(|(_, weight)| *weight);
        let mut columns = self.cells.columns(&counted.iter().map(|it| &it.0));
        columns.push(Arc::new(Int64Array::from_iter_values(counted.iter().map(|it| it.1))));
        let doubtful: UInt32Array = doubts.iter().map(|it| it.0).collect();
        let doubtful = take_record_batch(self.rows, &doubtful).expect("they are in the batch");
        let rows = self.cells.columns(&latest.iter().map(|it| &it.0));
        LoggedKeys {
            latest: with_states(table, &rows, latest.iter().map(|it| it.1)),
            counted: RecordBatch::try_new(body_schema(table, true, false), columns).expect("one weight per row"),
            doubts: rows_file::partition_keys(table, &doubtful).into_iter().zip(doubts.iter().map(|it| it.1)).collect(),
        }
    }
}
