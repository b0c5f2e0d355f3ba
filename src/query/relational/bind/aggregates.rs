//! Plans calls of aggregates, for groups and for windows. Pure.
//!
//! Invariant: an aggregate that single-table queries have keeps its type, its errors and its notes.

use std::ops::RangeInclusive;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Decimal128Type};
use holdfast_model::aggregate_call::{AggregateCall, Function, function_name, unrounded_output};
use holdfast_model::aggregate_table::{SqlAggregate, aggregate_named};
use holdfast_model::collation::Collation;
use holdfast_model::expr::{QuotientWidth, type_name};
use sqlparser::ast::{
    self, BinaryOperator, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    Spanned,
};
use sqlparser::tokenizer::Span;

use super::windows::is_window;
use super::{Binder, Planned};
use crate::engine::order::SortOrder;
use crate::quality::add_new;
use crate::relational::plan::{GroupCall, GroupFunction, PercentileRank, PlanNode, SortKey};
use crate::relational::scalar::Scalar;
use crate::relational::trees::{chain, has_part, is_null};
use crate::sql::column_meaning::caution;
use crate::sql::rewrite::children;

/// Over a group, not over a window.
pub fn is_aggregate(expr: &ast::Expr) -> bool {
    let ast::Expr::Function(call @ ast::Function { over: None, .. }) = expr else { return false };
    function_name(call).is_some_and(|name| aggregate_named(&name).is_some() || name == "grouping")
}

/// Lets `string_agg` sort by the columns that it reads, too, since rows come in any order. Several lists go by the same
/// columns, so that their entries belong together.
pub fn break_ties(calls: &mut [GroupCall]) {
    let is_list = |call: &GroupCall| matches!(call.function, GroupFunction::StringAgg(_));
    let read = |call: &GroupCall| call.argument.as_ref().map_or_else(Vec::new, |argument| argument.inputs.clone());
    let mut shared = Vec::new();
    add_new(&mut shared, calls.iter().filter(|call| is_list(call) && !call.is_distinct).flat_map(read));
    for call in calls.iter_mut().filter(|call| is_list(call)) {
        let keys = if call.is_distinct { read(call) } else { shared.clone() };
        let of_distinct = Some(call.collation()).filter(|it| call.is_distinct && !it.is_bytes());
        for collation in of_distinct.into_iter().chain([Collation::Bytes]) {
            call.order.extend(keys.iter().map(|key| (*key, SortOrder { collation, ..SortOrder::default() })));
        }
    }
}

impl Binder<'_> {
    pub(super) fn group_call(&mut self, plan: &mut PlanNode, call: &ast::Function) -> Planned<GroupCall> {
        let name = function_name(call).unwrap_or_default();
        let kind = aggregate_named(&name).expect("it is an aggregate");
        let mut bare = ast::Function { over: None, ..call.clone() };
        for inner in children(&mut ast::Expr::Function(bare.clone())) {
            if has_part(inner, &mut |part| is_aggregate(part) || is_window(part)) {
                return self.fail(inner.span(), "aggregates cannot be nested");
            }
        }
        let mut filter = bare.filter.take().map(|filter| *filter);
        let is_distinct = match &mut bare.args {
            FunctionArguments::List(list) if !list.args.contains(&FunctionArg::Unnamed(FunctionArgExpr::Wildcard)) => {
                list.duplicate_treatment.take() == Some(DuplicateTreatment::Distinct)
            }
            _ => false,
        };
        let order = self.inner_order(plan, kind, &mut bare)?;
        let (function, mut arguments) = self.function_of(kind, bare, is_distinct)?;
        let mut distinct_by = Vec::new();
        if arguments.len() > 1 {
            distinct_by = arguments.drain(..).map(|it| self.column(plan, it, None)).collect::<Planned<_>>()?;
            let known = distinct_by.iter().map(|column| ast::Expr::IsNotNull(column.ast().into()));
            filter = chain(filter.into_iter().chain(known), &BinaryOperator::And);
            arguments.push(distinct_by[0].ast());
        }
        let argument = arguments.pop().map(|argument| self.argument(plan, (kind, &name), argument)).transpose()?;
        let filter = filter.map(|filter| self.predicate(plan, filter)).transpose()?.map(|filter| filter.scalar);
        let mut planned = GroupCall { distinct_by, order, ..self.typed_call(function, argument, filter, is_distinct)? };
        planned.collations.extend(self.compiler().key_collations(&planned.distinct_by));
        // By the standard such an aggregate belongs to the outer query.
        if call.over.is_none() && planned.inputs().count() > 0 && planned.inputs().all(|it| self.is_outer(it, plan)) {
            return self.fail(call.span(), "an aggregate of outer columns alone is not supported in a subquery");
        }
        Ok(planned)
    }

    /// Takes `order by` out of a call that may have one.
    fn inner_order(
        &mut self,
        plan: &mut PlanNode,
        kind: SqlAggregate,
        call: &mut ast::Function,
    ) -> Planned<Vec<SortKey>> {
        let mut order = Vec::new();
        if let (SqlAggregate::StringAgg | SqlAggregate::GroupConcat, FunctionArguments::List(list)) =
            (kind, &mut call.args)
            && let [FunctionArgumentClause::OrderBy(keys)] = &list.clauses[..]
        {
            for key in keys {
                if matches!(key.expr, ast::Expr::Value(_)) {
                    return self.fail(key.expr.span(), "order by in an aggregate takes no position: name the column");
                }
                order.push((self.column(plan, key.expr.clone(), None)?, self.direction(key)?));
            }
            list.clauses.clear();
        }
        Ok(self.compiler().order_by(order))
    }

    /// Also gives what is aggregated. Only a distinct count has more than one such argument.
    fn function_of(
        &self,
        kind: SqlAggregate,
        call: ast::Function,
        is_distinct: bool,
    ) -> Planned<(GroupFunction, Vec<ast::Expr>)> {
        let of_one = |function| Ok((function, self.plain_arguments(&call, 1..=1)?));
        match kind {
            SqlAggregate::Plain(Function::Count) if is_distinct => {
                Ok((GroupFunction::Plain(Function::Count), self.plain_arguments(&call, 1..=64)?))
            }
            SqlAggregate::Plain(function) => {
                let argument = AggregateCall::recognise(&call, self.scope.text)?.and_then(|plain| plain.argument);
                Ok((GroupFunction::Plain(function), Vec::from_iter(argument)))
            }
            SqlAggregate::AnyValue => of_one(GroupFunction::Plain(Function::Min)),
            SqlAggregate::Logical(function) => of_one(GroupFunction::Plain(function)),
            SqlAggregate::Bits(fold) => of_one(GroupFunction::Bits(fold)),
            SqlAggregate::Dispersion(wanted) => of_one(GroupFunction::Dispersion(wanted)),
            SqlAggregate::Median => {
                let fraction = PercentileRank::WHOLE / 2;
                of_one(GroupFunction::Percentile(PercentileRank { fraction, interpolates: true, descending: false }))
            }
            SqlAggregate::Percentile { interpolates } => {
                self.percentile(call, interpolates).map(|(rank, of)| (GroupFunction::Percentile(rank), vec![of]))
            }
            SqlAggregate::GroupConcat => of_one(GroupFunction::StringAgg(",".into())),
            SqlAggregate::StringAgg => {
                let mut arguments = self.plain_arguments(&call, 2..=2)?;
                let separator = self.constant(&arguments.remove(1), Some(&DataType::Utf8), "the separator")?;
                let separator = separator.as_string::<i32>().iter().next().flatten().unwrap_or_default();
                Ok((GroupFunction::StringAgg(separator.into()), arguments))
            }
        }
    }

    fn argument(
        &mut self,
        plan: &mut PlanNode,
        (kind, name): (SqlAggregate, &str),
        expr: ast::Expr,
    ) -> Planned<Scalar> {
        let of_null = match kind {
            SqlAggregate::StringAgg | SqlAggregate::GroupConcat => {
                let (kind, data_type) = (ast::CastKind::Cast, ast::DataType::Text);
                return self.scalar(plan, ast::Expr::Cast { kind, expr: expr.into(), data_type, format: None }, None);
            }
            SqlAggregate::Logical(_) => Some(&DataType::Boolean),
            SqlAggregate::Plain(Function::Sum | Function::Avg)
            | SqlAggregate::Bits(_)
            | SqlAggregate::Dispersion(_) => Some(&DataType::Int64),
            _ => None,
        };
        let to = of_null.filter(|_| is_null(&expr));
        let mut argument = self.scalar(plan, expr, to)?;
        if of_null == Some(&DataType::Int64) && !argument.expr.data_type().is_numeric() {
            argument = self.compiler().number((*argument.ast).clone())?;
        }
        let of = argument.expr.data_type();
        let needed = match kind {
            SqlAggregate::Logical(_) if *of != DataType::Boolean => "conditions",
            SqlAggregate::Bits(_) if *of != DataType::Int64 => "ints",
            SqlAggregate::Dispersion(_) if !of.is_numeric() => "numbers",
            _ => return Ok(argument),
        };
        self.fail(argument.ast.span(), format!("{name} needs {needed}, not {}", type_name(of)))
    }

    /// For the planner's own use.
    pub(super) fn plain_call(&mut self, function: Function, argument: ast::Expr) -> Planned<GroupCall> {
        let argument = self.compiler().scalar(argument, None)?;
        Ok(GroupCall { caution: None, ..self.typed_call(GroupFunction::Plain(function), Some(argument), None, false)? })
    }

    fn typed_call(
        &mut self,
        function: GroupFunction,
        argument: Option<Scalar>,
        filter: Option<Scalar>,
        is_distinct: bool,
    ) -> Planned<GroupCall> {
        let width = self.input.width;
        let argument = argument.map(|argument| argument.unrounded(width));
        let shown = argument.as_ref().and_then(|argument| argument.expr.shown_type());
        let of = argument.as_ref().map_or(&DataType::Int64, |argument| argument.expr.data_type());
        let (name, output) = match function {
            GroupFunction::Plain(plain) => (plain.as_str(), unrounded_output(plain, of, shown, width)),
            GroupFunction::Percentile(rank) => ("percentile", percentile_type(rank, of, shown, width)),
            GroupFunction::Dispersion(_) => ("dispersion", Ok((DataType::Float64, None))),
            GroupFunction::Bits(_) => ("bits", Ok((DataType::Int64, None))),
            GroupFunction::StringAgg(_) => ("string_agg", Ok((DataType::Utf8, None))),
        };
        let place = || argument.as_ref().map_or_else(Span::empty, |argument| argument.ast.span());
        let (output, shown) = output.or_else(|reason| self.fail(place(), reason))?;
        let columns = &mut self.facts.columns;
        let origin = argument.as_ref().and_then(Scalar::as_column).and_then(|column| columns[column].origin.clone());
        let caution = origin.as_ref().and_then(|(table, place)| match function {
            GroupFunction::Plain(Function::Count) if is_distinct => caution(table, Function::CountDistinct, *place),
            GroupFunction::Plain(plain) => caution(table, plain, *place),
            _ => None,
        });
        let output = columns.derive(name, output, argument.as_ref().map_or(&[], |argument| &argument.inputs));
        let named = argument.as_ref().and_then(Scalar::named_collation);
        columns[output].collation = named.filter(|_| columns[output].data_type == DataType::Utf8);
        columns[output].shown = shown;
        // A sum of such sums is as easily misread.
        columns[output].origin = origin.filter(|_| match function {
            GroupFunction::Plain(plain) => plain != Function::Count,
            _ => matches!(function, GroupFunction::Percentile(_)),
        });
        let (distinct_by, order, collations) = (Vec::new(), Vec::new(), self.compiler().key_collations(&[output]));
        Ok(GroupCall {
            output,
            function,
            argument,
            filter,
            is_distinct,
            distinct_by,
            collations,
            order,
            caution,
            currencies: None,
        })
    }

    fn percentile(&self, mut call: ast::Function, interpolates: bool) -> Planned<(PercentileRank, ast::Expr)> {
        let name = function_name(&call).unwrap_or_default();
        let Ok([order]) = <[_; 1]>::try_from(std::mem::take(&mut call.within_group)) else {
            return self.fail(call.span(), format!("write {name}(0.9) within group (order by …)"));
        };
        let written = self.plain_arguments(&call, 1..=1)?.remove(0);
        let value = self.constant(&written, Some(&DataType::Decimal128(38, PercentileRank::DIGITS)), &name)?;
        let Some(Some(fraction @ 0..=PercentileRank::WHOLE)) = value.as_primitive::<Decimal128Type>().iter().next()
        else {
            return self.fail(written.span(), format!("{name} needs a number from 0 to 1"));
        };
        let descending = self.direction(&order)?.descending;
        Ok((PercentileRank { fraction, interpolates, descending }, order.expr))
    }

    /// The arguments of a call that may have no other clause but `over`.
    pub(super) fn plain_arguments(
        &self,
        call: &ast::Function,
        count: RangeInclusive<usize>,
    ) -> Planned<Vec<ast::Expr>> {
        let name = function_name(call).unwrap_or_default();
        let is_plain = call.filter.is_none() && call.within_group.is_empty() && call.null_treatment.is_none();
        let plain = |argument: &FunctionArg| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => Some(argument.clone()),
            _ => None,
        };
        let arguments: Option<Vec<_>> = match &call.args {
            FunctionArguments::List(list)
                if is_plain && list.clauses.is_empty() && list.duplicate_treatment.is_none() =>
            {
                list.args.iter().map(plain).collect()
            }
            _ => None,
        };
        let message = match (arguments, count.clone().into_inner()) {
            (Some(arguments), _) if count.contains(&arguments.len()) => return Ok(arguments),
            (None, _) => format!("this form of {name}(…) is not supported"),
            (_, (1, 1)) => format!("{name} takes one argument"),
            (_, (least, most)) if least == most => format!("{name} takes {most} arguments"),
            (_, (least, most)) => format!("{name} takes {least} to {most} arguments"),
        };
        self.fail(call.span(), message)
    }
}

/// A value between two exact numbers has the type of their average.
fn percentile_type(
    rank: PercentileRank,
    of: &DataType,
    shown: Option<&DataType>,
    width: QuotientWidth,
) -> Result<(DataType, Option<DataType>), String> {
    match of {
        _ if !rank.interpolates => Ok((of.clone(), shown.cloned())),
        DataType::Int64 | DataType::Decimal128(..) | DataType::Decimal256(..) | DataType::Float64 => {
            unrounded_output(Function::Avg, of, shown, width)
        }
        other => Err(format!("median and percentile_cont need numbers; for {} use percentile_disc", type_name(other))),
    }
}
