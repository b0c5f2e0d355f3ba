//! How a quotient keeps more digits than its type shows. `ExprNode::Shown` rounds it, and whatever computes further looks beneath that.
//!
//! Invariant: within an expression a quotient is a fraction. In a column between two operators it has `QuotientDigits`.
//! It is compared as if it had been in one, so it equals itself after a subquery or `max`.

use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType};

use super::fractions::FRACTION;
use super::kernels::scale_of;
use super::node::{ExprNode, TypedExpr};
use super::types::{MAX_PRECISION, decimal};

/// How many digits after the point a query's columns keep of quotients and averages. A column has 38 in all, and types do not say how
/// large values are: every sum has 38. So a query begins with the most, and runs again with fewer if a value does not fit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum QuotientDigits {
    #[default]
    Sixteen,
    Twelve,
    /// Whatever can be shown fits.
    Shown,
}

impl QuotientDigits {
    pub fn fewer(self) -> Option<Self> {
        match self {
            Self::Sixteen => Some(Self::Twelve),
            Self::Twelve => Some(Self::Shown),
            Self::Shown => None,
        }
    }

    /// For an answer that was computed with them.
    pub fn note(self) -> Option<String> {
        let kept = match self {
            Self::Sixteen => return None,
            Self::Twelve => "12 digits after the point",
            Self::Shown => "only the digits that they show",
        };
        Some(format!(
            "a value is very large, so quotients and averages keep {kept}; last digits and comparisons may differ"
        ))
    }

    fn kept(self) -> i32 {
        match self {
            Self::Sixteen => 16,
            Self::Twelve => 12,
            Self::Shown => 0,
        }
    }

    /// The type of a column that holds quotients of the type `shown`.
    pub fn column_type(self, shown: &DataType) -> DataType {
        decimal(MAX_PRECISION.into(), scale_of(shown).max(self.kept()))
    }

    /// With fewer digits than are kept, so that three thirds that were kept are 1.
    pub(super) fn compared_type(self, shown: &DataType) -> DataType {
        wide_type(shown, self.kept() - 4)
    }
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
    pub(super) fn kept(self, digits: QuotientDigits) -> Self {
        let shown = self.data_type.clone();
        let is_fraction = matches!(&self.node, ExprNode::Shown(exact) if exact.data_type == FRACTION);
        if is_fraction { self.rounded_to(wide_type(&shown, digits.kept())).shown_as(shown) } else { self }
    }
}
