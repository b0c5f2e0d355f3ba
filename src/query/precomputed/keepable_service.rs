//! Tells whether a query's answer can be kept, and what it is about.
//!
//! Invariant: the node that computes an answer does not know the caller's list. So no query is kept whose rows the list could change.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use holdfast_model::id::Key;
use holdfast_model::schema::Table;
use holdfast_model::work_limit::{WorkLimit, WorkStep};
use holdfast_rpc::caller::Caller;

use super::kept_answer::TEXT_BYTES;
use crate::coverage::Coverage;
use crate::relational::outline::{PlannedRead, with_outline};
use crate::serve::bound_query_service::BoundQuery;
use crate::sql::normalised_sql::NormalisedSql;
use crate::sql::parameters::QueryText;
use crate::sql::plan_cache::PlanCache;
use crate::sql::read_rights::shared_plan;

pub struct KeepableQuery {
    /// With the values of its parameters.
    pub text: Arc<str>,
    pub form: u64,
    pub coverage: Coverage,
    /// The owners whose rows it reads; `None`: all.
    pub keys: Option<Vec<Key>>,
    pub schema: SchemaRef,
    pub tables: Vec<Arc<Table>>,
    /// `None`: it cannot share a scan with other queries.
    pub plain: Option<BoundQuery>,
}

impl KeepableQuery {
    /// `None`: its answer cannot be kept.
    pub fn of(
        plans: &PlanCache,
        text: QueryText<'_>,
        caller: &Caller,
        at_ms: i64,
        limit: &dyn WorkLimit,
    ) -> Option<Self> {
        let query = Self::plain(plans, text, caller, at_ms, limit);
        query.or_else(|| Self::relational(plans, text, caller, at_ms, limit)).filter(|_| limit.allows(WorkStep::Short))
    }

    /// One that can share a scan. It is quick, since its plan is cached.
    fn plain(
        plans: &PlanCache,
        text: QueryText<'_>,
        caller: &Caller,
        at_ms: i64,
        limit: &dyn WorkLimit,
    ) -> Option<Self> {
        let prepared = shared_plan(plans.prepare_within(text, limit), plans.catalog(), caller).ok()??;
        let query = BoundQuery::at(prepared, plans.catalog(), caller, at_ms, limit).ok()?;
        Some(Self {
            text: query.prepared.text.clone(),
            form: query.prepared.form.hash,
            coverage: query.coverage(plans.catalog())?,
            keys: query.bound.scan.keys.clone(),
            schema: query.prepared.plan.schema.clone(),
            tables: query.tables(),
            plain: Some(query),
        })
    }

    /// Any other. It is planned anew.
    fn relational(
        plans: &PlanCache,
        text: QueryText<'_>,
        caller: &Caller,
        at_ms: i64,
        limit: &dyn WorkLimit,
    ) -> Option<Self> {
        if text.size() > TEXT_BYTES || text.sql.to_lowercase().contains("information_schema") {
            return None;
        }
        let text = NormalisedSql::of_any(text, plans.limits).ok()?.with_values(text.sql);
        let keepable = with_outline(plans, &text, caller, at_ms, limit, |plan, reads| {
            if plan.is_explain || plan.facts.hides_views {
                return None;
            }
            Some(Self {
                text: text.clone(),
                form: reads.first()?.prepared.form.hash,
                coverage: Coverage::of_relational(plan, &reads, plans.catalog(), at_ms * 1_000)?,
                keys: owners(&reads),
                schema: plan.schema(),
                tables: reads.iter().map(|read| read.table().metric.table.clone()).collect(),
                plain: None,
            })
        });
        keepable.ok()?
    }
}

fn owners(reads: &[PlannedRead]) -> Option<Vec<Key>> {
    let owned = reads.iter().filter(|read| read.table().metric.table.has_owner());
    let each: Vec<_> = owned.map(|read| read.scan().keys.clone()).collect::<Option<_>>()?;
    (!each.is_empty()).then(|| BTreeSet::from_iter(each.concat()).into_iter().collect())
}
