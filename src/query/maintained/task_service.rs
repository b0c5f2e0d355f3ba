//! The task of one maintained view: asks the partitions' owners, reads files, publishes batches, and saves checkpoints.
//!
//! Invariant: after any failure it starts again with a higher epoch, so none of its batches is taken for an earlier one. It has at most
//! one batch for each partition and one checkpoint under way.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use arrow::array::RecordBatch;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_rpc::listing_service::{OwnerListings, ReadListing};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_tiers::TierError;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::{self, Compute, InBackground, OffThread};
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::join_index::folder_service::{JoinFolder, SourceJoinFiles};
use holdfast_tiers::mq::Mq;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::ViewLimits;
use super::checkpoint_service::{self, ViewCheckpoint};
use super::dataflow::Dataflow;
use super::maintainer::{FilesToRead, ListingOutcome, MaintenanceProgress, ViewMaintainer};
use super::store_service::{DiskStore, StoreLimits, StoredRuns};
use crate::read::deletions::DeletedKeys;

/// Between two listings. It is a part of the answers' age.
const POLL: Duration = Duration::from_millis(100);
/// So many rows of files are processed between two listings.
const WORK_ROWS: usize = 1 << 15;
const BATCH_BYTES: usize = 1 << 20;
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
const FILE_PAUSE_MS: i64 = 1_000;
/// Well within `[slave] archive_grace`, for which the files that it names stay.
const CHECKPOINT_MS: i64 = 60_000;
const VERIFICATION_MS: i64 = 24 * 3_600_000;
/// A start may read all rows, so a lasting failure must not be met often.
const RESTARTS: Backoff = Backoff { first: Millis(500), most: Millis(300_000) };

/// What all views of a node share.
pub struct ViewTaskParts {
    pub catalog: PresentCatalog,
    pub partitions: u16,
    pub owners: OwnerListings,
    pub cold: Arc<dyn PartitionFiles>,
    pub mq: Arc<dyn Mq>,
    pub folder: Arc<JoinFolder>,
    /// For each view.
    pub memory: ByteSize,
    pub deleted_keys: DeletedKeys,
    pub clock: Clock,
}

#[derive(Debug, Clone, Default)]
pub struct ViewReport {
    pub progress: MaintenanceProgress,
    /// Why it does not advance.
    pub trouble: Option<ViewTrouble>,
    /// What the last verification has corrected.
    pub differed: Option<String>,
    /// Its memory has nothing of so many deleted keys. `None`: it has no rows.
    pub erased_keys: Option<usize>,
}

#[derive(Debug, Clone)]
pub enum ViewTrouble {
    Owner(String),
    Cold(String),
    Mq(String),
    /// It starts again after a pause.
    Stopped(String),
}

type Maintainer = ViewMaintainer<DiskStore>;

/// One start of the task.
struct ViewRun<'a> {
    parts: &'a ViewTaskParts,
    report: &'a watch::Sender<ViewReport>,
    /// It has the view.
    catalog: Arc<Catalog>,
    dataflow: Arc<Dataflow>,
    files: SourceJoinFiles,
    publishing: FuturesUnordered<BoxFuture<'static, (PartitionId, Result<(), String>)>>,
    /// It is dropped with the run.
    saving: JoinSet<Result<()>>,
    saves: u64,
    /// Unix milliseconds.
    next_save_ms: i64,
    next_read_ms: i64,
    verified_ms: i64,
    verification_began_ms: i64,
    troubles: Troubles,
    is_resumed: bool,
    has_caught_up: bool,
}

/// Each ends with the next success.
#[derive(Default)]
struct Troubles {
    owner: Option<String>,
    cold: Option<String>,
    mq: Option<String>,
}

/// Runs until it is dropped.
pub async fn run(parts: Arc<ViewTaskParts>, name: Arc<str>, first: ActorEpoch, report: watch::Sender<ViewReport>) {
    let (mut failures, mut may_resume) = (0, true);
    for restarts in 0..ActorEpoch::MOST_RESTARTS {
        let (catalog, view) = loop {
            let catalog = parts.catalog.now();
            match catalog.maintained_view(&name).cloned() {
                Some(view) => break (catalog, view),
                None => sleep(POLL).await,
            }
        };
        let epoch = first.restarted(restarts).number();
        let ended = match ViewRun::new(&parts, &report, catalog, view, parts.folder.of_source(&name, epoch)) {
            Ok(mut run) => {
                let ended = AssertUnwindSafe(run.run(epoch, may_resume)).catch_unwind().await;
                let ended = ended.unwrap_or_else(|_| Err(anyhow!("it has panicked; the node's log has the place")));
                failures = if run.has_caught_up { 0 } else { failures };
                // The checkpoint may name files that are gone.
                may_resume = ended.is_ok() || run.has_caught_up || !run.is_resumed && may_resume;
                ended
            }
            Err(error) => Err(error),
        };
        let trouble = ended.err().map(|error| format!("{error:#}"));
        report.send_replace(ViewReport { trouble: trouble.clone().map(ViewTrouble::Stopped), ..ViewReport::default() });
        if let Some(error) = trouble {
            failures += 1;
            warn!(view = %name, error, "the view has stopped, and starts again after a pause; its answers grow older");
            let changed = async {
                let known = parts.catalog.now();
                while Arc::ptr_eq(&known, &parts.catalog.now()) {
                    sleep(POLL).await;
                }
            };
            let _ = timeout(RESTARTS.delay(failures).duration(), changed).await;
        }
    }
}

impl<'a> ViewRun<'a> {
    fn new(
        parts: &'a ViewTaskParts,
        report: &'a watch::Sender<ViewReport>,
        catalog: Arc<Catalog>,
        view: Arc<MaintainedView>,
        files: SourceJoinFiles,
    ) -> Result<Self> {
        let now_ms = parts.clock.now_ms();
        Ok(Self {
            parts,
            report,
            catalog,
            dataflow: Arc::new(Dataflow::new(view)?),
            files,
            publishing: FuturesUnordered::new(),
            saving: JoinSet::new(),
            saves: 0,
            next_save_ms: now_ms,
            next_read_ms: now_ms,
            verified_ms: now_ms,
            verification_began_ms: now_ms,
            troubles: Troubles::default(),
            is_resumed: false,
            has_caught_up: false,
        })
    }

    fn name(&self) -> &str {
        &self.dataflow.view.table.name
    }

    /// A verification has a second store, and each may read a large key. The rest is for filters, files and rows on their way.
    fn store(&self, erased: usize, runs: Option<StoredRuns>) -> DiskStore {
        let memory = self.parts.memory.bytes();
        let limits = StoreLimits { memtable_bytes: memory / 4, key_bytes: memory / 4 };
        DiskStore::new(
            self.files.clone(),
            limits,
            erased,
            runs.unwrap_or_else(|| vec![Vec::new(); self.dataflow.indexes()]),
        )
    }

    async fn start(&mut self, epoch: u64, may_resume: bool) -> Result<Maintainer> {
        let ViewTaskParts { partitions, memory, .. } = *self.parts;
        let limits = ViewLimits { partitions, owed_bytes: memory.bytes() / 8, batch_bytes: BATCH_BYTES };
        let made_by = checkpoint_service::made_by(&self.dataflow, partitions);
        let found = if may_resume { checkpoint_service::load(&self.files, made_by).await } else { Ok(None) };
        let found = found.inspect_err(|error| warn!(view = self.name(), "cannot use the view's checkpoint: {error:#}"));
        let Ok(Some(ViewCheckpoint { saved, runs, verified_ms })) = found else {
            info!(view = self.name(), "the view is computed from all rows");
            let deleted = (self.parts.deleted_keys)();
            return Maintainer::new(self.dataflow.clone(), limits, epoch, self.store(deleted.len(), None), deleted);
        };
        info!(view = self.name(), "the view goes on from its checkpoint");
        (self.is_resumed, self.verified_ms) = (true, verified_ms);
        let store = self.store(saved.erased_keys.len(), Some(runs));
        Maintainer::resume(self.dataflow.clone(), limits, epoch, store, saved)
    }

    /// Ends without an error once the view's definition has changed.
    async fn run(&mut self, epoch: u64, may_resume: bool) -> Result<()> {
        let mut maintainer = self.start(epoch, may_resume).await?;
        let (fingerprint, mut next_poll) = (self.dataflow.view.fingerprint(), instant());
        while self.parts.catalog.now().maintained_view(self.name()).is_some_and(|it| it.fingerprint() == fingerprint) {
            if instant() >= next_poll {
                next_poll = instant() + POLL;
                self.poll(&mut maintainer).await?;
            }
            let due = maintainer.due_files().filter(|_| self.parts.clock.now_ms() >= self.next_read_ms);
            let read = match due {
                Some(files) => self.read(&mut maintainer, files).await?,
                None => None,
            };
            maintainer = self.work(maintainer, read).await?;
            self.publish(&mut maintainer)?;
            maintainer = self.look_after(maintainer).await?;
            let can_read = maintainer.due_files().is_some() && self.parts.clock.now_ms() >= self.next_read_ms;
            if !maintainer.has_work() && !can_read {
                self.wait_for_mq(&mut maintainer, next_poll).await;
            }
        }
        Ok(())
    }

    async fn poll(&mut self, maintainer: &mut Maintainer) -> Result<()> {
        let queries = maintainer.queries(self.parts.clock.now_ms()).into_iter();
        let owners = &self.parts.owners;
        let ask = |(partition, query)| owners.read(ReadListing { partition, query }).map(move |it| (partition, it));
        self.troubles.owner = None;
        for (partition, answer) in join_all(queries.map(ask)).await {
            let trouble = match answer {
                Ok(listing) => match maintainer.on_listing(self.parts.clock.now_ms(), partition, listing)? {
                    ListingOutcome::Followed => continue,
                    ListingOutcome::OwnerAwaited => "its new owner has not caught up yet".to_owned(),
                },
                Err(error) => error.to_string(),
            };
            self.troubles.owner = Some(format!("partition {partition}: {trouble}"));
        }
        Ok(())
    }

    /// `None`: it is tried again later.
    async fn read(
        &mut self,
        maintainer: &mut Maintainer,
        files: FilesToRead,
    ) -> Result<Option<(FilesToRead, Vec<RecordBatch>)>> {
        let mut rows = Vec::new();
        for name in files.names() {
            let from = (&*self.parts.cold, files.partition);
            match file_service::read(from, &self.catalog, (&files.table, name.clone()), &InBackground).await {
                Ok(read) => rows.push(read),
                Err(error) => {
                    if matches!(error, FileError::Unreadable { .. }) {
                        maintainer.on_missing_file(&files, name)?;
                    }
                    self.troubles.cold = Some(error.to_string());
                    self.next_read_ms = self.parts.clock.now_ms() + FILE_PAUSE_MS;
                    return Ok(None);
                }
            }
        }
        Ok(Some((files, rows)))
    }

    async fn work(
        &mut self,
        mut maintainer: Maintainer,
        read: Option<(FilesToRead, Vec<RecordBatch>)>,
    ) -> Result<Maintainer> {
        if read.is_some() || maintainer.due_files().is_none() {
            self.troubles.cold = None;
        }
        let is_small = self.has_caught_up && maintainer.due_files().is_none();
        let work = move || {
            let worked = read.map_or(Ok(()), |(files, rows)| maintainer.on_files(&files, rows)).and_then(|()| {
                maintainer.stores().try_for_each(DiskStore::merge)?;
                maintainer.work(WORK_ROWS)
            });
            worked.map(|verified| (maintainer, verified))
        };
        // A computation from all rows yields to queries.
        let (maintainer, verified) = if is_small { OffThread.run(work).await } else { InBackground.run(work).await }?;
        if let Some(differences) = verified {
            info!(view = self.name(), differences, "the view was verified");
            (self.verified_ms, self.next_save_ms) = (self.verification_began_ms, i64::MIN);
            let differed =
                (differences > 0).then(|| format!("a verification has corrected {differences} rows of the view"));
            self.report.send_modify(|report| report.differed = differed);
        }
        Ok(maintainer)
    }

    fn publish(&mut self, maintainer: &mut Maintainer) -> Result<()> {
        while let Some(Some(answer)) = self.publishing.next().now_or_never() {
            self.on_answered(maintainer, answer);
        }
        for (partition, batch) in maintainer.batches(self.parts.clock.now_ms())? {
            let published = timeout(PUBLISH_TIMEOUT, self.parts.mq.publish(partition, batch));
            let said = |result: Result<Result<_, TierError>, _>| match result {
                Ok(result) => result.map(drop).map_err(|error| error.to_string()),
                Err(_) => Err("mq does not answer".to_owned()),
            };
            self.publishing.push(published.map(move |result| (partition, said(result))).boxed());
        }
        Ok(())
    }

    fn on_answered(&mut self, maintainer: &mut Maintainer, (partition, result): (PartitionId, Result<(), String>)) {
        maintainer.on_answered(self.parts.clock.now_ms(), partition);
        self.troubles.mq = result.err();
    }

    async fn wait_for_mq(&mut self, maintainer: &mut Maintainer, until: Instant) {
        loop {
            tokio::select! {
                Some(answer) = self.publishing.next() => self.on_answered(maintainer, answer),
                () = sleep_until(until.into()) => return,
            }
        }
    }

    /// Reports, and begins a verification or a checkpoint if one is due.
    async fn look_after(&mut self, mut maintainer: Maintainer) -> Result<Maintainer> {
        let (now_ms, progress, deleted) =
            (self.parts.clock.now_ms(), maintainer.progress(), (self.parts.deleted_keys)());
        self.has_caught_up |= progress.is_caught_up;
        let is_due = (now_ms - self.verified_ms).abs() >= VERIFICATION_MS || deleted.len() > maintainer.erased_keys();
        if is_due && maintainer.can_verify() {
            self.verification_began_ms = now_ms;
            maintainer.begin_verification(self.store(deleted.len(), None), deleted)?;
        }
        let Troubles { owner, cold, mq } = &self.troubles;
        let trouble = mq.clone().map(ViewTrouble::Mq).or_else(|| cold.clone().map(ViewTrouble::Cold));
        let trouble = trouble.or_else(|| owner.clone().map(ViewTrouble::Owner));
        self.report.send_modify(|report| {
            (report.progress, report.trouble, report.erased_keys) = (progress, trouble, Some(maintainer.erased_keys()));
        });
        if let Some(Err(error)) =
            self.saving.try_join_next().map(|saved| saved.map_err(|it| anyhow!(it)).and_then(|it| it))
        {
            warn!(view = self.name(), "cannot save the view's checkpoint; its next task may take longer: {error:#}");
        }
        let is_save_due = now_ms >= self.next_save_ms || now_ms + CHECKPOINT_MS < self.next_save_ms;
        match (is_save_due && self.saving.is_empty() && self.has_caught_up).then(|| maintainer.saved()).flatten() {
            None => Ok(maintainer),
            Some(saved) => {
                let flushed = move || maintainer.store().flushed_runs().map(|runs| (maintainer, runs));
                let (maintainer, runs) = OffThread.run(flushed).await?;
                (self.saves, self.next_save_ms) = (self.saves + 1, now_ms + CHECKPOINT_MS);
                let made_by = checkpoint_service::made_by(&self.dataflow, self.parts.partitions);
                let checkpoint = ViewCheckpoint { saved, runs, verified_ms: self.verified_ms };
                self.saving.spawn(checkpoint_service::save(self.files.clone(), made_by, self.saves, checkpoint));
                Ok(maintainer)
            }
        }
    }
}
