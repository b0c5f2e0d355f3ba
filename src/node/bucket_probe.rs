//! Finds out whether this node would do better as the store than the present one: it reads the bucket, and writes to it while that
//! store is late.
//!
//! Invariant: a bucket that is slow for everybody makes no node look better than another (design I16).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::mq::s3::{LogBucket, SLOW_REQUEST};
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_secs(1);
/// So many times in a pause, it looks whether the store is late.
const LOOKS: u32 = 4;
/// Less than `SLOW_REQUEST`, so that this node is in doubt before the store says that it is slow.
const LATE_MS: i64 = 1_500;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketAccess {
    Works,
    /// The store is late, and this node has not been quicker.
    Unknown,
    Fails(String),
}

pub struct BucketProbe {
    log: LogBucket,
    /// The store's.
    mq: Arc<dyn Mq>,
    clock: Clock,
    access: Mutex<BucketAccess>,
}

impl BucketProbe {
    pub fn new(log: LogBucket, mq: Arc<dyn Mq>, clock: Clock) -> Self {
        Self { log, mq, clock, access: Mutex::new(BucketAccess::Works) }
    }

    pub fn access(&self) -> BucketAccess {
        lock(&self.access).clone()
    }

    /// `as_store`: what this node's store knows, while it is open. That holds until a probe says otherwise, so a node that has lost
    /// the store gets no other task for it.
    pub async fn run(&self, as_store: impl Fn() -> Option<BucketAccess>) {
        let mut must_write = false;
        loop {
            if let Some(access) = as_store() {
                (must_write, *lock(&self.access)) = (false, access);
            } else if must_write {
                must_write = !self.write().await;
            } else {
                let read = timeout(SLOW_REQUEST, self.log.probe()).await;
                let read = read.map_or(Err("the bucket does not answer".into()), |it| it.map_err(|it| it.to_string()));
                *lock(&self.access) = read.map_or_else(BucketAccess::Fails, |()| BucketAccess::Works);
            }
            for _ in 0..LOOKS {
                sleep(PAUSE / LOOKS).await;
                if !must_write && self.is_store_late() {
                    must_write = true;
                    break;
                }
            }
        }
    }

    /// A node that has never heard from a store may have been given another cluster's bucket.
    fn is_store_late(&self) -> bool {
        (1..self.clock.now_ms() - LATE_MS).contains(&self.mq.confirmed_ms())
    }

    /// True: the store is no longer late, so reads decide again.
    async fn write(&self) -> bool {
        if self.access() == BucketAccess::Works {
            *lock(&self.access) = BucketAccess::Unknown;
        }
        let Ok(written) = timeout(SLOW_REQUEST, self.log.probe_writing()).await else { return !self.is_store_late() };
        let is_written = written.is_ok();
        *lock(&self.access) = written.map_or_else(|it| BucketAccess::Fails(it.to_string()), |()| BucketAccess::Works);
        sleep(PAUSE).await;
        is_written && !self.is_store_late()
    }
}
