//! The message queue of another process.
//!
//! Invariant: publications reach mq in the order of calls. One without an answer was done before any later one, or never
//! will be.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::Clock;
use tokio::time::sleep;

use super::client::RemoteStore;
use super::mq_publisher::{PublishTimeouts, RemotePublisher};
use super::mq_watcher::RemoteWatcher;
use super::request::TierCall;
use crate::TierFuture;
use crate::mq::{Mq, MqRead, Offset};

pub(super) const TIER: &str = "mq";
/// The store paces its answers.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);

pub struct RemoteMq {
    store: Arc<RemoteStore>,
    publisher: RemotePublisher,
    watcher: RemoteWatcher,
    confirmed_ms: Arc<AtomicI64>,
}

impl RemoteMq {
    /// To be called within a tokio runtime, on which publications and waits then run.
    pub fn start(store: &Arc<RemoteStore>) -> Self {
        let timeouts = PublishTimeouts { store: Duration::ZERO, answer: store.settings().deadline.duration() };
        Self::new(store, timeouts, i64::MAX)
    }

    fn new(store: &Arc<RemoteStore>, timeouts: PublishTimeouts, confirmed_ms: i64) -> Self {
        let (publisher, watcher) =
            (RemotePublisher::start(store.clone(), timeouts), RemoteWatcher::start(store.clone()));
        Self { store: store.clone(), publisher, watcher, confirmed_ms: Arc::new(confirmed_ms.into()) }
    }

    /// As `start`, for a log in a bucket. Publications wait for the next store. One store may replace another unnoticed, so it is
    /// asked for confirmations until this is dropped.
    pub fn of_moving_store(store: &Arc<RemoteStore>, clock: Clock) -> Self {
        let settings = store.settings();
        // The store itself refuses batches once the bucket takes too long.
        let timeouts =
            PublishTimeouts { store: settings.deadline.duration(), answer: settings.long_deadline.duration() };
        let mq = Self::new(store, timeouts, 0);
        let (store, confirmed_ms) = (store.clone(), Arc::downgrade(&mq.confirmed_ms));
        tokio::spawn(async move {
            while let Some(confirmed_ms) = confirmed_ms.upgrade() {
                let called_ms = clock.now_ms();
                if let Ok(after_ms) = store.call::<u64>(TIER, PartitionId(0), TierCall::MqConfirm, Vec::new()).await {
                    confirmed_ms.store(called_ms.saturating_add_unsigned(after_ms), Ordering::SeqCst);
                }
                sleep(CONFIRM_PAUSE).await;
            }
        });
        mq
    }
}

impl Mq for RemoteMq {
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        self.publisher.publish(partition, batch).boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        let call = TierCall::MqRead { from, max_bytes: max_bytes as u64 };
        self.store.call(TIER, partition, call, Vec::new()).boxed()
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        self.watcher.arrived(partition, from).boxed()
    }

    fn awaits_next_store(&self) -> bool {
        !self.publisher.timeouts.store.is_zero()
    }

    fn confirmed_ms(&self) -> i64 {
        self.confirmed_ms.load(Ordering::SeqCst)
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.store.call(TIER, partition, TierCall::MqTrim { before }, Vec::new()).boxed()
    }
}
