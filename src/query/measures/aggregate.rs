//! The aggregates that a measure's definition may call. Pure.
//!
//! Invariant: every clause that would change an aggregate's meaning is understood, or refused.

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::{AggregateCall, function_name, output_type};
use holdfast_model::aggregate_table::{SqlAggregate, aggregate_named};
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::{Function, Metric};
use sqlparser::ast::{self, Expr};

use super::metric_texts;
use super::part::PartFunction;
use super::timings::plain_arguments;
use crate::sql::builder::{SqlExpr, all_of, number};
use crate::sql::rewrite::without_parentheses;

#[derive(Debug, Clone)]
pub struct MeasureAggregate {
    /// `None`: an average, which is a sum divided by a count.
    pub function: Option<PartFunction>,
    /// `None`: `count(*)`.
    pub argument: Option<Expr>,
    pub filter: Option<Expr>,
    /// What queries compute in its place. It may have `collate`, which a definition may not.
    pub collated: Option<Box<Self>>,
}

impl From<AggregateCall> for MeasureAggregate {
    fn from(AggregateCall { function, argument, filter }: AggregateCall) -> Self {
        let function = match function {
            Function::Count => Some(PartFunction::Count),
            Function::CountDistinct => Some(PartFunction::CountDistinct),
            Function::Sum => Some(PartFunction::Sum),
            Function::Min => Some(PartFunction::Min),
            Function::Max => Some(PartFunction::Max),
            Function::Avg => None,
        };
        Self { function, argument, filter, collated: None }
    }
}

impl MeasureAggregate {
    /// `None`: it is another function. `text`: the definition that has it.
    pub fn recognise(call: &ast::Function, text: &str) -> Result<Option<Self>, String> {
        let name = function_name(call).unwrap_or_default();
        let arguments = plain_arguments(call).unwrap_or_default();
        let (function, argument) = match (aggregate_named(&name), &arguments[..], &call.within_group[..]) {
            (Some(SqlAggregate::Median), [argument], []) => {
                (PartFunction::Percentile { fraction: number("0.5"), interpolates: true, descending: false }, *argument)
            }
            (Some(SqlAggregate::Percentile { interpolates }), [fraction @ Expr::Value(_)], [order]) => {
                let descending = order.options.sort == Some(ast::OrderBySort::Desc);
                (
                    PartFunction::Percentile { fraction: (*fraction).clone().into(), interpolates, descending },
                    &order.expr,
                )
            }
            (Some(SqlAggregate::Median), ..) => return Err("median takes one argument".into()),
            (Some(SqlAggregate::Percentile { .. }), ..) => {
                return Err(format!("write {name}(0.9) within group (order by …)"));
            }
            _ => return Ok(AggregateCall::recognise(call, text).map_err(|error| error.message)?.map(Self::from)),
        };
        let filter = call.filter.as_deref().cloned();
        Ok(Some(Self { function: Some(function), argument: Some(argument.clone()), filter, collated: None }))
    }

    /// The one that has the same type, and is as little told by a metric's rows.
    pub fn like(&self) -> Function {
        match self.function {
            Some(PartFunction::Count) => Function::Count,
            Some(PartFunction::CountDistinct) => Function::CountDistinct,
            Some(PartFunction::Sum) => Function::Sum,
            Some(PartFunction::Min) => Function::Min,
            Some(PartFunction::Max) => Function::Max,
            Some(PartFunction::Percentile { .. }) | None => Function::Avg,
        }
    }

    pub fn is_percentile(&self) -> bool {
        matches!(self.function, Some(PartFunction::Percentile { .. }))
    }

    pub fn name(&self) -> &'static str {
        if self.is_percentile() { "percentile" } else { self.like().as_str() }
    }

    pub fn output_type(&self, argument: &DataType) -> Result<DataType, String> {
        if self.is_percentile() && !argument.is_numeric() {
            return Err("a median or a percentile needs numbers".into());
        }
        output_type(self.like(), argument)
    }

    /// For one that the metric's rows tell: the same over the rows of its table.
    pub fn over_rows_of(&self, metric: &Metric, catalog: &Catalog) -> Option<Self> {
        let own = match self.argument.as_ref().map(without_parentheses) {
            Some(Expr::Identifier(name)) => {
                metric.aggregates.iter().find(|it| it.name.eq_ignore_ascii_case(&name.value))
            }
            _ => None,
        };
        // Groups have the same names in both.
        let Some(own) = own else { return Some(self.clone()) };
        Some(metric_texts::aggregate(&own.sql, metric, catalog).ok()?.and_only(self.filter.as_ref()))
    }

    fn and_only(self, condition: Option<&Expr>) -> Self {
        let filter = all_of(self.filter.iter().chain(condition).cloned().map(SqlExpr::from));
        Self {
            filter: filter.map(Into::into),
            collated: self.collated.map(|it| Box::new(it.and_only(condition))),
            ..self
        }
    }
}
