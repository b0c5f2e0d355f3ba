//! Reads the stamps of this node's services again and again, and stamps those that have none with the cluster's id.
//!
//! Invariant: the guards know the id and the stamps before a task runs, so none uses another cluster's service (design I14).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::mode::Tier;
use holdfast_tiers::TierError;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::ownership::Ownership;
use tokio::time::{sleep, timeout};
use tracing::{debug, error};

use super::external::{Adapter, External, ExternalError, Externals};
use super::record_store;
use super::tier_guards::TierGuards;

/// An emptied service has its stamp again after so long.
const INTERVAL: Duration = Duration::from_secs(5);
/// Some stores bill each request.
const COLD_INTERVAL: Duration = Duration::from_secs(30);
/// While a stamp has never been read, or the cluster's id is not known.
const RETRY: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(30);
/// A start waits so long for a service that has just answered.
const START_TIMEOUT: Duration = Duration::from_secs(5);

const COLD_WAY_OUT: &str = "give each cluster its own url; to take the other cluster over, stop all its nodes, run \
    `holdfast restore --from-cold`, and use new --data folders";

/// Of all services but a log in a bucket, whose own id the masters remember.
#[derive(Clone)]
pub struct ServiceStamps(Arc<[StampedService]>);

struct StampedService {
    service: Arc<External>,
    ownership: Arc<Ownership>,
    /// If it is cold. Its stamp is the id in the masters' record.
    cold: Option<Arc<ParquetStore>>,
}

impl ServiceStamps {
    pub fn new(services: &Externals) -> Self {
        let stamped = |service: &Arc<External>| {
            let cold = services.cold.clone().filter(|_| service.tier == Tier::Cold);
            let ownership = match &service.adapter {
                Adapter::Driver(driver) => driver.ownership().clone(),
                _ if cold.is_some() => Ownership::new(Tier::Cold.name(), service.address.clone(), COLD_WAY_OUT),
                _ => return None,
            };
            Some(StampedService { service: service.clone(), ownership, cold })
        };
        Self(services.all.iter().filter_map(stamped).collect())
    }

    /// Makes the guards refuse another cluster's services.
    pub fn inform(&self, guards: &TierGuards) {
        for tier in Tier::ALL {
            let servers = self.0.iter().filter(|it| it.service.tier == tier);
            servers.zip(guards.of(tier)).for_each(|(server, guard)| guard.respect(server.ownership.clone()));
        }
    }

    pub fn set_cluster(&self, cluster: ClusterId) {
        self.0.iter().for_each(|it| it.ownership.set_cluster(cluster));
    }

    pub fn is_foreign(&self, tier: Tier) -> bool {
        self.0.iter().any(|it| it.service.tier == tier && it.ownership.is_foreign())
    }

    /// To be called once the services are checked.
    pub async fn read_at_start(&self) {
        join_all(self.0.iter().filter(|it| !it.service.is_lost()).map(|it| it.read(START_TIMEOUT))).await;
    }

    /// Tries those that have never been read.
    pub async fn read_missing(&self, limit: Duration) {
        join_all(self.0.iter().filter(|it| !it.ownership.is_read()).map(|it| it.read(limit))).await;
    }

    /// That of the first service that has one, in the order of `Tier::ALL`: those with rows come first.
    pub fn first(&self) -> Option<ClusterId> {
        self.0.iter().find_map(|it| it.ownership.stamp())
    }

    /// Names a service that has a stamp, and not this one; with the way out.
    pub fn other_than(&self, cluster: Option<ClusterId>) -> Option<String> {
        let other = self.0.iter().find(|it| it.ownership.stamp().is_some_and(|stamp| Some(stamp) != cluster))?;
        Some(other.ownership.complaint_with_way_out())
    }

    /// For as long as the node runs.
    pub async fn watch(&self) {
        join_all(self.0.iter().map(StampedService::watch)).await;
    }
}

impl StampedService {
    async fn watch(&self) {
        let interval = if self.cold.is_some() { COLD_INTERVAL } else { INTERVAL };
        let mut was_foreign = false;
        loop {
            let knows_cluster = self.ownership.cluster().is_some();
            if knows_cluster || !self.ownership.is_read() {
                self.read(TIMEOUT).await;
            }
            let is_foreign = self.ownership.is_foreign();
            if is_foreign && !was_foreign {
                error!("{}", self.ownership.complaint_with_way_out());
            }
            was_foreign = is_foreign;
            sleep(if knows_cluster && self.ownership.is_read() { interval } else { RETRY }).await;
        }
    }

    /// The circuit breaker reports a service that does not answer.
    async fn read(&self, limit: Duration) {
        if let Ok(Err(error)) = timeout(limit, self.try_read()).await {
            debug!(tier = self.service.tier.name(), %error, "cannot read or make a service's stamp");
        }
    }

    async fn try_read(&self) -> Result<(), ExternalError> {
        if let Adapter::Driver(driver) = &self.service.adapter {
            driver.stamp().await?;
        }
        if let Some(cold) = &self.cold {
            let record = match record_store::read(&**cold).await {
                Err(TierError::Damaged { .. }) => None,
                record => record?,
            };
            self.ownership.note_stamp(record.and_then(|record| record.decisions.cluster_id));
        }
        Ok(())
    }
}
