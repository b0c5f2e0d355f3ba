//! The part of `query_service` that answers queries beyond one table. Each computes on a thread of its own, and this makes its reads.
//!
//! Invariant: when the query's future is dropped, its thread stops. It keeps its turn until it has.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::expr::QuotientWidth;
use holdfast_model::id::Epoch;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_tiers::cold::Columns;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use super::bound_query_service::{BoundQuery, read_keys};
use super::finish_service::{DraftAnswer, QueryUsage};
use super::offload_service::on_thread;
use super::query_service::{MAX_PARALLEL_READS, QueryRequest, QueryService, QueryTiming, RunChoices, Started};
use super::query_thread_service::{ComputedAnswer, QueryThread, ThreadRequest};
use super::share_service::QueryShare;
use crate::QueryError;
use crate::read::reading::{PartitionRead, ReadBlocks};
use crate::read::scan_service::{AskedRows, RowsMoment, ScanUse};
use crate::sql::plan_cache::PlanCache;
use crate::subscriptions::Reads;

/// To find a query too large takes a call to every owner. A client that retries at once must not keep them all busy.
const EARLIEST_REFUSAL: Duration = Duration::from_millis(100);

/// One run of a query.
struct Attempt<'a> {
    service: &'a QueryService,
    catalog: &'a Arc<Catalog>,
    width: QuotientWidth,
    request: QueryRequest<'a>,
    caller: &'a Arc<Caller>,
    /// Waits for tiers and owners end then.
    until: Instant,
    choices: RunChoices<'a>,
    share: &'a Arc<QueryShare>,
    /// All reads ask for it.
    commit: Option<Commit>,
    moments: HashMap<Arc<str>, RowsMoment>,
    reads: Reads,
    read_bytes: usize,
    read_time: Duration,
    /// The highest epoch of an owner that was read from.
    owner: Epoch,
}

impl QueryService {
    /// As `execute`, for a text that the planner of single tables has declined, or whose lookups must be read anew.
    pub(crate) async fn execute_relational(
        &self,
        request: QueryRequest<'_>,
        plans: &PlanCache,
        caller: &Arc<Caller>,
        started: Started,
        choices: RunChoices<'_>,
        share: &Arc<QueryShare>,
    ) -> Result<DraftAnswer, QueryError> {
        let until = self.end_of_waits(started);
        let mut attempt = Attempt {
            service: self,
            catalog: plans.catalog(),
            width: plans.width,
            request,
            caller,
            until,
            choices,
            share,
            commit: None,
            moments: HashMap::new(),
            reads: Reads::default(),
            read_bytes: 0,
            read_time: Duration::ZERO,
            owner: 0,
        };
        let draft = attempt.run(started).await.map(|answer| attempt.draft(answer, started));
        drop(attempt);
        if matches!(draft, Err(QueryError::WorkMemory(_) | QueryError::ScanLimit(_))) {
            sleep_until(until.min(started.at + EARLIEST_REFUSAL).into()).await;
        }
        draft
    }
}

impl Attempt<'_> {
    async fn run(&mut self, started: Started) -> Result<ComputedAnswer, QueryError> {
        let (service, text) = (self.service, self.request.text);
        let (requests, requested) = mpsc::channel(1);
        let thread = QueryThread {
            sql: text.sql.to_owned(),
            params: text.params.map(str::to_owned),
            edits: self.choices.edits.cloned(),
            built: self.request.built.cloned(),
            catalog: self.catalog.clone(),
            caller: self.caller.clone(),
            reader: service.reader.clone(),
            partitions: service.partitions,
            modes: service.modes(),
            now_ms: started.now_ms,
            purpose: started.purpose,
            width: self.width,
            deadline: started.deadline,
            requests,
        };
        let answer = on_thread(self.share, move |limit| thread.answer(limit));
        join(answer, self.serve(requested, started)).await.0?
    }

    /// Until the thread ends.
    async fn serve(&mut self, mut requested: mpsc::Receiver<ThreadRequest>, started: Started) {
        while let Some(request) = requested.recv().await {
            match request {
                ThreadRequest::ChooseCommit(scans, reply) => {
                    self.commit = self.service.commits.choose((&scans, self.catalog), self.request, started).await;
                    // It fails only if the thread has panicked.
                    let _ = reply.send(());
                }
                ThreadRequest::Read { query, columns, shown, reply } => {
                    if query.prepared.plan.table.is_of_rows() && self.request.after.is_none() {
                        self.moments
                            .entry(query.prepared.plan.table.name.clone())
                            .or_insert_with(|| RowsMoment::at(self.commit.or(shown)));
                    }
                    drop(reply.send(self.read(&query, &columns).await));
                }
            }
        }
    }

    async fn read(&mut self, query: &BoundQuery, columns: &[usize]) -> Result<Vec<PartitionRead>, QueryError> {
        let (began, limit) = (instant(), self.service.settings().scan_limit.bytes());
        let at_once = if self.share.is_of_flood() { 1 } else { MAX_PARALLEL_READS };
        let reads = match query.prepared.plan.table.is_of_rows() {
            true => self.read_rows(query, columns, at_once).await?,
            false => {
                let mut wanted =
                    self.service.read_requirement(query, self.request, Columns::of(columns.iter().copied()));
                wanted.skip_cache = self.choices.skip_cache;
                let needs_place = wanted.is_broad && !self.share.has_claim();
                let _broad =
                    if needs_place { Some(self.service.pools.broad.take(self.request.client).await) } else { None };
                let reads =
                    self.service.read_results(query, wanted, (self.request, self.commit, self.until), at_once).await?;
                self.read_bytes += reads.iter().map(PartitionRead::stored_bytes).sum::<usize>();
                reads
            }
        };
        let records = reads.iter().filter_map(|read| read.evidence.record.as_ref());
        self.owner = records.map(|record| record.version.epoch).fold(self.owner, Epoch::max);
        self.reads.extend(&query.watched(reads.iter().map(|read| &read.evidence), self.service.partitions));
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
            counted: &[],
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

    fn draft(&mut self, answer: ComputedAnswer, started: Started) -> DraftAnswer {
        let ComputedAnswer { rows, mut quality, tables, form, text, days, depends_on_now, planned } = answer;
        let mut reads = std::mem::take(&mut self.reads);
        reads.depends_on_now |= depends_on_now;
        quality.age_ms = quality.as_of_ms.map(|as_of_ms| self.service.now_ms().saturating_sub(as_of_ms).max(0));
        let (read, run) = (self.read_time, planned.elapsed().saturating_sub(self.read_time));
        let timing = QueryTiming { plan: planned - started.at, read, run };
        let usage = days.map(|days| QueryUsage { form, text, days, read_bytes: self.read_bytes });
        DraftAnswer { rows, quality, tables, reads, timing, share: Some(self.share.clone()), owner: self.owner, usage }
    }
}
