//! Delivers one batch to mq. While mq refuses batches, the batch goes to its partition's gate first, which appends it
//! to kv.
//!
//! Invariant: a gate gets the batches of a partition in order, and none before the checkpoint records that the direct
//! path is in use. A batch counts as published only when mq has it, whatever gates answered. While mq is down, one
//! batch at a time probes it. Gates also get what mq accepted last: mq may have failed before they read that.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_rpc::direct_append::DirectAppendOutcome;
use holdfast_rpc::message::DirectGates;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::mq::{Mq, Offset};
use holdfast_tiers::{TierError, TierFuture};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tracing::{debug, info, warn};

use super::recently_published::RecentlyPublished;

/// What a source knows about mq's state, shared by all its batches.
pub struct MqHealth {
    mq: Arc<dyn Mq>,
    is_down: watch::Sender<bool>,
    /// Held by the batch that probes mq.
    probe: Semaphore,
    /// Number of mq's recoveries that were taken into account, as `Mq::returned` counts them.
    recoveries_seen: AtomicU64,
}

impl MqHealth {
    pub fn new(mq: Arc<dyn Mq>) -> Self {
        Self { mq, is_down: watch::Sender::new(false), probe: Semaphore::new(1), recoveries_seen: AtomicU64::new(0) }
    }

    pub fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    async fn wait_until(&self, is_down: bool) {
        // An error is impossible: the sender lives as long as `self`.
        let _ = self.is_down.subscribe().wait_for(|down| *down == is_down).await;
    }

    /// Waits for mq's answer. `None`: mq is down meanwhile. The answer may come much later, and the batch has another
    /// way to go.
    async fn acknowledged_or_down(&self, published: TierFuture<'static, Offset>) -> Option<Result<Offset, TierError>> {
        tokio::select! {
            biased;
            answer = published => Some(answer),
            () = self.wait_until(true) => None,
        }
    }

    /// Gives whether that is a change. Only then are the batches woken: all that are in flight wait for it.
    fn set_down(&self, is_down: bool) -> bool {
        self.is_down.send_if_modified(|known| std::mem::replace(known, is_down) != is_down)
    }

    fn mark_down(&self, partition: PartitionId, error: &TierError) {
        if self.set_down(true) {
            warn!(%partition, %error, "mq refuses captured batches");
        }
    }

    /// Publishes the batch again: at once when mq is back, or as the probe when it is this batch's turn.
    async fn retry(&self, delivery: &Delivery, failures: u32) -> Result<Offset, TierError> {
        let publish = || self.mq.publish(delivery.partition, delivery.batch.clone());
        let probe = async {
            let _permit = self.probe.acquire().await.expect("the semaphore is never closed");
            let seen = self.recoveries_seen.load(Ordering::Relaxed);
            tokio::select! {
                () = tokio::time::sleep(delivery.backoff.delay(failures.max(1)).duration().min(MAX_PROBE_DELAY)) => {}
                recoveries = self.mq.wait_for_recovery(seen) => self.recoveries_seen.store(recoveries, Ordering::Relaxed),
            }
            publish().await
        };
        tokio::select! {
            biased;
            () = self.wait_until(false) => publish().await,
            answer = probe => answer,
        }
    }
}

/// The way of a source's batches to gates, without mq.
pub struct DirectPath {
    shared: Arc<Shared>,
    /// By partition: resolves when the previous batch was delivered.
    turns: HashMap<PartitionId, oneshot::Receiver<()>>,
}

struct Shared {
    gates: Arc<dyn DirectGates>,
    allowed: watch::Sender<bool>,
    /// Upper limit for the number of batches that gates may have and mq has not.
    not_in_mq: AtomicUsize,
    /// Memory for batches that kv has and mq has not.
    retained: ByteBudget,
    recent: Mutex<RecentlyPublished>,
}

/// `RecentlyPublished` may use this fraction of the memory for batches in flight.
const RECENT_SHARE: usize = 4;

impl DirectPath {
    /// `memory_bytes`: for batches that only wait for mq.
    pub fn new(gates: Arc<dyn DirectGates>, memory_bytes: usize) -> Self {
        let shared = Shared {
            gates,
            allowed: watch::Sender::new(false),
            not_in_mq: AtomicUsize::new(0),
            retained: ByteBudget::new(memory_bytes),
            recent: Mutex::new(RecentlyPublished::new(memory_bytes / RECENT_SHARE)),
        };
        Self { shared: Arc::new(shared), turns: HashMap::new() }
    }

    pub fn is_allowed(&self) -> bool {
        *self.shared.allowed.borrow()
    }

    /// Does memory hold batches that gates have and mq has not?
    pub fn is_retaining(&self) -> bool {
        self.shared.retained.reserved_bytes() > 0
    }

    pub fn allow(&self, is_allowed: bool) {
        self.shared.allowed.send_replace(is_allowed);
    }

    /// Closes the direct path if mq has everything that gates were given. Returns whether it did.
    pub fn close_if_clean(&self) -> bool {
        let was_allowed = self.shared.allowed.send_replace(false);
        // `PartitionTurn::wait` counts its batch before it checks `allowed`, so none can slip through here.
        let is_clean = self.shared.not_in_mq.load(Ordering::SeqCst) == 0;
        if !is_clean {
            self.allow(was_allowed);
        }
        is_clean
    }

    /// The next batch's turn in its partition.
    pub fn next_turn(&mut self, partition: PartitionId) -> PartitionTurn {
        let (done, next) = oneshot::channel();
        PartitionTurn {
            previous: self.turns.insert(partition, next),
            done: Some(done),
            shared: self.shared.clone(),
            is_counted: false,
        }
    }
}

/// A batch's turn among the batches of its partition.
pub struct PartitionTurn {
    previous: Option<oneshot::Receiver<()>>,
    /// Dropped when the batch was delivered: the next one may go.
    done: Option<oneshot::Sender<()>>,
    shared: Arc<Shared>,
    is_counted: bool,
}

impl PartitionTurn {
    /// Waits for the previous batch, and until the direct path is allowed.
    async fn wait(&mut self) {
        if let Some(previous) = &mut self.previous {
            // An error means that the previous batch was delivered or given up.
            let _ = previous.await;
            self.previous = None;
        }
        let mut allowed = self.shared.allowed.subscribe();
        while !self.is_counted {
            // An error is impossible: the sender lives as long as `self`.
            let _ = allowed.wait_for(|is_allowed| *is_allowed).await;
            self.shared.not_in_mq.fetch_add(1, Ordering::SeqCst);
            self.is_counted = *self.shared.allowed.borrow();
            if !self.is_counted {
                self.shared.not_in_mq.fetch_sub(1, Ordering::SeqCst);
            }
        }
    }

    /// Notes that mq has the batch.
    fn in_mq(&self, partition: PartitionId, batch: Batch, changes: u32) {
        if self.is_counted {
            self.shared.not_in_mq.fetch_sub(1, Ordering::SeqCst);
        }
        // Otherwise its gate has the batch already.
        if self.done.is_some() {
            lock(&self.shared.recent).add(instant(), partition, batch, changes);
        }
    }
}

/// Reserved memory and a slot; freed when dropped.
pub struct MemoryPermit {
    /// `None`: gates have the batch, and it only waits for mq.
    pub _slot: Option<OwnedSemaphorePermit>,
    pub memory: ByteReservation,
}

/// A batch on its way to mq.
pub struct Delivery {
    pub mq_health: Arc<MqHealth>,
    pub backoff: Backoff,
    pub partition: PartitionId,
    pub batch: Batch,
    /// Number of changes that the batch's rows come from.
    pub changes: u32,
    /// What the batch reserves of the limits for batches in flight.
    pub memory: MemoryPermit,
    /// `None`: there is no direct path, and the batch waits for mq.
    pub turn: Option<PartitionTurn>,
}

/// The longest time between two probes of mq.
const MAX_PROBE_DELAY: Duration = Duration::from_secs(1);

impl Delivery {
    /// Starts to publish the batch, unless mq is down.
    pub fn try_mq(&self) -> Option<TierFuture<'static, Offset>> {
        (!self.mq_health.is_down()).then(|| self.mq_health.mq.publish(self.partition, self.batch.clone()))
    }

    /// Resolves when mq has the batch. `None`: a gate has it, and memory had no room to keep it for mq. It must be read
    /// from the log again.
    pub async fn run(mut self, first: Option<TierFuture<'static, Offset>>) -> Option<Offset> {
        let mut failures = 0;
        let mut answer = match first {
            Some(published) => self.mq_health.acknowledged_or_down(published).await,
            None => None,
        };
        loop {
            match answer {
                Some(Ok(offset)) => {
                    if self.mq_health.set_down(false) {
                        info!("mq accepts captured batches again");
                    }
                    if let Some(turn) = self.turn {
                        turn.in_mq(self.partition, self.batch, self.changes);
                    }
                    return Some(offset);
                }
                // Backpressure of one partition says nothing about the others.
                Some(Err(TierError::Busy { .. })) => {
                    failures += 1;
                    tokio::time::sleep(self.backoff.delay(failures).duration()).await;
                    answer = self
                        .mq_health
                        .acknowledged_or_down(self.mq_health.mq.publish(self.partition, self.batch.clone()))
                        .await;
                    continue;
                }
                Some(Err(error)) => {
                    failures += 1;
                    self.mq_health.mark_down(self.partition, &error);
                }
                None => {}
            }
            answer = match self.append_directly(&mut failures).await {
                Route::Mq(answer) => Some(answer),
                Route::Gate if !self.retain() => return None,
                Route::Gate | Route::AlreadySent => Some(self.mq_health.retry(&self, failures).await),
            };
        }
    }

    /// Sends the batch to its gate once, unless mq accepts it first. It probes mq meanwhile: if the gates cannot take
    /// anything, no other batch may be left to probe.
    async fn append_directly(&mut self, failures: &mut u32) -> Route {
        let Some(mut turn) = self.turn.take_if(|turn| turn.done.is_some()) else { return Route::AlreadySent };
        let route = {
            let mut appending =
                pin!(append_in_turn(&mut turn, self.partition, (&self.batch, self.changes), self.backoff));
            loop {
                tokio::select! {
                    biased;
                    answer = self.mq_health.retry(self, *failures) => match answer {
                        Err(error) if !matches!(error, TierError::Busy { .. }) => {
                            *failures += 1;
                            self.mq_health.mark_down(self.partition, &error);
                        }
                        answer => break Route::Mq(answer),
                    },
                    () = &mut appending => break Route::Gate,
                }
            }
        };
        if matches!(route, Route::Gate) {
            turn.done = None;
        }
        self.turn = Some(turn);
        route
    }

    /// Keeps a batch that its gate has in memory until mq has it, too. `false`: there is no room.
    fn retain(&mut self) -> bool {
        let Some(turn) = &self.turn else { return true };
        let retained = turn.shared.retained.try_reserve(self.memory.memory.bytes());
        retained.map(|memory| self.memory = MemoryPermit { _slot: None, memory }).is_some()
    }
}

/// How a batch was delivered.
enum Route {
    Mq(Result<Offset, TierError>),
    Gate,
    /// To a gate earlier, or there is no direct path: the batch waits for mq.
    AlreadySent,
}

/// Resolves when the gate has committed or shed the batch. Before it, the gate gets what mq accepted last.
async fn append_in_turn(
    turn: &mut PartitionTurn,
    partition: PartitionId,
    (batch, changes): (&Batch, u32),
    backoff: Backoff,
) {
    turn.wait().await;
    let Shared { gates, recent, .. } = &*turn.shared;
    let next = || lock(recent).first(partition).cloned();
    while let Some(earlier) = next() {
        append_until_accepted(&**gates, partition, (&earlier.batch, earlier.changes), backoff).await;
        lock(recent).remove_first(partition);
    }
    append_until_accepted(&**gates, partition, (batch, changes), backoff).await;
}

async fn append_until_accepted(
    gates: &dyn DirectGates,
    partition: PartitionId,
    (batch, changes): (&Batch, u32),
    backoff: Backoff,
) {
    let mut failures = 0;
    while let DirectAppendOutcome::Failed { reason } = gates.append_direct(partition, batch.clone(), changes).await {
        failures += 1;
        debug!(%partition, reason, "a gate did not accept a captured batch, retrying");
        tokio::time::sleep(backoff.delay(failures).duration()).await;
    }
}
