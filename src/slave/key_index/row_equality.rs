//! Which rows of a change log are the same row. Pure.
//!
//! Dropped columns and the order of items do not count. A change from before a column was added has null in it, and the same row may
//! come again with a value. Nothing stored tells that null from one that was sent, so such a log is read in both ways.
//!
//! Invariant: the verdict follows from the log's entries alone. If both readings are plausible and differ, it is in doubt. So it is if
//! a change from before a column was added may as well be the last one, since only that column would have told.
//! And so it is if changes came out of order, fit together only with values in place of those nulls, and may then end in another row.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::row::{Row, RowConverter, Rows, SortField};
use holdfast_model::schema::Table;

use super::change_log::{ChangeLog, LogVerdict, LoggedChange};
use super::latest_rows::ChangeKind;

/// A log that takes more steps to search is in doubt: it has too many orders.
const MOST_STEPS: usize = 1_024;

/// The values of a row, and where it is. Its place does not count in comparisons.
#[derive(Debug, Clone, Copy)]
pub struct Placed<V>(V, pub u32);

impl<V: Ord> Ord for Placed<V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl<V: Ord> PartialOrd for Placed<V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<V: Ord> PartialEq for Placed<V> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<V: Ord> Eq for Placed<V> {}

pub struct RowEquality {
    whole: Rows,
    /// Without added columns. `None`: there are none.
    original: Option<Rows>,
    added: Vec<(ArrayRef, Rows)>,
}

fn comparable<'a>(columns: impl IntoIterator<Item = &'a ArrayRef>) -> Rows {
    let columns: Vec<ArrayRef> = columns.into_iter().cloned().collect();
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let converter = RowConverter::new(fields).expect("columns of tables can be compared");
    converter.convert_columns(&columns).expect("it was made for them")
}

/// Equal values get equal numbers.
fn numbered<V: Ord>(values: impl Iterator<Item = V>) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    values.enumerate().map(|(at, value)| *numbers.entry(value).or_insert(at)).collect()
}

impl RowEquality {
    pub fn new(table: &Table, rows: &RecordBatch) -> Self {
        let mut columns = Vec::new();
        for (at, column) in table.columns.iter().enumerate().filter(|(_, column)| !column.dropped) {
            // With versions no row cancels another, so items need not be read.
            match table.nested.iter().find(|nested| nested.array == at && table.version.is_none()) {
                Some(nested) => {
                    columns.extend(nested.comparable(rows).into_iter().map(|it| (it.0 || column.added, it.1)))
                }
                None => columns.push((column.added, rows.column(at).clone())),
            }
        }
        let those = |are_added: bool| columns.iter().filter(move |it| it.0 == are_added).map(|it| &it.1);
        Self {
            whole: comparable(columns.iter().map(|it| &it.1)),
            original: those(true).next().map(|_| comparable(those(false))),
            added: those(true).map(|values| (values.clone(), comparable([values]))).collect(),
        }
    }

    pub fn row(&self, place: u32) -> Placed<Row<'_>> {
        Placed(self.whole.row(place as usize), place)
    }

    pub fn verdict<'a>(&'a self, log: &ChangeLog<Placed<Row<'a>>>) -> LogVerdict<Placed<Row<'a>>> {
        let as_stored = log.verdict();
        let Some(FilledLog { log: filled, additions }) = self.filled(log) else { return as_stored };
        // A change from before a column may arrive after one that has it. Only the other columns then show the order.
        let is_overtaken =
            |shown: Placed<usize>| !filled.is_complete() && additions[0].ends_otherwise_without_it(log, shown.1);
        let filled = filled.verdict();
        let is_unordered = |shown: Placed<usize>| {
            let Some(shown) = log.entries().iter().position(|entry| entry.values.1 == shown.1) else { return false };
            additions.iter().any(|addition| addition.hides_order(log, shown))
                || !self.is_in_order(log, &additions) && additions.iter().any(|it| it.may_end_otherwise(log, shown))
        };
        let row = filled.row.map(|row| self.row(row.1));
        let (row, is_doubtful) = match log.is_complete() {
            true => (as_stored.row, row != as_stored.row),
            false => (row, filled.is_doubtful || filled.row.is_some_and(|row| is_unordered(row) || is_overtaken(row))),
        };
        // Earlier releases have counted the doubts of the log as it is stored. Those must be seen to end.
        LogVerdict { row, is_doubtful: is_doubtful || as_stored.is_doubtful }
    }

    /// Does each change go on from the row before it, as far as that has the columns?
    fn is_in_order(&self, log: &ChangeLog<Placed<Row<'_>>>, additions: &[Addition]) -> bool {
        let entries = log.entries();
        let goes_on = |at: usize| match additions.iter().any(|addition| at <= addition.since) {
            true => additions[0].narrow[at - 1] == additions[0].narrow[at],
            false => entries[at - 1].values == entries[at].values,
        };
        (1..entries.len()).all(|at| log.update(at).is_some() || entries[at].cancels && goes_on(at))
    }

    /// The log as if each column was added just before its first value. `None`: no change is from before that.
    fn filled(&self, log: &ChangeLog<Placed<Row<'_>>>) -> Option<FilledLog> {
        let (original, entries) = (self.original.as_ref()?, log.entries());
        let places = || entries.iter().map(|entry| entry.values.1 as usize);
        let added = self.added.iter().filter_map(|(column, values)| {
            let first = places().position(|place| column.is_valid(place))?;
            Some((first - usize::from(first > 0 && log.is_replaced(first - 1)), values))
        });
        let mut added: Vec<_> = added.collect();
        added.sort_by_key(|(since, _)| *since);
        added.last().filter(|(since, _)| *since > 0)?;
        let weights = weights(log);
        let mut rows = numbered(places().map(|place| original.row(place)));
        let mut additions = Vec::new();
        for (since, values) in added {
            let wider = numbered(rows.iter().zip(places().map(|place| values.row(place))));
            let partners = with_partners(&rows, &wider, &weights, since);
            additions.push(Addition { since, narrow: std::mem::replace(&mut rows, partners), wide: wider });
        }
        Some(FilledLog { log: with_rows(log, &rows), additions })
    }
}

/// The same changes, of rows with these numbers.
fn with_rows(log: &ChangeLog<Placed<Row<'_>>>, rows: &[usize]) -> ChangeLog<Placed<usize>> {
    let entries = log.entries().iter().zip(rows);
    let entries =
        entries.map(|(it, row)| LoggedChange::new(it.arrival, it.kind, Placed(*row, it.values.1), it.cancels));
    ChangeLog::restore(entries.collect(), log.cut())
}

struct FilledLog {
    log: ChangeLog<Placed<usize>>,
    additions: Vec<Addition>,
}

/// A column that the entries of a log have from `since` on.
struct Addition {
    since: usize,
    /// Numbers the entries' rows without it.
    narrow: Vec<usize>,
    /// The same with it.
    wide: Vec<usize>,
}

fn weights(log: &ChangeLog<Placed<Row<'_>>>) -> Vec<i32> {
    log.entries().iter().map(|it| i32::from(it.kind == ChangeKind::Row) - i32::from(it.cancels)).collect()
}

/// Is a row cancelled more often than it came? `rows`: the entries' numbers.
fn awaits_rows(rows: &[usize], weights: &[i32]) -> bool {
    let mut sums = vec![0; rows.len()];
    rows.iter().zip(weights).for_each(|(row, weight)| sums[*row] += weight);
    sums.iter().any(|sum| *sum < 0)
}

impl Addition {
    /// Could an update from before the column be the last change, in place of a later one that leads to the same other values?
    /// `shown`: the entry whose row counts.
    fn hides_order(&self, log: &ChangeLog<Placed<Row<'_>>>, shown: usize) -> bool {
        let Self { since, narrow, .. } = self;
        let entries = log.entries();
        let shown = narrow[shown];
        let is_update = |at: &usize| log.update(*at).is_some();
        let later_rows = || (*since..entries.len()).filter(|at| entries[*at].kind == ChangeKind::Row);
        // A row without its old one says how things are now.
        if !later_rows().all(|at| is_update(&at)) || !later_rows().any(|at| narrow[at] == shown) {
            return false;
        }
        let mut reached = vec![shown];
        let leads_on =
            |reached: &[usize], at: usize| reached.contains(&narrow[at - 1]) && !reached.contains(&narrow[at]);
        while let Some(at) = (0..entries.len()).filter(is_update).find(|at| leads_on(&reached, *at)) {
            reached.push(narrow[at]);
        }
        (0..*since).filter(is_update).any(|at| narrow[at] == shown && reached.contains(&narrow[at - 1]))
    }

    /// Do the changes make one history without the column, which ends in another row than the one in the place `shown`?
    fn ends_otherwise_without_it(&self, log: &ChangeLog<Placed<Row<'_>>>, shown: u32) -> bool {
        let without = with_rows(log, &self.narrow);
        let shown = without.entries().iter().find(|entry| entry.values.1 == shown).map(|entry| entry.values.0);
        without.is_complete() && without.verdict().row.map(|row| row.0) != shown
    }

    /// Do the changes fit together only if those from before the column had values, and may they then end in another row than `shown`?
    fn may_end_otherwise(&self, log: &ChangeLog<Placed<Row<'_>>>, shown: usize) -> bool {
        let weights = weights(log);
        if !awaits_rows(&self.wide, &weights) || awaits_rows(&self.narrow, &weights) {
            return false;
        }
        let changes = (0..weights.len()).filter(|at| !log.is_replaced(*at));
        let (updates, others): (Vec<usize>, Vec<usize>) = changes.partition(|at| log.update(*at).is_some());
        // A further row without its old one says how things are now.
        let [first] = others[..] else { return false };
        OrderSearch { addition: self, shown, updates, steps_left: MOST_STEPS }.ends_otherwise(first)
    }

    /// May these two entries have been the same row when they were sent?
    fn may_be_equal(&self, one: usize, other: usize) -> bool {
        let rows = if one.min(other) < self.since { &self.narrow } else { &self.wide };
        rows[one] == rows[other]
    }
}

/// Tries the orders in which each update goes on from the one before. Rows are named by their entries.
struct OrderSearch<'a> {
    addition: &'a Addition,
    shown: usize,
    /// The new rows of those that have no place in the order yet.
    updates: Vec<usize>,
    steps_left: usize,
}

impl OrderSearch<'_> {
    fn ends_otherwise(&mut self, row: usize) -> bool {
        if self.updates.is_empty() {
            return self.addition.wide[row] != self.addition.wide[self.shown];
        }
        for place in 0..self.updates.len() {
            if !self.addition.may_be_equal(row, self.updates[place] - 1) {
                continue;
            }
            let Some(steps_left) = self.steps_left.checked_sub(1) else { return true };
            self.steps_left = steps_left;
            let next = self.updates.remove(place);
            if self.ends_otherwise(next) {
                return true;
            }
            self.updates.insert(place, next);
        }
        false
    }
}

/// `narrow` and `wide` number the entries' rows without and with a column. Gives `wide`, with each entry before `since` taken for a
/// later one that differs only in that column: one that cancels out with it, or else the first.
fn with_partners(narrow: &[usize], wide: &[usize], weights: &[i32], since: usize) -> Vec<usize> {
    let (mut earlier, mut later) = (vec![0; wide.len()], vec![0; wide.len()]);
    (0..since).for_each(|at| earlier[wide[at]] += weights[at]);
    (since..wide.len()).for_each(|at| later[wide[at]] += weights[at]);
    let partner = |at: usize| {
        let alike = (since..wide.len()).filter(|other| narrow[*other] == narrow[at]).map(|other| wide[other]);
        alike.min_by_key(|row| earlier[wide[at]] * later[*row] >= 0).unwrap_or(wide[at])
    };
    (0..since).map(partner).chain(wide[since..].iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::Int64Array;
    use holdfast_model::arrival::Moment;
    use proptest::prelude::*;

    use super::super::change_log::LogCut;
    use super::*;

    /// The changes that lead through `history` come in `order`. The first `early` of them lose the added column.
    fn shown(history: &[(i64, Option<i64>)], order: &[usize], early: usize) -> (Option<i64>, bool) {
        let mut sent = Vec::new();
        for (arrival, &change) in order.iter().enumerate() {
            let old = change.checked_sub(1).map(|old| (ChangeKind::OldRow, history[old]));
            let rows = old.into_iter().chain([(ChangeKind::Row, history[change])]);
            sent.extend(rows.map(|(kind, row)| (arrival as i64, kind, row.0, row.1.filter(|_| arrival >= early))));
        }
        let original: ArrayRef = Arc::new(Int64Array::from_iter_values(sent.iter().map(|it| it.2)));
        let added: ArrayRef = Arc::new(Int64Array::from_iter(sent.iter().map(|it| it.3)));
        let rows = RowEquality {
            whole: comparable([&original, &added]),
            original: Some(comparable([&original])),
            added: vec![(added.clone(), comparable([&added]))],
        };
        let entries = (0..).zip(&sent).map(|(at, it)| LoggedChange::new(Moment::at(it.0), it.1, rows.row(at), true));
        let verdict = rows.verdict(&ChangeLog::restore(entries.collect(), LogCut::NONE));
        (verdict.row.map(|row| sent[row.1 as usize].2), verdict.is_doubtful)
    }

    #[test]
    fn i1_changes_of_only_the_added_column_are_in_doubt_across_its_addition() {
        let history = [(7, Some(0)), (7, Some(1)), (7, Some(2))];
        assert_eq!(shown(&history, &[0, 2, 1], 2), (Some(7), true));
        assert_eq!(shown(&history, &[0, 1, 2], 1), (Some(7), false), "all updates have the column");
        let history = [(7, Some(0)), (7, Some(1)), (8, Some(1))];
        assert_eq!(shown(&history, &[0, 1, 2], 2), (Some(8), false), "another column orders them");
    }

    #[test]
    fn i1_a_change_from_before_a_column_with_a_default_is_in_doubt_if_it_comes_late() {
        // The default came without a change.
        let history = [(1, None), (2, None), (2, Some(9)), (3, Some(9))];
        assert!(shown(&history, &[0, 3, 1], 1).1);
        assert_eq!(shown(&history, &[0, 1, 3], 2), (Some(3), false));
    }

    #[test]
    fn i1_an_update_from_null_that_comes_after_a_later_change_is_in_doubt() {
        let history = [(7, None), (7, Some(1)), (8, Some(1))];
        assert!(shown(&history, &[0, 2, 1], 2).1);
        assert_eq!(shown(&history, &[0, 2, 1], 1), (Some(8), false), "all updates have the column");
        let history = [(7, None), (7, None), (7, Some(1))];
        assert_eq!(shown(&history, &[0, 1, 2], 2), (Some(7), false), "they fit together as they are");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        #[test]
        fn the_last_row_counts_in_any_order_whenever_a_column_is_added(
            added in prop::collection::vec(prop::option::of(0..2i64), 5),
            order in Just(Vec::from_iter(0..5usize)).prop_shuffle(),
            early in 0..5usize,
        ) {
            prop_assert_eq!(shown(&Vec::from_iter((0..).zip(added)), &order, early).0, Some(4));
        }

        #[test]
        fn nulls_that_were_sent_cause_no_wrong_row_and_in_order_no_doubt(
            history in prop::collection::vec((0..3i64, prop::option::of(0..2i64)), 5),
            order in Just(Vec::from_iter(0..5usize)).prop_shuffle(),
        ) {
            let (last, (row, is_doubtful)) = (Some(history[4].0), shown(&history, &order, 0));
            prop_assert_eq!(shown(&history, &[0, 1, 2, 3, 4], 0), (last, false));
            prop_assert!(row == last || is_doubtful);
        }
    }
}
