//! Items inherit from orders, and those from customers. Capture crashes and cuts the log elsewhere; mq reorders and loses what
//! it has not acknowledged; a merchant is erased. Joins, batches and checkpoints come from production code.
//!
//! Invariant: the rows counted up to each change are the join, from scratch, of the tables after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, new_null_array};
use arrow::datatypes::Int64Type;
use holdfast::capture::checkpoint::acks::{AckTracker, CheckpointCandidate};
use holdfast::capture::join::erased_owners::ErasedOwners;
use holdfast::capture::join::layout::JoinLayout;
use holdfast::capture::join::left_join::{JoinChanges, JoinSide};
use holdfast::capture::join::marked_rows::{MarkedRows, RowMark};
use holdfast::capture::join::output::{JoinCause, JoinOutput};
use holdfast::capture::position::LogPlace;
use holdfast::capture::rows::batch_cutter::{BatchCutter, OutgoingBatch};
use holdfast::capture::rows::captured_table::CapturedTable;
use holdfast::capture::rows::row_buffer::PartitionBuffer;
use holdfast::capture::settings::Settings;
use holdfast::capture::source_settings::captured_tables;
use holdfast::model::applied::{NewPart, Progress};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{Key, SourceId};
use holdfast::model::position::{Position, Span};
use holdfast::model::rows::{body_schema, decode_rows, weights};
use holdfast::model::zone::Tz;
use holdfast::tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry, JoinedState};
use holdfast::tiers::join_index::memtable::JoinMemtable;

use crate::random::Random;

const PARTITIONS: u16 = 2;
const ERASED: i64 = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JoinBug {
    /// A child takes its parent as it is at the end of the cut.
    PresentParent,
    /// Rows have the position of the cut's last change, not that of their cause.
    PositionOfCut,
    /// The index keeps no child without a parent.
    NoOrphans,
    /// A checkpoint gets the index as it is when it is saved.
    IndexAhead,
    /// The log's changes are joined although the snapshot has them.
    ReplayIntoSnapshot,
    /// The index keeps an erased merchant's rows.
    NoPurge,
    /// Capture goes on although a row has left an erased merchant.
    NoReading,
}

/// Id, parent and value. A customer's value is the owner.
type Row = [i64; 3];
/// Customers, orders and items, by id.
type Tables = [BTreeMap<i64, Row>; 3];
/// An item, its owner, and its order's value.
type Line = [i64; 5];

/// Of the change with this index.
fn place(change: usize) -> LogPlace {
    LogPlace::new(1, 100 + change as u64 * 20)
}

fn captured() -> Vec<CapturedTable> {
    let table = |name: &str, more: String| {
        let own = "key = ['id']\npartition_by = 'shop'\ncolumns.id = 'int'\ncolumns.parent = 'int'";
        toml::from_str(&format!("name = '{name}'\n{own}\n{more}")).expect("a table")
    };
    let child = |parent: &str| {
        let shop = "columns.shop = { type = 'int', inherited = true }";
        format!("parent = {{ table = '{parent}', column = 'parent' }}\ncolumns.value = 'int'\n{shop}\n")
    };
    let status = "columns.status = { type = 'int', inherited = true, from = 'value' }";
    let tables = [table("a", "columns.shop = 'int'".into()), table("b", child("a")), table("c", child("b") + status)];
    let catalog =
        Catalog::new(&tables, &[], "UTC".parse::<Tz>().expect("a zone").calendar().clone()).expect("they fit");
    let source = "name = 'db'\nkind = 'mysql'\nurl = ''\ntables = ['s.a', 's.b', 's.c']";
    captured_tables(&toml::from_str(source).expect("a source"), &catalog).expect("they can be joined")
}

fn truth([customers, orders, items]: &Tables) -> BTreeMap<Line, i64> {
    let line = |[id, order, value]: &Row| {
        let [_, customer, status] = orders.get(order)?;
        Some(([*id, *order, *value, customers.get(customer)?[2], *status], 1))
    };
    items.values().filter_map(line).collect()
}

#[derive(Clone, Default)]
struct Index {
    entries: JoinMemtable,
    drops_orphans: bool,
}

impl Index {
    fn sorted(&self) -> EntryList {
        let mut all = EntryList::default();
        let Ok(()) = self.entries.clone().drain::<std::convert::Infallible>(|entry| {
            all.push(entry);
            Ok(())
        });
        all
    }
}

impl JoinEntries for Index {
    fn add(&mut self, entry: JoinEntry<'_>) {
        if !self.drops_orphans
            || !entry.slot.has_children()
            || self.sorted().iter().any(|it| it.slot == entry.slot.parents())
        {
            self.entries.add(entry);
        }
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> anyhow::Result<()> {
        self.entries.find(slot, found)
    }
}

/// So many changes, and the indexes of orders and items after them.
type Joined = (usize, [Index; 2]);

struct Story {
    bug: Option<JoinBug>,
    tables: Vec<CapturedTable>,
    /// Before the first change, and after each.
    states: Vec<Tables>,
    erased: ErasedOwners,
    read_at: usize,
    joined: Joined,
    candidates: Vec<Joined>,
    saved: Joined,
    cutter: BatchCutter,
    acks: AckTracker,
    in_flight: Vec<OutgoingBatch>,
    applied: [Progress; PARTITIONS as usize],
    counted: Vec<(Position, Line, i64)>,
}

impl Story {
    fn layout(&self, level: usize) -> JoinLayout {
        JoinLayout::new(&self.tables[level]).expect("it inherits")
    }

    fn commit(&mut self, random: &mut Random) {
        let (mut tables, level) = (self.states[self.states.len() - 1].clone(), random.below(3));
        let id = random.between(0, [2, 4, 11][level]);
        match random.percent(20) {
            true => tables[level].remove(&id),
            false => tables[level].insert(id, [id, random.between(0, level as i64 * 2), random.between(0, 3)]),
        };
        self.states.push(tables);
    }

    fn marked(&self, level: usize, rows: Vec<(Position, Row, i32)>) -> MarkedRows {
        let own = (0..3).map(|at| Arc::new(Int64Array::from_iter_values(rows.iter().map(|it| it.1[at]))) as ArrayRef);
        let others =
            self.tables[level].table.columns[3..].iter().map(|it| new_null_array(&it.kind.arrow(), rows.len()));
        let mark = |&(position, _, weight): &_| RowMark {
            weight,
            state: JoinedState::Readable,
            cause: JoinCause { position, side: JoinSide::Child },
            spread: 0,
        };
        MarkedRows { columns: own.chain(others).collect(), marks: rows.iter().map(mark).collect() }
    }

    fn logged(&self, level: usize, to: usize) -> MarkedRows {
        let mut rows = Vec::new();
        for change in self.joined.0..to {
            let [before, after] = [change, change + 1].map(|at| BTreeSet::from_iter(self.states[at][level].values()));
            let at = if self.bug == Some(JoinBug::PresentParent) && level == 2 { to - 1 } else { change };
            rows.extend(before.difference(&after).map(|row| (place(at).row_position(1), **row, -1)));
            rows.extend(after.difference(&before).map(|row| (place(at).row_position(1), **row, 1)));
        }
        self.marked(level, rows)
    }

    /// Gives the items' rows. `to`: `None` for a snapshot.
    fn join(&mut self, to: Option<usize>) -> anyhow::Result<Vec<PartitionBuffer>> {
        let all = |level: usize| self.states[self.read_at][level].values().map(|row| (Position(1), *row, 1)).collect();
        let [mut parents, own @ ..] =
            [0, 1, 2].map(|at| to.map_or_else(|| self.marked(at, all(at)), |to| self.logged(at, to)));
        for (at, own) in own.iter().enumerate() {
            let (layout, mut changes, mut out) =
                (self.layout(at + 1), JoinChanges::default(), JoinOutput::new(1 << 20));
            let (mut join, index) = (layout.join(&self.erased), &mut self.joined.1[at]);
            layout.add_parents(&parents, &mut changes)?;
            layout.add_children(own, &mut changes)?;
            if to.is_none() {
                changes.entries.iter().for_each(|entry| index.add(join.as_stored(entry)));
                index.sorted().iter().for_each(|entry| _ = join.scan(entry, &mut Position(0), &mut out));
            } else if join.apply(&changes, index, &mut out).is_err() && self.bug != Some(JoinBug::NoReading) {
                anyhow::bail!("the tables have to be read again");
            }
            parents = out.finish(&layout)?.rows;
        }
        if let Some(to) = to.filter(|_| self.bug == Some(JoinBug::PositionOfCut)) {
            parents.marks.iter_mut().for_each(|it| (it.cause.position, it.spread) = (place(to - 1).row_position(1), 0));
        }
        Ok(parents.cut(&self.tables[2].table, PARTITIONS, &Settings { batch_rows: 1, ..Settings::defaults() }))
    }

    /// As a new generation, which replaces all that is counted.
    fn read(&mut self) {
        let empty = Index { drops_orphans: self.bug == Some(JoinBug::NoOrphans), ..Index::default() };
        self.read_at = self.states.len() - 1;
        let from = if self.bug == Some(JoinBug::ReplayIntoSnapshot) { self.saved.0 } else { self.read_at };
        self.joined = (from, [empty.clone(), empty]);
        (self.applied, self.counted, self.in_flight) = Default::default();
        self.join(None).expect("a snapshot can be joined").iter().for_each(|part| self.count(part));
        self.saved = self.joined.clone();
        self.resume();
    }

    fn resume(&mut self) {
        let (source, from) =
            (SourceId::Stream { name: "db/s.c".into(), incarnation: 1 }, place(self.saved.0).position());
        self.cutter = BatchCutter::new(vec![(source, self.tables[2].table.clone(), from)], PARTITIONS, 0);
        (self.acks, self.joined, self.candidates) =
            (AckTracker::new(&[from], PARTITIONS), self.saved.clone(), Vec::new());
    }

    fn cut(&mut self, changes: usize) {
        let end = (self.joined.0 + changes).min(self.states.len() - 1);
        let (Ok(rows), to) = (self.join(Some(end)), place(end).position()) else { return self.read() };
        self.joined.0 = end;
        self.in_flight.extend(self.cutter.cut(0, to, 1, vec![rows], true));
        self.acks.add_candidate(CheckpointCandidate {
            to,
            at_ms: 0,
            resume: Default::default(),
            mq_from: Arc::default(),
        });
        self.candidates.push(self.joined.clone());
    }

    fn save(&mut self) {
        let Some(acked) = self.acks.take_complete() else { return };
        self.saved = self.candidates.iter().rfind(|it| place(it.0).position() == acked.to).expect("it was cut").clone();
        if self.bug == Some(JoinBug::IndexAhead) {
            self.saved.1 = self.joined.1.clone();
        }
    }

    fn purge(&mut self) {
        for at in (0..2).filter(|_| self.bug != Some(JoinBug::NoPurge)) {
            let (mut join, all) = (self.layout(at + 1).join(&self.erased), self.joined.1[at].sorted());
            self.joined.1[at].entries = JoinMemtable::default();
            all.iter().filter_map(|it| join.purge(it).ok()?).for_each(|kept| self.joined.1[at].entries.add(kept));
        }
    }

    fn deliver(&mut self, at: usize) {
        let (OutgoingBatch { partition, batch, .. }, table) = (self.in_flight.remove(at), self.tables[2].table.clone());
        if batch.header.rows > 0 {
            let rows = decode_rows(&body_schema(&table, true, true), &batch.body).expect("they are whole");
            self.count(&PartitionBuffer::new(&table, partition, rows));
        }
        self.applied[usize::from(partition.0)].add(batch.header.span, 0);
        self.acks.acknowledged(0, partition, batch.header.span);
    }

    fn count(&mut self, part: &PartitionBuffer) {
        for (row, position) in part.positions().iter().map(|it| Position(*it as u128)).enumerate() {
            if self.applied[usize::from(part.partition.0)].admit(Span::new(Position(position.0 - 1), position))
                == NewPart::All
            {
                let line = std::array::from_fn(|at| part.rows.column(at).as_primitive::<Int64Type>().value(row));
                self.counted.push((position, line, weights(&part.rows).expect("they have weights")[row]));
            }
        }
    }

    fn settle(&mut self) -> Result<(), String> {
        self.cut(self.states.len());
        (0..self.in_flight.len()).for_each(|_| self.deliver(0));
        for changes in self.read_at..self.states.len() {
            let mut missing = truth(&self.states[changes]);
            let counted = self.counted.iter().filter(|(position, ..)| *position <= place(changes).position());
            counted.for_each(|(_, line, weight)| *missing.entry(*line).or_default() -= weight);
            missing.retain(|line, weight| *weight != 0 && (line[3] != ERASED || self.erased.count() == 0));
            if !missing.is_empty() {
                return Err(format!("after {changes} changes, these rows are missing: {missing:?}"));
            }
        }
        Ok(())
    }

    fn has_erased_values(&self, index: &Index) -> bool {
        let all = index.sorted();
        let erased = all.iter().filter(|entry| self.erased.covers(*entry));
        let children = |slot| all.iter().filter(move |it| it.slot == slot);
        erased.flat_map(|parent| children(parent.slot.children()).chain([parent])).any(|it| !it.values().is_empty())
    }
}

fn run(seed: u64, bug: Option<JoinBug>) -> Result<(), String> {
    let (random, (cutter, acks)) =
        (&mut Random::new(seed), (BatchCutter::new(Vec::new(), 0, 0), AckTracker::new(&[], 0)));
    let (erased, read_at, joined, candidates, saved, in_flight, applied, counted) = Default::default();
    let (tables, states) = (captured(), vec![Tables::default()]);
    let mut story = Story {
        bug,
        tables,
        states,
        erased,
        read_at,
        joined,
        candidates,
        saved,
        cutter,
        acks,
        in_flight,
        applied,
        counted,
    };
    story.read();
    for _ in 0..600 {
        match random.below(300) {
            0 => story.erased = ErasedOwners::new(&[Key::int(ERASED)].into()),
            1 => story.read(),
            2..8 => story.purge(),
            8..14 => story.settle()?,
            14..24 => {
                story.in_flight.retain(|_| random.percent(50));
                story.resume();
            }
            24..44 => story.save(),
            44..84 => story.cut(random.below(8)),
            84..200 if !story.in_flight.is_empty() => story.deliver(random.below(story.in_flight.len().min(3))),
            _ => story.commit(random),
        }
    }
    story.settle()?;
    story.purge();
    if story.joined.1.iter().any(|index| story.has_erased_values(index)) {
        Err("erased rows are left".into())
    } else {
        Ok(())
    }
}

#[test]
fn inherited_columns_are_the_parents_at_each_position_through_crashes_readings_and_an_erasure() {
    (0..200).for_each(|seed| assert_eq!(run(seed, None), Ok(()), "seed {seed}"));
}

#[test]
fn each_bug_that_is_planted_in_the_join_is_noticed() {
    use JoinBug::*;
    for bug in [PresentParent, PositionOfCut, NoOrphans, IndexAhead, ReplayIntoSnapshot, NoPurge, NoReading] {
        assert!((0..50).any(|seed| run(seed, Some(bug)).is_err()), "{bug:?}");
    }
}
