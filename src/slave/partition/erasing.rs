//! Sees to it that nothing is left of deleted partition keys, and knows when that is so. The part of `partition` that deals with them.
//!
//! Invariant: keys count as erased only when memory, files, sinks, both snapshots and kv's chunks from before the deletion have nothing of
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::block::BlockKey;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, Tip};
use holdfast_tiers::SinkName;
use holdfast_tiers::cold::BlockPlace;

use super::Partition;
use super::file_tasks::{FileTask, StatesFor};
use crate::emission::SinkWriter;
use crate::fold::states::BlockStates;
use crate::state::AggregateState;
use crate::state::erasure::{Erasure, ErasureStage};
use crate::state::undo_log::UndoLogs;

/// How often an erasure asks for a snapshot, at most.
const HURRY_MS: i64 = 3_000;

impl Partition {
    /// Takes what is deleted out of memory, if that is news to the state.
    pub(super) fn notice_deletions(&mut self, now_ms: i64) {
        let AggregateState { deleted_keys, archive, key_index, retractions, receipts, erasure, views, undo, .. } =
            &mut self.state;
        if deleted_keys.len() == self.deleted_keys.len() {
            return;
        }
        deleted_keys.clone_from(&self.deleted_keys);
        archive.erase(&self.catalog, deleted_keys);
        key_index.erase(&self.catalog, deleted_keys);
        retractions.erase(&self.catalog, deleted_keys);
        receipts.erase();
        views.forget_steps();
        if deleted_keys.len() > erasure.keys {
            *undo = UndoLogs::default();
            *erasure = Erasure { keys: deleted_keys.len(), noticed_ms: now_ms, ..Erasure::default() };
        }
        self.note_unknown_change();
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
            let lacks = self.sinks[name as usize].lacks(None);
            lacks.is_some_and(|(_, mut blocks)| {
                !blocks.any(|block| self.deleted_keys.contains(&block.key) && !self.catalog.has_no_owner(block.table))
            })
        };
        let are_told = self.removed_keys().len() >= self.state.erasure.keys;
        // Any emission drops the copies of staged tables, an earlier owner's too, or brings them up to date.
        let written = self.sinks[SinkName::Cold as usize].written();
        let are_copies_clean = !self.state.cluster_version.has_sections()
            || written.is_some_and(|record| record.deleted_keys as usize >= self.deleted_keys.len());
        let is_cold_clean = !self.has_cold || is_clean(SinkName::Cold) && are_copies_clean;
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

    // --- closed days that are not kept ---

    fn has_removals_due(&self) -> bool {
        !self.removal.has_removed(self.state.fold.removals.version())
    }

    /// The deleted keys of which sinks have nothing any more. Only then files may forget them.
    pub(super) fn removed_keys(&self) -> Arc<BTreeSet<Key>> {
        // Not those that the masters have named since: no sink was told of them yet.
        if self.has_removals_due() { Arc::default() } else { self.state.fold.removals.keys().clone() }
    }

    /// Until closed days are read, sinks keep a deleted key's blocks of these days, and have lost the others.
    pub(super) fn half_deleted_keys(&self) -> impl Iterator<Item = Doubt> {
        let keys = self.state.fold.removals.keys();
        let is_half_done = self.has_removals_due() && !keys.is_empty() && !self.state.closed.has_erased(keys.len());
        let tables = self.catalog.metric_tables().iter().filter(move |_| is_half_done);
        tables.map(move |table| Doubt::new(DoubtCode::DeletionWaits, &table.name).only_of(keys.iter()))
    }

    /// Finds closed blocks that are not to be kept, so that sinks remove them.
    pub(super) fn remove_closed(&mut self, now_ms: i64, tasks: &mut Vec<FileTask>) {
        let removals = &self.state.fold.removals;
        if !self.removal.begin(now_ms, removals.version()) {
            return;
        }
        let reader = self.state.closed.reader_of_removed(removals);
        match reader.0.is_empty() {
            true => self.removed_closed(),
            false => tasks.push(FileTask::ReadStates(StatesFor::Removal, reader)),
        }
    }

    pub(super) fn remove_from_sinks(&mut self, states: &BlockStates) {
        let removals = &mut self.state.fold.removals;
        let places = states.blocks.iter().map(|(place, _)| place);
        let removed = places.filter(|(day, key)| removals.remove(states.table, *day, key));
        let name = |(day, key): &BlockPlace| BlockKey { table: states.table, day: *day, key: key.clone() };
        let removed: BTreeSet<BlockKey> = removed.map(name).collect();
        self.state.closed.forget_late(&removed);
        self.sinks.iter_mut().for_each(|sink: &mut SinkWriter| sink.mark_dirty(removed.iter().cloned()));
        self.blocks_version += 1;
    }

    pub(super) fn removed_closed(&mut self) {
        let had_doubts = self.half_deleted_keys().next().is_some();
        if self.removal.finish() {
            self.uncollected |= had_doubts;
            // Nobody knows which blocks of deleted keys are in lost files. So sinks keep nothing of these files.
            self.state.is_rewritten |= !self.state.closed.lost().is_empty() && !self.deleted_keys.is_empty();
            self.uncollected |= self.state.is_rewritten;
            // If a new day has begun meanwhile, sinks still have to remove one more.
            if !self.has_removals_due() {
                let unneeded = self.state.closed.forget_removed(&self.state.fold.removals);
                self.state.replaced.add(unneeded);
            }
        }
    }
}
