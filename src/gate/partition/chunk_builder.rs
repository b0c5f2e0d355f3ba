//! A chunk that is being filled. Pure.
//!
//! Invariant: each batch in it has something that `Applied` did not cover before, or is the note of a request that is skipped. A chunk
//! ends at its limits, except for a single batch that exceeds them.

use std::collections::BTreeSet;

use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::batch::{Batch, BatchTime};
use holdfast_model::id::SourceId;
use holdfast_model::position::{Position, Span};
use holdfast_model::request_rows::RequestRows;
use holdfast_tiers::mq::Offset;

use super::committer::CommitterLimits;

/// The batches of the next chunk, and their sources.
#[derive(Debug, Default)]
pub struct ChunkBuilder {
    pub batches: Vec<Batch>,
    pub sources: BTreeSet<SourceId>,
    rows: u64,
    bytes: usize,
}

impl ChunkBuilder {
    /// Adds a batch, to `applied` too, unless that covers all of it already. `false`: there is no room for the batch.
    pub fn add(&mut self, applied: &mut Applied, batch: &Batch, limits: &CommitterLimits, now_ms: i64) -> bool {
        let header = &batch.header;
        if applied.admit(&header.source, header.span) == NewPart::None {
            // Only the owner knows whether the key was counted with these rows (design I2).
            self.batches.extend(RequestRows::of_batch(batch).map(|rows| rows.into_note(header.schema)));
            return true;
        }
        let (rows, bytes) = (self.rows + u64::from(header.rows), self.bytes + batch.size());
        if !self.batches.is_empty() && (rows > limits.chunk_rows || bytes > limits.chunk_bytes) {
            return false;
        }
        applied.add(&header.source, header.span, header.seen_ms(now_ms));
        self.sources.insert(header.source.clone());
        (self.rows, self.bytes) = (rows, bytes);
        self.batches.push(batch.clone());
        true
    }
}

/// The entry that says which offsets of mq a chunk stands for. With a watermark, every batch that mq had at that time is in this chunk
/// or an earlier one.
pub fn mq_offsets(from: Offset, to: Offset, time: BatchTime) -> Batch {
    let span = Span::new(Position(from.into()), Position(to.into()));
    Batch::without_rows(SourceId::mq(), span, time)
}
