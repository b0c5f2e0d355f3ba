//! A tile as its dashboard defines it, and as one request needs it. Pure.
//!
//! Invariant: a filter applies to all measures of a tile or to none, and the tile says which filters it lacks.

use std::sync::Arc;

use holdfast_model::label::Label;
use holdfast_query::measures::Measure;
use holdfast_query::measures::conversion::ExchangeRates;
use holdfast_query::measures::source::{Dimension, MeasureSource, SourceClocks};

use crate::filter::{ColumnFilter, are_alike};
use crate::ordering::{OrderNames, OrderTerm};
use crate::request::RequestScope;

#[derive(Debug, Clone)]
pub struct Tile {
    pub title: Option<Label>,
    /// In place of the dashboard's.
    pub span: Option<String>,
    pub kind: TileKind,
}

#[derive(Debug, Clone)]
pub enum TileKind {
    Figure {
        measure: Arc<Measure>,
        goal: Option<TileGoal>,
    },
    Series {
        measures: Vec<Arc<Measure>>,
        lines: Option<SeriesLines>,
    },
    Groups {
        measure: Arc<Measure>,
        by: String,
        limit: usize,
        is_ranking: bool,
    },
    Table {
        measures: Vec<Arc<Measure>>,
        by: Option<String>,
        page: TilePage,
    },
    Funnel(Vec<Arc<Measure>>),
    Cohorts {
        measure: Arc<Measure>,
        /// The group with each row's first month. Without it, that is found in all rows.
        first_month: Option<String>,
    },
    Rows {
        source: Arc<MeasureSource>,
        columns: Vec<String>,
        page: TilePage,
    },
    Section,
    /// In place of the figure of an aggregate that is no measure.
    Refused {
        name: String,
        reason: String,
    },
}

#[derive(Debug, Clone)]
pub enum TileGoal {
    Amount(String),
    Measure(Arc<Measure>),
    /// It is for other rows or another currency than the figure has now.
    Unknown,
}

/// A line for each of the largest groups.
#[derive(Debug, Clone)]
pub struct SeriesLines {
    pub by: String,
    pub limit: usize,
}

#[derive(Debug, Clone)]
pub struct TilePage {
    /// A measure or a column, with `-` before it for the largest first.
    pub order: Option<String>,
    pub offset: usize,
    pub limit: usize,
}

/// A tile whose measures fit its scope.
pub struct ScopedTile {
    pub index: usize,
    pub tile: Tile,
    /// With the filters that apply to it.
    pub scope: RequestScope,
    pub unfiltered: Vec<String>,
}

/// What is needed to fit tiles.
#[derive(Clone, Copy)]
pub struct TileFitting<'a> {
    pub rates: Option<&'a ExchangeRates>,
    /// May a filter read a metric's rows, for a column that the metric lacks?
    pub may_read_rows: bool,
}

impl TileFitting<'_> {
    pub fn has_column(self, measure: &Measure, column: &Dimension) -> bool {
        let name = &column.name;
        let own = if self.may_read_rows { measure.column(name) } else { measure.dimension(name).cloned() };
        own.is_some_and(|own| are_alike(&own, column))
    }

    fn applies(self, kind: &TileKind, filter: &ColumnFilter) -> bool {
        match kind {
            TileKind::Rows { source, .. } => {
                source.column(&filter.column.name).is_some_and(|own| are_alike(&own, &filter.column))
            }
            _ => kind.measures().iter().all(|measure| self.has_column(measure, &filter.column)),
        }
    }

    pub fn fit(self, index: usize, tile: &Tile, scope: RequestScope) -> ScopedTile {
        let (filters, lacking): (Vec<_>, Vec<_>) =
            scope.filters.into_iter().partition(|it| self.applies(&tile.kind, it));
        let scope = RequestScope { filters, ..scope };
        let fitted = |measure: &Arc<Measure>| {
            Arc::new(scope.fit(measure, &[], self.rates).expect("it has the columns of the filters that apply"))
        };
        let mut kind = tile.kind.clone();
        kind.measures_mut().iter_mut().for_each(|measure| *measure = fitted(measure));
        if let TileKind::Figure { measure, goal: Some(goal) } = &mut kind {
            let is_as_defined = scope.filters.is_empty() && measure.currency == tile.kind.measures()[0].currency;
            *goal = match &*goal {
                TileGoal::Measure(own) if scope.filters.iter().all(|it| self.has_column(own, &it.column)) => {
                    Some(fitted(own))
                        .filter(|it| it.currency == measure.currency)
                        .map_or(TileGoal::Unknown, TileGoal::Measure)
                }
                TileGoal::Amount(_) if is_as_defined => goal.clone(),
                _ => TileGoal::Unknown,
            };
        }
        let unfiltered = lacking.into_iter().map(|filter| filter.column.name).collect();
        ScopedTile { index, tile: Tile { kind, ..tile.clone() }, scope, unfiltered }
    }
}

impl TileKind {
    /// Without a goal.
    pub fn measures(&self) -> &[Arc<Measure>] {
        match self {
            Self::Figure { measure, .. } | Self::Groups { measure, .. } | Self::Cohorts { measure, .. } => {
                std::slice::from_ref(measure)
            }
            Self::Series { measures, .. } | Self::Table { measures, .. } | Self::Funnel(measures) => measures,
            Self::Rows { .. } | Self::Section | Self::Refused { .. } => &[],
        }
    }

    fn measures_mut(&mut self) -> &mut [Arc<Measure>] {
        match self {
            Self::Figure { measure, .. } | Self::Groups { measure, .. } | Self::Cohorts { measure, .. } => {
                std::slice::from_mut(measure)
            }
            Self::Series { measures, .. } | Self::Table { measures, .. } | Self::Funnel(measures) => measures,
            Self::Rows { .. } | Self::Section | Self::Refused { .. } => &mut [],
        }
    }

    pub fn measures_and_goal(&self) -> impl Iterator<Item = &Measure> {
        let goal = if let Self::Figure { goal: Some(TileGoal::Measure(goal)), .. } = self { Some(goal) } else { None };
        self.measures().iter().chain(goal).map(|measure| &**measure)
    }

    pub fn sources(&self) -> Vec<&MeasureSource> {
        match self {
            Self::Rows { source, .. } => vec![source],
            _ => self.measures_and_goal().flat_map(Measure::sources).map(|source| &**source).collect(),
        }
    }

    /// Of all times that it cuts into days. A stored first month is the cluster's, whatever its source's time is.
    pub fn clocks(&self) -> Vec<SourceClocks> {
        let first_months = matches!(self, Self::Cohorts { first_month: Some(_), .. }).then_some(SourceClocks::Cluster);
        self.sources().into_iter().map(|source| source.clocks).chain(first_months).collect()
    }

    pub fn by(&self) -> Option<&str> {
        match self {
            Self::Groups { by, .. } | Self::Series { lines: Some(SeriesLines { by, .. }), .. } => Some(by),
            Self::Table { by, .. } => by.as_deref(),
            _ => None,
        }
    }

    pub fn page(&self) -> Option<&TilePage> {
        if let Self::Table { page, .. } | Self::Rows { page, .. } = self { Some(page) } else { None }
    }

    /// Another page or order. `None` keeps what it has.
    pub fn turn(&mut self, order: Option<&str>, offset: Option<usize>) -> Result<(), String> {
        match self {
            Self::Table { page, .. } | Self::Rows { page, .. } => {
                page.order = order.map(str::to_owned).or(page.order.take());
                page.offset = offset.unwrap_or(page.offset);
                self.check_order()
            }
            _ if order.is_none() && offset.is_none() => Ok(()),
            _ => Err("only a table and rows have `order` and `offset`".into()),
        }
    }

    /// It lists up to so many groups or rows.
    pub fn list_up_to(&mut self, most: usize) {
        match self {
            Self::Groups { limit, .. } => *limit = most,
            Self::Table { page, .. } | Self::Rows { page, .. } => page.limit = most,
            _ => {}
        }
    }

    /// Of a table or of rows, whose columns count as groups.
    pub fn order(&self) -> Result<Option<OrderTerm>, String> {
        let Some(order) = self.page().and_then(|page| page.order.as_deref()) else { return Ok(None) };
        let columns = match self {
            Self::Rows { columns, .. } => columns.iter().map(String::as_str).collect(),
            _ => Vec::from_iter(self.by()),
        };
        let measures = self.measures().iter().map(|it| it.name.as_str()).collect();
        OrderNames { measures, columns, has_windows: false }.term(order).map(Some)
    }

    pub fn check_order(&self) -> Result<(), String> {
        self.order().map(drop)
    }
}
