//! Decides which blocks a sink gets as patches. Pure.
//!
//! Invariant: a block has a chain only while this owner has written it whole and has every change since as rows. A chain is much smaller
//! than its block, so readers merge little, and an unavailable sink costs little memory (I6).

use std::collections::BTreeMap;

use holdfast_model::block::BlockKey;
use holdfast_model::id::Tip;
use holdfast_model::patch::{BlockPatch, RowChanges};
use holdfast_model::rows::count_rows;
use holdfast_tiers::SinkWrite;

/// A block is written whole again once its patches have this part of its size, but at least `LEAST_ROOM`.
const ROOM_PART: usize = 8;
const LEAST_ROOM: usize = 2 << 10;
/// A row has a window, a partition key and an aggregate.
const LEAST_ROW_BYTES: usize = 12;
/// The chain that was written longest ago ends first.
const MOST_CHAINS: usize = 1_024;

#[derive(Debug)]
pub struct PatchChains {
    /// Smaller blocks have no chain.
    least_rows: usize,
    chains: BTreeMap<BlockKey, Chain>,
}

#[derive(Debug)]
struct Chain {
    /// Of the last write.
    version: Tip,
    unwritten: Vec<RowChanges>,
    /// Bytes that may still be added.
    room: usize,
}

impl PatchChains {
    pub fn new(least_rows: usize) -> Self {
        Self { least_rows, chains: BTreeMap::new() }
    }

    pub fn extend(&mut self, name: &BlockKey, changes: &RowChanges) {
        match self.chains.get_mut(name) {
            Some(chain) if chain.room >= changes.bytes() => {
                chain.room -= changes.bytes();
                chain.unwritten.push(changes.clone());
            }
            _ => self.end(name),
        }
    }

    /// The next write of this block is whole.
    pub fn end(&mut self, name: &BlockKey) {
        self.chains.remove(name);
    }

    pub fn end_all(&mut self) {
        self.chains.clear();
    }

    pub fn has_patch(&self, name: &BlockKey) -> bool {
        self.chains.get(name).is_some_and(|chain| !chain.unwritten.is_empty())
    }

    /// It gets its version in `stamp`.
    pub fn take_patch(&mut self, name: &BlockKey) -> Option<BlockPatch> {
        let chain = self.chains.get_mut(name).filter(|chain| !chain.unwritten.is_empty())?;
        let changes = std::mem::take(&mut chain.unwritten);
        Some(BlockPatch { previous: chain.version, version: Tip::default(), changes })
    }

    /// Gives blocks and patches their version, on which the next patches build. If the write fails, their chains must be ended.
    pub fn stamp(&mut self, write: &mut SinkWrite, version: Tip) {
        for (name, patch) in &mut write.patches {
            patch.version = version;
            self.chains.entry(name.clone()).and_modify(|chain| chain.version = version);
        }
        for (name, block) in &mut write.blocks {
            block.version = version;
            let may_be_large = block.rows.len() / LEAST_ROW_BYTES >= self.least_rows;
            if may_be_large && count_rows(&block.rows).is_ok_and(|rows| rows >= self.least_rows) {
                self.begin(name, version, block.rows.len());
            }
        }
    }

    fn begin(&mut self, name: &BlockKey, version: Tip, bytes: usize) {
        if self.chains.len() >= MOST_CHAINS
            && let Some((oldest, _)) = self.chains.iter().min_by_key(|(_, chain)| chain.version)
        {
            self.end(&oldest.clone());
        }
        let room = (bytes / ROOM_PART).max(LEAST_ROOM);
        self.chains.insert(name.clone(), Chain { version, unwritten: Vec::new(), room });
    }
}
