//! `[measure]` and `[dimension]` as people define them. Pure.
//!
//! Invariant: formulas and names are only text here. The query role checks them against the tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sqlparser::tokenizer::Token;

use super::expr::tokenize;
use super::label::Label;

/// Those that nodes of cluster version 5 do not know in a measure.
const FUNCTIONS_OF_VERSION_6: [&str; 11] = [
    "balance",
    "current",
    "latest",
    "median",
    "new",
    "open",
    "percentile_cont",
    "percentile_disc",
    "returning",
    "rolling",
    "running",
];

/// A number that can be computed for any span and group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MeasureConfig {
    /// Arithmetic over other measures, and over aggregates of `from`.
    pub value: String,
    /// A metric, a view or a table. `metric.NAME` and `table.NAME` tell apart two of one name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The column of a view that decides a row's day, if it has several times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<Label>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<Label>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<MeasureFormat>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<Label>,
    /// Shown after the point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digits: Option<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub better: Option<Better>,
    /// The amounts of `from` are all in this currency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub currency: Option<String>,
}

impl MeasureConfig {
    pub fn needs_version_6(&self) -> bool {
        let tokens = tokenize(&self.value).unwrap_or_default().into_iter().map(|it| it.token);
        let tokens: Vec<_> = tokens.filter(|token| !matches!(token, Token::Whitespace(_))).collect();
        let is_new_call = |pair: &[Token]| {
            matches!(pair, [Token::Word(word), Token::LParen]
            if FUNCTIONS_OF_VERSION_6.iter().any(|name| name.eq_ignore_ascii_case(&word.value)))
        };
        self.from.as_ref().is_some_and(|from| from.contains('.')) || tokens.windows(2).any(is_new_call)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MeasureFormat {
    Money,
    Number,
    /// 0.12 is 12 %.
    Percent,
}

/// Which change is good news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    More,
    Less,
    Neither,
}

/// How the columns of one name are shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DimensionConfig {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<Label>,
    /// `TABLE.COLUMN`: its values are keys of that table, and the column has their names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, Label>,
}
