//! Tests of archived rows that return, from the log's cuts to the verification's corrections.
//!
//! Invariant: each story ends with the right rows, or in doubt.

use std::sync::Arc;

use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use holdfast_model::schema::Table;
use holdfast_model::window::DAY_US;

use super::compared_rows::{ComparedRows, ComparedSide};
use super::comparison_service::TableComparison;
use super::difference::at_position;
use super::old_inserts::OldInserts;
use super::tests::{Order, Orders, batch, listed, summed, table};
use crate::checkpoint::suspicions::TableSuspicions;

const PARTITION: PartitionId = PartitionId(0);
/// Day 9,970 is the first that is not old.
const NOW_US: i64 = 10_000 * DAY_US;
const YOUNG: i32 = 9_999;

struct Story {
    table: Arc<Table>,
    suspicions: TableSuspicions,
    database: Vec<(Order, i64)>,
    counted: Vec<(Order, i64)>,
    is_clock_disputed: bool,
    /// The position of the last correction.
    corrected: Position,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// These rows count besides the database's.
    Exact(Vec<Order>),
    Doubted,
}

fn once(orders: Orders<'_>) -> Vec<(Order, i64)> {
    orders.iter().map(|order| (*order, 1)).collect()
}

/// So many orders with ids from 1,000 on, on every other day from day 1,000 on.
fn many(count: i32) -> Vec<Order> {
    (0..count).map(|at| (1, 1_000 + i64::from(at), 1_000 + 2 * at, 5)).collect()
}

fn a_day_later(orders: Orders<'_>) -> Vec<Order> {
    orders.iter().map(|order| (order.0, order.1, order.2 + 1, order.3)).collect()
}

impl Story {
    fn new(archived: Orders<'_>, present: Orders<'_>) -> Self {
        Self {
            table: table("key = ['id']\narchived_after_days = 30"),
            suspicions: TableSuspicions::default(),
            database: once(present),
            counted: once(&[archived, present].concat()),
            is_clock_disputed: false,
            corrected: Position::ZERO,
        }
    }

    fn cut(&mut self, rows: &[(Order, i64)]) {
        let part = |(at, row): (usize, &(Order, i64))| {
            at_position(&self.table, (PARTITION, &batch(&self.table, &[*row])), Position(at as u128)).expect("rows")
        };
        let parts: Vec<_> = rows.iter().enumerate().map(part).collect();
        let until_us = (!self.is_clock_disputed).then_some(NOW_US);
        self.suspicions.inserts.add(&OldInserts::of(&self.table, &parts, until_us));
        self.database.extend(rows);
        self.counted.extend(rows);
    }

    fn insert(&mut self, orders: Orders<'_>) {
        self.cut(&once(orders));
    }

    fn update(&mut self, orders: Orders<'_>, change: impl Fn(Order) -> Order) {
        self.cut(&Vec::from_iter(orders.iter().flat_map(|order| [(*order, -1), (change(*order), 1)])));
    }

    fn checkpoint(&self) -> TableSuspicions {
        serde_json::from_str(&serde_json::to_string(&self.suspicions).expect("plain data")).expect("it is ours")
    }

    fn verify(&mut self) -> Outcome {
        self.suspicions.begin_verification();
        self.end_verification()
    }

    fn end_verification(&mut self) -> Outcome {
        let outcome = self.correct();
        self.suspicions.inserts.settle();
        outcome
    }

    fn correct(&mut self) -> Outcome {
        let folder = tempfile::tempdir().expect("a folder");
        let comparison = TableComparison::new(self.table.clone(), folder.path(), 10_000).expect("a file");
        comparison.add_partition(
            ComparedRows { deleted_keys: Arc::default(), from: i64::MIN, shard: None, part: None },
            &Default::default(),
        );
        let database = Vec::from_iter(summed(self.database.clone()));
        self.suspicions.inserts.note_correction(PARTITION, self.corrected);
        let is_ambiguous = futures::executor::block_on(async {
            for (side, rows) in [(ComparedSide::Database, &database), (ComparedSide::Counted, &self.counted)] {
                comparison.add(side, vec![(PARTITION, batch(&self.table, rows))]).await.expect("they are written");
            }
            let rule = comparison.archiving_rule(NOW_US, self.suspicions.inserts.clone()).await.expect("it is read");
            let mut difference = comparison.difference(PARTITION, &rule).await.expect("it is read");
            while let Some(rows) = difference.next_part().await.expect("it is read") {
                self.counted.extend(listed(&rows));
            }
            difference.is_ambiguous()
        });
        self.corrected = self.corrected.plus(1);
        self.suspicions.inserts.note_correction(PARTITION, self.corrected);
        let rest = summed(self.counted.iter().copied().chain(database.iter().map(|(order, weight)| (*order, -weight))));
        if is_ambiguous { Outcome::Doubted } else { Outcome::Exact(rest.into_keys().collect()) }
    }
}

#[test]
fn i3_an_inserted_row_takes_the_place_of_one_archived_row_however_it_changes() {
    let archived = [(1, 1, 10, 5), (1, 1, 20, 5)];
    for back in [(1, 1, 20, 5), (1, 1, 21, 5), (2, 1, 20, 5)] {
        let changes = [(1, 1, YOUNG, 5), (1, 2, 20, 5), (3, 1, 20, 6)].map(|changed| vec![(back, -1), (changed, 1)]);
        for update in changes.into_iter().chain([Vec::new()]) {
            let at_once = [&[(back, 1)], &update[..]].concat();
            for cuts in [vec![vec![(back, 1)], update.clone()], vec![at_once]] {
                let mut story = Story::new(&archived, &[]);
                cuts.iter().for_each(|cut| story.cut(cut));
                story.suspicions = story.checkpoint();
                assert_eq!(story.verify(), Outcome::Exact(vec![archived[0]]), "{cuts:?}");
            }
        }
    }
}

#[test]
fn i2_a_row_that_returns_leaves_other_merchants_equal_rows_and_one_that_may_be_either_is_in_doubt() {
    let twins = [(1, 1, 10, 5), (2, 1, 10, 5)];
    for (back, outcome) in [(twins[0], Outcome::Exact(vec![twins[1]])), ((3, 1, 10, 5), Outcome::Doubted)] {
        let mut story = Story::new(&twins, &[]);
        story.insert(&[back]);
        assert_eq!(story.verify(), outcome);
    }
}

#[test]
fn i1_an_update_that_may_give_an_old_row_the_place_of_an_archived_one_is_in_doubt_at_once() {
    let table = Story::new(&[], &[]).table;
    let is_doubted = |new: Order| {
        let rows = batch(&table, &[((3, 1, 10, 5), -1), (new, 1)]);
        let cut = [at_position(&table, (PARTITION, &rows), Position(1)).expect("rows")];
        OldInserts::of(&table, &cut, Some(NOW_US)).doubted_before.is_some()
    };
    assert_eq!(
        [(2, 1, 10, 5), (3, 1, 11, 5), (3, 1, 10, 6), (2, 1, YOUNG, 5)].map(is_doubted),
        [true, true, false, false]
    );
}

#[test]
fn i2_a_row_that_was_not_surely_old_when_it_came_replaces_no_archived_one() {
    let archived = [(1, 1, 10, 5)];
    let young = (1, 1, YOUNG, 8);
    let other = (1, 5, YOUNG, 8);
    let backdated = (1, 1, 30, 8);
    let stories = [
        vec![vec![(young, 1)], vec![(young, -1), (backdated, 1)]],
        vec![vec![((1, 1, 9_969, 8), 1)]],
        vec![vec![(other, 1), (other, -1), (backdated, 1)]],
    ];
    for cuts in stories {
        let mut story = Story::new(&archived, &[]);
        cuts.iter().for_each(|cut| story.cut(cut));
        assert_eq!(story.verify(), Outcome::Exact(archived.to_vec()), "{cuts:?}");
    }
}

#[test]
fn i2_a_row_with_a_used_id_is_not_taken_for_an_insert_of_its_day_or_of_the_days_around_it() {
    let archived = [(1, 1, 10, 5)];
    for day in [1_001, 1_000] {
        let mut story = Story::new(&archived, &[(1, 1, day, 8)]);
        story.insert(&many(300));
        assert_eq!(story.verify(), Outcome::Exact(archived.to_vec()), "{day}");
    }
}

#[test]
fn i3_hundreds_of_rows_that_return_with_other_times_and_are_updated_count_once() {
    let mut story = Story::new(&many(300), &[]);
    let back = a_day_later(&many(300));
    story.insert(&back);
    story.update(&back, |order| (order.0, order.1, YOUNG, order.3));
    assert_eq!(story.verify(), Outcome::Exact(Vec::new()));
}

#[test]
fn rows_that_return_as_they_were_or_are_new_cause_no_doubt_though_the_checkpoint_lists_few() {
    let stays = (1, 1, 1_001, 5);
    let mut story = Story::new(&[&many(600)[..], &[stays]].concat(), &[]);
    story.insert(&many(900));
    story.suspicions = story.checkpoint();
    assert_eq!(story.verify(), Outcome::Exact(vec![stays]));
}

#[test]
fn i1_a_row_that_the_checkpoint_does_not_list_is_in_doubt_if_it_may_be_an_archived_one() {
    let moved = Vec::from_iter(many(300).into_iter().map(|order| (2, order.1, order.2, order.3)));
    let mut used_id = Story::new(&[(1, 1, 10, 5)], &[(1, 1, 1_000, 8)]);
    used_id.insert(&Vec::from_iter((2..300).map(|id| (1, id, 1_000, 5))));
    let mut updated = Story::new(&many(300), &[]);
    updated.insert(&moved);
    updated.update(&moved, |order| (order.0, order.1, YOUNG, order.3));
    let returned = [a_day_later(&many(300)), moved].map(|back| {
        let mut story = Story::new(&many(300), &[]);
        story.insert(&back);
        story
    });
    for (number, mut story) in [used_id, updated].into_iter().chain(returned).enumerate() {
        story.suspicions = story.checkpoint();
        assert_eq!(story.verify(), Outcome::Doubted, "{number}");
    }
}

#[test]
fn i15_while_the_clock_is_disputed_only_a_row_that_returns_changed_leaves_a_doubt() {
    let archived = [(1, 1, 10, 5), (1, 2, 10, 5)];
    let young = Vec::from_iter((2..400).map(|id| (1, id, YOUNG, 8)));
    let after = |back: Order, is_updated: bool| {
        let mut story = Story { is_clock_disputed: true, ..Story::new(&archived, &[]) };
        story.insert(&[&young[..], &[back]].concat());
        story.update(&young, |order| (order.0, order.1, order.2, 9));
        if is_updated {
            story.update(&[back], |order| (order.0, 999, YOUNG, order.3));
        }
        story.verify()
    };
    assert_eq!(after(archived[0], false), Outcome::Exact(vec![archived[1]]));
    assert_eq!(after((1, 1, 11, 5), false), Outcome::Doubted);
    assert_eq!(after((2, 1, 10, 5), false), Outcome::Doubted);
    assert_eq!(after(archived[0], true), Outcome::Doubted);
}

#[test]
fn i2_a_row_that_returns_while_a_verification_begins_replaces_only_one_archived_row() {
    let archived = [(1, 1, 10, 5), (1, 1, 20, 5)];
    let mut story = Story::new(&archived, &[]);
    story.suspicions.begin_verification();
    story.insert(&archived[1..]);
    story.end_verification();
    assert_eq!(story.verify(), Outcome::Exact(vec![archived[0]]));
}

#[test]
fn i2_a_verification_that_is_repeated_after_its_correction_removes_no_further_archived_row() {
    let archived = [(1, 1, 10, 5), (1, 1, 20, 5)];
    for (counted, outcome) in [(&archived[..], Outcome::Doubted), (&archived[1..], Outcome::Exact(Vec::new()))] {
        let mut story = Story::new(counted, &[]);
        story.insert(&[(1, 1, 21, 5)]);
        let before = story.checkpoint();
        story.verify();
        story.suspicions = before;
        assert_eq!(story.verify(), outcome);
    }
}
