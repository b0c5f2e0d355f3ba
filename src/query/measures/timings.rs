//! The functions that say when a measure's rows count, such as `rolling(sales, 28)` and `new(buyers)`. Pure.
//!
//! Invariant: each changes all parts of its argument alike, so a ratio stays the ratio of the changed parts.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::suggestions::advice;
use sqlparser::ast::{self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Value};

use super::formula::{Arithmetic, Formula};
use super::levels::{MeasureLevel, RunningUnit};
use super::null_visibility;
use super::part::{Part, PartFunction};
use super::source::{MeasureSource, place_of};
use crate::sql::builder::{column, number};

const MOST_ROLLING_DAYS: usize = 366;

#[derive(Debug, Clone)]
pub enum Timing {
    Level(MeasureLevel),
    /// By this column, or else by what is counted distinctly.
    New(Option<String>),
    Returning(Option<String>),
}

/// Those of a call that has no other clause.
pub fn plain_arguments(call: &ast::Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let is_plain = list.duplicate_treatment.is_none() && list.clauses.is_empty() && call.over.is_none();
    let plain = |argument| match argument {
        &FunctionArg::Unnamed(FunctionArgExpr::Expr(ref argument)) => Some(argument),
        _ => None,
    };
    list.args.iter().map(plain).collect::<Option<_>>().filter(|_| is_plain)
}

impl Timing {
    /// With the measure that it is about. `None`: it is another function.
    pub fn recognise<'a>(name: &str, call: &'a ast::Function) -> Result<Option<(Self, &'a Expr)>, String> {
        let form = match name {
            "balance" | "latest" | "current" => format!("{name}(MEASURE)"),
            "rolling" => format!("rolling(MEASURE, DAYS), with 1 to {MOST_ROLLING_DAYS} days"),
            "running" => "running(MEASURE, 'month'), or with 'quarter' or 'year'".to_owned(),
            "open" => "open(MEASURE, COLUMN), where the column says when a row is closed".to_owned(),
            "new" | "returning" => format!("{name}(MEASURE) for a distinct count, or {name}(MEASURE, COLUMN)"),
            _ => return Ok(None),
        };
        let arguments = plain_arguments(call).filter(|_| call.filter.is_none() && call.within_group.is_empty());
        let found = arguments.and_then(|all| Some((Self::of(name, all.get(1..)?)?, *all.first()?)));
        found.map(Some).ok_or_else(|| format!("write {form}"))
    }

    fn of(name: &str, details: &[&Expr]) -> Option<Self> {
        let named = match details {
            [] => None,
            [Expr::Identifier(name)] => Some(name.value.clone()),
            [days] if name == "rolling" => {
                let days = null_visibility::number(days).filter(|days| (1..=MOST_ROLLING_DAYS).contains(days))?;
                return Some(Self::Level(MeasureLevel::Rolling(days as u16)));
            }
            [Expr::Value(ast::ValueWithSpan { value: Value::SingleQuotedString(unit), .. })] if name == "running" => {
                return RunningUnit::ALL
                    .into_iter()
                    .find(|it| it.as_str() == unit)
                    .map(MeasureLevel::Running)
                    .map(Self::Level);
            }
            _ => return None,
        };
        match (name, named) {
            ("balance", None) => Some(Self::Level(MeasureLevel::Balance)),
            ("latest", None) => Some(Self::Level(MeasureLevel::Latest)),
            ("current", None) => Some(Self::Level(MeasureLevel::Current)),
            ("open", Some(until)) => Some(Self::Level(MeasureLevel::Open(until))),
            ("new", who) => Some(Self::New(who)),
            ("returning", who) => Some(Self::Returning(who)),
            _ => None,
        }
    }

    pub fn apply(&self, formula: &Formula) -> Result<Formula, String> {
        match self {
            Self::Level(level) => formula.with_parts(&|part| at_level(part, level).map(Arc::new)),
            Self::New(who) => formula.with_parts(&|part| of_first_rows(part, who.as_deref()).map(Arc::new)),
            // Nobody is both, so the two add up to all.
            Self::Returning(who) => formula.with_terms(&|part| {
                let all = Formula::Part(part.clone());
                if !all.is_linear() {
                    return Err("returning(…) is for sums, counts and their ratios".to_owned());
                }
                Ok(all.binary(Arithmetic::Subtract, Formula::Part(Arc::new(of_first_rows(part, who.as_deref())?))))
            }),
        }
    }
}

/// A metric's windows have neither a row's other columns, nor its exact time.
fn of_rows(part: &Part) -> Result<&Part, String> {
    match &part.over_rows {
        Some(rows) => Ok(rows),
        None if part.source.is_metric => Err(format!("this needs rows, and '{}' has only windows", part.source.name)),
        None => Ok(part),
    }
}

fn column_of(source: &MeasureSource, name: &str) -> Result<(String, DataType), String> {
    let field = place_of(name, &source.schema).map(|place| source.schema.field(place)).ok_or_else(|| {
        let known = source.schema.fields().iter().map(|field| field.name().as_str());
        format!("'{}' has no column '{name}'{}", source.name, advice(name, known))
    })?;
    Ok((field.name().clone(), field.data_type().clone()))
}

pub fn at_level(part: &Part, level: &MeasureLevel) -> Result<Part, String> {
    let (part, level) = match (level, &part.level) {
        (MeasureLevel::Current, Some(MeasureLevel::Current)) => return Ok(part.clone()),
        (_, Some(_)) if part.source.time.is_some() => return Err("a level cannot be made of another level".into()),
        (MeasureLevel::Current, _) if part.first_by.is_some() => {
            return Err("new(…) is about times, which current(…) ignores".into());
        }
        (MeasureLevel::Current, _) => (part, MeasureLevel::Current),
        _ if part.source.time.is_none() => {
            return Err(format!("'{}' has no time, so only its current value is known", part.source.name));
        }
        (MeasureLevel::Open(until), _) => match column_of(&of_rows(part)?.source, until)? {
            (until, DataType::Timestamp(..) | DataType::Date32) => (of_rows(part)?, MeasureLevel::Open(until)),
            (until, _) => return Err(format!("'{until}' must be the time at which a row is closed")),
        },
        (level, _) if part.source.table_for(holdfast_model::window::WindowKind::Day, true).is_none() => {
            (of_rows(part)?, level.clone())
        }
        (level, _) => (part, level.clone()),
    };
    let over_rows = part.over_rows.as_ref().map(|rows| at_level(rows, &level).map(Arc::new)).transpose()?;
    let mut changed = Part { level: Some(level), over_rows, ..part.clone() };
    // Its rows are combined in two steps, and a count of counts would be wrong.
    if changed.function == PartFunction::Count {
        changed.function = PartFunction::Sum;
        changed.argument = number(1).only_if(changed.argument.present());
    }
    Ok(changed)
}

fn of_first_rows(part: &Part, who: Option<&str>) -> Result<Part, String> {
    let part = of_rows(part)?;
    if part.looks_back() {
        return Err("new(…) and returning(…) take a plain measure with a time; put levels around them".into());
    }
    let who = match who {
        Some(name) => column(&column_of(&part.source, name)?.0),
        None if part.function == PartFunction::CountDistinct => part.argument.clone(),
        None => return Err("say who is new by a second argument, as in new(sales, buyer_id)".into()),
    };
    Ok(Part { first_by: Some(who), ..part.clone() })
}
