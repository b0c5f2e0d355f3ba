//! A measure as arithmetic over aggregates. Pure.
//!
//! Invariant: each part aggregates the rows of one source. The arithmetic comes afterwards, so it is right for any group.

use std::sync::Arc;

use holdfast_model::metric::Function;

use super::ambiguity::Ambiguity;
use super::source::MeasureSource;

/// One aggregate. An average is two of them.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    pub source: Arc<MeasureSource>,
    pub function: Function,
    /// SQL over the source's columns. It is null for rows that do not take part.
    pub argument: String,
    pub is_whole_number: bool,
    /// Its result is rounded to a decimal, which is what dashboards compute with.
    pub sums_doubles: bool,
    pub money: Option<PartMoney>,
    pub ambiguity: Option<Ambiguity>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartMoney {
    /// In this currency, if that is known.
    In(Option<String>),
    /// In the currency of each row.
    OfRow,
    /// In the currency of each row, times its rate.
    Converted { is_by_day: bool },
}

impl Part {
    pub fn is_converted(&self) -> bool {
        matches!(self.money, Some(PartMoney::Converted { .. }))
    }

    /// A window that is longer than a day has no single rate.
    pub fn needs_days(&self) -> bool {
        self.money == Some(PartMoney::Converted { is_by_day: true })
    }
}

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

    pub fn sql(&self, of_part: &impl Fn(&Arc<Part>) -> String) -> String {
        match self {
            Self::Part(part) => of_part(part),
            Self::Number(digits) => digits.clone(),
            Self::Binary(left, operator, right) => {
                let sign = ["+", "-", "*", "/"][*operator as usize];
                format!("({} {sign} {})", left.sql(of_part), right.sql(of_part))
            }
        }
    }

    pub fn is_constant(&self) -> bool {
        self.parts().is_empty()
    }

    /// Is it a weighted sum of sums and counts? Then it is zero without rows.
    pub fn is_linear(&self) -> bool {
        match self {
            Self::Part(part) => !matches!(part.function, Function::Min | Function::Max),
            Self::Number(_) => false,
            Self::Binary(left, Arithmetic::Add | Arithmetic::Subtract, right) => left.is_linear() && right.is_linear(),
            Self::Binary(left, Arithmetic::Multiply, right) if left.is_constant() => right.is_linear(),
            Self::Binary(left, _, right) => left.is_linear() && right.is_constant(),
        }
    }

    pub fn has_distinct_count(&self) -> bool {
        self.parts().iter().any(|part| part.function == Function::CountDistinct)
    }

    /// Is the value of a whole the sum of its groups' values?
    pub fn adds_up(&self) -> bool {
        self.is_linear() && !self.has_distinct_count()
    }

    /// Can a change of it be split among groups?
    pub fn can_be_split(&self) -> bool {
        self.is_linear() || self.as_ratio().is_some()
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
