//! An inner or left join of a maintained view. Changed rows meet only their partners. Pure.
//!
//! Invariant: the sum of its output is the join of its two indexes, whatever the order of the changes, and with negative weights, too.

use anyhow::Result;
use arrow::array::BooleanArray;
use arrow::buffer::BooleanBuffer;
use arrow::compute::or;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntry};

use super::dataflow::Outlet;
use super::flow::ChangeFlow;
use super::isolation::{ChangeMark, FlowingRows};
use super::keyed_rows::{KeyedRows, NullKeys, after, by_slot};
use crate::relational::run::batch::BATCH_ROWS;
use crate::relational::scalar::{Predicate, Scalar};

const LEFT: usize = 0;
const RIGHT: usize = 1;

pub struct ViewJoin {
    pub sides: [JoinedSide; 2],
    /// Beside the equal keys.
    pub conditions: Vec<Predicate>,
    pub keeps_unmatched: bool,
}

pub struct JoinedSide {
    pub keys: Vec<Scalar>,
    pub rows: KeyedRows,
}

/// Joined rows that are not decoded yet.
#[derive(Default)]
struct Pairs {
    sides: [EntryList; 2],
}

impl Pairs {
    fn push(&mut self, left: JoinEntry<'_>, right: JoinEntry<'_>) {
        self.sides[LEFT].push(left);
        self.sides[RIGHT].push(right);
    }

    fn len(&self) -> usize {
        self.sides[LEFT].len()
    }

    /// It is empty afterwards.
    fn take(&mut self, join: &ViewJoin) -> Result<FlowingRows> {
        let left = join.sides[LEFT].rows.decode(&self.sides[LEFT])?;
        let right = join.sides[RIGHT].rows.decode(&self.sides[RIGHT])?;
        let are_tainted: BooleanArray = or(&left.are_tainted, &right.are_tainted)?;
        let pairs = self.sides[LEFT].iter().zip(self.sides[RIGHT].iter());
        let weights = pairs.map(|(left, right)| i64::from(left.weight) * i64::from(right.weight));
        let marks = weights.zip(are_tainted.values()).map(|(weight, is_tainted)| ChangeMark { weight, is_tainted });
        let changes = FlowingRows { rows: left.rows.beside(right.rows), marks: marks.collect() };
        self.sides.iter_mut().for_each(EntryList::clear);
        Ok(changes)
    }
}

/// One batch of changes in a join.
struct Joining<'j, 'f, 'a> {
    join: &'j ViewJoin,
    flow: &'f mut ChangeFlow<'a>,
    outlet: Outlet,
    matched: Pairs,
    /// Left rows beside nulls.
    unmatched: Pairs,
}

impl ViewJoin {
    pub(super) fn push(
        &self,
        flow: &mut ChangeFlow<'_>,
        side: usize,
        mut changes: FlowingRows,
        outlet: Outlet,
    ) -> Result<()> {
        let JoinedSide { keys, rows } = &self.sides[side];
        let keys = keys.iter().map(|key| flow.isolator.values(key, &mut changes)).collect::<Result<Vec<_>, _>>()?;
        let mut changed =
            rows.entries(&mut changes, &keys, NullKeys::MatchNothing, flow.left_out, flow.isolator.work.budget)?;
        let mut joining = Joining { join: self, flow, outlet, matched: Pairs::default(), unmatched: Pairs::default() };
        let [mut partners, mut before, mut own] = <[EntryList; 3]>::default();
        for (slot, places) in by_slot(&changed) {
            match slot {
                FamilySlot::NO_KEY => partners.clear(),
                _ => joining.flow.store.find(self.sides[1 - side].rows.index, slot, &mut partners)?,
            }
            for entry in places.clone().map(|at| changed.get(at)) {
                for partner in partners.iter() {
                    if side == LEFT { joining.pair(entry, partner) } else { joining.pair(partner, entry) }?;
                }
            }
            if self.keeps_unmatched && side == LEFT {
                after(&EntryList::default(), &changed, places, &mut own);
                let are_matched = joining.are_matched(&own, &partners)?;
                own.iter().zip(are_matched).filter(|(_, is)| !is).try_for_each(|(left, _)| joining.alone(left))?;
            } else if self.keeps_unmatched && !partners.is_empty() {
                joining.flow.store.find(rows.index, slot, &mut before)?;
                after(&before, &changed, places, &mut own);
                joining.rematch(&partners, &before, &own)?;
            }
        }
        joining.pass_matched()?;
        joining.pass_unmatched()?;
        changed.retain(|entry| entry.slot != FamilySlot::NO_KEY);
        flow.store.add(rows.index, &changed)
    }
}

impl Joining<'_, '_, '_> {
    fn pair(&mut self, left: JoinEntry<'_>, right: JoinEntry<'_>) -> Result<()> {
        self.matched.push(left, right);
        if self.matched.len() < BATCH_ROWS { Ok(()) } else { self.pass_matched() }
    }

    fn alone(&mut self, left: JoinEntry<'_>) -> Result<()> {
        self.unmatched.push(left, JoinEntry { slot: left.slot, row: &self.join.sides[RIGHT].rows.nulls, weight: 1 });
        if self.unmatched.len() < BATCH_ROWS { Ok(()) } else { self.pass_unmatched() }
    }

    fn pass_matched(&mut self) -> Result<()> {
        let mut changes = self.matched.take(self.join)?;
        self.flow.isolator.filter(&self.join.conditions, &mut changes)?;
        self.flow.push(self.outlet, changes)
    }

    fn pass_unmatched(&mut self) -> Result<()> {
        let changes = self.unmatched.take(self.join)?;
        self.flow.push(self.outlet, changes)
    }

    /// For left rows whose key has other right rows now: they may have got their first partner, or lost their last.
    fn rematch(&mut self, lefts: &EntryList, before: &EntryList, now: &EntryList) -> Result<()> {
        let states = self.are_matched(lefts, before)?.into_iter().zip(self.are_matched(lefts, now)?);
        for (left, (was_matched, is_matched)) in lefts.iter().zip(states) {
            if was_matched != is_matched {
                self.alone(if is_matched { left.negated() } else { left })?;
            }
        }
        Ok(())
    }

    /// For each left row. Both lists are of one key.
    fn are_matched(&mut self, lefts: &EntryList, rights: &EntryList) -> Result<Vec<bool>> {
        if self.join.conditions.is_empty() || rights.is_empty() {
            return Ok(vec![!rights.is_empty(); lefts.len()]);
        }
        let (mut are_matched, mut pairs) = (Vec::new(), Pairs::default());
        for (at, left) in lefts.iter().enumerate() {
            rights.iter().for_each(|right| pairs.push(left, right));
            if pairs.len() >= BATCH_ROWS || at + 1 == lefts.len() {
                let mut changes = pairs.take(self.join)?;
                let mut passes = BooleanBuffer::new_set(changes.marks.len());
                for condition in &self.join.conditions {
                    passes = &passes & &self.flow.isolator.passing(condition, &mut changes)?;
                }
                let of_left = |first| passes.slice(first, rights.len()).count_set_bits() > 0;
                are_matched.extend((0..passes.len()).step_by(rights.len()).map(of_left));
            }
        }
        Ok(are_matched)
    }
}
