//! Marks a measure's value as money in a query's tree, and says what is still money after an expression. Pure.
//!
//! Invariant: a mark changes no value. Money stays money, unless it is divided by money, compared, or converted by its currency.

use holdfast_model::aggregate_call::function_name;
use holdfast_model::expr::written_name;
use sqlparser::ast::{BinaryOperator, Expr, Value};

use super::builder::{SqlExpr, text};
use super::rewrite::{children, without_parentheses};
use crate::relational::trees::has_part;

const MARK: &str = "money to the power of ";
/// A recursion could multiply without end.
const HIGHEST_POWER: i32 = 32;

/// A measure's value for one group.
pub struct MoneyMark<'a> {
    pub value: &'a Expr,
    /// A text.
    pub currency: &'a Expr,
    pub power: i32,
}

/// What a value has to do with currencies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MoneyUnit {
    #[default]
    Plain,
    Currency,
    /// A condition that holds for only one currency.
    ChoosesCurrency,
    /// A number that was looked up by the currency.
    Rate,
    /// The power is 1 for an amount, and never 0.
    Money(i32),
}

pub fn marked(value: SqlExpr, currency: SqlExpr, power: i32) -> SqlExpr {
    value.only_if(text(&format!("{MARK}{power}")).present().or(currency.present()))
}

pub fn mark_of(expr: &Expr) -> Option<MoneyMark<'_>> {
    let Expr::Case { operand: None, conditions, else_result: None, .. } = without_parentheses(expr) else {
        return None;
    };
    let [when] = &conditions[..] else { return None };
    let Expr::BinaryOp { left, op: BinaryOperator::Or, right } = without_parentheses(&when.condition) else {
        return None;
    };
    let Expr::Value(tag) = tested(left)? else { return None };
    let Value::SingleQuotedString(tag) = &tag.value else { return None };
    Some(MoneyMark { value: &when.result, currency: tested(right)?, power: tag.strip_prefix(MARK)?.parse().ok()? })
}

fn tested(expr: &Expr) -> Option<&Expr> {
    if let Expr::IsNotNull(value) = without_parentheses(expr) { Some(without_parentheses(value)) } else { None }
}

/// The currency of the first mark in it.
pub fn currency_in(expr: &mut Expr) -> Option<Expr> {
    match mark_of(expr) {
        Some(mark) => Some(mark.currency.clone()),
        None => children(expr).into_iter().find_map(currency_in),
    }
}

/// The value that the condition allows only one constant for.
pub fn fixed_by(condition: &Expr) -> Option<&Expr> {
    let is_constant = |expr: &Expr| !has_part(&mut expr.clone(), &mut |part| matches!(part, Expr::Identifier(_)));
    match without_parentheses(condition) {
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_constant(right) => Some(left),
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } if is_constant(left) => Some(right),
        Expr::InList { expr, list, negated: false } if matches!(&list[..], [one] if is_constant(one)) => Some(expr),
        _ => None,
    }
}

impl MoneyUnit {
    /// `currency`: the column with it, if there is one.
    pub fn of_tree(expr: &mut Expr, currency: Option<&Expr>) -> Self {
        if let Some(mark) = mark_of(expr) {
            return Self::Money(mark.power);
        }
        if currency == Some(without_parentheses(expr)) {
            return Self::Currency;
        }
        let parts: Vec<_> = children(expr).into_iter().map(|part| Self::of_tree(part, currency)).collect();
        Self::of(expr, &parts)
    }

    /// `parts`: those of its `children`.
    pub fn of(expr: &Expr, parts: &[Self]) -> Self {
        use BinaryOperator::{And, Divide, Minus, Modulo, Multiply, MyIntegerDivide, Plus, StringConcat};
        let chosen = Self::chosen_by_currency(expr, parts);
        match (expr, parts) {
            // The query says itself what each currency is worth.
            _ if chosen.iter().any(|it| it.is_money()) => Self::Plain,
            (Expr::Nested(_), [inner]) => *inner,
            _ if parts.contains(&Self::Currency) && fixed_by(expr).is_some() => Self::ChoosesCurrency,
            (Expr::BinaryOp { op: And, .. }, _) if parts.contains(&Self::ChoosesCurrency) => Self::ChoosesCurrency,
            (Expr::BinaryOp { op: Multiply | Divide, .. }, [Self::Money(_), Self::Rate])
            | (Expr::BinaryOp { op: Multiply, .. }, [Self::Rate, Self::Money(_)]) => Self::Plain,
            (Expr::BinaryOp { op: op @ (Multiply | Divide | MyIntegerDivide), .. }, [left, right])
                if left.is_money() || right.is_money() =>
            {
                let power = if *op == Multiply { left.power() + right.power() } else { left.power() - right.power() };
                if power == 0 { Self::Plain } else { Self::Money(power.clamp(-HIGHEST_POWER, HIGHEST_POWER)) }
            }
            (Expr::BinaryOp { op, .. }, _)
                if !matches!(op, Plus | Minus | Multiply | Divide | Modulo | StringConcat) =>
            {
                Self::Plain
            }
            (Expr::Between { .. } | Expr::InList { .. } | Expr::IsNull(_) | Expr::IsNotNull(_), _)
            | (Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..), _) => Self::Plain,
            _ => {
                let of_rates = !chosen.is_empty() || parts.contains(&Self::Rate);
                let money = parts.iter().copied().filter(|it| it.is_money()).reduce(Self::or);
                money.unwrap_or(if of_rates { Self::Rate } else { Self::Plain })
            }
        }
    }

    /// The results of a `case` or an `if` that are each for one currency.
    fn chosen_by_currency(expr: &Expr, parts: &[Self]) -> Vec<Self> {
        let branches = match expr {
            Expr::Case { conditions, .. } => conditions.len(),
            Expr::Function(call) => function_name(call).is_some_and(|name| written_name(&name) == "if").into(),
            _ => 0,
        };
        let is_over_currency =
            matches!(expr, Expr::Case { operand: Some(_), .. }) && parts.get(2 * branches) == Some(&Self::Currency);
        let chosen =
            parts.chunks_exact(2).take(branches).filter(|it| is_over_currency || it[0] == Self::ChoosesCurrency);
        chosen.map(|it| it[1]).collect()
    }

    pub fn is_money(self) -> bool {
        matches!(self, Self::Money(_))
    }

    fn power(self) -> i32 {
        if let Self::Money(power) = self { power } else { 0 }
    }

    /// Of a value that may be either.
    pub fn or(self, other: Self) -> Self {
        if other.power().abs() > self.power().abs() { other } else { self }
    }
}
