//! What a maintained view needs of a disk. Pure.
//!
//! Invariant: a store gives back the sum of what it was given. After an error it must not be used.

use anyhow::Result;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntry};

pub trait ViewStore: Send {
    fn add(&mut self, index: usize, entries: &EntryList) -> Result<()>;

    /// Replaces `found` by the slot's entries, consolidated.
    fn find(&mut self, index: usize, slot: FamilySlot, found: &mut EntryList) -> Result<()>;

    /// Keeps an owed row for which there is no memory.
    fn spill(&mut self, entry: JoinEntry<'_>) -> Result<()>;

    /// From now on `next_drained` gives all that was spilled so far. The last drain must have ended.
    fn begin_drain(&mut self) -> Result<()>;

    /// In their order. Rows that cancel each other out have the weight 0, so that no call takes long.
    fn next_drained(&mut self) -> Result<Option<JoinEntry<'_>>>;
}
