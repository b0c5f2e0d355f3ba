//! Answers by the definitions in force, also while they change. The part of `query_service` that deals with them.
//!
//! Invariant: no answer is called exact if it has results of an owner that this node has not heard of. That owner may have dropped the metric
//! that was asked for, which would look like no rows.

use std::sync::Arc;
use std::time::Duration;

use holdfast_model::catalog::Catalog;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::{read, write};
use tokio::time::sleep;

use super::QueryError;
use super::query_service::{QueryRequest, QueryResult, QueryService, Started};
use super::sql::plan_cache::PlanCache;

/// A directory arrives within milliseconds, unless this node has lost the masters.
const DIRECTORY_PATIENCE: Duration = Duration::from_secs(1);
const DIRECTORY_POLL: Duration = Duration::from_millis(5);

impl QueryService {
    pub fn catalog(&self) -> Arc<Catalog> {
        self.present.now()
    }

    /// The plans for the definitions in force.
    pub(super) fn plans(&self) -> Arc<PlanCache> {
        let (catalog, plans) = (self.catalog(), read(&self.plans).clone());
        if Arc::ptr_eq(plans.catalog(), &catalog) {
            return plans;
        }
        let plans = Arc::new(PlanCache::new(catalog, self.settings()));
        *write(&self.plans) = plans.clone();
        plans
    }

    pub(super) async fn answer_by_present_definitions(
        &self,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        started: Started,
    ) -> Result<QueryResult, QueryError> {
        let until = instant() + DIRECTORY_PATIENCE;
        loop {
            let catalog = self.catalog();
            let answer = self.execute(request, caller, started).await;
            let owner = answer.as_ref().map_or(0, |(_, owner)| *owner);
            let is_unknown = || owner > (self.newest_epoch)();
            while is_unknown() && instant() < until {
                sleep(DIRECTORY_POLL).await;
            }
            if !Arc::ptr_eq(&catalog, &self.catalog()) {
                continue;
            }
            let (mut answer, _) = answer?;
            if is_unknown() {
                let reason = "it has not heard from the masters since a partition got another owner";
                answer.quality.add_unavailable("this node", reason);
                answer.quality.check(request.requirement)?;
            }
            return Ok(answer);
        }
    }
}
