//! The gate of one partition: publishes clients' rows to mq and commits what mq has to kv. While mq refuses rows, they are appended
//! directly to kv. Pure: `step(now, input)` returns the effects that an actor carries out, and their results come back as inputs.
//!
//! Invariant: rows get their positions and are published in one step, so the order of positions is the order in mq. A request is
//! acknowledged only once mq or kv has its rows. The number of waiting requests is limited (design I2, I6).

pub mod arrival_clock;
pub mod backpressure;
pub mod baseline;
pub mod chunk_builder;
pub mod committer;
pub mod committer_events;
mod direct_append;
pub mod direct_queue;
pub mod events;
mod gap_repair;
pub mod idempotency_keys;
pub mod load_shedder;
pub mod loss_marker;
pub mod outbox;
mod report;
mod request_digests;
pub mod retention;
pub mod sequencer;
pub mod truncation_check;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::settings::Settings;
use crate::model::applied::NewPart;
use crate::model::arrival;
use crate::model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use crate::model::id::{BatchKind, Epoch, PartitionId};
use crate::model::token::RowPlace;
use crate::runtime::backoff::Backoff;
use crate::runtime::locks::lock;
use crate::tiers::TierError;
use crate::tiers::mq::Offset;
use arrival_clock::ArrivalClock;
use backpressure::Backpressure;
use committer::{ChunkCommitter, CommitterState, OperatorNote};
use direct_queue::AckTarget;
pub use events::{
    CallerId, Durability, Effect, GateCounters, GateReport, IngestAck, IngestError, IngestRequest, Input,
};
use load_shedder::SharedLoadShedder;
use outbox::{Outbox, UnreadBatch};
use request_digests::{RequestDigest, RequestDigests};
use retention::Retention;
use sequencer::{Publication, PublicationId, Sequenced, Sequencer};

/// While kv is bypassed, rows that mq refused wait until kv is back. Up to this many times `in_flight` of them do not count towards that
/// limit, so that new rows can go to mq again.
const STRANDED_FACTOR: usize = 4;

/// A client's request that waits for its acknowledgement.
#[derive(Debug)]
struct PendingCaller {
    id: CallerId,
    rows: u32,
    /// Is it a retry that came while the first request was in flight?
    joined: bool,
    last: RowPlace,
}

/// The gate of one partition.
#[derive(Debug)]
pub struct PartitionGate {
    partition: PartitionId,
    epoch: Epoch,
    settings: Arc<Settings>,
    sequencer: Sequencer,
    arrivals: ArrivalClock,
    digests: RequestDigests,
    committer: ChunkCommitter,
    outbox: Outbox,
    shedder: SharedLoadShedder,
    backpressure: Backpressure,
    retention: Retention,
    pending: HashMap<PublicationId, Vec<PendingCaller>>,
    pending_count: usize,
    /// Captures that wait for a direct append, since when.
    direct_requests: BTreeMap<CallerId, i64>,
    /// Where mq ends, from reads and acknowledgements.
    mq_end: Offset,
    counted: GateCounters,
    /// Is kv replaced by its stand-in? Then nothing shows what kv has.
    is_bypassed: bool,
    stopping: bool,
    /// Does the committer wait for a read of mq that was not sent, because the gate is stopping?
    mq_read_suppressed: bool,
}

impl PartitionGate {
    /// `epoch` must be above that of every earlier gate of this partition: it is also the incarnation of the sequences that this gate
    /// gives out. `shedder` is shared by all gates of the process.
    pub fn new(partition: PartitionId, epoch: Epoch, settings: Arc<Settings>, shedder: SharedLoadShedder) -> Self {
        Self {
            partition,
            epoch,
            sequencer: Sequencer::new(epoch, settings.sequencer_limits()),
            arrivals: ArrivalClock::default(),
            digests: RequestDigests::new(settings.keys_remembered),
            committer: ChunkCommitter::new(epoch, settings.committer_limits()),
            outbox: Outbox::new(epoch, settings.direct_memory.bytes(), settings.keys_remembered / 2),
            shedder,
            backpressure: Backpressure::new(Backoff {
                first: settings.push_pause_first,
                most: settings.push_pause_most,
            }),
            retention: Retention::new(settings.mq_keep.as_i64()),
            pending: HashMap::new(),
            pending_count: 0,
            direct_requests: BTreeMap::new(),
            mq_end: 0,
            counted: GateCounters::default(),
            is_bypassed: false,
            stopping: false,
            mq_read_suppressed: false,
            settings,
        }
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        match input {
            Input::Start => self.step_committer(now_ms, committer::Input::Start, &mut effects),
            Input::Heartbeat => self.heartbeat(now_ms, &mut effects),
            Input::Ingest(id, request) => self.ingest(now_ms, id, request, &mut effects),
            Input::DirectBatch { id, batch, changes } => self.direct_batch(now_ms, id, (batch, changes), &mut effects),
            Input::Published(id, result) => self.published(now_ms, id, result, &mut effects),
            Input::Pushed { taken: true } => self.backpressure.push_accepted(),
            Input::Pushed { taken: false } => self.backpressure.push_rejected(),
            Input::Committer(input) => {
                if matches!(&input, committer::Input::Mq(Ok(read)) if self.outbox.was_truncated(read)) {
                    // Lost batches go into the same chunk as those that took their offsets. That chunk alone would look complete.
                    self.recover_lost(now_ms, |_| true, &mut effects);
                }
                if let committer::Input::Probed { at_ms, read: Ok(read) } = &input
                    && read.batches.is_empty()
                    && read.end == self.committer.next_offset()
                    && read.end >= self.mq_end
                    && self.outbox.has_mq_accepted()
                {
                    self.committer.mq_read_to_end(now_ms, *at_ms);
                }
                self.step_committer(now_ms, input, &mut effects);
            }
            Input::KvSwitched(is_bypassed) => {
                // Samples of the one store say nothing about the other.
                (self.is_bypassed, self.retention) = (is_bypassed, self.new_retention());
                self.step_committer(now_ms, committer::Input::KvSwitched(is_bypassed), &mut effects);
            }
            Input::Stop => self.stopping = true,
            Input::Replaced => {
                self.stopping = true;
                self.step_committer(now_ms, committer::Input::Replaced, &mut effects);
                self.fail_in_flight(&mut effects);
            }
        }
        if self.stopping {
            self.stop_reading(now_ms, &mut effects);
        }
        effects
    }

    /// Is the gate stopped, every request answered, and nothing left to send to mq or kv?
    pub fn is_finished(&self) -> bool {
        let is_appending = matches!(self.committer.state(), CommitterState::Appending(_));
        self.stopping && self.sequencer.in_flight() == 0 && !is_appending && !self.outbox.has_backfill()
    }

    /// How long to wait before the next read of mq.
    pub fn pause_ms(&self) -> u64 {
        self.backpressure.pause_ms()
    }

    // --- from mq to kv ---

    fn step_committer(&mut self, now_ms: i64, input: committer::Input, effects: &mut Vec<Effect>) {
        let committer_effects = self.committer.step(now_ms, input);
        self.mq_end = self.mq_end.max(self.committer.mq_end());
        for effect in committer_effects {
            let effect = match effect {
                committer::Effect::ReadHead => Effect::ReadHead,
                committer::Effect::ReadTip => Effect::ReadTip,
                committer::Effect::ReadMq { from } => Effect::ReadMq { from },
                committer::Effect::AwaitMq { from } => Effect::AwaitMq { from },
                committer::Effect::Probe { at_ms, from } => Effect::Probe { at_ms, from },
                committer::Effect::Append(append) => Effect::Append(append),
                committer::Effect::Committed(chunk) => {
                    self.committed(&chunk);
                    let committed_offset = self.committer.committed_offset();
                    self.recover_lost(now_ms, |unread| unread.offset < committed_offset, effects);
                    Effect::Push(chunk)
                }
                committer::Effect::Acknowledge(targets) => {
                    self.acknowledge(now_ms, &targets, effects);
                    continue;
                }
                // mq has nothing more to read. If kv lacks a batch that mq had acknowledged by then, mq has lost it.
                committer::Effect::CaughtUp { at_ms, .. }
                    if self.recover_lost(now_ms, |unread| unread.acked_ms < at_ms, effects) =>
                {
                    continue;
                }
                committer::Effect::CaughtUp { tip, at_ms } => Effect::CaughtUp { tip, at_ms },
                committer::Effect::RetryAfter { after_ms } => Effect::RetryAfter { after_ms },
                committer::Effect::Note(note) => {
                    match note {
                        OperatorNote::TookOver { offset, .. } => {
                            let seen_ms = self.committer.applied().iter().map(|(_, progress)| progress.seen_ms()).max();
                            seen_ms.into_iter().for_each(|seen_ms| self.arrivals.seen(seen_ms));
                            self.retention.head_read(offset);
                        }
                        // The offsets from there on belong to other batches now.
                        OperatorNote::MqWentBack { .. } => {
                            (self.mq_end, self.retention) = (self.committer.mq_end(), self.new_retention());
                            self.recover_lost(now_ms, |_| true, effects);
                        }
                        OperatorNote::Fenced { .. } => self.fail_in_flight(effects),
                        OperatorNote::Failed(_) | OperatorNote::MqTrimmed { .. } => {}
                    }
                    Effect::Note(note)
                }
            };
            effects.push(effect);
        }
        if *self.committer.state() == CommitterState::MqDown && self.outbox.has_unread() {
            self.recover_lost(now_ms, |_| true, effects);
        }
    }

    /// Appends to kv what mq has acknowledged here, and has lost or cannot be read. `false`: kv has all of it.
    fn recover_lost(&mut self, now_ms: i64, is_due: impl Fn(&UnreadBatch) -> bool, effects: &mut Vec<Effect>) -> bool {
        let committer = &self.committer;
        let is_counted = |unread: &UnreadBatch| {
            let header = &unread.batch.header;
            match unread.offset < committer.committed_offset() {
                true => committer.has_counted(now_ms, header),
                // It was not read yet, so its key cannot be pruned.
                false => committer.applied().admit(&header.source, header.span) == NewPart::None,
            }
        };
        let lost = self.outbox.take_lost(is_due, is_counted);
        let (is_any, is_mq_down) = (!lost.is_empty(), *self.committer.state() == CommitterState::MqDown);
        if is_any && !is_mq_down {
            self.send_marker(now_ms, effects);
        }
        for batch in lost {
            self.committer.note_possible_duplicate(now_ms, &batch.header.source);
            if !is_mq_down {
                // mq has lost it, and gets it again.
                self.outbox.backfill_later(batch.clone());
            }
            self.step_committer(now_ms, committer::Input::Direct(AckTarget::Recovered, batch), effects);
        }
        is_any
    }

    fn new_retention(&self) -> Retention {
        Retention::new(self.settings.mq_keep.as_i64())
    }

    fn committed(&mut self, chunk: &Chunk) {
        self.counted.committed_rows += chunk.rows() as u64;
        for Batch { header, .. } in &chunk.batches {
            self.outbox.committed(header);
            header.time.created_ms().into_iter().for_each(|created_ms| self.arrivals.seen(created_ms));
        }
        let is_of_mq = |batch: &&Batch| match batch.header.source.kind() {
            BatchKind::MqOffsets | BatchKind::LossMarker { .. } => false,
            BatchKind::Captured { .. }
            | BatchKind::Retraction { .. }
            | BatchKind::Pushed { .. }
            | BatchKind::Request
            | BatchKind::GapNote { .. } => true,
        };
        self.counted.committed_batches += chunk.batches.iter().filter(is_of_mq).count() as u64;
        self.counted.committed_chunks += 1;
        self.sequencer.committed(chunk.batches.iter().map(|batch| &batch.header.source));
    }

    fn heartbeat(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        self.step_committer(now_ms, committer::Input::Heartbeat, effects);
        self.fill_failed_spans(now_ms, effects);
        self.fill_predecessors_gaps(now_ms, effects);
        self.publish_marks(now_ms, effects);
        self.watch_outbox(now_ms, effects);
        // The sample is of the time when kv showed its head, not of now: kv may be down, and come back without its last writes.
        let head_read_ms = self.committer.head_read_ms().filter(|_| !self.is_bypassed);
        let before = head_read_ms.and_then(|at_ms| self.retention.sample(at_ms, self.committer.committed_offset()));
        effects.extend(before.map(|before| Effect::Trim { before }));
    }

    // --- from clients to mq, or directly to kv ---

    fn ingest(&mut self, now_ms: i64, id: CallerId, request: IngestRequest, effects: &mut Vec<Effect>) {
        match self.accept(now_ms, id, request, effects) {
            Ok(None) => {}
            Ok(Some(ack)) => {
                self.count(&ack);
                effects.push(Effect::Answer(id, Ok(ack)));
            }
            Err(error) => effects.push(Effect::Answer(id, Err(error))),
        }
    }

    /// `None`: the answer comes once mq or kv has the rows.
    fn accept(
        &mut self,
        now_ms: i64,
        id: CallerId,
        mut request: IngestRequest,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<IngestAck>, IngestError> {
        self.check_capacity()?;
        // Earlier releases did not tell loads apart. Nothing says whether such a load has ended, so this may be its retry.
        let earlier = request.key.as_deref().and_then(events::key_without_load);
        if self.sequencer.is_known(&request.table, earlier, self.committer.applied()) {
            request.key = earlier.map(Into::into);
        }
        let rows = request.rows;
        if self.outbox.is_mq_down() {
            // Rows are shed before they get positions, so that they leave no gap: the client keeps them.
            let is_known = self.sequencer.is_known(&request.table, request.key.as_deref(), self.committer.applied());
            if !is_known && !lock(&self.shedder).admits(now_ms, self.partition, rows) {
                self.counted.shed_rows += u64::from(rows);
                return Err(IngestError::Shed { rows });
            }
        }
        let last_of_known = || {
            RowPlace::in_request(&request.table.name, request.key.as_deref().expect("only keys are recognised"), rows)
        };
        let (schema, key) = (request.schema(), request.key.as_deref());
        let digest = RequestDigest::of(&request);
        let is_reused = digest.is_some_and(|digest| self.digests.has_other_rows(digest));
        match self.sequencer.sequence((&request.table, schema), key, rows, self.committer.applied()) {
            Sequenced::Wait(_) | Sequenced::Duplicate if is_reused => Err(IngestError::KeyReused),
            Sequenced::Publish(publication) => {
                digest.into_iter().for_each(|digest| self.digests.remember(digest));
                let publication_id = publication.id;
                let last = RowPlace { source: publication.source.clone(), position: publication.span.to };
                self.add_pending(publication_id, PendingCaller { id, rows, joined: false, last });
                if request.replaces {
                    request.body = arrival::stamped(request.body, self.arrivals.next(now_ms, rows));
                }
                let batch = batch(now_ms, publication, Some(request));
                if self.outbox.is_mq_down() {
                    self.outbox.skip_mq(publication_id, batch);
                    self.append_direct(now_ms, effects);
                } else {
                    self.outbox.handed_to_mq(publication_id, batch.clone());
                    effects.push(Effect::Publish(publication_id, batch));
                }
                Ok(None)
            }
            Sequenced::Wait(publication_id) => {
                self.add_pending(publication_id, PendingCaller { id, rows, joined: true, last: last_of_known() });
                Ok(None)
            }
            Sequenced::Duplicate => {
                let durability = if self.outbox.is_mq_down() { Durability::Kv } else { Durability::Mq };
                Ok(Some(IngestAck { rows, duplicate: true, durability, last: last_of_known() }))
            }
            Sequenced::KeyReused => Err(IngestError::KeyReused),
            Sequenced::TooManyFailedSpans => Err(IngestError::Busy),
        }
    }

    fn check_capacity(&self) -> Result<(), IngestError> {
        if *self.committer.state() == CommitterState::Fenced {
            return Err(IngestError::Fenced);
        }
        if self.stopping {
            return Err(IngestError::Draining);
        }
        let batches = self.lag_batches();
        if self.outbox.is_mq_down() {
            if !self.takes_direct() {
                let reason = self.committer.kv_error().map_or_else(|| "kv is bypassed".to_owned(), ToString::to_string);
                return Err(IngestError::NoTierAvailable { reason });
            }
        } else if batches >= self.settings.backlog_batches {
            return Err(IngestError::Backlog { batches });
        }
        let limit = self.settings.in_flight;
        let stranded = if self.is_bypassed { self.outbox.appending_direct().min(STRANDED_FACTOR * limit) } else { 0 };
        if self.pending_count.max(self.outbox.undecided() - stranded) >= limit {
            return Err(IngestError::Busy);
        }
        Ok(())
    }

    fn add_pending(&mut self, id: PublicationId, caller: PendingCaller) {
        self.pending.entry(id).or_default().push(caller);
        self.pending_count += 1;
    }

    fn published(
        &mut self,
        now_ms: i64,
        id: PublicationId,
        result: Result<Offset, TierError>,
        effects: &mut Vec<Effect>,
    ) {
        match result {
            Ok(offset) => {
                self.mq_end = self.mq_end.max(offset + 1);
                let was_mq_down = self.outbox.is_mq_down();
                self.outbox.mq_accepted(now_ms, id, offset);
                self.sequencer.complete(id, true);
                let original = self.outbox.original_of(id).unwrap_or(id);
                self.answer(original, &Ok(Durability::Mq), effects);
                if was_mq_down {
                    // Marks must be in mq before any new rows.
                    self.publish_marks(now_ms, effects);
                }
                self.fill_failed_spans(now_ms, effects);
                self.backfill_mq(now_ms, effects);
                self.hand_stranded_to_mq(now_ms, effects);
            }
            // mq works, and certainly does not have the rows.
            Err(TierError::Busy { .. }) => {
                self.outbox.mq_was_busy(id);
                self.sequencer.complete(id, false);
                self.answer(id, &Err(IngestError::Busy), effects);
            }
            Err(error) => {
                match self.outbox.mq_refused(id) {
                    // mq may have it all the same.
                    Some(batch) => self.committer.note_possible_duplicate(now_ms, &batch.header.source),
                    None => {
                        self.sequencer.complete(id, false);
                        self.answer(id, &Err(IngestError::Unavailable(error)), effects);
                    }
                }
                if *self.committer.state() == CommitterState::Fenced {
                    self.fail_in_flight(effects);
                }
            }
        }
        self.append_direct(now_ms, effects);
    }

    /// Answers all requests that wait for this publication.
    fn answer(&mut self, id: PublicationId, outcome: &Result<Durability, IngestError>, effects: &mut Vec<Effect>) {
        for caller in self.pending.remove(&id).unwrap_or_default() {
            self.pending_count -= 1;
            let PendingCaller { rows, joined: duplicate, last, .. } = caller;
            let answer = outcome.clone().map(|durability| IngestAck { rows, duplicate, durability, last });
            if let Ok(ack) = &answer {
                self.count(ack);
            }
            effects.push(Effect::Answer(caller.id, answer));
        }
    }

    fn count(&mut self, ack: &IngestAck) {
        if ack.duplicate {
            self.counted.duplicate_rows += u64::from(ack.rows);
        } else {
            self.counted.accepted_rows += u64::from(ack.rows);
        }
    }
}

/// The batch of a publication; empty without a request.
fn batch(now_ms: i64, publication: Publication, request: Option<IngestRequest>) -> Batch {
    let Publication { source, span, table, schema, .. } = publication;
    let (rows, weighted, hours, body) = match request {
        Some(request) => (request.rows, request.weighted, request.hours, request.body),
        None => (0, false, None, Bytes::new()),
    };
    let time = BatchTime::watermark(now_ms);
    let header = BatchHeader { source, span, table, schema, rows, weighted, positioned: false, time, hours };
    Batch { header, body }
}

#[cfg(test)]
mod tests;
