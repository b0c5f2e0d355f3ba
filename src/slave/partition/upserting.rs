//! Counts upserts. Chunks wait while the latest rows of their keys are looked up. The part of `partition` that deals with
//! them.
//!
//! Invariant: chunks are counted in the order of kv's chain. They wait for one lookup of each key: a row whose lookup fails is deferred, and
//! its chunk goes on (design I12). What waits is bounded; kv has the rest.

use std::sync::Arc;

use holdfast_model::batch::Chunk;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::ChunkRead;

use super::Partition;
use super::events::Effect;
use super::file_tasks::FileTask;
use crate::emission::SinkWriter;
use crate::key_index::latest_rows::{FoundRows, WantedRows};
use crate::key_index::{LookupFor, UpsertBatch};

/// Keys that are looked up at once, approximately.
const WANTED_KEYS: usize = 1 << 14;

/// Chunks that wait for the latest rows of their keys.
#[derive(Debug)]
pub struct WaitingChunks {
    chunks: Vec<Chunk>,
    /// They are the answer to a read of kv. It counts as under way until they are counted.
    were_read: bool,
}

impl WaitingChunks {
    /// Takes one more chunk if it follows the others.
    pub fn take(&mut self, chunk: &Chunk, most_bytes: usize) -> bool {
        let bytes: usize = self.chunks.iter().map(Chunk::size).sum();
        let fits = self.chunks.last().is_some_and(|last| last.id == chunk.previous) && bytes < most_bytes;
        if fits {
            self.chunks.push(chunk.clone());
        }
        fits
    }
}

impl Partition {
    /// For each batch of a chunk its keys, if its rows replace others; `None`: some of those must be looked up first.
    pub(super) fn prepare_upserts(&self, chunk: &Chunk) -> Option<Vec<Option<UpsertBatch>>> {
        let mut wanted = WantedRows::default();
        let prepare =
            |it| Some(self.state.upsert_batch(&self.catalog, it, &mut wanted)).filter(|_| wanted.blocks.is_empty());
        chunk.batches.iter().map(prepare).collect()
    }

    /// The latest rows that these chunks need, of one table.
    pub(super) fn unread_rows(&self, chunks: &[Chunk]) -> WantedRows {
        let mut wanted = WantedRows::default();
        for batch in chunks.iter().flat_map(|chunk| &chunk.batches) {
            if wanted.blocks.is_empty() {
                wanted.table = batch.header.table.clone();
            }
            if wanted.blocks.values().map(|block| block.keys.len()).sum::<usize>() > WANTED_KEYS {
                break;
            }
            if batch.header.table == wanted.table {
                self.state.upsert_batch(&self.catalog, batch, &mut wanted);
            }
        }
        wanted
    }

    pub(super) fn wait_for_rows(&mut self, now_ms: i64, chunks: Vec<Chunk>, were_read: bool) {
        if let Some(before) = self.waiting.replace(WaitingChunks { chunks, were_read }) {
            // kv has them.
            before.chunks.last().into_iter().for_each(|last| self.cursor.observe_tip(now_ms, last.id));
        }
    }

    pub(super) fn key_index_wake_ms(&self) -> Option<i64> {
        let index = &self.state.key_index;
        let runs_ms = index.wake_ms(self.settings.archive_memory.bytes(), self.deleted_keys.len());
        let chunks_ms = index.lookup_ms().filter(|_| self.waiting.is_some());
        runs_ms.into_iter().chain(chunks_ms).chain(index.deferred_wake_ms().filter(|_| self.has_room_for_rows())).min()
    }

    /// Begins the next lookup: for chunks that wait, or else for deferred rows.
    pub(super) fn look_up_keys(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        while self.state.key_index.lookup_ms().is_some_and(|lookup_ms| lookup_ms <= now_ms) {
            let (wanted, purpose) = match &self.waiting {
                Some(waiting) => (self.unread_rows(&waiting.chunks), LookupFor::Chunks),
                None => {
                    self.state.key_index.forget_read();
                    let is_due = self.state.key_index.deferred_wake_ms().is_some_and(|wake_ms| wake_ms <= now_ms);
                    let is_due = is_due && self.phase.counts() && self.has_room_for_rows();
                    match is_due.then(|| self.state.key_index.next_deferred(&self.catalog)).flatten() {
                        Some(wanted) => (wanted, LookupFor::DeferredRows),
                        None => break,
                    }
                }
            };
            match wanted.blocks.is_empty() {
                true => self.go_on_upserting(now_ms, &wanted.table, purpose),
                false => {
                    effects.push(Effect::File(FileTask::FindRows(self.state.key_index.begin_lookup(wanted, purpose))))
                }
            }
        }
        self.rewrite_after_deferring();
    }

    pub(super) fn on_rows_found(&mut self, now_ms: i64, wanted: &Arc<WantedRows>, found: &FoundRows) {
        let Some(table) = self.catalog.tables().iter().find(|table| table.name == wanted.table) else { return };
        if let Some(purpose) = self.state.key_index.on_found(now_ms, table, (wanted, found), self.settings.retry) {
            self.go_on_upserting(now_ms, &wanted.table, purpose);
        }
        if !found.indexes.is_empty() {
            self.state.key_index.limit_indexes(self.settings.key_filter_memory.bytes());
        }
    }

    /// All is looked up that can be.
    fn go_on_upserting(&mut self, now_ms: i64, table: &str, purpose: LookupFor) {
        if purpose == LookupFor::Chunks {
            return match self.waiting.take() {
                Some(WaitingChunks { chunks, were_read: true }) => self.on_chunks(now_ms, Ok(ChunkRead::Next(chunks))),
                Some(WaitingChunks { chunks, .. }) => chunks.iter().for_each(|chunk| self.on_push(now_ms, chunk)),
                None => {}
            };
        }
        let table = self.catalog.tables().iter().find(|known| *known.name == *table).filter(|_| self.phase.counts());
        if let Some(upsert) = table.and_then(|it| self.state.key_index.take_deferred(now_ms, it, self.settings.retry)) {
            if upsert.unread.len() < upsert.rows.num_rows() {
                self.uncollected = true;
                self.snapshots.state_changed();
            }
            self.state.replace_rows(upsert, self.has_inherited_sink());
            self.rewrite_after_deferring();
        }
    }

    /// An earlier owner may have counted rows one by one that were deferred here, and shown blocks that their sum does not change.
    fn rewrite_after_deferring(&mut self) {
        let are_sinks_ours = self.sinks.iter().all(SinkWriter::has_written);
        self.state.is_rewritten |= self.state.key_index.has_ended_doubtful_deferral(are_sinks_ours);
    }

    /// Drops the chunks that wait, since kv's chain is another one now.
    pub(super) fn drop_waiting(&mut self, now_ms: i64) {
        if self.waiting.take().is_some_and(|waiting| waiting.were_read) {
            let reason = "it was switched".into();
            self.on_chunks(now_ms, Err(TierError::Unavailable { tier: "kv", reason }));
        }
    }
}
