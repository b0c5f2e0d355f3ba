//! A measure as JSON: its label, and how its values are shown. Pure.
//!
//! Invariant: it names no table, so any caller who may use the measure may see it.

use holdfast_model::label::Label;
use holdfast_model::measure::{Better, MeasureFormat};
use serde::Serialize;
use utoipa::ToSchema;

use super::Measure;

/// How a measure is shown.
#[derive(Debug, Clone, Hash, Serialize, ToSchema)]
pub struct MeasureDocument {
    pub name: String,
    pub label: String,
    pub description: Option<String>,
    /// money, number or percent, where 0.12 is 12 %.
    pub format: &'static str,
    pub unit: Option<String>,
    /// After the point. Null: as is usual for the currency.
    pub digits: Option<u8>,
    /// more, less or neither.
    pub better: &'static str,
    /// Whether `/api/v1/why` can explain its changes.
    pub explains: bool,
    /// It is a value at the end of a span or window, such as a stock, and no total of it.
    pub level: bool,
    /// Whether `/api/v1/measures/rows` gives this token the rows behind it.
    pub has_rows: bool,
}

impl MeasureDocument {
    /// Of an aggregate that cannot be computed.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            label: Label::or_name(None, name, ""),
            description: None,
            format: "number",
            unit: None,
            digits: None,
            better: "neither",
            explains: false,
            level: false,
            has_rows: false,
        }
    }

    pub fn of(measure: &Measure, language: &str, explains: bool) -> Self {
        let pick = |label: &Option<Label>| label.as_ref().and_then(|it| it.pick(language)).map(str::to_owned);
        let (format, digits) = match measure.format {
            MeasureFormat::Money => ("money", None),
            MeasureFormat::Percent => ("percent", Some(1)),
            MeasureFormat::Number => ("number", Some(if measure.formula.is_whole_number() { 0 } else { 2 })),
        };
        Self {
            name: measure.name.clone(),
            label: measure.label(language),
            description: pick(&measure.config.description),
            format,
            unit: pick(&measure.config.unit),
            digits: measure.config.digits.or(digits),
            // Nothing says whether a metric counts sales or delays.
            better: match measure.config.better {
                None if !measure.is_defined() => "neither",
                None | Some(Better::More) => "more",
                Some(Better::Less) => "less",
                Some(Better::Neither) => "neither",
            },
            explains,
            level: measure.formula.has_level(),
            has_rows: false,
        }
    }
}
