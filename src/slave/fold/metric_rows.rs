//! The rows of one metric table: one slot for each group in each window, collected in blocks that know whether they changed. Pure; the
//! second half of the hot loop.
//!
//! Invariant: a slot belongs to the one block of its table, day and key; a block with a changed slot is dirty. A slot is freed only when
//! its values are those of a new one, so freeing loses nothing.

use std::ops::{Range, RangeInclusive};

use hashbrown::HashTable;
use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_model::window::Calendar;
use holdfast_tiers::cold::BlockPlace;
use serde::{Deserialize, Serialize};

use super::block_table::BlockTable;
use super::changed_slots::ChangedSlots;
use super::groups::{GroupNumbers, mix};
use super::slot_order::SlotOrder;

/// Finding vacant slots takes a walk over the block. A patched block waits until so large a part of it may be vacant.
const VACANT_PART: usize = 8;
/// So many slots are looked at to see that a block still has a row.
const SAMPLES: usize = 16;

fn hash_slot(start_us: i64, group: u32) -> u64 {
    mix(start_us as u64, u64::from(group) << 32 | 1)
}

/// The fields of a slot that the hot loop touches, side by side in memory.
#[derive(Debug, Clone, Copy, Default)]
struct HotSlot {
    /// The sum of all weights: how many source rows the slot has.
    weight: i64,
    block: u32,
}

#[derive(Debug)]
struct Block {
    slots: SlotOrder,
    dirty: bool,
    /// It was not here before the last `settle`.
    is_new: bool,
    /// How often a weight has become 0 since vacant slots were last freed.
    emptied: u32,
    /// Since the last `settle`.
    changed: ChangedSlots,
}

impl Block {
    fn new() -> Self {
        let (slots, changed) = Default::default();
        // A restored block may have vacant slots.
        Self { slots, dirty: false, is_new: true, emptied: 1, changed }
    }

    /// Any row may have changed. False: it was dirty before.
    fn mark(&mut self) -> bool {
        self.changed = ChangedSlots::default();
        !std::mem::replace(&mut self.dirty, true)
    }
}

/// A block that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledBlock {
    pub place: BlockPlace,
    /// It was not here before.
    pub is_new: bool,
    /// Nothing is left of it.
    pub is_empty: bool,
}

#[derive(Debug, Default)]
pub struct MetricRows {
    /// The slots in use, by window and group.
    entries: HashTable<u32>,
    hot: Vec<HotSlot>,
    starts: Vec<i64>,
    groups: Vec<u32>,
    free: Vec<u32>,
    blocks: BlockTable<Block>,
    /// By group: the block of its last slot. A group's hours follow one another, so most new slots are in the same block.
    last_blocks: Vec<LastBlock>,
    /// By group: its last slot. Most rows fall into the same slot again, which saves the search.
    last_slots: Vec<LastSlot>,
    /// With the time that it spans.
    last_day: (Day, Range<i64>),
    dirty: Vec<u32>,
}

#[derive(Debug, Clone, Copy)]
struct LastSlot {
    start_us: i64,
    slot: u32,
}

impl LastSlot {
    const NONE: Self = Self { start_us: 0, slot: u32::MAX };
}

/// A block with the time that it spans. An empty time span, the default, stands for no block.
#[derive(Debug, Clone, Copy, Default)]
struct LastBlock {
    from_us: i64,
    to_us: i64,
    block: u32,
}

/// The stored form. Blocks are not in it: they are derived from slots.
#[derive(Serialize, Deserialize)]
pub struct MetricRowsSnapshot {
    weights: Vec<i64>,
    starts: Vec<i64>,
    groups: Vec<u32>,
    free: Vec<u32>,
}

impl MetricRowsSnapshot {
    /// The group of each slot in use.
    pub fn groups(&self) -> impl Iterator<Item = u32> {
        self.groups.iter().copied().filter(|group| *group != NO_GROUP)
    }
}

/// Marks a free slot in snapshots.
const NO_GROUP: u32 = u32::MAX;

impl MetricRows {
    /// Slots in use and free ones. Aggregate states have room for as many.
    pub fn capacity(&self) -> usize {
        self.hot.len()
    }

    /// Slots in use.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Has no block changed since the last `settle`?
    pub fn is_settled(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Writes the slot of each row into `slots`; creates missing ones.
    pub fn resolve(
        &mut self,
        rows: (&[u32], &[i64]),
        groups: &mut GroupNumbers,
        calendar: &Calendar,
        slots: &mut Vec<u32>,
    ) {
        slots.clear();
        slots.reserve(rows.0.len());
        for (group, start_us) in rows.0.iter().zip(rows.1) {
            let slot = match self.last_slots.get(*group as usize) {
                Some(last) if last.start_us == *start_us && last.slot != LastSlot::NONE.slot => last.slot,
                _ => self.look_up(*start_us, *group, groups, calendar),
            };
            slots.push(slot);
        }
    }

    fn look_up(&mut self, start_us: i64, group: u32, groups: &mut GroupNumbers, calendar: &Calendar) -> u32 {
        let same = |slot: &u32| self.starts[*slot as usize] == start_us && self.groups[*slot as usize] == group;
        let slot = match self.entries.find(hash_slot(start_us, group), same) {
            Some(slot) => *slot,
            None => self.insert(start_us, group, groups, calendar),
        };
        if self.last_slots.len() <= group as usize {
            self.last_slots.resize(group as usize + 1, LastSlot::NONE);
        }
        self.last_slots[group as usize] = LastSlot { start_us, slot };
        slot
    }

    fn insert(&mut self, start_us: i64, group: u32, groups: &mut GroupNumbers, calendar: &Calendar) -> u32 {
        groups.retain(group);
        let slot = self.free.pop().unwrap_or_else(|| {
            self.hot.push(HotSlot::default());
            self.starts.push(0);
            self.groups.push(NO_GROUP);
            self.hot.len() as u32 - 1
        });
        self.starts[slot as usize] = start_us;
        self.groups[slot as usize] = group;
        self.add_slot(slot, groups, calendar);
        slot
    }

    /// Adds a slot, whose start and group are set, to the table and to its block.
    fn add_slot(&mut self, slot: u32, groups: &GroupNumbers, calendar: &Calendar) {
        let (start_us, group) = (self.starts[slot as usize], self.groups[slot as usize]);
        let hash = |slot: &u32| hash_slot(self.starts[*slot as usize], self.groups[*slot as usize]);
        self.entries.insert_unique(hash(&slot), slot, hash);
        let index = self.block_of(start_us, group, groups, calendar);
        let block = self.blocks.get_mut(index);
        block.slots.push(slot);
        self.hot[slot as usize] = HotSlot { weight: 0, block: index };
    }

    /// The block of a group at a time; created if it is missing.
    fn block_of(&mut self, start_us: i64, group: u32, groups: &GroupNumbers, calendar: &Calendar) -> u32 {
        if self.last_blocks.len() <= group as usize {
            self.last_blocks.resize(group as usize + 1, LastBlock::default());
        }
        let last = self.last_blocks[group as usize];
        if (last.from_us..last.to_us).contains(&start_us) {
            return last.block;
        }
        if !self.last_day.1.contains(&start_us) {
            let day = calendar.day_of(start_us);
            self.last_day = (day, calendar.day_start(day)..calendar.day_start(day.saturating_add(1)));
        }
        let (day, Range { start: from_us, end: to_us }) = self.last_day;
        let block = self.blocks.find_or_insert((day, groups.key(group)), Block::new);
        self.last_blocks[group as usize] = LastBlock { from_us, to_us, block };
        block
    }

    /// Adds each row's weight to its slot and marks the slot as changed. `None`: each row has weight +1.
    pub fn touch(&mut self, slots: &[u32], weights: Option<&[i64]>) {
        match weights {
            None => slots.iter().for_each(|slot| self.touch_one(*slot, 1)),
            Some(weights) => slots.iter().zip(weights).for_each(|(slot, weight)| self.touch_one(*slot, *weight)),
        }
    }

    #[inline(always)]
    fn touch_one(&mut self, number: u32, weight: i64) {
        let slot = &mut self.hot[number as usize];
        slot.weight += weight;
        let block = self.blocks.get_mut(slot.block);
        block.emptied = block.emptied.saturating_add(u32::from(slot.weight == 0));
        if block.changed.is_known() {
            block.changed.add(number);
        }
        if !block.dirty {
            block.dirty = true;
            self.dirty.push(slot.block);
        }
    }

    /// Takes all rows away. The next `settle` frees their slots, whose aggregate states must be cleared, too.
    pub fn clear(&mut self) {
        self.mark(|_, _| true);
        self.empty(|_, _| true);
    }

    /// Marks blocks as changed. False: there are no such blocks.
    pub fn mark(&mut self, is_wanted: impl Fn(Day, &Key) -> bool) -> bool {
        let mut found = false;
        for (index, (day, key), block) in self.blocks.iter_mut() {
            if is_wanted(*day, key) {
                found = true;
                if block.mark() {
                    self.dirty.push(index);
                }
            }
        }
        found
    }

    /// Marks one block as changed, also if it has no rows.
    pub fn mark_one(&mut self, place: BlockPlace) {
        let index = self.blocks.find_or_insert(place, Block::new);
        let block = self.blocks.get_mut(index);
        if block.mark() {
            self.dirty.push(index);
        }
    }

    /// Takes the rows of these changed blocks away. The aggregate states of the slots must be cleared, too.
    pub fn empty(&mut self, mut is_wanted: impl FnMut(Day, &Key) -> bool) -> Vec<u32> {
        let mut emptied = Vec::new();
        for index in &self.dirty {
            let ((day, key), _) = self.blocks.get(*index);
            if is_wanted(*day, key) {
                let block = self.blocks.get_mut(*index);
                (block.emptied, block.changed) = (u32::MAX, ChangedSlots::default());
                emptied.extend(block.slots.all());
            }
        }
        emptied.iter().for_each(|slot| self.hot[*slot as usize].weight = 0);
        emptied
    }

    /// For each block that the next `settle` names, its changed slots. `None`: they are unknown, or no row may be left.
    pub fn changed_slots(&mut self) -> Vec<Option<Vec<u32>>> {
        let changed = |index: &u32| {
            let block = self.blocks.get_mut(*index);
            let mut samples = block.slots.all().iter().step_by(block.slots.all().len() / SAMPLES + 1);
            if block.changed.is_known() && samples.all(|slot| self.hot[*slot as usize].weight == 0) {
                block.mark();
            }
            block.changed.sorted()
        };
        self.dirty.iter().map(changed).collect()
    }

    /// Frees slots of dirty blocks that are `vacant` and have no weight left. Names the blocks that changed since the last call. Those with
    /// `patch_rows` slots track their next changes.
    pub fn settle(
        &mut self,
        groups: &mut GroupNumbers,
        patch_rows: usize,
        vacant: impl Fn(u32) -> bool,
    ) -> Vec<SettledBlock> {
        let mut changed = Vec::with_capacity(self.dirty.len());
        for index in std::mem::take(&mut self.dirty) {
            let mut block = std::mem::replace(self.blocks.get_mut(index), Block::new());
            block.dirty = false;
            let tolerated = if block.changed.is_known() { block.slots.all().len() / VACANT_PART } else { 0 };
            if block.emptied as usize > tolerated {
                block.emptied = 0;
                block.slots.retain(|slot| {
                    let keep = self.hot[slot as usize].weight != 0 || !vacant(slot);
                    if !keep {
                        self.free_slot(slot, groups);
                    }
                    keep
                });
            }
            let slots = block.slots.all().len();
            block.changed = if slots >= patch_rows { ChangedSlots::none_of(slots) } else { ChangedSlots::default() };
            let (place, is_new) = (self.blocks.get(index).0.clone(), std::mem::take(&mut block.is_new));
            changed.push(SettledBlock { place, is_new, is_empty: slots == 0 });
            if slots == 0 {
                self.blocks.remove(index);
            } else {
                *self.blocks.get_mut(index) = block;
            }
        }
        changed
    }

    fn free_slot(&mut self, slot: u32, groups: &mut GroupNumbers) {
        let (start_us, group) = (self.starts[slot as usize], self.groups[slot as usize]);
        let entry = self.entries.find_entry(hash_slot(start_us, group), |known| *known == slot);
        entry.expect("a slot in use is in the table").remove();
        groups.release(group);
        // Another group may get the number, and the block may be deleted.
        self.last_blocks[group as usize] = LastBlock::default();
        if let Some(last) = self.last_slots.get_mut(group as usize) {
            *last = LastSlot::NONE;
        }
        self.groups[slot as usize] = NO_GROUP;
        self.free.push(slot);
    }

    /// Adds the slots of a block to `rows`, by window, then by group values. Slots without weight are no rows.
    pub fn rows_of(&mut self, day: Day, key: &Key, groups: &GroupNumbers, rows: &mut Vec<u32>) {
        let Some(index) = self.blocks.find(day, key) else { return };
        let slots = &mut self.blocks.get_mut(index).slots;
        slots.sort(|a, b| {
            let (a, b) = (a as usize, b as usize);
            self.starts[a].cmp(&self.starts[b]).then_with(|| groups.compare(self.groups[a], self.groups[b]))
        });
        rows.extend(slots.all().iter().filter(|slot| self.hot[**slot as usize].weight != 0));
    }

    /// All slots of a block.
    pub fn slots_of(&self, day: Day, key: &Key) -> &[u32] {
        self.blocks.find(day, key).map_or(&[], |index| self.blocks.get(index).1.slots.all())
    }

    /// Takes blocks out that did not change since the last `settle`. Gives their slots, whose aggregate states must be cleared, too.
    /// `None`: there are no slots any more.
    pub fn take_out<'a>(
        &mut self,
        places: impl Iterator<Item = &'a BlockPlace>,
        groups: &mut GroupNumbers,
    ) -> Option<Vec<u32>> {
        let found: Vec<u32> = places.filter_map(|(day, key)| self.blocks.find(*day, key)).collect();
        if found.len() == self.blocks.len() && self.is_settled() {
            std::mem::take(self)
                .groups
                .into_iter()
                .filter(|group| *group != NO_GROUP)
                .for_each(|group| groups.release(group));
            return None;
        }
        let mut freed = Vec::new();
        for index in found {
            let block = self.blocks.remove(index);
            assert!(!block.dirty, "a change would be lost");
            freed.extend_from_slice(block.slots.all());
        }
        freed.iter().for_each(|slot| self.free_slot(*slot, groups));
        Some(freed)
    }

    /// What this block had before is in it now.
    pub fn set_known(&mut self, day: Day, key: &Key) {
        if let Some(index) = self.blocks.find(day, key) {
            self.blocks.get_mut(index).is_new = false;
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &(Day, Key)> {
        self.blocks.iter().map(|(place, _)| place)
    }

    /// All blocks with their numbers of slots.
    pub fn sizes(&self) -> impl Iterator<Item = (BlockPlace, usize)> {
        self.blocks.iter().map(|(place, block)| (place.clone(), block.slots.all().len()))
    }

    /// The blocks of these days and keys. `keys` are sorted; `None`: all keys.
    pub fn find(&self, days: &RangeInclusive<Day>, keys: Option<&[Key]>) -> Vec<(Day, Key)> {
        let days_wanted = (i64::from(*days.end()) - i64::from(*days.start()) + 1).max(0);
        match keys {
            Some(keys) if days_wanted.saturating_mul(keys.len() as i64) <= self.blocks.len() as i64 => {
                let names = days.clone().flat_map(|day| keys.iter().map(move |key| (day, key.clone())));
                names.filter(|(day, key)| self.blocks.find(*day, key).is_some()).collect()
            }
            _ => {
                let is_wanted = |key: &Key| keys.is_none_or(|keys| keys.binary_search(key).is_ok());
                self.names().filter(|(day, key)| days.contains(day) && is_wanted(key)).cloned().collect()
            }
        }
    }

    pub fn start_us(&self, slot: u32) -> i64 {
        self.starts[slot as usize]
    }

    pub fn group(&self, slot: u32) -> u32 {
        self.groups[slot as usize]
    }

    pub fn weight(&self, slot: u32) -> i64 {
        self.hot[slot as usize].weight
    }

    pub fn snapshot(&self) -> MetricRowsSnapshot {
        MetricRowsSnapshot {
            weights: self.hot.iter().map(|slot| slot.weight).collect(),
            starts: self.starts.clone(),
            groups: self.groups.clone(),
            free: self.free.clone(),
        }
    }

    /// `None`: the snapshot's parts do not fit together. No block is dirty afterwards. `groups` has the references of these slots already.
    pub fn restore(snapshot: MetricRowsSnapshot, groups: &GroupNumbers, calendar: &Calendar) -> Option<Self> {
        let capacity = snapshot.weights.len();
        if snapshot.starts.len() != capacity || snapshot.groups.len() != capacity {
            return None;
        }
        let mut rows = Self { hot: vec![HotSlot::default(); capacity], ..Self::default() };
        (rows.starts, rows.groups, rows.free) = (snapshot.starts, snapshot.groups, snapshot.free);
        for slot in 0..capacity {
            let group = rows.groups[slot];
            if group == NO_GROUP {
                continue;
            }
            if !groups.is_used(group) {
                return None;
            }
            rows.add_slot(slot as u32, groups, calendar);
            rows.hot[slot].weight = snapshot.weights[slot];
        }
        rows.blocks.iter_mut().for_each(|(.., block)| block.is_new = false);
        (rows.len() + rows.free.len() == capacity).then_some(rows)
    }

    /// An estimate of the memory held.
    pub fn bytes(&self) -> usize {
        let slots =
            self.hot.capacity() * (size_of::<HotSlot>() + 8 + 4) + self.entries.capacity() * (size_of::<u32>() + 1);
        slots
            + self.blocks.bytes()
            + self.last_blocks.capacity() * (size_of::<LastBlock>() + size_of::<LastSlot>())
            + self.len() * 4
    }
}
