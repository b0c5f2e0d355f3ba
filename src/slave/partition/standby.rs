//! A warm standby: does ahead of time what a new owner does first. It decodes the owner's snapshot, and counts the chunks after it. Pure.
//!
//! Invariant: a standby writes nothing and answers nothing. A new owner reads the snapshot as always, and goes on with the standby's state
//! only if that came from the same bytes and definitions. So it is in a state that a cold start could have reached, too.

use std::sync::Arc;

use holdfast_model::batch::Chunk;
use holdfast_model::id::{Epoch, Tip};
use holdfast_tiers::kv::Snapshot;

use super::Partition;
use super::chunk_cursor::ChunkOrder;
use super::phase::{Baseline, PartitionPhase};
use super::snapshot::SinkCheckpoints;
use crate::key_index::LookupFor;
use crate::key_index::latest_rows::{FoundRows, WantedRows};
use crate::key_index::row_key::hash;

#[derive(Debug)]
pub struct WarmStandby {
    /// It gets no `step`.
    inner: Partition,
    /// `None`: there was no snapshot.
    origin: Option<(Epoch, u128)>,
    checkpoints: SinkCheckpoints,
}

fn origin(snapshot: Option<&Snapshot>) -> Option<(Epoch, u128)> {
    snapshot.map(|snapshot| (snapshot.epoch, hash(&snapshot.state)))
}

impl WarmStandby {
    /// `new`: as an owner would be made. `None`: the snapshot is of no use, or may have something of a deleted key.
    pub fn new(now_ms: i64, mut new: Partition, snapshot: Option<&Snapshot>) -> Option<Self> {
        let checkpoints = snapshot.map(|snapshot| new.restore(snapshot)).unwrap_or_default();
        new.sinks.iter_mut().zip(&checkpoints).for_each(|(sink, checkpoint)| sink.resume_from(checkpoint.clone()));
        new.notice_deletions(now_ms);
        new.phase = PartitionPhase::CatchingUp { until: Tip::default(), baseline: Baseline::default() };
        let is_of_use = new.kv_error.is_none() && new.loss.is_none() && new.has_erased();
        is_of_use.then(|| Self { inner: new, origin: origin(snapshot), checkpoints })
    }

    /// Would this owner count as the standby does?
    pub fn suits(&self, owner: &Partition) -> bool {
        Arc::ptr_eq(&self.inner.catalog, &owner.catalog)
            && self.inner.tables_since == owner.tables_since
            && self.inner.deleted_keys == owner.deleted_keys
    }

    pub fn bytes(&self) -> usize {
        self.inner.state.bytes()
    }

    /// The last chunk counted. `None`: it counts no more until the next snapshot, since an owner would have to write files first.
    pub fn position(&self) -> Option<Tip> {
        (self.inner.phase.counts() && self.inner.pause().is_none()).then(|| self.inner.cursor.last())
    }

    /// Counts the chunks that follow its position. Gives the keys to look up before it can go on.
    pub fn follow(&mut self, now_ms: i64, chunks: &[Chunk]) -> Option<WantedRows> {
        for (at, chunk) in chunks.iter().enumerate() {
            let is_next = self.inner.cursor.order_of(chunk.previous, chunk.id) == ChunkOrder::Next;
            if is_next && self.position().is_some() && !self.inner.count(now_ms, chunk) {
                return Some(self.inner.unread_rows(&chunks[at..]));
            }
        }
        self.inner.state.key_index.forget_read();
        None
    }

    /// False: the lookup has failed. A standby defers no rows, but waits.
    pub fn on_rows_found(&mut self, now_ms: i64, wanted: WantedRows, found: &FoundRows) -> bool {
        if found.errors.is_empty() {
            let wanted = self.inner.state.key_index.begin_lookup(wanted, LookupFor::Chunks);
            self.inner.on_rows_found(now_ms, &wanted, found);
        }
        found.errors.is_empty()
    }

    /// In place of `restore`. `None`: it does not suit the owner, or started from another snapshot.
    pub(super) fn promote(self, owner: &mut Partition, found: Option<&Snapshot>) -> Option<SinkCheckpoints> {
        let is_of_use = self.suits(owner) && self.inner.phase.counts();
        if !is_of_use || owner.stand_in.is_some() || self.origin != origin(found) {
            return None;
        }
        let WarmStandby { inner, checkpoints, .. } = self;
        (owner.state, owner.cursor, owner.watermarks) = (inner.state, inner.cursor, inner.watermarks);
        (owner.mq_offset, owner.snapshots, owner.unsaved_ms) = (inner.mq_offset, inner.snapshots, inner.unsaved_ms);
        owner.first_rows = inner.first_rows;
        owner.blocks_version += 1;
        owner.uncollected = true;
        if found.is_some() {
            owner.phase.snapshot_restored();
        }
        Some(checkpoints)
    }
}
