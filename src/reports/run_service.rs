//! Runs the queries of one document, as any other client would.
//!
//! Invariant: all share one deadline. Only what the route has allowed lends its rights, and never other keys.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use arrow::array::RecordBatch;
use holdfast_model::catalog::Catalog;
use holdfast_model::work_limit::WorkStep;
use holdfast_query::QueryError;
use holdfast_query::admission::ClientId;
use holdfast_query::measures::source::{MeasureSource, SourceClocks};
use holdfast_query::measures::{Measure, Measures};
use holdfast_query::quality::Quality;
use holdfast_query::read::document_reads_service::DocumentReads;
use holdfast_query::relational::budget::allow;
use holdfast_query::serve::document_service::DocumentQueries;
use holdfast_query::serve::offload_service::on_thread;
use holdfast_query::serve::query_service::{QueryRequest, QueryService};
use holdfast_query::sql::builder::SqlSelect;
use holdfast_query::sql::built_query::BuiltQuery;
use holdfast_query::sql::plan_cache::PlanCache;
use holdfast_query::subscriptions::Reads;
use holdfast_rpc::caller::Caller;
use tokio::sync::Semaphore;

use crate::built_requests::BuiltRequests;
use crate::names::{self, NameTable, Names, Unnamed};
use crate::period::Period;
use crate::queries::{QueryTraits, RowReach, TileAnswer, TileQuery};
use crate::spans::SpanRequest;
use crate::tile_quality::{ALL_TIME, DoubtKind, TileQuality};
use crate::{clocks, definitions_service};

/// Few enough that two dashboards of one client are no flood.
const QUERIES_AT_ONCE: usize = 8;
const IDS_AT_ONCE: usize = 1_000;
/// Work on an answer up to this size takes less than a thread's start.
const SMALL_BYTES: usize = 64 << 10;

pub struct ReportRun<'a> {
    pub service: &'a QueryService,
    pub catalog: &'a Arc<Catalog>,
    pub measures: &'a Measures,
    pub client: ClientId,
    /// The token's, with the request's keys and zone.
    pub caller: Arc<Caller>,
    /// An operator has chosen the columns, so their names need no right of their own.
    pub lends_names: bool,
    pub language: &'a str,
    built: Arc<BuiltRequests>,
    deadline: Instant,
    reads: RefCell<Reads>,
    document: DocumentReads,
    turns: Semaphore,
}

impl<'a> ReportRun<'a> {
    pub fn new(
        service: &'a QueryService,
        plans: &'a PlanCache,
        client: ClientId,
        caller: Caller,
        language: &'a str,
    ) -> Self {
        Self {
            service,
            catalog: plans.catalog(),
            measures: plans.measures(),
            client,
            caller: Arc::new(caller),
            lends_names: false,
            language,
            built: definitions_service::built_requests(plans),
            deadline: service.deadline(),
            reads: RefCell::default(),
            document: DocumentReads::default(),
            turns: Semaphore::new(QUERIES_AT_ONCE),
        }
    }

    pub fn timezone(&self) -> &str {
        self.caller.timezone.map_or(self.catalog.calendar().name(), |zone| zone.name())
    }

    pub fn period(&self, request: &SpanRequest, measures: &[&Measure]) -> Result<Period, String> {
        let calendar = self.catalog.calendar();
        let now_us = self.service.now_ms() * 1_000;
        let now_us = self.caller.timezone.map_or(now_us, |zone| calendar.as_in(zone, now_us));
        let mut period = Period::new(request, measures, calendar, now_us)?;
        period.zone = clocks::other_than_clusters(self.caller.timezone, self.catalog);
        period.has_zone = self.caller.timezone.is_some();
        Ok(period)
    }

    /// What its queries have read so far.
    pub fn take_reads(&self) -> Reads {
        self.reads.take()
    }

    /// Adds the doubts that follow from the definitions, whatever the rows are.
    pub fn judge(&self, measure: &Measure, quality: &mut TileQuality) {
        self.judge_clocks(&Vec::from_iter(measure.sources().into_iter().map(|it| it.clocks)), quality);
        if measure.is_ambiguous() {
            quality.add(DoubtKind::Ambiguous, ALL_TIME);
        }
    }

    pub fn judge_clocks(&self, clocks: &[SourceClocks], quality: &mut TileQuality) {
        if clocks::differ(clocks, self.caller.timezone, self.catalog) {
            quality.add(DoubtKind::Clocks, ALL_TIME);
        }
    }

    pub fn judge_rows(&self, source: &MeasureSource, columns: &[String], quality: &mut TileQuality) {
        self.judge_clocks(&[source.clocks], quality);
        if source.misread_rows(columns, self.catalog).is_some() {
            quality.add(DoubtKind::Ambiguous, ALL_TIME);
        }
    }

    /// It gives up the client's turn, which the next query needs.
    async fn ask(&self, built: &Arc<BuiltQuery>, caller: &Arc<Caller>) -> Result<(RecordBatch, Quality), QueryError> {
        let _turn = self.turns.acquire().await;
        let request = QueryRequest::of_built(built, &self.document, self.client);
        let result = self.service.answer_by(request, caller, self.deadline).await;
        match &result {
            Ok(result) => self.reads.borrow_mut().extend(&result.reads),
            Err(_) => self.reads.borrow_mut().retry(),
        }
        result.map(|result| (result.rows, result.quality))
    }

    pub async fn answer(&self, select: SqlSelect, traits: QueryTraits) -> Result<TileAnswer, QueryError> {
        self.answer_built(&Arc::new(BuiltQuery::new(select)), traits).await
    }

    async fn answer_built(&self, built: &Arc<BuiltQuery>, traits: QueryTraits) -> Result<TileAnswer, QueryError> {
        // The route has checked the measures. In another zone they may read rows, which the caller itself may not.
        let (rows, mut quality) = self.ask(built, &Arc::new(self.caller.for_dashboard())).await?;
        quality.affects_all_times |= traits.reach == RowReach::AnyTime;
        // Without that list any decimal is taken for an amount, also a weight.
        if self.catalog.money().amounts.is_some() && !traits.converts_itself {
            quality.doubt_added_currencies();
        }
        // Of some table nothing could be read. Sales less no refunds would look like a number.
        if quality.as_of_ms.is_none() && !quality.exact {
            return Err(QueryError::QualityNotMet(quality.first_reason()));
        }
        let has_other_clocks = clocks::other_than_clusters(self.caller.timezone, self.catalog).is_some();
        let shifts_times = traits.reach != RowReach::OwnWindow || has_other_clocks;
        let quality = TileQuality::of(&quality, self.catalog.calendar(), shifts_times);
        Ok(TileAnswer { rows, quality, has_only_top_groups: false })
    }

    /// The answers to these queries, in their order. One merchant's are of one moment.
    pub async fn answers_to<'b>(
        &'b self,
        queries: &'b [TileQuery],
    ) -> Vec<impl Future<Output = Result<TileAnswer, QueryError>> + use<'a, 'b>> {
        let build = |query: &TileQuery| {
            query.request().map_or_else(|| Arc::new(BuiltQuery::new(query.select())), |it| self.built.query(it))
        };
        let built: Vec<_> = queries.iter().map(build).collect();
        let caller = &Arc::new(self.caller.for_dashboard());
        let all = DocumentQueries {
            service: self.service,
            built: &built,
            caller,
            client: self.client,
            deadline: self.deadline,
        };
        Box::pin(all.pin_moment(&self.document)).await;
        queries.iter().zip(built).map(|(query, built)| self.answer_to(query, built)).collect()
    }

    async fn answer_to(&self, query: &TileQuery, built: Arc<BuiltQuery>) -> Result<TileAnswer, QueryError> {
        let answer = self.answer_built(&built, query.traits()).await;
        let top = matches!(answer, Err(QueryError::RowsLimit(_))).then(|| query.of_top_groups()).flatten();
        let Some(top) = top else { return answer };
        Ok(TileAnswer { has_only_top_groups: true, ..Box::pin(self.answer(top, query.traits())).await? })
    }

    /// Work that needs so much memory. If that is much, it is no work for a worker.
    pub async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueryError> {
        if bytes <= SMALL_BYTES {
            return Ok(work());
        }
        self.compute_on_thread(bytes, work).await
    }

    pub async fn compute_on_thread<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueryError> {
        let share = self.service.pools.share(self.client, &self.caller);
        let done = on_thread(&share, move |limit| allow(&**limit, WorkStep::Holding(bytes)).map(|()| work()));
        self.service.by_deadline(self.deadline, Box::pin(done)).await?
    }

    /// Where names cannot be read, the ids stay. Gives the quality of the others.
    pub async fn name(&self, shown: Vec<Unnamed<'_>>) -> Vec<TileQuality> {
        let mut found = BTreeMap::<_, Names>::new();
        let mut qualities = Vec::new();
        for (source, ids) in names::wanted(&shown, self.catalog) {
            let Ok(table) = NameTable::new(source, self.catalog) else { continue };
            let caller = Arc::new(match self.lends_names {
                // The ids are from the caller's own rows.
                true => {
                    Caller { only: self.caller.only.clone().filter(|_| table.has_owner), ..self.caller.for_dashboard() }
                }
                false => Caller::clone(&self.caller),
            });
            for select in Vec::from_iter(ids).chunks(IDS_AT_ONCE).filter_map(|ids| table.query(ids)) {
                if let Ok((rows, quality)) = self.ask(&Arc::new(BuiltQuery::new(select)), &caller).await
                    && rows.num_rows() > 0
                {
                    found.entry(source).or_default().extend(names::read(&rows));
                    qualities.push(TileQuality::of_names(&quality, self.catalog.calendar()));
                }
            }
        }
        names::label(shown, &found, self.catalog, self.language);
        qualities
    }
}
