//! Tells other processes when batches arrive in mq: one stream for all waits of a process.
//!
//! Invariant: each partition has one watch, the newest; each watch gets one result.

use std::collections::HashMap;

use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_model::id::PartitionId;
use holdfast_net::link::{StreamReader, StreamWriter};

use super::server_service::LocalTiers;
use crate::remote::request::check_partition;
use crate::remote::stream_items::{self, RESULTS_PER_ITEM, Watch, WatchResult};

/// Serves one stream until the peer ends it or the connection ends.
pub async fn serve(tiers: &LocalTiers, (mut writer, mut reader): (StreamWriter, StreamReader)) {
    let mut watches = Watches { tiers, waiting: FuturesUnordered::new(), current: HashMap::new() };
    loop {
        tokio::select! {
            item = reader.read() => {
                let Ok(Some(item)) = item else { return };
                let Ok(changed) = stream_items::open::<Vec<Watch>>(&item) else { return };
                if changed.into_iter().any(|watch| watches.set(watch).is_err()) {
                    return;
                }
            }
            Some(first) = watches.waiting.next() => {
                let results = watches.results(first);
                if !results.is_empty() && writer.write(stream_items::seal(&results)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// `None`: a newer watch of the partition has replaced this one.
type Waiting = BoxFuture<'static, Option<WatchResult>>;

struct Watches<'a> {
    tiers: &'a LocalTiers,
    waiting: FuturesUnordered<Waiting>,
    /// At most one for each partition.
    current: HashMap<PartitionId, AbortHandle>,
}

impl Watches<'_> {
    /// An error: there is no such partition.
    fn set(&mut self, (partition, from): Watch) -> Result<(), ()> {
        check_partition(partition, self.tiers.partitions).map_err(drop)?;
        if let Some(replaced) = self.current.remove(&partition) {
            replaced.abort();
        }
        let Some(from) = from else { return Ok(()) };
        let mq = self.tiers.mq.clone();
        let (waiting, abort) = abortable(async move { (partition, from, mq.wait_for_offset(partition, from).await) });
        self.current.insert(partition, abort);
        self.waiting.push(waiting.map(Result::ok).boxed());
        Ok(())
    }

    /// The first result, and all others that are ready.
    fn results(&mut self, first: Option<WatchResult>) -> Vec<WatchResult> {
        let mut results: Vec<WatchResult> = first.into_iter().collect();
        while results.len() < RESULTS_PER_ITEM
            && let Some(Some(more)) = self.waiting.next().now_or_never()
        {
            results.extend(more);
        }
        results
    }
}
