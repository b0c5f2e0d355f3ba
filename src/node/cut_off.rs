//! Notices that the other nodes go on without this one. No master can tell it so, but the log in the bucket does.
//!
//! Invariant: a cluster that is down as a whole makes no node unready, since each still answers from what it has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_member::member_service::Member;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::task::Task;
use holdfast_net::directory_lookup;
use holdfast_runtime::clock::Clock;
use tokio::time::sleep;

use super::tiers::Tiers;

const INTERVAL: Duration = Duration::from_secs(2);
/// No store has answered for so long.
const NO_STORE_MS: i64 = 3_000;
const TROUBLE: &str = "other nodes go on without this one: check its network and its [cluster] secret";

#[derive(Default)]
pub struct CutOff(AtomicBool);

impl CutOff {
    /// Why clients should use other nodes.
    pub fn trouble(&self) -> Option<String> {
        self.0.load(Ordering::Relaxed).then(|| TROUBLE.to_owned())
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>, member: Arc<Member>, tiers: Tiers, clock: Clock) {
        let Some(log) = tiers.log() else { return };
        let mut first_seen = None;
        loop {
            sleep(INTERVAL).await;
            if member.has_active_master() || tiers.mq.confirmed_ms() > clock.now_ms() - NO_STORE_MS {
                self.0.store(false, Ordering::Relaxed);
                first_seen = None;
            } else if self.trouble().is_none()
                && let Ok(Some(tip)) = log.tip().await
            {
                let known = directory_lookup::assignment(&member.directory().borrow(), &Task::Store).map(|it| it.epoch);
                let has_next_store = known.is_some_and(|known| ActorEpoch::from_number(tip.epoch).assignment > known);
                self.0.store(has_next_store || *first_seen.get_or_insert(tip) != tip, Ordering::Relaxed);
            }
        }
    }
}
