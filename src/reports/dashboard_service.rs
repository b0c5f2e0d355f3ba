//! Runs the queries of a dashboard or an explanation, as any other client would.
//!
//! Invariant: a tile that fails does not fail the others. Only a dashboard that the caller may read lends its rights, and never other keys.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use arrow::array::RecordBatch;
use futures::stream::{self, StreamExt};
use holdfast_model::catalog::Catalog;
use holdfast_model::label::Label;
use holdfast_model::work_limit::WorkStep;
use holdfast_model::zone::Tz;
use holdfast_rpc::caller::Caller;

use crate::clocks;
use crate::definition::{Dashboard, Tile, TileKind};
use crate::document::{
    DashboardDocument, DashboardEntry, ExplanationDocument, MeasureDocument, SpansDocument, TileProblem,
};
use crate::names::{self, NameTable, Unnamed};
use crate::period::Period;
use crate::queries::{TileQueries, TileQuery};
use crate::request::RequestScope;
use crate::spans::SpanRequest;
use crate::tile_quality::{ALL_TIME, DoubtKind, TileQuality};
use crate::tiles::{self, TileAnswer, TileMaker};
use crate::why::{self, WhyError, WhyQuery};
use holdfast_query::admission::ClientId;
use holdfast_query::engine::answer_bytes;
use holdfast_query::measures::source::{MeasureSource, SourceClocks};
use holdfast_query::measures::{Measure, Measures};
use holdfast_query::quality::Quality;
use holdfast_query::relational::budget::allow;
use holdfast_query::serve::offload_service::on_thread;
use holdfast_query::serve::query_service::{QueryRequest, QueryService};
use holdfast_query::sql::builder::SqlSelect;
use holdfast_query::sql::built_query::BuiltQuery;
use holdfast_query::subscriptions::Reads;
use holdfast_query::{QueryError, text};

/// Few enough that two dashboards of one client are no flood.
const QUERIES_AT_ONCE: usize = 8;
/// The search for causes takes about so many times the memory of its rows.
const SEARCH_FACTOR: usize = 4;

/// The queries for one document.
pub struct DashboardRun<'a> {
    pub service: &'a QueryService,
    pub catalog: &'a Arc<Catalog>,
    pub measures: &'a Measures,
    pub client: ClientId,
    /// With the dashboard's rights, if there is one.
    pub caller: Arc<Caller>,
    pub is_of_dashboard: bool,
    pub language: &'a str,
    /// That whose days it shows. `None`: the cluster's, or each row's own.
    pub zone: Option<Tz>,
    /// Of all its queries together.
    pub deadline: Instant,
    pub reads: RefCell<Reads>,
}

/// Which windows a missing row may change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowReach {
    OwnWindow,
    /// Those up to a day away, by other clocks.
    NearbyWindows,
    AnyTime,
}

impl RowReach {
    fn for_measures(self, measures: &[Measure]) -> Self {
        if measures.iter().any(|measure| measure.formula.looks_back()) { Self::AnyTime } else { self }
    }
}

pub fn entry(dashboard: &Dashboard, language: &str) -> DashboardEntry {
    DashboardEntry {
        name: dashboard.name.clone(),
        title: Label::or_name(dashboard.title.as_ref(), &dashboard.name, language),
    }
}

impl DashboardRun<'_> {
    pub fn period(&self, request: &SpanRequest, measures: &[&Measure]) -> Result<Period, String> {
        let calendar = self.catalog.calendar();
        let now_us = self.service.now_ms() * 1_000;
        let now_us = self.zone.map_or(now_us, |zone| calendar.as_in(zone, now_us));
        let mut period = Period::new(request, measures, calendar, now_us)?;
        period.zone = clocks::other_than_clusters(self.zone, self.catalog);
        Ok(period)
    }

    fn reach(&self, sources: &[&MeasureSource]) -> RowReach {
        let shifts_times = self.zone.is_some() || sources.iter().any(|source| source.clocks == SourceClocks::Own);
        if shifts_times { RowReach::NearbyWindows } else { RowReach::OwnWindow }
    }

    /// Adds the doubts that follow from the definitions, whatever the rows are.
    fn judge(&self, measures: &[&Measure], sources: &[&MeasureSource], quality: &mut TileQuality) {
        if clocks::differ(sources, self.zone, self.catalog) {
            quality.add(DoubtKind::Clocks, ALL_TIME);
        }
        if measures.iter().any(|measure| measure.is_ambiguous()) {
            quality.add(DoubtKind::Ambiguous, ALL_TIME);
        }
    }

    /// It gives up the client's turn, which the next query needs.
    async fn ask(&self, select: SqlSelect, caller: &Arc<Caller>) -> Result<(RecordBatch, Quality), QueryError> {
        let built = Arc::new(BuiltQuery::new(select));
        let request = QueryRequest::of_built(&built, self.client);
        let result = self.service.answer_by(request, caller, self.deadline).await;
        match &result {
            Ok(result) => self.reads.borrow_mut().extend(&result.reads),
            Err(_) => self.reads.borrow_mut().retry(),
        }
        result.map(|result| (result.rows, result.quality))
    }

    async fn answer(&self, select: SqlSelect, reach: RowReach) -> Result<TileAnswer, QueryError> {
        // The route has checked the measures. In another zone they may read rows, which the caller itself may not.
        let (rows, mut quality) = self.ask(select, &Arc::new(self.caller.for_dashboard())).await?;
        quality.affects_all_times |= reach == RowReach::AnyTime;
        // Without that list any decimal is taken for an amount, also a weight.
        if self.catalog.money().amounts.is_some() {
            quality.doubt_added_currencies();
        }
        // Of some table nothing could be read. Sales less no refunds would look like a number.
        if quality.as_of_ms.is_none() && !quality.exact {
            return Err(QueryError::QualityNotMet(quality.first_reason()));
        }
        let quality = TileQuality::of(&quality, self.catalog.calendar(), reach != RowReach::OwnWindow);
        Ok(TileAnswer { rows, quality, has_only_top_groups: false })
    }

    async fn tile_answer(&self, query: &TileQuery, reach: RowReach) -> Result<TileAnswer, QueryError> {
        let reach = match query {
            TileQuery::Totals(request) | TileQuery::Groups(request, _) | TileQuery::Series(request) => {
                reach.for_measures(&request.measures)
            }
            TileQuery::Other(_) => reach,
        };
        let answer = self.answer(query.select(), reach).await;
        let top = matches!(answer, Err(QueryError::RowsLimit(_))).then(|| query.of_top_groups()).flatten();
        let Some(top) = top else { return answer };
        Ok(TileAnswer { has_only_top_groups: true, ..Box::pin(self.answer(top, reach)).await? })
    }

    /// Where names cannot be read, the ids stay. Gives the quality of the others, by their column.
    async fn name(&self, shown: Vec<Unnamed<'_>>) -> BTreeMap<String, TileQuality> {
        let mut found = BTreeMap::new();
        let mut qualities = BTreeMap::new();
        for (source, ids) in names::wanted(&shown, self.catalog) {
            let Ok(table) = NameTable::new(source, self.catalog) else { continue };
            let Some(select) = table.query(&ids) else { continue };
            // The ids are from the caller's own rows.
            let only = self.caller.only.clone().filter(|_| table.has_owner || !self.is_of_dashboard);
            let caller = Arc::new(Caller { only, ..Caller::clone(&self.caller) });
            if let Ok((rows, quality)) = self.ask(select, &caller).await
                && rows.num_rows() > 0
            {
                found.insert(source, rows);
                qualities.insert(source, TileQuality::of_names(&quality, self.catalog.calendar()));
            }
        }
        let of_column = |column: &str| qualities.get(self.catalog.presentation().dimension(column)?.names.as_deref()?);
        let by_column =
            shown.iter().filter_map(|it| Some((it.column.to_owned(), of_column(it.column)?.clone()))).collect();
        names::label(shown, &found, self.catalog, self.language);
        by_column
    }

    pub fn fit(&self, measure: &Measure, scope: &RequestScope) -> Measure {
        scope.fit(measure, &[], self.measures.rates.as_ref()).unwrap_or_else(|| measure.clone())
    }

    /// A ranking of merchants says nothing to one of them.
    fn is_shown(&self, tile: &Tile) -> bool {
        let TileKind::Groups { measure, by, .. } = &tile.kind else { return true };
        self.caller.only.as_ref().is_none_or(|only| only.keys().len() > 1)
            || measure.sources()[0].owner.as_ref() != Some(by)
    }

    pub async fn dashboard(
        &self,
        dashboard: &Dashboard,
        scope: &RequestScope,
        problem: &dyn Fn(QueryError) -> TileProblem,
    ) -> DashboardDocument {
        let period = &scope.period;
        let fitted = |tile: &Tile| Tile { kind: tile.kind.with_measures(|it| self.fit(it, scope)), ..tile.clone() };
        let shown: Vec<_> = dashboard.tiles.iter().filter(|tile| self.is_shown(tile)).map(fitted).collect();
        let queries = TileQueries::new(&shown, scope, self.catalog);
        let reach = self.reach(&dashboard.sources());
        let answers = stream::iter(&queries.queries).map(|query| self.tile_answer(query, reach));
        let answers: Vec<_> = answers.buffered(QUERIES_AT_ONCE).collect().await;
        let maker = TileMaker { period, catalog: self.catalog, language: self.language, answers: &answers, problem };
        let mut tiles: Vec<_> = queries.tiles.iter().map(|(tile, places)| maker.tile(tile, places)).collect();
        let of_names = self.name(tiles.iter_mut().flat_map(tiles::unnamed).collect()).await;
        for (tile, (Tile { kind, .. }, _)) in tiles.iter_mut().zip(&queries.tiles) {
            self.judge(&Vec::from_iter(kind.measures().iter().map(|it| &**it)), &kind.sources(), &mut tile.quality);
            if matches!(kind, TileKind::Rows { source, columns, .. } if source.misread_rows(columns).is_some()) {
                tile.quality.add(DoubtKind::Ambiguous, ALL_TIME);
            }
            let shown: Vec<_> = tiles::unnamed(tile).iter().filter_map(|it| of_names.get(it.column)).collect();
            shown.into_iter().for_each(|quality| tile.quality.merge(quality));
        }
        let described = |measure: &Measure| {
            let explains = measure.formula.can_be_split()
                && !why::usual_columns(measure, Some(&dashboard.why), &self.caller).is_empty();
            MeasureDocument::of(measure, self.language, explains)
        };
        let refused = dashboard.tiles.iter().filter_map(|tile| match &tile.kind {
            TileKind::Refused { name, .. } => Some(MeasureDocument::named(name)),
            _ => None,
        });
        let measures = dashboard.measures().into_iter().map(described).chain(refused);
        DashboardDocument {
            entry: entry(dashboard, self.language),
            timezone: self.zone.map_or(period.calendar.name(), |zone| zone.name()).to_owned(),
            today: text::day(period.today),
            spans: SpansDocument::of(period),
            grain: period.grain.as_str(),
            grains: period.grains.iter().map(|grain| grain.as_str()).collect(),
            measures: measures.map(|measure| (measure.name.clone(), measure)).collect(),
            tiles,
        }
    }

    /// The search goes over all groups of the answer, so it is no work for a worker.
    async fn causes(&self, query: &WhyQuery<'_>, answer: TileAnswer) -> Result<ExplanationDocument, WhyError> {
        let measure = query.measure.clone();
        let scope = query.scope.clone();
        let columns: Vec<String> = query.columns.iter().map(|it| it.to_string()).collect();
        let currency = query.currency.map(str::to_owned);
        let catalog = self.catalog.clone();
        let language = self.language.to_owned();
        let share = self.service.pools.share(self.client, &self.caller);
        let search = on_thread(&share, move |limit| {
            allow(&**limit, WorkStep::Holding(answer_bytes(&answer.rows) * SEARCH_FACTOR))?;
            let columns = columns.iter().map(String::as_str).collect();
            let query = WhyQuery { measure: &measure, columns, scope: &scope, currency: currency.as_deref() };
            query.document(answer, &catalog, &language)
        });
        self.service.by_deadline(self.deadline, search).await?
    }

    pub async fn explanation(&self, query: WhyQuery<'_>) -> Result<ExplanationDocument, WhyError> {
        let sources: Vec<_> = query.measure.sources().into_iter().map(|source| &**source).collect();
        let mut answer =
            self.answer(query.select(), self.reach(&sources).for_measures(std::slice::from_ref(query.measure))).await?;
        self.judge(&[query.measure], &sources, &mut answer.quality);
        let mut document = self.causes(&query, answer).await?;
        let groups = document.causes.iter_mut().flat_map(|cause| &mut cause.groups);
        let shown = groups
            .filter_map(|it| Some(Unnamed { column: &it.name, value: it.value.clone()?, label: &mut it.value_label }));
        self.name(shown.collect()).await.values().for_each(|quality| document.quality.merge(quality));
        Ok(document)
    }
}
