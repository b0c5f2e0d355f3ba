//! Runs one partition's computation: messages and timers become inputs of `partition`, and its effects are carried out.
//!
//! Invariant: `partition` makes all decisions. Calls to tiers run beside the actor, and their results come back as inputs; the state is
//! never borrowed across an await.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{self, Poll, ready};

use actix::{
    Actor, ActorFuture, ActorFutureExt, AsyncContext, Context, Handler, Message, MessageResult, ResponseFuture,
    WrapFuture,
};
use futures::future::OptionFuture;
use futures::{FutureExt, StreamExt};
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Epoch, PartitionId, SourceId, Tip};
use holdfast_model::position::Span;
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::OwnerChanges;
use holdfast_net::control::Directory;
use holdfast_net::peers::DirectoryWatch;
use holdfast_rpc::counted_service::ReadCounted;
use holdfast_rpc::counted_table::CountedTable;
use holdfast_rpc::listing_service::ReadListing;
use holdfast_rpc::message::{
    CaughtUp, CopyState, LimitTrim, PushChunk, ReadArchive, ReadChangedKeys, ReadChangesSinceCold, ReadMoment,
    ReadReceipts, ReadState,
};
use holdfast_runtime::clock::{self, Clock, timed};
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::posted_report::PostedReport;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::listing::PartitionListing;
use holdfast_tiers::cold::{ChangesSinceCold, Cold};
use holdfast_tiers::kv::{Kv, seeded};
use holdfast_tiers::mq::Offset;
use holdfast_tiers::owner_moment::OwnerMoment;
use holdfast_tiers::stand_in::active_kv::ActiveKv;
use holdfast_tiers::{Sink, SinkName, SinkRead, SinkWrite, TierError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tracing::{debug, info, warn};

use super::file_worker_service::FileWorker;
use super::first_rows_service::FirstRowsClient;
use super::idle_partitions_service::SharedRest;
use super::linux_thread::SharedThread;
use super::result_memory::ResultMemory;
use super::snapshot_service::{self, SnapshotCopies};
use super::wakeups_service::Wakeups;
use crate::history_load::HistoryLoad;
use crate::partition::Partition;
use crate::partition::events::{Effect, Input, PartitionReport};
use crate::partition::file_tasks::{FileTask, StatesFor};
use crate::partition::phase::PartitionPhase;
use crate::partition::standby::WarmStandby;
use crate::settings::Settings;

/// The memory of results is measured after so many rows, and with each report.
const MEASURED_ROWS: u64 = 1 << 14;

#[derive(Clone)]
pub struct PartitionParts {
    pub partition: PartitionId,
    /// Of the cluster.
    pub partitions: u16,
    pub epoch: Epoch,
    pub kv: Arc<dyn Kv>,
    pub hot: Arc<dyn Sink>,
    pub cache: Arc<dyn Sink>,
    pub cold: Arc<dyn Cold>,
    pub catalog: Arc<Catalog>,
    pub settings: Settings,
    pub clock: Clock,
    pub metrics: Metrics,
    pub directories: DirectoryWatch,
    /// The thread on which this partition is computed.
    pub thread: Arc<SharedThread>,
    /// Limits concurrent reads of chunks over all partitions.
    pub reads: Arc<Semaphore>,
    pub files: FileWorker,
    pub memory: Arc<Mutex<ResultMemory>>,
    pub load: Arc<Mutex<HistoryLoad>>,
    /// Limits the partitions that have much of a load of history in memory.
    pub load_turns: Arc<Semaphore>,
    /// Limits those that gather closed days for cold. Apart from `load_turns`, whose holders may wait for this.
    pub rewrite_turns: Arc<Semaphore>,
    pub copies: SnapshotCopies,
    pub first_rows: Arc<FirstRowsClient>,
    pub rest: Arc<SharedRest>,
}

/// Gives the partition's report.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "PartitionReport")]
pub struct ObservePartition;

/// Ends the computation; answered once everything possible is emitted and saved.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct StopPartition;

pub struct PartitionActor {
    parts: PartitionParts,
    core: Partition,
    kv: ActiveKv,
    wakeups: Wakeups,
    pub(super) posted: PostedReport<PartitionReport>,
    /// Callers of `StopPartition`.
    stopping: Vec<oneshot::Sender<()>>,
    /// The phase that was last logged.
    phase: PartitionPhase,
    /// The rows that the metrics have counted.
    rows: u64,
    /// `rows_folded` when the memory of results was last measured.
    measured_rows: u64,
    load_turn: Option<OwnedSemaphorePermit>,
    rewrite_turn: Option<OwnedSemaphorePermit>,
}

/// As owners and standbys begin.
pub fn new_partition(
    (partition, partitions): (PartitionId, u16),
    epoch: Epoch,
    catalog: Arc<Catalog>,
    settings: &Settings,
    directory: &Directory,
) -> Partition {
    let since = directory.tables_since.iter().map(|(table, since)| (*table, ActorEpoch::new(*since, 0).number()));
    let mut core = Partition::new(partition, epoch, catalog, settings.clone()).with_tables_since(since.collect());
    core.set_deleted_keys(&directory.deleted_keys, partitions);
    core
}

impl PartitionActor {
    pub fn new(parts: PartitionParts, standby: Option<WarmStandby>) -> Self {
        let (place, directory) = ((parts.partition, parts.partitions), parts.directories.borrow().clone());
        let core = new_partition(place, parts.epoch, parts.catalog.clone(), &parts.settings, &directory);
        Self {
            core: core.with_standby(standby),
            kv: ActiveKv::new(parts.kv.clone()),
            wakeups: Wakeups::default(),
            posted: PostedReport::default(),
            stopping: Vec::new(),
            phase: PartitionPhase::default(),
            rows: 0,
            measured_rows: 0,
            load_turn: None,
            rewrite_turn: None,
            parts,
        }
    }

    /// With the watermark that came while it rested.
    fn current(&mut self) -> &mut Partition {
        if let Some(at_ms) = self.parts.rest.take_watermark_ms() {
            self.core.on_renewed(at_ms);
        }
        &mut self.core
    }

    fn step(&mut self, input: Input, context: &mut Context<Self>) {
        self.posted.withdraw();
        self.parts.rest.withdraw();
        // An idle partition's work begins with its gate's word, and ends once the sinks have their records.
        let may_rest = matches!(input, Input::CaughtUp { .. } | Input::Written(..));
        if let Input::KvSwitched(is_bypassed) = input {
            self.kv.switched(is_bypassed);
        }
        let share = self.parts.thread.share();
        self.current().set_cpu_share(share);
        let directory = self.parts.directories.borrow().clone();
        self.core.set_deleted_keys(&directory.deleted_keys, self.parts.partitions);
        self.core.raise_cluster_version(directory.cluster_version);
        self.core.set_push_history(&directory.push_history);
        self.core.set_has_cold(self.parts.files.has_cold());
        self.core.set_cache_capacity(self.parts.cache.partition_capacity());
        let now_ms = self.parts.clock.now_ms();
        self.core.set_clock_confirmed(self.parts.clock.standing(now_ms).is_confirmed());
        self.core.follow_load(now_ms, &mut lock(&self.parts.load));
        let thread_us = || clock::thread_time().as_micros() as i64;
        let had_rows = self.core.first_rows().is_some();
        for effect in self.core.step_timed(now_ms, input, thread_us) {
            self.run(effect, context);
        }
        if let Some(rows) = self.core.first_rows().filter(|_| !had_rows) {
            context.spawn(self.parts.first_rows.clone().save(self.parts.partition, rows.clone()).into_actor(self));
        }
        if directory.cluster_version.has_sections()
            && let Some(mark) = self.core.take_push_mark()
        {
            self.parts.first_rows.save_mark(self.parts.partition, mark);
        }
        self.load_turn.take_if(|_| !self.core.needs_its_turn());
        self.rewrite_turn.take_if(|_| !self.core.is_rewriting_cold());
        self.publish_progress();
        self.set_timer();
        let will_post = may_rest && !self.core.is_emitting() && self.posted.is_wanted();
        if will_post || self.core.rows_folded().abs_diff(self.measured_rows) >= MEASURED_ROWS {
            self.limit_memory(context);
        }
        if will_post {
            self.posted.post(self.core.report());
        }
        if let Some(rest) = self.core.rest() {
            self.parts.rest.post(rest, directory);
        }
    }

    fn run(&mut self, effect: Effect, context: &mut Context<Self>) {
        let partition = self.parts.partition;
        match effect {
            Effect::ReadSnapshot => self.read_snapshot(context),
            Effect::ReadHead => self.call_kv(context, async move |kv| kv.head(partition).await, Input::HeadRead),
            Effect::Rewind(missing) => self.rewind(missing, context),
            Effect::ReadChunks { after } => self.read_chunks(after, context),
            Effect::ReadSinkHead(name) => {
                let PartitionParts { hot, cache, cold, .. } = self.parts.clone();
                self.call(context, async move {
                    let head = match name {
                        SinkName::Hot => hot.head(partition).await,
                        SinkName::Cache => cache.head(partition).await,
                        SinkName::Cold => cold.head(partition).await,
                    };
                    Input::SinkHead(name, head)
                });
            }
            Effect::Write(name, write) => self.write_sink(name, write, context),
            // This machine may be lost with its spool. The next owner then counts those rows again.
            Effect::PutSnapshot(_) if self.parts.settings.is_kv_volatile && self.parts.files.are_waiting(partition) => {
                let waits =
                    TierError::Busy { tier: "cold", reason: "the next snapshot waits for spooled files".into() };
                self.call(context, async { Input::SnapshotPut(Err(waits)) });
            }
            Effect::PutSnapshot(snapshot) => {
                let put = async move |kv: Arc<dyn Kv>| kv.put_snapshot(partition, snapshot).await;
                self.call_kv(context, put, Input::SnapshotPut);
            }
            // A copy is of no use without its files.
            Effect::CopySnapshot(_) if self.parts.files.are_waiting(partition) => {
                self.call(context, async { Input::SnapshotCopied(None) });
            }
            Effect::CopySnapshot(copy) => {
                let (made_ms, copied) = (copy.made_ms, self.parts.copies.make(partition, copy));
                self.call(context, async move { Input::SnapshotCopied(copied.await.then_some(made_ms)) });
            }
            Effect::File(task) => self.run_file_task(task, context),
            Effect::Warn(text) => warn!(%partition, "{text}"),
            Effect::StandIn(head) => self.parts.kv.set_stand_in_head(partition, self.parts.epoch, Some(head)),
            Effect::Trim { through, before_ms } => {
                let (kv, _) = self.kv.current();
                let trim = async move { kv.trim(partition, through, before_ms).await };
                context.spawn(trim.into_actor(self).map(move |trimmed, actor, context| match trimmed {
                    Ok(()) => actor.step(Input::Trimmed { through, before_ms }, context),
                    Err(error) => debug!(%partition, %error, "cannot trim kv"),
                }));
            }
            Effect::Visible { at_ms } => {
                let now_ms = self.parts.clock.now_ms();
                for at_ms in at_ms {
                    self.parts.metrics.freshness_seconds.observe((now_ms - at_ms).max(0) as f64 / 1_000.0);
                }
            }
            Effect::End => {
                self.parts.files.release(partition);
                self.parts.kv.set_stand_in_head(partition, self.parts.epoch, None);
                for caller in self.stopping.drain(..) {
                    // The caller may have given up; ignore the error.
                    let _ = caller.send(());
                }
            }
        }
    }

    fn run_file_task(&mut self, task: FileTask, context: &mut Context<Self>) {
        let needs_turn =
            matches!(task, FileTask::ReadStates(StatesFor::Sink(SinkName::Cold), _)) && self.rewrite_turn.is_none();
        let turn = OptionFuture::from(needs_turn.then(|| self.parts.rewrite_turns.clone().acquire_owned()));
        let work = self.parts.files.run(self.parts.partition, &self.parts.catalog, task);
        let done = async move { (turn.await.and_then(Result::ok), work.await) };
        context.spawn(done.into_actor(self).map(|(turn, (result, permit)), actor, context| {
            actor.rewrite_turn = actor.rewrite_turn.take().or(turn);
            actor.step(Input::File(result), context);
            // What was read is counted, and its memory is free, only now.
            drop(permit);
        }));
    }

    fn read_snapshot(&mut self, context: &mut Context<Self>) {
        let partition = self.parts.partition;
        let PartitionParts { cold, hot, first_rows, .. } = self.parts.clone();
        let has_baseline = self.core.phase().has_baseline();
        let hot = (!self.parts.settings.is_kv_volatile).then_some(hot);
        let read = async move |kv: Arc<dyn Kv>| {
            let in_kv = kv.snapshot(partition).await;
            if in_kv.as_ref().is_err_and(TierError::is_retryable) {
                return Ok(Input::SnapshotRead(in_kv));
            }
            let newer = snapshot_service::newer((&*cold, partition), snapshot_service::sound(&in_kv)).await;
            let found = snapshot_service::newest(newer, in_kv, (hot.as_deref(), partition)).await?;
            let rows = if found.is_some() || has_baseline { None } else { first_rows.read(partition).await? };
            Ok(rows.map_or(Input::SnapshotRead(Ok(found)), Input::SnapshotAbsent))
        };
        self.call_kv(context, read, |input| input.unwrap_or_else(|error| Input::SnapshotRead(Err(error))));
    }

    fn rewind(&mut self, missing: Vec<(SourceId, Span)>, context: &mut Context<Self>) {
        let (partition, now_ms) = (self.parts.partition, self.parts.clock.now_ms());
        warn!(%partition, spans = missing.len(), "kv's head covers changes that are not counted; they are replayed from mq");
        let rewind = async move |kv: Arc<dyn Kv>| seeded::rewind(&*kv, partition, &missing, now_ms).await;
        self.call_kv(context, rewind, Input::Rewound);
    }

    fn read_chunks(&mut self, after: Tip, context: &mut Context<Self>) {
        let partition = self.parts.partition;
        let (most_bytes, reads) = (self.parts.settings.kv_read_bytes.bytes(), self.parts.reads.clone());
        let (kv, generation) = self.kv.current();
        let turns = self.core.is_loading_history(self.parts.clock.now_ms()).then(|| self.parts.load_turns.clone());
        let read = async move {
            let turn = OptionFuture::from(turns.map(Semaphore::acquire_owned)).await.and_then(Result::ok);
            // The semaphore is never closed; and a read without a permit would still be correct.
            let permit = reads.acquire_owned().await.ok();
            (kv.chunks(partition, after, most_bytes).await, permit, turn)
        };
        context.spawn(read.into_actor(self).map(move |(read, permit, turn), actor, context| {
            actor.load_turn = turn;
            let read = actor.kv.while_current(generation, read);
            actor.step(Input::ChunksRead(read), context);
            // The chunks are counted and their memory is free only now.
            drop(permit);
        }));
    }

    fn write_sink(&mut self, name: SinkName, write: SinkWrite, context: &mut Context<Self>) {
        let partition = self.parts.partition;
        let (hot, cache, cold) = (self.parts.hot.clone(), self.parts.cache.clone(), self.parts.cold.clone());
        let is_record_only = write.is_record_only();
        let write = async move {
            match name {
                SinkName::Hot => hot.write(partition, write).await,
                SinkName::Cache => cache.write(partition, write).await,
                SinkName::Cold => cold.write(partition, write).await,
            }
        };
        if is_record_only {
            // Measuring it would cost as much as writing it.
            return self.call(context, write.map(move |written| Input::Written(name, written)));
        }
        context.spawn(timed(write).into_actor(self).map(move |(written, cpu_time), actor, context| {
            actor.core.add_emission_cost(name, cpu_time.as_micros() as i64);
            actor.step(Input::Written(name, written), context);
        }));
    }

    /// Runs a call to a tier beside the actor; its result becomes an input.
    fn call(&self, context: &mut Context<Self>, call: impl Future<Output = Input> + 'static) {
        context.spawn(call.into_actor(self).map(|input, actor, context| actor.step(input, context)));
    }

    /// Tells the others what this partition's results need, and stops a metric if all need too much.
    fn limit_memory(&mut self, context: &mut Context<Self>) {
        self.measured_rows = self.core.rows_folded();
        let sizes = self.core.metric_bytes().collect();
        let largest = lock(&self.parts.memory).report((self.parts.partition, self.parts.epoch), sizes);
        if let Some(table) = largest {
            self.step(Input::StopMetric(table), context);
        }
    }

    /// Calls kv, or the stand-in that has taken its place. A result that arrives after a switch becomes an error.
    fn call_kv<T: 'static>(
        &self,
        context: &mut Context<Self>,
        call: impl AsyncFnOnce(Arc<dyn Kv>) -> Result<T, TierError> + 'static,
        input: fn(Result<T, TierError>) -> Input,
    ) {
        let (kv, generation) = self.kv.current();
        let called = async move { call(kv).await };
        context.spawn(called.into_actor(self).map(move |result, actor, context| {
            let result = actor.kv.while_current(generation, result);
            actor.step(input(result), context);
        }));
    }

    /// Updates metrics, and logs a new phase.
    fn publish_progress(&mut self) {
        let rows = self.core.rows_applied();
        // Rows of a restored snapshot were counted by another owner.
        if matches!(self.phase, PartitionPhase::CatchingUp { .. } | PartitionPhase::Counting) && rows > self.rows {
            self.parts.metrics.changes_applied.inc_by(rows - self.rows);
        }
        self.rows = rows;
        if *self.core.phase() == self.phase {
            return;
        }
        self.phase = self.core.phase().clone();
        let (partition, epoch, phase) = (self.parts.partition, self.parts.epoch, &self.phase);
        match phase {
            PartitionPhase::Stalled { reason } => warn!(%partition, epoch, reason, "partition stalled"),
            PartitionPhase::Fenced { found } => warn!(%partition, epoch, found, "fenced by a newer owner"),
            PartitionPhase::Counting => info!(%partition, epoch, "partition has caught up"),
            _ => debug!(%partition, epoch, ?phase, "partition entered a new phase"),
        }
    }

    fn set_timer(&mut self) {
        if let Some(wake_ms) = self.core.wake_ms() {
            self.wakeups.set_timer(self.parts.clock.now_ms(), wake_ms);
        }
    }
}

/// Feeds an actor its wake-ups until its partition is over.
struct Waking;

impl ActorFuture<PartitionActor> for Waking {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut PartitionActor,
        context: &mut Context<PartitionActor>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        if actor.core.phase().is_over() {
            return Poll::Ready(());
        }
        let input = ready!(actor.wakeups.poll(task));
        actor.step(input, context);
        // The calls of this step begin before the next one.
        task.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Actor for PartitionActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(usize::from(self.parts.settings.mailbox));
        let mut changes = self.parts.kv.watch_bypass();
        // The present state must be known before anything is read.
        self.step(changes.next().now_or_never().flatten().map_or(Input::Tick, Input::KvSwitched), context);
        let (PartitionParts { kv, hot, cache, cold, .. }, wakeups) = (self.parts.clone(), &mut self.wakeups);
        wakeups.follow(changes.map(Input::KvSwitched).boxed());
        wakeups.follow_recoveries(kv, Kv::wait_for_recovery, || Input::KvIsBack);
        wakeups.follow_recoveries(hot, Sink::wait_for_recovery, || Input::SinkIsBack(SinkName::Hot));
        wakeups.follow_recoveries(cache, Sink::wait_for_recovery, || Input::SinkIsBack(SinkName::Cache));
        wakeups.follow_recoveries(cold, Cold::wait_for_recovery, || Input::SinkIsBack(SinkName::Cold));
        context.spawn(Waking);
    }
}

impl Drop for PartitionActor {
    fn drop(&mut self) {
        self.posted.withdraw();
        lock(&self.parts.memory).forget((self.parts.partition, self.parts.epoch));
    }
}

impl Handler<PushChunk> for PartitionActor {
    type Result = ();

    fn handle(&mut self, push: PushChunk, context: &mut Context<Self>) {
        assert_eq!(push.partition, self.parts.partition, "routed to the wrong partition");
        self.step(Input::Push(push.chunk), context);
    }
}

impl Handler<CaughtUp> for PartitionActor {
    type Result = ();

    fn handle(&mut self, caught_up: CaughtUp, context: &mut Context<Self>) {
        assert_eq!(caught_up.partition, self.parts.partition, "routed to the wrong partition");
        self.step(Input::CaughtUp { tip: caught_up.tip, at_ms: caught_up.at_ms }, context);
    }
}

impl Handler<ReadState> for PartitionActor {
    type Result = Result<SinkRead, TierError>;

    fn handle(&mut self, read: ReadState, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        let state = self.current().read_state_at(&read.query, read.after.as_ref(), read.commit);
        // An emission that is awaited may be due sooner.
        self.set_timer();
        state
    }
}

impl Handler<ReadChangesSinceCold> for PartitionActor {
    type Result = Result<ChangesSinceCold, TierError>;

    fn handle(&mut self, read: ReadChangesSinceCold, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        self.current().changes_since_cold_at(&read.query, read.commit)
    }
}

impl Handler<ReadArchive> for PartitionActor {
    type Result = Result<ArchivedRows, TierError>;

    fn handle(&mut self, read: ReadArchive, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        match read.commit {
            Some(commit) => self.current().archived_rows_at(&read.table, commit),
            None => self.current().archived_rows(&read.table),
        }
    }
}

impl Handler<ReadListing> for PartitionActor {
    type Result = Result<PartitionListing, TierError>;

    fn handle(&mut self, read: ReadListing, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        self.current().listing(&read.query)
    }
}

impl Handler<ReadMoment> for PartitionActor {
    type Result = Result<OwnerMoment, TierError>;

    fn handle(&mut self, read: ReadMoment, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        self.current().moment(&read.query)
    }
}

impl Handler<ReadChangedKeys> for PartitionActor {
    type Result = Result<OwnerChanges, TierError>;

    fn handle(&mut self, read: ReadChangedKeys, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        self.current().changed_keys(read.known)
    }
}

impl Handler<ReadReceipts> for PartitionActor {
    type Result = Result<Vec<Receipt>, TierError>;

    fn handle(&mut self, read: ReadReceipts, _: &mut Context<Self>) -> Self::Result {
        self.core.receipts(&read.last_rows)
    }
}

impl Handler<ReadCounted> for PartitionActor {
    type Result = Result<CountedTable, TierError>;

    fn handle(&mut self, read: ReadCounted, _: &mut Context<Self>) -> Self::Result {
        assert_eq!(read.partition, self.parts.partition, "routed to the wrong partition");
        self.core.counted_table(&read.table, read.with_rows)
    }
}

impl Handler<CopyState> for PartitionActor {
    type Result = Result<i64, String>;

    fn handle(&mut self, copy: CopyState, context: &mut Context<Self>) -> Self::Result {
        let now_ms = self.parts.clock.now_ms();
        let copied = self.current().copy_for_backup(now_ms, copy.after_ms);
        self.step(Input::Tick, context);
        copied
    }
}

impl Handler<LimitTrim> for PartitionActor {
    type Result = Offset;

    fn handle(&mut self, request: LimitTrim, context: &mut Context<Self>) -> Offset {
        let limit = self.core.limit_trim(request.wanted);
        self.step(Input::Tick, context);
        limit
    }
}

impl Handler<ObservePartition> for PartitionActor {
    type Result = MessageResult<ObservePartition>;

    fn handle(&mut self, _: ObservePartition, context: &mut Context<Self>) -> Self::Result {
        self.limit_memory(context);
        MessageResult(self.core.report())
    }
}

impl Handler<StopPartition> for PartitionActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: StopPartition, context: &mut Context<Self>) -> Self::Result {
        let (sender, ended) = oneshot::channel();
        if !self.core.phase().is_over() {
            self.stopping.push(sender);
            self.step(Input::Stop, context);
        }
        Box::pin(async move {
            // An error means that the actor is gone: then there is nothing to wait for.
            let _ = ended.await;
        })
    }
}

#[cfg(test)]
#[path = "partition_actor_tests.rs"]
mod tests;
