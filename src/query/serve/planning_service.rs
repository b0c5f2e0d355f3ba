//! Makes sense of a caller's text within its share: measures, the plan of a single table, and the place of an error.
//!
//! Invariant: each is one piece of work for `offload_service`, so none holds a worker for long.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use holdfast_model::work_limit::{WorkLimit, WorkStep};
use holdfast_rpc::caller::Caller;

use super::bound_query_service::BoundQuery;
use super::offload_service::{compute, on_thread, within_slice};
use super::query_service::{QueryRequest, Started};
use super::query_thread_service::plan_text;
use super::share_service::{QueryPools, QueryShare};
use crate::QueryError;
use crate::measures::expansion::{Expansion, MeasureGuards, may_name_measures};
use crate::relational::PlanningInput;
use crate::relational::budget::allow;
use crate::sql::parameters::{self, OwnedQueryText, QueryText};
use crate::sql::plan_cache::{PLANNER_STACK_BYTES, PlanCache};
use crate::sql::tree_edits::EditedText;
use crate::sql::{catalog_listing, read_rights};

pub enum PlannedText {
    /// Of the catalog.
    Listing(RecordBatch),
    SingleTable(BoundQuery),
    /// The relational planner answers it, or says what is wrong.
    Relational,
}

/// What the measures of the text stand for. `None`: it has none.
pub async fn expanded(
    pools: &Arc<QueryPools>,
    plans: &Arc<PlanCache>,
    request: QueryRequest<'_>,
    caller: &Arc<Caller>,
    guards: MeasureGuards,
) -> Result<Option<Expansion>, QueryError> {
    if request.built.is_some() || !may_name_measures(request.text.sql) {
        return Ok(None);
    }
    let share = pools.share(request.client, caller);
    let plans = plans.clone();
    let text = OwnedQueryText::from(request.text);
    let caller = caller.clone();
    compute(&share, move |limit| plans.expanded(text.borrowed(), &caller, guards, limit)).await?
}

pub async fn planned(
    share: &Arc<QueryShare>,
    plans: &Arc<PlanCache>,
    text: EditedText<'_>,
    caller: &Arc<Caller>,
    started: Started,
) -> Result<PlannedText, QueryError> {
    if let Some(planned) = within_slice(share, |limit| plan(plans, text, caller, started, limit)) {
        return planned;
    }
    let plans = plans.clone();
    let written = OwnedQueryText::from(text.written);
    let edits = text.edits.cloned();
    let built = text.built.cloned();
    let caller = caller.clone();
    let planned = on_thread(share, move |limit| {
        let text = EditedText { written: written.borrowed(), edits: edits.as_ref(), built: built.as_ref() };
        plan(&plans, text, &caller, started, &**limit)
    });
    Box::pin(planned).await?
}

fn plan(
    plans: &PlanCache,
    text: EditedText<'_>,
    caller: &Arc<Caller>,
    started: Started,
    limit: &dyn WorkLimit,
) -> Result<PlannedText, QueryError> {
    let catalog = plans.catalog();
    if let Some(rows) = listing(plans, text.written, caller, limit)? {
        parameters::bind(text.written, &mut [])?;
        return Ok(PlannedText::Listing(rows));
    }
    let is_generated = text.edits.is_some() || text.built.is_some();
    let prepared = read_rights::shared_plan(plans.prepare_edited(text, limit), catalog, caller)?;
    let Some(prepared) = prepared.filter(|it| started.purpose.end_of_open_windows(&it.plan.table).is_none()) else {
        return Ok(PlannedText::Relational);
    };
    let query = BoundQuery::at(prepared, catalog, caller, started.now_ms, limit)?;
    Ok(PlannedText::SingleTable(BoundQuery { deadline: started.deadline, is_generated, ..query }))
}

fn listing(
    plans: &PlanCache,
    text: QueryText<'_>,
    caller: &Caller,
    limit: &dyn WorkLimit,
) -> Result<Option<RecordBatch>, QueryError> {
    if !catalog_listing::is_listing(text.sql) {
        return Ok(None);
    }
    allow(limit, WorkStep::parsing(text.size()))?;
    catalog_listing::listing(text.sql, plans.catalog(), caller).map(Some)
}

/// Adds the position to an error about a value, if the compiler finds it.
pub async fn explained(
    share: &Arc<QueryShare>,
    plans: Arc<PlanCache>,
    text: QueryText<'_>,
    error: QueryError,
) -> QueryError {
    let text = OwnedQueryText::from(text);
    compute(share, move |limit| plans.explain(text.borrowed(), error.clone(), limit))
        .await
        .unwrap_or_else(|other| other)
}

/// The columns that a query's answer would have.
pub async fn columns_of(
    share: Arc<QueryShare>,
    plans: Arc<PlanCache>,
    sql: &str,
    caller: &Arc<Caller>,
    now_ms: i64,
) -> Result<SchemaRef, QueryError> {
    let sql = sql.to_owned();
    let caller = caller.clone();
    on_thread(&share, move |limit| {
        let catalog = plans.catalog();
        let limit = &**limit;
        if let Some(rows) = listing(&plans, sql.as_str().into(), &caller, limit)? {
            return Ok(rows.schema());
        }
        let expanded = plans.expanded(sql.as_str().into(), &caller, MeasureGuards::default(), limit)?;
        let text =
            EditedText { written: sql.as_str().into(), edits: expanded.as_ref().map(|it| &it.edits), built: None };
        if let Some(prepared) = read_rights::shared_plan(plans.prepare_edited(text, limit), catalog, &caller)? {
            if prepared.plan.table.is_of_rows() && !caller.sees_rows {
                return Err(QueryError::RowsForbidden);
            }
            return match BoundQuery::at(prepared.clone(), catalog, &caller, now_ms, limit) {
                Err(error @ QueryError::Keys(_)) => Err(error),
                _ => Ok(prepared.plan.schema.clone()),
            };
        }
        let input = PlanningInput {
            catalog,
            caller: &caller,
            limits: plans.limits,
            now_us: now_ms * 1_000,
            limit,
            is_of_view: false,
            keeps_digits: false,
            is_built: false,
            width: plans.width,
        };
        stacker::grow(PLANNER_STACK_BYTES, || Ok(plan_text(text, &input)?.1.schema()))
    })
    .await?
}
