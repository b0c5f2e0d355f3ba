//! The queries that a dashboard's tiles need. Pure.
//!
//! Invariant: figures share a query only if they have the same sources, so that each has its own quality.

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::window::WindowKind;

use super::comparison::{self, GroupKey};
use super::definition::{Tile, TileKind};
use super::period::{AFTER, Period, WHOLE};
use super::top_groups;
use crate::measures::Measure;
use crate::measures::select::{MeasureSelect, quoted};
use crate::measures::source::{ColumnKind, MeasureSource, SourceClocks, place_of};
use crate::text;

/// Of the measures in one query, which must stay within `[query] tokens_limit`.
const MOST_TERMS: usize = 6;
const COHORT_MONTHS: usize = 12;

enum Query<'a> {
    /// Each for the whole span.
    Totals(Vec<&'a Measure>),
    Text(TileSql<'a>),
}

#[derive(Clone)]
pub struct TileSql<'a> {
    pub sql: String,
    /// Of a breakdown or a ranking.
    listed: Option<ListedGroups<'a>>,
}

#[derive(Clone, Copy)]
struct ListedGroups<'a> {
    measure: &'a Measure,
    limit: usize,
}

impl TileSql<'_> {
    fn plain(sql: String) -> Self {
        Self { sql, listed: None }
    }

    /// For when it has too many rows. It takes the slower executor, so it is not the first choice.
    pub fn of_top_groups(&self, period: &Period) -> Option<String> {
        self.listed.map(|it| top_groups::sql(&self.sql, it.measure, it.limit, period))
    }
}

pub struct TileQueries<'a> {
    pub period: &'a Period,
    /// Each with its queries, and its measures' places in them.
    pub tiles: Vec<(&'a Tile, Vec<(usize, usize)>)>,
    queries: Vec<Query<'a>>,
}

impl<'a> TileQueries<'a> {
    pub fn new(tiles: Vec<&'a Tile>, period: &'a Period, catalog: &Catalog) -> Self {
        let mut all = Self { period, tiles: Vec::new(), queries: Vec::new() };
        for tile in tiles {
            let places = match &tile.kind {
                TileKind::Figure(_) | TileKind::Funnel(_) => {
                    tile.kind.measures().iter().map(|it| all.total(it)).collect()
                }
                TileKind::Series(measure) => {
                    all.own(TileSql::plain(comparison::sql(&[measure], GroupKey::Window, period)))
                }
                TileKind::Groups { measure, by, limit, .. } => {
                    let sql = comparison::sql(&[measure], GroupKey::Column(by), period);
                    all.own(TileSql { sql, listed: Some(ListedGroups { measure, limit: *limit }) })
                }
                TileKind::Cohorts(measure) => all.own(TileSql::plain(cohorts(measure, period))),
                TileKind::Rows { source, columns, limit } => {
                    all.own(TileSql::plain(latest_rows(source, columns, *limit, period, catalog)))
                }
                TileKind::Refused { .. } => Vec::new(),
            };
            all.tiles.push((tile, places));
        }
        all
    }

    fn own(&mut self, sql: TileSql<'a>) -> Vec<(usize, usize)> {
        self.queries.push(Query::Text(sql));
        vec![(self.queries.len() - 1, 0)]
    }

    fn total(&mut self, measure: &'a Measure) -> (usize, usize) {
        let is_converted = |measure: &Measure| measure.formula.parts().iter().any(|part| part.is_converted());
        for (index, query) in self.queries.iter_mut().enumerate() {
            let Query::Totals(known) = query else { continue };
            if let Some(place) = known.iter().position(|it| it.name == measure.name) {
                return (index, place);
            }
            let (first, terms) = (known[0], known.iter().map(|it| it.formula.size()).sum::<usize>());
            let is_alike = (first.sources(), first.apart_by(), is_converted(first))
                == (measure.sources(), measure.apart_by(), is_converted(measure));
            if is_alike && terms + measure.formula.size() <= MOST_TERMS {
                known.push(measure);
                return (index, known.len() - 1);
            }
        }
        self.queries.push(Query::Totals(vec![measure]));
        (self.queries.len() - 1, 0)
    }

    pub fn texts(&self) -> Vec<TileSql<'a>> {
        let text = |query: &Query<'a>| match query {
            Query::Totals(measures) => TileSql::plain(comparison::sql(measures, GroupKey::None, self.period)),
            Query::Text(sql) => sql.clone(),
        };
        self.queries.iter().map(text).collect()
    }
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
fn cohorts(measure: &Measure, period: &Period) -> String {
    let select =
        MeasureSelect::new(&[measure], period.unit).by_days_of(period.merchant_days(None, period.spans[AFTER].end));
    let (who, time, relation) = (select.argument(measure.formula.parts()[0]), select.time(), select.relation(&[]));
    let (first, end) = (text::day(cohort_months(period)[0]), text::day(period.spans[AFTER].end));
    format!(
        "select began, active, count(*) as members from (select active, min(active) over (partition by who) as began \
         from (select distinct {who} as who, date(date_trunc('month', {time})) as active from {relation} as measured \
         where {time} < '{end}' and {who} is not null{}) months) dated where began >= '{first}' group by 1, 2",
        select.filter()
    )
}

/// The columns, then the currency. One row more than `limit` tells that there are more.
fn latest_rows(source: &MeasureSource, columns: &[String], limit: usize, period: &Period, catalog: &Catalog) -> String {
    let (time, table) = (quoted(&source.time), quoted(source.read_as()));
    let shown = |name: &str| {
        let is_minor = place_of(name, &source.schema).is_some_and(|it| source.columns[it] == ColumnKind::MinorAmount);
        let unit = is_minor.then(|| source.minor_unit(None, catalog).ok()).flatten();
        unit.map_or_else(|| quoted(name), |unit| format!("{} * {unit}", quoted(name)))
    };
    let selected: Vec<_> = columns.iter().map(String::as_str).chain(source.currency_column()).map(shown).collect();
    let named: Vec<_> =
        selected.iter().enumerate().map(|(place, sql)| format!("{sql} as \"column {place}\"")).collect();
    // Rows of one time must not change places between two answers.
    let order = [&[format!("{time} desc")][..], &selected].concat().join(", ");
    let days = period.merchant_days(Some(period.spans[AFTER].start), period.spans[AFTER].end);
    let days = days.filter(|_| source.clocks == SourceClocks::Instants);
    let condition = days.map_or_else(|| period.condition(WHOLE, &time), |days| days.condition(&time));
    format!("select {} from {table} where {condition} order by {order} limit {}", named.join(", "), limit + 1)
}
