//! Finds the quotients of a report that its database rounds where holdfast does not, if that may change a result. Pure.
//!
//! Invariant: it names no quotient of doubles, which both sides round alike.

use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{BinaryOperator, DataType, ExactNumberInfo, Expr};

use super::formula::{CENT_DIGITS, has_aggregate};
use super::kinds::{MOST_ALIASES, ReportScope, ValueKind};
use super::operands::arguments_of;
use super::syntax::{as_call, as_column, as_number, bare};

/// MySQL gives a quotient four more digits than its dividend has.
const MYSQL_QUOTIENT_DIGITS: i64 = 4;
const MYSQL_QUOTIENT_SCALE: f64 = 10_000.0;
/// A change in the last digit of their first argument may change their value by a whole step.
const STEPS: [&str; 7] = ["floor", "ceil", "ceiling", "round", "trunc", "truncate", "mod"];

pub struct RoundedQuotients<'a> {
    pub scope: &'a ReportScope<'a>,
    pub server: SourceKind,
    /// The last value that was `coarsely_rounded`.
    pub rounded: Option<&'a Expr>,
}

/// The quotients that a value is made of.
#[derive(Default)]
struct QuotientUse<'e> {
    /// The value is this one, give or take exact numbers. So it is on a step only if the quotient is exact.
    plain: Option<&'e Expr>,
    /// Its rounding may put the value on the other side of a step.
    computed_with: Option<&'e Expr>,
}

impl QuotientUse<'_> {
    fn or(self, other: Self) -> Self {
        Self { plain: self.plain.or(other.plain), computed_with: self.computed_with.or(other.computed_with) }
    }

    fn computed_with(self) -> Self {
        Self { plain: None, computed_with: self.computed_with.or(self.plain) }
    }
}

/// Is it a constant by which each decimal can be divided without a remainder, as by 100 or 1.25?
fn divides_evenly(expr: &Expr) -> bool {
    let digits = as_number(expr).and_then(|digits| digits.replace('.', "").parse::<u128>().ok());
    digits.is_some_and(|digits| 10_u128.pow(u128::MAX.ilog10()).is_multiple_of(digits))
}

/// The operands that it rounds or compares.
fn stepped(expr: &Expr) -> Vec<&Expr> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, Modulo, MyIntegerDivide, NotEq};
    match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq | Modulo | MyIntegerDivide, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right) => vec![left, right],
        Expr::Between { expr, low, high, .. } => vec![expr, low, high],
        Expr::Floor { expr, .. } | Expr::Ceil { expr, .. } | Expr::InList { expr, .. } => vec![expr],
        Expr::Cast { data_type: DataType::Numeric(ExactNumberInfo::None), .. } => Vec::new(),
        Expr::Cast { expr, data_type, .. } if ValueKind::of_type(data_type).is_some_and(ValueKind::is_fixed_point) => {
            vec![expr]
        }
        _ => arguments_of(expr, &STEPS),
    }
}

/// The digits that it rounds to, if it is a call of `round`.
fn rounded_digits(expr: &Expr) -> Option<i64> {
    let call = as_call(expr).filter(|call| call.name == "round")?;
    call.arguments.get(1).map_or(Some(0), |digits| as_number(digits)?.parse().ok())
}

/// A measure leaves that to whoever shows the value.
pub fn rounds_total_to_cents(expr: &Expr) -> bool {
    has_aggregate(expr) && rounded_digits(expr).is_some_and(|digits| digits >= CENT_DIGITS)
}

/// What it rounds to no more digits than each of MySQL's quotients has.
pub fn coarsely_rounded(expr: &Expr) -> Option<&Expr> {
    rounded_digits(expr).filter(|digits| *digits <= MYSQL_QUOTIENT_DIGITS)?;
    arguments_of(expr, &["round"]).into_iter().next().map(bare)
}

impl<'a> RoundedQuotients<'a> {
    /// What the user must know of this part of the report.
    pub fn remark(&self, expr: &Expr) -> Option<String> {
        if self.is_rounded_in_each_row(expr) && self.rounded != Some(bare(expr)) {
            return Some(format!(
                "{expr} keeps 16 digits after the point. The database may round it in each row, and then its sums \
                 differ, unless it is within round(…, 4)"
            ));
        }
        if let Some(quotient) = self.selected_by_subquery(expr) {
            return Some(format!(
                "the database rounds {quotient} when its subquery gives it, and holdfast keeps 16 digits; write round(…, 4) around it"
            ));
        }
        let quotient = stepped(expr).into_iter().find_map(|operand| self.deciding(expr, operand))?;
        Some(format!(
            "{expr} may differ, since the database rounds {quotient} before it goes on; divide last, or round the \
             quotient yourself"
        ))
    }

    /// The quotient in an operand whose rounding may change what the step gives.
    fn deciding<'e>(&self, step: &Expr, operand: &'e Expr) -> Option<&'e Expr>
    where
        'a: 'e,
    {
        let used = self.used_in(operand, MOST_ALIASES);
        // MySQL's have so few digits that they also reach a step by themselves, and matter for cents.
        let is_short = self.server != SourceKind::Postgres;
        match rounds_total_to_cents(step) {
            true => used.computed_with.filter(|quotient| is_short && has_aggregate(quotient)),
            false => used.computed_with.or(used.plain.filter(|_| is_short && coarsely_rounded(step).is_none())),
        }
    }

    /// MySQL stores a subquery's values with the digits that their types have.
    fn selected_by_subquery<'e>(&self, name: &'e Expr) -> Option<&'e Expr>
    where
        'a: 'e,
    {
        as_column(name).filter(|_| self.server != SourceKind::Postgres)?;
        let used = self.used_in(name, MOST_ALIASES);
        used.plain.or(used.computed_with)
    }

    /// MySQL's sum of quotients depends on how the server happens to group them.
    fn is_rounded_in_each_row(&self, expr: &Expr) -> bool {
        let Expr::BinaryOp { op: BinaryOperator::Divide, right, .. } = expr else { return false };
        let fits = as_number(right)
            .and_then(|digits| digits.parse::<f64>().ok())
            .is_some_and(|divisor| (MYSQL_QUOTIENT_SCALE / divisor).fract() == 0.0);
        self.server != SourceKind::Postgres && !fits && !has_aggregate(expr) && self.is_decimal(expr)
    }

    fn is_decimal(&self, quotient: &Expr) -> bool {
        match self.scope.kind(quotient) {
            Some(ValueKind::Double) => false,
            Some(kind) if kind.is_whole() => self.server != SourceKind::Postgres,
            _ => true,
        }
    }

    /// `aliases`: so many more may be followed.
    fn used_in<'e>(&self, expr: &'e Expr, aliases: usize) -> QuotientUse<'e>
    where
        'a: 'e,
    {
        use BinaryOperator::{Divide, Minus, Multiply, Plus};
        let of = |part: &'e Expr| self.used_in(part, aliases);
        let of_any = |parts: Vec<&'e Expr>| parts.into_iter().map(of).fold(QuotientUse::default(), QuotientUse::or);
        match bare(expr) {
            // It is looked at by itself.
            step if !stepped(step).is_empty() => QuotientUse::default(),
            Expr::BinaryOp { left, op: Multiply | Divide, right } if divides_evenly(right) => of(left),
            Expr::BinaryOp { left, op: Multiply, right } if divides_evenly(left) => of(right),
            Expr::BinaryOp { left, op: Multiply, right } => of(left).or(of(right)).computed_with(),
            Expr::BinaryOp { left, op: Divide, right } => QuotientUse {
                plain: self.is_decimal(expr).then_some(bare(expr)),
                ..of(left).or(of(right)).computed_with()
            },
            Expr::BinaryOp { left, op: Plus | Minus, right } => match [of(left), of(right)] {
                [one, other] if one.plain.is_some() && other.plain.is_some() => one.or(other).computed_with(),
                [one, other] => one.or(other),
            },
            Expr::UnaryOp { expr, .. } | Expr::Cast { expr, .. } => of(expr),
            Expr::Case { conditions, else_result, .. } => {
                of_any(conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect())
            }
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                let meant = self.scope.aliased(expr, aliases).into_iter();
                meant.map(|value| self.used_in(value, aliases - 1)).fold(QuotientUse::default(), QuotientUse::or)
            }
            _ => match as_call(expr) {
                Some(call) if call.name == "avg" => {
                    let plain = self.is_decimal(expr).then_some(bare(expr));
                    QuotientUse { plain, ..of_any(call.arguments).computed_with() }
                }
                Some(call) if call.name == "sum" => of_any(call.arguments).computed_with(),
                Some(call) if call.name != "count" => of_any(call.arguments),
                _ => QuotientUse::default(),
            },
        }
    }
}
