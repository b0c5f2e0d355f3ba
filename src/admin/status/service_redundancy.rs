//! Finds out whether the services would go on after the loss of any one of their servers. Pure.
//!
//! Invariant: a count that is not known is never taken for a replica, nor for the lack of one (design I17).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A service's replicas, as the answering node last counted them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceRedundancy {
    pub tier: String,
    pub kind: String,
    pub address: String,
    /// Whether it counts for `survives`: it has recent rows, and its replicas can be counted.
    pub needed: bool,
    /// How many of its servers may be lost. Null if that is not known.
    pub spare_replicas: Option<u32>,
    pub unknown_because: Option<String>,
}

/// `None`: it depends on a count that is not known.
pub fn survive(services: &[ServiceRedundancy]) -> Option<bool> {
    let counts = || services.iter().filter(|it| it.needed).map(|it| it.spare_replicas);
    if counts().any(|count| count == Some(0)) { Some(false) } else { counts().all(|it| it.is_some()).then_some(true) }
}

/// A clause for those without a replica, and one for those of which it is not known.
pub fn clauses(services: &[ServiceRedundancy]) -> impl Iterator<Item = String> {
    [(Some(0), "no spare replica"), (None, "replicas not known")].into_iter().filter_map(move |(count, words)| {
        let mut tiers: Vec<&str> =
            services.iter().filter(|it| it.spare_replicas == count).map(|it| &*it.tier).collect();
        tiers.dedup();
        (!tiers.is_empty()).then(|| format!("{words}: {}", tiers.join(", ")))
    })
}
