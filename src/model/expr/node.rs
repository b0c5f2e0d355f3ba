//! The compiled form of an expression: a tree of typed nodes.
//!
//! Invariant: operands already have the types that their node's kernel needs. Conversions are nodes of their own.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::DataType;

use super::scalar::ScalarKernel;
use super::time::{DatePart, Interval, TruncateTo};
use super::time_format::TimeFormat;
use super::types::{MAX_PRECISION, Operator, exact_digits};
use super::zones::ZoneChange;
use crate::collation::Collation;
use crate::window::Calendar;

#[derive(Debug, Clone)]
pub(super) struct TypedExpr {
    pub node: ExprNode,
    pub data_type: DataType,
    pub nullable: bool,
    /// Can some operand values cause an error? Then it must be evaluated only for the rows that need it.
    pub can_fail: bool,
    /// Is the value the same for all rows at all times? Then it is evaluated once, when compiled.
    pub is_constant: bool,
}

/// Comparison operators. The last two treat null as a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Distinct,
    NotDistinct,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rounding {
    /// Half away from zero.
    Nearest,
    /// Half to even. Only for doubles.
    Even,
    Down,
    Up,
    /// Towards zero.
    Inwards,
}

impl Rounding {
    /// Does a value between two results become the one further from zero? `is_half`: it is at least halfway there.
    pub(super) fn goes_outwards(self, is_negative: bool, is_half: bool) -> bool {
        match self {
            Self::Nearest | Self::Even => is_half,
            Self::Down => is_negative,
            Self::Up => !is_negative,
            Self::Inwards => false,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum ExprNode {
    Column(usize),
    /// One value.
    Literal(ArrayRef),
    /// Zero-based.
    Param(usize),
    Now,
    /// A time literal without offset. The calendar turns it into an instant.
    LocalTime(i64),
    Convert(Box<TypedExpr>),
    /// Rounds a quotient to its type.
    Shown(Box<TypedExpr>),
    Arithmetic(Operator, Box<TypedExpr>, Box<TypedExpr>),
    Negate(Box<TypedExpr>),
    Absolute(Box<TypedExpr>),
    /// With the number of fractional digits to keep; negative: digits before the point become zeros.
    Round(Rounding, Box<TypedExpr>, i32),
    Compare(CompareOperator, Box<TypedExpr>, Box<TypedExpr>),
    /// The same text. It is never folded, since comparisons look for it.
    Collate(Collation, Box<TypedExpr>),
    SortKey(Collation, Box<TypedExpr>),
    And(Vec<TypedExpr>),
    Or(Vec<TypedExpr>),
    Not(Box<TypedExpr>),
    IsNull(Box<TypedExpr>),
    /// `is true` and `is false`: null is neither.
    IsBool(bool, Box<TypedExpr>),
    /// Value, lower bound, upper bound.
    Between(Box<[TypedExpr; 3]>),
    InList(Box<TypedExpr>, Vec<TypedExpr>),
    Like {
        value: Box<TypedExpr>,
        pattern: Box<TypedExpr>,
        ignore_case: bool,
    },
    Case {
        operand: Option<Box<TypedExpr>>,
        branches: Vec<(TypedExpr, TypedExpr)>,
        otherwise: Option<Box<TypedExpr>>,
    },
    Coalesce(Vec<TypedExpr>),
    /// `common` is the type for the comparison; `other` has it already.
    NullIf {
        value: Box<TypedExpr>,
        other: Box<TypedExpr>,
        common: DataType,
    },
    Call(ScalarKernel, Vec<TypedExpr>, Collation),
    /// Moves a timestamp by an interval.
    Shift(Box<TypedExpr>, Interval),
    ChangeZone(ZoneChange, Box<TypedExpr>),
    /// The instant at which a session's clocks show this time of another zone.
    InSession(Calendar, Box<TypedExpr>),
    Truncate(TruncateTo, Box<TypedExpr>),
    Extract(DatePart, Box<TypedExpr>),
    Format(TimeFormat, Box<TypedExpr>),
}

impl ExprNode {
    pub(super) fn children(&self) -> Vec<&TypedExpr> {
        match self {
            Self::Column(_) | Self::Literal(_) | Self::Param(_) | Self::Now | Self::LocalTime(_) => Vec::new(),
            Self::Convert(one)
            | Self::Shown(one)
            | Self::Negate(one)
            | Self::Absolute(one)
            | Self::Round(_, one, _)
            | Self::Collate(_, one)
            | Self::SortKey(_, one)
            | Self::Not(one)
            | Self::IsNull(one)
            | Self::IsBool(_, one)
            | Self::Shift(one, _)
            | Self::ChangeZone(_, one)
            | Self::InSession(_, one)
            | Self::Truncate(_, one)
            | Self::Extract(_, one)
            | Self::Format(_, one) => vec![one.as_ref()],
            Self::Arithmetic(_, left, right) | Self::Compare(_, left, right) => vec![left.as_ref(), right.as_ref()],
            Self::Like { value, pattern, .. } => vec![value.as_ref(), pattern.as_ref()],
            Self::And(all) | Self::Or(all) | Self::Coalesce(all) | Self::Call(_, all, _) => all.iter().collect(),
            Self::NullIf { value, other, .. } => vec![value.as_ref(), other.as_ref()],
            Self::Between(three) => three.iter().collect(),
            Self::InList(value, list) => std::iter::once(value.as_ref()).chain(list).collect(),
            Self::Case { operand, branches, otherwise } => {
                let branches = branches.iter().flat_map(|(condition, result)| [condition, result]);
                operand.as_deref().into_iter().chain(branches).chain(otherwise.as_deref()).collect()
            }
        }
    }

    /// Can it fail although its operands did not?
    fn can_fail_itself(&self, data_type: &DataType) -> bool {
        match self {
            Self::Convert(from) => !is_widening(&from.data_type, data_type),
            Self::Arithmetic(..) | Self::Negate(_) | Self::Absolute(_) => *data_type != DataType::Float64,
            Self::Round(_, from, _) => from.data_type != DataType::Float64,
            Self::Shift(..) | Self::Call(..) | Self::Shown(_) => true,
            _ => false,
        }
    }

    /// Does it depend on rows, parameters, the time or the time zone?
    fn is_variable(&self, data_type: &DataType) -> bool {
        match self {
            Self::Column(_) | Self::Param(_) | Self::Now | Self::LocalTime(_) | Self::Collate(..) => true,
            Self::Shift(..) | Self::ChangeZone(..) | Self::Truncate(..) | Self::Extract(..) | Self::Format(..) => true,
            Self::Call(kernel, arguments, _) => kernel.reads_clocks(arguments),
            // Converting to or from timestamps depends on the time zone.
            Self::Convert(from) => {
                matches!(from.data_type, DataType::Timestamp(..)) || matches!(data_type, DataType::Timestamp(..))
            }
            _ => false,
        }
    }
}

/// Does every value of `from` fit in `to`?
fn is_widening(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (same, other) if same == other => true,
        (DataType::Null, _) | (_, DataType::Utf8 | DataType::FixedSizeBinary(_)) => true,
        (DataType::Int64 | DataType::Decimal128(..), DataType::Decimal256(precision, scale)) => {
            i32::from(*precision) - i32::from(*scale) >= i32::from(MAX_PRECISION)
        }
        (DataType::Int64 | DataType::Decimal128(..), DataType::Float64) => true,
        (DataType::Int64, DataType::Boolean) | (DataType::Boolean, DataType::Int64) => true,
        (DataType::Date32, DataType::Timestamp(..)) | (DataType::Timestamp(..), DataType::Date32) => true,
        (from, DataType::Decimal128(precision, scale)) => exact_digits(from).is_some_and(|(p, s)| {
            s <= *scale && i32::from(p) - i32::from(s) <= i32::from(*precision) - i32::from(*scale)
        }),
        _ => false,
    }
}

impl TypedExpr {
    pub(super) fn new(node: ExprNode, data_type: DataType, nullable: bool) -> Self {
        let (mut can_fail, mut constant) = (node.can_fail_itself(&data_type), !node.is_variable(&data_type));
        for child in node.children() {
            can_fail |= child.can_fail;
            constant &= child.is_constant;
        }
        Self { node, data_type, nullable, can_fail, is_constant: constant }
    }

    pub(super) fn literal(value: ArrayRef) -> Self {
        let (data_type, nullable) =
            (value.data_type().clone(), value.is_null(0) || *value.data_type() == DataType::Null);
        Self::new(ExprNode::Literal(value), data_type, nullable)
    }

    pub(super) fn int(value: i64) -> Self {
        Self::literal(Arc::new(Int64Array::from(vec![value])))
    }

    pub(super) fn collect_columns(&self, columns: &mut Vec<usize>) {
        if let ExprNode::Column(column) = self.node {
            columns.push(column);
        }
        self.node.children().into_iter().for_each(|child| child.collect_columns(columns));
    }

    pub(super) fn can_fail_for_a_row(&self) -> bool {
        if !self.node.can_fail_itself(&self.data_type) {
            return self.can_fail && self.node.children().into_iter().any(Self::can_fail_for_a_row);
        }
        let mut columns = Vec::new();
        self.collect_columns(&mut columns);
        !columns.is_empty()
    }

    pub(super) fn depends_on_now(&self) -> bool {
        matches!(self.node, ExprNode::Now) || self.node.children().into_iter().any(Self::depends_on_now)
    }
}
