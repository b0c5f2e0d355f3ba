//! What `order by` sorts an expression by, in both planners. Pure.
//!
//! Invariant: one row comes before another exactly if `<` says so. Quotients that are shown alike may differ.

use arrow::datatypes::DataType;
use holdfast_model::expr::{Expr, NameScope, QuotientWidth};
use holdfast_model::sql_error::SqlError;
use sqlparser::ast::{self, BinaryOperator};

/// Only then does it sort otherwise than it is shown.
pub fn is_quotient(value: &Expr) -> bool {
    matches!(value.clone().unrounded(QuotientWidth::Wide).shown_type(), Some(DataType::Decimal128(..)))
}

/// A quotient in the type that it is compared in. That is wide, so no query runs again only to sort.
pub fn compared_quotient(quotient: &ast::Expr, scope: &NameScope<'_>) -> Result<Expr, SqlError> {
    let side = || Box::new(quotient.clone());
    let equality = Expr::compile(&ast::Expr::BinaryOp { left: side(), op: BinaryOperator::Eq, right: side() }, scope)?;
    match equality.compared_type(QuotientWidth::Wide) {
        Some(to) => Expr::compile_to(quotient, scope, &to),
        // It is a constant.
        None => Expr::compile(quotient, scope),
    }
}
