//! Saves a partition's state in kv, or in the stand-in that takes its place, starts a new owner from it, and tells kv which chunks may go.
//! The part of `partition` that deals with snapshots.
//!
//! Invariant: the snapshot of a state that is withheld permanently says so. kv trims no chunk that is in no snapshot.

use holdfast_model::block::MetricTableId;
use holdfast_model::first_rows::FirstRows;
use holdfast_model::id::{Epoch, Tip};
use holdfast_tiers::TierError;
use holdfast_tiers::kv::Snapshot;
use holdfast_tiers::kv::seeded;
use holdfast_tiers::mq::Offset;

use super::Partition;
use super::events::{Effect, SnapshotCopy};
use super::loss::Loss;
use super::phase::PartitionPhase;
use super::reconciliation::Reconciliation;
use super::snapshot::{self, ChunkPosition, SinkCheckpoints};
use super::snapshot_schedule::CountedUntil;
use crate::emission::SinkWriter;

/// So long a backup waits for captured tables. A source that stands still must not keep other rows from it.
const SOURCES_WAIT_MS: i64 = 10_000;
/// The first snapshot is early by so many turns. A turn is less than a tenth of the interval.
const FIRST_TURNS: i64 = 8;

impl Partition {
    /// Gives the `as_of` of this owner's copy in cold storage, if that has all rows that were acknowledged by `after_ms`. Otherwise
    /// the next step begins such a copy if it can, and the error says what is waited for.
    pub fn copy_for_backup(&mut self, now_ms: i64, after_ms: i64) -> Result<i64, String> {
        let has_all = |counted: &CountedUntil| {
            counted.as_of_ms >= after_ms
                || counted.pushed_ms >= after_ms && now_ms >= after_ms.saturating_add(SOURCES_WAIT_MS)
        };
        if let Some(reason) = self.withheld_reason() {
            return Err(format!("its state lacks too much: {reason}"));
        }
        if let Some(copy) = self.snapshots.in_copy().filter(has_all) {
            return Ok(copy.as_of_ms);
        }
        if !self.may_save() || !has_all(&self.counted_until()) {
            return Err("its owner has not counted all rows that were acknowledged".into());
        }
        self.snapshots.hurry();
        Err("cold storage has not taken its state and files".into())
    }

    /// Up to where mq may be trimmed: kv can be lost, and then the copy and mq must have everything (design I14). If the copy is
    /// behind, the next step begins another.
    pub fn limit_trim(&mut self, wanted: Offset) -> Offset {
        // No copy would ever come.
        if !self.has_cold || self.has_permanent_loss() {
            return wanted;
        }
        let copied = self.snapshots.in_copy().map_or(0, |copy| copy.mq_offset);
        if copied < wanted.min(self.mq_offset) {
            self.snapshots.hurry();
        }
        wanted.min(copied)
    }

    fn counted_until(&self) -> CountedUntil {
        CountedUntil {
            pushed_ms: self.watermarks.pushed_until_ms(),
            as_of_ms: self.watermarks.as_of_ms(),
            mq_offset: self.mq_offset,
        }
    }

    pub(super) fn save(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let is_stopping = self.phase == PartitionPhase::Stopping;
        let position = self.chunk_position();
        if !self.may_save() {
            return;
        }
        let interval_ms = self.settings.snapshot_interval.as_i64();
        // Partitions that start together would save together for ever: counting would stand still, and memory hold all snapshots at once.
        let first_ms = interval_ms - self.turn_ms() * FIRST_TURNS;
        self.snapshots.schedule_first(now_ms, self.unsaved_ms.unwrap_or(now_ms), first_ms, self.turn_ms());
        if self.trim_wake_ms().is_some_and(|wake_ms| wake_ms <= now_ms) {
            self.trim(now_ms, effects);
        }
        if now_ms < self.no_snapshot_before_ms() || !self.snapshots.is_due(now_ms, position, is_stopping) {
            return;
        }
        self.prune_requests(now_ms);
        self.state.retractions.limit_memory();
        // The checkpoints must name all blocks that changed up to here.
        self.collect();
        let checkpoints = match &self.loss {
            Some(Loss::Permanent { reason, .. }) => Err(reason.clone()),
            _ => Ok(self.sinks.each_ref().map(SinkWriter::checkpoint)),
        };
        let number = self.file_names.next_number();
        let state = snapshot::encode(&self.catalog, (number, position), checkpoints, &self.watermarks, &self.state);
        self.snapshots.started(now_ms, position, state.len(), is_stopping);
        let snapshot = Snapshot { epoch: self.epoch, state };
        // A copy of an earlier state is better than one of a state that lacks too much.
        if !self.has_permanent_loss() && self.snapshots.begin_copy(now_ms, self.settings.cold_interval, is_stopping) {
            self.snapshots.copy_has(self.counted_until());
            let row_files = self.state.archive.files().iter().map(|file| file.name.clone()).collect();
            let seed = self.settings.is_kv_volatile.then(|| self.state.applied.clone());
            effects.push(Effect::CopySnapshot(SnapshotCopy {
                made_ms: now_ms,
                snapshot: snapshot.clone(),
                row_files,
                seed,
            }));
        }
        effects.push(Effect::PutSnapshot(snapshot));
    }

    /// The snapshot that kv has may be better than this state. An owner that stops before that is known saves all the same: kv may have
    /// come back empty.
    pub(super) fn may_save(&self) -> bool {
        let is_unverified = matches!(self.reconciliation, Reconciliation::Unverified);
        // A snapshot would make it permanent that the state is withheld.
        let may_recover = !self.has_permanent_loss() && self.withheld_by_kv().is_some();
        self.phase.emits()
            && !may_recover
            && !self.is_comparing()
            && (!is_unverified || self.phase == PartitionPhase::Stopping)
    }

    /// Lets kv trim chunks that are in the last snapshot.
    fn trim(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if let Some(saved) = self.snapshots.saved() {
            let before_ms = self.retention.trim(now_ms, self.settings.snapshot_interval.as_i64());
            effects.push(Effect::Trim { through: saved.last, before_ms });
        }
    }

    /// When a snapshot or a trim is due, Unix milliseconds.
    pub(super) fn saving_wake_ms(&self) -> Option<i64> {
        let save_ms = self.snapshots.wake_ms(self.chunk_position());
        let save_ms = save_ms.map(|wake_ms| wake_ms.max(self.no_snapshot_before_ms()));
        save_ms.into_iter().chain(self.trim_wake_ms()).min()
    }

    /// `None`: there is no snapshot.
    fn trim_wake_ms(&self) -> Option<i64> {
        let has_any = self.snapshots.saved().is_some_and(|saved| saved.last != Tip::default());
        has_any.then(|| self.retention.wake_ms())
    }

    pub(super) fn chunk_position(&self) -> ChunkPosition {
        let last = self.stand_in.as_ref().map_or(self.cursor.last(), |stand_in| stand_in.kv_last);
        ChunkPosition { last, highest_counted: self.cursor.highest_counted() }
    }

    /// Starts from this snapshot; gives the sink checkpoints that it was saved with.
    pub(super) fn restore(&mut self, found: &Snapshot) -> SinkCheckpoints {
        match snapshot::decode(&self.catalog, &found.state) {
            Ok((position, checkpoints, watermarks, state)) => {
                self.loss = checkpoints.as_ref().err().cloned().map(Loss::permanent);
                self.cursor.resume(position.last, position.highest_counted);
                if let Some(stand_in) = &mut self.stand_in {
                    stand_in.kv_last = position.last;
                }
                self.phase.snapshot_restored();
                self.mq_offset = seeded::next_offset(&state.applied);
                self.watermarks.resume(&watermarks);
                self.first_rows =
                    FirstRows::of_state(&state.applied, state.keys_pruned_ms > i64::MIN).filter(|_| state.rows > 0);
                self.state = state;
                // No earlier record speaks of this state.
                self.blocks_version += 1;
                // New metrics have counted some rows already.
                self.uncollected = true;
                self.snapshots.restored(position, found.state.len());
                // A snapshot of an earlier release is replaced soon, also if no chunk follows.
                self.snapshots.state_changed();
                let dropped = self.missed_drops(found.epoch);
                // Operators drop and redefine a metric to get back the days that keep_days has removed.
                for table in &dropped {
                    if self.state.fold.removals.removed().contains_key(table) {
                        self.state.compute_again(&self.catalog, *table);
                    }
                }
                checkpoints.ok().filter(|_| dropped.is_empty()).unwrap_or_default()
            }
            // Not fatal: if kv still has all chunks, they give the same state.
            Err(error) => {
                self.kv_error = Some(error.to_string());
                self.snapshot_fault = Some(error.to_string());
                self.phase.snapshot_unusable();
                SinkCheckpoints::default()
            }
        }
    }

    /// Tables of this owner's snapshot that were dropped and defined again since. Their blocks in sinks count no more.
    fn missed_drops(&self, saved_by: Epoch) -> Vec<MetricTableId> {
        let later = self.tables_since.iter().filter(|(_, since)| **since > saved_by).map(|(table, _)| *table);
        later.filter(|table| self.catalog.is_in_force(*table) && !self.state.unpublished.contains(table)).collect()
    }

    fn prune_requests(&mut self, now_ms: i64) {
        let before_ms = match self.is_clock_confirmed {
            true => now_ms.saturating_sub(self.settings.remember_requests.as_i64()),
            false => i64::MIN,
        };
        for source in self.state.forget_requests(before_ms, self.settings.remember_requests_most) {
            self.sinks.iter_mut().for_each(|sink| sink.forget(&source));
        }
    }

    pub(super) fn on_snapshot_put(&mut self, now_ms: i64, result: Result<(), TierError>, effects: &mut Vec<Effect>) {
        match result {
            Ok(()) => {
                (self.kv_error, self.snapshot_fault) = (None, None);
                if self.snapshots.succeeded(now_ms, self.settings.snapshot_interval.as_i64()) {
                    self.trim(now_ms, effects);
                }
            }
            Err(TierError::Fenced { found, .. }) => self.phase.fence(found.to_string()),
            Err(error) => {
                self.kv_error = Some(error.to_string());
                self.snapshots.failed(now_ms);
            }
        }
    }
}
