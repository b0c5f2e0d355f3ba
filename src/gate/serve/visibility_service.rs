//! Tells when answers have the rows of an ingest request.
//!
//! Invariant: "visible" means that every query that begins from then on has the rows, wherever its blocks come from: each
//! sink that can be read shows them, and what query nodes remember from before is too old to be used. Every wait ends in
//! time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::quality::state_of;
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_tiers::{OwnerReads, Sink, SinkQuery};
use tokio::time::{sleep, timeout};

/// Between looks at one partition.
pub(super) const PAUSES: Backoff = Backoff { first: Millis(10), most: Millis(80) };
/// Even the shortest wait has time for one look.
const ONE_LOOK: Duration = Duration::from_millis(200);
/// Partitions that one request looks at in parallel.
pub(super) const MAX_PARALLEL: usize = 64;

/// Where answers come from.
#[derive(Clone)]
pub struct Visibility {
    pub owners: Arc<dyn OwnerReads>,
    pub cache: Arc<dyn Sink>,
    pub hot: Arc<dyn Sink>,
    /// Query nodes answer from their memory for so long.
    pub memory: Millis,
    /// The same while the cache is unavailable.
    pub uncached_memory: Millis,
}

/// What a sink says of a state.
enum Shown {
    Yes,
    No,
    /// The sink cannot be read or has no record, so queries read elsewhere.
    Unused,
    /// Another owner writes, whose states have other numbers.
    ByAnotherOwner,
}

impl Visibility {
    /// `table`: any metric table; all tables of a partition share its record. `false`: not within this time.
    pub async fn wait(&self, table: MetricTableId, token: &IngestToken, within: Duration) -> bool {
        let until = instant() + within;
        let parts: Vec<_> = token.places().collect();
        let waits = parts.into_iter().map(|(partition, place)| self.wait_for(table, partition, place, until));
        let all = async {
            let mut waits = stream::iter(waits).buffer_unordered(MAX_PARALLEL);
            let mut memory = Millis(0);
            while let Some(found) = waits.next().await {
                memory = memory.max(found?);
            }
            Some(memory)
        };
        let Ok(Some(memory)) = timeout(within.max(ONE_LOOK), all).await else { return false };
        sleep(memory.duration()).await;
        true
    }

    /// How long query nodes may still remember older answers; `None`: the rows are not visible in time.
    async fn wait_for(
        &self,
        table: MetricTableId,
        partition: PartitionId,
        place: RowPlace,
        until: Instant,
    ) -> Option<Millis> {
        // The first state known to have the rows. A later one would never be reached while rows keep coming.
        let mut state = None;
        let mut looks = 0;
        loop {
            if state.is_none() {
                let owner = self.owners.read(partition, SinkQuery::record_only(table), Some(place.clone())).await;
                state = owner.ok().and_then(|read| Some(state_of(read.record?.version)));
            }
            if let Some(wanted) = state {
                match self.shows(table, partition, wanted).await {
                    (Shown::Yes, memory) => return Some(memory),
                    (Shown::ByAnotherOwner, _) => state = None,
                    (Shown::No | Shown::Unused, _) => {}
                }
            }
            looks += 1;
            let pause = PAUSES.delay(looks).duration();
            if instant() + pause >= until {
                return None;
            }
            sleep(pause).await;
        }
    }

    async fn shows(&self, table: MetricTableId, partition: PartitionId, state: (Epoch, u64)) -> (Shown, Millis) {
        let cache = shown(&*self.cache, table, partition, state).await;
        let memory = if matches!(cache, Shown::Unused) { self.uncached_memory.max(self.memory) } else { self.memory };
        if matches!(cache, Shown::No | Shown::ByAnotherOwner) {
            return (cache, memory);
        }
        match shown(&*self.hot, table, partition, state).await {
            // Without any sink the owner answers. It has the rows, but they may wait for a file.
            Shown::Unused if matches!(cache, Shown::Unused) => {
                let owner = self.owners.read(partition, SinkQuery::record_only(table), None).await;
                let is_shown = owner.is_ok_and(|read| read.record.is_some_and(|it| !it.has_waiting_changes()));
                (if is_shown { Shown::Yes } else { Shown::No }, memory)
            }
            Shown::Unused => (Shown::Yes, memory),
            hot => (hot, memory),
        }
    }
}

async fn shown(sink: &dyn Sink, table: MetricTableId, partition: PartitionId, state: (Epoch, u64)) -> Shown {
    match sink.read(partition, SinkQuery::record_only(table)).await.map(|read| read.record) {
        Ok(Some(record)) if record.shows(state) && !record.has_waiting_changes() => Shown::Yes,
        Ok(Some(record)) if record.version.epoch > state.0 => Shown::ByAnotherOwner,
        Ok(Some(_)) => Shown::No,
        Ok(None) | Err(_) => Shown::Unused,
    }
}

#[cfg(test)]
#[path = "visibility_service_tests.rs"]
mod tests;
