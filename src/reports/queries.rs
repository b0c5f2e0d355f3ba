//! The queries that tiles and requests need. Pure.
//!
//! Invariant: measures share a query only if they have the same sources, so that each has its own quality.

use arrow::array::RecordBatch;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::window::WindowKind;
use holdfast_query::measures::Measure;
use holdfast_query::measures::select::MeasureSelect;
use holdfast_query::measures::source::{MeasureSource, SourceClocks};
use holdfast_query::sql::builder::{self, SqlSelect, call, column, count_rows};
use holdfast_query::text;

use crate::comparison::{self, numbered};
use crate::period::{AFTER, Period};
use crate::request::{MeasureRequest, RequestScope};
use crate::rows::RowList;
use crate::tile::{Tile, TileKind};
use crate::tile_quality::TileQuality;
use crate::top_groups;

/// Of the measures in one query, so that a dashboard's queries can run beside each other.
const MOST_TERMS: usize = 6;
const COHORT_MONTHS: usize = 12;

#[derive(Clone)]
pub enum TileQuery {
    Measures(MeasureRequest),
    /// With the number of groups that are listed.
    Groups(MeasureRequest, usize),
    Other(SqlSelect, QueryTraits),
}

#[derive(Clone)]
pub struct TileAnswer {
    pub rows: RecordBatch,
    pub quality: TileQuality,
    /// It is the answer to `top_groups::query`.
    pub has_only_top_groups: bool,
}

/// Which windows a missing row may change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowReach {
    OwnWindow,
    /// Those up to a day away, by other clocks.
    NearbyWindows,
    AnyTime,
}

impl RowReach {
    pub fn of_source(source: &MeasureSource) -> Self {
        if source.clocks == SourceClocks::Own { Self::NearbyWindows } else { Self::OwnWindow }
    }

    pub fn of(measure: &Measure) -> Self {
        let of_sources = measure.sources().into_iter().map(|source| Self::of_source(source)).max();
        of_sources.filter(|_| !measure.formula.looks_back()).unwrap_or(Self::AnyTime)
    }
}

/// What the quality of a query's answer depends on.
#[derive(Clone, Copy)]
pub struct QueryTraits {
    pub reach: RowReach,
    /// Its measures have rates of their own, so they may add up rows of several currencies.
    pub converts_itself: bool,
}

impl QueryTraits {
    pub fn of_source(source: &MeasureSource) -> Self {
        Self { reach: RowReach::of_source(source), converts_itself: false }
    }

    pub fn of(measure: &Measure) -> Self {
        Self { reach: RowReach::of(measure), converts_itself: Measure::convert_themselves(&[measure]) }
    }
}

impl TileQuery {
    pub fn select(&self) -> SqlSelect {
        match self {
            Self::Measures(request) | Self::Groups(request, _) => comparison::query(request),
            Self::Other(select, _) => select.clone(),
        }
    }

    pub fn request(&self) -> Option<&MeasureRequest> {
        if let Self::Measures(request) | Self::Groups(request, _) = self { Some(request) } else { None }
    }

    pub fn traits(&self) -> QueryTraits {
        match self {
            Self::Measures(request) | Self::Groups(request, _) => QueryTraits::of(&request.measures[0]),
            Self::Other(_, traits) => *traits,
        }
    }

    /// For when it has too many rows. It takes the slower executor, so it is not the first choice.
    pub fn of_top_groups(&self) -> Option<SqlSelect> {
        let Self::Groups(request, limit) = self else { return None };
        Some(top_groups::query(self.select(), &request.measures[0], *limit, &request.scope.period))
    }
}

/// Where a measure is.
#[derive(Clone, Copy)]
pub struct QueryPlace {
    pub query: usize,
    pub measure: usize,
}

#[derive(Default)]
pub struct TileQueries {
    pub queries: Vec<TileQuery>,
}

impl TileQueries {
    /// The tile's measures fit the scope. A split series ends with its groups' totals and windows.
    pub fn add_tile(&mut self, tile: &Tile, scope: &RequestScope, catalog: &Catalog) -> Vec<QueryPlace> {
        let by = Vec::from_iter(tile.kind.by().map(str::to_owned));
        let totals = tile.kind.measures_and_goal().map(|measure| MeasureRequest::total(measure, scope));
        match &tile.kind {
            TileKind::Figure { .. } | TileKind::Funnel(_) | TileKind::Table { .. } => {
                totals.map(|request| self.add(request.by(&by))).collect()
            }
            TileKind::Series { measures, lines } => {
                let alone = scope.with_period(scope.period.alone());
                let split = lines.as_ref().map(|_| MeasureRequest::total(&measures[0], &alone).by(&by));
                let split = split.into_iter().flat_map(|request| [request.clone(), request.by_window()]);
                totals.map(MeasureRequest::by_window).chain(split).map(|request| self.add(request)).collect()
            }
            TileKind::Groups { limit, .. } => {
                totals.map(|it| self.own(TileQuery::Groups(it.by(&by), *limit))).collect()
            }
            TileKind::Cohorts { measure, first_month } => {
                let select = first_month
                    .as_ref()
                    .map_or_else(|| cohorts(measure, scope), |by| stored_cohorts(measure, by, scope));
                vec![self.own(TileQuery::Other(select, QueryTraits::of(measure)))]
            }
            TileKind::Rows { source, columns, page } => {
                let list = RowList { source, columns, currency: None, offset: page.offset, limit: page.limit, catalog };
                let select = list.of_span(scope, tile.kind.order().ok().flatten());
                vec![self.own(TileQuery::Other(select, QueryTraits::of_source(source)))]
            }
            TileKind::Section | TileKind::Refused { .. } => Vec::new(),
        }
    }

    fn own(&mut self, query: TileQuery) -> QueryPlace {
        self.queries.push(query);
        QueryPlace { query: self.queries.len() - 1, measure: 0 }
    }

    /// It has one measure, which joins an earlier request if it can.
    pub fn add(&mut self, request: MeasureRequest) -> QueryPlace {
        let measure = &request.measures[0];
        for (query, known) in self.queries.iter_mut().enumerate() {
            let TileQuery::Measures(known) = known else { continue };
            if known.groups != request.groups
                || known.is_by_window != request.is_by_window
                || known.scope != request.scope
            {
                continue;
            }
            if let Some(measure) = known.measures.iter().position(|it| it.name == measure.name) {
                return QueryPlace { query, measure };
            }
            let terms: usize = known.measures.iter().map(|it| it.formula.size()).sum();
            if read_alike(&known.measures[0], measure) && terms + measure.formula.size() <= MOST_TERMS {
                known.measures.push(measure.clone());
                return QueryPlace { query, measure: known.measures.len() - 1 };
            }
        }
        self.own(TileQuery::Measures(request))
    }
}

/// Have they the same rows, and so the same quality?
fn read_alike(one: &Measure, other: &Measure) -> bool {
    let is_converted = |measure: &Measure| measure.formula.parts().iter().any(|part| part.is_converted());
    one.sources() == other.sources()
        && one.apart_by() == other.apart_by()
        && is_converted(one) == is_converted(other)
        && Measure::convert_themselves(&[one]) == Measure::convert_themselves(&[other])
        && [one, other].iter().all(|it| !it.formula.looks_back() && !it.is_ambiguous())
}

/// Their first days. The last is the span's last month, or this one.
pub fn cohort_months(period: &Period) -> Vec<Day> {
    let last = WindowKind::Month.first_day(period.today.min(period.spans[AFTER].end - 1));
    let months = std::iter::successors(Some(last), |first| Some(WindowKind::Month.first_day(first - 1)));
    let mut months: Vec<_> = months.take(COHORT_MONTHS).collect();
    months.reverse();
    months
}

/// As `cohorts`, of rows that have their first month. So it reads only the months that are shown.
fn stored_cohorts(measure: &Measure, first_month: &str, scope: &RequestScope) -> SqlSelect {
    let period = &scope.period;
    let (start, end) = (cohort_months(period)[0], period.spans[AFTER].end);
    let select = MeasureSelect::new(&[measure], period.unit, period.times_of(start..end));
    let day = |day: Day| builder::text(&text::day(day));
    let months = [column(first_month), select.time()].map(|time| time.truncated("month").day());
    let columns = months.into_iter().chain([select.value(&measure.formula, None)]).collect();
    let read: Vec<_> = [first_month].into_iter().chain(scope.filtered_columns()).collect();
    let conditions =
        [select.time().at_least(day(start)), select.time().below(day(end))].into_iter().chain(select.conditions());
    numbered(columns, select.relation(&read)).filter(conditions.chain(scope.conditions())).group_by([0, 1])
}

/// For each first month and each later one, how many there are. It needs all history to know a first month.
fn cohorts(measure: &Measure, scope: &RequestScope) -> SqlSelect {
    let period = &scope.period;
    let end = period.spans[AFTER].end;
    let select = MeasureSelect::new(&[measure], period.unit, period.times_of(Day::MIN..end));
    let who = select.argument(measure.formula.parts()[0]);
    let day = |day: Day| builder::text(&text::day(day));
    let items = [who.clone().named("who"), select.time().truncated("month").day().named("active")];
    let conditions = [select.time().below(day(end)), who.present()].into_iter().chain(select.conditions());
    let rows = select.relation(&scope.filtered_columns().collect::<Vec<_>>());
    let months = SqlSelect::new(items, rows).distinct().filter(conditions.chain(scope.conditions()));
    let began = call("min", [column("active")]).over(vec![column("who")], Vec::new());
    let dated = SqlSelect::all_and([began.named("began")], months.into_table());
    numbered(vec![column("began"), column("active"), count_rows()], dated.into_table())
        .filter([column("began").at_least(day(cohort_months(period)[0]))])
        .group_by([0, 1])
}
