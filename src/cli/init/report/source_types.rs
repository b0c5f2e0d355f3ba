//! Finds where a database treats a column by its own type or collation, while holdfast has only a text or a double. Pure.
//!
//! Invariant: of the differences that it knows, the usual ones are refused and the rare ones named. `padding` has the rules of `char(n)`.

use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{BinaryOperator, DataType, Expr, Value};

use super::kinds::{MOST_ALIASES, ReportScope, ValueKind};
use super::operands::{arguments_of, compared, equated, ordered, window_order};
use super::syntax::{as_call, as_column, as_number, as_text, as_value, bare, is_constant};
use crate::init::survey::SourceType;

const OF_NUMBERS: [&str; 7] = ["sum", "avg", "abs", "round", "truncate", "mod", "sign"];

pub struct SourceTypes<'a> {
    pub scope: &'a ReportScope<'a>,
    pub server: SourceKind,
}

/// Does it consist of parts with these lengths, and without capitals?
fn has_form(text: &str, separator: char, lengths: &[usize]) -> bool {
    text.split(separator).map(str::len).eq(lengths.iter().copied()) && !text.contains(char::is_uppercase)
}

impl SourceTypes<'_> {
    fn first_of<'e>(&self, operands: &[&'e Expr], wanted: SourceType) -> Option<&'e Expr> {
        operands.iter().copied().find(|operand| self.scope.source_type(operand) == Some(wanted))
    }

    /// Why holdfast would compute something else.
    pub fn refusal(&self, expr: &Expr) -> Option<String> {
        if let Some(column) = self.first_of(&ordered(expr), SourceType::Printed) {
            return Some(format!(
                "{expr} goes by the order of {column}, of which holdfast has only the text. Compare a number \
                 or a timestamp in its place"
            ));
        }
        let by_place = match self.server {
            SourceKind::Postgres => ordered(expr),
            _ => [self.taken_as_numbers(expr), window_order(expr)].concat(),
        };
        self.enum_refusal(&by_place).or_else(|| self.misspelled_constant(expr)).or_else(|| greedy_binary(expr))
    }

    /// `operands`: the database would take an enum among them for the place of its label.
    pub fn enum_refusal(&self, operands: &[&Expr]) -> Option<String> {
        let column = self.first_of(operands, SourceType::Enum)?;
        Some(format!(
            "{column} is an enum, and holdfast has its labels, but not their numbers or order. Name its labels, \
             with =, in (…) or case"
        ))
    }

    /// By MySQL, whose conditions are numbers, too.
    fn taken_as_numbers<'e>(&self, expr: &'e Expr) -> Vec<&'e Expr> {
        let is_number = |operand: &&Expr| {
            self.scope.kind(operand).is_some_and(ValueKind::is_number)
                || matches!(as_value(operand), Some(Value::Boolean(_)))
        };
        let compared = compared(expr);
        match expr {
            _ if compared.iter().any(is_number) => compared,
            _ if !compared.is_empty() => Vec::new(),
            Expr::BinaryOp { left, op, right } if *op != BinaryOperator::StringConcat => vec![left, right],
            Expr::Cast { expr, data_type, .. } if ValueKind::of_type(data_type).is_some_and(ValueKind::is_number) => {
                vec![expr]
            }
            Expr::UnaryOp { expr, .. } | Expr::Floor { expr, .. } | Expr::Ceil { expr, .. } => vec![expr],
            Expr::IsTrue(expr) | Expr::IsNotTrue(expr) | Expr::IsFalse(expr) | Expr::IsNotFalse(expr) => vec![expr],
            Expr::Case { conditions, .. } => conditions.iter().map(|when| &when.condition).collect(),
            _ => arguments_of(expr, &["if"]).into_iter().take(1).chain(arguments_of(expr, &OF_NUMBERS)).collect(),
        }
    }

    fn misspelled_constant(&self, expr: &Expr) -> Option<String> {
        let operands = compared(expr);
        let misspelled = |source_type, separator, lengths: &[usize]| {
            self.first_of(&operands, source_type)?;
            let is_printed = |it: &Expr| as_text(it).is_some_and(|text| has_form(text, separator, lengths));
            let is_null = |it: &Expr| as_value(it) == Some(&Value::Null);
            operands.iter().find(|it| is_constant(it) && !is_null(it) && !is_printed(it))
        };
        let uuid = misspelled(SourceType::Uuid, '-', &[8, 4, 4, 4, 12])
            .map(|it| format!("write the uuid {it} as the database prints it: in lower case, with its four hyphens"));
        let is_short = |it: &&&Expr| as_number(it).or(as_text(it)).is_some_and(|digits| digits.len() < 4);
        let year = self.first_of(&operands, SourceType::Year).and(operands.iter().find(is_short));
        uuid.or(year.map(|it| format!("write the year {it} with four digits"))).or_else(|| {
            let time = misspelled(SourceType::TimeOfDay, ':', &[2, 2, 2])?;
            Some(format!("write the time {time} as the database prints it, like '09:30:00'"))
        })
    }

    /// Names a column that the database computes with in fewer digits.
    pub fn float_remark(&self, expr: &Expr) -> Option<String> {
        let (_, name) = as_column(expr).filter(|_| self.scope.source_type(expr) == Some(SourceType::Real))?;
        let way_out = if self.server == SourceKind::Postgres { "; cast it to numeric" } else { "" };
        Some(format!("'{}' is a float with 6 digits. holdfast uses doubles, so sums may differ{way_out}", name.value))
    }

    /// What else the user must know of it.
    pub fn remark(&self, expr: &Expr) -> Option<String> {
        if let Some((_, name)) = as_column(expr) {
            let difference = match self.scope.source_type(expr)? {
                SourceType::Caseless => "a citext. holdfast tells upper from lower case in it, unless you use lower(…)",
                SourceType::FixedDouble => {
                    "a double with fixed digits. The database compares only those, and holdfast all"
                }
                SourceType::ZeroFilled => "a zerofill. holdfast makes texts of it without the leading zeros",
                _ => return None,
            };
            return Some(format!("'{}' is {difference}", name.value));
        }
        if let Some(column) = self.first_of(&equated(expr), SourceType::Printed) {
            return Some(format!("{expr} compares {column} as the text that the database prints, not by its value"));
        }
        if self.server != SourceKind::Postgres {
            return self.uncollated_remark(expr);
        }
        if matches!(expr, Expr::ILike { .. }) || !arguments_of(expr, &["lower", "upper"]).is_empty() {
            return Some(
                "lower, upper and ilike know the case of all letters here. A database with the locale C knows only A to Z"
                    .into(),
            );
        }
        let is_collated = |operand: &&Expr| {
            !is_constant(operand)
                && self.scope.kind(operand) == Some(ValueKind::Text)
                && !matches!(self.scope.source_type(operand), Some(SourceType::Uuid | SourceType::TimeOfDay))
        };
        let text = ordered(expr).into_iter().find(is_collated)?;
        Some(format!("{expr} orders {text} by its bytes, so 'Z' comes before 'a'. The database goes by its collation"))
    }

    /// In MySQL, a text that comes from no column has the connection's collation.
    fn uncollated_remark(&self, expr: &Expr) -> Option<String> {
        let operands = match expr {
            Expr::Like { expr, pattern, .. } => vec![&**expr, pattern],
            _ => compared(expr),
        };
        let has_letters = |operand: &&Expr| as_text(operand).is_some_and(|text| text.contains(char::is_alphabetic));
        let are_made = operands.iter().all(|operand| self.is_made_text(operand, MOST_ALIASES));
        (are_made && operands.iter().any(has_letters))
            .then(|| format!("{expr} tells upper from lower case here, and not in the database; spell its texts alike"))
    }

    /// `aliases`: so many more may be followed.
    fn is_made_text(&self, expr: &Expr, aliases: usize) -> bool {
        let is_made = |part: &Expr| self.is_made_text(part, aliases);
        match bare(expr) {
            Expr::Value(_) => true,
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                self.scope.aliased(expr, aliases).into_iter().any(|value| self.is_made_text(value, aliases - 1))
            }
            Expr::Case { conditions, else_result, .. } => {
                conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).all(is_made)
            }
            _ => as_call(expr).is_some_and(|call| match (call.name.as_str(), &call.arguments[..]) {
                ("dayname" | "monthname" | "date_format", _) => true,
                ("if" | "elt", [_, parts @ ..]) | ("coalesce" | "ifnull" | "concat" | "lower" | "upper", parts) => {
                    parts.iter().copied().all(is_made)
                }
                _ => false,
            }),
        }
    }
}

/// The parser takes all that follows MySQL's word `binary` for its operand.
fn greedy_binary(expr: &Expr) -> Option<String> {
    let Expr::Cast { expr: operand, data_type: DataType::Binary(_), .. } = expr else { return None };
    (as_column(operand).is_none() && as_call(operand).is_none())
        .then(|| format!("in place of `binary {operand}`, cast the column: cast(COLUMN as binary) = 'text'"))
}
