//! Wraps the query service: logs the queries that need cold, and gives precomputed answers while it is unavailable.
//!
//! Invariant: a precomputed answer says so, and as of when it is. It meets all that its request demands, or it is not given.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use holdfast_model::block::Day;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::Key;
use holdfast_model::task::NodeName;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::locks::{lock, read, write};
use holdfast_tiers::cache::sharded_cache::ShardedCache;
use holdfast_tiers::cache::{AnswerCache, AnswerId};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;
use tracing::debug;

use super::analysis_message::{AnalysisReply, AnalysisRequest, AskAnalysis};
use super::cold_log::{LogSegment, QueryPattern, QueryUses};
use super::keepable_service::KeepableQuery;
use super::kept_answer::{AnswerSubject, KeptAnswer, deleted_among, identify};
use super::log_service::LogFiles;
use crate::QueryError;
use crate::quality::ServedBy;
use crate::read::deletions::DeletedKeys;
use crate::serve::finish_service::DraftAnswer;
use crate::serve::offload_service::compute;
use crate::serve::query_service::{QueryRequest, QueryResult, QueryService};
use crate::serve::share_service::QueryShare;
use crate::sql::parameters::OwnedQueryText;

/// A crash loses the log of so much time.
const FLUSH: Duration = Duration::from_secs(1);
/// While more segments wait, the log is written at the longer interval: a long outage must not fill it.
const FEW_SEGMENTS: usize = 120;
const SLOW_FLUSH: Duration = Duration::from_secs(30);

pub struct PrecomputationDeps {
    pub service: Arc<QueryService>,
    pub answers: Arc<dyn AnswerCache>,
    pub deleted: DeletedKeys,
    pub analysis: AskAnalysis,
    pub node: NodeName,
    /// For the log.
    pub folder: PathBuf,
}

pub struct Precomputation {
    service: Arc<QueryService>,
    answers: Arc<dyn AnswerCache>,
    deleted: DeletedKeys,
    analysis: AskAnalysis,
    /// The last answers that this node gave from cold. They bridge the time until a new query is precomputed.
    recent: RwLock<ShardedCache<(AnswerId, Vec<Day>), KeptAnswer>>,
    segment: Mutex<LogSegment>,
    log: AsyncMutex<LogFiles>,
}

/// A request whose answer can be kept.
struct Identified {
    id: AnswerId,
    pattern: QueryPattern,
    subject: AnswerSubject,
    query: KeepableQuery,
}

/// A part of `ahead_memory`.
fn recent_bytes(service: &QueryService) -> usize {
    service.settings().ahead_memory.bytes() / 4
}

impl Precomputation {
    pub fn new(deps: PrecomputationDeps) -> Self {
        let PrecomputationDeps { service, answers, deleted, analysis, node, folder } = deps;
        let recent = RwLock::new(ShardedCache::new(recent_bytes(&service)));
        let log = AsyncMutex::new(LogFiles::open(folder, node));
        Self { service, answers, deleted, analysis, recent, segment: Mutex::default(), log }
    }

    pub async fn answer_for(&self, request: QueryRequest<'_>, caller: &Arc<Caller>) -> Result<QueryResult, QueryError> {
        let found = self.service.answer_uncounted(request, caller, self.service.deadline()).await;
        let (is_of_cold, lacks_parts) = match &found {
            Ok(QueryResult { quality, .. }) => {
                let lacks_parts = quality.unavailable.iter().any(|part| part.code != DoubtCode::Unconfirmed);
                (quality.served_by.contains(&ServedBy::Cold), lacks_parts)
            }
            Err(QueryError::ColdUnavailable { .. }) => (true, true),
            Err(error) => (false, matches!(error, QueryError::QualityNotMet(_))),
        };
        if !(is_of_cold || lacks_parts) || self.service.settings().ahead_questions == 0 {
            return self.service.counted(found);
        }
        // Boxed, since every query's future would have room for it otherwise.
        self.service.counted(Box::pin(self.keep_or_replace(request, caller, found, (is_of_cold, lacks_parts))).await)
    }

    async fn keep_or_replace(
        &self,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        found: Result<QueryResult, QueryError>,
        (is_of_cold, lacks_parts): (bool, bool),
    ) -> Result<QueryResult, QueryError> {
        let now_ms = self.service.now_ms();
        let today = self.service.catalog().calendar().day_of(now_ms.saturating_mul(1_000));
        let share = found.as_ref().ok().and_then(|found| found.share.clone());
        let Some(identified) = self.identify(request, caller, now_ms, share).await else {
            if is_of_cold {
                lock(&self.segment).add_other(today);
            }
            return found;
        };
        // A request's own rows may have come later.
        // And answers are kept by the day on which they were asked.
        let may_be_kept = request.after.is_none() && !self.service.reader.clock.is_disputed();
        let kept = if lacks_parts && may_be_kept { self.find(&identified).await } else { None };
        // Everything as of then is better than a part of it.
        let is_better = |kept: &KeptAnswer| {
            kept.quality.check(request.requirement).is_ok()
                && (kept.quality.exact || !found.as_ref().is_ok_and(|found| found.quality.as_of_ms.is_some()))
        };
        let (kept, Identified { id, pattern, subject, query }) = (kept.filter(is_better), identified);
        if is_of_cold || kept.is_some() {
            let (served, failed) = (kept.is_some().into(), (kept.is_none() && found.is_err()).into());
            let uses = QueryUses { asked: 1, served, failed, last_ms: now_ms };
            lock(&self.segment).add(id, pattern, (today, subject.dates.clone()), uses);
        }
        if let Some(KeptAnswer { rows, quality, .. }) = kept {
            let draft = DraftAnswer::new(rows, quality, query.tables);
            return Ok(draft.for_caller(caller, &self.service.catalog(), &self.service.agreements));
        }
        if let (Ok(found), false) = (&found, lacks_parts) {
            let name = (id, subject.dates.clone());
            let kept = KeptAnswer { subject, rows: found.rows.clone(), quality: found.quality.clone() };
            let size = kept.size();
            read(&self.recent).insert(name, kept, size);
        }
        found
    }

    async fn identify(
        &self,
        request: QueryRequest<'_>,
        caller: &Arc<Caller>,
        at_ms: i64,
        share: Option<Arc<QueryShare>>,
    ) -> Option<Identified> {
        let share = share.unwrap_or_else(|| self.service.pools.share(request.client, caller));
        let plans = self.service.plans();
        let text = OwnedQueryText::from(request.text);
        let own = caller.clone();
        let query = compute(&share, move |limit| KeepableQuery::of(&plans, text.borrowed(), &own, at_ms, limit));
        let query = self.service.by_deadline(self.service.deadline(), query).await.ok()??;
        let ((id, dated), keys, coverage) = (identify(caller, &query.text)?, query.keys.clone(), query.coverage);
        let deleted = deleted_among(keys.as_deref(), &(self.deleted)());
        let pattern = QueryPattern { caller: caller.clone(), template: dated.template.into(), form: query.form, keys };
        Some(Identified { id, pattern, subject: AnswerSubject { dates: dated.dates, coverage, deleted, at_ms }, query })
    }

    async fn find(&self, Identified { id, subject, query, .. }: &Identified) -> Option<KeptAnswer> {
        let stored = self.answers.answers(id.partition(self.service.partitions), *id).await.ok().flatten();
        let decoded = stored.map(|stored| KeptAnswer::decode_all(&stored, subject, &query.schema));
        let decoded = decoded.transpose().inspect_err(|error| debug!(%error, "cannot read a precomputed answer"));
        let mut answers = decoded.ok().flatten().unwrap_or_default();
        answers.extend(read(&self.recent).get(&(*id, subject.dates.clone())));
        let catalog = self.service.catalog();
        let cut = query.plain.as_ref().and_then(|plain| plain.cut);
        let kept_from_us = cut.map_or(i64::MIN, |cut| catalog.calendar().day_start(cut.first_day));
        KeptAnswer::choose(answers, subject, kept_from_us, self.service.modes())
    }

    /// For as long as the node runs.
    pub async fn run(self: Arc<Self>) {
        loop {
            let is_behind = self.log.lock().await.len() > FEW_SEGMENTS;
            sleep(if is_behind { SLOW_FLUSH } else { FLUSH }).await;
            if let Err(error) = self.send_log().await {
                debug!(error, "cannot send the query log to the node that analyses it");
            }
        }
    }

    /// Writes the log to disk.
    pub async fn flush(&self) {
        let mut log = self.log.lock().await;
        let segment = std::mem::take(&mut *lock(&self.segment));
        if !segment.is_empty() {
            log.append(self.service.now_ms(), segment).await;
        }
    }

    pub async fn send_log(&self) -> Result<(), String> {
        self.flush().await;
        self.log.lock().await.send(&self.analysis).await
    }

    pub async fn ask_analysis(&self, request: AnalysisRequest) -> Result<AnalysisReply, String> {
        if matches!(request, AnalysisRequest::Drop { .. } | AnalysisRequest::Erase(_)) {
            *write(&self.recent) = ShardedCache::new(recent_bytes(&self.service));
        }
        // So that the reply includes what was just asked here.
        if !matches!(request, AnalysisRequest::List { ref caller, .. } if !caller.is_operator) {
            self.send_log().await?;
        }
        (self.analysis)(request).await
    }

    /// Done once neither this node, nor the list, nor the cache tier has anything of these deleted keys.
    pub async fn erase(&self, keys: &[Key]) -> Result<(), String> {
        self.ask_analysis(AnalysisRequest::Erase(keys.to_vec())).await?;
        // The list was saved, so the segments with these keys go.
        self.send_log().await
    }
}
