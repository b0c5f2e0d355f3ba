//! Keeps a query's aggregates over a merchant's rows in each large segment. Files never change, so the query's next run aggregates only
//! the segments that are new, or have lost rows. Pure.
//!
//! Invariant: aggregates are used only for the same query, the same rows of the same segment, and the same numberings.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use xxhash_rust::xxh3::Xxh3;

use super::cache::{EntryKey, RowsCacheLease, SegmentPart};
use super::segment::ArchiveSegment;
use crate::engine::PartialGroups;

/// The rows of one scan.
#[derive(Default)]
pub struct ScannedRows {
    pub batches: Vec<RecordBatch>,
    /// Their rows are in no batch.
    pub pieces: Vec<SegmentPiece>,
}

pub enum SegmentPiece {
    Known(Arc<PartialGroups>),
    /// The rows, and the place for their aggregates.
    New(RecordBatch, PieceSlot),
}

pub struct PieceSlot {
    cache: RowsCacheLease,
    entry: EntryKey,
    digest: u128,
}

struct KeptPiece {
    digest: u128,
    groups: Arc<PartialGroups>,
}

impl ScannedRows {
    pub fn bytes(&self) -> usize {
        let batches = self.batches.iter().map(RecordBatch::get_array_memory_size);
        batches.chain(self.pieces.iter().map(SegmentPiece::bytes)).sum()
    }
}

impl SegmentPiece {
    pub fn bytes(&self) -> usize {
        match self {
            Self::Known(groups) => groups.bytes(),
            Self::New(rows, _) => rows.get_array_memory_size(),
        }
    }
}

impl PieceSlot {
    /// `ids`: of the query, and of its numberings. `first_row`: the merchant's, whether it is live or not.
    pub(super) fn new(segment: &ArchiveSegment, ids: &[u64], first_row: u32, live: &UInt32Array) -> Self {
        let mut hasher = Xxh3::new();
        hasher.update(&first_row.to_le_bytes());
        ids.iter().for_each(|id| hasher.update(&id.to_le_bytes()));
        // Each scan lists its archive's entries, so queries that never come again must not pile up.
        let entry = segment.entry(SegmentPart::Piece { slot: hasher.digest() as u8 });
        hasher.update(live.values().inner());
        Self { cache: segment.cache().clone(), entry, digest: hasher.digest128() }
    }

    pub(super) fn known(&self) -> Option<Arc<PartialGroups>> {
        let kept = self.cache.get::<KeptPiece>(self.entry)?;
        (kept.digest == self.digest).then(|| kept.groups.clone())
    }

    pub fn keep(self, groups: Arc<PartialGroups>) {
        let bytes = groups.bytes();
        self.cache.insert(self.entry, Arc::new(KeptPiece { digest: self.digest, groups }), bytes);
    }
}
