//! Dashboards and explanations as JSON.
//!
//! Invariant: amounts are texts with all their digits, and null where they are not known. Days are in the document's `timezone`.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::period::{AFTER, BEFORE, Period};
use crate::tile_quality::TileQuality;
pub use holdfast_query::measures::document::MeasureDocument;
use holdfast_query::text;

#[derive(Debug, Serialize, ToSchema)]
pub struct DashboardList {
    pub dashboards: Vec<DashboardEntry>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct DashboardEntry {
    pub name: String,
    pub title: String,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct DashboardDocument {
    #[serde(flatten)]
    pub entry: DashboardEntry,
    pub timezone: String,
    pub today: String,
    #[serde(flatten)]
    pub spans: SpansDocument,
    /// The windows of charts: hour, day, week or month.
    pub grain: &'static str,
    pub grains: Vec<&'static str>,
    pub measures: BTreeMap<String, MeasureDocument>,
    pub tiles: Vec<TileDocument>,
}

/// Both days of a span are included.
#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct SpansDocument {
    pub from: String,
    pub to: String,
    /// The span is not over.
    pub in_progress: bool,
    /// A local time. Changes compare the spans only until then, and until the previous one's.
    pub until: Option<String>,
    pub previous: PreviousSpan,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct PreviousSpan {
    pub from: String,
    pub to: String,
    pub until: Option<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct TileDocument {
    /// figure, series, breakdown, ranking, funnel, cohorts or rows.
    pub kind: &'static str,
    pub title: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<ShownColumn>,
    pub quality: TileQuality,
    #[serde(flatten)]
    pub content: TileContent,
}

/// `sets` has one entry, or one for each currency.
#[derive(Debug, Hash, Serialize, ToSchema)]
#[serde(untagged)]
pub enum TileContent {
    Figure { sets: Vec<FigureSet> },
    Series { times: Vec<String>, previous_times: Vec<String>, sets: Vec<SeriesSet> },
    Groups { sets: Vec<GroupsSet> },
    Funnel { steps: Vec<FunnelStep> },
    Cohorts { cohorts: Vec<Cohort> },
    Rows { columns: Vec<ShownColumn>, rows: Vec<ShownRow>, more: bool },
    Failed { problem: TileProblem },
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct FigureSet {
    pub currency: Option<String>,
    pub value: Option<String>,
    /// The value up to `until`. The change is from `previous` to this.
    pub compared: Option<String>,
    pub previous: Option<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct SeriesSet {
    pub currency: Option<String>,
    pub values: Vec<Option<String>>,
    pub previous: Vec<Option<String>>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct GroupsSet {
    pub currency: Option<String>,
    /// The largest first.
    pub groups: Vec<ShownGroup>,
    /// The number of groups that are not listed.
    pub more: usize,
    /// Their sum, and that of all. Null unless the measure adds up.
    pub rest: Option<String>,
    pub total: Option<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct ShownGroup {
    pub value: Option<String>,
    pub label: Option<String>,
    pub amount: Option<String>,
    pub compared: Option<String>,
    pub previous: Option<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct FunnelStep {
    pub measure: String,
    pub currency: Option<String>,
    pub value: Option<String>,
}

/// Those who came first in this month, and how many of them came again in each later one.
#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct Cohort {
    pub month: String,
    pub size: String,
    pub returned: Vec<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct ShownColumn {
    pub name: String,
    pub label: String,
    /// Of rows: text, number, money, time or day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<&'static str>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct ShownRow {
    pub cells: Vec<Option<String>>,
    pub currency: Option<String>,
}

#[derive(Debug, Clone, Hash, Serialize, ToSchema)]
pub struct TileProblem {
    pub code: &'static str,
    /// For operators. Null for a token with a list.
    pub detail: Option<String>,
}

/// `causes` and `rest` add up to `change`, exactly.
#[derive(Debug, Serialize, ToSchema)]
pub struct ExplanationDocument {
    pub measure: MeasureDocument,
    pub currency: Option<String>,
    #[serde(flatten)]
    pub spans: SpansDocument,
    pub before: String,
    pub after: String,
    pub change: String,
    /// A later one leaves out the rows of earlier ones.
    pub causes: Vec<CauseDocument>,
    pub rest: EffectDocument,
    /// A distinct value that is in several groups counts in each of them in part.
    pub shared: bool,
    pub quality: TileQuality,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct CauseDocument {
    /// One or two.
    pub groups: Vec<CauseGroup>,
    /// The measure within these groups.
    pub before: Option<String>,
    pub after: Option<String>,
    #[serde(flatten)]
    pub effect: EffectDocument,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct CauseGroup {
    pub name: String,
    pub label: String,
    pub value: Option<String>,
    pub value_label: Option<String>,
}

/// For a ratio, `change` is `mix` plus `rate`: the group's share has changed, or its own ratio has.
#[derive(Debug, Serialize, ToSchema)]
pub struct EffectDocument {
    pub change: String,
    pub mix: Option<String>,
    pub rate: Option<String>,
}

impl SpansDocument {
    pub(super) fn of(period: &Period) -> Self {
        let [previous, PreviousSpan { from, to, until }] = [BEFORE, AFTER].map(|span| PreviousSpan {
            from: text::day(period.spans[span].start),
            to: text::day(period.spans[span].end - 1),
            until: period.cuts_us.map(|cuts_us| period.local_minute(cuts_us[span])),
        });
        Self { from, to, in_progress: period.spans[AFTER].end > period.today, until, previous }
    }
}

impl TileDocument {
    pub fn problem(&self) -> Option<&TileProblem> {
        if let TileContent::Failed { problem } = &self.content { Some(problem) } else { None }
    }
}
