//! The message queue of another process.
//!
//! Invariant: publications reach mq in the order of calls. One without an answer was done before any later one, or never
//! will be.

use std::sync::Arc;

use futures::FutureExt;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;

use super::client::RemoteStore;
use super::mq_publisher::RemotePublisher;
use super::mq_watcher::RemoteWatcher;
use super::request::TierCall;
use crate::TierFuture;
use crate::mq::{Mq, MqRead, Offset};

pub(super) const TIER: &str = "mq";

pub struct RemoteMq {
    store: Arc<RemoteStore>,
    publisher: RemotePublisher,
    watcher: RemoteWatcher,
}

impl RemoteMq {
    /// To be called within a tokio runtime, on which publications and waits then run.
    pub fn start(store: &Arc<RemoteStore>) -> Self {
        let (publisher, watcher) = (RemotePublisher::start(store.clone()), RemoteWatcher::start(store.clone()));
        Self { store: store.clone(), publisher, watcher }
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

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.store.call(TIER, partition, TierCall::MqTrim { before }, Vec::new()).boxed()
    }
}
