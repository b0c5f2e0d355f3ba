//! Tells which times of a view mean the same in every zone, and which the cluster's calendar may have changed. Pure.
//!
//! Invariant: a time is zone-free only if each of its values is a table's own, or a Unix time. What is not known is not zone-free.

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::function_name;
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::Function;
use holdfast_model::schema::Table;
use sqlparser::ast;

use crate::relational::columns::{ColumnNumber, ColumnSet};
use crate::relational::plan::{
    GroupCall, GroupFunction, PlanNode, PlanOperator, SubqueryResult, TableScan, WindowCall, WindowFunction,
};
use crate::relational::scalar::Scalar;
use crate::relational::{RelationalPlan, view_plan};
use crate::sql::plan_cache::PLANNER_STACK_BYTES;
use crate::sql::rewrite::{children, without_parentheses};

/// Is it a maintained view's table, whose time the cluster's calendar may have changed, as `date_trunc` does?
pub fn has_cluster_time(table: &Table, catalog: &Catalog) -> bool {
    table.has_time() && !is_stored_zone_free(table, &table.columns[table.time].name, catalog)
}

/// Of the view's column in this place.
pub(super) fn is_zone_free(plan: &RelationalPlan, place: usize, catalog: &Catalog) -> bool {
    let mut times = ViewTimes { plan, catalog, zone_free: ColumnSet::new() };
    stacker::grow(PLANNER_STACK_BYTES, || {
        plan.facts.shared.iter().chain([&plan.result]).for_each(|relation| times.follow(&relation.plan));
    });
    times.zone_free.contains(&plan.result.columns[place])
}

fn is_stored_zone_free(table: &Table, column: &str, catalog: &Catalog) -> bool {
    let Some(kept) = catalog.maintained_view(&table.name) else { return true };
    let Ok(plan) = stacker::grow(PLANNER_STACK_BYTES, || view_plan(&kept.view, &kept.planned_with)) else {
        return false;
    };
    let place = plan.result.names.iter().position(|name| name.eq_ignore_ascii_case(column));
    place.is_some_and(|place| is_zone_free(&plan, place, &kept.planned_with))
}

fn is_time(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(..) | DataType::Date32)
}

struct ViewTimes<'a> {
    plan: &'a RelationalPlan,
    catalog: &'a Catalog,
    zone_free: ColumnSet,
}

impl ViewTimes<'_> {
    fn follow(&mut self, node: &PlanNode) {
        node.inputs.iter().for_each(|input| self.follow(input));
        match &node.operator {
            PlanOperator::Scan(scan) => self.scan(scan),
            PlanOperator::Shared { index, columns } => {
                let plan = self.plan;
                columns.iter().zip(&plan.facts.shared[*index].columns).for_each(|(it, of)| self.copy(*it, &[*of]));
            }
            PlanOperator::Union { columns, sources } => {
                for (place, column) in columns.iter().enumerate() {
                    self.copy(*column, &Vec::from_iter(sources.iter().map(|source| source[place])));
                }
            }
            PlanOperator::Compute(all) => all.iter().for_each(|(column, scalar)| self.compute(*column, scalar)),
            PlanOperator::Group(group) => group.calls.iter().for_each(|call| self.aggregate(call.output, call)),
            PlanOperator::SoleValues(all) => all.iter().for_each(|value| self.copy(value.output, &[value.least])),
            PlanOperator::Window(window) => window.calls.iter().for_each(|call| self.window(call)),
            PlanOperator::Subquery(subquery) => {
                if let SubqueryResult::Row(pairs) = &subquery.result {
                    pairs.iter().for_each(|(output, source)| self.copy(*output, &[*source]));
                }
            }
            _ => {}
        }
    }

    /// A metric's windows are the cluster's.
    fn scan(&mut self, scan: &TableScan) {
        let table = &scan.table.metric.table;
        let fields = scan.table.schema.fields();
        for (column, field) in scan.columns.iter().zip(fields).filter(|(_, field)| is_time(field.data_type())) {
            if scan.table.is_of_rows() && is_stored_zone_free(table, field.name(), self.catalog) {
                self.zone_free.insert(*column);
            }
        }
    }

    /// `column` has the values of any of `sources`.
    fn copy(&mut self, column: ColumnNumber, sources: &[ColumnNumber]) {
        let data_type = &self.plan.facts.columns[column].data_type;
        if sources.iter().all(|source| self.passes(*source, data_type)) {
            self.zone_free.insert(column);
        }
    }

    /// A date becomes a timestamp by the cluster's calendar, and so does the reverse.
    fn passes(&self, column: ColumnNumber, data_type: &DataType) -> bool {
        let known = &self.plan.facts.columns[column];
        known.is_null || self.zone_free.contains(&column) && known.data_type == *data_type
    }

    fn compute(&mut self, column: ColumnNumber, scalar: &Scalar) {
        let data_type = &self.plan.facts.columns[column].data_type;
        if is_time(data_type) && self.only_chooses(&scalar.ast, data_type) {
            self.zone_free.insert(column);
        }
    }

    fn aggregate(&mut self, output: ColumnNumber, call: &GroupCall) {
        if let (GroupFunction::Plain(Function::Min | Function::Max), Some(argument)) = (&call.function, &call.argument)
        {
            self.compute(output, argument);
        }
    }

    fn window(&mut self, call: &WindowCall) {
        match &call.function {
            WindowFunction::Aggregate(aggregate) => self.aggregate(call.output, aggregate),
            WindowFunction::Shift { value, default, .. } => self.copy(call.output, &[*value, *default]),
            WindowFunction::Nth { value, .. } => self.copy(call.output, &[*value]),
            _ => {}
        }
    }

    /// Is its value always null, or one of some zone-free times of this type?
    fn only_chooses(&self, expr: &ast::Expr, data_type: &DataType) -> bool {
        let chooses = |part: &ast::Expr| self.only_chooses(part, data_type);
        match without_parentheses(expr) {
            ast::Expr::Identifier(_) => ColumnNumber::of(expr).is_some_and(|column| self.passes(column, data_type)),
            ast::Expr::Value(value) => value.value == ast::Value::Null,
            ast::Expr::Case { conditions, else_result, .. } => {
                conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).all(chooses)
            }
            ast::Expr::Cast { expr, data_type: to, .. } => {
                let keeps_type = match to {
                    ast::DataType::Date => *data_type == DataType::Date32,
                    ast::DataType::Timestamp(None, _) | ast::DataType::Datetime(None) => *data_type != DataType::Date32,
                    _ => false,
                };
                keeps_type && chooses(expr)
            }
            whole @ ast::Expr::Function(call) => {
                let mut whole = whole.clone();
                let arguments: Vec<&ast::Expr> = children(&mut whole).into_iter().map(|part| &*part).collect();
                match (function_name(call).unwrap_or_default().as_str(), &arguments[..]) {
                    ("coalesce" | "ifnull" | "least" | "greatest", choices) | ("if", [_, choices @ ..]) => {
                        choices.iter().copied().all(chooses)
                    }
                    ("nullif", [value, _]) => chooses(value),
                    ("from_unixtime", [_]) => *data_type != DataType::Date32,
                    _ => false,
                }
            }
            _ => false,
        }
    }
}
