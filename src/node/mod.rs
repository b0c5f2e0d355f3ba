//! A node: opens the tiers, starts the tasks of its roles, serves HTTP, and stops all of it in order.
//!
//! Invariant: a node that is ready runs all of its tasks. A node that has stopped has lost nothing that it
//! acknowledged. `main` and tests build nodes in the same way, one or several in a process.

mod backups;
mod captures;
mod cluster;
mod credentials;
mod data_dir;
mod definitions;
mod erasure;
mod erasure_ledger;
mod erasure_status;
mod error;
pub mod external;
mod http;
mod https;
mod identity;
mod idle_connections_service;
mod leaving;
mod mysql;
mod observe;
mod queries;
pub mod record_store;
mod recovery;
mod roles;
mod sources;
mod stopping;
mod task_reports;
mod tier_guards;
mod tiers;
mod wiring;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::web::Data;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use self::tiers::{Store, Tiers};
use crate::admin::admin_http::AdminState;
use crate::admin::definitions_http::DefinitionsState;
use crate::admin::hub_service::Hub;
use crate::admin::readiness::Readiness;
use crate::config::Loaded;
use crate::gate::serve::ingest_service;
use crate::master::master_service::{MasterParts, MasterReport, RunningMaster};
use crate::member::member_service::{Mailbox, Member, MemberParts, Reporter, Settings as MemberSettings};
use crate::model::task::{BootId, NodeStanding, Role};
use crate::model::units::Millis;
use crate::net::directory_lookup;
use crate::net::link::{Handler, Listening, Net};
use crate::net::peers::{DirectoryWatch, Peers, TaskRouter};
use crate::net::service::{self, Services};
use crate::net::tcp::TcpNet;
use crate::query::read::differences::Differences;
use crate::rpc::counted_service::{self, CountedTables};
use crate::rpc::direct_append_service::{self, ClusterGates};
use crate::rpc::push_service::PushService;
use crate::rpc::sources_service;
use crate::rpc::{copy_service, state_service};
use crate::runtime::clock::Clock;
use crate::runtime::metrics::Metrics;
use crate::slave::serve::standby_service;
use crate::tiers::remote::client::RemoteStore;
use crate::tiers::remote::server::server_service::{LocalTiers, TierServer};
use cluster::{ClusterKnowledge, OperatorRequests};
use credentials::NodeCredentials;
pub use data_dir::{COLD_FOLDER, DataDir, DataDirError, LOCK_FILE, STATE_FILE, create_durably};
use definitions::NodeDefinitions;
use erasure::{ErasureParts, NodeErasure};
pub use error::NodeError;
use external::AdapterDeps;
use http::HttpParts;
pub use identity::NodeIdentity;
use observe::{Observed, Observer};
use queries::QueryRole;
use recovery::{RecordKeeper, RunningKeeper};
use roles::{Roles, WantedRoles};

/// A running node.
pub struct RunningNode {
    http: SocketAddr,
    listen: SocketAddr,
    identity: NodeIdentity,
    data: Arc<DataDir>,
    readiness: Readiness,
    credentials: Arc<NodeCredentials>,
    net: Arc<TcpNet>,
    observer: Arc<Observer>,
    directories: DirectoryWatch,
    boot: BootId,
    member: Arc<Member>,
    master: Option<RunningMaster>,
    keeper: Option<RunningKeeper>,
    roles: Roles,
    queries: Option<QueryRole>,
    tiers: Tiers,
    server: ServerHandle,
    mysql: Option<mysql::MysqlPort>,
    serving: JoinHandle<io::Result<()>>,
    tasks: Vec<JoinHandle<()>>,
    _listening: Listening,
    stop_timeout: Duration,
}

/// For a starting node to become ready.
const READY_POLL: Duration = Duration::from_millis(10);

/// The cores that this process may use.
fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Reports to the masters at once when a tier fails or is back.
async fn report_tiers(tiers: Tiers, member: Arc<Member>) {
    let guards = tiers.guards.clone();
    guards.watch(async || member.tiers_are(tiers.reports()).await).await;
}

impl RunningNode {
    /// Needs a running actix `System`.
    pub async fn start(loaded: Loaded, identity: NodeIdentity, folder: &Path) -> Result<Self, NodeError> {
        let data = Arc::new(DataDir::open(folder, &loaded.config)?);
        let loaded = match data.definitions == loaded.config.definitions() {
            true => loaded,
            false => loaded.with_definitions(data.definitions.clone()).map_err(NodeError::Definitions)?,
        };
        let Loaded { config, catalog, folder: secrets } = loaded.clone();
        let (metrics, clock, readiness) = (Metrics::default(), Clock::System, Readiness::default());
        let credentials = Arc::new(NodeCredentials::read(&loaded, readiness.clone(), clock.clone())?);
        credentials.fetch_published_keys().await;
        data.changes.iter().for_each(|change| info!(change, "definitions have changed"));
        let (socket, http) = wiring::bind(config.http.listen)?;
        let failed = |source| NodeError::Listen { address: identity.listen, source, option: "--listen" };
        let reserved = identity.reserve().map_err(failed)?;
        let (listen, boot) = (reserved.address, getrandom::u64().map_err(NodeError::Random)?);
        let own_address = identity.advertised(listen);
        let masters = if identity.masters.is_empty() { vec![own_address.clone()] } else { identity.masters.clone() };

        let (services, mailbox) = (Arc::new(Services::default()), Arc::new(Mailbox::default()));
        let peer = wiring::identity(&config, &identity, boot, listen, &secrets)?;
        let tcp = Arc::new(TcpNet::new(peer, config.net.clone(), &secrets, clock.clone(), services.clone())?);
        let net: Arc<dyn Net> = tcp.clone();
        let (peers, directories) = (Peers::new(net.clone(), config.net.connections), mailbox.directory());
        let router = TaskRouter { me: identity.name.clone(), directories: directories.clone(), peers: peers.clone() };
        let deps = AdapterDeps { config: &config, catalog: &catalog, secrets: &secrets, clock: &clock };
        let store = match identity.has(Role::Store) {
            true => Store::Here(data.path()),
            false => {
                let link = peers.find_store(directories.clone());
                Store::At(RemoteStore::new(link, config.tiers.remote.clone(), config.net.body))
            }
        };
        let tiers = Tiers::open(store, deps, &identity.roles).await?;
        let captures = match identity.has(Role::Capture) {
            true => Some(wiring::captures(&config, &catalog, (&secrets, data.path()), &tiers, (&clock, &metrics))?),
            false => None,
        };
        let wanted = WantedRoles {
            gate: identity.has(Role::Gate),
            slave: identity.has(Role::Slave),
            captures: captures.clone(),
        };
        let sources = sources::of_cluster(&config, captures.as_ref(), &router);
        let definitions = Arc::new(NodeDefinitions::new(loaded, data.clone(), tiers.clone(), captures.clone()));
        let roles =
            Roles::start(&config, definitions.clone(), &tiers, router.clone(), wanted.clone(), (&clock, &metrics))?;
        let master = match identity.has(Role::Master) {
            true => Some(
                RunningMaster::start(MasterParts {
                    settings: config.master.clone(),
                    alerts: config.alerts.clone(),
                    scale_out: config.tiers.kv.scale_out.clone(),
                    cluster: config.cluster.name.clone(),
                    folder: data.path().join("master"),
                    name: identity.name.clone(),
                    me: own_address,
                    masters: masters.clone(),
                    partitions: config.cluster.partitions,
                    sources: config.sources.iter().map(|source| source.name.as_str().into()).collect(),
                    manual: config.tiers.manual(),
                    definitions: wiring::first_definitions(&config, &catalog, &data),
                    is_file_edited: data.is_file_edited,
                    compares_with_tiers: true,
                    net: net.clone(),
                    clock: clock.clone(),
                    metrics: metrics.clone(),
                })
                .await?,
            ),
            false => None,
        };
        data.sync()?;

        let mut handlers: BTreeMap<u16, Arc<dyn Handler>> = BTreeMap::new();
        handlers.insert(service::NODE, mailbox.clone());
        handlers.extend(master.iter().flat_map(RunningMaster::handlers));
        if identity.has(Role::Store) {
            let server =
                TierServer::start(tiers.local(), config.store.clone(), config.net.body).map_err(NodeError::Thread)?;
            handlers.insert(service::STORE, server);
        }
        if wanted.slave {
            handlers.insert(service::PUSH, Arc::new(PushService { local: roles.owners.clone() }));
            handlers.insert(service::OWNER_READS, state_service::handler(roles.states.clone()));
            handlers.insert(service::CHANGES_SINCE_COLD, state_service::changes_handler(roles.states.clone()));
            handlers.insert(service::ARCHIVE, state_service::archive_handler(roles.states.clone()));
            handlers.insert(service::RECEIPTS, state_service::receipts_handler(roles.states.clone()));
            handlers.insert(service::COUNTED, counted_service::handler(roles.counted.clone()));
            handlers.insert(service::LAST_SNAPSHOT, standby_service::handler(roles.local_partitions.clone()));
            handlers.insert(service::COPY_STATE, copy_service::handler(roles.copies.clone()));
            let stand_in = LocalTiers { kv: roles.kv_routes.store.clone(), ..tiers.local() };
            let server =
                TierServer::start(stand_in, config.store.clone(), config.net.body).map_err(NodeError::Thread)?;
            handlers.insert(service::STAND_IN, server);
        }
        handlers.extend(sources.local.clone().map(|local| (service::SOURCES, sources_service::handler(local))));
        if wanted.gate {
            let gates = &roles.local_gates;
            handlers.insert(service::INGEST, ingest_service::handler(definitions.for_rows.clone(), gates.lookup()));
            handlers.insert(service::DIRECT_APPEND, direct_append_service::handler(gates.direct_appends()));
        }
        let differences = Arc::new(Differences::default());
        let observer = Arc::new(Observer::new(Observed {
            me: identity.name.clone(),
            roles: roles.clone(),
            tiers: tiers.clone(),
            directories: directories.clone(),
            differences: differences.clone(),
            clock: clock.clone(),
            metrics: metrics.clone(),
        }));
        let erasure = NodeErasure::new(ErasureParts {
            router: router.clone(),
            observer: observer.clone(),
            tiers: tiers.clone(),
            partitions: config.cluster.partitions,
            is_slave: wanted.slave,
            folder: data.path().to_owned(),
            clock: clock.clone(),
        });
        handlers.extend(erasure.handlers());
        let queries = identity.has(Role::Query).then(|| {
            let service = wiring::query(&config, (&tiers, &roles), (router.clone(), differences), (&clock, &metrics));
            QueryRole::new(service, &config, (&tiers, &roles), router.clone(), (boot, data.path()))
        });
        handlers.extend(queries.iter().flat_map(QueryRole::handlers));
        services.set(handlers);
        let listening = net.listen(&reserved.release().to_string()).await?;

        let reporter: Reporter = {
            let observer = observer.clone();
            Arc::new(move || {
                let observer = observer.clone();
                Box::pin(async move { observer.report().await })
            })
        };
        let member = Arc::new(Member::start(
            &mailbox,
            MemberParts {
                profile: identity.profile(&config, boot, listen, http),
                masters,
                settings: MemberSettings {
                    heartbeat: config.master.node_heartbeat,
                    reclaim: Millis(config.master.handover.0 * 2),
                },
                net,
                tasks: Arc::new(roles.clone()),
                reporter,
                clock: clock.clone(),
            },
        ));
        if let Some(captures) = &captures {
            let gates = Arc::new(ClusterGates {
                local: roles.local_gates.direct_appends(),
                router: router.clone(),
                // The gate itself answers within `direct_wait`.
                deadline: Millis(config.gate.direct_wait.0 * 2),
            });
            let (local, router) = (roles.counted.clone(), router.clone());
            captures.connect(&member, gates, CountedTables { local, router, deadline: config.capture.answer });
        }
        let mut tasks = vec![
            actix_web::rt::spawn(observer.clone().sample()),
            actix_web::rt::spawn(credentials.clone().follow_published_keys()),
            actix_web::rt::spawn(peers.follow_directories(directories.clone())),
            actix_web::rt::spawn(tiers.clone().watch()),
            actix_web::rt::spawn(tiers.guards.clone().follow(directories.clone(), clock.clone(), metrics.clone())),
            actix_web::rt::spawn(report_tiers(tiers.clone(), member.clone())),
            actix_web::rt::spawn(roles.kv_routes.clone().clear_after_bypass()),
        ];
        if master.is_some() {
            tasks.push(actix_web::rt::spawn(definitions.clone().change_over(OperatorRequests(member.clone()))));
        }
        let keeper = master.as_ref().map(|master| {
            RecordKeeper::start(
                master.handle(),
                &config,
                (tiers.local(), &definitions),
                data.clone(),
                directories.clone(),
            )
        });

        let cluster = Arc::new(ClusterKnowledge {
            me: identity.name.clone(),
            config: config.clone(),
            member: member.clone(),
            observer: observer.clone(),
            readiness: readiness.clone(),
            clock: clock.clone(),
            alone_since_ms: Mutex::default(),
            past: Mutex::default(),
            no_master: Mutex::default(),
        });
        tasks.push(actix_web::rt::spawn(cluster.clone().watch_masters(master.is_some())));
        let view = Arc::new(move || {
            let cluster = cluster.clone();
            Box::pin(async move { cluster.view().await }) as futures::future::BoxFuture<'static, _>
        });
        let hub = Hub::new(view.clone(), readiness.clone(), config.http.event_streams);
        let admin = AdminState {
            readiness: readiness.clone(),
            metrics: metrics.clone(),
            view,
            hub,
            masters: Arc::new(OperatorRequests(member.clone())),
        };
        let parts = HttpParts {
            lost_files: wiring::lost_files(&config, &tiers, &clock),
            credentials: credentials.clone(),
            admin: Data::new(admin),
            backups: backups::source(&config, (&tiers, &roles), router.clone(), member.clone(), &clock),
            erasure: Data::new(erasure_status::source(erasure.clone(), &config)),
            definitions: Data::new(DefinitionsState {
                definitions,
                masters: Arc::new(OperatorRequests(member.clone())),
            }),
            sources: Data::new(sources.clone()),
            ingest: wiring::ingest(&config, (&tiers, &roles), router.clone(), (&clock, &metrics), wanted.gate),
            query: queries.clone().ok_or_else(|| wiring::other_query_nodes(router.directories)),
        };
        tasks.extend(queries.iter().flat_map(|queries| queries.spawn(&roles)));
        tasks.extend(
            queries.iter().map(|role| actix_web::rt::spawn(sources::tell_queries(sources.clone(), role.clone()))),
        );
        if erasure::ROLES.iter().any(|role| identity.has(*role)) {
            tasks.push(actix_web::rt::spawn(erasure.run(queries.clone())));
        }
        let mysql = mysql::MysqlPort::open(&config, queries.as_ref(), &credentials).await?;
        let server = http::serve(socket, &config.http, parts).map_err(|source| NodeError::Listen {
            address: http,
            source,
            option: "--http",
        })?;
        let (server, serving) = (server.handle(), actix_web::rt::spawn(server));
        info!(name = %identity.name, %http, %listen, data = %data.path().display(), "node started");
        let stop_timeout = config.node.stop_timeout.duration();
        Ok(Self {
            http,
            listen,
            identity,
            data,
            readiness,
            credentials,
            net: tcp,
            observer,
            directories,
            boot,
            member,
            master,
            keeper,
            roles,
            queries,
            tiers,
            server,
            mysql,
            serving,
            tasks,
            _listening: listening,
            stop_timeout,
        })
    }

    /// The address for people.
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    pub fn url(&self) -> String {
        format!("{}://{}", if self.credentials.certificate.is_some() { "https" } else { "http" }, self.http)
    }

    /// Takes the tokens, keys, certificates, origins and proxies of this configuration: all, or none.
    pub fn reload(&self, loaded: &Loaded) -> Result<(), NodeError> {
        self.credentials.reload(loaded, &self.net)
    }

    /// The address for other nodes.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    pub fn data(&self) -> PathBuf {
        self.data.path().to_owned()
    }

    /// Resolves once all tasks of this node have caught up and published their results.
    pub async fn ready(&self) {
        while !(self.is_settled() && self.observer.is_caught_up().await) {
            tokio::time::sleep(READY_POLL).await;
        }
        let data = self.data.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || data.has_joined()).await {
            warn!(%error, "cannot note in the data folder that the edited configuration is in force");
        }
        self.readiness.set_running();
    }

    /// Definitions that have changed since the last start, and what becomes of their metrics.
    pub fn changes(&self) -> &[String] {
        &self.data.changes
    }

    /// Why this node is not ready, and the way out; `None`: it only needs time.
    pub fn waits_for(&self) -> Option<String> {
        let (me, masters) = (self.identity.advertised(self.listen), self.identity.masters.join(", "));
        let is_left_out = |master: &RunningMaster| master.report().borrow().id.is_none();
        if self.master.as_ref().is_some_and(is_left_out) {
            return Some(format!(
                "this master listens at {me} and is not one of the masters of the cluster ({masters}). Start it with the \
                 --listen or --advertise that is in the list, or add it: holdfast master add {me}"
            ));
        }
        self.keeper.as_ref().and_then(RunningKeeper::waits_for).or_else(|| self.member.not_connected())
    }

    /// Do the masters know this process, and does every task of its roles have an owner?
    fn is_settled(&self) -> bool {
        let directory = self.directories.borrow();
        let is_known = directory_lookup::node(&directory, &self.identity.name)
            .is_some_and(|(profile, state)| profile.boot == self.boot && *state != NodeStanding::Lost);
        let mut own = directory.tasks.iter().filter(|(task, _)| self.identity.has(task.role()));
        is_known && !directory.tasks.is_empty() && own.all(|(_, assignment)| assignment.owner.is_some())
    }

    /// Resolves if another process has taken this node's name; this one runs no task any more.
    pub async fn displaced(&self) {
        self.member.displaced().await;
    }

    /// Resolves if this process's master has stopped, because its disk failed or lost state, and the process should
    /// exit: it has no other role, or there is no other master for its other roles.
    pub async fn master_failed(&self) {
        let Some(master) = &self.master else { return std::future::pending().await };
        let must_exit = |report: &MasterReport| report.voters <= 1;
        // An error means that the master's loop is gone.
        let must_exit = master.report().wait_for(|report| report.is_over).await.map_or(true, |last| must_exit(&last));
        if !must_exit && self.identity.roles.len() > 1 {
            std::future::pending().await
        }
    }

    /// Resolves with the reason if this process's master must not use the tiers, and the process should exit.
    pub async fn refused(&self) -> String {
        let Some(keeper) = &self.keeper else { return std::future::pending().await };
        keeper.refused().await
    }
}
