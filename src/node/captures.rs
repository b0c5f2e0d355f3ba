//! The captures of this process: runs each source that the masters assign to it, and keeps its checkpoints with them.
//!
//! Invariant: a source has at most one capture here. Under one assignment this process loads exactly the checkpoint
//! that it saved, whichever master answers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use futures::future::{self, BoxFuture, FutureExt};
use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::{self, CaptureHandle, CaptureParts, CaptureReport};
use holdfast_capture::checkpoint::{Checkpoint, CheckpointStore};
use holdfast_capture::compare::counted_service::CountedSide;
use holdfast_capture::rows::captured_table::CapturedTable;
use holdfast_capture::settings::Settings;
use holdfast_capture::source::by_difference_service::check_pushed_rows;
use holdfast_capture::source::known_tables::KnownTables;
use holdfast_capture::source_settings::captured_tables;
use holdfast_capture::topic::entry::TopicEntry;
use holdfast_config::{Config, SecretError};
use holdfast_member::member_service::Member;
use holdfast_member::task_run::TaskRun;
use holdfast_model::catalog::Catalog;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::id::Epoch;
use holdfast_model::task::{SourceOrder, Task};
use holdfast_model::window::Calendar;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_rpc::counted_service::CountedTables;
use holdfast_rpc::message::DirectGates;
use holdfast_rpc::sources_service::{LocalSources, SourceCall, SourceCallError, SourceReply, SourceTableStates};
use holdfast_runtime::clock::{Clock, instant};
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::cold::Cold;
use holdfast_tiers::join_index::RunSizes;
use holdfast_tiers::join_index::folder_service::{JOIN_FOLDER, JoinFolder};
use holdfast_tiers::mq::Mq;
use holdfast_tiers::{TierError, TierFuture};
use tracing::error;

use super::configured_sources::{ConfiguredSource, ConfiguredSources};
use super::dropped_sources::SlotRemovals;
use super::master_client::MasterClient;

const MASTERS: &str = "masters";

/// The configured sources, and the captures that run.
#[derive(Clone)]
pub struct Captures {
    shared: Arc<Shared>,
}

struct Shared {
    /// What they capture may change while they run.
    sources: Mutex<ConfiguredSources>,
    settings: Arc<Settings>,
    partitions: u16,
    calendar: Calendar,
    mq: Arc<dyn Mq>,
    checkpoints: Arc<MasterCheckpoints>,
    cluster: Arc<OnceLock<ClusterId>>,
    gates: OnceLock<Arc<dyn DirectGates>>,
    owners: OnceLock<Arc<CountedTables>>,
    cold: Arc<dyn Cold>,
    folder: PathBuf,
    join_folder: Arc<JoinFolder>,
    clock: Clock,
    metrics: Metrics,
    running: Mutex<BTreeMap<Arc<str>, RunningCapture>>,
    removals: Mutex<SlotRemovals>,
}

struct RunningCapture {
    run: TaskRun,
    phase: CapturePhase,
}

enum CapturePhase {
    Running(CaptureHandle),
    /// Its source is new, and not all slaves know its tables yet.
    Waiting,
    /// It begins again once it has ended, with other tables.
    Ending(future::Shared<BoxFuture<'static, ()>>),
}

impl CapturePhase {
    async fn stop(self) {
        match self {
            Self::Running(handle) => handle.stop().await,
            Self::Ending(ended) => ended.await,
            Self::Waiting => {}
        }
    }
}

/// What all captures of a process work with.
pub struct CaptureDeps<'a> {
    pub config: &'a Config,
    pub catalog: &'a Catalog,
    /// The folder that relative file names in the configuration start from.
    pub secrets: &'a Path,
    /// The data folder.
    pub folder: &'a Path,
    pub mq: Arc<dyn Mq>,
    pub cold: Arc<dyn Cold>,
    pub clock: Clock,
    pub metrics: Metrics,
}

/// Each source's checkpoint, with the assignment that it was saved under.
type SavedCheckpoints = BTreeMap<Arc<str>, (Epoch, Checkpoint)>;

/// The checkpoints that the masters keep.
#[derive(Default)]
struct MasterCheckpoints {
    masters: MasterClient,
    /// The last ones that this process saved: a deposed master that does not know it yet may answer with an older one.
    saved: Mutex<SavedCheckpoints>,
}

impl Captures {
    pub fn new(deps: CaptureDeps<'_>) -> Result<Self, (String, SecretError)> {
        let CaptureDeps { config, catalog, secrets, folder, mq, cold, clock, metrics } = deps;
        let shared = Shared {
            sources: Mutex::new(ConfiguredSources::new(config, catalog, secrets)?),
            settings: Arc::new(config.capture.clone()),
            partitions: config.cluster.partitions,
            calendar: catalog.calendar().clone(),
            mq,
            checkpoints: Arc::default(),
            cluster: Arc::default(),
            gates: OnceLock::new(),
            owners: OnceLock::new(),
            join_folder: JoinFolder::new(
                folder,
                JOIN_FOLDER,
                RunSizes::USUAL,
                cold.clone(),
                config.capture.join_filter_bytes(),
            ),
            cold,
            folder: folder.to_owned(),
            clock,
            metrics,
            running: Mutex::default(),
            removals: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Connects captures with the masters, the gates and the slaves, which are made after them.
    pub fn connect(&self, member: &Arc<Member>, gates: Arc<dyn DirectGates>, owners: CountedTables) {
        // Fails only if it was called before; a node calls it once.
        let _ = self.shared.gates.set(gates);
        let _ = self.shared.owners.set(Arc::new(owners));
        self.shared.checkpoints.masters.connect(member);
    }

    pub fn set_cluster(&self, cluster: ClusterId) {
        self.shared.cluster.get_or_init(|| cluster);
    }

    /// Captures of sources whose tables have changed begin again from their checkpoints, with the new ones.
    pub fn redefine(&self, config: &Config, catalog: &Catalog) {
        lock(&self.shared.removals).redefine(config, &lock(&self.shared.sources), &self.shared.clock);
        let mut ended = lock(&self.shared.sources).joining();
        let changed = lock(&self.shared.sources).redefine(config, catalog);
        changed.iter().for_each(|name| self.begin_again(name));
        ended.retain(|name| lock(&self.shared.sources).get(name).is_none());
        if !ended.is_empty() {
            let (folder, stop) = (self.shared.join_folder.clone(), self.shared.settings.answer.duration());
            tokio::spawn(async move {
                // A capture saves once more while it stops.
                tokio::time::sleep(stop).await;
                folder
                    .forget(ended)
                    .await
                    .unwrap_or_else(|error| error!(%error, "cannot remove a dropped source's join index"));
            });
        }
    }

    /// Fails while a join's index may have rows of the first `erased` deleted keys.
    pub async fn erase(&self, erased: usize) -> Result<(), String> {
        let joining = lock(&self.shared.sources).joining();
        let here = joining.iter().filter(|name| lock(&self.shared.running).contains_key(*name)).cloned().collect();
        let is_done =
            self.shared.join_folder.erase(erased, joining, here).await.map_err(|error| format!("{error:#}"))?;
        if is_done { Ok(()) } else { Err("its source rewrites it while it follows the database".to_owned()) }
    }

    /// `None`: there is no such source.
    pub async fn reaches(&self, name: &Arc<str>) -> Option<bool> {
        // Its address or password may have been corrected. A capture that runs here sees to that itself.
        if !lock(&self.shared.running).contains_key(name) {
            lock(&self.shared.sources).reload(name);
        }
        let ConfiguredSource { source, password, .. } = lock(&self.shared.sources).get(name)?;
        Some(capture_service::reaches_source(&source, password.as_deref(), &self.shared.settings).await)
    }

    fn reload(&self, name: &Arc<str>) {
        let has_changed = lock(&self.shared.sources).reload(name);
        if has_changed {
            self.begin_again(name);
        }
    }

    /// So a new password or address only has to be written into its file.
    pub async fn reload_while_failing(self) {
        let (mut looked, every) = (instant(), self.shared.settings.retry_most.duration());
        loop {
            tokio::time::sleep(every / 8).await;
            let is_due = looked.elapsed() >= every;
            for (name, _) in self.reports().iter().filter(|(_, (_, report))| is_due && report.reason.is_some()) {
                self.reload(name);
                looked = instant();
            }
        }
    }

    fn begin_again(&self, name: &Arc<str>) {
        let mut running = lock(&self.shared.running);
        let Some(RunningCapture { run, phase }) = running.remove(name) else { return };
        let is_ending = matches!(phase, CapturePhase::Ending(_));
        let ended = phase.stop().boxed().shared();
        running.insert(name.clone(), RunningCapture { run: run.clone(), phase: CapturePhase::Ending(ended.clone()) });
        if is_ending {
            return;
        }
        let (captures, name) = (self.clone(), name.clone());
        tokio::spawn(async move {
            ended.await;
            let mut running = lock(&captures.shared.running);
            // The source may have another owner by now.
            let Some(capture) = running.get_mut(&name).filter(|capture| capture.run == run) else { return };
            capture.phase = captures.start(&name, run.epoch);
        });
    }

    /// Starts a capture in place of an earlier one of the same source.
    pub fn run(&self, name: &Arc<str>, run: TaskRun) {
        let mut running = lock(&self.shared.running);
        let phase = self.start(name, run.epoch);
        if let Some(RunningCapture { phase: CapturePhase::Running(previous), .. }) =
            running.insert(name.clone(), RunningCapture { run, phase })
        {
            previous.kill();
        }
    }

    /// `epoch`: the assignment's, not the actor's: masters know no other.
    fn start(&self, name: &Arc<str>, epoch: Epoch) -> CapturePhase {
        let shared = &self.shared;
        lock(&shared.sources).reload(name);
        let Some(configured) = lock(&shared.sources).get(name) else { return CapturePhase::Waiting };
        CapturePhase::Running(capture_service::start(CaptureParts {
            source: configured.source,
            password: configured.password,
            tables: configured.tables,
            settings: shared.settings.clone(),
            partitions: shared.partitions,
            epoch,
            cluster: shared.cluster.clone(),
            mq: shared.mq.clone(),
            gates: shared.gates.get().cloned(),
            checkpoints: shared.checkpoints.clone(),
            clock: shared.clock.clone(),
            metrics: shared.metrics.clone(),
            known_zones: BTreeMap::new(),
            known: KnownTables::default(),
            beside: Arc::default(),
            counted: self.counted(name, configured.catalog),
            join_folder: Some(shared.join_folder.clone()),
        }))
    }

    /// For calls about the sources that are captured here.
    pub fn local_sources(&self) -> LocalSources {
        let captures = self.clone();
        Arc::new(move |source, call| captures.clone().call(source, call).boxed())
    }

    async fn call(self, source: Arc<str>, call: SourceCall) -> SourceReply {
        if let SourceCall::Check(definitions) = &call {
            return self.check(&source, definitions).await.map(|()| SourceTableStates::default());
        }
        if call == SourceCall::Reload {
            self.reload(&source);
        }
        let known = lock(&self.shared.sources).get(&source);
        if let (SourceCall::Reread(table), Some(known)) = (&call, known) {
            let meant: Vec<_> = known
                .tables
                .iter()
                .filter(|it| table.as_ref().is_none_or(|name| it.table.is_named(name)))
                .cloned()
                .collect();
            self.check_readable(&known, &meant).await?;
        }
        match lock(&self.shared.running).get(&source).map(|capture| &capture.phase) {
            Some(CapturePhase::Running(handle)) => handle.call(&call),
            _ => Err(SourceCallError::Unavailable(format!("the capture of {source} is being started"))),
        }
    }

    /// Makes the checks of `holdfast doctor` for the tables that these definitions read otherwise.
    async fn check(&self, source: &str, definitions: &str) -> Result<(), SourceCallError> {
        let unreadable = |reason: String| SourceCallError::Unavailable(format!("its node cannot read them: {reason}"));
        let wanted: DefinitionSet = serde_json::from_str(definitions).map_err(|error| unreadable(error.to_string()))?;
        let Some(selection) = wanted.sources.into_iter().find(|it| it.name == source) else { return Ok(()) };
        let catalog = Catalog::new(&wanted.tables, &[], self.shared.calendar.clone());
        let catalog = Arc::new(catalog.map_err(|error| unreadable(error.to_string()))?);
        let before = lock(&self.shared.sources).get(source).map(|it| it.tables).unwrap_or_default();
        let (source, password) = lock(&self.shared.sources).read(selection);
        if source.url.is_empty() {
            return Err(SourceCallError::Unavailable(
                "it is not captured before the files of the capture nodes have it".into(),
            ));
        }
        let known = ConfiguredSource { source, password, tables: before, catalog: catalog.clone() };
        let mut tables = captured_tables(&known.source, &catalog).map_err(|(_, reason)| unreadable(reason))?;
        if known.source.kafka.is_some() {
            TopicEntry::check_order(&known.tables, &tables).map_err(SourceCallError::Refused)?;
        }
        let read_by = |it: &CapturedTable| {
            (it.patterns.clone(), it.table.columns.clone(), it.table.parent.clone(), it.parent.is_some())
        };
        tables.retain(|table| !known.tables.iter().any(|it| read_by(it) == read_by(table)));
        if tables.is_empty() {
            return Ok(());
        }
        self.check_readable(&known, &tables).await?;
        match capture_service::check_source(&known.source, known.password.as_deref(), &tables, &self.shared.settings)
            .await
        {
            Ok(_) => Ok(()),
            Err(WorkError::Blocked(error)) => Err(SourceCallError::Refused(error.to_string())),
            Err(error) => Err(SourceCallError::Unavailable(error.to_text())),
        }
    }

    /// Refuses what would stop the source. If owners do not answer, the capture asks them again.
    async fn check_readable(&self, source: &ConfiguredSource, tables: &[CapturedTable]) -> Result<(), SourceCallError> {
        let Some(counted) =
            self.counted(&source.source.name, source.catalog.clone()).filter(|_| source.source.has_all_rows())
        else {
            return Ok(());
        };
        for captured in tables {
            if let Err(WorkError::Blocked(error)) =
                check_pushed_rows(&counted, &captured.table, self.shared.partitions).await
            {
                return Err(SourceCallError::Refused(error.to_string()));
            }
        }
        Ok(())
    }

    fn counted(&self, source: &str, catalog: Arc<Catalog>) -> Option<CountedSide> {
        let Shared { owners, cold, folder, .. } = &*self.shared;
        Some(CountedSide {
            owners: owners.get()?.clone(),
            cold: cold.clone(),
            source: source.into(),
            catalog,
            folder: folder.clone(),
        })
    }

    /// `false`: this run does not capture its source any more, or too many commands wait.
    pub fn order(&self, run: &TaskRun, order: SourceOrder) -> bool {
        let Task::Capture(name) = &run.task else { return false };
        let running = lock(&self.shared.running);
        running.get(name).is_some_and(|capture| match &capture.phase {
            CapturePhase::Running(handle) => capture.run == *run && handle.order(order),
            CapturePhase::Waiting | CapturePhase::Ending(_) => false,
        })
    }

    /// Stops this run, if it still captures its source.
    pub fn release(&self, run: &TaskRun) -> BoxFuture<'static, ()> {
        let Task::Capture(name) = &run.task else { return std::future::ready(()).boxed() };
        let mut running = lock(&self.shared.running);
        let is_it = running.get(name).is_some_and(|capture| capture.run == *run);
        let ended = if is_it { running.remove(name) } else { None };
        async move {
            if let Some(ended) = ended {
                ended.phase.stop().await;
            }
        }
        .boxed()
    }

    /// Stops all captures. Everything that mq has by then is in their checkpoints.
    pub async fn stop(&self) {
        let running = std::mem::take(&mut *lock(&self.shared.running));
        futures::future::join_all(running.into_values().map(|capture| capture.phase.stop())).await;
    }

    /// The report of each source that is captured here, with the epoch of its assignment.
    pub fn reports(&self) -> BTreeMap<Arc<str>, (Epoch, CaptureReport)> {
        let running = lock(&self.shared.running);
        let report = |(name, capture): (&Arc<str>, &RunningCapture)| match &capture.phase {
            CapturePhase::Running(handle) => Some((name.clone(), (capture.run.epoch, handle.report()))),
            CapturePhase::Waiting | CapturePhase::Ending(_) => None,
        };
        running.iter().filter_map(report).collect()
    }
}

impl MasterCheckpoints {
    async fn ask(&self, request: MasterRequest) -> Result<MasterReply, TierError> {
        match self.masters.ask(request).await {
            // Worth a retry: the master may not know of the assignment yet. If the task is lost, its release says so.
            MasterReply::Refused { reason } => Err(unavailable(reason)),
            MasterReply::NotActive { .. } => Err(unavailable("no master is active")),
            MasterReply::Unknown | MasterReply::Unsupported => Err(unavailable("the outcome is unknown")),
            answer => Ok(answer),
        }
    }
}

fn unavailable(reason: impl Into<String>) -> TierError {
    TierError::Unavailable { tier: MASTERS, reason: reason.into() }
}

impl CheckpointStore for MasterCheckpoints {
    fn load<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, Option<Checkpoint>> {
        async move {
            if let Some((_, saved)) = lock(&self.saved).get(source).filter(|(under, _)| *under == epoch) {
                return Ok(Some(saved.clone()));
            }
            match self.ask(MasterRequest::Checkpoint { source: source.into(), epoch }).await? {
                MasterReply::Checkpoint { state } if state.is_empty() => Ok(None),
                MasterReply::Checkpoint { state } => Checkpoint::decode(&state).map(Some).map_err(|error| {
                    TierError::Damaged { tier: MASTERS, place: format!("the checkpoint of {source}"), source: error }
                }),
                answer => {
                    error!(source, ?answer, "a master's answer does not fit the request for a checkpoint");
                    Err(unavailable("a master's answer does not fit the request"))
                }
            }
        }
        .boxed()
    }

    fn confirm<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, ()> {
        self.ask(MasterRequest::Checkpoint { source: source.into(), epoch }).map(|answer| answer.map(drop)).boxed()
    }

    fn save<'a>(&'a self, source: &'a str, epoch: Epoch, checkpoint: Checkpoint) -> TierFuture<'a, ()> {
        async move {
            let source: Arc<str> = source.into();
            let state = Bytes::from(checkpoint.encode(self.masters.cluster_version()));
            // Until the outcome is known, neither this checkpoint nor the one before it may be the masters' one.
            lock(&self.saved).remove(&source);
            self.ask(MasterRequest::SaveCheckpoint { source: source.clone(), epoch, state }).await?;
            lock(&self.saved).insert(source, (epoch, checkpoint));
            Ok(())
        }
        .boxed()
    }
}
