//! A measure as arithmetic over aggregates. Pure.
//!
//! Invariant: each part aggregates the rows of one source. The arithmetic comes afterwards, so it is right for any group.

use std::convert::Infallible;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::Schema;
use holdfast_model::expr::{EvaluationContext, Expr, NameScope};
use holdfast_model::window::Calendar;
use sqlparser::ast::BinaryOperator;

use super::levels::MeasureLevel;
use super::part::{Part, PartFunction};
use crate::sql::builder::{SqlExpr, null, number};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Formula {
    Part(Arc<Part>),
    Number(String),
    Binary(Arc<Formula>, Arithmetic, Arc<Formula>),
}

impl Formula {
    pub fn binary(self, operator: Arithmetic, right: Self) -> Self {
        Self::Binary(Arc::new(self), operator, Arc::new(right))
    }

    /// As often as they occur.
    pub fn parts(&self) -> Vec<&Arc<Part>> {
        match self {
            Self::Part(part) => vec![part],
            Self::Number(_) => Vec::new(),
            Self::Binary(left, _, right) => [left.parts(), right.parts()].concat(),
        }
    }

    /// The number of its parts and numbers.
    pub fn size(&self) -> usize {
        if let Self::Binary(left, _, right) = self { left.size() + right.size() } else { 1 }
    }

    pub fn expression(&self, of_part: &impl Fn(&Arc<Part>) -> SqlExpr) -> SqlExpr {
        use BinaryOperator::{Divide, Minus, Multiply, Plus};
        match self {
            Self::Part(part) => of_part(part),
            Self::Number(digits) => number(digits),
            Self::Binary(left, operator, right) => {
                let sign = [Plus, Minus, Multiply, Divide][*operator as usize].clone();
                left.expression(of_part).binary(sign, right.expression(of_part))
            }
        }
    }

    /// With a formula in place of each part.
    pub fn with_terms<E>(&self, change: &impl Fn(&Arc<Part>) -> Result<Self, E>) -> Result<Self, E> {
        match self {
            Self::Part(part) => change(part),
            Self::Number(_) => Ok(self.clone()),
            Self::Binary(left, operator, right) => {
                Ok(left.with_terms(change)?.binary(*operator, right.with_terms(change)?))
            }
        }
    }

    pub fn with_parts<E>(&self, change: &impl Fn(&Arc<Part>) -> Result<Arc<Part>, E>) -> Result<Self, E> {
        self.with_terms(&|part| change(part).map(Self::Part))
    }

    /// Where it reads the rows of a metric anyway, it does not read the metric, too. So all its parts are of one moment.
    pub fn over_fewest_sources(&self) -> Self {
        let is_read = |rows: &&Arc<Part>| self.parts().iter().any(|other| other.has_rows_of(rows));
        let fewer = self
            .with_parts(&|part| Ok::<_, Infallible>(part.over_rows.as_ref().filter(is_read).unwrap_or(part).clone()));
        fewer.unwrap_or_else(|never| match never {})
    }

    pub fn is_constant(&self) -> bool {
        self.parts().is_empty()
    }

    /// Is it a weighted sum of sums and counts? Then it is zero without rows.
    pub fn is_linear(&self) -> bool {
        match self {
            Self::Part(part) => part.function.is_zero_without_rows(),
            Self::Number(_) => false,
            Self::Binary(left, Arithmetic::Add | Arithmetic::Subtract, right) => left.is_linear() && right.is_linear(),
            Self::Binary(left, Arithmetic::Multiply, right) if left.is_constant() => right.is_linear(),
            Self::Binary(left, _, right) => left.is_linear() && right.is_constant(),
        }
    }

    /// Its one value where there are no rows, as a query computes it. `None`: it has none.
    pub fn without_rows(&self) -> Option<ArrayRef> {
        if let Self::Part(part) = self {
            return part.function.is_zero_without_rows().then(|| Arc::new(Int64Array::from_value(0, 1)) as ArrayRef);
        }
        let zero = |part: &Arc<Part>| part.function.is_zero_without_rows().then(|| Self::Number("0".into())).ok_or(());
        let constant = self.with_terms(&zero).ok()?.expression(&|_| null());
        let no_columns = Schema::empty();
        let scope = NameScope { is_query: true, ..NameScope::of_definition(&no_columns, "") };
        let compiled = Expr::compile(&constant.into(), &scope).ok()?;
        compiled.evaluate_constant(&EvaluationContext::new(&[], 0, &Calendar::utc())).ok()
    }

    pub fn has_distinct_count(&self) -> bool {
        self.parts().iter().any(|part| part.function == PartFunction::CountDistinct)
    }

    /// Is the value of a whole the sum of its groups' values?
    pub fn adds_up(&self) -> bool {
        self.is_linear() && !self.has_distinct_count()
    }

    pub fn has_level(&self) -> bool {
        self.parts().iter().any(|part| part.level.is_some())
    }

    /// Can a row outside of a span change its value for that span?
    pub fn looks_back(&self) -> bool {
        self.parts().iter().any(|part| part.looks_back())
    }

    /// Is it known only for the present?
    pub fn is_current(&self) -> bool {
        self.parts().iter().any(|part| part.level == Some(MeasureLevel::Current))
    }

    /// Also over windows?
    pub fn adds_up_over_time(&self) -> bool {
        self.adds_up() && !self.has_level()
    }

    /// Can a change of it be split among groups?
    pub fn can_be_split(&self) -> bool {
        (self.is_linear() || self.as_ratio().is_some()) && !self.is_current()
    }

    /// A linear numerator and denominator, if it has them.
    pub fn as_ratio(&self) -> Option<(Self, Self)> {
        let Self::Binary(left, operator, right) = self else { return None };
        let scaled = |ratio: &Self, by: &Self| {
            ratio.as_ratio().map(|(numerator, denominator)| (numerator.binary(*operator, by.clone()), denominator))
        };
        match operator {
            Arithmetic::Divide if left.is_linear() && right.is_linear() => {
                Some((Self::clone(left), Self::clone(right)))
            }
            Arithmetic::Multiply | Arithmetic::Divide if right.is_constant() => scaled(left, right),
            Arithmetic::Multiply if left.is_constant() => scaled(right, left),
            _ => None,
        }
    }

    /// 1 for an amount, 0 for a count or for the ratio of two amounts.
    pub fn power_of_money(&self) -> i32 {
        match self {
            Self::Part(part) => part.money.is_some().into(),
            Self::Number(_) => 0,
            Self::Binary(left, Arithmetic::Multiply, right) => left.power_of_money() + right.power_of_money(),
            Self::Binary(left, Arithmetic::Divide, right) => left.power_of_money() - right.power_of_money(),
            Self::Binary(left, _, right) => left.power_of_money().max(right.power_of_money()),
        }
    }

    /// Does it add a number to money? That number is an amount in the measure's own currency.
    pub fn has_fixed_amount(&self) -> bool {
        let Self::Binary(left, operator, right) = self else { return false };
        let is_sum = matches!(operator, Arithmetic::Add | Arithmetic::Subtract);
        is_sum && left.power_of_money() != right.power_of_money() || left.has_fixed_amount() || right.has_fixed_amount()
    }

    pub fn is_whole_number(&self) -> bool {
        match self {
            Self::Part(part) => part.is_whole_number,
            Self::Number(digits) => digits.parse::<i64>().is_ok(),
            Self::Binary(left, operator, right) => {
                *operator != Arithmetic::Divide && left.is_whole_number() && right.is_whole_number()
            }
        }
    }
}
