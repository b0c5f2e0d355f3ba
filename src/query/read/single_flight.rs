//! Single-flight reads: equal reads that run at the same time share one call, so that a sink is not flooded.
//!
//! Invariant: of equal reads, one is running. It is cancelled when the last caller stops waiting, and leaves nothing
//! behind.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use holdfast_runtime::locks::lock;
use holdfast_tiers::{SinkRead, TierError};

use super::blocks::{BlockOrigin, ReadKey};

/// What is read, and from where.
pub type ReadTarget = (BlockOrigin, ReadKey);
pub type SharedAnswer = Result<SinkRead, TierError>;
pub type SharedRead = Shared<BoxFuture<'static, SharedAnswer>>;

/// The running reads of a process.
#[derive(Debug, Clone, Default)]
pub struct SingleFlight(Arc<Mutex<RunningReads>>);

#[derive(Debug, Default)]
struct RunningReads {
    started: u64,
    reads: HashMap<ReadTarget, (u64, WeakShared<BoxFuture<'static, SharedAnswer>>)>,
}

/// Removes the read from the map when it ends.
struct Registration {
    owner: SingleFlight,
    target: ReadTarget,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut running = lock(&self.owner.0);
        if running.reads.get(&self.target).is_some_and(|(number, _)| *number == self.number) {
            running.reads.remove(&self.target);
        }
    }
}

impl SingleFlight {
    /// A running read of the same target, if there is one.
    pub fn join(&self, target: &ReadTarget) -> Option<SharedRead> {
        lock(&self.0).reads.get(target)?.1.upgrade()
    }

    /// Starts a read, or joins one that was started in the meantime.
    pub fn join_or_start(
        &self,
        target: ReadTarget,
        read: impl Future<Output = SharedAnswer> + Send + 'static,
    ) -> SharedRead {
        let mut running = lock(&self.0);
        if let Some(shared) = running.reads.get(&target).and_then(|(_, shared)| shared.upgrade()) {
            return shared;
        }
        running.started += 1;
        let number = running.started;
        let registration = Registration { owner: self.clone(), target: target.clone(), number };
        let shared = async move {
            let _registration = registration;
            read.await
        };
        let shared = shared.boxed().shared();
        if let Some(weak) = shared.downgrade() {
            running.reads.insert(target, (number, weak));
        }
        shared
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join, pending, ready};
    use tokio::sync::oneshot;

    use super::*;
    use holdfast_model::block::MetricTableId;
    use holdfast_model::id::PartitionId;

    fn target(partition: u16) -> ReadTarget {
        let (table, partition) = (MetricTableId(1), PartitionId(partition));
        (BlockOrigin::Hot, ReadKey { table, partition, keys: None, days: 0..=9 })
    }

    #[actix_web::test]
    async fn concurrent_equal_reads_share_one_call_and_a_later_one_starts_anew() {
        let flights = SingleFlight::default();
        let (sender, answer) = oneshot::channel();
        let one = flights.join_or_start(target(1), async { answer.await.expect("it is answered") });
        let other = TierError::Unavailable { tier: "hot", reason: "asked twice".into() };
        let two = flights.join_or_start(target(1), ready(Err(other)));
        assert!(flights.join(&target(1)).is_some() && flights.join(&target(2)).is_none());
        sender.send(Ok(SinkRead::default())).expect("somebody waits");
        assert_eq!(join(one, two).await, (Ok(SinkRead::default()), Ok(SinkRead::default())));
        assert!(flights.join(&target(1)).is_none());
    }

    #[actix_web::test]
    async fn i6_an_abandoned_read_is_cancelled_and_leaves_nothing() {
        let flights = SingleFlight::default();
        for partition in 0..100 {
            let shared = flights.join_or_start(target(partition), pending());
            assert_eq!(shared.clone().now_or_never(), None);
        }
        assert!(lock(&flights.0).reads.is_empty());
    }
}
