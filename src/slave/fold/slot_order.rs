//! The slots of a block in the order of its rows. Pure.
//!
//! Invariant: slots that are in order are never compared with each other again. A new one costs a binary search.

use std::cmp::Ordering;

use smallvec::SmallVec;

#[derive(Debug, Default)]
pub struct SlotOrder {
    /// Most blocks of a small merchant have one or two.
    slots: SmallVec<[u32; 4]>,
    /// So many at the start are in order.
    sorted: usize,
}

impl SlotOrder {
    /// Those that came since the last `sort` stand at the end.
    pub fn all(&self) -> &[u32] {
        &self.slots
    }

    pub fn push(&mut self, slot: u32) {
        self.slots.push(slot);
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(u32) -> bool) {
        let new: SmallVec<[u32; 4]> = self.slots.drain(self.sorted..).collect();
        self.slots.retain(|slot| is_kept(*slot));
        self.sorted = self.slots.len();
        self.slots.extend(new.into_iter().filter(|slot| is_kept(*slot)));
    }

    pub fn sort(&mut self, compare: impl Fn(u32, u32) -> Ordering) {
        let mut end = std::mem::replace(&mut self.sorted, self.slots.len());
        if end == 0 {
            return self.slots.sort_unstable_by(|one, other| compare(*one, *other));
        }
        let mut new = self.slots[end..].to_vec();
        new.sort_unstable_by(|one, other| compare(*one, *other));
        // From the back, so that each slot moves once.
        for (before, slot) in new.into_iter().enumerate().rev() {
            let (known, is_less) = (&self.slots[..end], |known: &u32| compare(*known, slot).is_lt());
            // Most new slots are of a later window.
            let at = if known.last().is_none_or(is_less) { end } else { known.partition_point(is_less) };
            self.slots.copy_within(at..end, at + before + 1);
            self.slots[at + before] = slot;
            end = at;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn new_slots_cost_a_search_each_also_after_others_were_removed() {
        let mut order = SlotOrder::default();
        (1..10_000).rev().for_each(|slot| order.push(slot * 10));
        order.sort(|one, other| one.cmp(&other));
        [55_555, 1, 33, 200_000, 55_556].into_iter().for_each(|slot| order.push(slot));
        order.retain(|slot| slot % 3 != 0);
        let (mut expected, comparisons) = (order.all().to_vec(), Cell::new(0));
        expected.sort_unstable();
        order.sort(|one, other| {
            comparisons.set(comparisons.get() + 1);
            one.cmp(&other)
        });
        assert_eq!((order.all(), expected.len()), (expected.as_slice(), 6_670));
        assert!(comparisons.get() < 70, "{comparisons:?}");
    }
}
