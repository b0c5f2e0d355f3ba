//! A `[[dashboard]]` as people define it, and all other definitions that say how numbers are shown. Pure.
//!
//! Invariant: nothing stored depends on them, and their names are only text here. The query role checks them against the tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::definition_set::{DescribedChange, changes_by_name};
use super::label::Label;
use super::measure::{DimensionConfig, MeasureConfig};
use super::money::Money;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DashboardConfig {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<Label>,
    /// Columns that may explain a change, beside the `by` of its tiles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub why: Vec<String>,
    pub tiles: Vec<TileConfig>,
}

/// It has one of the keys from `figures` to `rows`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TileConfig {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<MeasureNames>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breakdown: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranking: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub funnel: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cohorts: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<Vec<String>>,
    /// A heading for the tiles that follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub section: Option<Label>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u16>,
    /// A measure or a column, with `-` before it for the largest first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// Its own, such as `this_month`, whatever the dashboard shows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<Goal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<Label>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a measure's name, or a list of them")]
pub enum MeasureNames {
    One(String),
    Several(Vec<String>),
}

/// What a figure should reach in its span.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a number, or a measure's name")]
pub enum Goal {
    Amount(serde_json::Number),
    Measure(String),
}

impl MeasureNames {
    pub fn all(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}

impl TileConfig {
    /// `has_time`: has the table or view of this name?
    pub fn needs_version_6(&self, has_time: impl Fn(&str) -> bool) -> bool {
        let has_lines = |series: &MeasureNames| matches!(series, MeasureNames::Several(_)) || self.by.is_some();
        self.series.as_ref().is_some_and(has_lines)
            || self.rows.as_deref().is_some_and(|name| !has_time(name))
            || self.cohorts.is_some() && self.by.is_some()
            || self.table.is_some()
            || self.section.is_some()
            || self.order.is_some()
            || self.span.is_some()
            || self.goal.is_some()
    }
}

/// `[money]`, `[measure]`, `[dimension]` and all `[[dashboard]]`s.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Presentation {
    pub money: Money,
    pub measures: BTreeMap<String, MeasureConfig>,
    pub dimensions: BTreeMap<String, DimensionConfig>,
    pub dashboards: Vec<DashboardConfig>,
}

impl Presentation {
    pub fn dimension(&self, column: &str) -> Option<&DimensionConfig> {
        self.dimensions.iter().find(|(name, _)| name.eq_ignore_ascii_case(column)).map(|(_, dimension)| dimension)
    }

    pub(super) fn changes(&self, now: &Self) -> Vec<DescribedChange> {
        let said = |text: &str| DescribedChange { text: text.into(), drops: false };
        let mut changes = Vec::from_iter((self.money != now.money).then(|| said("[money] has changed")));
        changes.extend(changes_by_name("measure", &self.measures, &now.measures));
        changes.extend(changes_by_name("dimension", &self.dimensions, &now.dimensions));
        let [before, after] = [self, now].map(|all| all.dashboards.iter().map(|it| (&it.name, it)));
        changes.extend(changes_by_name("dashboard", before, after));
        if changes.is_empty() && self != now {
            changes.push(said("the dashboards have another order"));
        }
        changes
    }
}
