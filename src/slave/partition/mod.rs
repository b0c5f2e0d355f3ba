//! One partition's computation: recovers from kv, counts chunks in order, emits to hot, cache and cold, and saves snapshots. Pure:
//! `step(now, input)` gives the effects that an actor runs and whose results come back as inputs.
//!
//! In Kafka Streams' words: a task with its state store, which restores from a checkpoint and the changelog.
//!
//! Invariant: everything that is emitted was counted, and everything that was counted is in `Applied`. Whatever fails is retried, and
//! memory does not grow meanwhile (design I1, I3, I4, I6).

mod archiving;
pub mod chunk_cursor;
pub mod chunk_retention;
mod closing;
mod emitting;
mod erasing;
pub mod events;
pub mod file_tasks;
mod joined_changes;
mod keeping_files;
mod loading;
mod loss;
mod pause;
pub mod phase;
mod reconciliation;
pub mod rest;
mod rolled_back;
mod sink_removal;
pub mod snapshot;
mod snapshot_forms;
pub mod snapshot_schedule;
mod snapshotting;
mod stand_in;
pub mod standby;
mod state_query;
mod upserting;
pub mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::applied::Applied;
use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::first_rows::FirstRows;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Epoch, Key, PartitionId};
use holdfast_model::push_history::{PushHistory, PushMark, RestorePoint};
use holdfast_model::units::Millis;
use holdfast_tiers::mq::Offset;
use holdfast_tiers::{SINKS, SinkName};

use super::closed_days::state_runs::StateReader;
use super::emission::cpu_contention::CpuShare;
use super::emission::{PendingWork, SinkWriter};
use super::file_names::FileNames;
use super::history_load::{HistoryLoad, NewHistory};
use super::settings::Settings;
use super::state::AggregateState;
use chunk_cursor::ChunkCursor;
use chunk_retention::ChunkRetention;
use closing::Closing;
use events::{Effect, Input, PartitionReport};
use loss::Loss;
use pause::PauseReason;
use phase::PartitionPhase;
use reconciliation::Reconciliation;
use sink_removal::SinkRemoval;
use snapshot_schedule::SnapshotSchedule;
use stand_in::StandIn;
use standby::WarmStandby;
use upserting::WaitingChunks;
use watermarks::Watermarks;

/// One partition's computation.
#[derive(Debug)]
pub struct Partition {
    id: PartitionId,
    epoch: Epoch,
    catalog: Arc<Catalog>,
    /// The first epoch in which each metric table was in force, for those that came later.
    tables_since: BTreeMap<MetricTableId, Epoch>,
    settings: Settings,

    // Recovery.
    phase: PartitionPhase,
    kv_read: KvRead,
    /// Until the snapshot is read.
    standby: Option<Box<WarmStandby>>,
    /// `None`: kv is in use.
    stand_in: Option<StandIn>,
    reconciliation: Reconciliation,
    /// `None`: all that is missing can be named.
    loss: Option<Loss>,
    /// kv's last error; `None` again once kv works.
    kv_error: Option<String>,
    /// Why kv's snapshot could not be decoded. Answers may repeat it, unlike what kv itself has said.
    snapshot_fault: Option<String>,

    // What is counted.
    cursor: ChunkCursor,
    state: AggregateState,
    watermarks: Watermarks,
    /// mq's offset up to which the highest chunk counted covers mq.
    mq_offset: Offset,
    /// The last watermark that a gate has given to this owner itself, Unix milliseconds.
    caught_up_ms: i64,
    waiting: Option<WaitingChunks>,
    first_rows: Option<FirstRows>,
    /// What the masters know of this partition's pushed rows.
    push_mark: Option<PushMark>,
    restored: Option<RestorePoint>,
    confirmed_ms: i64,

    // What is emitted.
    sinks: [SinkWriter; SINKS.len()],
    share: CpuShare,
    /// The cache's `partition_capacity`.
    cache_capacity: Option<usize>,
    /// Those of this partition; nothing of them is kept. And the number of all in the cluster.
    deleted_keys: Arc<BTreeSet<Key>>,
    known_deletions: u32,
    /// Rows were counted since the sinks were last told which blocks changed.
    uncollected: bool,
    /// Since when the state has rows whose commit it has not counted, Unix milliseconds.
    uncommitted_since_ms: Option<i64>,
    /// How often the sinks were told of changed blocks.
    blocks_version: u64,
    /// Queries answered from the state: each answer has a number of its own.
    state_reads: u64,
    joined_changes: joined_changes::JoinedChanges,

    // What is saved.
    snapshots: SnapshotSchedule,
    retention: ChunkRetention,
    /// When the first chunk was made that this owner counted and did not find in a snapshot, Unix milliseconds.
    unsaved_ms: Option<i64>,
    /// False: the cluster has no cold tier, so it keeps no rows.
    has_cold: bool,
    /// False: nothing is removed for its age (design I15).
    is_clock_confirmed: bool,
    file_names: FileNames,
    knows_orphans: bool,
    closing: Closing,
    history: NewHistory,
    /// For sinks that get all blocks: what they still need of those that are not in memory.
    closed_readers: [Option<StateReader>; SINKS.len()],
    removal: SinkRemoval,
}

/// The call to kv that must come before its chunks are read: at the start, and when the chain of chunks broke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KvRead {
    DueSnapshot,
    DueHead,
    DueRewind,
    InFlight,
    None,
}

/// Spreads the first emissions to cold over the interval, and so all later ones.
fn turn(partition: PartitionId, interval: Millis) -> Millis {
    const TURNS: u64 = 32;
    Millis(interval.0 * (u64::from(partition.0) % TURNS + 1) / TURNS)
}

impl Partition {
    pub fn new(id: PartitionId, epoch: Epoch, catalog: Arc<Catalog>, settings: Settings) -> Self {
        Self {
            id,
            epoch,
            phase: PartitionPhase::default(),
            kv_read: KvRead::DueSnapshot,
            standby: None,
            stand_in: None,
            reconciliation: Reconciliation::Complete,
            loss: None,
            kv_error: None,
            snapshot_fault: None,
            cursor: ChunkCursor::new(settings.retry),
            state: AggregateState::new(&catalog),
            watermarks: Watermarks::new(&catalog),
            mq_offset: 0,
            caught_up_ms: 0,
            waiting: None,
            first_rows: None,
            push_mark: None,
            restored: None,
            confirmed_ms: 0,
            sinks: SINKS.map(|name| {
                let sink = SinkWriter::new(epoch, settings.interval(name), &settings);
                if name == SinkName::Cold {
                    sink.first_after(turn(id, settings.cold_interval))
                } else {
                    sink.with_patches(settings.patch_rows)
                }
            }),
            share: CpuShare::default(),
            cache_capacity: None,
            deleted_keys: Arc::default(),
            known_deletions: 0,
            uncollected: false,
            uncommitted_since_ms: None,
            blocks_version: 0,
            state_reads: 0,
            joined_changes: Default::default(),
            snapshots: SnapshotSchedule::new(settings.retry, settings.snapshot_pause_most)
                .with_prompt_copies(settings.is_kv_volatile),
            retention: ChunkRetention::new(settings.kv_keep),
            unsaved_ms: None,
            has_cold: true,
            is_clock_confirmed: true,
            file_names: FileNames::new(epoch),
            knows_orphans: false,
            closing: Closing::default(),
            history: NewHistory::default(),
            closed_readers: Default::default(),
            removal: SinkRemoval::default(),
            catalog,
            tables_since: BTreeMap::new(),
            settings,
        }
    }

    pub fn with_tables_since(self, tables_since: BTreeMap<MetricTableId, Epoch>) -> Self {
        Self { tables_since, ..self }
    }

    pub fn with_standby(self, standby: Option<WarmStandby>) -> Self {
        Self { standby: standby.map(Box::new), ..self }
    }

    /// Sets this partition's share of its thread's processor time.
    pub fn set_cpu_share(&mut self, share: CpuShare) {
        self.share = share;
    }

    /// Sets the partition keys whose data an operator has deleted. Those of other partitions cost this one nothing.
    pub fn set_deleted_keys(&mut self, keys: &BTreeSet<Key>, partitions: u16) {
        // The set only grows.
        if keys.len() != self.known_deletions as usize {
            let own = keys.iter().filter(|key| key.partition(partitions) == self.id);
            (self.deleted_keys, self.known_deletions) = (Arc::new(own.cloned().collect()), keys.len() as u32);
        }
    }

    /// A snapshot may have told of a later one before this node's directory does.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) {
        self.state.cluster_version = self.state.cluster_version.max(version);
    }

    /// Before each step.
    pub fn set_push_history(&mut self, history: &PushHistory) {
        self.push_mark = history.marks.get(&self.id).cloned();
        self.restored = history.restored;
        self.confirmed_ms = history.confirmed_ms;
    }

    pub fn set_cache_capacity(&mut self, bytes: Option<usize>) {
        self.cache_capacity = bytes;
    }

    /// Before each step. `load`: shared by the partitions of a process.
    pub fn follow_load(&mut self, now_ms: i64, load: &mut HistoryLoad) {
        self.history.report(now_ms, load);
    }

    pub fn set_clock_confirmed(&mut self, is_confirmed: bool) {
        self.is_clock_confirmed = is_confirmed;
    }

    /// The day by which others expire.
    fn confirmed_today(&self, now_ms: i64) -> Option<Day> {
        self.is_clock_confirmed.then(|| self.catalog.calendar().day_of(now_ms.saturating_mul(1_000)))
    }

    pub fn set_has_cold(&mut self, has_cold: bool) {
        self.has_cold = has_cold;
    }

    /// The memory of each metric, which its first table stands for.
    pub fn metric_bytes(&self) -> impl Iterator<Item = (MetricTableId, usize)> {
        self.state.fold.metric_bytes()
    }

    /// Rows that were added to metrics since the state was loaded.
    pub fn rows_folded(&self) -> u64 {
        self.state.folded
    }

    /// Adds processor time that the emission in flight to this sink took, in microseconds.
    pub fn add_emission_cost(&mut self, name: SinkName, us: i64) {
        self.sinks[name as usize].add_cost(us);
    }

    /// Is a call to a sink under way?
    pub fn is_emitting(&self) -> bool {
        !self.sinks.iter().all(SinkWriter::is_idle)
    }

    pub fn phase(&self) -> &PartitionPhase {
        &self.phase
    }

    pub fn applied(&self) -> &Applied {
        &self.state.applied
    }

    /// For the masters to remember, unless they know earlier ones.
    pub fn first_rows(&self) -> Option<&FirstRows> {
        self.first_rows.as_ref()
    }

    /// For the masters to remember in place of the mark that they have. Each is given once.
    pub fn take_push_mark(&mut self) -> Option<PushMark> {
        self.state.marks.take_latest()
    }

    /// All rows ever counted in this state.
    pub fn rows_applied(&self) -> u64 {
        self.state.rows
    }

    pub fn report(&self) -> PartitionReport {
        let [hot, cache, cold] = &self.sinks;
        let building = self.building();
        let mut quality = self.quality_statement();
        // That a metric is new, or keeps only some days, is no trouble.
        quality.missing.retain(|missing| !building.contains_key(&missing.table) && !missing.is_expired());
        // Its task reports that.
        quality.missing.retain(|missing| missing.code != DoubtCode::ViewBeingComputed);
        // Nor are rows that have no time yet, as unpaid orders: every span of days is exact.
        quality.missing.retain(|missing| missing.code != DoubtCode::ViewRowsWithoutTime);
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
            new_metric_blocks: self.state.new_metric_blocks(),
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

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        self.step_timed(now_ms, input, || 0)
    }

    /// As `step`. `thread_us` gives the processor time that the caller's thread has had, in microseconds. Only the making of emissions is
    /// measured with it: their pace depends on their own cost, not on that of counting.
    pub fn step_timed(&mut self, now_ms: i64, input: Input, thread_us: impl Fn() -> i64) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.phase.is_over() {
            return effects;
        }
        self.notice_deletions(now_ms);
        match input {
            Input::Tick => {}
            Input::Push(chunk) => self.on_push(now_ms, &chunk),
            Input::CaughtUp { tip, at_ms } => self.on_caught_up(now_ms, tip, at_ms),
            Input::SnapshotRead(result) if matches!(self.phase, PartitionPhase::Loading(_)) => {
                self.on_snapshot(now_ms, result);
            }
            Input::SnapshotRead(result) => self.compare_snapshot(now_ms, result),
            Input::SnapshotAbsent(rows) => self.on_snapshot_absent(now_ms, rows),
            Input::HeadRead(result) => self.on_head(now_ms, result),
            Input::Rewound(result) => self.on_rewound(now_ms, result),
            Input::ChunksRead(result) => self.on_chunks(now_ms, result),
            Input::SinkHead(sink, result) => self.on_sink_head(now_ms, sink, result),
            Input::Written(sink, result) => self.on_written(now_ms, sink, result, &mut effects),
            Input::SnapshotPut(result) => self.on_snapshot_put(now_ms, result, &mut effects),
            Input::SnapshotCopied(made_ms) => self.on_snapshot_copied(made_ms, &mut effects),
            Input::File(result) => self.on_file_result(now_ms, result, &mut effects),
            Input::Trimmed { through, before_ms } if self.stand_in.is_none() => {
                self.state.erasure.on_trimmed(through, before_ms);
            }
            Input::Trimmed { .. } => {}
            Input::StopMetric(table) => {
                self.state.stop_metric(table);
                self.uncollected = true;
                self.snapshots.state_changed();
                effects.extend(self.metric_trouble().map(Effect::Warn));
            }
            Input::KvIsBack => {
                self.cursor.retry_now();
                self.snapshots.retry_now();
            }
            Input::SinkIsBack(sink) => {
                self.sinks[sink as usize].retry_now();
                self.state.retry_files_now();
            }
            Input::KvSwitched(is_bypassed) => self.on_kv_switched(now_ms, is_bypassed),
            Input::Stop => self.phase.stop(),
        }
        // The state may be another one now.
        self.notice_deletions(now_ms);
        self.follow_push_history();
        self.look_up_keys(now_ms, &mut effects);
        self.watermarks.forget_future(now_ms);
        if self.state.closed.holds_counting() {
            // Its timeout may have passed.
            self.state.closed.hold_emission(now_ms);
        }
        self.state.retractions.update_hold(now_ms);
        let uncomputed =
            |failure| Effect::Warn(format!("a metric lacks rows over which it cannot be computed: {failure}"));
        effects.extend(self.state.failure.take().map(uncomputed));
        self.open_stand_in(&mut effects);
        self.read_kv(now_ms, &mut effects);
        self.watch_commits(now_ms);
        self.emit_timed(now_ms, thread_us, &mut effects);
        self.keep_erasing(now_ms);
        self.save(now_ms, &mut effects);
        self.keep_files(now_ms, &mut effects);
        self.end(&mut effects);
        effects
    }

    fn emit_timed(&mut self, now_ms: i64, thread_us: impl Fn() -> i64, effects: &mut Vec<Effect>) {
        // That clock is a system call, which costs more than a record alone.
        let has_blocks = |sink: &SinkWriter| !sink.dirty().is_empty() && sink.can_write(now_ms, false);
        let begun_us = (self.uncollected || self.sinks.iter().any(has_blocks)).then(&thread_us);
        let emitted = self.emit(now_ms, effects);
        let Some(begun_us) = begun_us else { return };
        for name in &emitted {
            self.add_emission_cost(*name, (thread_us() - begun_us) / emitted.len() as i64);
        }
    }

    /// When `step` must be called with `Tick` if nothing else happens, Unix milliseconds.
    pub fn wake_ms(&self) -> Option<i64> {
        if self.phase.is_over() {
            return None;
        }
        let kv = match self.kv_read {
            KvRead::DueSnapshot | KvRead::DueHead | KvRead::DueRewind => Some(self.cursor.not_before_ms()),
            KvRead::None if self.may_read_chunks() => self.cursor.wake_ms(self.settings.kv_poll.as_i64()),
            KvRead::None | KvRead::InFlight => None,
        };
        let pending = PendingWork {
            as_of_ms: self.watermarks.as_of_ms(),
            has_new_rows: self.uncollected,
            is_withheld: self.withheld_reason().is_some(),
        };
        // A stopping partition takes no sink over any more.
        let is_of_use = |sink: &&SinkWriter| self.phase != PartitionPhase::Stopping || sink.is_owned();
        let sinks = self.sinks.iter().filter(|sink| self.may_emit() && is_of_use(sink));
        let held_ms = |sink: &SinkWriter| if sink.is_owned() { self.emissions_held_until_ms() } else { i64::MIN };
        let sinks = sinks.filter_map(|sink| Some(sink.wake_ms(pending)?.max(held_ms(sink))));
        let saving = self.saving_wake_ms().filter(|_| self.may_save());
        let erasing = self.state.erasure.wake_ms().filter(|_| self.phase.counts());
        kv.into_iter().chain(sinks).chain(saving).chain(self.files_wake_ms()).chain(erasing).min()
    }

    fn end(&mut self, effects: &mut Vec<Effect>) {
        let is_awaited = |effect: &Effect| matches!(effect, Effect::Write(..) | Effect::PutSnapshot(_));
        let is_idle = !self.is_emitting() && !self.snapshots.is_under_way();
        if self.phase == PartitionPhase::Stopping && is_idle && !effects.iter().any(is_awaited) {
            self.phase = PartitionPhase::Stopped;
        }
        if self.phase.is_over() {
            // Frees the memory at once: the actor of a fenced owner may live on for a while.
            self.state = AggregateState::new(&self.catalog);
            effects.push(Effect::End);
        }
    }
}

#[cfg(test)]
mod tests;
