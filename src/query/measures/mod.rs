//! Measures: numbers that know how they are computed for any span and group, and how they are shown. Pure.
//!
//! ```text
//! [measure] ─▶ definition ─▶ formula over parts of sources ─▶ select ─▶ syntax tree ─▶ the planners
//!                                    a request, or a tile ───┤
//!                            measure(x) in a query: expansion ╯
//! ```
//!
//! Invariant: a measure is computed only by the trees of `select`, so requests and queries agree. No ratio, average, level or distinct count
//! is summed, and no two currencies are added.

mod adaptation;
mod aggregate;
mod ambiguity;
mod amounts;
pub mod branch;
mod column_kinds;
pub mod conversion;
pub mod counted_rows;
mod definition;
pub mod document;
pub mod expansion;
pub mod formula;
pub mod levels;
pub mod listing;
mod metric_texts;
mod named_rows;
pub mod null_visibility;
mod own_rates;
pub mod part;
mod query_names;
pub mod select;
pub mod source;
mod stored_money;
mod table_edits;
mod table_use;
mod timings;
mod unit_scales;
mod value_names;
mod value_rows;
mod view_columns;
mod view_currencies;
mod view_rows;
pub mod view_times;

use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::label::Label;
use holdfast_model::measure::{MeasureConfig, MeasureFormat};
use holdfast_model::window::WindowKind;
use holdfast_rpc::caller::Caller;

use crate::relational::view_schema;
use crate::sql::visible_tables;
use conversion::ExchangeRates;
use formula::Formula;
use part::{Part, PartMoney};
use source::{Dimension, MeasureSource, SourceClocks};

#[derive(Debug, Clone)]
pub struct Measure {
    /// `METRIC.AGGREGATE` for a metric's own.
    pub name: String,
    pub formula: Formula,
    pub format: MeasureFormat,
    pub currency: MeasureCurrency,
    pub config: MeasureConfig,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeasureCurrency {
    /// It has no money in it, or nothing says which.
    Unknown,
    One(String),
    /// It has a value for each value of this column.
    Apart(String),
}

/// What is wrong with a definition, and the path of its key in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionMistake {
    pub path: Vec<String>,
    pub reason: String,
}

impl DefinitionMistake {
    pub fn at(path: &[&str], reason: impl Into<String>) -> Self {
        Self { path: path.iter().map(|key| (*key).to_owned()).collect(), reason: reason.into() }
    }
}

/// The defined measures, then the metrics' aggregates.
#[derive(Debug, Default)]
pub struct Measures {
    all: Vec<Arc<Measure>>,
    /// Aggregates that are no measure, and why.
    refused: Vec<(String, String)>,
    pub rates: Option<ExchangeRates>,
}

/// Adds the views that measures need, and plans each that is defined.
pub fn add_to(catalog: &mut Catalog) -> Result<Measures, DefinitionMistake> {
    let all = Measures::new(catalog)?;
    for view in conversion::views(&all) {
        view_schema(&view, catalog).map_err(|error| {
            DefinitionMistake::at(&["money", "rates"], format!("the rates cannot be joined: {error}"))
        })?;
        catalog.add_converting_view(view);
    }
    for measure in all.all().iter().filter(|it| it.is_defined()) {
        let name = &measure.name;
        let wrong = |reason| DefinitionMistake::at(&["measure", name, "value"], format!("measure '{name}': {reason}"));
        let grain = expansion::GRAINS.into_iter().find(|grain| measure.has_grain(*grain));
        let grain = grain.ok_or_else(|| wrong("weeks do not fit into months; give its metrics days".to_owned()))?;
        listing::data_type(measure, grain, catalog).map_err(|error| wrong(error.to_string()))?;
    }
    Ok(all)
}

impl Measures {
    pub fn new(catalog: &Catalog) -> Result<Self, DefinitionMistake> {
        definition::measures(catalog)
    }

    pub fn all(&self) -> &[Arc<Measure>] {
        &self.all
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Measure>> {
        self.all.iter().find(|measure| measure.name.eq_ignore_ascii_case(name))
    }

    /// Why an aggregate of this name is no measure.
    pub fn refusal(&self, name: &str) -> Option<&str> {
        self.refused.iter().find(|(refused, _)| refused.eq_ignore_ascii_case(name)).map(|(_, reason)| reason.as_str())
    }

    /// Of the definitions that can be read in two ways.
    pub fn ambiguities(&self, catalog: &Catalog) -> Vec<DefinitionMistake> {
        let of_measure = |measure: &Arc<Measure>| {
            let ambiguity = measure.formula.parts().into_iter().find_map(|part| part.ambiguity.as_ref())?;
            let reason = format!("measure '{}' is never exact: {ambiguity}", measure.name);
            let Some((metric, _)) = measure.name.split_once('.') else {
                return Some(DefinitionMistake::at(&["measure", &measure.name, "from"], reason));
            };
            let reason = format!("{reason}. Only a measure with from = \"{metric}\" can have keys");
            let place = catalog.metrics().iter().position(|it| *it.name == *metric)?;
            Some(DefinitionMistake::at(&["metric", &place.to_string(), "select"], reason))
        };
        self.all.iter().filter(|it| it.config.from.is_some() || !it.is_defined()).filter_map(of_measure).collect()
    }

    /// Those that the caller may use in SQL.
    pub fn readable_by(&self, caller: &Caller, catalog: &Catalog) -> Vec<Arc<Measure>> {
        if caller.sees_rows && caller.only.is_none() && !caller.has_list() {
            return self.all.clone();
        }
        // To ask about a view plans it.
        let mut asked: Vec<(&str, bool)> = Vec::new();
        let mut readable = Vec::new();
        for measure in &self.all {
            let mut is_readable = true;
            for name in measure.sources().into_iter().map(|source| source.read_as()) {
                let known = asked.iter().find(|(known, _)| *known == name).map(|(_, answer)| *answer);
                let answer = known.unwrap_or_else(|| visible_tables::find(name, catalog, caller).is_some());
                asked.extend(known.is_none().then_some((name, answer)));
                is_readable &= answer;
            }
            readable.extend(is_readable.then(|| measure.clone()));
        }
        readable
    }
}

impl Measure {
    /// In `[measure]`, and not a metric's own.
    pub fn is_defined(&self) -> bool {
        !self.name.contains('.')
    }

    /// Have they amounts in one currency, all by rates of their own? Then those may come from rows of any currencies.
    pub fn convert_themselves(measures: &[&Self]) -> bool {
        let parts = measures.iter().flat_map(|measure| measure.formula.parts());
        let is_fixed = |part: &&Arc<Part>| part.converts_itself || matches!(part.money, Some(PartMoney::In(_)));
        let fixed: Vec<_> = parts.filter(is_fixed).collect();
        !fixed.is_empty() && fixed.iter().all(|part| part.converts_itself)
    }

    pub fn is_ambiguous(&self) -> bool {
        self.formula.parts().iter().any(|part| part.ambiguity.is_some())
    }

    /// Each once.
    pub fn sources(&self) -> Vec<&Arc<MeasureSource>> {
        let mut sources = Vec::new();
        crate::quality::add_new(&mut sources, self.formula.parts().into_iter().map(|part| &part.source));
        sources
    }

    /// The columns that all its sources have.
    pub fn dimensions(&self) -> Vec<&Dimension> {
        source::shared_dimensions(&self.sources())
    }

    pub fn dimension(&self, name: &str) -> Option<&Dimension> {
        self.dimensions().into_iter().find(|dimension| dimension.name.eq_ignore_ascii_case(name))
    }

    /// Can it be computed for windows of this length?
    pub fn has_grain(&self, grain: WindowKind) -> bool {
        self.formula.parts().iter().all(|part| part.source.table_for(grain, part.needs_days()).is_some())
    }

    /// Must something say by whose clocks its days go? In SQL nothing does.
    pub fn needs_zone(&self) -> bool {
        self.formula.parts().iter().any(|part| {
            part.source.clocks == SourceClocks::InstantsOfOwn
                || part.source.clocks == SourceClocks::Own && part.level.is_some()
        })
    }

    pub fn apart_by(&self) -> Option<&str> {
        if let MeasureCurrency::Apart(column) = &self.currency { Some(column) } else { None }
    }

    pub fn sole_currency(&self) -> Option<String> {
        if let MeasureCurrency::One(code) = &self.currency { Some(code.clone()) } else { None }
    }

    pub fn label(&self, language: &str) -> String {
        Label::or_name(self.config.label.as_ref(), &self.name, language)
    }

    /// For `describe`, and for the comments of columns.
    pub fn meaning(&self) -> String {
        let description = self.config.description.as_ref().and_then(|it| it.pick("en"));
        let currency = match &self.currency {
            MeasureCurrency::One(code) if self.format == MeasureFormat::Money => format!(", in {code}"),
            MeasureCurrency::Apart(column) => format!(", for each {column}"),
            _ => String::new(),
        };
        let name = &self.name;
        let about = description.map(|text| format!(": {text}")).unwrap_or_default();
        format!("{}{currency}{about}; over several rows measure({name})", self.label("en"))
    }
}

#[cfg(test)]
mod tests;
