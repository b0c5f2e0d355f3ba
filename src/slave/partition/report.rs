//! A partition's state, for status pages and metrics. The part of `partition` that tells of it.
//!
//! Invariant: reading it changes nothing.

use super::Partition;
use super::events::PartitionReport;
use super::pause::PauseReason;
use super::phase::PartitionPhase;

impl Partition {
    pub fn report(&self) -> PartitionReport {
        let [hot, cache, cold] = &self.sinks;
        let building = self.building();
        let mut quality = self.quality_statement();
        // That a metric is new, or keeps only some days, is no trouble.
        quality.missing.retain(|missing| !building.contains_key(&missing.table) && missing.is_trouble());
        let paused = self.pause().and_then(PauseReason::trouble).map(str::to_owned);
        PartitionReport {
            partition: self.id,
            epoch: self.epoch,
            standing: self.phase.clone(),
            tip: self.cursor.last(),
            behind: self.cursor.is_behind() || self.phase != PartitionPhase::Counting,
            rows_applied: self.state.rows,
            groups: self.state.fold.groups(),
            metric_rows: self.state.fold.rows(),
            state_bytes: self.state.bytes(),
            sources: self.state.applied.len(),
            gaps: self.state.ledger.gaps(&self.state.applied).len(),
            as_of_ms: self.watermarks.as_of_ms(),
            hot: hot.report(),
            cache: cache.report(),
            cold: cold.report(),
            last_snapshot_ms: self.snapshots.last_ms(),
            kv_trouble: self.kv_error.clone(),
            trouble: self.unreadable_trouble().or(paused).or_else(|| self.metric_trouble()),
            erased_keys: if self.has_erased() { self.known_deletions } else { 0 },
            lacks: self.withheld_reason().cloned(),
            inexact: quality.worst_gap(),
            is_saved: self.snapshots.saved().is_some(),
            stands_in: self.stand_in.as_ref().is_some_and(|stand_in| stand_in.is_open),
            building,
        }
    }
}
