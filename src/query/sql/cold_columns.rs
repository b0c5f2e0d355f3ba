//! What a plan needs of cold's rows: which columns, and of which only the sums. Pure.
//!
//! Invariant: the answer and its notes are the same whether or not cold adds up rows that are equal in all other columns.

use std::collections::BTreeSet;

use holdfast_model::aggregate_call::Function;
use holdfast_model::expr::Expr;
use holdfast_tiers::cold::Columns;

use super::plan::QueryPlan;
use super::plan_cache::PreparedQuery;
use super::pruning::Scan;

pub fn cold_columns(query: &PreparedQuery, scan: &Scan) -> Columns {
    with_sums(&query.plan, scan).unwrap_or(query.summary.columns)
}

/// `None`: single rows matter.
fn with_sums(plan: &QueryPlan, scan: &Scan) -> Option<Columns> {
    let grouping = plan.grouping.as_ref().filter(|_| scan.keys.is_none() && plan.view.is_none())?;
    let (mut summed, mut of_rows) = (BTreeSet::new(), Vec::from_iter(&grouping.keys));
    for call in &grouping.aggregates {
        match call.function {
            // Their notes depend on the rows of a group.
            _ if call.caution.is_some() || call.currency.is_some() => return None,
            Function::Count | Function::Avg => return None,
            Function::Sum => summed.extend([plan.read_columns[call.argument.as_ref()?.as_column()?]]),
            Function::Min | Function::Max | Function::CountDistinct => of_rows.extend(&call.argument),
        }
        of_rows.extend(&call.filter);
    }
    let conditions = plan.day_filter.iter().filter(|_| !scan.whole_days).chain(&plan.filter);
    let of_rows = of_rows.into_iter().flat_map(Expr::columns).map(|column| plan.read_columns[column]);
    let others: BTreeSet<usize> = of_rows.chain(conditions.flat_map(Expr::columns)).collect();
    let all = Columns::of(others.iter().chain(&plan.read_columns).copied());
    summed.is_disjoint(&others).then(|| all.summing(summed, &plan.table.schema))
}
