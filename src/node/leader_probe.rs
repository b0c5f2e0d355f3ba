//! Checks that this node reaches the leaders of all of Kafka's partitions. mq's circuit breaker stays closed while any broker answers.
//!
//! Invariant: the result does not depend on the node's tasks, so a node that has lost them does not look fit for that (design I16).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::mode::Tier;
use holdfast_model::report::{LEADERS, TierReport};
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierFuture;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks each leader, and waits so long for it.
pub type ReachLeaders = Arc<dyn Fn(Duration) -> TierFuture<'static, ()> + Send + Sync>;

pub struct LeaderProbe {
    reach: ReachLeaders,
    trouble: Mutex<Option<String>>,
}

impl LeaderProbe {
    pub fn new(reach: ReachLeaders) -> Arc<Self> {
        Arc::new(Self { reach, trouble: Mutex::default() })
    }

    pub async fn run(&self) {
        loop {
            let reached = (self.reach)(TIMEOUT).await;
            *lock(&self.trouble) = reached.err().map(|error| error.to_string());
            sleep(INTERVAL).await;
        }
    }

    /// `None`: all are reached.
    pub fn report(&self) -> Option<TierReport> {
        lock(&self.trouble).clone().map(|trouble| TierReport::further(Tier::Mq, LEADERS, Some(trouble)))
    }
}
