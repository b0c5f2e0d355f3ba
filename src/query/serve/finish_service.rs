//! The one way out of a query, whichever executor has computed it: retries, what the caller may know, requirements, and the log.
//!
//! Invariant: every answer is made by `DraftAnswer::for_caller`. None is called exact if it has results of an owner that this node has
//! not heard of. That owner may have dropped the metric that was asked for, which would look like no rows.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::Epoch;
use holdfast_model::schema::Table;
use holdfast_model::token::IngestToken;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_tiers::OwnerReads;
use tokio::time::{sleep, timeout_at};

use super::agreements_service::Agreements;
use super::planning_service;
use super::query_service::{QueryPurpose, QueryRequest, QueryService, QueryTiming, RunChoices, Started};
use super::share_service::QueryShare;
use crate::QueryError;
use crate::asked_days::AskedDays;
use crate::consistency::Consistency;
use crate::maintained::after_service::ViewsAfter;
use crate::measures::expansion::{Expansion, MeasureDoubts};
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use crate::quality::{Quality, ServedBy};
use crate::query_log::AnsweredQuery;
use crate::read::waiting_service::{pause_unless_late, rows_that_wait};
use crate::sql::plan_cache::PlanCache;
use crate::sql::query_form::QueryForm;
use crate::sql::read_rights;
use crate::subscriptions::Reads;

/// A directory arrives within milliseconds, unless this node has lost the masters.
const DIRECTORY_PATIENCE: Duration = Duration::from_secs(1);
const DIRECTORY_POLL: Duration = Duration::from_millis(5);
/// So long a query is repeated while a partition knows no commit, if no task gets a new owner.
const COMMIT_PATIENCE: Duration = Duration::from_secs(3);
const COMMIT_PAUSE: Duration = Duration::from_millis(100);

/// Resolves after the first `period` in which no task got a new owner. A partition that restarts will show a commit again soon.
async fn without_new_owner(period: Duration, newest_epoch: impl Fn() -> Epoch) {
    loop {
        let known = newest_epoch();
        sleep(period).await;
        if newest_epoch() == known {
            return;
        }
    }
}

/// The rows, and their quality as the caller may know it.
#[derive(Debug)]
pub struct QueryResult {
    pub rows: RecordBatch,
    pub quality: Quality,
    pub reads: Reads,
    pub timing: QueryTiming,
    /// To write a large answer is part of its cost, so the query keeps its share until this is dropped.
    pub share: Option<Arc<QueryShare>>,
    _finished: Finished,
}

/// Keeps other files from making a result.
#[derive(Debug)]
struct Finished;

/// What an executor has computed.
pub struct DraftAnswer {
    pub rows: RecordBatch,
    pub quality: Quality,
    /// Those that were read, or whose metrics were.
    pub tables: Vec<Arc<Table>>,
    pub reads: Reads,
    pub timing: QueryTiming,
    pub share: Option<Arc<QueryShare>>,
    /// The highest epoch of an owner whose results are in it.
    pub owner: Epoch,
    /// `None`: it is not logged.
    pub usage: Option<QueryUsage>,
}

/// What the log keeps of a query.
pub struct QueryUsage {
    pub form: QueryForm,
    pub text: Arc<str>,
    pub days: AskedDays,
    pub read_bytes: usize,
}

impl DraftAnswer {
    /// One that has made no reads of its own.
    pub fn new(rows: RecordBatch, quality: Quality, tables: Vec<Arc<Table>>) -> Self {
        let (reads, timing) = Default::default();
        Self { rows, quality, tables, reads, timing, share: None, owner: 0, usage: None }
    }

    pub fn with_note(mut self, note: Option<AnswerNote>) -> Self {
        self.quality.add_notes(note);
        self
    }

    fn judge_measures(&mut self, expansion: &Expansion, doubts: MeasureDoubts) {
        let MeasureDoubts { unknown, is_summed, mixes_currencies } = doubts;
        self.quality.add_notes(expansion.notes_for(&self.rows));
        if mixes_currencies {
            self.quality.add_doubt(DoubtCode::AddedCurrencies, "some groups", NamedData::Nothing);
        } else if !expansion.may_mix_currencies && unknown.is_none() && !expansion.shows_nulls(&self.rows) {
            // A measure that meets several currencies itself is null, and the answer shows or states that.
            self.quality.doubt_added_currencies();
        }
        if let Some(code) = unknown.filter(|_| expansion.nulls.is_hidden_among(self.rows.num_rows())) {
            self.quality.add_doubt(code, "some groups", NamedData::Nothing);
        }
        if is_summed {
            self.quality.add_doubt(DoubtCode::SummedMeasure, "some groups", NamedData::Nothing);
        }
        if expansion.is_ambiguous {
            self.quality.add_doubt(DoubtCode::AmbiguousMeasure, "a measure", NamedData::Nothing);
        }
    }

    /// It can end without any change to the data, so subscriptions ask again.
    fn doubt_this_node(&mut self, code: DoubtCode) {
        self.quality.add_doubt(code, "this node", NamedData::Nothing);
        self.reads.retry();
    }

    /// An error: it may lack the rows of the request, though the partitions that it has read have counted them.
    async fn check_after(
        &self,
        token: Option<&IngestToken>,
        views: &mut ViewsAfter,
        owners: &dyn OwnerReads,
    ) -> Result<(), QueryError> {
        let Some(token) = token else { return Ok(()) };
        if self.tables.iter().any(|table| table.is_of_view()) {
            Box::pin(views.check(owners, token, &self.quality)).await?;
        }
        rows_that_wait(token, &self.quality).map_or(Ok(()), Err)
    }

    /// Is it of no single commit, and is another run worth its cost?
    fn needs_commit(&self, request: QueryRequest<'_>) -> bool {
        let is_worth_it = match self.quality.consistency {
            Consistency::NothingRead | Consistency::NoSingleSource => false,
            Consistency::Known { partition: Some(_), .. } if request.after.is_none() => true,
            Consistency::Known { .. } | Consistency::Unknown => request.requirement.consistent,
        };
        is_worth_it && self.quality.exact && !self.quality.is_consistent()
    }

    pub fn for_caller(self, caller: &Caller, catalog: &Catalog, agreements: &Agreements) -> QueryResult {
        let Self { rows, mut quality, tables, mut reads, timing, share, .. } = self;
        // A verification may have corrected rows since a precomputed answer was made.
        let is_of_now = quality.served_by != [ServedBy::Precomputed];
        let tables: Vec<_> = tables.iter().flat_map(|table| catalog.origins(table)).cloned().collect();
        let verified_ms =
            agreements.of_all(catalog, &tables).filter(|at_ms| is_of_now || Some(*at_ms) <= quality.as_of_ms);
        quality.is_of_topic |= tables.iter().any(|table| catalog.is_from_topic(&table.name));
        quality.verified_ms = verified_ms.or(quality.verified_ms).filter(|_| !quality.is_of_topic);
        quality.is_lag_hidden |= agreements.is_lag_hidden(&tables);
        if caller.only.is_some() {
            quality.hide_counts();
        }
        read_rights::hide_unlisted(&mut quality, catalog, caller);
        reads.set_as_of(quality.as_of_ms);
        if !is_of_now {
            reads.retry();
        }
        QueryResult { rows, quality, reads, timing, share, _finished: Finished }
    }
}

impl QueryService {
    /// For the node's own work: answers as if it was `now_ms`, and only by the definitions of `plans`.
    pub(crate) async fn answer_at(
        &self,
        plans: &PlanCache,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        now_ms: i64,
        purpose: QueryPurpose,
    ) -> Result<QueryResult, QueryError> {
        let started = Started { at: instant(), deadline: self.deadline(), now_ms, is_repeat: false, purpose };
        let answer = self.by_deadline(started.deadline, Box::pin(self.run_to_end(request, caller, started))).await;
        if !Arc::ptr_eq(plans.catalog(), &self.catalog()) {
            return Err(QueryError::QualityNotMet("the definitions have just changed".into()));
        }
        answer.map(|answer| QueryResult { share: None, ..answer })
    }

    /// As `execute`, and again with wide quotients if a number does not fit.
    async fn execute_until_it_fits(
        &self,
        plans: &Arc<PlanCache>,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        started: Started,
        choices: RunChoices<'_>,
    ) -> Result<DraftAnswer, QueryError> {
        let mut plans = Cow::Borrowed(plans);
        loop {
            // Boxed, since each caller up to the HTTP server would copy this large future otherwise.
            match Box::pin(self.execute(&plans, request, caller, started, choices)).await {
                Ok(draft) => return Ok(draft),
                Err(error) => plans = Cow::Owned(Arc::new(plans.with_room_for(&error).ok_or(error)?)),
            }
        }
    }

    /// Runs the query again at one commit; more than once only if that is required. Gives `first` if that does not help.
    async fn repeat_at_commit(
        &self,
        mut first: DraftAnswer,
        plans: &Arc<PlanCache>,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        started: Started,
        choices: RunChoices<'_>,
    ) -> DraftAnswer {
        // The next run needs it.
        first.share = None;
        let request = QueryRequest { document: None, ..request };
        // Only a query that requires consistency waits for new owners.
        let newest_epoch = || if request.requirement.consistent { (self.newest_epoch)() } else { 0 };
        let given_up = without_new_owner(started.at.elapsed() + COMMIT_PATIENCE, newest_epoch);
        // Partitions that know the source's commits will share one, once an owner that has just moved can answer.
        let is_transient = matches!(first.quality.consistency, Consistency::Known { .. });
        let repeat = async {
            loop {
                let draft = self
                    .execute_until_it_fits(plans, request, caller, Started { is_repeat: true, ..started }, choices)
                    .await;
                let draft = draft.ok().filter(|draft| draft.quality.is_consistent());
                if draft.is_some() || !request.requirement.consistent {
                    return draft;
                }
                sleep(COMMIT_PAUSE).await;
            }
        };
        tokio::select! {
            draft = timeout_at(self.end_of_waits(started).into(), repeat) => draft.ok().flatten().unwrap_or(first),
            () = given_up, if !(is_transient && request.requirement.consistent) => first,
        }
    }

    /// Runs a query until it has an answer by the definitions in force. The deadline ends that.
    pub(crate) async fn run_to_end(
        &self,
        mut request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        started: Started,
    ) -> Result<QueryResult, QueryError> {
        let (patience, mut skip_cache) = (started.at + DIRECTORY_PATIENCE, false);
        let (mut doubts, mut views_after) = (MeasureDoubts::default(), ViewsAfter::default());
        loop {
            let plans = self.plans();
            let expanded = planning_service::expanded(&self.pools, &plans, request, caller, doubts.guards()).await?;
            let choices = RunChoices { skip_cache, edits: expanded.as_ref().map(|it| &it.edits) };
            let draft = match self.execute_until_it_fits(&plans, request, caller, started, choices).await {
                Ok(draft) if draft.needs_commit(request) => {
                    Ok(Box::pin(self.repeat_at_commit(draft, &plans, request, caller, started, choices)).await)
                }
                draft => draft,
            };
            // Another run is for another read.
            request.document = None;
            let owner = draft.as_ref().map_or(0, |draft| draft.owner);
            // The first directory may come just ahead of the first vote on this node's clock.
            let is_unknown = || owner > (self.newest_epoch)() || owner > 0 && self.reader.clock.awaits_vote();
            while is_unknown() && instant() < patience {
                sleep(DIRECTORY_POLL).await;
            }
            if !Arc::ptr_eq(plans.catalog(), &self.catalog()) {
                continue;
            }
            if matches!(draft, Err(QueryError::Damaged(_))) && !skip_cache {
                skip_cache = true;
                continue;
            }
            if matches!(&draft, Err(QueryError::Doubt(code)) if doubts.add(*code)) {
                continue;
            }
            // The node's own results are stored, or go to chats.
            let reveals = started.purpose == QueryPurpose::Client && caller.sees_foreign_text();
            let mut draft = draft.map_err(|error| if reveals { error.revealed() } else { error })?;
            // Foreign text may name what a list hides.
            if reveals && !caller.has_list() {
                draft.quality.reveal();
            }
            if let Err(error) = draft.check_after(request.after, &mut views_after, &*self.reader.owners).await {
                drop(draft);
                pause_unless_late(self.end_of_waits(started), error).await?;
                continue;
            }
            if let Some(expanded) = &expanded {
                draft.judge_measures(expanded, doubts);
            }
            if is_unknown() {
                draft.doubt_this_node(DoubtCode::NodeCutOff);
            }
            if started.purpose == QueryPurpose::Client {
                draft.quality.rows_without_owner = self.without_owner.of(&draft.reads, plans.catalog());
            }
            if self.reader.clock.is_disputed() {
                draft.doubt_this_node(DoubtCode::ClockDisputed);
            }
            // A view may have read the rows of others, and how many there are is not the caller's to know.
            let is_size_secret = caller.only.is_some() && draft.tables.iter().any(|table| !table.has_owner());
            let usage = draft.usage.take();
            let result = draft.for_caller(caller, plans.catalog(), &self.agreements);
            if started.purpose != QueryPurpose::Client {
                return Ok(result);
            }
            result.quality.check(request.requirement)?;
            if let Some(QueryUsage { form, text, days, read_bytes }) = usage {
                let read_bytes = if is_size_secret { 0 } else { read_bytes as u64 };
                let (form, text, took, is_exact) = (&form, &text, result.timing.total(), result.quality.exact);
                self.log()
                    .record(started.now_ms, AnsweredQuery { caller, form, text, days, took, read_bytes, is_exact });
            }
            return Ok(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_consistent_query_is_tried_longer_only_while_tasks_get_new_owners() {
        for (moving_seconds, tried_seconds) in [(0, 3), (2, 6), (4, 9)] {
            let began = tokio::time::Instant::now();
            without_new_owner(COMMIT_PATIENCE, || began.elapsed().as_secs().min(moving_seconds)).await;
            assert_eq!(began.elapsed().as_secs(), tried_seconds);
        }
    }
}
