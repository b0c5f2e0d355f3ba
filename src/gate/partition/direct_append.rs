//! The part of the gate that deals with kv while mq refuses rows: direct appends of clients' and captures' rows, and their backfill.
//!
//! Invariant: rows are acknowledged only once kv has them, or for a capture once kv's stand-in has them. A shed batch is answered at
//! once, and noted where it leaves a gap.

use holdfast_model::applied::NewPart;
use holdfast_model::batch::Batch;
use holdfast_model::gap_note::GapNote;
use holdfast_rpc::direct_append::DirectAppendOutcome;
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;

use super::committer;
use super::direct_queue::AckTarget;
use super::events::{CallerId, Durability, Effect, IngestError};
use super::loss_marker;
use super::publishing::publish_empty;
use super::{CommitterState, PartitionGate};

impl PartitionGate {
    /// Does kv take clients' rows while mq refuses them? Clients have no log from which lost rows could be read again, so
    /// slaves' memory alone is not safe enough for them.
    pub(super) fn takes_direct(&self) -> bool {
        !self.settings.is_kv_volatile && !self.is_bypassed && *self.committer.state() != CommitterState::BackingOff
    }

    // --- rows that this gate has sequenced ---

    /// Probes mq, backfills it, and answers callers that have waited too long.
    pub(super) fn watch_outbox(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.outbox.wants_probe() {
            let probe = self.sequencer.probe();
            self.outbox.probe_sent(probe.id);
            effects.push(publish_empty(now_ms, probe));
        }
        self.backfill_mq(now_ms, effects);
        self.hand_stranded_to_mq(now_ms, effects);
        let max_ms = self.settings.direct_wait.as_i64();
        for id in self.outbox.overdue(now_ms, max_ms) {
            let reason = format!("mq refuses rows, and kv did not accept them within {}", self.settings.direct_wait);
            self.answer(id, &Err(IngestError::Unavailable(TierError::Unavailable { tier: "kv", reason })), effects);
        }
        let is_overdue = |(_, since_ms): &(&CallerId, &i64)| now_ms - **since_ms >= max_ms;
        let overdue: Vec<CallerId> = self.direct_requests.iter().filter(is_overdue).map(|(id, _)| *id).collect();
        for id in overdue {
            self.reject(id, "kv did not accept it in time", effects);
        }
    }

    /// Rows that mq refused wait for kv. If mq is back first, it gets them after all, and their senders need not wait longer. Whichever
    /// brings them to kv first, they count once.
    pub(super) fn hand_stranded_to_mq(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.takes_direct() {
            return;
        }
        while let Some((id, batch)) = self.outbox.next_stranded() {
            self.committer.note_possible_duplicate(now_ms, &batch.header.source);
            let copy = self.sequencer.backfill(&batch.header).id;
            self.outbox.copied_to_mq(id, copy);
            effects.push(Effect::Publish(copy, batch));
        }
    }

    /// Publishes to mq what was appended directly.
    pub(super) fn backfill_mq(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        while let Some(batch) = self.outbox.next_backfill() {
            if self.committer.has_pruned(now_ms, &batch.header) {
                // It would count again when it is read from mq.
                self.outbox.skip_backfill();
                continue;
            }
            let id = self.sequencer.backfill(&batch.header).id;
            self.outbox.backfilling(id, batch.clone());
            effects.push(Effect::Publish(id, batch));
        }
    }

    /// Publishes the marks behind loss markers, so that mq shows that rows were appended directly.
    pub(super) fn publish_marks(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.outbox.is_mq_down() {
            return;
        }
        let mut marks: Vec<_> = self.outbox.mark().into_iter().collect();
        // Those of earlier gates, too. A marker in a chunk on its way to kv does not count: it may never arrive, and would then be missing
        // for ever.
        let is_head_known = matches!(
            self.committer.state(),
            CommitterState::ReadingMq
                | CommitterState::VerifyingHead
                | CommitterState::CaughtUp
                | CommitterState::MqDown
        );
        if is_head_known {
            marks.extend(loss_marker::missing_marks(self.committer.applied()));
        }
        for (source, mark) in marks {
            effects.extend(self.sequencer.mark(source, mark).map(|mark| publish_empty(now_ms, mark)));
        }
    }

    /// Appends directly what mq has refused, as far as its turn has come.
    pub(super) fn append_direct(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let direct = self.outbox.take_direct(now_ms);
        if !direct.is_empty() {
            self.send_marker(now_ms, effects);
        }
        for (target, batch) in direct {
            self.step_committer(now_ms, committer::Input::Direct(target, batch), effects);
        }
    }

    /// Sends the loss marker for rows that only kv will have.
    pub(super) fn send_marker(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let marker = self.outbox.next_marker();
        self.step_committer(now_ms, committer::Input::Direct(AckTarget::Marker, marker), effects);
    }

    /// kv has the direct appends of these.
    pub(super) fn acknowledge(&mut self, now_ms: i64, targets: &[AckTarget], effects: &mut Vec<Effect>) {
        for target in targets {
            let since_ms = match target {
                AckTarget::Publication(id) => {
                    self.sequencer.complete(*id, true);
                    self.answer(*id, &Ok(Durability::Kv), effects);
                    self.outbox.direct_committed(*id)
                }
                AckTarget::Capture(id) => {
                    let since_ms = self.direct_requests.remove(id);
                    effects.extend(since_ms.map(|_| Effect::DirectOutcome(*id, DirectAppendOutcome::Committed)));
                    since_ms
                }
                AckTarget::Recovered | AckTarget::Replayed | AckTarget::Marker => None,
            };
            if let Some(since_ms) = since_ms {
                lock(&self.shedder).record_latency(now_ms, now_ms - since_ms);
            }
        }
    }

    /// Another gate owns the partition. Whether direct appends in flight have reached kv stays unknown.
    pub(super) fn fail_in_flight(&mut self, effects: &mut Vec<Effect>) {
        for id in self.outbox.abandon_direct() {
            self.sequencer.complete(id, false);
            self.answer(id, &Err(IngestError::GateStopped), effects);
        }
        for id in self.direct_requests.keys().copied().collect::<Vec<_>>() {
            self.reject(id, "another gate owns the partition", effects);
        }
    }

    /// While this gate stops, it reads nothing more from mq: the next gate does.
    pub(super) fn stop_reading(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let before = effects.len();
        effects.retain(|effect| !matches!(effect, Effect::ReadMq { .. }));
        self.mq_read_suppressed |= effects.len() < before;
        if self.mq_read_suppressed && self.outbox.has_direct() {
            // The committer waits for a read that was not sent. An error lets it go on with the direct appends.
            self.mq_read_suppressed = false;
            let reason = "the gate is stopping".into();
            let read = committer::Input::Mq(Err(TierError::Unavailable { tier: "mq", reason }));
            self.step_committer(now_ms, read, effects);
        }
        effects.retain(|effect| !matches!(effect, Effect::AwaitMq { .. }));
    }

    // --- batches that captures append directly ---

    pub(super) fn direct_batch(
        &mut self,
        now_ms: i64,
        id: CallerId,
        (batch, changes): (Batch, u32),
        effects: &mut Vec<Effect>,
    ) {
        self.direct_requests.insert(id, now_ms);
        let capacity = match self.committer.state() {
            CommitterState::Fenced => Err("another gate owns the partition"),
            CommitterState::BackingOff => Err("kv is down"),
            _ if self.stopping => Err("the partition is being handed over to another gate"),
            _ if self.committer.waiting_captures() >= self.settings.in_flight => {
                Err("too many batches of this partition wait for kv")
            }
            _ => Ok(()),
        };
        if let Err(reason) = capacity {
            return self.reject(id, reason, effects);
        }
        let header = &batch.header;
        let is_new = self.committer.applied().admit(&header.source, header.span) != NewPart::None;
        // A batch without rows costs nothing, and its span shows where others are missing.
        let is_admitted =
            header.rows == 0 || !is_new || lock(&self.shedder).admits(now_ms, self.partition, header.rows);
        match GapNote::shed(header, changes).filter(|_| !is_admitted) {
            None => self.step_committer(now_ms, committer::Input::Direct(AckTarget::Capture(id), batch), effects),
            Some(note) => {
                self.direct_requests.remove(&id);
                self.counted.shed_rows += u64::from(header.rows);
                effects.push(Effect::DirectOutcome(id, DirectAppendOutcome::Shed { rows: header.rows }));
                self.step_committer(now_ms, committer::Input::Shed(note), effects);
            }
        }
    }

    fn reject(&mut self, id: CallerId, reason: &str, effects: &mut Vec<Effect>) {
        if self.direct_requests.remove(&id).is_some() {
            effects.push(Effect::DirectOutcome(id, DirectAppendOutcome::Failed { reason: reason.into() }));
        }
    }
}
