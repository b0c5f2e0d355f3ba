//! What this crate makes of the definitions in force, once for each catalog.
//!
//! Invariant: it lives as long as that catalog's plans, and goes with them.

use std::sync::Arc;

use holdfast_query::sql::plan_cache::PlanCache;

use crate::built_requests::BuiltRequests;
use crate::definition::Dashboards;

struct Derived {
    dashboards: Arc<Dashboards>,
    requests: Arc<BuiltRequests>,
}

fn derived(plans: &PlanCache) -> Arc<Derived> {
    // The configuration has checked them.
    let dashboards = || Dashboards::new(plans.measures().clone(), plans.catalog()).unwrap_or_default();
    plans.derived(|| Derived { dashboards: Arc::new(dashboards()), requests: Arc::default() })
}

pub fn dashboards(plans: &PlanCache) -> Arc<Dashboards> {
    derived(plans).dashboards.clone()
}

pub fn built_requests(plans: &PlanCache) -> Arc<BuiltRequests> {
    derived(plans).requests.clone()
}
