//! Which rows of a large block have changed. Pure.
//!
//! Invariant: either all changed slots are known, or none. Tracking stops where encoding the whole block costs little more.

use hashbrown::HashSet;

/// So large a part of a block's slots is tracked, but at least `LEAST_TRACKED`.
const TRACKED_PART: usize = 8;
const LEAST_TRACKED: usize = 16;

/// The default is unknown. It takes one word, since most blocks are small.
#[derive(Debug, Default)]
pub struct ChangedSlots(Option<Box<Tracked>>);

#[derive(Debug)]
struct Tracked {
    slots: HashSet<u32>,
    most: usize,
}

impl ChangedSlots {
    /// Nothing has changed in a block of so many slots.
    pub fn none_of(slots: usize) -> Self {
        Self(Some(Box::new(Tracked { slots: HashSet::new(), most: (slots / TRACKED_PART).max(LEAST_TRACKED) })))
    }

    pub fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Not inlined: the hot loop seldom needs it.
    #[inline(never)]
    pub fn add(&mut self, slot: u32) {
        self.0.take_if(|tracked| tracked.slots.insert(slot) && tracked.slots.len() > tracked.most);
    }

    pub fn sorted(&self) -> Option<Vec<u32>> {
        let mut slots: Vec<u32> = self.0.as_ref()?.slots.iter().copied().collect();
        slots.sort_unstable();
        Some(slots)
    }
}
