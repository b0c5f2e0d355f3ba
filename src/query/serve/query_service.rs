//! Answers queries: admission, plan, reads, execution, quality.
//!
//! This is no actor: a query owns its data, and what queries share (plans, blocks, counters) is built for concurrent
//! use. A mailbox would only make queries wait for each other.
//!
//! Invariant: an admitted query ends within the deadline, and is always released.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::stream::{self, StreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::id::Epoch;
use holdfast_model::metric::MetricTable;
use holdfast_model::mode::Modes;
use holdfast_model::token::IngestToken;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::locks::{read, write};
use holdfast_runtime::metrics::{Metrics, ServedByLabel};
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::cold::{Cold, Columns};
use holdfast_tiers::{OwnerReads, Sink};
use prometheus_client::metrics::histogram::Histogram;
use tokio::task::yield_now;
use tokio::time::timeout_at;

use super::agreements_service::Agreements;
use super::bound_query_service::{BoundQuery, read_keys};
use super::client_bytes_service::ClientBytes;
use super::commit_choice_service::CommitChooser;
pub use super::finish_service::QueryResult;
use super::finish_service::{DraftAnswer, QueryUsage};
use super::offload_service::{SLICE_BYTES, on_thread, within_slice};
use super::planning_service::{self, PlannedText};
use super::share_service::{QueryPools, QueryShare, ShareNeed};
use super::without_owner_service::HeardRowsWithoutOwner;
use crate::QueryError;
use crate::admission::{AdmissionLimits, ClientId};
use crate::caller_view::note_on_clocks;
use crate::lookups::copy_service::{LookupCopies, LookupRoute};
use crate::quality::{ColdTrouble, Quality, QualityRequirement, ServedBy};
use crate::query_log::QueryLog;
use crate::read::blocks::{LocalBlocks, ReadKey};
use crate::read::compare_service::Comparer;
use crate::read::differences::Differences;
use crate::read::document_reads_service::{DocumentRead, DocumentReads};
use crate::read::permit::{LazyPermit, QuerySlots};
use crate::read::reader_service::BlockReader;
use crate::read::reading::{PartitionRead, ReadRequirement};
use crate::read::scan::cache::RowsCache;
use crate::read::single_flight::SingleFlight;
use crate::read::waiting_service::ReadPatience;
use crate::settings::Settings;
use crate::sql::built_query::BuiltQuery;
use crate::sql::cold_columns::cold_columns;
use crate::sql::parameters::QueryText;
use crate::sql::plan_cache::{PlanCache, PreparedQuery};
use crate::sql::read_rights;
use crate::sql::tree_edits::{EditedText, TreeEdits};
use crate::subscriptions::subscribers_service::Subscribers;
use crate::text;

/// Everything that the query service needs.
pub struct QueryDeps {
    pub catalog: PresentCatalog,
    pub partitions: u16,
    pub cache: Arc<dyn Sink>,
    pub hot: Arc<dyn Sink>,
    pub cold: Arc<dyn Cold>,
    pub owners: Arc<dyn OwnerReads>,
    pub clock: Clock,
    pub metrics: Metrics,
    /// The current modes of the tiers.
    pub modes: Arc<dyn Fn() -> Modes + Send + Sync>,
    /// The first epoch whose owners know a metric table.
    pub table_since: Arc<dyn Fn(MetricTableId) -> Epoch + Send + Sync>,
    /// The highest epoch of any owner that this node has heard of.
    pub newest_epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    /// Collects the differences found between the cache and its fallbacks.
    pub differences: Arc<Differences>,
    pub settings: Settings,
}

/// A query as a client sends it.
#[derive(Debug, Clone, Copy)]
pub struct QueryRequest<'a> {
    pub text: QueryText<'a>,
    /// It is planned, and `text` is its printed form.
    pub built: Option<&'a Arc<BuiltQuery>>,
    pub requirement: QualityRequirement,
    /// The answer must have what this ingest request brought.
    pub after: Option<&'a IngestToken>,
    pub client: ClientId,
    /// It is one of several queries that share their reads.
    pub document: Option<&'a DocumentReads>,
}

impl<'a> QueryRequest<'a> {
    /// Without parameters, and of any quality.
    pub fn plain(sql: &'a str, client: ClientId) -> Self {
        let requirement = QualityRequirement::default();
        Self { text: sql.into(), built: None, requirement, after: None, client, document: None }
    }

    pub fn of_built(built: &'a Arc<BuiltQuery>, document: &'a DocumentReads, client: ClientId) -> Self {
        Self { built: Some(built), document: Some(document), ..Self::plain(&built.text, client) }
    }
}

/// Time spent in each phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueryTiming {
    pub plan: Duration,
    pub read: Duration,
    pub run: Duration,
}

impl QueryTiming {
    pub fn total(&self) -> Duration {
        self.plan + self.read + self.run
    }
}

/// The query role of one process.
pub struct QueryService {
    pub(crate) present: PresentCatalog,
    pub(crate) plans: RwLock<Arc<PlanCache>>,
    pub(crate) reader: Arc<BlockReader>,
    pub(crate) lookups: LookupCopies,
    comparer: Arc<Comparer>,
    pub(crate) partitions: u16,
    pub pools: Arc<QueryPools>,
    /// For queries that read from hot.
    pub(crate) hot_slots: QuerySlots,
    pub(crate) commits: CommitChooser,
    pub subscribers: Subscribers,
    unread: ClientBytes,
    /// For the bodies of requests.
    pub(crate) requests: ClientBytes,
    log: QueryLog,
    pub(crate) agreements: Arc<Agreements>,
    pub without_owner: Arc<HeardRowsWithoutOwner>,
    modes: Arc<dyn Fn() -> Modes + Send + Sync>,
    pub(crate) table_since: Arc<dyn Fn(MetricTableId) -> Epoch + Send + Sync>,
    pub(crate) newest_epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    metrics: Metrics,
    /// Indexed by `ServedBy`; looked up once.
    latencies: [Histogram; ServedBy::ALL.len()],
}

/// When a query started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Started {
    pub at: Instant,
    pub deadline: Instant,
    pub now_ms: i64,
    /// An earlier run was of no single commit.
    pub is_repeat: bool,
    pub purpose: QueryPurpose,
}

/// What may differ between the runs of one query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunChoices<'a> {
    /// An earlier run has found damaged results.
    pub skip_cache: bool,
    /// For the measures in its text.
    pub edits: Option<&'a Arc<TreeEdits>>,
}

/// Only a client's query is logged, and refused for its quality. The others judge that themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryPurpose {
    Client,
    Precomputation,
    AlertCheck { at_ms: i64 },
}

impl QueryPurpose {
    /// A check that is decided late must not see later windows.
    pub fn end_of_open_windows(self, table: &MetricTable) -> Option<i64> {
        let Self::AlertCheck { at_ms } = self else { return None };
        (!table.is_of_rows()).then_some(at_ms * 1_000)
    }
}

/// This part of a query's deadline is left for the answer itself.
const COMPUTING_PART: u32 = 10;
/// To decode so many stored bytes cannot be interrupted, and takes several times as long as a point query.
const LONG_READ_BYTES: usize = 16 << 10;
/// The most partitions that a query reads in parallel.
pub(crate) const MAX_PARALLEL_READS: usize = 16;

impl QueryService {
    pub fn new(deps: QueryDeps) -> Self {
        let settings = deps.settings;
        let latencies = ServedBy::ALL.map(|served_by| {
            let label = ServedByLabel { served_by: served_by.as_str() };
            deps.metrics.query_seconds.get_or_create(&label).clone()
        });
        let (slots, hot_slots) = (
            QuerySlots::new(AdmissionLimits::for_queries(&settings)),
            QuerySlots::new(AdmissionLimits::for_hot(&settings)),
        );
        let plans = RwLock::new(Arc::new(PlanCache::new(deps.catalog.now(), &settings)));
        let pools = Arc::new(QueryPools::new(&settings, slots, deps.clock.clone()));
        let unread = ClientBytes::new(settings.unread_memory.bytes());
        let requests = ClientBytes::new(settings.unread_memory.bytes() / 2);
        let log = QueryLog::new(settings.log_entries, deps.clock.now_ms());
        let reader = Arc::new(BlockReader {
            cache: deps.cache,
            hot: deps.hot,
            cold: deps.cold,
            owners: deps.owners,
            blocks: LocalBlocks::new(&settings),
            deletions: Default::default(),
            rows: RowsCache::new(settings.rows_memory.bytes()),
            single_flight: SingleFlight::default(),
            cache_failed: AtomicBool::new(false),
            cold_failed: AtomicBool::new(false),
            clock: deps.clock,
            settings,
        });
        Self {
            latencies,
            plans,
            pools,
            hot_slots,
            unread,
            requests,
            log,
            agreements: Arc::default(),
            without_owner: Arc::default(),
            subscribers: Subscribers::new(&reader.settings),
            commits: CommitChooser::new(reader.clone(), deps.partitions),
            lookups: LookupCopies::new(
                deps.catalog.clone(),
                reader.clone(),
                deps.newest_epoch.clone(),
                deps.partitions,
            ),
            partitions: deps.partitions,
            modes: deps.modes,
            table_since: deps.table_since,
            newest_epoch: deps.newest_epoch,
            comparer: Arc::new(Comparer::new(reader.clone(), deps.catalog.clone(), deps.differences, &deps.metrics)),
            present: deps.catalog,
            metrics: deps.metrics,
            reader,
        }
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.present.now()
    }

    /// The plans for the definitions in force.
    pub fn plans(&self) -> Arc<PlanCache> {
        let (catalog, plans) = (self.catalog(), read(&self.plans).clone());
        if Arc::ptr_eq(plans.catalog(), &catalog) {
            return plans;
        }
        let plans = Arc::new(PlanCache::new(catalog, self.settings()));
        *write(&self.plans) = plans.clone();
        plans
    }

    pub fn settings(&self) -> &Settings {
        &self.reader.settings
    }

    /// The memory for answers that clients have not read yet.
    pub fn unread(&self) -> &ClientBytes {
        &self.unread
    }

    pub fn now_ms(&self) -> i64 {
        self.reader.clock.now_ms()
    }

    pub fn modes(&self) -> Modes {
        (self.modes)()
    }

    /// What was asked of this node.
    pub fn log(&self) -> &QueryLog {
        &self.log
    }

    pub async fn answer(&self, request: QueryRequest<'_>) -> Result<QueryResult, QueryError> {
        self.answer_for(request, &Caller::local()).await
    }

    /// Reads only what the caller may see.
    pub async fn answer_for(&self, request: QueryRequest<'_>, caller: &Arc<Caller>) -> Result<QueryResult, QueryError> {
        self.answer_by(request, caller, self.deadline()).await
    }

    /// As `answer_for`, for one of several queries with one deadline.
    pub async fn answer_by(
        &self,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        deadline: Instant,
    ) -> Result<QueryResult, QueryError> {
        self.counted(self.answer_uncounted(request, caller, deadline).await)
    }

    /// Of a request that begins now.
    pub fn deadline(&self) -> Instant {
        instant() + self.settings().deadline.duration()
    }

    /// An `async fn` would hold `work` twice, and each caller would copy that.
    pub fn by_deadline<T>(
        &self,
        deadline: Instant,
        work: impl Future<Output = Result<T, QueryError>>,
    ) -> impl Future<Output = Result<T, QueryError>> {
        let limit_ms = self.settings().deadline.0;
        timeout_at(deadline.into(), work).map(move |done| done.unwrap_or(Err(QueryError::Deadline(limit_ms))))
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Counts what a client gets, for `/metrics`.
    pub(crate) fn counted(&self, outcome: Result<QueryResult, QueryError>) -> Result<QueryResult, QueryError> {
        let metrics = &self.metrics;
        match &outcome {
            Ok(QueryResult { quality, timing, .. }) => {
                let served_by = quality.served_by.last().copied().unwrap_or(ServedBy::Local);
                self.latencies[served_by as usize].observe(timing.total().as_secs_f64());
                if served_by == ServedBy::Precomputed {
                    metrics.precomputed_answers.inc();
                }
                if !quality.exact {
                    metrics.inexact_answers.inc();
                }
            }
            Err(QueryError::Refused(_)) => drop(metrics.query_rejected.inc()),
            Err(QueryError::ColdUnavailable { .. }) => drop(metrics.query_cold_unavailable.inc()),
            Err(_) => {}
        }
        outcome
    }

    /// Applies the admission limits and the deadline.
    pub(crate) async fn answer_uncounted(
        &self,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        deadline: Instant,
    ) -> Result<QueryResult, QueryError> {
        let started =
            Started { at: instant(), deadline, now_ms: self.now_ms(), is_repeat: false, purpose: QueryPurpose::Client };
        if started.at >= deadline {
            return Err(QueryError::Deadline(self.settings().deadline.0));
        }
        let _permit = self.pools.slots.acquire(request.client, started.now_ms)?;
        let answer = pin!(async {
            match self.run_to_end(request, caller, started).await {
                Err(error) if caller.has_list() => Err(read_rights::without_reason(error)),
                Err(error @ (QueryError::Value(_) | QueryError::Overflow(_))) if request.built.is_none() => {
                    let share = self.pools.share(request.client, caller);
                    Err(planning_service::explained(&share, self.plans(), request.text, error).await)
                }
                answer => answer,
            }
        });
        self.by_deadline(deadline, answer).await
    }

    /// One attempt.
    pub(crate) async fn execute(
        &self,
        plans: &Arc<PlanCache>,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        started: Started,
        choices: RunChoices<'_>,
    ) -> Result<DraftAnswer, QueryError> {
        let catalog = plans.catalog();
        let share = self.pools.share(request.client, caller);
        // Boxed, since every query's future would have room for it otherwise.
        let join = || Box::pin(self.execute_relational(request, plans, caller, started, choices, &share));
        let text = EditedText { written: request.text, edits: choices.edits, built: request.built };
        let mut query = match planning_service::planned(&share, plans, text, caller, started).await? {
            PlannedText::Listing(rows) => {
                return Ok(DraftAnswer::new(rows, Quality::current((self.modes)(), started.now_ms), Vec::new()));
            }
            PlannedText::SingleTable(query) => query,
            PlannedText::Relational => return join().await,
        };
        query.lookups = match self.lookups.route((&query.prepared.plan, catalog), request, caller).await {
            LookupRoute::Copy(lookups) => lookups,
            LookupRoute::Join(note) => return Ok(join().await?.with_note(note)),
        };
        let (until, planned) = (self.end_of_waits(started), instant());
        let is_of_rows = query.prepared.plan.table.is_of_rows();
        if is_of_rows && !caller.sees_rows {
            return Err(QueryError::RowsForbidden);
        }
        let mut read_requirement =
            self.read_requirement(&query, request, cold_columns(&query.prepared, &query.bound.scan));
        read_requirement.skip_cache = choices.skip_cache;
        if read_requirement.is_broad {
            share.take_broad().await?;
        } else if query.is_expensive(self.settings()) {
            share.take_turn().await;
        }
        let commit = self.commits.choose((std::slice::from_ref(&query), catalog), request, started).await;
        let (reads, streamed) = if is_of_rows {
            let streamed = Box::pin(self.stream_rows((&query, catalog), (request, commit, until), &share));
            (Vec::new(), Some(streamed.await?))
        } else {
            let read = |at_once| self.read_results(&query, read_requirement, (request, commit, until), at_once);
            (self.read_in_turn(&share, read).await?, None)
        };
        let read = instant();
        let evidence = || reads.iter().map(|it| &it.evidence).chain(streamed.iter().flat_map(|it| &it.evidence));
        let mut quality = query.quality(evidence(), catalog, &self.reader.deletions, self.modes(), self.now_ms());
        if let Some(key) = self.comparer.choose(&reads) {
            let since = (self.table_since)(key.table);
            self.comparer.start(key, since);
        }
        let stored_bytes: usize = reads.iter().map(PartitionRead::stored_bytes).sum();
        let read_bytes = stored_bytes + streamed.as_ref().map_or(0, |it| it.read_bytes);
        let records = evidence().filter_map(|evidence| evidence.record.as_ref());
        let owner = records.map(|record| record.version.epoch).max().unwrap_or(0);
        let watched = query.watched(evidence(), self.partitions);
        let prepared = query.prepared.clone();
        let days = query.days;
        let tables = query.tables();
        let rows = match streamed {
            Some(streamed) => streamed.rows,
            None => match within_slice(&share, |limit| query.rows(&reads, catalog, &self.reader, limit)) {
                Some(rows) => rows?,
                None => {
                    let catalog = catalog.clone();
                    let reader = self.reader.clone();
                    Box::pin(on_thread(&share, move |limit| query.rows(&reads, &catalog, &reader, &**limit))).await??
                }
            },
        };
        let timing = QueryTiming { plan: planned - started.at, read: read - planned, run: read.elapsed() };
        let PreparedQuery { plan, form, text, .. } = &*prepared;
        quality.notes.extend(rows.notes);
        quality.add_notes(note_on_clocks(plan, caller, catalog.calendar()));
        let usage = Some(QueryUsage { form: form.clone(), text: text.clone(), days, read_bytes });
        Ok(DraftAnswer { rows: rows.rows, quality, tables, reads: watched, timing, share: Some(share), owner, usage })
    }

    /// Takes the client's turn if the reads turn out to be long. `read` gets the number of partitions to read at once.
    async fn read_in_turn<F>(
        &self,
        share: &QueryShare,
        read: impl Fn(usize) -> F,
    ) -> Result<Vec<PartitionRead>, QueryError>
    where
        F: Future<Output = Result<Vec<PartitionRead>, QueryError>>,
    {
        loop {
            let reads = read(if share.is_of_flood() { 1 } else { MAX_PARALLEL_READS }).await?;
            let bytes: usize = reads.iter().map(PartitionRead::stored_bytes).sum();
            let blocks: usize = reads.iter().map(PartitionRead::block_count).sum();
            let encoded_bytes: usize = reads.iter().map(PartitionRead::encoded_bytes).sum();
            let is_short =
                encoded_bytes < LONG_READ_BYTES && bytes <= SLICE_BYTES && blocks < self.settings().offload_blocks;
            if is_short || share.has(ShareNeed::Turn) || share.take_turn().now_or_never().is_some() {
                return Ok(reads);
            }
            // Hundreds of queries may wait, so they must not hold much meanwhile.
            let kept = Some(reads).filter(|_| bytes <= SLICE_BYTES);
            share.take_turn().await;
            if let Some(reads) = kept {
                return Ok(reads);
            }
        }
    }

    /// Waits for tiers and owners leave some time for the answer itself.
    pub(crate) fn end_of_waits(&self, started: Started) -> Instant {
        started.deadline - self.settings().deadline.duration() / COMPUTING_PART
    }

    pub(crate) fn read_requirement(
        &self,
        query: &BoundQuery,
        request: QueryRequest<'_>,
        columns: Columns,
    ) -> ReadRequirement {
        let (table, required) = (&query.prepared.plan.table, request.requirement);
        ReadRequirement {
            max_age_ms: required.max_age_ms.map(|limit| i64::try_from(limit).unwrap_or(i64::MAX)),
            must_be_complete: required.exact || required.max_missing.is_some(),
            skip_cache: false,
            shows: None,
            since: (self.table_since)(table.id),
            is_broad: !table.is_of_rows() && query.is_broad(self.settings()),
            accepts_old_cold: false,
            columns,
        }
    }

    /// For a metric table.
    pub(crate) async fn read_results(
        &self,
        query: &BoundQuery,
        mut requirement: ReadRequirement,
        (request, commit, until): (QueryRequest<'_>, Option<Commit>, Instant),
        at_once: usize,
    ) -> Result<Vec<PartitionRead>, QueryError> {
        loop {
            // The slot for hot is released before the rows are processed, which costs hot nothing.
            let to_hot = self.hot_slots.lazy_permit(request.client);
            let has_older = requirement.is_broad && !requirement.accepts_old_cold;
            match self.read_all(query, requirement, (request, commit, until), &to_hot, at_once).await {
                Err(error) if has_older && self.is_too_much_without_cold(&error) => requirement.accepts_old_cold = true,
                Err(error) => return Err(error),
                Ok(reads) => return days_only_in_cold(&reads).map_or(Ok(reads), Err),
            }
        }
    }

    /// Did other tiers have to stand in for a cold that is only behind?
    fn is_too_much_without_cold(&self, error: &QueryError) -> bool {
        matches!(error, QueryError::ScanLimit(_)) && !self.reader.cold_failed.load(Ordering::Relaxed)
    }

    /// The error once `reads` exceed the limit. Too much to read from other tiers is not too much for cold.
    fn too_much(&self, query: &BoundQuery, is_broad: bool, reads: &[PartitionRead]) -> QueryError {
        if !is_broad || !self.reader.cold_failed.load(Ordering::Relaxed) {
            return QueryError::ScanLimit(self.settings().scan_limit.bytes());
        }
        let today = self.catalog().calendar().day_of(query.now_us);
        let recent = today.saturating_sub_unsigned(self.settings().broad_days.saturating_sub(1));
        let from = text::day(cold_trouble(reads).map_or(recent, |trouble| trouble.first_day.max(recent)));
        QueryError::ColdUnavailable { from, reason: "without the cold tier, this query exceeds `scan_limit`".into() }
    }

    async fn read_all(
        &self,
        query: &BoundQuery,
        requirement: ReadRequirement,
        (request, commit, until): (QueryRequest<'_>, Option<Commit>, Instant),
        to_hot: &LazyPermit<'_>,
        at_once: usize,
    ) -> Result<Vec<PartitionRead>, QueryError> {
        let limit = self.settings().scan_limit.bytes();
        let mut keys = read_keys(&query.prepared.plan, &query.bound.scan, self.partitions);
        let patience = ReadPatience::new(until, self.settings(), request.document.is_some());
        // Of all keys, cold gives only what the one query needs.
        let document = request.document.filter(|_| query.bound.scan.keys.is_some() && commit.is_none());
        let schema = &query.prepared.plan.table.schema;
        let shared = document.map(|document| DocumentRead { reader: &self.reader, document, schema, patience, to_hot });
        let within = |bytes: usize, reads: &[PartitionRead]| {
            if bytes > limit { Err(self.too_much(query, requirement.is_broad, reads)) } else { Ok(()) }
        };
        let read = async |key: ReadKey| match request.after.and_then(|token| token.place_in(key.partition)) {
            None => {
                if let Some(commit) = commit {
                    to_hot.acquire(self.now_ms())?;
                    if let Some(read) = Box::pin(self.reader.read_at(&key, requirement, commit)).await {
                        return Ok(read);
                    }
                }
                Ok(match &shared {
                    Some(shared) => Box::pin(shared.read(key, requirement)).await?,
                    None => self.reader.read_patiently(key, requirement, patience, to_hot).await?,
                })
            }
            Some(place) => self.reader.read_after(key, requirement, (place, until), to_hot).await,
        };
        if keys.len() == 1 {
            let found = vec![read(keys.remove(0)).await?];
            within(found[0].stored_bytes(), &found)?;
            return Ok(found);
        }
        let read = &read;
        let reads = stream::iter(keys).map(|key| async move {
            // Sinks in this process answer without waiting: give other queries a turn.
            yield_now().await;
            read(key).await
        });
        let mut reads = pin!(reads.buffered(at_once));
        let (mut found, mut bytes) = (Vec::new(), 0usize);
        while let Some(read) = reads.next().await {
            let read = read?;
            bytes = bytes.saturating_add(read.stored_bytes());
            found.push(read);
            within(bytes, &found)?;
        }
        Ok(found)
    }
}

/// If only cold has some of the days, and it cannot be read, there is no answer.
fn days_only_in_cold(reads: &[PartitionRead]) -> Option<QueryError> {
    cold_trouble(reads)
        .map(|it| QueryError::ColdUnavailable { from: text::day(it.first_day), reason: it.reason.clone() })
}

/// That of the partition whose days in hot begin last.
fn cold_trouble(reads: &[PartitionRead]) -> Option<&ColdTrouble> {
    reads.iter().filter_map(|read| read.evidence.caveat.as_ref()?.cold_trouble.as_ref()).max_by_key(|it| it.first_day)
}

#[cfg(test)]
#[path = "query_service_tests.rs"]
mod tests;
