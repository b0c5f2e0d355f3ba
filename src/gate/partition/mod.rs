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
mod committing;
mod direct_append;
pub mod direct_delay;
pub mod direct_queue;
pub mod events;
pub mod idempotency_keys;
pub mod load_shedder;
pub mod loss_marker;
pub mod outbox;
mod publishing;
mod request_digests;
pub mod retention;
pub mod sequencer;
pub mod truncation_check;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use holdfast_model::clock_standing::ClockStanding;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::request_rows::RequestRows;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::mq::Offset;

use super::settings::Settings;
use arrival_clock::ArrivalClock;
use backpressure::Backpressure;
use committer::idle::GateRest;
use committer::{ChunkCommitter, CommitterState};
use direct_delay::DirectDelay;
pub use events::{
    CallerId, Durability, Effect, GateCounters, GateReport, IngestAck, IngestError, IngestRequest, Input,
};
use load_shedder::SharedLoadShedder;
use outbox::Outbox;
use publishing::PendingCaller;
use request_digests::RequestDigests;
use retention::Retention;
use sequencer::{PublicationId, Sequencer};

/// The gate of one partition.
#[derive(Debug)]
pub struct PartitionGate {
    partition: PartitionId,
    epoch: Epoch,
    settings: Arc<Settings>,
    sequencer: Sequencer,
    arrivals: ArrivalClock,
    /// Upserts wait here for the first read of kv's head, which has the arrivals that they must exceed, and for a vote on the clock.
    early: Option<Vec<(CallerId, IngestRequest)>>,
    has_tried_head: bool,
    digests: RequestDigests,
    committer: ChunkCommitter,
    outbox: Outbox,
    direct_delay: DirectDelay,
    shedder: SharedLoadShedder,
    backpressure: Backpressure,
    retention: Retention,
    pending: HashMap<PublicationId, Vec<PendingCaller>>,
    pending_count: usize,
    /// Captures that wait for a direct append, since when.
    direct_requests: BTreeMap<CallerId, i64>,
    /// Where mq ends, from reads and acknowledgements.
    mq_end: Offset,
    /// Of the first batch that mq has acknowledged to this gate.
    first_offset: Option<Offset>,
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
            early: Some(Vec::new()),
            has_tried_head: false,
            digests: RequestDigests::new(settings.keys_remembered),
            committer: ChunkCommitter::new(epoch, settings.committer_limits()),
            outbox: Outbox::new(epoch, settings.direct_memory.bytes(), settings.keys_remembered / 2),
            direct_delay: DirectDelay::new(settings.direct_delay),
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
            first_offset: None,
            counted: GateCounters::default(),
            is_bypassed: false,
            stopping: false,
            mq_read_suppressed: false,
            settings,
        }
    }

    pub fn set_clock_standing(&mut self, standing: ClockStanding) {
        self.arrivals.set_standing(standing);
        self.committer.set_clock_confirmed(standing.is_confirmed());
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.has_tried_head |= matches!(input, Input::Committer(committer::Input::Head(_)));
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
        let may_go_on = !self.arrivals.awaits_vote(now_ms) && self.has_tried_head;
        for (id, request) in self.early.take_if(|_| may_go_on || self.stopping).unwrap_or_default() {
            self.ingest(now_ms, id, request, &mut effects);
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

    /// After a step whose only effect was `CaughtUp`: what others need to probe in this gate's place.
    pub fn rest(&self, now_ms: i64) -> Option<GateRest> {
        self.committer.rest(now_ms).filter(|_| !self.stopping && !self.outbox.has_unread())
    }

    /// To be called before the request's step. If that calls it a duplicate, the owner must have counted these rows.
    pub fn rows_to_check(&self, now_ms: i64, request: &IngestRequest) -> Option<RequestRows> {
        self.digests.to_ask_owner(now_ms, request)
    }

    /// How long to wait before the next read of mq.
    pub fn pause_ms(&self) -> u64 {
        self.backpressure.pause_ms()
    }

    /// Until kv has said its offset, only this gate's own batches are known to wait.
    fn lag_batches(&self) -> u64 {
        let own = self.first_offset.filter(|_| !self.committer.knows_offset());
        self.mq_end.saturating_sub(own.unwrap_or_else(|| self.committer.committed_offset()))
    }

    /// mq counts batches. The number of changes in them is estimated from the batches committed so far, and exact when none are left.
    pub fn lag_changes(&self) -> u64 {
        let batches = match self.committer.state() {
            CommitterState::CaughtUp | CommitterState::VerifyingHead => 0,
            _ => self.lag_batches(),
        };
        batches * self.counted.committed_rows.max(1) / self.counted.committed_batches.max(1)
    }

    pub fn report(&self) -> GateReport {
        GateReport {
            partition: self.partition,
            epoch: self.epoch,
            state: if self.stopping { "stopping" } else { self.committer.state().name() },
            trouble: self.committer.kv_error().map(ToString::to_string),
            is_mq_down: self.outbox.is_mq_down() || *self.committer.state() == CommitterState::MqDown,
            takes_direct: self.takes_direct(),
            tip: self.committer.tip(),
            offset: self.committer.committed_offset(),
            mq_lag_batches: self.lag_batches(),
            mq_lag_changes: self.lag_changes(),
            applied_sources: self.committer.applied().len(),
            in_flight: self.sequencer.in_flight(),
            holes: self.sequencer.failed_spans(),
            counted: self.counted,
            pushes_dropped: self.backpressure.dropped(),
        }
    }

    fn heartbeat(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        self.step_committer(now_ms, committer::Input::Heartbeat, effects);
        self.fill_failed_spans(now_ms, effects);
        self.fill_predecessors_gaps(now_ms, effects);
        self.reveal_gap(now_ms, effects);
        self.publish_marks(now_ms, effects);
        self.watch_outbox(now_ms, effects);
        // The sample is of the time when kv showed its head, not of now: kv may be down, and come back without its last writes.
        let head_read_ms = self.committer.head_read_ms().filter(|_| !self.is_bypassed);
        let before = head_read_ms.and_then(|at_ms| self.retention.sample(at_ms, self.committer.committed_offset()));
        effects.extend(before.map(|before| Effect::Trim { before }));
    }
}

#[cfg(test)]
mod tests;
