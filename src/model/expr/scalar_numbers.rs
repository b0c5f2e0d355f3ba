//! Functions of numbers, and `greatest` and `least`.
//!
//! Invariant: a result that is no real number is null, as a division by zero is. Exact numbers are cut and divided exactly.

use std::sync::Arc;

use arrow::array::types::{Decimal128Type, Float64Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::compute::kernels::{cmp, zip::zip};
use arrow::datatypes::DataType;
use sqlparser::ast;

use super::EvaluationError;
use super::compile::Compiler;
use super::kernels::{overflow, pow10, scale_of};
use super::node::TypedExpr;
use super::scalar::ArgumentType::Double;
use super::scalar::ScalarFunction;
use super::scalar::ScalarKernel::{Columns, ToDouble, ToInt};
use super::types;
use crate::sql_error::SqlError;

pub(super) const FUNCTIONS: &[ScalarFunction] = &[
    ("exp", &[Double], ToDouble(|it| real(it.double(0).exp()))),
    ("ln", &[Double], ToDouble(|it| real(it.double(0).ln()))),
    ("log", &[Double, Double], ToDouble(|it| real(it.double(1).log(it.double(0))))),
    ("log10", &[Double], ToDouble(|it| real(it.double(0).log10()))),
    ("log2", &[Double], ToDouble(|it| real(it.double(0).log2()))),
    ("pi", &[], ToDouble(|_| real(std::f64::consts::PI))),
    ("pow", &[Double, Double], ToDouble(|it| real(it.double(0).powf(it.double(1))))),
    ("power", &[Double, Double], ToDouble(|it| real(it.double(0).powf(it.double(1))))),
    ("sign", &[Double], ToInt(|it| Ok(it.double(0).partial_cmp(&0.0).map(|order| order as i64)))),
    ("sqrt", &[Double], ToDouble(|it| real(it.double(0).sqrt()))),
];

fn real(value: f64) -> Result<Option<f64>, EvaluationError> {
    if value == f64::INFINITY {
        return Err(overflow("a function", &DataType::Float64));
    }
    Ok(value.is_finite().then_some(value))
}

fn extreme<const IS_GREATEST: bool, const SKIPS_NULLS: bool>(all: &[ArrayRef]) -> Result<ArrayRef, EvaluationError> {
    all[1..].iter().try_fold(all[0].clone(), |best, next| {
        let is_better = if IS_GREATEST { cmp::gt(next, &best)? } else { cmp::lt(next, &best)? };
        let takes = is_better.iter().enumerate().map(|(row, it)| it.or(Some(next.is_valid(row) == SKIPS_NULLS)));
        Ok(zip(&takes.collect::<BooleanArray>(), next, &best)?)
    })
}

/// Of two decimals of one type, cut towards zero, in that type.
fn whole_quotient(both: &[ArrayRef]) -> Result<ArrayRef, EvaluationError> {
    let (kind, [left, right]) = (both[0].data_type(), [0, 1].map(|side| both[side].as_primitive::<Decimal128Type>()));
    let scaled = |whole: i128| pow10(scale_of(kind) as u32).and_then(|unit| whole.checked_mul(unit));
    let quotients = left.iter().zip(right).map(|(left, right)| {
        let whole = left.zip(right).and_then(|(left, right)| left.checked_div(right));
        whole.map(|whole| scaled(whole).ok_or_else(|| overflow("a division", &DataType::Int64))).transpose()
    });
    Ok(Arc::new(quotients.collect::<Result<arrow::array::Decimal128Array, _>>()?.with_data_type(kind.clone())))
}

/// Numbers, and the digits to keep, which are the same in all rows.
fn truncated(both: &[ArrayRef]) -> Result<ArrayRef, EvaluationError> {
    let (numbers, kind) = (&both[0], both[0].data_type());
    let digits = both[1].as_primitive::<Int64Type>().values().first().map_or(0, |digits| *digits as i32);
    let (unit, factor) = (pow10((scale_of(kind) - digits).max(0) as u32), 10_f64.powi(digits));
    let cut = |value: i128| unit.map_or(0, |unit| value - value % unit);
    let cut_double = |value: f64| Some((value * factor).trunc() / factor).filter(|it| it.is_finite()).unwrap_or(value);
    Ok(match kind {
        DataType::Int64 => {
            Arc::new(numbers.as_primitive::<Int64Type>().unary::<_, Int64Type>(|it| cut(it.into()) as i64))
        }
        DataType::Float64 => Arc::new(numbers.as_primitive::<Float64Type>().unary::<_, Float64Type>(cut_double)),
        _ => Arc::new(
            numbers.as_primitive::<Decimal128Type>().unary::<_, Decimal128Type>(cut).with_data_type(kind.clone()),
        ),
    })
}

pub(super) fn int_literal(value: i64) -> TypedExpr {
    TypedExpr::literal(Arc::new(Int64Array::from(vec![value])))
}

/// So many digits of a double count in `div`.
const DIV_SCALE: i32 = 15;

impl Compiler<'_> {
    /// Postgres skips nulls. In MySQL one null makes the result null.
    pub(super) fn extreme(&mut self, name: &str, all: &[&ast::Expr], ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let kernel = match name {
            "greatest" => extreme::<true, true>,
            "least" => extreme::<false, true>,
            "mysql_greatest" => extreme::<true, false>,
            _ => extreme::<false, false>,
        };
        let arguments = self.unified_list(all)?;
        self.call(Columns(kernel), arguments, ast)
    }

    pub(super) fn div(&mut self, left: &ast::Expr, right: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let both = [self.number(left)?, self.number(right)?];
        let scale =
            |it: &TypedExpr| if it.data_type == DataType::Float64 { DIV_SCALE } else { scale_of(&it.data_type) };
        let common = types::decimal(types::MAX_PRECISION.into(), scale(&both[0]).max(scale(&both[1])));
        let both = both.into_iter().map(|side| self.convert(side, &common, ast)).collect::<Result<_, _>>()?;
        let quotient = self.call(Columns(whole_quotient), both, ast)?;
        self.convert(quotient, &DataType::Int64, ast)
    }

    pub(super) fn truncate(&mut self, of: &ast::Expr, digits: i32, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let number = self.number(of)?;
        let to = match number.data_type {
            DataType::Decimal128(precision, scale) => DataType::Decimal128(precision, scale.min(digits.max(0) as i8)),
            ref other => other.clone(),
        };
        let cut = self.call(Columns(truncated), vec![number, int_literal(digits.into())], ast)?;
        self.convert(cut, &to, ast)
    }
}
