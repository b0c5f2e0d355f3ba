//! A whole number times a power of two, as every finite double is. Pure.
//!
//! Invariant: adding never rounds, and a value has only one form.

use arrow::datatypes::i256;
use num_bigint::BigInt;
use serde::{Deserialize, Serialize};

/// Far beyond any sum of doubles. Adding a stored number with a larger exponent would take much memory.
const MAX_EXPONENT: u32 = 1 << 12;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub struct BinaryNumber(Form);

/// Digits and exponent. The digits are odd, or both are zero.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Form {
    /// Holds sums from cents up to 10^20. An `i128` as bytes needs no padding.
    Narrow([u8; 16], i32),
    Wide(Box<BigInt>, i32),
}

impl Default for Form {
    fn default() -> Self {
        Self::Narrow([0; 16], 0)
    }
}

/// The digits in two's complement, the lowest byte first, and the exponent.
#[derive(Serialize, Deserialize)]
struct Stored(Vec<u8>, i32);

impl From<BinaryNumber> for Stored {
    fn from(number: BinaryNumber) -> Self {
        let (digits, exponent) = number.parts();
        Self(digits.to_signed_bytes_le(), exponent)
    }
}

impl TryFrom<Stored> for BinaryNumber {
    type Error = &'static str;

    fn try_from(Stored(digits, exponent): Stored) -> Result<Self, Self::Error> {
        let is_possible = exponent.unsigned_abs() <= MAX_EXPONENT;
        is_possible.then(|| Self::wide(BigInt::from_signed_bytes_le(&digits), exponent)).ok_or("no sum of doubles")
    }
}

impl BinaryNumber {
    #[inline]
    pub fn new(digits: i128, exponent: i32) -> Self {
        match digits.trailing_zeros() {
            i128::BITS => Self::default(),
            zeros => Self(Form::Narrow((digits >> zeros).to_le_bytes(), exponent + zeros as i32)),
        }
    }

    /// `value × weight`. `None`: the value is not finite.
    #[inline]
    pub fn of_double(value: f64, weight: i64) -> Option<Self> {
        let (fraction, biased) = (value.to_bits() & ((1 << 52) - 1), (value.to_bits() >> 52) as i32 & 0x7ff);
        let digits = fraction as i64 | i64::from(biased > 0) << 52;
        let digits = if value.is_sign_negative() { -digits } else { digits };
        value.is_finite().then(|| Self::new(i128::from(digits) * i128::from(weight), biased.max(1) - 1075))
    }

    pub fn of_i256(digits: i256) -> Self {
        Self::wide(BigInt::from_signed_bytes_le(&digits.to_le_bytes()), 0)
    }

    fn wide(digits: BigInt, exponent: i32) -> Self {
        let zeros = digits.trailing_zeros().unwrap_or(0) as i32;
        let (digits, exponent) = (digits >> zeros, exponent + zeros);
        match i128::try_from(&digits) {
            Ok(digits) => Self::new(digits, exponent),
            Err(_) => Self(Form::Wide(Box::new(digits), exponent)),
        }
    }

    #[inline]
    fn narrow_parts(&self) -> Option<(i128, i32)> {
        if let Form::Narrow(digits, exponent) = self.0 { Some((i128::from_le_bytes(digits), exponent)) } else { None }
    }

    fn parts(&self) -> (BigInt, i32) {
        match &self.0 {
            Form::Narrow(digits, exponent) => (i128::from_le_bytes(*digits).into(), *exponent),
            Form::Wide(digits, exponent) => ((**digits).clone(), *exponent),
        }
    }

    #[inline]
    pub fn add(&mut self, other: &Self) {
        *self = self.narrow_sum(other).unwrap_or_else(|| self.wide_sum(other));
    }

    #[inline]
    fn narrow_sum(&self, other: &Self) -> Option<Self> {
        let (one, other) = (self.narrow_parts()?, other.narrow_parts()?);
        let ((fine, exponent), (coarse, higher)) = if one.1 <= other.1 { (one, other) } else { (other, one) };
        let by = higher.abs_diff(exponent);
        let shifted = (by < coarse.unsigned_abs().leading_zeros()).then(|| coarse << by)?;
        Some(Self::new(shifted.checked_add(fine)?, exponent))
    }

    #[cold]
    fn wide_sum(&self, other: &Self) -> Self {
        let (one, other) = (self.parts(), other.parts());
        let exponent = one.1.min(other.1);
        Self::wide((one.0 << (one.1 - exponent)) + (other.0 << (other.1 - exponent)), exponent)
    }

    pub fn times(&self, other: &Self) -> Self {
        let narrow = self.narrow_parts().zip(other.narrow_parts());
        narrow.and_then(|(one, other)| Some(Self::new(one.0.checked_mul(other.0)?, one.1 + other.1))).unwrap_or_else(
            || {
                let (one, other) = (self.parts(), other.parts());
                Self::wide(one.0 * other.0, one.1 + other.1)
            },
        )
    }

    /// Precise enough to be rounded as the exact quotient would be. Both are positive, or `self` is zero.
    pub fn divided_by(&self, divisor: &Self) -> Self {
        let ((dividend, exponent), (divisor, lower)) = (self.parts(), divisor.parts());
        let more = divisor.bits() as i32 + 64;
        let dividend = dividend << more;
        let has_rest = &dividend % &divisor != BigInt::ZERO;
        Self::wide((dividend / divisor) | BigInt::from(has_rest), exponent - lower - more)
    }

    /// The digits as the nearest double, and the exponent. Apart, they cannot overflow.
    pub fn rounded(&self) -> (f64, i32) {
        match &self.0 {
            Form::Narrow(digits, exponent) => (i128::from_le_bytes(*digits) as f64, *exponent),
            Form::Wide(digits, exponent) => {
                let cut = digits.bits() as i32 - 120;
                // The last bit stands for those that are cut, which are never all zero. It breaks ties.
                let kept = i128::try_from(&**digits >> cut).expect("120 bits fit") | 1;
                (kept as f64, exponent + cut)
            }
        }
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Narrow(..) => 0,
            Form::Wide(digits, _) => size_of::<BigInt>() + digits.bits().div_ceil(64) as usize * 8,
        }
    }
}

/// `value × 2^exponent`, in two steps, since the power alone may not be a double.
pub fn scaled(value: f64, exponent: i32) -> f64 {
    let power = |exponent: i32| f64::from_bits(((exponent.clamp(-1022, 1023) + 1023) as u64) << 52);
    value * power(exponent / 2) * power(exponent - exponent / 2)
}
