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
use super::mq_publisher::RemotePublisher;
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
        let (publisher, watcher) = (RemotePublisher::start(store.clone()), RemoteWatcher::start(store.clone()));
        Self { store: store.clone(), publisher, watcher, confirmed_ms: Arc::new(i64::MAX.into()) }
    }

    /// For a store that another one may replace unnoticed. It is asked for confirmations until this is dropped.
    pub fn confirming(self, clock: Clock) -> Self {
        self.confirmed_ms.store(0, Ordering::SeqCst);
        let (store, confirmed_ms) = (self.store.clone(), Arc::downgrade(&self.confirmed_ms));
        tokio::spawn(async move {
            while let Some(confirmed_ms) = confirmed_ms.upgrade() {
                let called_ms = clock.now_ms();
                if let Ok(after_ms) = store.call::<u64>(TIER, PartitionId(0), TierCall::MqConfirm, Vec::new()).await {
                    confirmed_ms.store(called_ms.saturating_add_unsigned(after_ms), Ordering::SeqCst);
                }
                sleep(CONFIRM_PAUSE).await;
            }
        });
        self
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

    fn confirmed_ms(&self) -> i64 {
        self.confirmed_ms.load(Ordering::SeqCst)
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.store.call(TIER, partition, TierCall::MqTrim { before }, Vec::new()).boxed()
    }
}
