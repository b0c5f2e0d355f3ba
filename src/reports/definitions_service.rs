//! What this crate makes of the definitions in force, once for each catalog.
//!
//! Invariant: it lives as long as that catalog's plans, and goes with them.

use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_query::sql::plan_cache::PlanCache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::built_requests::BuiltRequests;
use crate::definition::Dashboards;

struct Derived {
    dashboards: Arc<Dashboards>,
    requests: Arc<BuiltRequests>,
    digest: u64,
}

fn derived(plans: &PlanCache) -> Arc<Derived> {
    // The configuration has checked them.
    let dashboards = || Dashboards::new(plans.measures().clone(), plans.catalog()).unwrap_or_default();
    plans.derived(|| Derived {
        dashboards: Arc::new(dashboards()),
        requests: Arc::default(),
        digest: digest_of(plans.catalog()),
    })
}

/// Another build may write the same definitions otherwise. Then nodes only answer by themselves.
fn digest_of(catalog: &Catalog) -> u64 {
    let written = format!("{:?} {:?} {:?}", catalog.presentation(), catalog.views(), catalog.collation());
    xxh3_64_with_seed(written.as_bytes(), catalog.fingerprint())
}

/// Of all that says what a dashboard shows.
pub fn digest(plans: &PlanCache) -> u64 {
    derived(plans).digest
}

pub fn dashboards(plans: &PlanCache) -> Arc<Dashboards> {
    derived(plans).dashboards.clone()
}

pub fn built_requests(plans: &PlanCache) -> Arc<BuiltRequests> {
    derived(plans).requests.clone()
}
