//! Writes PostgreSQL's JSON operators with holdfast's functions, which are MySQL's. Pure.
//!
//! Invariant: a JSON value is never compared as a text.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use super::kinds::ValueKind;
use super::syntax::{as_call, as_number, as_text, bare, binary, call, text};

/// A `@>` as a condition.
pub struct JsonContainment {
    pub condition: Expr,
    /// It is true, too, where the document has a wanted value in an array within an array, or a number that is the same double.
    pub may_find_more: bool,
}

fn key_step(key: &str) -> String {
    format!(".{}", serde_json::Value::from(key))
}

enum JsonStep<'a> {
    Key(&'a str),
    /// In an array.
    Place(i64),
    /// A place in an array, and a key in an object.
    Either(&'a str, i64),
}

impl<'a> JsonStep<'a> {
    fn in_path(step: &'a str) -> Self {
        step.parse().map_or(Self::Key(step), |place| Self::Either(step, place))
    }

    fn of_operator(step: &'a Expr) -> Option<Self> {
        match bare(step) {
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                Some(Self::Place(-as_number(expr)?.parse::<i64>().ok()?))
            }
            _ => as_text(step).map(Self::Key).or_else(|| as_number(step)?.parse().ok().map(Self::Place)),
        }
    }
}

/// A value, and the keys that lead on from it.
struct JsonPlace {
    document: Expr,
    keys: String,
}

impl JsonPlace {
    /// `None`: a step counts from an array's end, and is not to its last.
    fn new<'a>(document: &Expr, steps: impl IntoIterator<Item = JsonStep<'a>>) -> Option<Self> {
        let mut reached = Self { document: document.clone(), keys: String::new() };
        for step in steps {
            // MySQL takes any other value for an array with only that.
            let document = match step {
                JsonStep::Key(key) => {
                    reached.keys += &key_step(key);
                    continue;
                }
                JsonStep::Place(place) => {
                    call("if", [reached.is("OBJECT"), Expr::value(Value::Null), reached.element(place)?])
                }
                JsonStep::Either(key, place) => {
                    call("if", [reached.is("ARRAY"), reached.element(place)?, reached.value(&key_step(key))])
                }
            };
            reached = Self { document, keys: String::new() };
        }
        Some(reached)
    }

    fn value(&self, step: &str) -> Expr {
        value_at(&self.document, &format!("{}{step}", self.keys))
    }

    fn element(&self, place: i64) -> Option<Expr> {
        match place {
            0.. => Some(self.value(&format!("[{place}]"))),
            -1 => Some(self.value("[last]")),
            _ => None,
        }
    }

    fn is(&self, kind: &str) -> Expr {
        binary(call("json_type", [self.value("")]), BinaryOperator::Eq, text(kind))
    }

    /// `json_value` has none for an array or an object, and `json_unquote` has one for JSON's null.
    fn text(&self) -> Expr {
        let scalar = call("json_value", [self.document.clone(), text(&format!("${}", self.keys))]);
        call("coalesce", [scalar, call("nullif", [call("json_unquote", [self.value("")]), text("null")])])
    }
}

fn value_at(document: &Expr, steps: &str) -> Expr {
    call("json_extract", [document.clone(), text(&format!("${steps}"))])
}

/// `None`: it is no such operator or function, or its path is not a constant that holdfast knows.
pub fn extraction(expr: &Expr) -> Option<Expr> {
    use BinaryOperator::{Arrow, HashArrow, HashLongArrow, LongArrow};
    if let Expr::BinaryOp { left, op, right } = expr {
        let place = match op {
            Arrow | LongArrow => JsonPlace::new(left, [JsonStep::of_operator(right)?]),
            HashArrow | HashLongArrow => {
                let steps = as_text(right)?.strip_prefix('{')?.strip_suffix('}')?.split_terminator(',');
                JsonPlace::new(left, steps.map(|step| JsonStep::in_path(step.trim().trim_matches('"'))))
            }
            _ => None,
        }?;
        return Some(if matches!(op, Arrow | HashArrow) { place.value("") } else { place.text() });
    }
    let found = as_call(expr)?;
    let (document, steps) = found.arguments.split_first()?;
    let steps: Option<Vec<_>> = steps.iter().map(|step| as_text(step).map(JsonStep::in_path)).collect();
    match found.name.as_str() {
        "json_extract_path" | "jsonb_extract_path" => Some(JsonPlace::new(document, steps?)?.value("")),
        "json_extract_path_text" | "jsonb_extract_path_text" => Some(JsonPlace::new(document, steps?)?.text()),
        _ => None,
    }
}

/// Why holdfast would compute something else, or nothing.
pub fn refusal(expr: &Expr) -> Option<String> {
    use BinaryOperator::{Arrow, HashArrow, HashLongArrow, LongArrow, Question, QuestionAnd, QuestionPipe};
    match expr {
        Expr::BinaryOp { op: Arrow | LongArrow | HashArrow | HashLongArrow, .. } if extraction(expr).is_none() => {
            Some(format!("the path of {expr} must be a constant, and the only index from an array's end is -1"))
        }
        Expr::BinaryOp { left, op: op @ (Question | QuestionAnd | QuestionPipe), .. } => {
            Some(format!("holdfast lacks the operator {op}. For a key of an object, write {left} -> 'KEY' is not null"))
        }
        _ => compared_value(expr).map(|value| {
            format!(
                "{expr} compares the JSON value {value}. Take its text with ->> or #>>, and cast that if it is a number"
            )
        }),
    }
}

/// `json_contains` also looks into an array where a single value is wanted, and compares numbers as doubles. The condition rules out both.
pub fn containment(document: &Expr, wanted: &Expr) -> JsonContainment {
    let mut found =
        JsonContainment { condition: call("json_contains", [document.clone(), wanted.clone()]), may_find_more: true };
    let Some(object) = as_text(wanted).filter(|it| members(it).is_some()) else { return found };
    found.may_find_more = false;
    let mut rest = vec![(String::new(), object)];
    while let Some((steps, value)) = rest.pop() {
        let is_number = value.starts_with(|first: char| first == '-' || first.is_ascii_digit());
        if value.starts_with('[') || is_number && value.contains(['e', 'E']) {
            found.may_find_more = true;
            continue;
        }
        let other = if is_number {
            let digits = call("json_unquote", [value_at(document, &steps)]);
            call("regexp_like", [digits, text(&same_digits(value))])
        } else {
            binary(call("json_type", [value_at(document, &steps)]), BinaryOperator::NotEq, text("ARRAY"))
        };
        found.condition = binary(found.condition, BinaryOperator::And, other);
        rest.extend(members(value).into_iter().flatten().map(|(key, it)| (steps.clone() + &key_step(&key), it.get())));
    }
    found.condition = Expr::Nested(Box::new(found.condition));
    found
}

/// `None`: it is no object.
fn members(json: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json).ok()
}

/// A pattern for the spellings of a number. Its sign is left to `json_contains`, and so is an exponent, which no `jsonb` has.
fn same_digits(number: &str) -> String {
    let digits = number.trim_start_matches('-');
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    match fraction.trim_end_matches('0') {
        "" => format!("^-?({whole}([.]0+)?$|[0-9.]+[eE])"),
        fraction => format!("^-?({whole}[.]{fraction}0*$|[0-9.]+[eE])"),
    }
}

fn without_casts_to_text(expr: &Expr) -> &Expr {
    match bare(expr) {
        Expr::Cast { expr, data_type, .. } if ValueKind::of_type(data_type) == Some(ValueKind::Text) => {
            without_casts_to_text(expr)
        }
        other => other,
    }
}

/// The operand of a comparison that is a JSON value. PostgreSQL compares those by their types and numbers.
fn compared_value(expr: &Expr) -> Option<&Expr> {
    use BinaryOperator::{Arrow, Eq, Gt, GtEq, HashArrow, Lt, LtEq, NotEq};
    let operands = match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right) => vec![left, right],
        Expr::InList { expr, .. } | Expr::Between { expr, .. } | Expr::Case { operand: Some(expr), .. } => vec![expr],
        Expr::AnyOp { left, .. } | Expr::AllOp { left, .. } => vec![left],
        _ => return None,
    };
    operands.into_iter().map(|it| without_casts_to_text(it)).find(|it| {
        matches!(it, Expr::BinaryOp { op: Arrow | HashArrow, .. })
            || as_call(it).is_some_and(|call| ["json_extract_path", "jsonb_extract_path"].contains(&call.name.as_str()))
    })
}
