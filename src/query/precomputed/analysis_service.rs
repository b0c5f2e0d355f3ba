//! The task that the masters assign to one query node: analyses the log of all, and keeps the answers in the cache tier current.
//!
//! Invariant: it takes `ahead_percent` of the time at most, however much there is to do. It is the only writer of these answers, and removes
//! those that its list does not name.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::select;
use holdfast_model::block::Day;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::mode::Mode;
use holdfast_model::task::NodeName;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::cache::{AnswerCache, AnswerChanges};
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::analysis_message::{AnalysisReply, AnalysisRequest, NumberedSegment};
use super::batch_service::{BatchContext, compute};
use super::frequent_queries::{DuePattern, FrequentQueries, PrecomputeLimits};
use super::list_files_service::ListFiles;
use super::{pack, unpack};
use crate::QueryError;
use crate::read::deletions::DeletedKeys;
use crate::serve::offload_service::in_background;
use crate::serve::query_service::QueryService;

/// Longest time between two looks for work: a new day is noticed this soon.
const REST: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_secs(2);
const SAVE_MS: i64 = 30_000;
/// An emptied cache is noticed this soon.
const COMPARE_MS: i64 = 60_000;
/// Keys in one scan, unless that is too much to read.
const BATCH_KEYS: usize = 2_048;
const WRITE_BYTES: usize = 1 << 20;
/// In one reply.
const MOST_LISTED: usize = 500;

pub struct Analysis {
    service: Arc<QueryService>,
    answers: Arc<dyn AnswerCache>,
    deleted: DeletedKeys,
    /// `None`: this node is not the owner, or has not loaded the list yet.
    list: Arc<Mutex<Option<LoadedList>>>,
    /// Locked while the list is saved.
    files: AsyncMutex<Option<ListFiles>>,
    /// Locked while answers are computed and written.
    writer: AsyncMutex<Writer>,
    news: Notify,
}

struct LoadedList {
    queries: FrequentQueries,
    is_changed: bool,
    saved_ms: i64,
    /// Of the list that was saved last.
    saved: BTreeMap<NodeName, u64>,
}

struct Writer {
    /// `None`: the cache may differ from the list.
    compared_ms: Option<i64>,
    batch_keys: usize,
}

impl Analysis {
    pub fn new(service: Arc<QueryService>, answers: Arc<dyn AnswerCache>, deleted: DeletedKeys) -> Self {
        let writer = AsyncMutex::new(Writer { compared_ms: None, batch_keys: BATCH_KEYS });
        Self {
            service,
            answers,
            deleted,
            list: Arc::default(),
            files: AsyncMutex::default(),
            writer,
            news: Notify::new(),
        }
    }

    /// For as long as the node runs. `assigned`: the epoch under which this node has the task.
    pub async fn run(self: Arc<Self>, mut assigned: watch::Receiver<Option<Epoch>>) {
        loop {
            let epoch = *assigned.borrow_and_update();
            *lock(&self.list) = None;
            tokio::select! {
                () = self.work(epoch) => {}
                changed = assigned.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn work(&self, epoch: Option<Epoch>) {
        let Some(epoch) = epoch else { return std::future::pending().await };
        while let Err(error) = self.load(epoch).await {
            debug!(error, "cannot load the frequent queries");
            sleep(RETRY).await;
        }
        let percent = u32::from(self.service.settings().ahead_percent.clamp(1, 100));
        loop {
            let (started, before) = (instant(), self.cluster());
            let outcome = self.step().await;
            let pause = started.elapsed() * (100 - percent) / percent;
            match outcome {
                Ok(true) => sleep(pause).await,
                Ok(false) => {
                    sleep(pause).await;
                    let _ = timeout(REST, select(pin!(self.news.notified()), pin!(self.cluster_changes(before)))).await;
                }
                Err(error) => {
                    debug!(error, "cannot precompute answers");
                    // To wait for a tier that hangs was no work.
                    sleep(pause.clamp(RETRY, REST)).await;
                }
            }
        }
    }

    /// What makes answers outdated, beside time.
    fn cluster(&self) -> (u64, usize, Mode) {
        (self.service.catalog().fingerprint(), (self.deleted)().len(), self.service.modes().cold)
    }

    async fn cluster_changes(&self, before: (u64, usize, Mode)) {
        while self.cluster() == before {
            sleep(RETRY).await;
        }
    }

    /// Takes the task up.
    pub async fn load(&self, epoch: Epoch) -> Result<(), String> {
        let mut files = self.files.lock().await;
        let opened = ListFiles::open(self.service.reader.cold.clone(), epoch).await;
        let (opened, queries) = opened.map_err(|error| error.to_string())?;
        self.writer.lock().await.compared_ms = None;
        let (saved, saved_ms) = (queries.merged().clone(), self.service.now_ms());
        (*files, *lock(&self.list)) = (Some(opened), Some(LoadedList { queries, is_changed: false, saved_ms, saved }));
        Ok(())
    }

    /// Off this thread: the list may be long.
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LoadedList) -> T + Send + 'static,
    ) -> Result<T, String> {
        let list = self.list.clone();
        let done = in_background(move || lock(&list).as_mut().map(work)).await.map_err(|error| error.to_string())?;
        done.ok_or_else(|| "the list of queries is in the cold tier, and has not been loaded yet".into())
    }

    fn now(&self) -> (i64, Day) {
        let now_ms = self.service.now_ms();
        (now_ms, self.service.catalog().calendar().day_of(now_ms.saturating_mul(1_000)))
    }

    fn limits(&self) -> PrecomputeLimits {
        let settings = self.service.settings();
        let (bytes, refresh_ms) = (settings.ahead_memory.bytes(), settings.ahead_refresh.as_i64());
        PrecomputeLimits { queries: settings.ahead_questions, bytes, refresh_ms }
    }

    /// Does what is due next. False: there was nothing to compute.
    pub async fn step(&self) -> Result<bool, String> {
        let (now_ms, _) = self.now();
        let saved = match self.with(move |list| list.is_changed && (now_ms - list.saved_ms).abs() >= SAVE_MS).await? {
            true => self.save().await,
            false => Ok(()),
        };
        let has_computed = self.compute_next().await?;
        saved.map(|()| has_computed)
    }

    async fn compute_next(&self) -> Result<bool, String> {
        let mut writer = self.writer.lock().await;
        let ((now_ms, today), limits, deleted) = (self.now(), self.limits(), (self.deleted)());
        if writer.compared_ms.is_none_or(|compared_ms| (now_ms - compared_ms).abs() >= COMPARE_MS) {
            self.compare_with_cache(&mut writer).await?;
        }
        let (definitions, partitions) = (self.service.catalog(), self.service.partitions);
        let (known, batch_keys, has_cold) =
            (deleted.clone(), writer.batch_keys, self.service.modes().cold == Mode::Normal);
        let batch = self.with(move |list| {
            list.is_changed |=
                list.queries.forget_keys(&known, &BTreeSet::new()) | list.queries.trim(now_ms, today, limits);
            list.queries.follow_definitions(&definitions);
            has_cold.then(|| list.queries.next_batch((now_ms, today), limits.refresh_ms, partitions, batch_keys))
        });
        let batch: Arc<[DuePattern]> = batch.await?.unwrap_or_default().into();
        if batch.is_empty() {
            return self.write(&mut writer, Vec::new()).await.map(|()| false);
        }
        let context = BatchContext {
            now_ms,
            today,
            deleted,
            budget: limits.bytes,
            deadline: self.service.settings().deadline.duration(),
        };
        let outcomes: Vec<_> = match compute(&self.service, batch.clone(), context).await {
            Ok(outcomes) => {
                writer.batch_keys = (batch_keys + batch_keys.div_ceil(4)).min(BATCH_KEYS);
                outcomes
            }
            Err(QueryError::ScanLimit(_) | QueryError::Deadline(_)) if batch.len() > 1 => {
                writer.batch_keys = batch.len() / 2;
                return Ok(true);
            }
            Err(error) => {
                debug!(%error, "cannot precompute some answers; earlier ones stay");
                vec![None; batch.len()]
            }
        };
        let changes = self.with(move |list| {
            let mut changes = Vec::new();
            for (due, outcome) in batch.iter().zip(outcomes) {
                let (computed, answers) = outcome.unzip();
                list.queries.computed(now_ms, due, computed);
                changes.extend(answers.map(|answers| (due.id, answers)));
            }
            list.queries.trim(now_ms, today, limits);
            list.is_changed = true;
            changes.retain(|(id, answers)| answers.is_none() || list.queries.has_answers(*id));
            changes
        });
        let changes = changes.await?;
        self.write(&mut writer, changes).await.map(|()| true)
    }

    async fn compare_with_cache(&self, writer: &mut Writer) -> Result<(), String> {
        let mut cached = BTreeSet::new();
        for partition in (0..self.service.partitions).map(PartitionId) {
            cached.extend(self.answers.answer_ids(partition).await.map_err(|error| error.to_string())?);
        }
        self.with(move |list| list.queries.compare_with_cache(&cached)).await?;
        writer.compared_ms = Some(self.service.now_ms());
        Ok(())
    }

    /// Removes obsolete answers first, so that the budget holds.
    async fn write(&self, writer: &mut Writer, changes: AnswerChanges) -> Result<(), String> {
        let obsolete = self.with(|list| list.queries.take_obsolete()).await?;
        let written: Vec<_> = changes.iter().map(|(id, _)| *id).collect();
        let compared_ms = writer.compared_ms.take();
        for changes in [obsolete.into_iter().map(|id| (id, None)).collect(), changes] {
            if let Err(error) = self.change_cache(changes).await {
                self.with(move |list| list.queries.compute_again(&written)).await?;
                return Err(error);
            }
        }
        writer.compared_ms = compared_ms;
        Ok(())
    }

    async fn change_cache(&self, changes: AnswerChanges) -> Result<(), String> {
        let mut writes: BTreeMap<PartitionId, Vec<(usize, AnswerChanges)>> = BTreeMap::new();
        for (id, answers) in changes {
            let size = size_of_val(&id) + answers.as_ref().map_or(0, |answers| answers.0.len());
            let writes = writes.entry(id.partition(self.service.partitions)).or_default();
            match writes.last_mut() {
                Some((bytes, write)) if *bytes + size <= WRITE_BYTES => {
                    *bytes += size;
                    write.push((id, answers));
                }
                _ => writes.push((size, vec![(id, answers)])),
            }
        }
        for (partition, writes) in writes {
            for (_, write) in writes {
                self.answers.change_answers(partition, write).await.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    async fn save(&self) -> Result<(), String> {
        let (mut files, now_ms) = (self.files.lock().await, self.service.now_ms());
        let packed = self.with(move |list| {
            (list.is_changed, list.saved_ms) = (false, now_ms);
            (pack(&list.queries), list.queries.merged().clone())
        });
        let (bytes, merged) = packed.await?;
        let outcome = files.as_mut().expect("a loaded list has its files").save(bytes).await;
        let is_saved = outcome.is_ok();
        self.with(move |list| if is_saved { list.saved = merged } else { list.is_changed = true }).await?;
        outcome.map_err(|error| format!("the list of queries cannot be saved now: {error}"))
    }

    pub async fn handle(&self, request: AnalysisRequest) -> Result<AnalysisReply, String> {
        let ((now_ms, today), limits, deleted) = (self.now(), self.limits(), (self.deleted)());
        let is_known = match request {
            AnalysisRequest::Log { node, after, segments } => {
                let has_news = !segments.is_empty();
                let logged = self.with(move |list| {
                    let last = |known: &BTreeMap<NodeName, u64>| known.get(&node).copied().unwrap_or(0);
                    if has_news && after <= last(list.queries.merged()) {
                        for NumberedSegment(number, bytes) in segments {
                            let segment = unpack("query log", &bytes).unwrap_or_else(|error| {
                                warn!(%node, file = format!("query-log/{number}.log"), %error, "skipping a part of the query log");
                                Default::default()
                            });
                            list.queries.merge(&node, number, segment, &deleted);
                        }
                        list.queries.trim(now_ms, today, limits);
                        list.is_changed = true;
                    }
                    AnalysisReply::Logged { merged: last(list.queries.merged()), saved: last(&list.saved) }
                });
                return logged.await.inspect(|_| {
                    if has_news {
                        self.news.notify_one()
                    }
                });
            }
            AnalysisRequest::List { caller, top } => {
                let top = top.min(MOST_LISTED);
                return self.with(move |list| AnalysisReply::Listed(list.queries.list(&caller, today, top))).await;
            }
            AnalysisRequest::Pin { id, is_pinned } => self.with(move |list| list.queries.pin(id, is_pinned)).await?,
            AnalysisRequest::Drop { id } => self.with(move |list| list.queries.drop_query(id)).await?,
            AnalysisRequest::Erase(keys) => {
                let mut writer = self.writer.lock().await;
                self.with(move |list| {
                    let again: BTreeSet<_> = keys.into_iter().collect();
                    list.queries.forget_keys(&deleted.union(&again).cloned().collect(), &again)
                })
                .await?;
                self.compare_with_cache(&mut writer).await?;
                self.write(&mut writer, Vec::new()).await?;
                self.news.notify_one();
                return self.save().await.map(|()| AnalysisReply::Done);
            }
        };
        if !is_known {
            return Ok(AnalysisReply::NoSuchQuery);
        }
        self.news.notify_one();
        Ok(self.save().await.map_or_else(AnalysisReply::NotSavedYet, |()| AnalysisReply::Done))
    }
}
