//! An emission under way: its writes, each chained on the one before. Pure.
//!
//! Invariant: what an emission took from its `SinkWriter` is in here until the sink has acknowledged all of it.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::id::{Epoch, SourceId, Tip};
use holdfast_model::quality::Record;
use holdfast_tiers::SinkWrite;

use super::patch_chains::PatchChains;

/// An emission under way.
#[derive(Debug)]
pub struct InFlightWrite {
    /// These four go back to the `SinkWriter` if the emission fails.
    pub names: BTreeSet<BlockKey>,
    pub announced: BTreeSet<SourceId>,
    pub forgotten: BTreeSet<SourceId>,
    pub waiting_ms: Vec<i64>,
    pub record: Record,
    pub started_ms: i64,
    /// The writes still to come; they get their tips when they are sent.
    pub rest: VecDeque<SinkWrite>,
    pub before: Tip,
    pub after: Tip,
    /// The sink gets every block.
    pub is_all: bool,
    /// Blocks that are not in memory belong to it.
    pub has_closed: bool,
    /// Some of them are still to be read.
    pub lacks_closed: bool,
    pub closed: ClosedBatch,
}

/// Blocks from files that wait for more. Files are read by pages, and a write for each would have cold rewrite its last file each time.
#[derive(Debug)]
pub struct ClosedBatch {
    blocks: Vec<(BlockKey, StoredBlock)>,
    bytes: usize,
    most_bytes: usize,
}

impl ClosedBatch {
    pub fn new(most_bytes: usize) -> Self {
        Self { blocks: Vec::new(), bytes: 0, most_bytes }
    }

    pub fn add(&mut self, blocks: Vec<(BlockKey, Bytes)>, version: Tip) {
        self.bytes += blocks.iter().map(|(_, rows)| rows.len()).sum::<usize>();
        self.blocks.extend(blocks.into_iter().map(|(name, rows)| (name, StoredBlock { version, rows })));
    }

    /// At half, since the next page comes on top.
    pub fn is_full(&self) -> bool {
        self.bytes > self.most_bytes / 2
    }

    pub fn take(&mut self) -> Option<SinkWrite> {
        self.bytes = 0;
        (!self.blocks.is_empty())
            .then(|| SinkWrite { blocks: std::mem::take(&mut self.blocks), ..SinkWrite::default() })
    }
}

impl InFlightWrite {
    /// The next write, chained on the one before.
    pub fn next(&mut self, epoch: Epoch, number: &mut u64) -> Option<SinkWrite> {
        let mut write = self.rest.pop_front()?;
        *number += 1;
        self.after = Tip::new(epoch, *number);
        (write.expect, write.tip) = (self.before, self.after);
        Some(write)
    }
}

/// Cuts blocks into writes of about `most_bytes`. `first` gets the first blocks. The last write gets the removals, and later the record.
/// Patches go first, since the sink may refuse them. All get their version later.
pub fn cut(
    first: SinkWrite,
    names: &BTreeSet<BlockKey>,
    patches: &mut PatchChains,
    blocks: Option<&HashMap<BlockKey, Option<Bytes>>>,
    most_bytes: usize,
) -> VecDeque<SinkWrite> {
    let mut writes = VecDeque::from([first]);
    let (mut whole, mut remove, mut bytes) = (Vec::with_capacity(names.len()), Vec::new(), 0);
    // Gives the index of a write that has room.
    let mut reserve = |writes: &mut VecDeque<SinkWrite>, more: usize| {
        if bytes > 0 && bytes + more > most_bytes {
            writes.push_back(SinkWrite::default());
            bytes = 0;
        }
        bytes += more;
        writes.len() - 1
    };
    for name in names {
        match patches.take_patch(name) {
            Some(patch) => {
                let at = reserve(&mut writes, patch.bytes());
                writes[at].patches.push((name.clone(), patch));
            }
            None => whole.push(name),
        }
    }
    for name in whole {
        match blocks.and_then(|blocks| blocks.get(name)).expect("the input has every block that is needed whole") {
            Some(rows) => {
                let at = reserve(&mut writes, rows.len());
                writes[at].blocks.push((name.clone(), StoredBlock { version: Tip::default(), rows: rows.clone() }));
            }
            None => remove.push(name.clone()),
        }
    }
    writes.back_mut().expect("there is at least one write").remove = remove;
    writes
}
