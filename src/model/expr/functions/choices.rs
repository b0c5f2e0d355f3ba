//! Functions that choose one of their arguments.
//!
//! Invariant: a quotient that is chosen keeps its digits.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, NullArray, new_null_array};
use arrow::compute::kernels::{cmp, zip::zip};
use arrow::datatypes::DataType;

use super::Availability::{Both, Mysql, Own};
use super::Body::{Compile, Row, Written};
use super::{CallSite, Compiled, Declaration};
use crate::doubt::DoubtCode;
use crate::expr::node::{ExprNode, TypedExpr};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{Columns, ToBool, ToTextOfNulls};
use crate::expr::types::{self, is_number};
use crate::expr::{EvaluationError, mixed};

pub(super) const FUNCTIONS: &[Declaration] = &[
    (Both, "coalesce(same, …) same", "the first that is not null", Compile(coalesce)),
    (Both, "ifnull(same, same) same", "likewise", Compile(coalesce)),
    (Both, "nullif(same, same) same", "the first; null if they are equal", Compile(null_if)),
    (Both, "if(bool, same, same) same", "the second if the first is true, else the third", Compile(either)),
    (Mysql, "isnull(any) bool", "`is null`", Written("(($1) is null)")),
    (Own, "greatest(same, …) same", "skips nulls", Compile(extreme::<true, true>)),
    (Own, "least(same, …) same", "skips nulls", Compile(extreme::<false, true>)),
    (Mysql, "greatest(same, same, …) same", "null if one is", Compile(extreme::<true, false>)),
    (Mysql, "least(same, same, …) same", "null if one is", Compile(extreme::<false, false>)),
    (Mysql, "field(same, same, …) int", "the place of the first among the others, or 0", Compile(field)),
    (Mysql, "!(bool) bool", "", Written("(not ($1))")),
    (Mysql, "xor(bool, bool) bool", "", Written("((not ($1)) <> (not ($2)))")),
    // `Compiler::expr_beside` may take the second.
    (Mysql, "literal(any, any) any", "", Compile(|it| it.argument(0))),
    // For the SQL of measures: it stops the query with the doubt that has this code.
    (Own, "doubt_unless(bool, text) bool", "", Row(ToBool(doubt_unless))),
];

fn doubt_unless(row: &RowArguments<'_>) -> Result<Option<bool>, EvaluationError> {
    match row.bool(0) {
        true => Ok(Some(true)),
        false => Err(EvaluationError::Doubt(DoubtCode::named(row.text(1)).unwrap_or(DoubtCode::Other))),
    }
}

fn coalesce(call: &mut CallSite<'_, '_>) -> Compiled {
    let (alternatives, to) = call.compiler.alternatives(call.arguments)?;
    if to == DataType::Null {
        return Ok(TypedExpr::literal(Arc::new(NullArray::new(1))));
    }
    let (exact, nullable) = (alternatives[0].data_type.clone(), alternatives.iter().all(|it| it.nullable));
    Ok(call.compiler.make(ExprNode::Coalesce(alternatives), exact, nullable, call.ast)?.shown_as(to))
}

fn either(call: &mut CallSite<'_, '_>) -> Compiled {
    call.compiler.case(None, &[(call.arguments[0], call.arguments[1])], Some(call.arguments[2]), call.ast)
}

fn null_if(call: &mut CallSite<'_, '_>) -> Compiled {
    let (compiler, places) = (&mut *call.compiler, call.arguments);
    let mut both = compiler.beside_each_other(places)?;
    if both[0].data_type == DataType::Null {
        return Ok(both.remove(0));
    }
    // A text literal that is compared with a time becomes a time.
    if let Ok(common) = compiler.common_type(&both, places)
        && !is_number(&common)
    {
        both[0] = compiler.coerce(both[0].clone(), &common, places[0])?;
    }
    let (shown, value) = (both[0].data_type.clone(), both[0].clone().unrounded());
    let (mut compared, to) = compiler.comparable(both, places)?;
    let (exact, other) = (value.data_type.clone(), compared.remove(1));
    let node = match value.node {
        _ if types::common_type(&shown, &to).is_some() || shown == DataType::Boolean && to == DataType::Int64 => {
            ExprNode::NullIf { value: Box::new(value), common: other.data_type.clone(), other: Box::new(other) }
        }
        // This has it twice, which nested expressions would multiply.
        ExprNode::Column(_) | ExprNode::Literal(_) => {
            let branches = vec![(other, TypedExpr::literal(new_null_array(&exact, 1)))];
            ExprNode::Case { operand: compared.pop().map(Box::new), branches, otherwise: Some(Box::new(value)) }
        }
        _ => return call.fail(1, "this has another type than the first argument: cast one of them"),
    };
    Ok(compiler.make(node, exact, true, call.ast)?.shown_as(shown))
}

fn extreme<const IS_GREATEST: bool, const SKIPS_NULLS: bool>(call: &mut CallSite<'_, '_>) -> Compiled {
    let typed = call.compiler.beside_each_other(call.arguments)?;
    let (all, to) = call.compiler.comparable(typed, call.arguments)?;
    let kernel = match to {
        DataType::Utf8 => ToTextOfNulls(|it| Ok(extreme_text(it, IS_GREATEST, SKIPS_NULLS))),
        _ => Columns(extreme_values::<IS_GREATEST, SKIPS_NULLS>),
    };
    Ok(call.apply(kernel, all)?.shown_as(to))
}

fn extreme_values<const IS_GREATEST: bool, const SKIPS_NULLS: bool>(
    all: &[ArrayRef],
) -> Result<ArrayRef, EvaluationError> {
    all[1..].iter().try_fold(all[0].clone(), |best, next| {
        let is_better = if IS_GREATEST { cmp::gt(next, &best)? } else { cmp::lt(next, &best)? };
        let takes = is_better.iter().enumerate().map(|(row, it)| it.or(Some(next.is_valid(row) == SKIPS_NULLS)));
        Ok(zip(&takes.collect::<BooleanArray>(), next, &best)?)
    })
}

fn extreme_text(all: &RowArguments<'_>, is_greatest: bool, skips_nulls: bool) -> Option<String> {
    let texts = (0..all.len()).filter(|index| all.has(*index)).map(|index| all.text(index));
    let order = |one: &&str, other: &&str| all.collation.compare(one, other);
    let counts = skips_nulls || texts.clone().count() == all.len();
    if is_greatest { texts.rev().max_by(order) } else { texts.min_by(order) }.filter(|_| counts).map(String::from)
}

fn field(call: &mut CallSite<'_, '_>) -> Compiled {
    let mut all = call.compiler.beside_each_other(call.arguments)?;
    // Unlike `=`, it takes times for texts.
    for time in all.iter_mut().filter(|it| it.data_type.is_temporal()) {
        *time = mixed::text(call.compiler, time.clone(), call.ast)?;
    }
    let (mut all, _) = call.compiler.comparable(all, call.arguments)?;
    let (operand, otherwise) = (Some(Box::new(all.remove(0))), Some(Box::new(TypedExpr::int(0))));
    let branches = all.into_iter().zip((1..).map(TypedExpr::int)).collect();
    call.compiler.make(ExprNode::Case { operand, branches, otherwise }, DataType::Int64, false, call.ast)
}
