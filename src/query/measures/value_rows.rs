//! Whose value an expression is: an order's, say, or its item's. A sum over items counts the first too often. Pure.
//!
//! Invariant: a product belongs to the rows of all its factors together. Each term of a sum is judged by itself.

use std::collections::BTreeSet;

use holdfast_model::aggregate_call::function_name;
use holdfast_model::collation::Collation;
use holdfast_model::expr::written_name;
use sqlparser::ast::{BinaryOperator, Expr};

use crate::relational::columns::ColumnNumber;
use crate::sql::rewrite::children;

/// Products of sums multiply them.
const MOST_TERMS: usize = 32;

/// What tells rows apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueMark {
    Column(ColumnNumber),
    /// A column's text, but not which of the spellings that this collation takes for equal.
    Collated(ColumnNumber, Collation),
    /// Which row it is, of the table, grouping or union with this number.
    Row(usize),
}

pub type RowMarks = BTreeSet<ValueMark>;

/// Outside of a view's plan: a source's own row, and one that several of those share.
const OWN: ValueMark = ValueMark::Row(0);
const SHARED: ValueMark = ValueMark::Row(1);

#[derive(Debug, Clone, Default)]
pub struct ValueRows {
    /// None for a constant.
    pub terms: BTreeSet<RowMarks>,
    pub role: ValueRole,
}

/// How a query can make a shared value count once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueRole {
    #[default]
    Plain,
    /// A count or a sum of rows. What is divided by it is each row's share.
    Total,
    /// `row_number()`. A condition on it chooses one row for the value.
    Place,
}

impl ValueRows {
    pub fn of(row: RowMarks) -> Self {
        Self { terms: [row].into(), role: ValueRole::Plain }
    }

    /// Of a source's column.
    pub fn in_source(repeats: bool) -> Self {
        Self::of([if repeats { SHARED } else { OWN }].into())
    }

    /// For an expression over a source's columns.
    pub fn over_source(expr: &Expr, column: &impl Fn(&str) -> Option<Self>) -> Self {
        let find = |part: &Expr| if let Expr::Identifier(name) = part { column(&name.value) } else { None };
        Self::of_expression(&mut expr.clone(), &[OWN].into(), &find)
    }

    pub fn repeats_in_source(&self) -> bool {
        self.terms.iter().any(|term| !term.contains(&OWN))
    }

    /// `row`: that over which it is computed. `column`: of the parts that are one.
    pub fn of_expression(expr: &mut Expr, row: &RowMarks, column: &impl Fn(&Expr) -> Option<Self>) -> Self {
        use BinaryOperator::{Divide, Minus, Modulo, Multiply, MyIntegerDivide, Plus};
        if let Some(found) = column(expr) {
            return found;
        }
        let mut parts: Vec<_> = children(expr).into_iter().map(|part| Self::of_expression(part, row, column)).collect();
        let role = parts.iter().map(|part| part.role).max().unwrap_or_default();
        let name =
            if let Expr::Function(call) = &*expr { function_name(call).unwrap_or_default() } else { String::new() };
        let is_condition = |place: usize| match &*expr {
            Expr::Case { conditions, operand, .. } => {
                place.is_multiple_of(2) && place < 2 * conditions.len() + usize::from(operand.is_some())
            }
            Expr::BinaryOp { op, .. } => !matches!(op, Plus | Minus | Modulo | Multiply | Divide | MyIntegerDivide),
            Expr::Between { .. } | Expr::InList { .. } | Expr::IsNull(_) | Expr::IsNotNull(_) => true,
            _ => matches!((written_name(&name), place), ("if", 0) | ("nullif", 1)),
        };
        for (_, condition) in parts.iter_mut().enumerate().filter(|(place, _)| is_condition(*place)) {
            if condition.role == ValueRole::Place {
                return Self { role, ..Self::of(row.clone()) };
            }
            condition.terms.clear();
        }
        match (&*expr, &parts[..]) {
            (Expr::BinaryOp { op: Divide, .. }, [_, total]) if total.role == ValueRole::Total => Self::of(row.clone()),
            (Expr::BinaryOp { op: Multiply | Divide | MyIntegerDivide, .. }, [left, right])
                if !left.terms.is_empty() && !right.terms.is_empty() =>
            {
                left.times(right)
            }
            _ => Self { terms: parts.into_iter().flat_map(|part| part.terms).collect(), role },
        }
    }

    fn times(&self, other: &Self) -> Self {
        let products = self.terms.iter().flat_map(|one| other.terms.iter().map(move |factor| one | factor));
        match self.terms.len() * other.terms.len() {
            0..=MOST_TERMS => Self { terms: products.collect(), role: ValueRole::Plain },
            _ => Self::of(products.reduce(|all, term| &all & &term).unwrap_or_default()),
        }
    }
}
