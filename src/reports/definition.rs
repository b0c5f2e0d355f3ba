//! Checks the `[[dashboard]]`s against the measures, and gives each metric one of its own. Pure.
//!
//! Invariant: all queries of a defined dashboard can be planned, so nothing that it reads can be dropped.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::dashboard::{DashboardConfig, TileConfig};
use holdfast_model::label::Label;
use holdfast_model::measure::MeasureFormat;
use holdfast_model::metric::Metric;
use holdfast_model::suggestions::advice;
use holdfast_model::window::WindowKind;
use holdfast_rpc::caller::Caller;

use crate::names::NameTable;
use crate::period::Period;
use crate::queries::TileQueries;
use crate::request::RequestScope;
use crate::spans::SpanRequest;
use holdfast_query::measures::formula::Formula;
use holdfast_query::measures::part::PartFunction;
use holdfast_query::measures::source::MeasureSource;
use holdfast_query::measures::{self, DefinitionMistake, Measure, Measures};
use holdfast_query::quality::add_new;
use holdfast_query::relational::{built_schema, view_schema};
use holdfast_query::sql::built_query::BuiltQuery;
use holdfast_query::sql::visible_tables;

const MOST_DASHBOARDS: usize = 200;
/// Each is a query. A figure counts as one.
const MOST_TILES: usize = 40;
const MOST_STEPS: usize = 8;
const MOST_LISTED: u16 = 100;
const LISTED: u16 = 10;
const KINDS: &str = "a tile has one of figures, series, breakdown, ranking, funnel, cohorts and rows";

/// All measures and dashboards of a catalog.
#[derive(Debug, Default)]
pub struct Dashboards {
    pub measures: Arc<Measures>,
    /// The defined ones first.
    all: Vec<Dashboard>,
}

#[derive(Debug)]
pub struct Dashboard {
    pub name: String,
    pub title: Option<Label>,
    pub tiles: Vec<Tile>,
    /// The columns that may explain a change.
    pub why: Vec<String>,
    /// It is the default one of the metric with its name.
    is_default: bool,
}

#[derive(Debug, Clone)]
pub struct Tile {
    pub title: Option<Label>,
    pub kind: TileKind,
}

#[derive(Debug, Clone)]
pub enum TileKind {
    Figure(Arc<Measure>),
    Series(Arc<Measure>),
    Groups {
        measure: Arc<Measure>,
        by: String,
        limit: usize,
        is_ranking: bool,
    },
    Funnel(Vec<Arc<Measure>>),
    Cohorts(Arc<Measure>),
    Rows {
        source: Arc<MeasureSource>,
        columns: Vec<String>,
        limit: usize,
    },
    /// In place of the figure of an aggregate that is no measure.
    Refused {
        name: String,
        reason: String,
    },
}

/// Adds the views that measures need, and plans all that is defined.
pub fn add_to(catalog: &mut Catalog) -> Result<(), DefinitionMistake> {
    let all = Dashboards::new(Arc::new(measures::add_to(catalog)?), catalog)?;
    for (index, dashboard) in all.all.iter().filter(|it| !it.is_default).enumerate() {
        let place = index.to_string();
        let wrong = |reason: String| {
            DefinitionMistake::at(&["dashboard", &place, "tiles"], format!("dashboard '{}': {reason}", dashboard.name))
        };
        let period =
            Period::new(&SpanRequest::default(), &dashboard.measures(), catalog.calendar(), 0).map_err(wrong)?;
        for query in TileQueries::new(&dashboard.tiles, &RequestScope::of(period), catalog).queries {
            built_schema(&BuiltQuery::new(query.select()), catalog).map_err(|error| wrong(error.to_string()))?;
        }
    }
    Ok(())
}

impl Dashboards {
    pub fn new(measures: Arc<Measures>, catalog: &Catalog) -> Result<Self, DefinitionMistake> {
        let mut found = Self { measures, all: Vec::new() };
        let presentation = catalog.presentation();
        for (column, dimension) in &presentation.dimensions {
            let checked = dimension.names.as_deref().map(|names| NameTable::new(names, catalog)).transpose();
            checked.map_err(|reason| DefinitionMistake::at(&["dimension", column, "names"], reason))?;
        }
        for (index, config) in presentation.dashboards.iter().enumerate() {
            let dashboard = found.defined(config, catalog).map_err(|(keys, reason)| DefinitionMistake {
                path: [vec!["dashboard".into(), index.to_string()], keys].concat(),
                reason: format!("dashboard '{}': {reason}", config.name),
            })?;
            found.all.push(dashboard);
        }
        for metric in catalog.metrics() {
            if found.named(&metric.name).is_none() {
                found.all.extend(found.default_of(metric, catalog));
            }
        }
        Ok(found)
    }

    fn named(&self, name: &str) -> Option<&Dashboard> {
        self.all.iter().find(|dashboard| dashboard.name.eq_ignore_ascii_case(name))
    }

    pub fn find(&self, name: &str, caller: &Caller, catalog: &Catalog) -> Option<&Dashboard> {
        self.named(name).filter(|dashboard| dashboard.is_for(caller, catalog))
    }

    pub fn all_for<'a>(&'a self, caller: &'a Caller, catalog: &'a Catalog) -> impl Iterator<Item = &'a Dashboard> {
        self.all.iter().filter(|dashboard| dashboard.is_for(caller, catalog))
    }

    /// An error has the keys that lead to the mistake.
    fn defined(&self, config: &DashboardConfig, catalog: &Catalog) -> Result<Dashboard, (Vec<String>, String)> {
        let wrong = |key: &str, reason: String| Err((vec![key.to_owned()], reason));
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        if config.name.is_empty() || !config.name.chars().all(is_plain) {
            return wrong("name", "a name is letters, digits, hyphens and underscores".into());
        }
        if self.named(&config.name).is_some() || self.all.len() == MOST_DASHBOARDS {
            return wrong("name", format!("there can be {MOST_DASHBOARDS} dashboards, each with a name of its own"));
        }
        let mut tiles = Vec::new();
        for (index, tile) in config.tiles.iter().enumerate() {
            let kinds =
                self.kinds(tile, catalog).map_err(|reason| (vec!["tiles".into(), index.to_string()], reason))?;
            tiles.extend(kinds.into_iter().map(|kind| Tile { title: tile.title.clone(), kind }));
        }
        if !(1..=MOST_TILES).contains(&tiles.len()) {
            return wrong("tiles", format!("1 to {MOST_TILES} tiles are possible; each figure is one"));
        }
        let dashboard = Dashboard::new(&config.name, config.title.clone(), tiles, config.why.clone());
        match config.why.iter().find(|column| dashboard.measures().iter().all(|it| it.dimension(column).is_none())) {
            Some(column) => wrong("why", format!("none of its measures can be split by '{column}'")),
            None => Ok(dashboard),
        }
    }

    fn measure(&self, name: &str) -> Result<Arc<Measure>, String> {
        self.measures.get(name).cloned().ok_or_else(|| match self.measures.refusal(name) {
            Some(reason) => format!("{name} cannot be shown: {reason}"),
            None => {
                format!("there is no measure '{name}'{}", advice(name, self.measures.all().iter().map(|it| &*it.name)))
            }
        })
    }

    fn kinds(&self, tile: &TileConfig, catalog: &Catalog) -> Result<Vec<TileKind>, String> {
        let TileConfig {
            figures, series, breakdown, ranking, funnel, cohorts, rows, by, columns, limit, title, ..
        } = tile;
        let series = &series.as_ref().and_then(|names| names.all().first().cloned());
        let named = [series, breakdown, ranking, cohorts, rows].into_iter().flatten().count();
        let grouped = breakdown.as_ref().or(ranking.as_ref());
        let refusals = [
            (named + figures.iter().chain(funnel).count() != 1, KINDS),
            (by.is_some() != grouped.is_some(), "a breakdown or a ranking needs `by`, and no other tile has it"),
            (columns.is_some() != rows.is_some(), "rows need `columns`, and no other tile has them"),
            (
                limit.is_some() && grouped.is_none() && rows.is_none(),
                "only a breakdown, a ranking and rows have a `limit`",
            ),
            (
                title.is_some() && figures.as_ref().is_some_and(|it| it.len() > 1),
                "figures go by their measures' labels, not by one `title`",
            ),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Err(reason.into());
        }
        let limit = Some(limit.unwrap_or(LISTED)).filter(|limit| (1..=MOST_LISTED).contains(limit));
        let limit = usize::from(limit.ok_or_else(|| format!("`limit` is 1 to {MOST_LISTED}"))?);
        let each = |names: &[String]| names.iter().map(|name| self.measure(name)).collect::<Result<Vec<_>, _>>();
        let kind = match (grouped.zip(by.as_ref()), series, funnel, cohorts, rows.as_ref().zip(columns.as_ref())) {
            (Some((name, by)), ..) => groups(self.measure(name)?, by, limit, ranking.is_some())?,
            (_, Some(name), ..) => TileKind::Series(self.measure(name)?),
            (_, _, Some(names), ..) => steps(each(names)?)?,
            (.., Some(name), _) => cohorts_of(self.measure(name)?)?,
            (.., Some((name, columns))) => rows_of(name, columns, limit, catalog)?,
            _ => return Ok(each(figures.as_deref().unwrap_or_default())?.into_iter().map(TileKind::Figure).collect()),
        };
        Ok(vec![kind])
    }

    /// `None`: none of its aggregates is a number.
    fn default_of(&self, metric: &Metric, catalog: &Catalog) -> Option<Dashboard> {
        let figure = |name: String| match self.measures.refusal(&name) {
            Some(reason) => Some(TileKind::Refused { reason: reason.into(), name }),
            None => self.measures.get(&name).cloned().map(TileKind::Figure),
        };
        let mut kinds: Vec<_> =
            metric.aggregates.iter().filter_map(|it| figure(format!("{}.{}", metric.name, it.name))).collect();
        let measures = kinds.iter().flat_map(TileKind::measures);
        let main = measures
            .min_by_key(|it| (!it.formula.adds_up(), it.format != MeasureFormat::Money, it.formula.is_whole_number()));
        if let Some(main) = main.cloned() {
            kinds.push(TileKind::Series(main.clone()));
            let mut dimensions = main.dimensions();
            // The owner comes first in a metric, and last on a dashboard.
            dimensions.rotate_left(1);
            for dimension in dimensions.into_iter().filter(|it| main.apart_by() != Some(&it.name)) {
                let has_names = catalog.presentation().dimension(&dimension.name).is_some_and(|it| it.names.is_some());
                let is_id = has_names || dimension.data_type == DataType::Int64 || dimension.name.ends_with("_id");
                kinds.extend(groups(main.clone(), &dimension.name, LISTED.into(), is_id).ok());
            }
        }
        let tiles: Vec<_> = kinds.into_iter().map(|kind| Tile { title: None, kind }).collect();
        (!tiles.is_empty())
            .then(|| Dashboard { is_default: true, ..Dashboard::new(&metric.name, None, tiles, Vec::new()) })
    }
}

fn groups(measure: Arc<Measure>, by: &str, limit: usize, is_ranking: bool) -> Result<TileKind, String> {
    let Some(by) = measure.dimension(by).map(|dimension| dimension.name.clone()) else {
        let (name, dimensions) = (&measure.name, measure.dimensions());
        let lacking =
            measure.sources().into_iter().find(|it| it.dimensions.iter().all(|it| !it.name.eq_ignore_ascii_case(by)));
        let reason = lacking
            .map_or("its type differs among its sources".into(), |it| format!("'{}' has no such group", it.name));
        return Err(format!(
            "{name} cannot be split by '{by}': {reason}{}",
            advice(by, dimensions.iter().map(|it| &*it.name))
        ));
    };
    Ok(TileKind::Groups { measure, by, limit, is_ranking })
}

fn steps(measures: Vec<Arc<Measure>>) -> Result<TileKind, String> {
    if !(2..=MOST_STEPS).contains(&measures.len()) {
        return Err(format!("a funnel has 2 to {MOST_STEPS} measures"));
    }
    match measures.iter().find(|measure| measure.apart_by().is_some()) {
        Some(measure) => {
            Err(format!("{} has several currencies, which a funnel cannot show; set [money] rates", measure.name))
        }
        None => Ok(TileKind::Funnel(measures)),
    }
}

fn cohorts_of(measure: Arc<Measure>) -> Result<TileKind, String> {
    let is_distinct = matches!(&measure.formula, Formula::Part(part) if part.function == PartFunction::CountDistinct && !part.looks_back());
    match is_distinct && measure.has_grain(WindowKind::Month) {
        true => Ok(TileKind::Cohorts(measure)),
        false => Err(format!(
            "cohorts need a measure such as count(distinct buyer_id), by the month; {} is none",
            measure.name
        )),
    }
}

fn rows_of(name: &str, columns: &[String], limit: usize, catalog: &Catalog) -> Result<TileKind, String> {
    let is_time = |column: &&String| {
        let schema = catalog.view(name).and_then(|view| view_schema(view, catalog).ok());
        let field = schema.as_ref().and_then(|schema| schema.field_with_name(column).ok());
        field.is_some_and(|field| matches!(field.data_type(), DataType::Timestamp(..) | DataType::Date32))
    };
    let source = match catalog.table(name) {
        Some(table) => MeasureSource::of_table(table, catalog)?,
        None if catalog.view(name).is_none() => return Err(format!("there is no view or table '{name}'")),
        None => MeasureSource::named(name, columns.iter().find(is_time).map(String::as_str), catalog)?,
    };
    let known = || source.schema.fields().iter().map(|field| field.name().as_str());
    let column = |wanted: &String| {
        let found = known().find(|it| it.eq_ignore_ascii_case(wanted)).map(str::to_owned);
        found.ok_or_else(|| format!("'{name}' has no column '{wanted}'{}", advice(wanted, known())))
    };
    let columns = columns.iter().map(column).collect::<Result<Vec<_>, _>>()?;
    if columns.is_empty() {
        return Err("rows need at least one of `columns`".into());
    }
    Ok(TileKind::Rows { source: Arc::new(source), columns, limit })
}

impl TileKind {
    /// With other measures in place of its own.
    pub fn with_measures(&self, change: impl Fn(&Measure) -> Measure) -> Self {
        let mut kind = self.clone();
        let own = match &mut kind {
            Self::Figure(measure) | Self::Series(measure) | Self::Groups { measure, .. } | Self::Cohorts(measure) => {
                std::slice::from_mut(measure)
            }
            Self::Funnel(measures) => measures,
            Self::Rows { .. } | Self::Refused { .. } => &mut [],
        };
        own.iter_mut().for_each(|measure| *measure = Arc::new(change(measure)));
        kind
    }

    pub fn measures(&self) -> &[Arc<Measure>] {
        match self {
            Self::Figure(measure) | Self::Series(measure) | Self::Groups { measure, .. } | Self::Cohorts(measure) => {
                std::slice::from_ref(measure)
            }
            Self::Funnel(measures) => measures,
            Self::Rows { .. } | Self::Refused { .. } => &[],
        }
    }

    pub fn sources(&self) -> Vec<&MeasureSource> {
        match self {
            Self::Rows { source, .. } => vec![source],
            _ => self.measures().iter().flat_map(|measure| measure.sources()).map(|source| &**source).collect(),
        }
    }
}

impl Dashboard {
    fn new(name: &str, title: Option<Label>, tiles: Vec<Tile>, mut why: Vec<String>) -> Self {
        let by = |tile: &Tile| if let TileKind::Groups { by, .. } = &tile.kind { Some(by.clone()) } else { None };
        add_new(&mut why, tiles.iter().filter_map(by));
        Self { name: name.to_owned(), title, tiles, why, is_default: false }
    }

    /// As often as they are shown.
    pub fn measures(&self) -> Vec<&Measure> {
        self.tiles.iter().flat_map(|tile| tile.kind.measures()).map(|measure| &**measure).collect()
    }

    /// Each once.
    pub fn sources(&self) -> Vec<&MeasureSource> {
        let mut sources = Vec::new();
        add_new(&mut sources, self.tiles.iter().flat_map(|tile| tile.kind.sources()));
        sources
    }

    /// A token without a list gains nothing by a dashboard, but for a metric's aggregates over any span.
    fn is_for(&self, caller: &Caller, catalog: &Catalog) -> bool {
        let sources = self.sources();
        if caller.only.is_some() && sources.iter().any(|source| source.owner.is_none()) {
            return false;
        }
        if caller.has_list() {
            return caller.may_read_dashboard(&self.name) || self.is_default && caller.may_read_metric(&self.name);
        }
        let is_readable = |it: &&MeasureSource| {
            visible_tables::find(it.rows_of.as_deref().unwrap_or(it.read_as()), catalog, caller).is_some()
        };
        caller.sees_rows || sources.iter().all(is_readable)
    }
}
