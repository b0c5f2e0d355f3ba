//! The dashboards of the definitions in force, made once for each catalog.
//!
//! Invariant: they live as long as that catalog's plans, and go with them.

use std::sync::Arc;

use holdfast_query::sql::plan_cache::PlanCache;

use crate::definition::Dashboards;

/// The configuration has checked them.
pub fn dashboards(plans: &PlanCache) -> Arc<Dashboards> {
    plans.derived(|| Dashboards::new(plans.measures().clone(), plans.catalog()).unwrap_or_default())
}
