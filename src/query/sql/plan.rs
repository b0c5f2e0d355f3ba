//! A query's plan, shared by all texts of the same shape.
//!
//! Invariant: a plan depends only on the shape and the catalog, never on the values of literals, the time or the data.
//! Everything in it is typed, so execution can fail only because of values.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use holdfast_model::aggregate_call::Function;
use holdfast_model::collation::Collation;
use holdfast_model::expr::{EvaluationContext, Expr};
use holdfast_model::metric::MetricTable;

use super::amounts::AmountCurrency;
use super::column_meaning::Caution;
use super::pruning::{Pruning, Scan};
use crate::QueryError;
use crate::engine::order::{Slice, SortOrder};
use crate::lookups::metric_view::ViewUse;

#[derive(Debug)]
pub struct QueryPlan {
    /// Whose blocks are read.
    pub table: Arc<MetricTable>,
    /// The metric view that their rows pass through. Then the columns below are the view's.
    pub view: Option<ViewUse>,
    /// The types of the extracted literals.
    pub params: Vec<DataType>,
    /// The catalog's.
    pub collation: Collation,
    /// Selects the blocks that can hold matching rows.
    pub pruning: Pruning,
    /// Conditions that rows must meet. Those in `day_filter` are met by every row if whole days are read.
    pub day_filter: Vec<Expr>,
    pub filter: Vec<Expr>,
    /// The table's columns that matching rows need, and their schema.
    pub read_columns: Vec<usize>,
    pub read_schema: SchemaRef,
    /// `None`: the answer has one row for each matching row.
    pub grouping: Option<Grouping>,
    /// Over the columns of the grouping, or else over the columns read.
    pub outputs: Vec<Expr>,
    pub order: Vec<OrderKey>,
    pub ranked_amounts: Vec<RankedAmount>,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
    /// The columns of the answer.
    pub schema: SchemaRef,
}

/// `group by` and the aggregates.
#[derive(Debug)]
pub struct Grouping {
    pub keys: Vec<Expr>,
    /// One for each key.
    pub collations: Vec<Collation>,
    pub aggregates: Vec<PlannedAggregate>,
    /// Keys first, then aggregates.
    pub schema: SchemaRef,
    pub having: Option<Expr>,
}

/// An aggregate over the columns read.
#[derive(Debug)]
pub struct PlannedAggregate {
    pub function: Function,
    /// `None` for `count(*)`.
    pub argument: Option<Expr>,
    pub filter: Option<Expr>,
    /// The place of the first aggregate with this filter, which may be its own.
    pub first_with_filter: usize,
    /// For one of several distinct counts of one argument: the place of the first.
    pub first_with_values: Option<usize>,
    pub output: DataType,
    /// Set if `output` has more digits than are shown.
    pub shown: Option<DataType>,
    /// Of the argument.
    pub collation: Collation,
    /// Set if the number is easily misread.
    pub caution: Option<Caution>,
    /// Set if the argument is an amount, and a group may have several currencies.
    pub currency: Option<AmountCurrency<usize>>,
}

/// A sort key.
#[derive(Debug)]
pub struct OrderKey {
    pub value: OrderValue,
    pub direction: SortOrder,
}

/// A sort key that is a measure's money.
#[derive(Debug)]
pub struct RankedAmount {
    /// Among the sort keys.
    pub place: usize,
    /// Over the columns of the grouping.
    pub currency: Expr,
    /// The answer has that currency and an amount as columns.
    pub is_currency_shown: bool,
}

#[derive(Debug)]
pub enum OrderValue {
    /// A column of the answer.
    Output(usize),
    /// An expression over the same columns as the outputs.
    Expr(Expr),
}

/// The evaluated constants of a plan: all that an execution needs besides blocks.
#[derive(Debug, Clone, PartialEq)]
pub struct BoundPlan {
    pub scan: Scan,
    pub slice: Slice,
}

impl QueryPlan {
    /// The table's columns that are read at all.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        let of_conditions = self.day_filter.iter().chain(&self.filter).flat_map(Expr::columns);
        let own = self.read_columns.iter().copied().chain(of_conditions).filter(|_| self.view.is_none());
        own.chain(self.view.iter().flat_map(ViewUse::metric_columns).map(|(place, _)| place))
    }

    /// Can values in this column of the source table change the answer?
    pub fn depends_on_column(&self, column: usize) -> bool {
        let metric = &self.table.metric;
        if self.table.is_of_rows() {
            let defined = metric.table.columns_of_rows();
            return self.columns().any(|read| defined[read] == column);
        }
        // The window and the group's columns come first.
        let aggregates =
            self.columns().filter_map(|read| metric.aggregates.get(read.checked_sub(metric.group.len() + 1)?));
        let mut exprs = aggregates.flat_map(|it| it.argument.iter().chain(&it.filter)).chain(&metric.filter);
        metric.group.contains(&column)
            || metric.zone_by == Some(column)
            || exprs.any(|it| it.columns().contains(&column))
    }

    /// Do rows of the answer depend on the time, beyond the windows that they are of?
    pub fn rows_depend_on_now(&self) -> bool {
        let grouping = self.grouping.iter().flat_map(|grouping| {
            let aggregates = grouping.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter));
            grouping.keys.iter().chain(&grouping.having).chain(aggregates)
        });
        let order = self.order.iter().filter_map(|key| match &key.value {
            OrderValue::Expr(expr) => Some(expr),
            OrderValue::Output(_) => None,
        });
        self.filter.iter().chain(&self.outputs).chain(grouping).chain(order).any(Expr::depends_on_now)
    }

    /// Does the result of `bind` change with time?
    pub fn depends_on_now(&self) -> bool {
        self.pruning.expressions().chain(&self.limit).chain(&self.offset).any(Expr::depends_on_now)
    }

    /// Evaluates everything that does not depend on rows.
    pub fn bind(&self, context: &EvaluationContext<'_>) -> Result<BoundPlan, QueryError> {
        let offset = row_count(self.offset.as_ref(), "offset", context)?.unwrap_or(0);
        let limit = row_count(self.limit.as_ref(), "limit", context)?;
        Ok(BoundPlan { scan: self.pruning.bind(self.table.schema.field(0), context)?, slice: Slice { offset, limit } })
    }
}

fn row_count(expr: Option<&Expr>, clause: &str, context: &EvaluationContext<'_>) -> Result<Option<usize>, QueryError> {
    let Some(expr) = expr else { return Ok(None) };
    let value: ArrayRef = expr.evaluate_constant(context)?;
    if value.is_null(0) || *value.data_type() == DataType::Null {
        return Ok(None);
    }
    let value = value.as_primitive::<Int64Type>().value(0);
    let value = usize::try_from(value).map_err(|_| QueryError::Value(format!("{clause} {value} is negative")))?;
    Ok(Some(value))
}
