//! A metric's own SQL, for a query over the rows that it counts. Pure.
//!
//! Invariant: it compares texts by their bytes, as the metric does, whatever collation the query has.

use holdfast_model::catalog::Catalog;
use holdfast_model::expr::parse_whole;
use holdfast_model::metric::Metric;
use holdfast_model::schema::ColumnType;
use sqlparser::ast::Expr;

use super::aggregate::MeasureAggregate;
use crate::sql::builder::SqlExpr;
use crate::sql::rewrite::children;

/// Its `where`.
pub fn condition(metric: &Metric, catalog: &Catalog) -> Result<Option<SqlExpr>, String> {
    let mut condition = metric.filter_text.as_deref().map(parse_whole).transpose().map_err(|error| error.message)?;
    condition.iter_mut().for_each(|condition| compare_bytes(condition, metric, catalog));
    Ok(condition.map(SqlExpr::from))
}

/// One of its `select`.
pub fn aggregate(sql: &str, metric: &Metric, catalog: &Catalog) -> Result<MeasureAggregate, String> {
    let call = match parse_whole(sql).map_err(|error| error.message)? {
        Expr::Function(call) => MeasureAggregate::recognise(&call, sql)?,
        _ => None,
    };
    let call = call.ok_or_else(|| format!("'{sql}' is no aggregate"))?;
    let mut collated = call.clone();
    collated.argument.iter_mut().chain(&mut collated.filter).for_each(|part| compare_bytes(part, metric, catalog));
    Ok(MeasureAggregate { collated: Some(Box::new(collated)), ..call })
}

fn compare_bytes(expr: &mut Expr, metric: &Metric, catalog: &Catalog) {
    let table = &metric.table;
    let is_text = |name: &str| table.column(name).is_some_and(|it| table.columns[it].kind == ColumnType::Text);
    match expr {
        _ if catalog.collation().is_bytes() => {}
        Expr::Identifier(name) if is_text(&name.value) => *expr = SqlExpr::from(expr.clone()).by_bytes().into(),
        _ => children(expr).into_iter().for_each(|operand| compare_bytes(operand, metric, catalog)),
    }
}
