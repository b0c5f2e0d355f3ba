//! How a quotient keeps more digits than its type shows. `ExprNode::Shown` rounds it, and whatever computes further looks beneath that.
//!
//! Invariant: within an expression a quotient is a fraction. In a column between two operators it has `KEPT_DIGITS`.
//! It is compared as if it had been in one, so it equals itself after a subquery or `max`.

use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType};

use super::fractions::FRACTION;
use super::kernels::scale_of;
use super::node::{ExprNode, TypedExpr};
use super::types::MAX_PRECISION;

/// After the point.
const KEPT_DIGITS: i32 = 16;
/// Fewer, so that three thirds that were kept are 1.
const COMPARED_DIGITS: i32 = 12;
/// Holds whatever can be shown. Times 2^63 it still fits 256 bits, so sums and interpolations cannot overflow.
const WIDE_PRECISION: u8 = 56;

/// The size of a query's columns of quotients and averages. Types do not say how large values are: every sum has 38 digits.
/// So a query begins narrow, which is faster, and runs again wide if a value does not fit. Both keep the same digits after the point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum QuotientWidth {
    /// 128 bits, which leave 22 digits before the point.
    #[default]
    Narrow,
    /// 256 bits.
    Wide,
}

impl QuotientWidth {
    pub fn wider(self) -> Option<Self> {
        (self == Self::Narrow).then_some(Self::Wide)
    }

    /// The type of a column that holds quotients of the type `shown`.
    pub fn column_type(self, shown: &DataType) -> DataType {
        self.decimal(scale_of(shown).max(KEPT_DIGITS) as i8)
    }

    pub(super) fn decimal(self, scale: i8) -> DataType {
        match self {
            Self::Narrow => DataType::Decimal128(MAX_PRECISION, scale),
            Self::Wide => DataType::Decimal256(WIDE_PRECISION, scale),
        }
    }
}

pub(super) fn compared_type(shown: &DataType) -> DataType {
    wide_type(shown, COMPARED_DIGITS)
}

/// With room for any other operand.
fn wide_type(shown: &DataType, digits: i32) -> DataType {
    DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale_of(shown).max(digits) as i8)
}

impl TypedExpr {
    pub(super) fn is_quotient(&self) -> bool {
        matches!(self.node, ExprNode::Shown(_))
    }

    pub(super) fn shown_as(self, shown: DataType) -> Self {
        let nullable = self.nullable;
        if self.data_type == shown { self } else { Self::new(ExprNode::Shown(Box::new(self)), shown, nullable) }
    }

    pub(super) fn unrounded(self) -> Self {
        if let ExprNode::Shown(exact) = self.node { *exact } else { self }
    }

    /// A quotient, rounded to this type instead of its own.
    pub(super) fn rounded_to(self, to: DataType) -> Self {
        let (nullable, exact) = (self.nullable, self.unrounded());
        if exact.data_type == to { exact } else { Self::new(ExprNode::Convert(Box::new(exact)), to, nullable) }
    }

    /// A quotient, with the digits that a column would have kept.
    pub(super) fn kept(self) -> Self {
        let shown = self.data_type.clone();
        let is_fraction = matches!(&self.node, ExprNode::Shown(exact) if exact.data_type == FRACTION);
        if is_fraction { self.rounded_to(wide_type(&shown, KEPT_DIGITS)).shown_as(shown) } else { self }
    }
}
