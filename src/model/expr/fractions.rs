//! Arithmetic on exact fractions, which are what quotients are within an expression.
//!
//! Invariant: a denominator is positive. A fraction is exact while its parts fit 256 bits; beyond that it has 38 digits after the point.

use std::sync::Arc;

use arrow::array::types::{Decimal128Type, Decimal256Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, Decimal256Array, FixedSizeBinaryBuilder, Float64Array, Int64Array};
use arrow::datatypes::{DataType, i256};
use num_bigint::BigInt;

use super::EvaluationError;
use super::evaluate::Value;
use super::kernels::{decimal_array, divide_rounded, fits, overflow, scale_of};
use super::node::Rounding;
use super::types::{MAX_PRECISION, Operator};

const PART_BYTES: usize = 32;
/// In an Arrow column, fractions pass through `case`, filters and constants like any other value.
pub(super) const FRACTION: DataType = DataType::FixedSizeBinary(2 * PART_BYTES as i32);

#[derive(Clone, Copy)]
struct Fraction {
    numerator: i256,
    denominator: i256,
}

fn power_of_ten(exponent: i32) -> i256 {
    i256::from_i128(10).wrapping_pow(exponent.max(0) as u32)
}

fn wide(value: i256) -> BigInt {
    BigInt::from_signed_bytes_le(&value.to_le_bytes())
}

fn narrow(value: &BigInt) -> Option<i256> {
    let (digits, mut bytes) = (value.to_signed_bytes_le(), [if *value < BigInt::ZERO { 0xff } else { 0 }; PART_BYTES]);
    bytes.get_mut(..digits.len())?.copy_from_slice(&digits);
    Some(i256::from_le_bytes(bytes))
}

fn double(value: i256) -> f64 {
    let (low, high) = value.to_parts();
    value.to_i128().map_or_else(|| high as f64 * 2_f64.powi(128) + low as f64, |small| small as f64)
}

impl Fraction {
    fn new(numerator: i256, denominator: i256) -> Option<Self> {
        let numerator = if denominator.is_negative() { numerator.checked_neg()? } else { numerator };
        Some(Self { numerator, denominator: denominator.checked_abs()? })
    }

    /// `None`: a part is too large.
    fn exactly(self, operator: Operator, other: Self) -> Option<Self> {
        let (left, right) =
            (|| self.numerator.checked_mul(other.denominator), || other.numerator.checked_mul(self.denominator));
        let numerator = match operator {
            Operator::Divide => return Self::new(left()?, right()?),
            Operator::Multiply => self.numerator.checked_mul(other.numerator),
            Operator::Add => left()?.checked_add(right()?),
            Operator::Subtract => left()?.checked_sub(right()?),
            Operator::Remainder => left()?.checked_rem(right()?),
        };
        Self::new(numerator?, self.denominator.checked_mul(other.denominator)?)
    }

    /// `None`: the value is too large.
    fn nearly(self, operator: Operator, other: Self) -> Option<Self> {
        let [a, b, c, d] = [self.numerator, self.denominator, other.numerator, other.denominator].map(wide);
        let (left, right) = (&a * &d, &c * &b);
        let (numerator, denominator) = match operator {
            Operator::Divide => (left, right),
            Operator::Multiply => (a * c, b * d),
            Operator::Add => (left + right, b * d),
            Operator::Subtract => (left - right, b * d),
            Operator::Remainder => (left % right, b * d),
        };
        let unit = power_of_ten(MAX_PRECISION.into());
        Self::new(narrow(&(numerator * wide(unit) / denominator))?, unit)
    }

    /// Times `factor`, as a whole number.
    fn rounded(self, factor: i256, rounding: Rounding) -> Option<i256> {
        // Nearly all fit 128 bits, where dividing takes far less time.
        let scaled = self
            .numerator
            .to_i128()
            .zip(factor.to_i128())
            .and_then(|(numerator, factor)| numerator.checked_mul(factor));
        if let Some((scaled, denominator)) = scaled.zip(self.denominator.to_i128()) {
            return Some(i256::from_i128(divide_rounded(scaled, denominator, rounding)));
        }
        let (whole, rest) = match self.numerator.checked_mul(factor) {
            Some(scaled) => scaled.checked_div(self.denominator).map(|it| (it, scaled - it * self.denominator))?,
            None => {
                let (scaled, denominator) = (wide(self.numerator) * wide(factor), wide(self.denominator));
                (narrow(&(&scaled / &denominator))?, narrow(&(scaled % denominator))?)
            }
        };
        let is_half = rest.wrapping_abs() >= self.denominator - rest.wrapping_abs();
        if rounding.goes_outwards(rest.is_negative(), is_half) { whole.checked_add(rest.signum()) } else { Some(whole) }
    }
}

/// Reads a column of ints, decimals or fractions by row.
fn reader(array: &ArrayRef) -> impl Fn(usize) -> Option<Fraction> {
    let denominator = power_of_ten(scale_of(array.data_type()));
    let part = |bytes: &[u8]| bytes.try_into().ok().map(i256::from_le_bytes);
    move |row| {
        let numerator = match array.data_type() {
            _ if array.is_null(row) => return None,
            DataType::Int64 => array.as_primitive::<Int64Type>().value(row).into(),
            DataType::Decimal128(..) => i256::from_i128(array.as_primitive::<Decimal128Type>().value(row)),
            DataType::Decimal256(..) => array.as_primitive::<Decimal256Type>().value(row),
            _ => {
                let (numerator, denominator) = array.as_fixed_size_binary_opt()?.value(row).split_at(PART_BYTES);
                return Some(Fraction { numerator: part(numerator)?, denominator: part(denominator)? });
            }
        };
        Some(Fraction { numerator, denominator })
    }
}

fn values(array: &ArrayRef) -> impl Iterator<Item = Option<Fraction>> {
    (0..array.len()).map(reader(array))
}

fn column(all: impl Iterator<Item = Result<Option<Fraction>, EvaluationError>>) -> Result<ArrayRef, EvaluationError> {
    let mut column = FixedSizeBinaryBuilder::with_capacity(all.size_hint().0, 2 * PART_BYTES as i32);
    for one in all {
        match one? {
            Some(one) => column.append_value([one.numerator, one.denominator].map(i256::to_le_bytes).as_flattened())?,
            None => column.append_null(),
        }
    }
    Ok(Arc::new(column.finish()))
}

/// Is it a type that only quotients have?
pub(super) fn is_wide(data_type: &DataType) -> bool {
    matches!(data_type, DataType::FixedSizeBinary(_) | DataType::Decimal256(..))
}

pub(super) fn arithmetic(operator: Operator, left: &Value, right: &Value) -> Result<ArrayRef, EvaluationError> {
    let (lefts, rights) = (reader(left.array()), reader(right.array()));
    let divides = matches!(operator, Operator::Divide | Operator::Remainder);
    let too_large = || overflow(operator.noun(), &DataType::Decimal128(MAX_PRECISION, 0));
    column((0..if left.is_scalar() { right } else { left }.array().len()).map(|row| {
        let other = rights(right.place_of(row)).filter(|it| !divides || it.numerator != i256::ZERO);
        let Some((one, other)) = lefts(left.place_of(row)).zip(other) else { return Ok(None) };
        one.exactly(operator, other).or_else(|| one.nearly(operator, other)).map(Some).ok_or_else(too_large)
    }))
}

pub(super) fn with_numerators(array: &ArrayRef, change: fn(i256) -> i256) -> Result<ArrayRef, EvaluationError> {
    column(values(array).map(|one| Ok(one.map(|one| Fraction { numerator: change(one.numerator), ..one }))))
}

pub(super) fn convert(array: &ArrayRef, to: &DataType) -> Result<ArrayRef, EvaluationError> {
    let quotient = |one: Fraction| double(one.numerator) / double(one.denominator);
    match to {
        DataType::FixedSizeBinary(_) => column(values(array).map(Ok)),
        DataType::Float64 => Ok(Arc::new(values(array).map(|one| one.map(quotient)).collect::<Float64Array>())),
        _ => round(Rounding::Nearest, array, scale_of(to), to),
    }
}

/// `to` has `digits` after the point, or none if they are negative.
pub(super) fn round(
    rounding: Rounding,
    array: &ArrayRef,
    digits: i32,
    to: &DataType,
) -> Result<ArrayRef, EvaluationError> {
    let (factor, unit, too_large) = (power_of_ten(digits), power_of_ten(-digits), || overflow("a division", to));
    let round = |one: Fraction| match digits {
        0.. => one.rounded(factor, rounding),
        _ => Fraction::new(one.numerator, one.denominator.checked_mul(unit)?)?
            .rounded(factor, rounding)?
            .checked_mul(unit),
    };
    let rounded = values(array).map(|one| one.map(|one| round(one).ok_or_else(too_large)).transpose());
    let (rounded, fits) = (rounded.collect::<Result<Decimal256Array, _>>()?, fits(to));
    match to {
        DataType::Decimal256(precision, _) => {
            rounded.validate_decimal_precision(*precision).map_err(|_| too_large())?;
            Ok(Arc::new(rounded.with_data_type(to.clone())))
        }
        DataType::Int64 => {
            let ints: Int64Array =
                rounded.try_unary(|it| it.to_i128().and_then(|it| it.try_into().ok()).ok_or_else(too_large))?;
            Ok(Arc::new(ints))
        }
        _ => decimal_array(rounded.try_unary(|it| it.to_i128().filter(|it| fits(*it)).ok_or_else(too_large))?, to),
    }
}
