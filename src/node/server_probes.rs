//! Checks which primaries of its Redis Clusters this node reaches. A tier's circuit breaker stays closed while any of them answers.
//!
//! Invariant: only tiers that the node's roles use are checked, with or without tasks (design I16).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::StreamExt;
use futures::future::join_all;
use holdfast_model::mode::Tier;
use holdfast_model::report::{Endpoint, Reachability};
use holdfast_runtime::locks::lock;

use super::external::{Adapter, External};

pub struct ServerProbes {
    services: Vec<Arc<External>>,
    results: Mutex<BTreeMap<Tier, Vec<(String, bool)>>>,
}

impl ServerProbes {
    pub fn new(services: Vec<Arc<External>>) -> Arc<Self> {
        Arc::new(Self { services, results: Mutex::default() })
    }

    /// For as long as the node runs.
    pub async fn run(&self) {
        join_all(self.services.iter().map(|service| self.follow(service))).await;
    }

    async fn follow(&self, service: &External) {
        let Adapter::Driver(driver) = &service.adapter else { return };
        let Some(mut rounds) = driver.probe_primaries() else { return };
        while let Some(results) = rounds.next().await {
            lock(&self.results).insert(service.tier, results);
        }
    }

    pub fn results(&self) -> Reachability {
        let results = lock(&self.results).clone();
        let of_tier = |(tier, servers): (Tier, Vec<(String, bool)>)| {
            servers.into_iter().map(move |(address, is_reached)| (Endpoint::Server { tier, address }, is_reached))
        };
        results.into_iter().flat_map(of_tier).collect()
    }
}
