//! Dashboards, answers to requests, and explanations as JSON.
//!
//! Invariant: amounts are texts with all their digits, and null where they are not known. Days are in the document's `timezone`.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::period::{AFTER, BEFORE, Period};
use crate::tile_quality::{DoubtKind, TileQuality};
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
    /// The columns that `filter` may name.
    pub filterable: Vec<ShownColumn>,
    pub filters: Vec<ShownFilter>,
    pub tiles: Vec<TileDocument>,
}

#[derive(Debug, Clone, Hash, Serialize, ToSchema)]
pub struct ShownFilter {
    pub name: String,
    pub label: String,
    pub values: Vec<ShownValue>,
}

#[derive(Debug, Clone, Hash, Serialize, ToSchema)]
pub struct ShownValue {
    pub value: Option<String>,
    pub label: Option<String>,
}

/// The days of a request, or of a tile that has its own. Both days of a span are included.
#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct PeriodDocument {
    pub timezone: String,
    pub today: String,
    pub from: String,
    pub to: String,
    /// The span is not over.
    pub in_progress: bool,
    /// A local time. `compared` stops then, and `previous` at the previous span's.
    pub until: Option<String>,
    pub previous: Option<PreviousSpan>,
    pub grain: Option<&'static str>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct MeasureAnswer {
    #[serde(flatten)]
    pub period: PeriodDocument,
    pub by: Vec<ShownColumn>,
    pub measures: Vec<AnsweredMeasure>,
    pub rows: Vec<MeasureRow>,
    /// On all pages.
    pub row_count: usize,
    /// There is a next page.
    pub more: bool,
    /// Of all measures, and of the names of groups.
    pub quality: TileQuality,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct AnsweredMeasure {
    #[serde(flatten)]
    pub measure: MeasureDocument,
    pub quality: TileQuality,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct MeasureRow {
    /// Its first day, or its local time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// The one in the same place of the previous span.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_window: Option<String>,
    pub groups: Vec<ShownValue>,
    /// Measures whose currencies are shown apart have a row for each. The others are in the row without one.
    pub currency: Option<String>,
    /// For each measure.
    pub values: Vec<MeasureCell>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct MeasureCell {
    pub currency: Option<String>,
    pub value: Option<String>,
    /// The value up to `until`. The change is from `previous` to this. Null for a window that is not over.
    pub compared: Option<String>,
    pub previous: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct MeasureList {
    pub measures: Vec<ListedMeasure>,
    /// Whether a request may name a `currency`.
    pub currencies: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ListedMeasure {
    #[serde(flatten)]
    pub measure: MeasureDocument,
    /// Null if it has none, or several.
    pub currency: Option<String>,
    /// For groups and filters.
    pub columns: Vec<ShownColumn>,
    pub grains: Vec<&'static str>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RowsAnswer {
    pub timezone: String,
    /// The measure is computed from these sets of rows.
    pub sources: Vec<String>,
    /// The place of this one among them.
    pub source: usize,
    pub columns: Vec<ShownColumn>,
    pub rows: Vec<ShownRow>,
    pub more: bool,
    pub quality: TileQuality,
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
    /// figure, series, breakdown, ranking, table, funnel, cohorts, rows or section.
    pub kind: &'static str,
    /// For the parameter `tile`.
    pub index: usize,
    pub title: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measure: Option<String>,
    /// Of a table or a series.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub measures: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<ShownColumn>,
    /// The filtered columns that its rows lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfiltered: Vec<String>,
    /// If it has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span: Option<PeriodDocument>,
    /// Of a table or of rows.
    #[serde(flatten)]
    pub page: Option<PageDocument>,
    pub quality: TileQuality,
    #[serde(flatten)]
    pub content: TileContent,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct PageDocument {
    pub offset: usize,
    pub limit: usize,
    pub order: Option<String>,
}

/// `sets` has one entry, or one for each currency.
#[derive(Debug, Hash, Serialize, ToSchema)]
#[serde(untagged)]
pub enum TileContent {
    Figure {
        sets: Vec<FigureSet>,
    },
    Series {
        times: Vec<String>,
        previous_times: Vec<String>,
        sets: Vec<SeriesSet>,
    },
    Groups {
        sets: Vec<GroupsSet>,
    },
    Funnel {
        steps: Vec<FunnelStep>,
    },
    Cohorts {
        cohorts: Vec<Cohort>,
    },
    Rows {
        columns: Vec<ShownColumn>,
        rows: Vec<ShownRow>,
        more: bool,
    },
    Failed {
        problem: TileProblem,
    },
    Table {
        rows: Vec<MeasureRow>,
        row_count: usize,
    },
    /// Only in the event `outline`.
    Pending {
        pending: bool,
    },
    Section {},
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct FigureSet {
    pub currency: Option<String>,
    pub value: Option<String>,
    /// The value up to `until`. The change is from `previous` to this.
    pub compared: Option<String>,
    pub previous: Option<String>,
    #[serde(flatten)]
    pub goal: Option<ShownGoal>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct ShownGoal {
    /// Null if it is not known for this currency or these filters.
    pub goal: Option<String>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct SeriesSet {
    pub currency: Option<String>,
    /// Of the first measure, for all groups.
    pub values: Vec<Option<String>>,
    pub previous: Vec<Option<String>>,
    /// One for each of several measures, or for each of the largest groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<SeriesLine>,
}

#[derive(Debug, Hash, Serialize, ToSchema)]
pub struct SeriesLine {
    pub measure: String,
    pub value: Option<String>,
    pub label: Option<String>,
    /// It is the sum of the groups that have no line.
    pub rest: bool,
    pub values: Vec<Option<String>>,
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

#[derive(Debug, Clone, Hash, Serialize, ToSchema)]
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
    /// Of HTTP, for a request that is only for this tile.
    #[serde(skip)]
    pub status: u16,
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

impl PeriodDocument {
    pub(super) fn of(period: &Period, timezone: &str, is_by_window: bool) -> Self {
        let SpansDocument { from, to, in_progress, until, previous } = SpansDocument::of(period);
        Self {
            timezone: timezone.to_owned(),
            today: text::day(period.today),
            from,
            to,
            in_progress,
            until,
            previous: period.is_compared().then_some(previous),
            grain: is_by_window.then(|| period.grain.as_str()),
        }
    }
}

impl MeasureAnswer {
    pub fn cells(&self) -> usize {
        self.rows.len() * (self.by.len() + self.measures.len())
    }
}

impl TileDocument {
    /// Other doubts are about the rows, and not about what has answered.
    pub fn is_whole(&self) -> bool {
        self.problem().is_none() && self.quality.doubts.iter().all(|doubt| doubt.kind != DoubtKind::Unavailable)
    }

    /// Of its groups or rows, which a file has all of.
    pub fn listed_cells(&self) -> usize {
        match &self.content {
            TileContent::Groups { sets } => sets.iter().map(|set| 2 * set.groups.len()).sum(),
            TileContent::Table { rows, .. } => rows.len() * (1 + self.measures.len()),
            TileContent::Rows { columns, rows, .. } => rows.len() * columns.len(),
            _ => 0,
        }
    }

    pub fn problem(&self) -> Option<&TileProblem> {
        if let TileContent::Failed { problem } = &self.content { Some(problem) } else { None }
    }
}
