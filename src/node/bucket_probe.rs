//! Finds out whether this node would do better as the store than the present one: it reads the bucket, and writes to it while that
//! store is late.
//!
//! Invariant: requests overlap, so a slow one does not hide that the bucket has recovered. Each ends within `SLOW_REQUEST`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::mq::s3::{LogBucket, SLOW_REQUEST};
use tokio::time::{sleep, timeout};

use super::bucket_access::{BucketAccess, BucketFindings, BucketRequest, StorePace};

const PAUSE: Duration = Duration::from_millis(500);
/// Reads go on all the time, and cost money.
const PAUSES_PER_READ: u64 = 2;
/// Less than `SLOW_REQUEST`, so that this node is in doubt before the store says that it is slow.
const LATE_MS: i64 = 1_500;

pub struct BucketProbe {
    log: LogBucket,
    /// The store's.
    mq: Arc<dyn Mq>,
    clock: Clock,
    findings: Mutex<BucketFindings>,
}

impl BucketProbe {
    pub fn new(log: LogBucket, mq: Arc<dyn Mq>, clock: Clock) -> Self {
        Self { log, mq, clock, findings: Mutex::default() }
    }

    /// `own_pace`: that of this node's store, while it is open.
    pub fn access(&self, own_pace: Option<StorePace>) -> BucketAccess {
        lock(&self.findings).access(self.clock.now_ms(), own_pace.unwrap_or_else(|| self.pace_of_other()))
    }

    pub async fn run(&self, own_pace: impl Fn() -> Option<StorePace>) {
        let turns = stream::iter(0_u64..).then(async |turn| {
            sleep(PAUSE).await;
            turn
        });
        turns.for_each_concurrent(None, |turn| self.probe(turn, own_pace())).await;
    }

    async fn probe(&self, turn: u64, own_pace: Option<StorePace>) {
        let store = own_pace.unwrap_or_else(|| self.pace_of_other());
        let Some(request) = lock(&self.findings).next_request(self.clock.now_ms(), store) else { return };
        let result = match request {
            BucketRequest::Read if !turn.is_multiple_of(PAUSES_PER_READ) => return,
            BucketRequest::Read => timeout(SLOW_REQUEST, self.log.probe()).await,
            BucketRequest::Write => timeout(SLOW_REQUEST, self.log.probe_writing(turn)).await,
        };
        let result = result.ok().map(|answer| answer.map_err(|error| error.to_string()));
        lock(&self.findings).on_result(self.clock.now_ms(), request, result);
    }

    /// A node that has never heard from a store may have been given another cluster's bucket, so it writes nothing.
    fn pace_of_other(&self) -> StorePace {
        let is_late = (1..self.clock.now_ms() - LATE_MS).contains(&self.mq.confirmed_ms());
        if is_late { StorePace::Late } else { StorePace::InTime }
    }
}
