//! Plans `generate_series(start, stop, step)` in `from`. Pure.
//!
//! Invariant: its arguments are computed once, as one row.

use arrow::datatypes::{DataType, TimeUnit};
use holdfast_model::expr::type_name;
use holdfast_model::sql_error::SqlErrorKind;
use sqlparser::ast::{self, BinaryOperator, FunctionArg, FunctionArgExpr, Ident, ObjectName, Spanned, Value};
use sqlparser::tokenizer::Span;

use super::names::{Aliases, VisibleNames};
use super::{Binder, Planned};
use crate::relational::plan::{GeneratedSeries, PlanNode, PlanOperator, Relation, SeriesStep};
use crate::relational::trees::{binary, has_part, nested, written};

const NAME: &str = "generate_series";
const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// Its column is named as its table is. Also gives that name.
pub(super) fn plan(
    binder: &mut Binder<'_>,
    name: &ObjectName,
    arguments: ast::TableFunctionArgs,
    alias: Option<&Ident>,
) -> Planned<(Relation, Ident)> {
    let place = name.span();
    if !name.to_string().eq_ignore_ascii_case(NAME) {
        return binder.fail_as(
            SqlErrorKind::UnknownName,
            place,
            format!("there is no table function '{name}'; known: {NAME}"),
        );
    }
    let plain = |it| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = it { Some(value) } else { None };
    let values: Option<Vec<_>> = arguments.args.into_iter().map(plain).collect();
    let Some(values) = values.filter(|it| matches!(it.len(), 2 | 3) && arguments.settings.is_none()) else {
        return binder.fail(place, format!("write {NAME}(start, stop) or {NAME}(start, stop, step)"));
    };
    let mut plan = PlanNode::default();
    let series = binder.with_names(VisibleNames::default(), |binder| series(binder, &mut plan, values, place))?;
    let (name, column) = (alias.cloned().unwrap_or_else(|| Ident::new(NAME)), series.output);
    plan.push(PlanOperator::Series(series));
    if !plan.outer_columns().is_empty() {
        return binder.fail(place, format!("{NAME} cannot use columns of an outer query: filter a longer series"));
    }
    Ok((Relation { plan, names: vec![name.value.clone()], columns: vec![column] }, name))
}

fn series(
    binder: &mut Binder<'_>,
    plan: &mut PlanNode,
    values: Vec<ast::Expr>,
    place: Span,
) -> Planned<GeneratedSeries> {
    let mut values = values.into_iter().map(|it| binder.resolved(it, Aliases::No)).collect::<Planned<Vec<_>>>()?;
    for value in &mut values {
        binder.refuse_calls(value, NAME)?;
        binder.attach_subqueries(plan, value)?;
    }
    let mut step = values.split_off(2).pop().map_or_else(|| written("1"), text_as_interval);
    let is_interval = has_part(&mut step, &mut |part| matches!(part, ast::Expr::Interval(_)));
    let kind = match binder.compiler().common_type(values.clone())? {
        _ if is_interval => TIMESTAMP,
        DataType::Date32 => DataType::Date32,
        DataType::Timestamp(..) | DataType::Utf8 => {
            return binder.fail(place, format!("{NAME} of times needs a step such as interval '1 day'"));
        }
        _ => binder.compiler().common_type([&values[..], std::slice::from_ref(&step)].concat())?,
    };
    if !is_interval && !matches!(kind, DataType::Int64 | DataType::Decimal128(..) | DataType::Date32) {
        let found = type_name(&kind);
        return binder.fail(place, format!("{NAME} takes ints, decimals, dates or timestamps, not {found}: use cast"));
    }
    if !is_interval
        && binder.compiler().scalar(step.clone(), None)?.expr.unrounded(binder.input.width).shown_type().is_some()
    {
        return binder.fail(place, "a step that is a quotient may miss the stop: round it, or divide a series of ints");
    }
    let start = binder.column(plan, values.remove(0), Some(&kind))?;
    let stop = binder.column(plan, values.remove(0), Some(&kind))?;
    let output = binder.facts.columns.derive(NAME, kind.clone(), &[start, stop]);
    let step = match kind {
        DataType::Timestamp(..) => {
            let step = if matches!(step, ast::Expr::Interval(_)) { step } else { nested(step) };
            SeriesStep::Next(binder.scalar(plan, binary(output.at(place), BinaryOperator::Plus, step), Some(&kind))?)
        }
        DataType::Date32 => SeriesStep::Fixed(binder.column(plan, step, Some(&DataType::Int64))?),
        _ => SeriesStep::Fixed(binder.column(plan, step, Some(&kind))?),
    };
    Ok(GeneratedSeries { start, stop, step, output })
}

/// `'1 day'`, which may be a parameter.
fn text_as_interval(step: ast::Expr) -> ast::Expr {
    match (written("interval '1 day'"), &step) {
        (ast::Expr::Interval(any), ast::Expr::Value(text)) if matches!(text.value, Value::SingleQuotedString(_)) => {
            ast::Expr::Interval(ast::Interval { value: Box::new(step), ..any })
        }
        _ => step,
    }
}
