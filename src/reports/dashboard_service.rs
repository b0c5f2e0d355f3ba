//! Computes a dashboard's tiles beside each other.
//!
//! Invariant: a tile that fails does not fail the others, and a slow one holds up none that does not share its query.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use holdfast_model::label::Label;
use holdfast_query::engine::answer_bytes;
use holdfast_query::measures::Measure;
use holdfast_query::{QueryError, text};

use crate::definition::Dashboard;
use crate::document::{
    DashboardDocument, DashboardEntry, MeasureDocument, ShownColumn, ShownFilter, ShownValue, SpansDocument,
    TileContent, TileDocument, TileProblem,
};
use crate::filter::ColumnFilter;
use crate::names::{self, Unnamed, column_label};
use crate::queries::{QueryPlace, TileAnswer, TileQueries, TileQuery};
use crate::request::RequestScope;
use crate::request_service::TABLE_FACTOR;
use crate::rights::MeasureRights;
use crate::run_service::ReportRun;
use crate::spans::{Comparison, SpanRequest};
use crate::tile::{ScopedTile, Tile, TileFitting, TileKind};
use crate::tile_quality::TileQuality;
use crate::tiles::{self, TileMaker};
use crate::why;

/// A tile that lists so few groups takes no more memory than its answer.
const SHORT_LIST: usize = 100;

/// Hears of a dashboard's parts as they are ready.
pub trait DashboardListener {
    /// All its tiles are pending.
    fn outline(&self, outline: &DashboardDocument);
    fn tile(&self, tile: &TileDocument);
    /// What the caller is told of a tile's failure.
    fn problem(&self, error: QueryError) -> TileProblem;
}

pub fn entry(dashboard: &Dashboard, language: &str) -> DashboardEntry {
    DashboardEntry {
        name: dashboard.name.clone(),
        title: Label::or_name(dashboard.title.as_ref(), &dashboard.name, language),
    }
}

impl ReportRun<'_> {
    pub fn fitting(&self) -> TileFitting<'_> {
        TileFitting {
            rates: self.measures.rates.as_ref(),
            may_read_rows: self.caller.has_list() || self.caller.sees_rows,
        }
    }

    /// A ranking of merchants says nothing to one of them.
    fn is_shown(&self, tile: &Tile) -> bool {
        let TileKind::Groups { measure, by, .. } = &tile.kind else { return true };
        self.caller.only.as_ref().is_none_or(|only| only.keys().len() > 1)
            || measure.sources()[0].owner.as_ref() != Some(by)
    }

    /// `span`: that of `scope`.
    pub fn scoped_tiles(
        &self,
        dashboard: &Dashboard,
        span: &SpanRequest,
        scope: &RequestScope,
    ) -> Result<Vec<ScopedTile>, String> {
        // Chosen days are a match only for the dashboard's span.
        let comparison =
            if matches!(span.comparison, Comparison::Days(_)) { Comparison::Previous } else { span.comparison.clone() };
        let scoped = |(index, tile): (usize, &Tile)| {
            let own = SpanRequest {
                span: tile.span.clone(),
                days: None,
                comparison: comparison.clone(),
                grain: None,
                ..*span
            };
            let period =
                if tile.span.is_some() { self.period(&own, &dashboard.measures())? } else { scope.period.clone() };
            Ok(self.fitting().fit(index, tile, scope.with_period(period)))
        };
        dashboard.tiles.iter().filter(|tile| self.is_shown(tile)).enumerate().map(scoped).collect()
    }

    fn maker<'a>(&'a self, queries: &'a [TileQuery]) -> TileMaker<'a> {
        let most_rows = self.service.settings().rows_limit;
        TileMaker { catalog: self.catalog, language: self.language, timezone: self.timezone(), queries, most_rows }
    }

    pub async fn dashboard(
        &self,
        dashboard: &Dashboard,
        scope: &RequestScope,
        tiles: Vec<ScopedTile>,
        listener: &dyn DashboardListener,
    ) -> DashboardDocument {
        let mut all = TileQueries::default();
        let places: Vec<_> = tiles.iter().map(|it| all.add_tile(&it.tile, &it.scope, self.catalog)).collect();
        let queries: Arc<[TileQuery]> = all.queries.into();
        let pending = tiles.iter().map(|tile| self.maker(&queries).pending(tile)).collect();
        let mut document = self.outline(dashboard, scope, pending);
        listener.outline(&document);
        let answers: Vec<_> = self.answers_to(&queries).await.into_iter().map(|it| it.boxed_local().shared()).collect();
        let finished = tiles.into_iter().zip(places).zip(&mut document.tiles).map(async |((scoped, places), tile)| {
            let made = async {
                let own = try_join_all(places.iter().map(|place| answers[place.query].clone())).await?;
                self.fill(tile, AnsweredTile { scoped, places, answers: own, queries: queries.clone() }).await
            };
            if let Err(error) = made.await {
                tile.content = TileContent::Failed { problem: listener.problem(error) };
            }
            listener.tile(tile);
        });
        join_all(finished).await;
        label_filters(&mut document);
        document
    }

    async fn fill(&self, tile: &mut TileDocument, answered: AnsweredTile) -> Result<(), QueryError> {
        let kind = answered.scoped.tile.kind.clone();
        let bytes: usize = answered.answers.iter().map(|answer| answer_bytes(&answer.rows)).sum();
        let catalog = self.catalog.clone();
        let language = self.language.to_owned();
        let timezone = self.timezone().to_owned();
        let most_rows = self.service.settings().rows_limit;
        let is_short_list = matches!(kind, TileKind::Groups { limit, .. } if limit <= SHORT_LIST);
        let made = self.compute(bytes * if is_short_list { 1 } else { TABLE_FACTOR }, move || {
            let AnsweredTile { scoped, places, answers, queries } = answered;
            let maker =
                TileMaker { catalog: &catalog, language: &language, timezone: &timezone, queries: &queries, most_rows };
            maker.content(&scoped, &places, &answers)
        });
        let (mut quality, content): (TileQuality, _) = made.await??;
        tile.content = content;
        self.name(tiles::unnamed(tile)).await.iter().for_each(|names| quality.merge(names));
        kind.measures_and_goal().for_each(|measure| self.judge(measure, &mut quality));
        match &kind {
            TileKind::Rows { source, columns, .. } => self.judge_rows(source, columns, &mut quality),
            _ => self.judge_clocks(&kind.clocks(), &mut quality),
        }
        tile.quality = quality;
        Ok(())
    }

    fn outline(&self, dashboard: &Dashboard, scope: &RequestScope, tiles: Vec<TileDocument>) -> DashboardDocument {
        let period = &scope.period;
        let rights = MeasureRights::new(&self.caller, self.catalog);
        let described = |measure: &Measure| {
            let explains = measure.formula.can_be_split()
                && !why::usual_columns(measure, Some(&dashboard.why), &self.caller).is_empty();
            let has_rows = rights.may_see_rows(measure);
            MeasureDocument { has_rows, ..MeasureDocument::of(measure, self.language, explains) }
        };
        let refused = dashboard.tiles.iter().filter_map(|tile| match &tile.kind {
            TileKind::Refused { name, .. } => Some(MeasureDocument::named(name)),
            _ => None,
        });
        let measures = dashboard.measures().into_iter().map(described).chain(refused);
        DashboardDocument {
            entry: entry(dashboard, self.language),
            timezone: self.timezone().to_owned(),
            today: text::day(period.today),
            spans: SpansDocument::of(period),
            grain: period.grain.as_str(),
            grains: period.grains.iter().map(|grain| grain.as_str()).collect(),
            measures: measures.map(|measure| (measure.name.clone(), measure)).collect(),
            filterable: dashboard.columns().iter().map(|column| self.shown_column(&column.name)).collect(),
            filters: scope.filters.iter().map(|filter| self.shown_filter(filter)).collect(),
            tiles,
        }
    }

    pub fn shown_column(&self, name: &str) -> ShownColumn {
        ShownColumn { name: name.to_owned(), label: column_label(name, self.catalog, self.language), format: None }
    }

    /// No name is looked up: the caller could ask for that of any id.
    fn shown_filter(&self, filter: &ColumnFilter) -> ShownFilter {
        let ShownColumn { name, label, .. } = self.shown_column(&filter.column.name);
        let written = filter.chosen().iter().map(|value| value.as_ref().map(|it| it.written.clone()));
        let mut values: Vec<_> = written.map(|value| ShownValue { value, label: None }).collect();
        let shown = values
            .iter_mut()
            .filter_map(|it| Some(Unnamed { column: &name, value: it.value.clone()?, label: &mut it.label }));
        names::label(shown.collect(), &BTreeMap::new(), self.catalog, self.language);
        ShownFilter { name, label, values }
    }
}

struct AnsweredTile {
    scoped: ScopedTile,
    places: Vec<QueryPlace>,
    /// One for each place.
    answers: Vec<TileAnswer>,
    queries: Arc<[TileQuery]>,
}

/// A filter's value gets the name that a tile shows for it.
fn label_filters(document: &mut DashboardDocument) {
    for shown in document.tiles.iter_mut().filter(|tile| tile.by.is_some()).flat_map(tiles::unnamed) {
        let filters = document.filters.iter_mut().filter(|filter| filter.name.eq_ignore_ascii_case(shown.column));
        for own in filters.flat_map(|it| &mut it.values).filter(|it| it.value.as_ref() == Some(&shown.value)) {
            own.label = own.label.take().or_else(|| shown.label.clone());
        }
    }
}
