//! Runs the tasks of this node's roles: starts and stops their actors as the masters decide, and finds them for others.
//!
//! Invariant: a task's actors have the epochs of its assignment ([`TaskRun::actor_epoch`]), so that each owner fences
//! the ones before it, in this process or another.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use actix::Addr;
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use holdfast_capture::capture_service::CaptureReport;
use holdfast_config::Config;
use holdfast_gate::partition::direct_delay;
use holdfast_gate::serve::gate_actor::GateReport;
use holdfast_gate::serve::gates_service::{GateTask, GatesParts, LocalGates};
use holdfast_member::member_service::Tasks;
use holdfast_member::task_run::{ReleaseReason, TaskRun};
use holdfast_model::id::Epoch;
use holdfast_model::task::{SourceOrder, Task};
use holdfast_net::control::Directory;
use holdfast_net::peers::TaskRouter;
use holdfast_rpc::counted_service::ReadCounted;
use holdfast_rpc::listing_service::OwnerListings;
use holdfast_rpc::message::{CaughtUp, CopyState};
use holdfast_rpc::push_service::{ClusterOwners, LocalOwners, LocalPartition};
use holdfast_rpc::state_service::{ClusterStates, LocalStates};
use holdfast_runtime::byte_budget::ByteBudget;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::supervisor_service::{Supervisor, TaskReports};
use holdfast_slave::files::spool_service::{Spool, SpoolLimits};
use holdfast_slave::partition::events::PartitionReport;
use holdfast_slave::serve::file_worker_service::FilePlaces;
use holdfast_slave::serve::first_rows_service::FirstRowsClient;
use holdfast_slave::serve::idle_partitions_service::IdlePartitions;
use holdfast_slave::serve::partitions_service::{ComputeTask, LocalPartitions, SlaveParts};
use holdfast_slave::serve::standby_service;
use holdfast_slave::settings::Settings as SlaveSettings;
use holdfast_tiers::kv::seeded::SeededKv;
use holdfast_tiers::stand_in::routes::KvRoutes;
use holdfast_tiers::stand_in::store::StandInStore;
use tokio::sync::watch;
use tracing::{error, warn};

use super::NodeError;
use super::captures::Captures;
use super::definitions::NodeDefinitions;
use super::master_client::MasterClient;
use super::store_task::StoreTask;
use super::tiers::Tiers;
use super::views::ViewTasks;

/// The tasks of this process. A role that it lacks has no supervisor, and its actors are never found.
#[derive(Clone)]
pub struct Roles {
    pub local_gates: LocalGates,
    pub local_partitions: LocalPartitions,
    pub owners: LocalOwners,
    pub states: LocalStates,
    pub copies: LocalPartition<CopyState>,
    pub counted: LocalPartition<ReadCounted>,
    pub views: Arc<ViewTasks>,
    /// To kv, or to its stand-in while kv is bypassed.
    pub kv_routes: KvRoutes,
    pub definitions: Arc<NodeDefinitions>,
    pub masters: MasterClient,
    /// The epoch under which this node analyses queries, if it does.
    pub analysis: watch::Sender<Option<Epoch>>,
    gates: Option<Arc<Supervisor<GateTask>>>,
    partitions: Option<Arc<Supervisor<ComputeTask>>>,
    store: Option<Arc<StoreTask>>,
    captures: Option<Captures>,
}

/// The roles that this process has.
#[derive(Clone)]
pub struct WantedRoles {
    pub gate: bool,
    pub slave: bool,
    pub captures: Option<Captures>,
}

fn file_places(config: &Config, tiers: &Tiers, data: &Path) -> Result<FilePlaces, NodeError> {
    // A copy on the same disk would only double what is written.
    let cached = if tiers.holds_cold() { 0 } else { config.slave.key_cache_bytes.0 };
    let spool = Spool::open(data, SpoolLimits { waiting: config.slave.spool_bytes.0, cached });
    let spool = Arc::new(spool.map_err(|source| NodeError::Spool { folder: data.to_owned(), source })?);
    Ok(FilePlaces { cold: tiers.cold.clone(), spool, is_cold_configured: config.tiers.has_cold() })
}

fn local_states(local: &LocalPartitions, config: &Config) -> LocalStates {
    let [states, changes, archives, moments, receipts, changed_keys] = std::array::from_fn(|_| local.clone());
    LocalStates::new(
        Arc::new(move |partition| states.find(partition).map(Addr::recipient)),
        Arc::new(move |partition| changes.find(partition).map(Addr::recipient)),
        Arc::new(move |partition| archives.find(partition).map(Addr::recipient)),
        Arc::new(move |partition| moments.find(partition).map(Addr::recipient)),
        Arc::new(move |partition| receipts.find(partition).map(Addr::recipient)),
        Arc::new(move |partition| changed_keys.find(partition).map(Addr::recipient)),
        config.slave.state_answers,
    )
}

fn view_tasks(
    config: &Config,
    definitions: &NodeDefinitions,
    tiers: &Tiers,
    local: &LocalPartitions,
    router: &TaskRouter,
    clock: &Clock,
) -> Arc<ViewTasks> {
    let local = local.clone();
    let local = Arc::new(move |partition| local.find(partition).map(Addr::recipient));
    let owners = OwnerListings { local, router: router.clone(), deadline: config.query.state_deadline };
    Arc::new(ViewTasks::new(config, definitions.present.clone(), tiers, owners, definitions.data().path(), clock))
}

fn local_owners(
    local: &LocalPartitions,
    config: &Config,
    renew: impl Fn(CaughtUp) -> bool + Send + Sync + 'static,
) -> LocalOwners {
    let (pushes, idles, trims) = (local.clone(), local.clone(), local.clone());
    LocalOwners {
        push: Arc::new(move |partition| pushes.find(partition).map(Addr::recipient)),
        idle: Arc::new(move |partition| idles.find(partition).map(Addr::recipient)),
        renew: Arc::new(renew),
        trims: Arc::new(move |partition| trims.find(partition).map(Addr::recipient)),
        budget: ByteBudget::new(config.gate.push_memory.bytes()),
    }
}

fn gate_parts(
    config: &Config,
    tiers: &Tiers,
    (routes, owners): (&KvRoutes, &LocalOwners),
    states: &LocalStates,
    threads: u16,
    (clock, metrics): (&Clock, &Metrics),
) -> GatesParts {
    let (mut settings, mut routes) = (config.gate.clone(), routes.clone());
    if config.tiers.is_store_a_task() {
        settings.is_kv_volatile = true;
        // Without cold's breaker, which may stay open for a while after the log is back.
        routes.kv = Arc::new(SeededKv { kv: tiers.kv.clone(), cold: tiers.local().cold });
    }
    if config.tiers.kv.redis.sentinel.is_some() {
        // Sentinel's failover drops acknowledged writes.
        settings.direct_delay = direct_delay::FAILOVER;
    }
    let receipts =
        ClusterStates { local: states.clone(), router: routes.router.clone(), deadline: config.query.state_deadline };
    GatesParts {
        mq: tiers.mq.clone(),
        kv: routes.for_gates(),
        owners: Arc::new(ClusterOwners { local: owners.clone(), router: routes.router }),
        receipts: Arc::new(receipts),
        settings: Arc::new(settings),
        threads,
        restart: config.node.restart,
        clock: clock.clone(),
        metrics: metrics.clone(),
    }
}

impl Roles {
    pub fn start(
        config: &Config,
        definitions: Arc<NodeDefinitions>,
        tiers: &Tiers,
        router: TaskRouter,
        wanted: WantedRoles,
        (clock, metrics): (&Clock, &Metrics),
    ) -> Result<Self, NodeError> {
        let threads = if config.slave.threads == 0 { super::cores() as u16 } else { config.slave.threads };
        let (local, masters) = (LocalPartitions::default(), MasterClient::default());
        let (copies, counted, asked) = (local.clone(), local.clone(), masters.clone());
        let copies = Arc::new(move |partition| copies.find(partition).map(Addr::recipient));
        let counted = Arc::new(move |partition| counted.find(partition).map(Addr::recipient));
        let views = view_tasks(config, &definitions, tiers, &local, &router, clock);
        let states = local_states(&local, config);
        let idle = Arc::<IdlePartitions>::default();
        let resting = idle.clone();
        let cache = tiers.cache.clone();
        let directories = router.directories.clone();
        let owners = local_owners(&local, config, move |message| resting.renew(&*cache, &directories, message));
        let kv_routes = KvRoutes {
            kv: tiers.kv.clone(),
            store: Arc::new(StandInStore::new(config.cluster.partitions, config.slave.hour_store.bytes())),
            router: router.clone(),
            settings: config.tiers.remote.clone(),
            body: config.net.body,
        };
        let files = wanted.slave.then(|| file_places(config, tiers, definitions.data().path())).transpose()?;
        let partitions = files.map(|files| {
            let parts = SlaveParts {
                kv: kv_routes.for_slaves(),
                hot: tiers.hot.clone(),
                cache: tiers.cache.clone(),
                files,
                partitions: config.cluster.partitions,
                catalog: definitions.present.clone(),
                settings: SlaveSettings {
                    threads,
                    results_memory: config.results_memory(),
                    is_kv_volatile: config.tiers.is_store_a_task(),
                    sink_keep_days: config.tiers.sink_keep_days(),
                    ..config.slave.clone()
                },
                clock: clock.clone(),
                metrics: metrics.clone(),
                directories: router.directories.clone(),
                standbys: Arc::default(),
                idle,
                first_rows: FirstRowsClient::new(move |request| asked.ask(request)),
            };
            let slave = ComputeTask::supervise(parts.clone(), local.clone());
            actix_rt::spawn(standby_service::keep_warm(parts, router.clone(), Arc::downgrade(&slave)));
            slave
        });
        let local_gates = LocalGates::default();
        let gate_parts = || gate_parts(config, tiers, (&kv_routes, &owners), &states, threads, (clock, metrics));
        let gates = wanted.gate.then(|| GateTask::supervise(gate_parts(), local_gates.clone()));
        Ok(Self {
            gates,
            partitions,
            captures: wanted.captures,
            store: tiers.store.clone(),
            local_gates,
            local_partitions: local,
            owners,
            states,
            copies,
            counted,
            views,
            kv_routes,
            definitions,
            masters,
            analysis: watch::Sender::new(None),
        })
    }

    /// Reports of all gates and of all partitions that are computed here.
    pub async fn observe(&self) -> (TaskReports<GateReport>, TaskReports<PartitionReport>) {
        let gates = async { Some(self.gates.as_ref()?.observe().await) };
        let partitions = async { Some(self.partitions.as_ref()?.observe().await) };
        let (gates, partitions) = futures::join!(gates, partitions);
        (gates.unwrap_or_default(), partitions.unwrap_or_default())
    }

    /// Reports of the sources that are captured here, by name.
    pub fn captures(&self) -> BTreeMap<Arc<str>, (Epoch, CaptureReport)> {
        self.captures.as_ref().map(Captures::reports).unwrap_or_default()
    }

    /// Resolves once captures have published what they had read.
    pub async fn stop_captures(&self) {
        if let Some(captures) = &self.captures {
            captures.stop().await;
        }
    }

    /// Resolves once slaves have written their results and saved their state.
    pub async fn stop_slaves(&self) {
        if let Some(partitions) = &self.partitions {
            partitions.stop().await;
        }
    }

    /// Resolves once gates have answered all requests that they accepted.
    pub async fn stop_gates(&self) {
        if let Some(gates) = &self.gates {
            gates.stop().await;
        }
    }
}

impl Tasks for Roles {
    fn follow(&self, directory: &Directory) {
        self.definitions.follow(directory);
    }

    fn run(&self, run: TaskRun) {
        let epoch = run.actor_epoch();
        match (&run.task, &self.gates, &self.partitions, &self.captures) {
            (Task::Gate(partition), Some(gates), ..) => gates.assign(*partition, epoch),
            (Task::Compute(partition), _, Some(partitions), _) => partitions.assign(*partition, epoch),
            (Task::Capture(name), .., Some(captures)) => captures.run(name, run.clone()),
            (Task::AnalyseQueries(_), ..) => drop(self.analysis.send_replace(Some(epoch.number()))),
            (Task::View(name), ..) => self.views.run(name, run.clone()),
            (Task::Store, ..) => self.store.iter().for_each(|store| store.assign(epoch.number())),
            // Masters assign tasks only to nodes that have the role.
            _ => error!(task = %run.task, "cannot run an assigned task: this node lacks its role"),
        }
    }

    fn order(&self, run: &TaskRun, order: SourceOrder) {
        let is_accepted = self.captures.as_ref().is_some_and(|captures| captures.order(run, order));
        if !is_accepted {
            warn!(task = %run.task, ?order, "ignored an operator's command: this node does not capture that source");
        }
    }

    fn release(&self, run: TaskRun, reason: ReleaseReason) -> BoxFuture<'static, ()> {
        let (epoch, is_lost) = (run.actor_epoch(), reason == ReleaseReason::Lost);
        match (&run.task, &self.gates, &self.partitions, &self.captures) {
            (Task::Gate(partition), Some(gates), ..) => gates.unassign(*partition, epoch, is_lost),
            (Task::Compute(partition), _, Some(partitions), _) => partitions.unassign(*partition, epoch, is_lost),
            (Task::Capture(_), .., Some(captures)) => captures.release(&run),
            (Task::AnalyseQueries(_), ..) => {
                // Query nodes send the next owner what this one has not saved.
                self.analysis.send_if_modified(|now| now.take_if(|now| *now == epoch.number()).is_some());
                std::future::ready(()).boxed()
            }
            (Task::View(_), ..) => {
                self.views.release(&run);
                std::future::ready(()).boxed()
            }
            (Task::Store, ..) => {
                let released = self.store.clone().map(|store| tokio::spawn(store.release(epoch.number(), !is_lost)));
                OptionFuture::from(released).map(drop).boxed()
            }
            _ => std::future::ready(()).boxed(),
        }
    }
}
