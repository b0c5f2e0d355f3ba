//! Functions of numbers.
//!
//! Invariant: a result that is no real number is null, as a division by zero is. Exact numbers are cut and divided exactly.

use std::sync::Arc;

use arrow::array::types::Decimal128Type;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use sqlparser::ast::BinaryOperator;

use super::Availability::{Both, Mysql, Own};
use super::Body::{Compile, Row, Written};
use super::texts::MadeText;
use super::{CallSite, Compiled, Declaration};
use crate::expr::EvaluationError;
use crate::expr::kernels::{overflow, pow10, scale_of};
use crate::expr::literal::exact_number;
use crate::expr::node::{ExprNode, Rounding, TypedExpr};
use crate::expr::scalar::RowArguments;
use crate::expr::scalar::ScalarKernel::{Columns, ToDouble, ToInt, ToText};
use crate::expr::types::{self, Operator};
use crate::money::currency_digits;

/// A function of doubles, by the method of the first.
macro_rules! real {
    ($method:ident $(, $other:literal)?) => { Row(ToDouble(|it| real(it.double(0).$method($(it.double($other))?)))) };
}

pub(super) const FUNCTIONS: &[Declaration] = &[
    (Both, "abs(number) number", "without its sign", Compile(absolute)),
    (
        Both,
        "sign(double) int",
        "-1, 0 or 1",
        Row(ToInt(|it| Ok(it.double(0).partial_cmp(&0.0).map(|order| order as i64)))),
    ),
    (Own, "round(number, digits?) number", "half away from zero", Compile(|it| round(it, Rounding::Nearest))),
    (
        Mysql,
        "round(number, digits?) number",
        "likewise, but doubles half to even",
        Compile(|it| round(it, Rounding::Nearest)),
    ),
    (Both, "ceil ceiling(number) number", "rounds up", Compile(|it| round(it, Rounding::Up))),
    (Both, "floor(number) number", "rounds down", Compile(|it| round(it, Rounding::Down))),
    (Own, "truncate trunc(number, digits?) number", "rounds towards zero", Compile(|it| round(it, Rounding::Inwards))),
    (Mysql, "truncate(number, digits) number", "likewise", Compile(|it| round(it, Rounding::Inwards))),
    (Both, "format(number, digits) text", "`1,244.50`", Compile(format)),
    (Own, "div(number, number) int", "the whole quotient; MySQL's operator `div`", Compile(div)),
    (Both, "mod(number, number) number", "`%`", Compile(remainder)),
    (Both, "pow power(double, double) double", "the power", real!(powf, 1)),
    (Both, "sqrt(double) double", "the square root", real!(sqrt)),
    (Both, "exp(double) double", "the power of e", real!(exp)),
    (Both, "ln(double) double", "the natural logarithm", real!(ln)),
    (Mysql, "log(double) double", "likewise", real!(ln)),
    (
        Both,
        "log(double, double) double",
        "to the base of the first",
        Row(ToDouble(|it| real(it.double(1).log(it.double(0))))),
    ),
    (Mysql, "log(double, double) double", "", Row(ToDouble(logarithm))),
    (Both, "log2(double) double", "to the base 2", real!(log2)),
    (Both, "log10(double) double", "to the base 10", real!(log10)),
    (Both, "pi() double", "π", Row(ToDouble(|_| real(std::f64::consts::PI)))),
    (Both, "sin(double) double", "of radians", real!(sin)),
    (Both, "cos(double) double", "of radians", real!(cos)),
    (Both, "tan(double) double", "of radians", real!(tan)),
    (Both, "asin(double) double", "in radians", real!(asin)),
    (Both, "acos(double) double", "in radians", real!(acos)),
    (Both, "atan(double) double", "in radians", real!(atan)),
    (Both, "atan2(double, double) double", "of y and x", real!(atan2, 1)),
    (Both, "radians(double) double", "of degrees", real!(to_radians)),
    (Both, "degrees(double) double", "of radians", real!(to_degrees)),
    (Both, "bit_count(int) int", "how many bits are set", Row(ToInt(|it| Ok(Some(it.int(0).count_ones().into()))))),
    (
        Own,
        "minor_unit(text) number",
        "a currency's smallest unit, by ISO 4217: 1 for `'JPY'`, and usually 0.01",
        Compile(minor_unit),
    ),
    (
        Own,
        "real_digits(double) text",
        "the six digits that PostgreSQL keeps when it casts a `real` to `numeric`: `12345.7` of 12345.67",
        Row(ToText(|it| Ok(Some(real_digits(it.double(0)))))),
    ),
    (
        Own,
        "within_scale(text, int) text",
        "the same number; an error if it has more digits after the point, where a cast would round",
        Row(ToText(within_scale)),
    ),
    (Both, "&(int, int) int", "", Row(ToInt(|it| Ok(Some(it.int(0) & it.int(1)))))),
    (Both, "|(int, int) int", "", Row(ToInt(|it| Ok(Some(it.int(0) | it.int(1)))))),
    (Both, "#(int, int) int", "", Row(ToInt(|it| Ok(Some(it.int(0) ^ it.int(1)))))),
    (Both, "~(int) int", "", Row(ToInt(|it| Ok(Some(!it.int(0)))))),
    (Both, "<<(int, int) int", "", Row(ToInt(|it| Ok(Some(it.int(0).unbounded_shl(places(it))))))),
    (Own, ">>(int, int) int", "", Row(ToInt(|it| Ok(Some(it.int(0).unbounded_shr(places(it))))))),
    (Mysql, ">>(int, int) int", "", Row(ToInt(|it| Ok(Some((it.int(0) as u64).unbounded_shr(places(it)) as i64))))),
    (Mysql, "^(int, int) int", "", Written("\"mysql_#\"($1, $2)")),
    (Mysql, "int(int) int", "", Compile(|it| it.argument(0))),
];

fn logarithm(it: &RowArguments<'_>) -> Result<Option<f64>, EvaluationError> {
    let (base, value) = (it.double(0), it.double(1));
    Ok((base > 0.0 && base != 1.0 && value > 0.0).then(|| value.log(base)))
}

fn real_digits(value: f64) -> String {
    // A captured real has the shortest digits that mean it, but the database rounds the real itself.
    format!("{:.5e}", value as f32).parse().unwrap_or(value).to_string()
}

fn within_scale(it: &RowArguments<'_>) -> Result<Option<String>, EvaluationError> {
    let text = it.text(0).trim();
    let most = it.int(1);
    let fits = |value: i128, scale: i32| match u32::try_from(i64::from(scale).saturating_sub(most).max(0)) {
        Ok(surplus) => value == 0 || pow10(surplus).is_some_and(|unit| value % unit == 0),
        Err(_) => false,
    };
    match exact_number(text).is_some_and(|(value, scale)| fits(value, scale)) {
        true => Ok(Some(text.to_owned())),
        false => Err(EvaluationError::invalid(text, &format!("number with at most {most} digits after the point"))),
    }
}

fn places(it: &RowArguments<'_>) -> u32 {
    it.int(1).try_into().unwrap_or(u32::MAX)
}

fn real(value: f64) -> Result<Option<f64>, EvaluationError> {
    if value == f64::INFINITY {
        return Err(overflow("a function", &DataType::Float64));
    }
    Ok(value.is_finite().then_some(value))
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

/// So many digits of a double count in `div`.
const DIV_SCALE: i32 = 15;

fn div(call: &mut CallSite<'_, '_>) -> Compiled {
    let both = [call.argument(0)?, call.argument(1)?];
    let whole = if both.iter().any(TypedExpr::is_quotient) {
        let [left, right] = both.map(|side| (side, call.ast));
        let quotient = call.compiler.arithmetic(Operator::Divide, left, right, call.ast)?;
        rounded(call, quotient, Rounding::Inwards, 0)?
    } else {
        let scale =
            |it: &TypedExpr| if it.data_type == DataType::Float64 { DIV_SCALE } else { scale_of(&it.data_type) };
        let common = types::decimal(types::MAX_PRECISION.into(), scale(&both[0]).max(scale(&both[1])));
        let both = both.into_iter().map(|side| call.convert(side, &common)).collect::<Result<_, _>>()?;
        call.apply(Columns(whole_quotient), both)?
    };
    call.convert(whole, &DataType::Int64)
}

fn minor_unit(call: &mut CallSite<'_, '_>) -> Compiled {
    let unit = call.by_row(ToDouble(|it| real(1.0 / 10f64.powi(currency_digits(it.text(0)).into()))))?;
    call.convert(unit, &types::decimal(5, 4))
}

fn remainder(call: &mut CallSite<'_, '_>) -> Compiled {
    call.compiler.binary(call.arguments[0], &BinaryOperator::Modulo, call.arguments[1], call.ast)
}

fn absolute(call: &mut CallSite<'_, '_>) -> Compiled {
    let number = call.argument(0)?;
    call.compiler.with_sign(number, ExprNode::Absolute, call.ast)
}

fn round(call: &mut CallSite<'_, '_>, rounding: Rounding) -> Compiled {
    let (digits, number) = (call.digits()?, call.argument(0)?);
    let is_to_even = call.is_mysql && rounding == Rounding::Nearest && number.data_type == DataType::Float64;
    rounded(call, number, if is_to_even { Rounding::Even } else { rounding }, digits)
}

fn rounded(call: &CallSite<'_, '_>, number: TypedExpr, rounding: Rounding, digits: i32) -> Compiled {
    // MySQL adds zeros.
    let gains_digits = call.is_mysql || number.is_quotient();
    let to = match number.data_type {
        DataType::Int64 if digits >= 0 => return Ok(number),
        DataType::Decimal128(_, scale) if digits >= i32::from(scale) && !gains_digits => return Ok(number),
        DataType::Decimal128(precision, scale) if rounding == Rounding::Inwards && digits <= i32::from(scale) => {
            DataType::Decimal128(precision, digits.max(0) as i8)
        }
        // Rounding can add a digit: 9.99 becomes 10.0, and 5 rounded to thousands may become 1000.
        DataType::Decimal128(precision, scale) => {
            types::decimal((i32::from(precision) - i32::from(scale) + 1).max(1 - digits), digits.max(0))
        }
        ref other => other.clone(),
    };
    call.over(number.unrounded(), to, |of| ExprNode::Round(rounding, of, digits))
}

fn format(call: &mut CallSite<'_, '_>) -> Compiled {
    let (digits, number) = (call.digits()?.max(0), call.argument(0)?);
    let rounding = if number.data_type == DataType::Float64 { Rounding::Even } else { Rounding::Nearest };
    let text = rounded(call, number, rounding, digits).and_then(|number| call.convert(number, &DataType::Utf8))?;
    call.apply(ToText(with_commas), vec![text, TypedExpr::int(digits.into())])
}

fn with_commas(it: &RowArguments<'_>) -> MadeText {
    let (whole, fraction) = it.text(0).split_once('.').unwrap_or((it.text(0), ""));
    let whole = if it.text(0) == "-0" { "0" } else { whole };
    let mut text = whole.to_owned();
    let first = usize::from(whole.starts_with('-'));
    (first + 1..whole.len()).rev().skip(2).step_by(3).for_each(|at| text.insert(at, ','));
    let digits = it.int(1) as usize;
    Ok(Some(if digits == 0 { text } else { format!("{text}.{fraction:0<digits$.digits$}") }))
}
