//! The queries that a dashboard's tiles need. Pure.
//!
//! Invariant: figures share a query only if they have the same sources, so that each has its own quality.

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::window::WindowKind;

use crate::comparison::{self, numbered};
use crate::definition::{Tile, TileKind};
use crate::period::{AFTER, Period};
use crate::request::{MeasureRequest, RequestScope};
use crate::top_groups;
use holdfast_query::measures::Measure;
use holdfast_query::measures::select::MeasureSelect;
use holdfast_query::measures::source::{ColumnKind, MeasureSource, place_of};
use holdfast_query::sql::builder::{self, SqlExpr, SqlSelect, SqlTable, call, column, count_rows};
use holdfast_query::text;

/// Of the measures in one query, so that a dashboard's queries can run beside each other.
const MOST_TERMS: usize = 6;
const COHORT_MONTHS: usize = 12;

#[derive(Clone)]
pub enum TileQuery {
    /// Each measure for the whole span.
    Totals(MeasureRequest),
    /// With the number of groups that are listed.
    Groups(MeasureRequest, usize),
    Series(MeasureRequest),
    Other(SqlSelect),
}

impl TileQuery {
    pub fn select(&self) -> SqlSelect {
        match self {
            Self::Totals(request) | Self::Groups(request, _) | Self::Series(request) => comparison::query(request),
            Self::Other(select) => select.clone(),
        }
    }

    /// For when it has too many rows. It takes the slower executor, so it is not the first choice.
    pub fn of_top_groups(&self) -> Option<SqlSelect> {
        let Self::Groups(request, limit) = self else { return None };
        Some(top_groups::query(self.select(), &request.measures[0], *limit, &request.scope.period))
    }
}

pub struct TileQueries<'a> {
    scope: &'a RequestScope,
    /// Each with its queries, and its measures' places in them.
    pub tiles: Vec<(&'a Tile, Vec<(usize, usize)>)>,
    pub queries: Vec<TileQuery>,
}

impl<'a> TileQueries<'a> {
    /// The tiles' measures fit the scope.
    pub fn new(tiles: &'a [Tile], scope: &'a RequestScope, catalog: &Catalog) -> Self {
        let mut all = Self { scope, tiles: Vec::new(), queries: Vec::new() };
        for tile in tiles {
            let places = match &tile.kind {
                TileKind::Figure(_) | TileKind::Funnel(_) => {
                    tile.kind.measures().iter().map(|it| all.total(it)).collect()
                }
                TileKind::Series(measure) => {
                    let scope = RequestScope { period: scope.period.uncut(), ..scope.clone() };
                    all.own(TileQuery::Series(MeasureRequest { is_by_window: true, scope, ..all.request(measure) }))
                }
                TileKind::Groups { measure, by, limit, .. } => all.own(TileQuery::Groups(
                    MeasureRequest { groups: vec![by.clone()], ..all.request(measure) },
                    *limit,
                )),
                TileKind::Cohorts(measure) => all.own(TileQuery::Other(cohorts(measure, scope))),
                TileKind::Rows { source, columns, limit } => {
                    all.own(TileQuery::Other(latest_rows(source, columns, *limit, scope, catalog)))
                }
                TileKind::Refused { .. } => Vec::new(),
            };
            all.tiles.push((tile, places));
        }
        all
    }

    fn request(&self, measure: &Measure) -> MeasureRequest {
        MeasureRequest {
            measures: vec![measure.clone()],
            groups: Vec::new(),
            is_by_window: false,
            scope: self.scope.clone(),
        }
    }

    fn own(&mut self, query: TileQuery) -> Vec<(usize, usize)> {
        self.queries.push(query);
        vec![(self.queries.len() - 1, 0)]
    }

    fn total(&mut self, measure: &Measure) -> (usize, usize) {
        for (index, query) in self.queries.iter_mut().enumerate() {
            let TileQuery::Totals(MeasureRequest { measures: known, .. }) = query else { continue };
            if let Some(place) = known.iter().position(|it| it.name == measure.name) {
                return (index, place);
            }
            let terms: usize = known.iter().map(|it| it.formula.size()).sum();
            if read_alike(&known[0], measure) && terms + measure.formula.size() <= MOST_TERMS {
                known.push(measure.clone());
                return (index, known.len() - 1);
            }
        }
        self.own(TileQuery::Totals(self.request(measure)))[0]
    }
}

/// Have they the same rows, and so the same quality?
pub fn read_alike(one: &Measure, other: &Measure) -> bool {
    let is_converted = |measure: &Measure| measure.formula.parts().iter().any(|part| part.is_converted());
    one.sources() == other.sources()
        && one.apart_by() == other.apart_by()
        && is_converted(one) == is_converted(other)
        && !one.formula.looks_back()
        && !other.formula.looks_back()
}

/// Their first days. The last is the span's last month, or this one.
pub fn cohort_months(period: &Period) -> Vec<Day> {
    let last = WindowKind::Month.first_day(period.today.min(period.spans[AFTER].end - 1));
    let months = std::iter::successors(Some(last), |first| Some(WindowKind::Month.first_day(first - 1)));
    let mut months: Vec<_> = months.take(COHORT_MONTHS).collect();
    months.reverse();
    months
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

/// The columns, then the currency. One row more than `limit` tells that there are more.
fn latest_rows(
    source: &MeasureSource,
    columns: &[String],
    limit: usize,
    scope: &RequestScope,
    catalog: &Catalog,
) -> SqlSelect {
    let shown = |name: &str| {
        let is_minor = place_of(name, &source.schema).is_some_and(|it| source.columns[it] == ColumnKind::MinorAmount);
        let unit = is_minor.then(|| source.minor_unit(None, catalog).ok()).flatten();
        unit.map_or_else(|| column(name), |unit| column(name).times(unit))
    };
    let selected: Vec<_> = columns.iter().map(String::as_str).chain(source.currency_column()).map(shown).collect();
    // Rows of one time must not change places between two answers.
    let latest = source.time.iter().map(|time| column(time).descending());
    let order: Vec<_> = latest.chain(selected.iter().cloned().map(SqlExpr::ascending)).collect();
    let days = &scope.period.spans[AFTER];
    let within = scope.period.times_of(days.clone()).within(source, days.clone());
    numbered(selected, SqlTable::named(source.read_as()))
        .filter(within.into_iter().chain(scope.conditions()))
        .order_by(order)
        .slice(0, limit + 1)
}
