//! Hot on several servers, each with its share of the partitions.
//!
//! Invariant: all of a partition is on one server, so it stays one failure unit. A call touches no other server.

use std::sync::Arc;

use futures::future::{BoxFuture, select_all, try_join_all};
use futures::{FutureExt, TryFutureExt};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;

use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

/// A server's address, and its adapter.
pub type Shard = (String, Arc<dyn Sink>);

struct ShardedSink(Vec<Shard>);

/// `None`: there is no server.
pub fn join(shards: Vec<Shard>) -> Option<Arc<dyn Sink>> {
    if shards.len() > 1 { Some(Arc::new(ShardedSink(shards))) } else { shards.into_iter().next().map(|(_, sink)| sink) }
}

impl ShardedSink {
    fn call<'a, T: 'a>(
        &'a self,
        partition: PartitionId,
        call: impl FnOnce(&'a dyn Sink) -> TierFuture<'a, T>,
    ) -> TierFuture<'a, T> {
        let (address, sink) = &self.0[usize::from(partition.0) % self.0.len()];
        let with_address = move |error| match error {
            TierError::Unavailable { tier, reason } => {
                TierError::Unavailable { tier, reason: format!("{address}: {reason}") }
            }
            error => error,
        };
        call(&**sink).map_err(with_address).boxed()
    }
}

impl Sink for ShardedSink {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.call(partition, |sink| sink.head(partition))
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.call(partition, |sink| sink.write(partition, write))
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        self.call(partition, |sink| sink.read(partition, query))
    }

    /// Counts the recoveries of all servers.
    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        let counts: Vec<u64> =
            self.0.iter().map(|(_, sink)| sink.wait_for_recovery(0).now_or_never().unwrap_or(0)).collect();
        match counts.iter().sum() {
            all if all > seen => std::future::ready(all).boxed(),
            _ => select_all(self.0.iter().zip(counts).map(|((_, sink), count)| sink.wait_for_recovery(count)))
                .map(move |_| seen + 1)
                .boxed(),
        }
    }

    fn check_definitions(&self, catalog: Arc<Catalog>) -> BoxFuture<'_, Result<(), String>> {
        try_join_all(self.0.iter().map(|(_, sink)| sink.check_definitions(catalog.clone()))).map_ok(drop).boxed()
    }

    fn define(&self, catalog: &Catalog) {
        self.0.iter().for_each(|(_, sink)| sink.define(catalog));
    }
}
