//! The captures of this process: runs each source that the masters assign to it, and keeps its checkpoints with them.
//!
//! Invariant: a source has at most one capture here. Under one assignment this process loads exactly the checkpoint
//! that it saved, whichever master answers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{self, BoxFuture, FutureExt};
use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::{self, CaptureHandle, CaptureParts, CaptureReport};
use holdfast_capture::checkpoint::{Checkpoint, CheckpointStore};
use holdfast_capture::compare::counted_service::CountedSide;
use holdfast_capture::mysql::settings::{SourceSettings, captured_tables};
use holdfast_capture::rows::captured_table::CapturedTable;
use holdfast_capture::settings::Settings;
use holdfast_capture::source::by_difference_service::check_pushed_rows;
use holdfast_capture::source::known_tables::KnownTables;
use holdfast_config::{Config, SecretError};
use holdfast_member::member_service::Member;
use holdfast_member::task_run::TaskRun;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::id::Epoch;
use holdfast_model::task::{SourceOrder, Task};
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_rpc::counted_service::CountedTables;
use holdfast_rpc::message::DirectGates;
use holdfast_rpc::sources_service::{LocalSources, SourceCall, SourceCallError, SourceReply, SourceTableStates};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::cold::Cold;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::{TierError, TierFuture};
use tracing::error;

/// For the masters to load or save a checkpoint; after that the capture retries.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
const MASTERS: &str = "masters";

/// The configured sources, and the captures that run.
#[derive(Clone)]
pub struct Captures {
    shared: Arc<Shared>,
}

struct Shared {
    /// What they capture may change while they run.
    sources: Mutex<BTreeMap<Arc<str>, ConfiguredSource>>,
    settings: Arc<Settings>,
    partitions: u16,
    mq: Arc<dyn Mq>,
    checkpoints: Arc<MasterCheckpoints>,
    gates: OnceLock<Arc<dyn DirectGates>>,
    owners: OnceLock<Arc<CountedTables>>,
    cold: Arc<dyn Cold>,
    folder: PathBuf,
    clock: Clock,
    metrics: Metrics,
    running: Mutex<BTreeMap<Arc<str>, RunningCapture>>,
}

#[derive(Clone)]
struct ConfiguredSource {
    source: SourceSettings,
    password: Option<String>,
    tables: Vec<CapturedTable>,
    catalog: Arc<Catalog>,
}

struct RunningCapture {
    run: TaskRun,
    phase: CapturePhase,
}

enum CapturePhase {
    Running(CaptureHandle),
    /// It begins again once it has ended, with other tables.
    Ending(future::Shared<BoxFuture<'static, ()>>),
}

impl CapturePhase {
    async fn stop(self) {
        match self {
            Self::Running(handle) => handle.stop().await,
            Self::Ending(ended) => ended.await,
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
    member: OnceLock<Weak<Member>>,
    /// The last ones that this process saved: a deposed master that does not know it yet may answer with an older one.
    saved: Mutex<SavedCheckpoints>,
}

impl Captures {
    pub fn new(deps: CaptureDeps<'_>) -> Result<Self, (String, SecretError)> {
        let CaptureDeps { config, catalog, secrets, folder, mq, cold, clock, metrics } = deps;
        let configured = |source: &SourceSettings| {
            let reveal = source.password.as_ref().map(|password| password.reveal(secrets)).transpose();
            let password = reveal.map_err(|error| (source.name.clone(), error))?;
            let tables = captured_tables(source, catalog).expect("the configuration was checked");
            let tls_roots = source.tls_roots.as_ref().map(|file| secrets.join(file));
            let source = SourceSettings { tls_roots, ..source.clone() };
            Ok((
                source.name.as_str().into(),
                ConfiguredSource { source, password, tables, catalog: Arc::new(catalog.clone()) },
            ))
        };
        let shared = Shared {
            sources: Mutex::new(config.sources.iter().map(configured).collect::<Result<_, _>>()?),
            settings: Arc::new(config.capture.clone()),
            partitions: config.cluster.partitions,
            mq,
            checkpoints: Arc::default(),
            gates: OnceLock::new(),
            owners: OnceLock::new(),
            cold,
            folder: folder.to_owned(),
            clock,
            metrics,
            running: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Connects captures with the masters, the gates and the slaves, which are made after them.
    pub fn connect(&self, member: &Arc<Member>, gates: Arc<dyn DirectGates>, owners: CountedTables) {
        // Fails only if it was called before; a node calls it once.
        let _ = self.shared.gates.set(gates);
        let _ = self.shared.owners.set(Arc::new(owners));
        let _ = self.shared.checkpoints.member.set(Arc::downgrade(member));
    }

    /// Captures of sources whose tables have changed begin again from their checkpoints, with the new ones.
    pub fn redefine(&self, config: &Config, catalog: &Catalog) {
        for source in &config.sources {
            let tables = captured_tables(source, catalog).expect("the definitions were checked");
            let name: Arc<str> = source.name.as_str().into();
            match lock(&self.shared.sources).get_mut(&name) {
                Some(known) if known.tables != tables => {
                    (known.source.tables, known.source.into) = (source.tables.clone(), source.into.clone());
                    (known.tables, known.catalog) = (tables, Arc::new(catalog.clone()));
                }
                _ => continue,
            }
            self.begin_again(&name);
        }
    }

    fn begin_again(&self, name: &Arc<str>) {
        let mut running = lock(&self.shared.running);
        let Some(RunningCapture { run, phase }) = running.remove(name) else { return };
        let is_running = matches!(phase, CapturePhase::Running(_));
        let ended = phase.stop().boxed().shared();
        running.insert(name.clone(), RunningCapture { run: run.clone(), phase: CapturePhase::Ending(ended.clone()) });
        if !is_running {
            return;
        }
        let (captures, name) = (self.clone(), name.clone());
        tokio::spawn(async move {
            ended.await;
            let mut running = lock(&captures.shared.running);
            // The source may have another owner by now.
            let Some(capture) = running.get_mut(&name).filter(|capture| capture.run == run) else { return };
            if let Some(handle) = captures.start(&name, run.epoch) {
                capture.phase = CapturePhase::Running(handle);
            }
        });
    }

    /// Starts a capture in place of an earlier one of the same source. `false`: no such source is configured.
    pub fn run(&self, run: TaskRun) -> bool {
        let Task::Capture(name) = &run.task else { return false };
        let Some(handle) = self.start(name, run.epoch) else { return false };
        let (name, phase) = (name.clone(), CapturePhase::Running(handle));
        if let Some(RunningCapture { phase: CapturePhase::Running(previous), .. }) =
            lock(&self.shared.running).insert(name, RunningCapture { run, phase })
        {
            previous.kill();
        }
        true
    }

    /// `epoch`: the assignment's, not the actor's: masters know no other.
    fn start(&self, name: &Arc<str>, epoch: Epoch) -> Option<CaptureHandle> {
        let shared = &self.shared;
        let configured = lock(&shared.sources).get(name).cloned()?;
        Some(capture_service::start(CaptureParts {
            source: configured.source,
            password: configured.password,
            tables: configured.tables,
            settings: shared.settings.clone(),
            partitions: shared.partitions,
            epoch,
            mq: shared.mq.clone(),
            gates: shared.gates.get().cloned(),
            checkpoints: shared.checkpoints.clone(),
            clock: shared.clock.clone(),
            metrics: shared.metrics.clone(),
            known_zones: BTreeMap::new(),
            known: KnownTables::default(),
            counted: self.counted(configured.catalog),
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
        let known = lock(&self.shared.sources).get(&source).cloned();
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
        let known = lock(&self.shared.sources).get(source).cloned();
        let Some((mut known, selection)) = known.zip(wanted.sources.into_iter().find(|it| it.name == source)) else {
            return Ok(());
        };
        let catalog = Catalog::new(&wanted.tables, &[], known.catalog.calendar().clone());
        let catalog = catalog.map_err(|error| unreadable(error.to_string()))?;
        (known.source.tables, known.source.into) = (selection.tables, selection.into);
        let mut tables = captured_tables(&known.source, &catalog).map_err(|(_, reason)| unreadable(reason))?;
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
        let Some(counted) = self.counted(source.catalog.clone()).filter(|_| source.source.snapshot) else {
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

    fn counted(&self, catalog: Arc<Catalog>) -> Option<CountedSide> {
        let Shared { owners, cold, folder, .. } = &*self.shared;
        Some(CountedSide { owners: owners.get()?.clone(), cold: cold.clone(), catalog, folder: folder.clone() })
    }

    /// `false`: this run does not capture its source any more, or too many commands wait.
    pub fn order(&self, run: &TaskRun, order: SourceOrder) -> bool {
        let Task::Capture(name) = &run.task else { return false };
        let running = lock(&self.shared.running);
        running.get(name).is_some_and(|capture| match &capture.phase {
            CapturePhase::Running(handle) => capture.run == *run && handle.order(order),
            CapturePhase::Ending(_) => false,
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
            CapturePhase::Ending(_) => None,
        };
        running.iter().filter_map(report).collect()
    }
}

impl MasterCheckpoints {
    async fn ask(&self, request: MasterRequest) -> Result<MasterReply, TierError> {
        let Some(member) = self.member.get().and_then(Weak::upgrade) else {
            return Err(unavailable("this node is still starting"));
        };
        match member.ask(&request, CHECKPOINT_TIMEOUT).await {
            // Worth a retry: the master may not know of the assignment yet. If the task is lost, its release says so.
            MasterReply::Refused { reason } => Err(unavailable(reason)),
            MasterReply::NotActive { .. } => Err(unavailable("no master is active")),
            MasterReply::Unknown => Err(unavailable("the outcome is unknown")),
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
                MasterReply::Checkpoint { state } => codec::decode("a checkpoint", &state).map(Some).map_err(|error| {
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
            let state = Bytes::from(codec::encode(&checkpoint));
            // Until the outcome is known, neither this checkpoint nor the one before it may be the masters' one.
            lock(&self.saved).remove(&source);
            self.ask(MasterRequest::SaveCheckpoint { source: source.clone(), epoch, state }).await?;
            lock(&self.saved).insert(source, (epoch, checkpoint));
            Ok(())
        }
        .boxed()
    }
}
