//! Takes a value of a grouped report apart: into aggregates, which a metric keeps, and the arithmetic after them. Pure.
//!
//! Invariant: the formula gives the report's value for any group, apart from rounding below a cent. Where a sum
//! is null it takes zero; `nulls` tells where that matters.

use sqlparser::ast::{
    BinaryOperator, DataType, DuplicateTreatment, ExactNumberInfo, Expr, FunctionArguments, UnaryOperator,
};

use super::syntax::{PlainCall, any_part, as_call, as_number, bare, number};

const AGGREGATES: [&str; 5] = ["sum", "count", "avg", "min", "max"];
/// Rounding to so many digits or more is left to whoever shows the value.
pub const CENT_DIGITS: i64 = 2;

#[derive(Debug, Clone, PartialEq)]
pub struct KeptAggregate {
    pub function: &'static str,
    pub is_distinct: bool,
    /// `None`: all rows are counted.
    pub argument: Option<Expr>,
    pub filter: Option<Expr>,
}

#[derive(Debug, Clone)]
pub enum ValueFormula {
    Number(String),
    Aggregate(Box<KeptAggregate>),
    Operation(Box<ValueFormula>, BinaryOperator, Box<ValueFormula>),
}

pub fn has_aggregate(expr: &Expr) -> bool {
    any_part(expr, |part| {
        as_call(part).is_some_and(|call| AGGREGATES.contains(&call.name.as_str()) && call.function.over.is_none())
    })
}

/// Is its value for a week the sum of those for its days, apart from rounding?
pub fn adds_up(expr: &Expr) -> bool {
    use BinaryOperator::{Divide, Minus, Multiply, MyIntegerDivide, Plus};
    match bare(expr) {
        Expr::BinaryOp { left, op: Plus | Minus, right } => adds_up(left) && adds_up(right),
        Expr::BinaryOp { left, op: Multiply, right } if !has_aggregate(left) => adds_up(right),
        Expr::BinaryOp { left, op: Multiply | Divide | MyIntegerDivide, right } => adds_up(left) && !has_aggregate(right),
        Expr::UnaryOp { expr, .. } | Expr::Cast { expr, .. } | Expr::Floor { expr, .. } => adds_up(expr),
        _ => as_call(expr).filter(|call| call.function.over.is_none()).is_some_and(|call| match call.name.as_str() {
            "sum" | "count" => matches!(&call.function.args, FunctionArguments::List(list) if list.duplicate_treatment != Some(DuplicateTreatment::Distinct)),
            "coalesce" | "ifnull" | "nullif" | "round" | "trunc" | "truncate" => call.arguments.first().is_some_and(|it| adds_up(it)),
            _ => false,
        }),
    }
}

impl ValueFormula {
    pub fn of_all(function: &'static str, argument: Option<Expr>) -> Self {
        Self::Aggregate(Box::new(KeptAggregate { function, is_distinct: false, argument, filter: None }))
    }

    /// `None`: a measure cannot compute it.
    pub fn of(expr: &Expr) -> Option<Self> {
        use BinaryOperator::{Divide, Minus, Multiply, Plus};
        let operation =
            |left: &Expr, op, right| Some(Self::Operation(Self::of(left)?.into(), op, Self::of(right)?.into()));
        match bare(expr) {
            Expr::Value(_) => as_number(expr).map(|digits| Self::Number(digits.to_owned())),
            Expr::BinaryOp { left, op: op @ (Plus | Minus | Multiply | Divide), right } => {
                operation(left, op.clone(), right)
            }
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => operation(&number("0"), Minus, expr),
            Expr::Cast { expr, data_type: DataType::DoublePrecision, .. } => Self::of(expr),
            Expr::Cast { expr, data_type: DataType::Decimal(digits) | DataType::Numeric(digits), .. } => {
                let is_whole = as_call(expr).is_some_and(|call| call.name == "count");
                Self::of(expr)
                    .filter(|_| is_whole || matches!(digits, ExactNumberInfo::PrecisionAndScale(_, CENT_DIGITS..)))
            }
            _ => Self::of_call(as_call(expr).filter(|call| call.function.over.is_none())?),
        }
    }

    fn of_call(PlainCall { name, arguments, function }: PlainCall<'_>) -> Option<Self> {
        let FunctionArguments::List(list) = &function.args else { return None };
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        let kept = |name, argument: Option<&Expr>| {
            let filter = function.filter.as_deref().cloned();
            Self::Aggregate(Box::new(KeptAggregate {
                function: name,
                is_distinct,
                argument: argument.cloned(),
                filter,
            }))
        };
        let is_total = |expr: &Expr| as_call(expr).is_some_and(|call| call.name == "sum" || call.name == "count");
        match (name.as_str(), &arguments[..]) {
            // A measure's sum of no rows is zero, and its quotient by zero has no value.
            ("coalesce" | "ifnull", [value, zero]) if as_number(zero) == Some("0") && is_total(value) => {
                Self::of(value)
            }
            ("nullif", [value, zero]) if as_number(zero) == Some("0") => Self::of(value),
            ("round", [value, digits]) if as_number(digits)?.parse::<i64>().ok()? >= CENT_DIGITS => Self::of(value),
            ("count", [] | [_]) => Some(kept("count", arguments.first().copied())),
            _ if is_distinct => None,
            ("avg", [value]) => Some(Self::Operation(
                kept("sum", Some(value)).into(),
                BinaryOperator::Divide,
                kept("count", Some(value)).into(),
            )),
            (name, [value]) => Some(kept(AGGREGATES.into_iter().find(|known| *known == name)?, Some(value))),
            _ => None,
        }
    }

    pub fn aggregates(&self) -> Vec<&KeptAggregate> {
        match self {
            Self::Number(_) => Vec::new(),
            Self::Aggregate(aggregate) => vec![aggregate],
            Self::Operation(left, _, right) => [left.aggregates(), right.aggregates()].concat(),
        }
    }

    /// As a measure's `value`.
    pub fn text(&self, name_of: &impl Fn(&KeptAggregate) -> String) -> String {
        let operand = |side: &Self| match side {
            Self::Operation(..) => format!("({})", side.text(name_of)),
            _ => side.text(name_of),
        };
        match self {
            Self::Number(digits) => digits.clone(),
            Self::Aggregate(aggregate) => name_of(aggregate),
            Self::Operation(left, op, right) => format!("{} {op} {}", operand(left), operand(right)),
        }
    }
}
