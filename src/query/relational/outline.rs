//! What a query of any form reads at some time. Alerts and precomputation need that before they run it. Pure.
//!
//! Invariant: it is planned as it is for its answer, with the caller's rights.

use std::sync::Arc;

use holdfast_model::metric::MetricTable;
use holdfast_model::work_limit::{WorkLimit, WorkStep};
use holdfast_rpc::caller::Caller;

use super::budget::allow;
use super::plan::TableScan;
use super::{PlanningInput, RelationalPlan};
use crate::QueryError;
use crate::caller_view::CallerView;
use crate::measures::expansion::MeasureGuards;
use crate::sql::normalised_sql::NormalisedSql;
use crate::sql::plan_cache::{PLANNER_STACK_BYTES, PlanCache, PreparedQuery};
use crate::sql::pruning::Scan;
use crate::sql::query_form::QueryForm;
use crate::sql::tree_edits::EditedText;

/// One of a plan's scans, as a single-table query.
pub struct PlannedRead {
    pub prepared: Arc<PreparedQuery>,
    pub view: CallerView,
}

impl PlannedRead {
    pub fn new(
        plan: &RelationalPlan,
        scan: &TableScan,
        form: &QueryForm,
        text: &Arc<str>,
        input: &PlanningInput<'_>,
    ) -> Result<Self, QueryError> {
        let mut caller = input.caller.clone();
        // The planner allows a table without an owner only in a view, which keeps the caller to its rows.
        caller.only = caller.only.filter(|_| scan.table.metric.table.has_owner());
        let read = plan.read_plan(scan, input.catalog, input.limit)?;
        let prepared = Arc::new(PreparedQuery::of_plan(text.clone(), form.clone(), read, plan.params.clone()));
        let mut view = CallerView::of(&prepared, input.catalog, &caller, input.now_us, input.limit)?;
        if let Some(cut) = &mut view.cut {
            cut.is_asked_for |= plan.facts.asks_for_days_of.contains(&scan.table.name);
        }
        Ok(Self { prepared, view })
    }

    pub fn table(&self) -> &Arc<MetricTable> {
        &self.prepared.plan.table
    }

    pub fn scan(&self) -> &Scan {
        &self.view.bound.scan
    }
}

/// Calls `look` with the plan and the read of each scan. A plan needs a large stack, also to be dropped.
pub fn with_outline<T>(
    plans: &PlanCache,
    sql: &str,
    caller: &Caller,
    now_ms: i64,
    limit: &dyn WorkLimit,
    look: impl FnOnce(&RelationalPlan, Vec<PlannedRead>) -> T,
) -> Result<T, QueryError> {
    let expanded = plans.expanded(sql.into(), caller, MeasureGuards::default(), limit)?;
    let edited = EditedText { written: sql.into(), edits: expanded.as_ref().map(|it| &it.edits), built: None };
    allow(limit, WorkStep::parsing(edited.size()))?;
    let text: Arc<str> = sql.into();
    let catalog = plans.catalog();
    let limits = plans.limits;
    let input = PlanningInput {
        catalog,
        caller,
        limits,
        now_us: now_ms * 1_000,
        limit,
        is_of_view: false,
        keeps_digits: false,
        is_built: false,
        width: plans.width,
    };
    stacker::grow(PLANNER_STACK_BYTES, || {
        let sql = NormalisedSql::of_edited(edited, limits)?;
        let (plan, form) = (RelationalPlan::new(&text, &sql, &input)?, QueryForm::of(&sql));
        let reads = plan.scans().map(|scan| PlannedRead::new(&plan, scan, &form, &text, &input));
        let reads = reads.collect::<Result<_, _>>()?;
        Ok(look(&plan, reads))
    })
}
