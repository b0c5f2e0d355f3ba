//! Values in the columns between a query's operators. Beside its type, such a column may have one that it is shown as: a decimal with
//! fewer digits for quotients, or a timestamp with the session's zone for the results of `convert_tz`.
//!
//! Invariant: an expression reads such a column as it would read what the column was computed by.

use arrow::datatypes::{DataType, Field, TimeUnit};

use super::node::{ExprNode, TypedExpr};
use super::quotients::QuotientWidth;
use super::zones::{named_calendar, of_session, session_of};

/// In a field's metadata.
const DIGITS: &str = "shown_digits";
const ZONE: &str = "shown_zone";

/// What a column holds for an expression, and what it is shown as.
pub(super) fn for_column(value: &TypedExpr, width: QuotientWidth) -> Option<(TypedExpr, DataType)> {
    if value.is_quotient() {
        return Some((value.clone().rounded_to(width.column_type(&value.data_type)), value.data_type.clone()));
    }
    session_of(value)
        .map(|session| (value.clone(), DataType::Timestamp(TimeUnit::Microsecond, Some(session.name().into()))))
}

/// A column for expressions to read.
pub fn operand_field(name: String, data_type: &DataType, shown: Option<&DataType>) -> Field {
    let field = Field::new(name, data_type.clone(), true);
    match shown {
        Some(DataType::Decimal128(precision, scale)) => field.with_metadata([(DIGITS, format!("{precision},{scale}"))]),
        Some(DataType::Timestamp(_, Some(zone))) => field.with_metadata([(ZONE, zone.to_string())]),
        _ => field,
    }
}

pub(super) fn column(index: usize, field: &Field) -> TypedExpr {
    let column = TypedExpr::new(ExprNode::Column(index), field.data_type().clone(), field.is_nullable());
    let digits = field.metadata().get(DIGITS).and_then(|digits| digits.split_once(','));
    let digits = digits.and_then(|(precision, scale)| precision.parse().ok().zip(scale.parse().ok()));
    match (digits, field.metadata().get(ZONE).and_then(|zone| named_calendar(zone).ok())) {
        (Some((precision, scale)), _) => column.shown_as(DataType::Decimal128(precision, scale)),
        (_, Some(session)) => of_session(column, session),
        // Wide columns that are only compared are shown as nothing, but operators take them only as quotients.
        _ => match column.data_type {
            DataType::Decimal256(_, scale) => column.shown_as(QuotientWidth::Narrow.decimal(scale)),
            _ => column,
        },
    }
}
