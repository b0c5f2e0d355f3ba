//! A query's share of the node. It begins with almost nothing, and takes more as its work turns out to need it.
//!
//! | work | runs | holds |
//! |---|---|---|
//! | up to `SLICE` | on the HTTP or MySQL worker | nothing |
//! | up to `QUICK` | on a thread | one of its client's quick turns |
//! | longer, or with more than `SLICE_BYTES` | on a thread; if long, with a low priority | one of its client's turns |
//! | with more than a small part of `work_memory` | likewise | also a place of `work_in_flight`, and a claim in the memory pool |
//!
//! Invariant: places are taken in this order, and that of `broad_in_flight` last. A query that has a claim waits for no place. So no two
//! queries wait for each other.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::linux_process::resident_bytes;
use holdfast_runtime::locks::lock;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::places_service::{Places, PoolPlace};
use crate::QueryError;
use crate::admission::ClientId;
use crate::memory_pool::{ClaimId, ClaimOutcome, MemoryPool};
use crate::read::permit::QuerySlots;
use crate::settings::Settings;

/// So many small queries take the memory of one large query.
const SMALL_PER_LARGE: usize = 32;
/// A flood gives way if another client has asked within this time.
const SHARED_MS: i64 = 100;
/// Between two looks at a full memory pool. Nothing says when the process's memory shrinks.
const POOL_PAUSE: Duration = Duration::from_millis(20);
/// A query that the budget has no room for is refused after so many looks. Freed memory takes a moment to leave the process.
const MOST_LOOKS: usize = 50;

/// What the queries of a node share.
pub struct QueryPools {
    pub slots: QuerySlots,
    /// Apart from `turns`, so that a driver's `select 1` does not wait behind its client's reports.
    quick_turns: Places,
    turns: Places,
    large: Places,
    /// Queries over many keys and days take much memory and time.
    pub broad: Places,
    /// The most that a query holds without a place of `large`.
    small_bytes: usize,
    scan_bytes: usize,
    /// `None`: the process has no budget.
    memory: Option<Mutex<MemoryPool>>,
    deadline: Duration,
    clock: Clock,
}

/// Its places are given back when the query, its answer and its thread are all gone.
pub struct QueryShare {
    pools: Arc<QueryPools>,
    client: ClientId,
    /// Without tokens every client is the operator, and needs no turns of its own.
    has_token: bool,
    turn: OnceCell<PoolPlace>,
    room: OnceCell<PoolPlace>,
    broad: OnceCell<PoolPlace>,
    claim: OnceLock<ClaimId>,
    claimed_bytes: AtomicUsize,
}

/// What work needs beyond a quick turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareNeed {
    Turn,
    /// A turn, and a place among the large queries.
    Room,
    /// Room, and so many bytes of the memory pool.
    Memory(usize),
}

impl QueryPools {
    pub fn new(settings: &Settings, slots: QuerySlots, clock: Clock) -> Self {
        let (of_client, small) =
            (settings.client_expensive_in_flight, settings.work_in_flight.saturating_mul(SMALL_PER_LARGE));
        let query_bytes = settings.work_memory.bytes().saturating_add(settings.scan_limit.bytes());
        Self {
            slots,
            quick_turns: Places::new(of_client, small),
            turns: Places::new(of_client, small),
            large: Places::new(settings.work_in_flight, settings.work_in_flight),
            broad: Places::new(settings.broad_in_flight, settings.broad_in_flight),
            small_bytes: settings.work_memory.bytes() / SMALL_PER_LARGE,
            scan_bytes: settings.scan_limit.bytes(),
            memory: settings.pool.map(|limits| Mutex::new(MemoryPool::new(limits, query_bytes))),
            deadline: settings.deadline.duration(),
            clock,
        }
    }

    pub fn share(self: &Arc<Self>, client: ClientId, caller: &Caller) -> Arc<QueryShare> {
        Arc::new(QueryShare {
            pools: self.clone(),
            client,
            has_token: caller.tenant.is_some(),
            turn: OnceCell::new(),
            room: OnceCell::new(),
            broad: OnceCell::new(),
            claim: OnceLock::new(),
            claimed_bytes: AtomicUsize::new(0),
        })
    }
}

impl QueryShare {
    pub fn has(&self, need: ShareNeed) -> bool {
        match need {
            ShareNeed::Turn => self.turn.initialized(),
            // A place of `broad` has room, too. To wait for `large` with it would break the order.
            ShareNeed::Room => self.room.initialized() || self.broad.initialized(),
            ShareNeed::Memory(bytes) => bytes <= self.claimed_bytes.load(Ordering::Relaxed),
        }
    }

    /// Then it must not wait for a place of `broad_in_flight`, whose holder may wait for the memory pool.
    pub fn has_claim(&self) -> bool {
        self.claim.get().is_some()
    }

    pub fn is_large(&self, bytes: usize) -> bool {
        bytes > self.pools.small_bytes
    }

    /// Does its client flood? Then the query should keep to one core.
    pub fn is_of_flood(&self) -> bool {
        self.turn.get().is_some_and(PoolPlace::is_of_flood)
    }

    pub async fn take_turn(&self) {
        self.turn.get_or_init(|| self.turn_of(&self.pools.turns)).await;
    }

    pub async fn take(&self, need: ShareNeed) -> Result<(), QueryError> {
        self.take_turn().await;
        if need != ShareNeed::Turn && !self.has(ShareNeed::Room) {
            self.room.get_or_init(|| self.pools.large.take(self.client)).await;
        }
        if let ShareNeed::Memory(bytes) = need {
            // Boxed, since every query's future would have room for it otherwise.
            Box::pin(self.claim_memory(bytes)).await?;
        }
        Ok(())
    }

    /// The query's deadline ends the wait.
    async fn claim_memory(&self, bytes: usize) -> Result<(), QueryError> {
        // In steps, since each costs a measurement.
        let bytes = bytes.saturating_add(self.pools.small_bytes);
        if let Some(pool) = &self.pools.memory {
            let claim = *self.claim.get_or_init(|| lock(pool).join(self.client));
            let try_grow = || {
                let resident = resident_bytes().map_or(0, |resident| resident as usize);
                lock(pool).try_grow(claim, bytes, resident)
            };
            let mut looks = 0;
            loop {
                match try_grow() {
                    ClaimOutcome::Granted => break,
                    ClaimOutcome::Wait => {}
                    ClaimOutcome::BudgetUsedUp if looks < MOST_LOOKS => looks += 1,
                    ClaimOutcome::BudgetUsedUp => return Err(QueryError::NodeMemory),
                }
                sleep(POOL_PAUSE).await;
            }
        }
        self.claimed_bytes.fetch_max(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// For a query that reads once, and then computes.
    pub async fn take_broad(&self) -> Result<(), QueryError> {
        self.take_turn().await;
        if !self.has_claim() {
            self.broad.get_or_init(|| self.pools.broad.take(self.client)).await;
        }
        self.take(ShareNeed::Memory(self.pools.scan_bytes)).await
    }

    pub async fn quick_turn(&self) -> PoolPlace {
        self.turn_of(&self.pools.quick_turns).await
    }

    async fn turn_of(&self, turns: &Places) -> PoolPlace {
        let QueryPools { slots, clock, deadline, .. } = &*self.pools;
        let may_pause = || slots.was_shared_since(clock.now_ms() - SHARED_MS).then(|| *deadline * 2 / 3);
        if self.has_token { turns.take_paced(self.client, may_pause).await } else { turns.take_any().await }
    }
}

impl Drop for QueryShare {
    fn drop(&mut self) {
        if let (Some(claim), Some(pool)) = (self.claim.get(), &self.pools.memory) {
            lock(pool).leave(*claim);
        }
    }
}

impl std::fmt::Debug for QueryShare {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("QueryShare").field("client", &self.client).field("turn", &self.turn).finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "share_service_tests.rs"]
mod tests;
