//! Compares this owner's state with kv's chain of chunks, which may have had more: an earlier owner counted it and trimmed the chain, or kv
//! lost writes and went on with others. The part of `partition` that deals with it.
//!
//! Invariant: until that is clear nothing is emitted, and kv's snapshot is not replaced. The snapshot is taken if it has what is missing
//! here, and if kv's chain has had everything that is counted here. Else it is replayed or declared missing (design I1, I4).

use holdfast_model::applied::Applied;
use holdfast_model::batch::Chunk;
use holdfast_model::gap_note::{GapNote, GapReason};
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::Span;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::{Head, Snapshot};

use super::loss::{Loss, is_most};
use super::phase::PartitionPhase;
use super::{KvRead, Partition, snapshot};
use crate::emission::SinkWriter;
use crate::state::deficit::{Deficit, KvChain, NextStep};

/// The ledger remembers so many times more lost spans than a record names: each request that kv alone had is one.
const TIMES_NAMED: usize = 32;

/// This owner's state, compared with kv's chain.
#[derive(Debug)]
pub enum Reconciliation {
    /// All that the chain has had is counted, will be read, or is declared missing.
    Complete,
    /// kv's head was not read since a stand-in took kv's place or kv lost writes.
    Unverified,
    /// The chain has had more.
    Behind(Box<Deficit<KvChain>>),
}

impl Partition {
    /// Has the previous owner saved a newer snapshot, and trimmed the chain by it, while this one caught up? Then this one starts from
    /// that.
    pub(super) fn is_outrun(&self, oldest_previous: Tip) -> bool {
        self.phase.may_load_again() && self.stand_in.is_none() && oldest_previous > self.cursor.highest_counted()
    }

    /// Chunks up to `oldest_previous` are trimmed. A state that has not counted them all cannot get them any more.
    pub(super) fn check_prefix(&mut self, now_ms: i64, oldest_previous: Tip) {
        let counted = self.cursor.highest_counted();
        if oldest_previous > counted && !self.has_permanent_loss() {
            self.kv_error = None;
            let cause = self.snapshot_fault.take().map(|error| format!(" ({error})")).unwrap_or_default();
            let reason =
                format!("kv holds no chunks up to {oldest_previous}, and no state goes beyond {counted}{cause}");
            let no_snapshot_before_ms = now_ms.saturating_add(self.settings.kv_keep.as_i64());
            self.loss = Some(Loss::Permanent { reason, no_snapshot_before_ms });
        }
    }

    /// Why the state is withheld, if it lacks too much: permanently, or until it comes.
    pub(super) fn withheld_reason(&self) -> Option<&String> {
        self.loss.as_ref().map(Loss::reason).or(self.withheld_by_kv())
    }

    /// The same, where kv's chain has shown what is missing.
    pub(super) fn withheld_by_kv(&self) -> Option<&String> {
        if let Reconciliation::Behind(deficit) = &self.reconciliation { deficit.withheld() } else { None }
    }

    /// Gates cannot bring anything while kv is unavailable.
    pub(super) fn wait_again(&mut self, now_ms: i64) {
        if let Reconciliation::Behind(deficit) = &mut self.reconciliation {
            deficit.wait_again(now_ms);
        }
    }

    /// kv's chain may have changed otherwise than by new chunks.
    pub(super) fn unverify(&mut self, now_ms: i64) {
        match &mut self.reconciliation {
            Reconciliation::Behind(deficit) if !deficit.missing(&self.state).is_empty() => {
                deficit.head_outdated(now_ms)
            }
            reconciliation => *reconciliation = Reconciliation::Unverified,
        }
    }

    pub(super) fn compare_head(&mut self, now_ms: i64, head: Head) {
        let before = match std::mem::replace(&mut self.reconciliation, Reconciliation::Complete) {
            _ if self.has_permanent_loss() => return,
            Reconciliation::Behind(deficit) => Some(deficit),
            Reconciliation::Complete | Reconciliation::Unverified => None,
        };
        let head = (head, self.settings.is_kv_volatile);
        if let Some(deficit) = Deficit::<KvChain>::of(now_ms, before, head, &self.state) {
            self.reconciliation = Reconciliation::Behind(deficit);
        }
    }

    /// This chunk was counted, and kv's chain has it.
    pub(super) fn extend_head(&mut self, chunk: &Chunk) {
        if let Reconciliation::Behind(deficit) = &mut self.reconciliation
            && self.stand_in.is_none()
        {
            deficit.extend(chunk);
        }
    }

    /// Is it open whether this owner goes on with its state or with kv's snapshot?
    pub(super) fn is_comparing(&self) -> bool {
        self.stand_in.is_none() && matches!(self.reconciliation, Reconciliation::Behind(_))
    }

    /// What kv's chain has had that this owner has not counted, and still may.
    pub(super) fn missing_of_kv(&self) -> Vec<(SourceId, Span)> {
        match &self.reconciliation {
            Reconciliation::Behind(deficit) => deficit.missing(&self.state),
            _ => Vec::new(),
        }
    }

    pub(super) fn on_rewound(&mut self, now_ms: i64, result: Result<(), TierError>) {
        match (result, &mut self.reconciliation) {
            (Ok(()), Reconciliation::Behind(deficit)) => deficit.rewound(now_ms),
            (Ok(()), _) => {}
            // Also if the gate has appended meanwhile.
            (Err(error), _) => return self.retry_loading(now_ms, KvRead::DueRewind, &error),
        }
        self.kv_read = KvRead::None;
    }

    /// Takes the next step, after any news of kv's chain. `at_end`: the chain was read to its end.
    pub(super) fn reconcile(&mut self, now_ms: i64, at_end: bool) {
        if self.stand_in.is_some() {
            return self.close_withheld();
        }
        // One read of kv at a time: its answer would be taken for that to another query.
        if !matches!(self.kv_read, KvRead::None) || self.cursor.is_being_read() {
            return;
        }
        let next = match &self.reconciliation {
            Reconciliation::Complete => return,
            Reconciliation::Unverified => NextStep::ReadHead,
            Reconciliation::Behind(deficit) => deficit.next_step(now_ms, &self.state, self.cursor.last(), at_end),
        };
        match next {
            NextStep::ReadHead => self.kv_read = KvRead::DueHead,
            NextStep::ReadSnapshot => self.kv_read = KvRead::DueSnapshot,
            NextStep::Rewind => self.kv_read = KvRead::DueRewind,
            NextStep::Wait => {}
            NextStep::Closed => self.reconciliation = Reconciliation::Complete,
            NextStep::DeclareMissing(missing) => self.declare_missing_in_kv(now_ms, missing),
        }
    }

    /// While kv is bypassed, a state that was withheld may come to have everything.
    fn close_withheld(&mut self) {
        if let Reconciliation::Behind(deficit) = &self.reconciliation
            && deficit.withheld().is_some()
            && deficit.missing(&self.state).is_empty()
        {
            self.reconciliation = Reconciliation::Complete;
        }
    }

    /// Goes on with kv's snapshot if that is better than this owner's state.
    pub(super) fn compare_snapshot(&mut self, now_ms: i64, result: Result<Option<Snapshot>, TierError>) {
        if !self.is_comparing() {
            self.kv_read = KvRead::None;
            return;
        }
        let found = match result {
            Err(error) if error.is_retryable() => return self.retry_loading(now_ms, KvRead::DueSnapshot, &error),
            found => found.ok().flatten(),
        };
        // The state cannot be replaced under writes. They end soon, and no other begins meanwhile.
        if !self.sinks.iter().all(SinkWriter::is_idle) || self.snapshots.is_under_way() {
            self.cursor.failed(now_ms);
            self.kv_read = KvRead::DueSnapshot;
            return;
        }
        match found {
            Some(found) if found.epoch > self.epoch => self.phase.fence(format!("epoch {}", found.epoch)),
            Some(found) if self.is_better(&found) => self.restart_from(now_ms, &found),
            _ => {
                self.kv_read = KvRead::None;
                if let Reconciliation::Behind(deficit) = &mut self.reconciliation {
                    deficit.snapshot_rejected();
                }
                self.reconcile(now_ms, false);
            }
        }
    }

    fn is_better(&self, found: &Snapshot) -> bool {
        let Reconciliation::Behind(deficit) = &self.reconciliation else { return false };
        let Ok((position, Ok(_), _, theirs)) = snapshot::decode(&self.catalog, &found.state) else { return false };
        let head = deficit.head();
        let connects = (head.oldest_previous..=head.tip).contains(&position.last);
        let has_more = deficit.missing(&self.state).into_iter().any(|one| theirs.has_counted(&[one]));
        connects && has_more && theirs.has_counted(&self.state.missing_from(&head.applied))
    }

    /// Starts again as a new owner would, but emissions keep their numbers.
    fn restart_from(&mut self, now_ms: i64, found: &Snapshot) {
        let new = Self::new(self.id, self.epoch, self.catalog.clone(), self.settings.clone());
        let before = std::mem::replace(self, new);
        (self.blocks_version, self.state_reads, self.share) =
            (before.blocks_version + 1, before.state_reads, before.share);
        (self.sinks, self.retention) = (before.sinks.map(SinkWriter::restarted), before.retention);
        (self.file_names, self.deleted_keys, self.has_cold) = (before.file_names, before.deleted_keys, before.has_cold);
        self.known_deletions = before.known_deletions;
        // The snapshot's sink checkpoints are outdated: this owner has emitted since.
        let _ = self.restore(found);
        self.reconciliation = before.reconciliation;
        self.unverify(now_ms);
        (self.kv_read, self.uncollected) = (KvRead::DueHead, true);
    }

    /// kv's deficit ends with gaps that are named, unless there are too many. Then the state is withheld, permanently once kv would have
    /// trimmed the chunks in any case.
    fn declare_missing_in_kv(&mut self, now_ms: i64, missing: Vec<(SourceId, Span)>) {
        let Reconciliation::Behind(deficit) = &mut self.reconciliation else { return };
        let count = missing.len();
        if count <= self.settings.missing_most {
            self.reconciliation = Reconciliation::Complete;
            return self.declare_missing(missing);
        }
        deficit.withhold(&missing);
        if now_ms >= deficit.since_ms().saturating_add(self.settings.kv_keep.as_i64()) {
            self.loss = Some(Loss::permanent(format!("kv let go of {count} spans of changes that no saved state has")));
            self.reconciliation = Reconciliation::Complete;
        }
    }

    // --- changes that no tier has any more ---

    pub(super) fn has_permanent_loss(&self) -> bool {
        matches!(self.loss, Some(Loss::Permanent { .. }))
    }

    pub(super) fn no_snapshot_before_ms(&self) -> i64 {
        match self.loss {
            Some(Loss::Permanent { no_snapshot_before_ms, .. }) => no_snapshot_before_ms,
            _ => i64::MIN,
        }
    }

    /// How many spans kv or a sink has had that this owner has not counted, and still may.
    pub(super) fn deficit_spans(&self) -> u64 {
        self.missing_of_kv().len() as u64 + self.sink_deficit_spans()
    }

    fn sink_deficit_spans(&self) -> u64 {
        if self.loss.is_some() || self.phase.is_over() {
            // The record says so already, or another owner's does.
            return 0;
        }
        let deficits = self.sinks.iter().filter_map(SinkWriter::deficit);
        deficits.map(|deficit| deficit.missing(&self.state).len() as u64).max().unwrap_or(0)
    }

    /// A chunk may say that its gate had caught up with mq.
    pub(super) fn check_mq_drained(&mut self, now_ms: i64, chunk: &Chunk) {
        let watermark_ms = chunk.mq_offsets().filter_map(|header| header.time.watermark_ms()).max();
        if let Some(drained_ms) = watermark_ms.filter(|_| self.phase == PartitionPhase::Counting) {
            self.on_mq_drained(now_ms, drained_ms);
        }
    }

    /// A gate had caught up with mq at `drained_ms`, and everything up to there is counted. What sinks show beyond that is lost: an owner
    /// that waited for it would never emit again.
    pub(super) fn on_mq_drained(&mut self, now_ms: i64, drained_ms: i64) {
        self.loss.take_if(|loss| loss.has_arrived(&self.state));
        if self.stand_in.is_some() || !matches!(self.reconciliation, Reconciliation::Complete) {
            return;
        }
        match &self.loss {
            None => {}
            // The next owner may have pruned the idempotency keys that would reveal the loss.
            Some(Loss::Pending { reason, since_ms, .. })
                if now_ms >= since_ms.saturating_add(self.settings.kv_keep.as_i64()) =>
            {
                self.loss = Some(Loss::permanent(reason.clone()));
                return;
            }
            Some(_) => return,
        }
        self.sinks.iter_mut().for_each(|sink| sink.retry_if_counted(&self.state));
        let patience = self.settings.snapshot_interval;
        let (sinks, state) = (self.sinks.iter_mut(), &self.state);
        let lost: Vec<Applied> = sinks.filter_map(|sink| sink.lost_for_good(drained_ms, patience, state)).collect();
        for announced in lost {
            self.declare_lost(now_ms, &announced);
            self.sinks.iter_mut().for_each(SinkWriter::retry_now);
        }
    }

    /// Names what is missing of `announced` as gaps. If that is too much, the state is withheld instead.
    fn declare_lost(&mut self, now_ms: i64, announced: &Applied) {
        let missing = self.state.missing_from(announced);
        let (count, most) = (missing.len(), TIMES_NAMED * self.settings.missing_most);
        if count + self.state.ledger.len() <= most && !is_most(announced, &missing) {
            return self.declare_missing(missing);
        }
        let reason = format!("{count} spans of changes that were published are in no saved state, nor in kv or mq");
        self.loss = Some(Loss::Pending { missing, reason, since_ms: now_ms });
    }

    /// Notes each span as a permanent gap, unless it arrives after all.
    pub(super) fn declare_missing(&mut self, missing: Vec<(SourceId, Span)>) {
        for (source, span) in missing {
            let table = self.state.tables.get(&source).cloned().unwrap_or_default();
            let gone = GapNote { source, span, table, hours: None, changes: None, reason: GapReason::LostByKv };
            self.state.ledger.note(gone, self.settings.missing_most, &self.state.applied);
        }
    }
}
