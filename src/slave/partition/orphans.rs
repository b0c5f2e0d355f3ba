//! Finds files that no snapshot names, because their owner ended before it saved one. The part of `partition` that deals with them.
//!
//! Invariant: only files of earlier owners count as orphans, and they go as replaced files do: after a grace period, once kv and the copy
//! have a later snapshot of this owner.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Partition;
use super::aggregate_state::AggregateState;
use super::events::Effect;
use crate::model::gap_note::GapReason;
use crate::slave::file_names::made_by;
use crate::tiers::TierError;

impl Partition {
    /// Each owner looks once, after its first copy: earlier owners have ended by then, and the store works.
    pub(super) fn on_snapshot_copied(&mut self, made_ms: Option<i64>, effects: &mut Vec<Effect>) {
        self.snapshots.copied(made_ms);
        if made_ms.is_some() && !self.knows_orphans && self.phase.counts() && !self.lacks_changes() {
            effects.push(Effect::ListFiles);
        }
    }

    /// Then files that it does not name may be all that is left of them.
    fn lacks_changes(&self) -> bool {
        let gaps = self.state.ledger.gaps(&self.state.applied);
        let mut reasons = gaps.into_iter().map(|gap| gap.note.map(|note| note.reason));
        let has_gap = reasons.any(|reason| !matches!(reason, Some(GapReason::Rejected | GapReason::Unreadable)));
        has_gap || self.withheld_reason().is_some() || self.kv_deficit_spans() + self.sink_deficit_spans() > 0
    }

    pub(super) fn on_files_listed(&mut self, listed: Result<Vec<Arc<str>>, TierError>) {
        let Ok(mut orphans) = listed else { return };
        let AggregateState { archive, upserts, closed, .. } = &self.state;
        let known: BTreeSet<_> = archive.known_files().chain(upserts.files()).chain(closed.files()).collect();
        orphans.retain(|name| made_by(name).is_some_and(|epoch| epoch < self.epoch) && !known.contains(name));
        self.knows_orphans = true;
        if !orphans.is_empty() {
            self.state.archive.drop_files(orphans);
            self.snapshots.state_changed();
        }
    }
}
