//! Checks the `[[dashboard]]`s against the measures, and gives each metric one of its own. Pure.
//!
//! Invariant: all queries of a defined dashboard can be planned, so nothing that it reads can be dropped.

use std::sync::Arc;

use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::dashboard::DashboardConfig;
use holdfast_model::label::Label;
use holdfast_model::measure::MeasureFormat;
use holdfast_model::metric::Metric;
use holdfast_model::suggestions::advice;
use holdfast_query::measures::source::{Dimension, MeasureSource};
use holdfast_query::measures::{self, DefinitionMistake, Measure, Measures};
use holdfast_query::quality::add_new;
use holdfast_query::relational::built_schema;
use holdfast_query::sql::built_query::BuiltQuery;
use holdfast_rpc::caller::Caller;

use crate::names::NameTable;
use crate::period::Period;
use crate::queries::TileQueries;
use crate::request::RequestScope;
use crate::rights;
use crate::spans::SpanRequest;
use crate::tile::{Tile, TileKind};
use crate::tile_config::{self, LISTED};

const MOST_DASHBOARDS: usize = 200;
/// Each is a query. A figure counts as one.
pub const MOST_TILES: usize = 40;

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
    /// The columns that may explain a change, and that may be filtered.
    pub why: Vec<String>,
    /// It is the default one of the metric with its name.
    is_default: bool,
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
        let scope = RequestScope::of(period);
        let mut all = TileQueries::default();
        for tile in &dashboard.tiles {
            all.add_tile(tile, &scope, catalog);
        }
        for query in all.queries {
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
            let own = tile_config::tiles(tile, &self.measures, catalog);
            tiles.extend(own.map_err(|reason| (vec!["tiles".into(), index.to_string()], reason))?);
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

    /// `None`: none of its aggregates is a number.
    fn default_of(&self, metric: &Metric, catalog: &Catalog) -> Option<Dashboard> {
        let figure = |name: String| match self.measures.refusal(&name) {
            Some(reason) => Some(TileKind::Refused { reason: reason.into(), name }),
            None => self.measures.get(&name).cloned().map(|measure| TileKind::Figure { measure, goal: None }),
        };
        let mut kinds: Vec<_> =
            metric.aggregates.iter().filter_map(|it| figure(format!("{}.{}", metric.name, it.name))).collect();
        let measures = kinds.iter().flat_map(TileKind::measures);
        let main = measures
            .min_by_key(|it| (!it.formula.adds_up(), it.format != MeasureFormat::Money, it.formula.is_whole_number()));
        if let Some(main) = main.cloned() {
            kinds.push(TileKind::Series { measures: vec![main.clone()], lines: None });
            let mut dimensions = main.dimensions();
            // The owner comes first in a metric, and last on a dashboard.
            dimensions.rotate_left(1);
            for dimension in dimensions.into_iter().filter(|it| main.apart_by() != Some(&it.name)) {
                let has_names = catalog.presentation().dimension(&dimension.name).is_some_and(|it| it.names.is_some());
                let is_id = has_names || dimension.data_type == DataType::Int64 || dimension.name.ends_with("_id");
                let by = dimension.name.clone();
                kinds.push(TileKind::Groups { measure: main.clone(), by, limit: LISTED.into(), is_ranking: is_id });
            }
        }
        let tiles: Vec<_> = kinds.into_iter().map(|kind| Tile { title: None, span: None, kind }).collect();
        (!tiles.is_empty())
            .then(|| Dashboard { is_default: true, ..Dashboard::new(&metric.name, None, tiles, Vec::new()) })
    }
}

impl Dashboard {
    fn new(name: &str, title: Option<Label>, tiles: Vec<Tile>, mut why: Vec<String>) -> Self {
        add_new(&mut why, tiles.iter().filter_map(|tile| tile.kind.by()).map(str::to_owned));
        Self { name: name.to_owned(), title, tiles, why, is_default: false }
    }

    /// As often as they are shown.
    pub fn measures(&self) -> Vec<&Measure> {
        self.tiles.iter().flat_map(|tile| tile.kind.measures()).map(|measure| &**measure).collect()
    }

    /// Those of `why`, each as the first measure that has it.
    pub fn columns(&self) -> Vec<Dimension> {
        let measures = self.measures();
        let mut all = Vec::new();
        add_new(
            &mut all,
            self.why.iter().filter_map(|name| measures.iter().find_map(|it| it.dimension(name)).cloned()),
        );
        all
    }

    pub fn column(&self, name: &str) -> Result<Dimension, String> {
        let all = self.columns();
        all.iter().find(|it| it.name.eq_ignore_ascii_case(name)).cloned().ok_or_else(|| {
            format!("the dashboard cannot be filtered by '{name}'{}", advice(name, all.iter().map(|it| &*it.name)))
        })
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
        caller.sees_rows || sources.iter().all(|source| rights::may_aggregate(source, caller, catalog))
    }
}

#[cfg(test)]
#[path = "definition_tests.rs"]
mod tests;
