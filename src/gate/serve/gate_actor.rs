//! Runs one partition's gate: passes messages and timers to the core, and carries out its effects.
//!
//! Invariant: all decisions are the core's ([`PartitionGate`]). Calls to tiers run beside the actor, and their results
//! come back as inputs. A batch is handed to mq in the step that made it, so batches are in mq in the order of their
//! positions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures::channel::oneshot;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::id::{BatchKind, Epoch, PartitionId, Tip};
use holdfast_rpc::direct_append::DirectAppendOutcome;
use holdfast_rpc::message::{CaughtUp, DirectAppend, LimitTrim, PartitionOwners};
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::{Metrics, PartitionLabel, SourceLabel};
use holdfast_runtime::posted_report::PostedReport;
use holdfast_tiers::kv::Kv;
use holdfast_tiers::mq::{Mq, Offset};
use holdfast_tiers::stand_in::active_kv::ActiveKv;
use holdfast_tiers::{OwnerReads, TierError};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tracing::{debug, error, info, warn};

use super::idle_gates_service::{IdleGates, PostedRest, ProbeNow};
use super::receipt_service::check_duplicate;
use crate::partition::committer::{self, OperatorNote};
use crate::partition::load_shedder::SharedLoadShedder;
use crate::partition::sequencer::PublicationId;
use crate::partition::{CallerId, Effect, Input, PartitionGate};
pub use crate::partition::{Durability, GateCounters, GateReport, IngestAck, IngestError, IngestRequest};
use crate::settings::Settings;

/// So many neighbouring partitions have their heartbeats at one moment, so that their calls to a tier travel together. All at once
/// would keep new rows waiting, so the groups take turns.
const BEAT_TOGETHER: u16 = 128;
const BEAT_TURNS: i64 = 8;

/// What a gate works with.
#[derive(Clone)]
pub struct GateParts {
    pub partition: PartitionId,
    /// Higher than that of every earlier gate of the partition, also of one that was restarted in this process: it is
    /// the incarnation of the sources that the gate numbers.
    pub epoch: Epoch,
    pub mq: Arc<dyn Mq>,
    pub kv: Arc<dyn Kv>,
    pub owners: Arc<dyn PartitionOwners>,
    /// Knows the rows of requests that earlier gates have taken.
    pub receipts: Arc<dyn OwnerReads>,
    pub settings: Arc<Settings>,
    /// Shared by all gates of the process.
    pub shedding: SharedLoadShedder,
    pub idle: Arc<IdleGates>,
    pub clock: Clock,
    pub metrics: Metrics,
}

impl Message for IngestRequest {
    type Result = Result<IngestAck, IngestError>;
}

/// For a sender that must know whether a gate which ends without an answer has seen the request.
#[derive(Message)]
#[rtype(result = "IngestResult")]
pub struct TrackedIngest {
    pub request: IngestRequest,
    /// Dropped unused if the request is still in the mailbox then.
    pub received: oneshot::Sender<()>,
}

#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "GateReport")]
pub struct ObserveGate;

/// Stops the gate. Answered once all requests are answered and kv has the chunk that was on its way.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct StopGate {
    /// Another gate has the partition already, so nothing more is written to kv.
    pub is_replaced: bool,
}

type IngestResult = Result<IngestAck, IngestError>;

pub struct GateActor {
    parts: GateParts,
    core: PartitionGate,
    kv: ActiveKv,
    last_caller: CallerId,
    ingest_callers: HashMap<CallerId, oneshot::Sender<IngestResult>>,
    /// Captures that wait for a direct append.
    captures: HashMap<CallerId, oneshot::Sender<DirectAppendOutcome>>,
    /// Waits for a batch at this offset of mq.
    mq_wait: Option<(Offset, SpawnHandle)>,
    pub(super) posted: PostedReport<GateReport>,
    rest: PostedRest,
    /// Callers that wait for the gate's end.
    stopping: Vec<oneshot::Sender<()>>,
    /// How often mq and kv have come back after a failure, as of the last retry. If one comes back again, the next
    /// retry is due.
    returns: [u64; 2],
}

impl GateActor {
    pub fn new(parts: GateParts) -> Self {
        let core = PartitionGate::new(parts.partition, parts.epoch, parts.settings.clone(), parts.shedding.clone());
        Self {
            core,
            kv: ActiveKv::new(parts.kv.clone()),
            last_caller: 0,
            ingest_callers: HashMap::new(),
            captures: HashMap::new(),
            mq_wait: None,
            posted: PostedReport::default(),
            rest: PostedRest::default(),
            stopping: Vec::new(),
            returns: [0; 2],
            parts,
        }
    }

    fn step(&mut self, ctx: &mut Context<Self>, input: Input) {
        self.withdraw();
        let is_probed = matches!(input, Input::Committer(committer::Input::Probed { .. }));
        let now_ms = self.parts.clock.now_ms();
        self.core.set_clock_standing(self.parts.clock.standing(now_ms));
        let effects = self.core.step(now_ms, input);
        let rests = is_probed || matches!(effects[..], [Effect::AwaitMq { .. }]);
        if matches!(effects[..], [Effect::CaughtUp { .. }]) {
            *lock(&self.rest) = self.core.rest(now_ms);
        }
        for effect in effects {
            self.carry_out(ctx, effect);
        }
        if rests && self.posted.is_wanted() {
            self.posted.post(self.core.report());
        }
        if self.core.is_finished() {
            self.end(ctx);
        }
    }

    fn withdraw(&self) {
        self.posted.withdraw();
        lock(&self.rest).take();
    }

    fn end(&mut self, ctx: &mut Context<Self>) {
        for caller in self.stopping.drain(..) {
            // The caller may have given up; ignore the error.
            let _ = caller.send(());
        }
        ctx.stop();
    }

    fn carry_out(&mut self, ctx: &mut Context<Self>, effect: Effect) {
        let (partition, mq) = (self.parts.partition, self.parts.mq.clone());
        match effect {
            Effect::ReadHead => {
                self.ask_kv(ctx, async move |kv| kv.head(partition).await, committer::Input::Head);
            }
            Effect::ReadTip => {
                self.ask_kv(ctx, async move |kv| kv.tip(partition).await, committer::Input::Tip);
            }
            Effect::ReadMq { from } => self.read_mq(ctx, from),
            Effect::AwaitMq { from } => self.await_mq(ctx, from),
            Effect::Probe { at_ms, from } => {
                let at_ms = at_ms.min(mq.confirmed_ms());
                let probe = async move { committer::Input::Probed { at_ms, read: mq.read(partition, from, 1).await } };
                self.feed(ctx, probe);
            }
            Effect::Append(append) => {
                self.ask_kv(ctx, async move |kv| kv.append(partition, append).await, committer::Input::Appended);
            }
            Effect::Publish(publication, batch) => self.publish(ctx, publication, batch),
            Effect::Answer(caller, result) => self.answer(caller, result),
            Effect::DirectOutcome(caller, outcome) => self.answer_capture(caller, outcome),
            Effect::Push(chunk) => self.push(ctx, chunk),
            Effect::CaughtUp { tip, at_ms } => self.announce_caught_up(tip, at_ms),
            Effect::RetryAfter { after_ms } => self.retry_after(ctx, Duration::from_millis(after_ms)),
            Effect::Trim { before } => self.trim(ctx, before),
            Effect::Note(note) => self.log(&note),
        }
    }

    fn await_mq(&mut self, ctx: &mut Context<Self>, from: Offset) {
        self.export_lag();
        if self.mq_wait.is_some_and(|(awaited, _)| awaited == from) {
            return;
        }
        let (partition, mq) = (self.parts.partition, self.parts.mq.clone());
        let arrived = polled_when_woken(async move { mq.wait_for_offset(partition, from).await });
        let wait = ctx.spawn(arrived.into_actor(self).map(move |arrived, gate, ctx| {
            gate.mq_wait.take_if(|(awaited, _)| *awaited == from);
            gate.step(ctx, Input::Committer(committer::Input::Arrived(arrived)));
        }));
        // If mq has lost writes, an earlier wait for a later offset would never end.
        if let Some((_, previous)) = self.mq_wait.replace((from, wait)) {
            ctx.cancel_future(previous);
        }
    }

    /// Beats are at multiples of their period, so that neighbouring partitions share one wake-up of each thread.
    fn until_beat(&self, period: Duration) -> Duration {
        let period_ms = (period.as_millis() as i64).max(1);
        let turn_ms = period_ms / BEAT_TURNS * i64::from(self.parts.partition.0 / BEAT_TOGETHER);
        Duration::from_millis((period_ms - (self.parts.clock.now_ms() - turn_ms).rem_euclid(period_ms)) as u64)
    }

    fn start_heartbeats(&self, ctx: &mut Context<Self>) {
        let period = self.parts.settings.heartbeat.duration().max(Duration::from_millis(1));
        let mut beats = interval_at(Instant::from_std(instant()) + self.until_beat(period), period);
        beats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let beats = stream::poll_fn(move |task| beats.poll_tick(task).map(Some));
        ctx.spawn(beats.into_actor(self).map(|_, gate, ctx| gate.step(ctx, Input::Heartbeat)).finish());
    }

    /// Retries after the pause, or as soon as a tier is back.
    fn retry_after(&self, ctx: &mut Context<Self>, pause: Duration) {
        let [of_mq, of_kv] = self.returns;
        let (mq, kv) = (self.parts.mq.wait_for_recovery(of_mq), self.parts.kv.wait_for_recovery(of_kv));
        let waited = async move {
            tokio::select! {
                () = tokio::time::sleep(pause) => [of_mq, of_kv],
                seen = mq => [seen, of_kv],
                seen = kv => [of_mq, seen],
            }
        };
        ctx.spawn(waited.into_actor(self).map(|returns, gate, ctx| {
            gate.returns = returns;
            gate.step(ctx, Input::Committer(committer::Input::Retry));
        }));
    }

    /// Feeds the future's input to the core once it is there.
    fn feed(&self, ctx: &mut Context<Self>, future: impl Future<Output = committer::Input> + 'static) -> SpawnHandle {
        ctx.spawn(future.into_actor(self).map(|input, gate, ctx| gate.step(ctx, Input::Committer(input))))
    }

    /// Calls kv, or its stand-in while kv is bypassed.
    fn ask_kv<T: 'static>(
        &self,
        ctx: &mut Context<Self>,
        ask: impl AsyncFnOnce(Arc<dyn Kv>) -> Result<T, TierError> + 'static,
        input: fn(Result<T, TierError>) -> committer::Input,
    ) {
        let (kv, turn) = self.kv.current();
        let call = async move { ask(kv).await };
        ctx.spawn(call.into_actor(self).map(move |result, gate, ctx| {
            let result = gate.kv.while_current(turn, result);
            gate.step(ctx, Input::Committer(input(result)));
        }));
    }

    fn switch_kv(&mut self, ctx: &mut Context<Self>, is_bypassed: bool) {
        self.kv.switched(is_bypassed);
        self.step(ctx, Input::KvSwitched(is_bypassed));
    }

    /// Switches between kv and its stand-in with each change.
    fn follow_bypass(&self, ctx: &mut Context<Self>, mut changes: BoxStream<'static, bool>) {
        let next = async move { changes.next().await.map(|is_bypassed| (is_bypassed, changes)) };
        ctx.spawn(polled_when_woken(next).into_actor(self).map(|next, gate, ctx| {
            if let Some((is_bypassed, changes)) = next {
                gate.switch_kv(ctx, is_bypassed);
                gate.follow_bypass(ctx, changes);
            }
        }));
    }

    fn read_mq(&mut self, ctx: &mut Context<Self>, from: Offset) {
        let (partition, mq) = (self.parts.partition, self.parts.mq.clone());
        let max_bytes = self.parts.settings.read_bytes.bytes();
        let read = async move { committer::Input::Mq(mq.read(partition, from, max_bytes).await) };
        match self.core.pause_ms() {
            0 => self.feed(ctx, read),
            pause_ms => ctx.run_later(Duration::from_millis(pause_ms), |gate, ctx| {
                gate.feed(ctx, read);
            }),
        };
    }

    fn publish(&mut self, ctx: &mut Context<Self>, publication: PublicationId, batch: Batch) {
        let partition = self.parts.partition;
        let is_probe = batch.header.span.is_empty();
        if batch.header.rows == 0 && !is_probe && matches!(batch.header.source.kind(), BatchKind::Pushed { .. }) {
            info!(%partition, source = %batch.header.source, span = %batch.header.span, "publishing an empty batch in place of a failed span");
        }
        let published = self.parts.mq.publish(partition, batch);
        let completed = move |result: Result<Offset, TierError>, gate: &mut Self, ctx: &mut Context<Self>| {
            if let Err(error) = result.as_ref().map_err(|error| error.to_string())
                && !is_probe
            {
                warn!(%partition, error, "mq did not acknowledge a batch");
            }
            gate.step(ctx, Input::Published(publication, result));
        };
        ctx.spawn(published.into_actor(self).map(completed));
    }

    fn answer(&mut self, caller: CallerId, result: IngestResult) {
        if let Ok(IngestAck { rows, duplicate: false, .. }) = &result {
            let label = SourceLabel { source: "push".into() };
            self.parts.metrics.changes_ingested.get_or_create(&label).inc_by(u64::from(*rows));
        }
        if let Err(IngestError::Shed { rows }) = result {
            self.parts.metrics.changes_shed.inc_by(u64::from(rows));
        }
        if let Some(reply) = self.ingest_callers.remove(&caller) {
            // The caller may have given up; ignore the error.
            let _ = reply.send(result);
        }
    }

    fn answer_capture(&mut self, caller: CallerId, outcome: DirectAppendOutcome) {
        if let DirectAppendOutcome::Shed { rows } = outcome {
            self.parts.metrics.changes_shed.inc_by(u64::from(rows));
        }
        if let Some(reply) = self.captures.remove(&caller) {
            // If the capture has given up, it sends the batch again.
            let _ = reply.send(outcome);
        }
    }

    fn push(&mut self, ctx: &mut Context<Self>, chunk: Chunk) {
        let taken = self.parts.owners.push(self.parts.partition, chunk);
        self.step(ctx, Input::Pushed { taken });
        self.export_lag();
    }

    fn announce_caught_up(&self, tip: Tip, at_ms: i64) {
        self.parts.owners.caught_up(CaughtUp { partition: self.parts.partition, tip, at_ms });
    }

    fn trim(&self, ctx: &mut Context<Self>, wanted: Offset) {
        let (partition, mq, owners) = (self.parts.partition, self.parts.mq.clone(), self.parts.owners.clone());
        let trim = async move {
            let before = owners.limit_trim(LimitTrim { partition, wanted }).await;
            if before > 0
                && let Err(error) = mq.trim(partition, before).await
            {
                warn!(%partition, before, %error, "cannot trim mq");
            }
        };
        ctx.spawn(trim.into_actor(self));
    }

    fn log(&self, note: &OperatorNote) {
        let (partition, epoch) = (self.parts.partition.0, self.parts.epoch);
        match note {
            OperatorNote::TookOver { tip, offset } => {
                debug!(partition, epoch, %tip, offset, "gate continues from kv's head")
            }
            // The node logs the failure of a tier once, for all partitions.
            OperatorNote::Failed(error @ TierError::Unavailable { .. }) => {
                debug!(partition, epoch, %error, "gate failed and will retry")
            }
            OperatorNote::Failed(error) => warn!(partition, epoch, %error, "gate failed and will retry"),
            OperatorNote::Fenced { found } => {
                error!(partition, epoch, %found, "fenced by a newer gate; this one stops")
            }
            OperatorNote::MqTrimmed { from, to } => {
                warn!(
                    partition,
                    from, to, "mq has trimmed batches that kv lacks; answers say so unless a snapshot has them"
                )
            }
            OperatorNote::MqWentBack { offset, end } => {
                warn!(partition, offset, end, "mq has lost writes that kv has; reading the batches that it has now")
            }
        }
    }

    fn export_lag(&self) {
        let label = PartitionLabel { partition: self.parts.partition.0 };
        self.parts.metrics.mq_lag_changes.get_or_create(&label).set(self.core.lag_changes() as i64);
    }
}

/// For long waits: an actor polls all its futures several times, whichever has woken it.
async fn polled_when_woken<F: Future>(future: F) -> F::Output {
    FuturesUnordered::from_iter([future]).next().await.expect("it has one future")
}

impl Drop for GateActor {
    fn drop(&mut self) {
        self.withdraw();
    }
}

impl Actor for GateActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(self.parts.settings.mailbox);
        self.start_heartbeats(ctx);
        let mut changes = self.parts.kv.watch_bypass();
        // The present state, before anything is read.
        if let Some(is_bypassed) = changes.next().now_or_never().flatten() {
            self.switch_kv(ctx, is_bypassed);
        }
        self.step(ctx, Input::Start);
        self.follow_bypass(ctx, changes);
    }
}

impl Handler<IngestRequest> for GateActor {
    type Result = ResponseFuture<IngestResult>;

    fn handle(&mut self, request: IngestRequest, ctx: &mut Context<Self>) -> Self::Result {
        let (reply, result) = oneshot::channel();
        self.last_caller += 1;
        self.ingest_callers.insert(self.last_caller, reply);
        let unchecked = self.core.rows_to_check(self.parts.clock.now_ms(), &request);
        let schema = request.schema();
        self.step(ctx, Input::Ingest(self.last_caller, request));
        self.parts.idle.had_rows(self.parts.partition, ctx.address().downgrade().recipient(), self.rest.clone());
        let receipts = self.parts.receipts.clone();
        let mq = self.parts.mq.clone();
        let partition = self.parts.partition;
        Box::pin(async move {
            let ack = result.await.unwrap_or(Err(IngestError::GateStopped))?;
            if let Some(sent) = unchecked.filter(|_| ack.duplicate) {
                // Boxed, so that other requests do not carry its state.
                Box::pin(check_duplicate(&*receipts, &*mq, partition, sent, schema)).await?;
            }
            Ok(ack)
        })
    }
}

impl Handler<TrackedIngest> for GateActor {
    type Result = ResponseFuture<IngestResult>;

    fn handle(&mut self, TrackedIngest { request, received }: TrackedIngest, ctx: &mut Context<Self>) -> Self::Result {
        // The caller may have given up; ignore the error.
        let _ = received.send(());
        self.handle(request, ctx)
    }
}

impl Handler<DirectAppend> for GateActor {
    type Result = ResponseFuture<DirectAppendOutcome>;

    fn handle(&mut self, DirectAppend { batch, changes, .. }: DirectAppend, ctx: &mut Context<Self>) -> Self::Result {
        let (reply, outcome) = oneshot::channel();
        self.last_caller += 1;
        self.captures.insert(self.last_caller, reply);
        self.step(ctx, Input::DirectBatch { id: self.last_caller, batch, changes });
        let stopped = DirectAppendOutcome::Failed { reason: "the gate stopped".into() };
        Box::pin(async move { outcome.await.unwrap_or(stopped) })
    }
}

impl Handler<ProbeNow> for GateActor {
    type Result = ();

    fn handle(&mut self, _: ProbeNow, ctx: &mut Context<Self>) {
        self.step(ctx, Input::Committer(committer::Input::Heartbeat));
    }
}

impl Handler<StopGate> for GateActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, stop: StopGate, ctx: &mut Context<Self>) -> Self::Result {
        let (sender, ended) = oneshot::channel();
        self.stopping.push(sender);
        // mq may never acknowledge a batch, so the wait for it is limited.
        ctx.run_later(self.parts.settings.publish_timeout.duration(), |gate, ctx| gate.end(ctx));
        self.step(ctx, if stop.is_replaced { Input::Replaced } else { Input::Stop });
        Box::pin(async move {
            // An error means that the actor is gone, too.
            let _ = ended.await;
        })
    }
}

impl Handler<ObserveGate> for GateActor {
    type Result = MessageResult<ObserveGate>;

    fn handle(&mut self, _: ObserveGate, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.core.report())
    }
}

#[cfg(test)]
#[path = "gate_actor_tests.rs"]
mod tests;
