//! A partition's chunks in memory, and the head that results from them. Pure.
//!
//! Invariant: the chunks form one chain up to the head's tip; `oldest_previous` tells what has been dropped before
//! them.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_model::batch::Chunk;
use holdfast_model::id::Tip;

use super::{Append, ChunkRead, Head};
use crate::{TierError, check_chain};

const TIER: &str = "kv";

#[derive(Debug, Default)]
pub struct ChunkChain {
    head: Head,
    chunks: VecDeque<StoredChunk>,
    /// The encoded size of all chunks.
    bytes: usize,
}

#[derive(Debug)]
struct StoredChunk {
    id: Tip,
    previous: Tip,
    at_ms: i64,
    bytes: Bytes,
}

impl ChunkChain {
    /// A chain at this head, without chunks.
    pub fn new(head: Head) -> Self {
        Self { head: Head { oldest_previous: head.tip, ..head }, chunks: VecDeque::new(), bytes: 0 }
    }

    pub fn head(&self) -> &Head {
        &self.head
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// When the oldest chunk was made, Unix milliseconds.
    pub fn oldest_ms(&self) -> Option<i64> {
        self.chunks.front().map(|chunk| chunk.at_ms)
    }

    pub fn append(&mut self, append: Append) -> Result<(), TierError> {
        let Append { chunk, offset, applied, forget } = append;
        check_chain(TIER, self.head.tip, chunk.previous, chunk.id)?;
        self.head.tip = chunk.id;
        self.head.offset = offset;
        self.head.applied.forget(&forget);
        self.head.applied.merge_delta(&applied);
        let bytes = Bytes::from(chunk.encode());
        self.bytes += bytes.len();
        self.chunks.push_back(StoredChunk { id: chunk.id, previous: chunk.previous, at_ms: chunk.at_ms, bytes });
        Ok(())
    }

    pub fn chunks(&self, after: Tip, max_bytes: usize) -> Result<ChunkRead, TierError> {
        let after = if after == Tip::default() { self.head.oldest_previous } else { after };
        let Some(from) = self.index_after(after) else { return Ok(ChunkRead::Broken) };
        let mut chunks = Vec::new();
        let mut bytes = 0;
        for stored in self.chunks.iter().skip(from) {
            let chunk = Chunk::decode(&stored.bytes).map_err(|source| TierError::Damaged {
                tier: TIER,
                place: format!("chunk {}", stored.id),
                source,
            })?;
            bytes += chunk.size();
            chunks.push(chunk);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(ChunkRead::Next(chunks))
    }

    /// The index of the chunk that follows `after`, or that it will get; `None` if `after` is not in the chain.
    fn index_after(&self, after: Tip) -> Option<usize> {
        if after == self.head.tip {
            return Some(self.chunks.len());
        }
        let from = self.chunks.partition_point(|chunk| chunk.id <= after);
        self.chunks.get(from).is_some_and(|next| next.previous == after).then_some(from)
    }

    /// Replaces the head by `head` plus the chunks that follow it. If none do, drops all chunks.
    pub fn replace_head(&mut self, head: Head) {
        let Some(from) = self.index_after(head.tip) else {
            *self = Self::new(head);
            return;
        };
        (self.head.offset, self.head.applied) = (head.offset, head.applied);
        for stored in self.chunks.iter().skip(from) {
            let chunk = Chunk::decode(&stored.bytes).expect("the chunk was encoded by this process");
            for batch in &chunk.batches {
                self.head.applied.add(&batch.header.source, batch.header.span, batch.header.seen_ms(chunk.at_ms));
            }
            self.head.offset = chunk.offset().unwrap_or(self.head.offset);
        }
    }

    pub fn drop_oldest(&mut self) {
        if let Some(oldest) = self.chunks.pop_front() {
            self.head.oldest_previous = oldest.id;
            self.bytes -= oldest.bytes.len();
        }
    }

    /// Drops the chunks made before `before_ms`, but none after `through`, and none at all if `through` is not in the
    /// chain.
    pub fn trim(&mut self, through: Tip, before_ms: i64) {
        let Ok(last) = self.chunks.binary_search_by_key(&through, |chunk| chunk.id) else { return };
        let old = self.chunks.iter().take(last + 1).take_while(|chunk| chunk.at_ms < before_ms).count();
        (0..old).for_each(|_| self.drop_oldest());
    }

    /// Undoes the last append, given the head before it. Chunks that were trimmed meanwhile stay trimmed.
    pub fn undo_append(&mut self, before: Head) {
        if let Some(last) = self.chunks.pop_back() {
            self.bytes -= last.bytes.len();
        }
        let oldest_previous = self.head.oldest_previous.min(before.tip);
        self.head = Head { oldest_previous, ..before };
    }
}
