//! Reads the blocks of a partition with their quality record: from local memory or one of the tiers, else from the owner's memory.
//!
//! Invariant: `reading` decides, and this file only calls and waits. The number of queries that read from hot and
//! owners is limited, and equal reads are shared.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_model::id::PartitionId;
use holdfast_model::units::Millis;
use holdfast_runtime::clock::Clock;
use holdfast_tiers::cold::{self, Cold, Columns};
use holdfast_tiers::{OwnerReads, Sink, SinkQuery, TierError};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::blocks::{BlockOrigin, DecodedBlock, LocalBlocks, ReadKey};
use super::cold_reading::{ColdAnswer, ColdReading, ColdStep};
use super::deletions::KnownDeletions;
use super::permit::LazyPermit;
use super::reading::{self, PartitionRead, PartitionReading, ReadRequirement, ReadStep, Repetition};
use super::scan::cache::RowsCache;
use super::single_flight::{self, SingleFlight};
use crate::admission::QueryRefusal;
use crate::settings::Settings;

/// Everything that reads need.
pub struct BlockReader {
    pub cache: Arc<dyn Sink>,
    pub hot: Arc<dyn Sink>,
    pub cold: Arc<dyn Cold>,
    pub owners: Arc<dyn OwnerReads>,
    pub blocks: LocalBlocks,
    pub deletions: KnownDeletions,
    pub rows: RowsCache,
    pub single_flight: SingleFlight,
    /// Did the last read of the cache fail?
    pub cache_failed: AtomicBool,
    /// And that of cold?
    pub cold_failed: AtomicBool,
    pub clock: Clock,
    pub settings: Settings,
}

impl BlockReader {
    /// `to_hot`: the query's slot for reading from hot or from owners.
    pub async fn read(
        &self,
        key: ReadKey,
        requirement: ReadRequirement,
        to_hot: &LazyPermit<'_>,
    ) -> Result<PartitionRead, QueryRefusal> {
        Ok(self.read_once(key, requirement, self.settings.state_patience, to_hot).await?.0)
    }

    /// `for_changes`: the owner's time to say what cold lacks.
    pub(super) async fn read_once(
        &self,
        key: ReadKey,
        requirement: ReadRequirement,
        for_changes: Millis,
        to_hot: &LazyPermit<'_>,
    ) -> Result<(PartitionRead, Repetition), QueryRefusal> {
        let now_ms = self.clock.now_ms();
        let within = match self.cache_failed.load(Ordering::Relaxed) {
            true => self.settings.uncached_max_age.max(self.settings.local_max_age),
            false => self.settings.local_max_age,
        };
        if let Some(read) = reading::recent_read(&self.blocks, now_ms, &key, requirement, within) {
            return Ok((read, Repetition::Useless));
        }
        let partition = key.partition;
        let mut reading = PartitionReading::new(now_ms, key, requirement);
        // Goes on while the other tiers are asked.
        let mut from_cold = JoinSet::new();
        let mut step = reading.start();
        loop {
            step = match step {
                ReadStep::Read(BlockOrigin::Cache, query) => {
                    let answer = self.cache.read(partition, query).await;
                    self.cache_failed.store(answer.is_err(), Ordering::Relaxed);
                    reading.on_answer(answer, &self.settings)
                }
                ReadStep::Read(BlockOrigin::Cold, query) => {
                    if from_cold.is_empty() {
                        let owners = (self.owners.clone(), for_changes);
                        from_cold.spawn(self.read_cold(owners, partition, query, requirement.columns));
                    }
                    match within_limit(reading.timeout(&self.settings), from_cold.join_next()).await {
                        Ok(answer) => {
                            let answer =
                                answer.expect("it was just started").unwrap_or_else(|error| Err(failed(error)));
                            self.cold_failed.store(answer.is_err(), Ordering::Relaxed);
                            reading.on_cold(answer)
                        }
                        Err(limit) => reading.on_timeout(limit),
                    }
                }
                ReadStep::Read(origin, query) => {
                    let read = self.read_beyond_cache((origin, reading.key().clone()), query, to_hot);
                    match within_limit(reading.timeout(&self.settings), read).await {
                        Ok(Ok(answer)) => reading.on_answer(answer, &self.settings),
                        Ok(Err(refusal)) => reading.on_refusal(refusal),
                        Err(limit) => reading.on_timeout(limit),
                    }
                }
                ReadStep::Pause { pause_ms } => {
                    sleep(std::time::Duration::from_millis(pause_ms)).await;
                    reading.after_pause()
                }
                ReadStep::Done(read) => return Ok((read, reading.repetition())),
                ReadStep::Refused(refusal) => return Err(refusal),
            };
        }
    }

    pub(super) fn read_cold(
        &self,
        (owners, patience): (Arc<dyn OwnerReads>, Millis),
        partition: PartitionId,
        query: SinkQuery,
        columns: Columns,
    ) -> impl Future<Output = Result<ColdAnswer, TierError>> + Send + use<> {
        let cold = self.cold.clone();
        async move {
            let mut reading = ColdReading::new(query, columns);
            let mut step = reading.start();
            loop {
                step = match step {
                    // Cold can answer without the owner, who may be gone.
                    ColdStep::AskOwner(query) => {
                        match timeout(patience.duration(), owners.changes_since_cold(partition, query)).await {
                            Ok(changes) => reading.on_changes(changes.inspect_err(|error| {
                                debug!(%partition, %error, "the owner gives no changes since cold");
                            })),
                            Err(_) => reading.on_timeout(),
                        }
                    }
                    ColdStep::Read(query) => {
                        let read = cold.read(partition, query.clone()).await;
                        reading.on_read(&query, read)
                    }
                    ColdStep::Done(answer) => return answer,
                };
            }
        }
    }

    /// Reads from hot or an owner. A query that joins a running read needs no slot, since it causes no load.
    async fn read_beyond_cache(
        &self,
        target: single_flight::ReadTarget,
        query: SinkQuery,
        to_hot: &LazyPermit<'_>,
    ) -> Result<single_flight::SharedAnswer, QueryRefusal> {
        if let Some(flight) = self.single_flight.join(&target) {
            return Ok(flight.await);
        }
        to_hot.acquire(self.clock.now_ms())?;
        let read = self.read_origin(target.0, target.1.partition, query);
        Ok(self.single_flight.join_or_start(target, read).await)
    }

    /// From an origin that gives blocks.
    pub fn read_origin(
        &self,
        origin: BlockOrigin,
        partition: PartitionId,
        query: SinkQuery,
    ) -> impl Future<Output = single_flight::SharedAnswer> + Send + use<> {
        let (cache, hot, states) = (self.cache.clone(), self.hot.clone(), self.owners.clone());
        async move {
            match origin {
                BlockOrigin::Cache => cache.read(partition, query).await,
                BlockOrigin::Hot => hot.read(partition, query).await,
                BlockOrigin::State => states.read(partition, query, None).await,
                BlockOrigin::Cold => unreachable!("cold is read by read_cold"),
            }
        }
    }

    /// Keeps a read for the queries that follow immediately.
    pub fn remember(&self, read: &PartitionRead, rows: &[Arc<DecodedBlock>]) {
        reading::remember(&self.blocks, read, rows, &self.settings);
    }
}

/// An error is the limit that has passed.
async fn within_limit<T>(limit: Option<Millis>, read: impl Future<Output = T>) -> Result<T, Millis> {
    match limit {
        Some(limit) => timeout(limit.duration(), read).await.map_err(|_| limit),
        None => Ok(read.await),
    }
}

fn failed(error: JoinError) -> TierError {
    TierError::Unavailable { tier: cold::TIER, reason: format!("reading failed: {error}") }
}

#[cfg(test)]
#[path = "reader_service_tests.rs"]
mod tests;
