//! Keeps the lookup tables of the metric views in use: a task for each view asks the owners what has changed, and indexes it.
//!
//! Invariant: only a view's first query waits for that. All copies together stay within their share of `rows_memory`, and a task
//! ends with its definitions, or once nobody asks.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arrow::compute::concat_batches;
use futures::future::join_all;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::quality::Record;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_runtime::present_catalog::PresentCatalog;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::metric_view::{LookupTable, MetricView};
use super::table_copy::{ArchiveDigest, PartitionCopy, PartitionNews, TableCopy};
use super::view_lookups::ViewLookups;
use crate::QueryError;
use crate::failure_reason::FailureReason;
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use crate::read::blocks::ReadKey;
use crate::read::reader_service::BlockReader;
use crate::read::reading::no_answer;
use crate::read::scan_service::{AskedRows, RowsMoment, ScanUse};
use crate::relational::budget::WorkBudget;
use crate::relational::run::lookup_index::LookupIndex;
use crate::serve::offload_service::{in_background, until};
use crate::serve::query_service::{MAX_PARALLEL_READS, QueryRequest};
use crate::sql::plan::QueryPlan;
use crate::sql::plan_cache::PLANNER_STACK_BYTES;
use crate::subscriptions::Reads;

/// Idle partitions advance this often, too.
const PAUSE: Duration = Duration::from_millis(500);
/// A pause is at least so many times as long as indexing took. A large table that keeps changing must not take a whole core.
const PAUSE_FACTOR: u32 = 4;
/// Finding tables too large means reading them.
const PAUSE_IF_TOO_LARGE: Duration = Duration::from_secs(30);
const KEPT_UNUSED: Duration = Duration::from_secs(600);
/// Copies take up to this part of `rows_memory`, beside it.
const MEMORY_PART: usize = 2;
const UNKNOWN_OWNER: &str = "this node has not heard of the partition's owner yet";

type NewestEpoch = Arc<dyn Fn() -> Epoch + Send + Sync>;
pub type Copied = Result<ViewLookups, QueryError>;

/// The copies of one query node.
pub struct LookupCopies {
    present: PresentCatalog,
    reader: Arc<BlockReader>,
    newest_epoch: NewestEpoch,
    partitions: u16,
    by_view: Mutex<HashMap<Arc<str>, Subscription>>,
    bytes: Arc<AtomicUsize>,
}

struct Subscription {
    catalog: Arc<Catalog>,
    latest: watch::Receiver<Option<Copied>>,
    is_used: Arc<AtomicBool>,
}

/// The task of one view.
struct Copier {
    view: Arc<MetricView>,
    catalog: Arc<Catalog>,
    present: PresentCatalog,
    reader: Arc<BlockReader>,
    newest_epoch: NewestEpoch,
    partitions: u16,
    tables: Vec<TableCopy>,
    /// Of `tables` as they are.
    index: Option<Result<Arc<LookupIndex>, QueryError>>,
    scans: Semaphore,
    /// Its part of `all_bytes`.
    bytes: usize,
    all_bytes: Arc<AtomicUsize>,
}

/// How a client's query over a single table gets what it looks up.
pub enum LookupRoute {
    /// `None`: it is not over a metric view.
    Copy(Option<ViewLookups>),
    /// It runs as any join, perhaps with a note that says why.
    Join(Option<AnswerNote>),
}

impl LookupCopies {
    pub fn new(present: PresentCatalog, reader: Arc<BlockReader>, newest_epoch: NewestEpoch, partitions: u16) -> Self {
        Self { present, reader, newest_epoch, partitions, by_view: Mutex::default(), bytes: Arc::default() }
    }

    /// The latest copy for a plan of `catalog`. `None`: it is not over a metric view.
    pub async fn latest(&self, plan: &QueryPlan, catalog: &Arc<Catalog>) -> Option<Copied> {
        let copied = match self.subscribe(&plan.view.as_ref()?.view, catalog) {
            Some(mut latest) => latest.wait_for(Option::is_some).await.ok().and_then(|copied| copied.clone()),
            None => None,
        };
        Some(copied.unwrap_or_else(|| Err(QueryError::QualityNotMet("the definitions have just changed".into()))))
    }

    /// A request that the copy is not good enough for asks the owners itself.
    pub async fn route(
        &self,
        (plan, catalog): (&QueryPlan, &Arc<Catalog>),
        request: QueryRequest<'_>,
        caller: &Caller,
    ) -> LookupRoute {
        if plan.view.is_some() && (request.after.is_some() || request.requirement.consistent) {
            return LookupRoute::Join(None);
        }
        // The copy still ages while the metric is read.
        let answered_ms = || self.reader.clock.now_ms() + self.reader.settings.state_patience.as_i64();
        match self.latest(plan, catalog).await {
            None => LookupRoute::Copy(None),
            Some(Ok(copy)) if copy.quality(answered_ms()).is_none_or(|it| it.check(request.requirement).is_ok()) => {
                LookupRoute::Copy(Some(copy.for_caller(caller)))
            }
            Some(Err(QueryError::QualityNotMet(reason))) => {
                let view = plan.view.as_ref().map_or(NamedData::Unknown, |it| NamedData::table(&it.view.table.name));
                LookupRoute::Join(Some(AnswerNote::new(format!("a slower join: {reason}"), view)))
            }
            Some(_) => LookupRoute::Join(None),
        }
    }

    fn subscribe(&self, view: &Arc<MetricView>, catalog: &Arc<Catalog>) -> Option<watch::Receiver<Option<Copied>>> {
        let mut all = lock(&self.by_view);
        let is_kept = |it: &Subscription| Arc::ptr_eq(&it.catalog, catalog) && it.latest.has_changed().is_ok();
        if let Some(known) = all.get(&view.table.name).filter(|it| is_kept(it)) {
            known.is_used.store(true, Ordering::Relaxed);
            return Some(known.latest.clone());
        }
        if !Arc::ptr_eq(catalog, &self.present.now()) {
            return None;
        }
        all.retain(|_, known| is_kept(known));
        let ((published, latest), is_used) = (watch::channel(None), Arc::<AtomicBool>::default());
        let copier = Copier {
            view: view.clone(),
            catalog: catalog.clone(),
            present: self.present.clone(),
            reader: self.reader.clone(),
            newest_epoch: self.newest_epoch.clone(),
            partitions: self.partitions,
            tables: Vec::new(),
            index: None,
            scans: Semaphore::new(MAX_PARALLEL_READS),
            bytes: 0,
            all_bytes: self.bytes.clone(),
        };
        tokio::spawn(copier.run(published, is_used.clone()));
        all.insert(view.table.name.clone(), Subscription { catalog: catalog.clone(), latest: latest.clone(), is_used });
        Some(latest)
    }
}

impl Copier {
    async fn run(mut self, published: watch::Sender<Option<Copied>>, is_used: Arc<AtomicBool>) {
        let mut used_at = instant();
        while used_at.elapsed() < KEPT_UNUSED && Arc::ptr_eq(&self.catalog, &self.present.now()) {
            let (copied, pause) = self.refresh().await;
            published.send_replace(Some(copied));
            tokio::select! {
                () = sleep(pause) => {}
                () = published.closed() => break,
            }
            if is_used.swap(false, Ordering::Relaxed) {
                used_at = instant();
            }
        }
        // The subscription would hold the rows.
        published.send_replace(None);
    }

    /// Also gives the pause before the next time.
    async fn refresh(&mut self) -> (Copied, Duration) {
        let (read, began) = (self.read_changes().await, instant());
        let index = match (read, self.index.take()) {
            (Err(error), _) => Err(error),
            (Ok(false), Some(known)) => known,
            (Ok(_), _) => self.indexed().await,
        };
        let bytes = self.copied_bytes() + index.as_ref().map_or(0, |index| index.bytes);
        if matches!(index, Err(QueryError::ScanLimit(_) | QueryError::WorkMemory(_))) || !self.hold(bytes) {
            self.tables.clear();
            self.hold(0);
            let reason = format!(
                "the lookup tables of '{}' do not fit in memory; raise [query] rows_memory, scan_limit and work_memory",
                self.view.table.name
            );
            return (Err(QueryError::QualityNotMet(reason)), PAUSE_IF_TOO_LARGE);
        }
        // An invalid value stays one until the rows change. Other errors may pass.
        self.index =
            matches!(index, Ok(_) | Err(QueryError::Value(_) | QueryError::Overflow(_))).then(|| index.clone());
        let qualities = self.tables.iter().map(|table| table.quality(&self.catalog, self.reader.clock.now_ms()));
        let quality = qualities.reduce(|mut all, one| {
            all.merge(one);
            all
        });
        let mut reads = Reads::default();
        self.tables.iter().for_each(|table| table.add_reads(&mut reads, self.partitions));
        (index.map(|index| ViewLookups::new(index, quality, reads)), PAUSE.max(began.elapsed() * PAUSE_FACTOR))
    }

    fn copied_bytes(&self) -> usize {
        self.tables.iter().map(TableCopy::bytes).sum()
    }

    /// Sets its part of the memory. False: there is no room.
    fn hold(&mut self, bytes: usize) -> bool {
        let limit = self.reader.settings.rows_memory.bytes() / MEMORY_PART;
        let with_own = |all: usize| Some(all - self.bytes + bytes).filter(|all| *all <= limit);
        let fits = self.all_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, with_own).is_ok();
        self.bytes = if fits { bytes } else { self.bytes };
        fits
    }

    /// True if rows may have changed.
    async fn read_changes(&mut self) -> Result<bool, QueryError> {
        let view = self.view.clone();
        if self.tables.is_empty() {
            self.tables = view.lookup_tables.iter().map(|it| TableCopy::new(it.clone(), self.partitions)).collect();
        }
        // The first query waits for this, and needs time for the metric, too.
        let (until, mut has_changed) = (instant() + self.reader.settings.deadline.duration() / 2, false);
        for place in 0..self.tables.len() {
            let news = self.news_of(&self.tables[place], until).await?;
            for (partition, news) in self.tables[place].partitions.iter_mut().zip(news) {
                has_changed |= partition.update(news);
            }
            if !self.hold(self.copied_bytes().max(self.bytes)) {
                return Err(QueryError::WorkMemory(self.bytes));
            }
        }
        Ok(has_changed)
    }

    async fn news_of(&self, copy: &TableCopy, until: Instant) -> Result<Vec<PartitionNews>, QueryError> {
        let asked = AskedRows {
            catalog: &self.catalog,
            table: &copy.of.table,
            first_day: None,
            after: None,
            until,
            used_as: ScanUse::Whole,
            counted: &[],
            read_bytes: AtomicUsize::new(0),
        };
        let ask = |at: u16| self.ask((&copy.of, &asked), PartitionId(at), &copy.partitions[usize::from(at)]);
        join_all((0..self.partitions).map(ask)).await.into_iter().collect()
    }

    async fn ask(
        &self,
        (of, asked): (&LookupTable, &AskedRows<'_>),
        partition: PartitionId,
        known: &PartitionCopy,
    ) -> Result<PartitionNews, QueryError> {
        let digest = match self.state(of, partition).await {
            Ok((digest, record)) if known.digest == Some(digest) => return Ok(PartitionNews::Same(record)),
            Ok((digest, _)) => digest,
            Err(reason) => return Ok(PartitionNews::Unreadable(reason)),
        };
        let _turn = self.scans.acquire().await;
        let key = ReadKey { table: of.table.id, partition, keys: None, days: Day::MIN..=Day::MAX };
        let (evidence, rows) = self.reader.scan_rows(asked, &RowsMoment::default(), key, &of.columns).await?;
        let Some(record) = evidence.record.filter(|record| self.knows_owner(record)) else {
            return Ok(PartitionNews::Unreadable(evidence.caveat.map_or(UNKNOWN_OWNER.into(), |it| it.reason)));
        };
        let rows = concat_batches(&Arc::new(of.table.schema.project(&of.columns)?), &rows)?;
        let digest = self.state(of, partition).await.ok().map(|(after, _)| after).filter(|after| *after == digest);
        Ok(PartitionNews::Changed { record, rows, digest })
    }

    async fn state(
        &self,
        of: &LookupTable,
        partition: PartitionId,
    ) -> Result<(ArchiveDigest, Arc<Record>), FailureReason> {
        let (limit, table) = (self.reader.settings.state_deadline, of.table.metric.table.name.clone());
        let answer = timeout(limit.duration(), self.reader.owners.archive(partition, table)).await;
        match answer.unwrap_or_else(|_| Err(no_answer(limit))) {
            Ok(archived) if self.knows_owner(&archived.record) => Ok((ArchiveDigest::of(&archived), archived.record)),
            Ok(_) => Err(UNKNOWN_OWNER.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// An unknown one may have dropped the table, which would look like no rows.
    fn knows_owner(&self, record: &Record) -> bool {
        record.version.epoch <= (self.newest_epoch)()
    }

    async fn indexed(&self) -> Result<Arc<LookupIndex>, QueryError> {
        let (settings, view, mut tables) = (&self.reader.settings, self.view.clone(), self.tables.clone());
        let deadline = instant() + settings.deadline.duration();
        let budget = WorkBudget::new(settings.work_memory.bytes()).within(Arc::new(until(deadline)));
        let work = move || stacker::grow(PLANNER_STACK_BYTES, || LookupIndex::new(&view, &mut tables, &budget));
        match in_background(work).await? {
            Err(_) if instant() > deadline => Err(QueryError::Deadline(settings.deadline.0)),
            index => index.map(Arc::new),
        }
    }
}

impl Drop for Copier {
    fn drop(&mut self) {
        self.hold(0);
    }
}
