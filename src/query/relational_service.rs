//! The part of `query_service` that answers queries beyond one table. Each computes on a thread of its own, and this makes its reads.
//!
//! Invariant: when the query's future is dropped, its thread stops. It keeps its turn until it has.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arrow::datatypes::SchemaRef;
use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Epoch;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep_until;

use super::QueryError;
use super::bound_query_service::{BoundQuery, read_keys};
use super::client_turns_service::ClientTurn;
use super::query_log::AnsweredQuery;
use super::query_service::{MAX_PARALLEL_READS, QueryRequest, QueryResult, QueryService, QueryTiming, Started};
use super::query_thread_service::{ComputedAnswer, QueryThread, ThreadRequest, plan_text};
use super::read::reading::{PartitionRead, ReadBlocks};
use super::read::scan_service::{AskedRows, RowsMoment, ScanUse};
use super::read::waiting_service::{pause_unless_late, rows_that_wait};
use super::relational::PlanningInput;
use super::relational::budget::WorkBudget;
use super::sql::catalog_listing;
use super::sql::parameters::QueryText;
use super::sql::plan_cache::PLANNER_STACK_BYTES;

/// To find a query too large takes a call to every owner. A client that retries at once must not keep them all busy.
const EARLIEST_REFUSAL: Duration = Duration::from_millis(100);

/// One run of a query.
struct Attempt<'a> {
    service: &'a QueryService,
    catalog: &'a Arc<Catalog>,
    request: QueryRequest<'a>,
    caller: &'a Arc<Caller>,
    /// Waits for tiers and owners end then.
    until: Instant,
    skip_cache: bool,
    budget: Arc<WorkBudget>,
    moments: HashMap<Arc<str>, RowsMoment>,
    turn: Option<Arc<ClientTurn>>,
    read_bytes: usize,
    read_time: Duration,
    /// The highest epoch of an owner that was read from.
    owner: Epoch,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.budget.stop();
    }
}

impl QueryService {
    /// As `execute`, for a text that the planner of single tables has refused.
    pub(super) async fn execute_relational(
        &self,
        (request, refusal): (QueryRequest<'_>, QueryError),
        (catalog, caller): (&Arc<Catalog>, &Arc<Caller>),
        started: Started,
    ) -> Result<(QueryResult, Epoch), QueryError> {
        let (until, mut skip_cache) = (self.end_of_waits(started), false);
        loop {
            let mut attempt = Attempt {
                service: self,
                catalog,
                request,
                caller,
                until,
                skip_cache,
                budget: Arc::new(WorkBudget::new(self.settings().work_memory.bytes())),
                moments: HashMap::new(),
                turn: None,
                read_bytes: 0,
                read_time: Duration::ZERO,
                owner: 0,
            };
            match attempt.run(refusal.clone(), started).await {
                Err(QueryError::Damaged(_)) if !skip_cache => skip_cache = true,
                Err(error @ (QueryError::WorkMemory(_) | QueryError::ScanLimit(_))) => {
                    drop(attempt);
                    sleep_until(until.min(started.at + EARLIEST_REFUSAL).into()).await;
                    return Err(error);
                }
                Err(error) => return Err(error),
                Ok(answer) => match request.after.and_then(|token| rows_that_wait(token, &answer.quality)) {
                    Some(error) => pause_unless_late(until, error).await?,
                    None => return Ok((attempt.result(answer, started)?, attempt.owner)),
                },
            }
        }
    }

    /// The columns that a query's answer would have.
    pub fn columns_of(&self, text: QueryText<'_>, caller: &Caller) -> Result<SchemaRef, QueryError> {
        let plans = self.plans();
        if let Some(rows) = catalog_listing::answer(text.sql, plans.catalog(), caller) {
            return Ok(rows?.schema());
        }
        let refusal = match plans.prepare(text) {
            Ok(prepared) if prepared.plan.table.is_of_rows() && !caller.sees_rows => {
                return Err(QueryError::RowsForbidden);
            }
            Ok(prepared) => {
                return BoundQuery::at(prepared.clone(), plans.catalog(), caller, self.now_ms())
                    .err()
                    .filter(|error| matches!(error, QueryError::Keys(_)))
                    .map_or_else(|| Ok(prepared.plan.schema.clone()), Err);
            }
            Err(error) if error.is_in_text() => error,
            Err(error) => return Err(error),
        };
        let (catalog, limits, budget) = (plans.catalog(), self.settings().into(), &WorkBudget::new(0));
        let input = PlanningInput { catalog, caller, limits, now_us: self.now_ms() * 1_000, budget, is_of_view: false };
        stacker::grow(PLANNER_STACK_BYTES, || Ok(plan_text(text, &refusal, &input)?.1.schema()))
    }
}

impl Attempt<'_> {
    async fn run(&mut self, refusal: QueryError, started: Started) -> Result<ComputedAnswer, QueryError> {
        let (service, text) = (self.service, self.request.text);
        let ((requests, mut requested), (done, answer)) = (mpsc::channel(1), oneshot::channel());
        let thread = QueryThread {
            sql: text.sql.to_owned(),
            params: text.params.map(str::to_owned),
            refusal,
            catalog: self.catalog.clone(),
            caller: self.caller.clone(),
            reader: service.reader.clone(),
            partitions: service.partitions,
            modes: service.modes(),
            now_ms: started.now_ms,
            deadline: started.at + service.settings().deadline.duration(),
            budget: self.budget.clone(),
            requests,
        };
        thread.start(done)?;
        while let Some(request) = requested.recv().await {
            match request {
                ThreadRequest::Turn(reply) => {
                    self.turn = service.turn(self.request, self.caller).await;
                    drop(reply.send((self.turn.clone(), service.working.clone().acquire_owned().await.ok())));
                }
                ThreadRequest::Read { query, columns, reply } => drop(reply.send(self.read(&query, &columns).await)),
            }
        }
        answer.await.map_err(|_| QueryError::Internal("the query's thread has panicked".into()))?
    }

    async fn read(&mut self, query: &BoundQuery, columns: &[usize]) -> Result<Vec<PartitionRead>, QueryError> {
        let (began, limit) = (instant(), self.service.settings().scan_limit.bytes());
        let at_once = if self.turn.as_ref().is_some_and(|turn| turn.is_of_flood()) { 1 } else { MAX_PARALLEL_READS };
        let reads = match query.prepared.plan.table.is_of_rows() {
            true => self.read_rows(query, columns, at_once).await?,
            false => {
                let mut wanted = self.service.read_requirement(query, self.request, columns.iter().copied());
                wanted.skip_cache = self.skip_cache;
                let _broad = if wanted.is_broad { self.service.broad.acquire().await.ok() } else { None };
                let reads = self.service.read_results(query, wanted, (self.request, self.until), at_once).await?;
                self.read_bytes += reads.iter().map(PartitionRead::stored_bytes).sum::<usize>();
                reads
            }
        };
        let records = reads.iter().filter_map(|read| read.evidence.record.as_ref());
        self.owner = records.map(|record| record.version.epoch).fold(self.owner, Epoch::max);
        self.read_time += began.elapsed();
        if self.read_bytes > limit { Err(QueryError::ScanLimit(limit)) } else { Ok(reads) }
    }

    async fn read_rows(
        &mut self,
        query: &BoundQuery,
        columns: &[usize],
        at_once: usize,
    ) -> Result<Vec<PartitionRead>, QueryError> {
        let (plan, reader) = (&query.prepared.plan, &self.service.reader);
        let asked = &AskedRows {
            catalog: self.catalog,
            table: &plan.table,
            first_day: query.cut.map(|cut| cut.first_day),
            after: self.request.after,
            until: self.until,
            used_as: ScanUse::Whole,
            read_bytes: AtomicUsize::new(self.read_bytes),
        };
        let moment = &*self.moments.entry(plan.table.name.clone()).or_default();
        // Scans begin one by one, so that small queries on this thread, and at the owners, get in between.
        let keys = stream::iter(read_keys(plan, &query.bound.scan, self.service.partitions));
        let reads = keys.then(|key| yield_now().map(|()| key)).map(|key| async move {
            let (evidence, rows) = reader.scan_rows(asked, moment, key.clone(), columns).await?;
            Ok::<_, QueryError>(PartitionRead { key, evidence, blocks: ReadBlocks::Cold { rows, newer: Vec::new() } })
        });
        let reads = reads.buffered(at_once).try_collect().await?;
        self.read_bytes = asked.read_bytes.load(Ordering::Relaxed);
        Ok(reads)
    }

    fn result(&mut self, answer: ComputedAnswer, started: Started) -> Result<QueryResult, QueryError> {
        let (ComputedAnswer { rows, mut quality, tables, form, text, days, planned }, service) = (answer, self.service);
        let captured = tables.iter().filter(|table| self.catalog.stream(&table.name).is_some());
        // `None` is the least: one table that was never verified is enough.
        quality.verified_ms = captured.map(|table| service.agreements.of(self.catalog, table)).min().flatten();
        quality.age_ms = quality.as_of_ms.map(|as_of_ms| service.now_ms().saturating_sub(as_of_ms).max(0));
        if self.caller.only.is_some() {
            quality.hide_counts();
        }
        quality.check(self.request.requirement)?;
        let (read, run) = (self.read_time, planned.elapsed().saturating_sub(self.read_time));
        let timing = QueryTiming { plan: planned - started.at, read, run };
        if let Some(days) = days {
            // A view may have read the rows of others, and how many there are is not the caller's to know.
            let is_secret = self.caller.only.is_some() && tables.iter().any(|table| !table.has_owner());
            let (took, read_bytes) = (timing.total(), if is_secret { 0 } else { self.read_bytes as u64 });
            let (caller, is_exact) = (self.caller, quality.exact);
            service.log().record(
                started.now_ms,
                AnsweredQuery { caller, form: &form, text: &text, days, took, read_bytes, is_exact },
            );
        }
        Ok(QueryResult { rows, quality, timing, turn: self.turn.take() })
    }
}
