//! Sees to it that nothing is left of deleted partition keys, and knows when that is so. The part of `partition` that deals with them.
//!
//! Invariant: keys count as erased only when memory, files, sinks, both snapshots and kv's chunks from before the deletion have nothing of
//! them.

use serde::{Deserialize, Serialize};

use super::Partition;
use super::aggregate_state::AggregateState;
use crate::model::id::Tip;
use crate::tiers::SinkName;

/// How often an erasure looks whether it can go on.
const POLL_MS: i64 = 250;
/// How often it asks for a snapshot, at most.
const HURRY_MS: i64 = 3_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// So many of the partition's keys are deleted, and since when that is known here, Unix milliseconds.
    keys: usize,
    noticed_ms: i64,
    /// A new owner goes through the stages again.
    #[serde(skip)]
    stage: ErasureStage,
    is_done: bool,
    #[serde(skip)]
    polled_ms: i64,
    #[serde(skip)]
    hurried_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ErasureStage {
    /// Files are written again, and sinks remove blocks.
    #[default]
    Cleaning,
    /// All that counts is clean since then, Unix milliseconds, when the chunks up to `last` were counted. Waits for a later snapshot, and
    /// then for the removal of replaced files and of chunks.
    Saving { since_ms: i64, last: Tip, is_trimmed: bool },
}

impl Erasure {
    pub fn is_pending(&self) -> bool {
        self.keys > 0 && !self.is_done
    }

    pub fn wake_ms(&self) -> Option<i64> {
        self.is_pending().then(|| self.polled_ms.saturating_add(POLL_MS))
    }

    /// kv has dropped its chunks up to `through` that were made before this time.
    pub fn on_trimmed(&mut self, through: Tip, before_ms: i64) {
        if let ErasureStage::Saving { last, is_trimmed, .. } = &mut self.stage {
            *is_trimmed |= through >= *last && before_ms > self.noticed_ms;
        }
    }
}

impl Partition {
    /// Takes what is deleted out of memory, if that is news to the state.
    pub(super) fn notice_deletions(&mut self, now_ms: i64) {
        let AggregateState { deleted_keys, archive, key_index, receipts, erasure, .. } = &mut self.state;
        if deleted_keys.len() == self.deleted_keys.len() {
            return;
        }
        deleted_keys.clone_from(&self.deleted_keys);
        archive.erase(&self.catalog, deleted_keys);
        key_index.erase(&self.catalog, deleted_keys);
        receipts.erase();
        if deleted_keys.len() > erasure.keys {
            *erasure = Erasure { keys: deleted_keys.len(), noticed_ms: now_ms, ..Erasure::default() };
        }
    }

    /// Is nothing left of the deleted keys?
    pub(super) fn has_erased(&self) -> bool {
        let erasure = &self.state.erasure;
        self.deleted_keys.is_empty() || erasure.keys >= self.deleted_keys.len() && erasure.is_done
    }

    pub(super) fn keep_erasing(&mut self, now_ms: i64) {
        if !self.phase.counts() || self.state.erasure.wake_ms().is_none_or(|wake_ms| wake_ms > now_ms) {
            return;
        }
        self.state.erasure.polled_ms = now_ms;
        let needs_snapshot = match self.state.erasure.stage {
            ErasureStage::Cleaning => {
                if self.are_sinks_clean() && self.are_files_clean() {
                    let last = self.chunk_position().last;
                    let is_trimmed = last == Tip::default();
                    self.state.erasure.stage = ErasureStage::Saving { since_ms: now_ms, last, is_trimmed };
                }
                // Orphans are looked for after a copy.
                self.has_cold && self.may_find_orphans()
            }
            ErasureStage::Saving { since_ms, is_trimmed, .. } => {
                let saved_ms = if self.has_cold { self.snapshots.kept_ms() } else { self.snapshots.last_ms() };
                let has_files = self.has_cold && self.state.replaced.has_any_of(since_ms);
                if is_trimmed && saved_ms > Some(since_ms) && !has_files {
                    self.state.erasure.is_done = true;
                    self.snapshots.state_changed();
                }
                saved_ms <= Some(since_ms)
            }
        };
        if needs_snapshot && now_ms >= self.state.erasure.hurried_ms.saturating_add(HURRY_MS) {
            self.state.erasure.hurried_ms = now_ms;
            self.snapshots.hurry();
        }
    }

    /// Lets cold be written to before its time, if it is not.
    fn are_sinks_clean(&mut self) -> bool {
        self.collect();
        let is_clean = |name: SinkName| {
            let lacks = self.sinks[name as usize].lacks();
            lacks.is_some_and(|(_, mut blocks)| {
                !blocks.any(|block| self.deleted_keys.contains(&block.key) && !self.catalog.has_no_owner(block.table))
            })
        };
        let are_told = self.removed_keys().len() >= self.state.erasure.keys;
        let is_cold_clean = !self.has_cold || is_clean(SinkName::Cold);
        let are_clean = are_told && is_cold_clean && is_clean(SinkName::Hot) && is_clean(SinkName::Cache);
        if !is_cold_clean {
            self.sinks[SinkName::Cold as usize].hurry();
        }
        are_clean
    }

    fn are_files_clean(&self) -> bool {
        let AggregateState { archive, key_index, closed, erasure, .. } = &self.state;
        (self.knows_orphans || !self.has_cold)
            && archive.has_erased()
            && key_index.has_erased(erasure.keys)
            && closed.has_erased(erasure.keys)
    }
}
