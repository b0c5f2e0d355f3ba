//! An alert's query that is more than a plain `select` over a metric table: whose its rows are, and what a check reads. Pure.
//!
//! Invariant: a check needs every table of the query complete, each up to the latest time that any of them needs.

use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::sql_error::SqlError;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use sqlparser::tokenizer::Span;

use super::rule::{AlertRule, AlertShape, close_scan};
use super::schedule::Check;
use crate::QueryError;
use crate::coverage::first_window;
use crate::relational::RelationalPlan;
use crate::relational::outline::{PlannedRead, with_outline};
use crate::relational::plan::{PlanNode, PlanOperator};
use crate::sql::plan_cache::PlanCache;

pub struct RelationalCheck {
    /// What `now()` is.
    pub seen_ms: i64,
    pub until_ms: i64,
    pub reads: Vec<PlannedRead>,
}

pub fn shape(plans: &PlanCache, sql: &str, now_ms: i64) -> Result<AlertShape, QueryError> {
    let shape = with_outline(plans, sql, &Caller::local(), now_ms, &Unlimited, |plan, reads| {
        let open = reads.iter().filter(|read| read.scan().is_open_ended() && !read.table().is_of_rows());
        Some(AlertShape {
            table: reads.first().filter(|_| !plan.is_explain)?.table().clone(),
            schema: plan.schema(),
            key_column: key_column(plan, plans.catalog()),
            is_by_key: false,
            scopes: vec![None],
            always_has_row: always_has_row(&plan.result.plan),
            open_ended: open.map(|read| read.table().clone()).collect(),
        })
    });
    shape?.ok_or_else(|| SqlError::at(sql, Span::empty(), "it reads no table; select from a table or a view").into())
}

/// The column that is named as a view's owner, or as a partition key; else the first that is a partition key under another name.
fn key_column(plan: &RelationalPlan, catalog: &Catalog) -> Option<usize> {
    let column = |place: usize| &plan.facts.columns[plan.result.columns[place]];
    let names = &plan.result.names;
    let mut places = (0..names.len()).filter(|it| matches!(column(*it).data_type, DataType::Int64 | DataType::Utf8));
    let of_views = plan.facts.view_texts.keys().filter_map(|name| catalog.view(name)?.owner.as_ref());
    let mut owners = of_views.chain(catalog.owner_columns().map(|column| &column.name));
    let named = owners.find_map(|owner| places.clone().find(|place| names[*place].eq_ignore_ascii_case(owner)));
    named
        .or_else(|| places.find(|it| matches!(&column(*it).origin, Some((table, 1)) if table.metric.table.has_owner())))
}

fn always_has_row(node: &PlanNode) -> bool {
    match &node.operator {
        PlanOperator::Group(group) => group.sets.iter().any(Vec::is_empty),
        PlanOperator::Values { rows, .. } => rows.num_rows() > 0,
        PlanOperator::Sort { slice, .. } => slice.offset == 0 && always_has_row(&node.inputs[0]),
        PlanOperator::Compute(_)
        | PlanOperator::SoleValues(_)
        | PlanOperator::Subquery(_)
        | PlanOperator::Window(_)
        | PlanOperator::Union { .. } => node.row_inputs().iter().any(always_has_row),
        _ => false,
    }
}

pub fn at(rule: &AlertRule, check: Check) -> Result<RelationalCheck, QueryError> {
    let (at_ms, calendar) = (rule.schedule.time_of(check), rule.plans.catalog().calendar());
    let reads_at =
        |now_ms| with_outline(&rule.plans, &rule.config.query, &Caller::local(), now_ms, &Unlimited, |_, reads| reads);
    let (before, on_time) = (reads_at(at_ms - 1)?, reads_at(at_ms)?);
    let start_ms = |read: &PlannedRead| match *read.scan().windows_us.start() {
        from_us if read.table().is_of_rows() => from_us / 1_000,
        from_us => first_window(read.table(), from_us, calendar) / 1_000,
    };
    // "Today so far" at midnight is the day that has ended. Otherwise `now()` stays exact, so that it can equal a window's start.
    let begins_anew = |(old, new): (_, &PlannedRead)| new.scan().is_open_ended() && start_ms(new) - start_ms(old) > 1;
    let (seen_ms, mut reads) =
        if before.iter().zip(&on_time).any(begins_anew) { (at_ms - 1, before) } else { (at_ms, on_time) };
    let close =
        |it: &mut PlannedRead| close_scan(&mut it.view.bound.scan, &it.prepared.plan.table, at_ms * 1_000, calendar);
    let until_ms = reads.iter_mut().map(close).max().unwrap_or(at_ms);
    Ok(RelationalCheck { seen_ms, until_ms, reads })
}
